# Commands that name a better one, or one that shows the valid arguments.

- text: 'unknown command: did you mean'
  stage: shared
  command: weft routes list
  follow: [{run: 1, shows: no node announces}]
  then: weft route list

- text: required arguments were not provided
  stage: shared
  command: weft ping
  follow: [{run: 1, shows: '<NODE|POD|IP>'}]
  then: weft ping h1

- text: weft top needs a terminal
  stage: shared
  command: weft top
  follow: [{run: 1, add: '>nodes'}]
  then: jq -e 'length == 2' nodes

- text: is no target of this node
  stage: shared
  provoke: weft connect 10.99.0.3
  command: weft forget 10.99.0.33
  follow: [{run: 1, shows: 10.99.0.3}]
  then: weft forget 10.99.0.3

- text: list all nodes
  stage: shared
  command: weft status --node nobody
  follow: [{run: 1, shows: h1}, {run: 2, shows: h1}]
  then: weft status --node h1

- text: so it cannot forward packets to Pods
  stage: shared
  command: &bgp weft bgp bird --local-as 65001 --neighbor 10.99.0.3 --neighbor-as 65000
  follow: [{run: 1}]
  tidy: weft hide

- text: drops the connections that these routes attract
  stage: shared
  provoke: weft expose --address-only
  command: *bgp
  follow: [{run: 1}]
  tidy: weft hide

- text: this host stays exposed to other machines
  stage: shared
  provoke: weft expose
  command: weft expose --address-only
  follow: [{run: 1}]
  tidy: weft hide

- text: 'this host has no address in the mesh: run `weft expose`'
  stage: shared
  command: weft hide --keep-address
  follow: [{run: 1}]
  tidy: weft hide

- text: is the host itself
  stage: shared
  provoke: weft expose
  command: uncontainer weft:expose
  follow: [{run: 2}]
  then: weft ps --json | jq -e 'length == 0'

- text: not asked, because this host has no address
  stage: shared
  provoke: on 1 pod web
  command: weft ping web
  follow: [{run: 1}]
  tidy: weft hide

- text: unknown node or Pod
  stage: shared
  provoke: on 1 'pod web; weft wait'
  command: weft ping wbe
  follow: [{run: 1, shows: web}]
  then: weft ping web

- text: and that no NetworkPolicy denies it
  stage: shared
  provoke: weft expose >$LAB/host.address; on 1 'pod web; policy closed | weft policy apply -f -; weft wait'
  command: weft ping web
  follow: [{run: 1, add: $(address host) web 80 || true, shows: closed, do: signed policy delete default/closed}]
  tidy: weft hide

- text: 'not ready: see'
  host: 3
  provoke: &waiting enter 1 ipalloc-range=10.64.0.0/12; await 'weft status | grep other-ranges'
  command: curl -sS --fail-with-body --noproxy '*' http://127.0.0.1:6782/readyz
  follow: &correct [{run: 1, shows: the same --ipalloc-range, do: restart ipalloc-range=}]

- text: this node is still not ready after
  slow: true
  host: 3
  provoke: *waiting
  command: weft status --wait
  follow: *correct

- text: was not installed, because weft is not ready
  slow: true
  host: 3
  provoke: *waiting
  command: mkdir -p cni; weft setup-cni --bin-dir $PWD/cni --conf-dir $PWD/cni
  follow: *correct

- text: the mesh has no address ring yet
  host: 3
  provoke: *waiting
  command: signed token new
  follow: [{says: wait until, do: restart ipalloc-range=; healthy}, {run: 1, shows: h1}]

- text: name a node of the other mesh
  stage: bare
  provoke: for host in 1 2; do on $host start ipalloc-init=founder; done; weft connect 10.99.0.1; healthy; lock 1 2
  command: signed merge h2
  follow: [{run: 1, shows: another ring}]
  then: signed merge h1

- text: this node is not part of a ring yet
  host: 3
  provoke: *waiting
  command: signed member remove h2
  follow: [{says: wait until, do: restart ipalloc-range=; pod a; on 2 'pod b; healthy 3; stop'}, {run: 1, shows: ready}]

- text: no node announces a network
  stage: shared
  provoke: lan 1; may_announce
  command: weft route list
  follow: [{run: 1, shows: <NETWORK>, do: await weft route add 192.168.1.0/24}]
  tidy: weft route remove 192.168.1.0/24

- text: 'there is no exit: see'
  stage: shared
  command: weft exit list
  follow: [{run: 1, shows: --via, do: signed exit add out --via h1 --namespace shop}]
  tidy: signed exit remove out

- text: 'is unknown here: name a node'
  host: 1
  hosts: 4
  provoke: on 3 enter 1 ipalloc-range=10.64.0.0/12; on 4 'start ipalloc-init=founder; pod a; weft connect 10.99.0.1'
  only: open
  command: weft merge h3
  follow: [{run: 1, shows: another ring}]
  then: weft merge h4

# The gateway gives up its network just before the trace asks it.
- text: this node does not lead to
  provoke: |
    pod a; on 1 'lan 1; machine 1; may_announce; await weft route add 192.168.1.0/24'; await reaches a 192.168.1.2
    interpose "$(name 1).*/hop " 'on 1 weft route remove 192.168.1.0/24'
  command: weft trace --socket relay.sock a 192.168.1.2 80
  follow: [{says: there, host: 1, run: 1, shows: no node announces, do: weft route add 192.168.1.0/24}]
  then: reaches a 192.168.1.2; weft trace a 192.168.1.2 80
