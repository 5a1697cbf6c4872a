# Gateways, exits and exposed hosts.

- code: network-down
  text: check the interface and its cable
  provoke: |
    may_announce
    restart gateway-to=192.168.9.0/24
  follow: [{run: 1, fill: {ROUTER: 10.99.0.3}}]
  then: on 1 weft route list | grep -w active

- code: network-down
  text: is unreachable
  stage: shared
  provoke: on 1 'lan 1; may_announce; await weft route add 192.168.1.0/24; weft wait; stop'
  follow: [{says: start weft there, host: 1, do: start}]
  tidy: on 1 weft route remove 192.168.1.0/24

- code: network-down
  text: see `weft status` there
  stage: shared
  provoke: on 1 'lan 2; may_announce; await weft route add 192.168.2.0/24; ip link set end2 down'
  follow:
    - {host: 1, run: 1}
    - {next: true, says: check the interface and its cable, host: 1, do: ip link set end2 up}
  tidy: on 1 weft route remove 192.168.2.0/24

- code: network-down
  text: if it will not return
  stage: shared
  provoke: |
    on 1 'lan 3; may_announce; await weft route add 192.168.3.0/24'
    may_announce; pod a --allowed-addresses 192.168.3.128/25; weft wait; unpod a
  follow: [{says: (h2), run: 1}]
  tidy: on 1 weft route remove 192.168.3.0/24

- code: health-target
  stage: shared
  provoke: lan 4; may_announce; restart gateway-to=192.168.4.0/24 health-targets=192.168.77.1
  follow: [{says: correct health-targets, do: restart health-targets=}]
  tidy: restart gateway-to=

- code: network-ignored
  text: certificate does not allow it
  only: locked
  provoke: |
    lan 1; lan 2; may_announce; await weft route add 192.168.1.0/24 192.168.2.0/24
    signed member set h2 --networks 192.168.1.0/24
  follow: [{run: 1}]

- code: network-ignored
  text: would send these packets out unencrypted
  only: open
  provoke: on 1 'restart feature-level=3; healthy'; lan 1; restart gateway-to=192.168.1.0/24
  follow: [{says: without a lower --feature-level, host: 1, do: restart feature-level=}]
  then: on 1 weft route list | grep 192.168.1.0

- text: and this node may not announce
  only: locked
  stage: shared
  provoke: lan 5; lan 6; signed member set h2 --networks 192.168.5.0/24
  command: weft route add 192.168.5.0/24 192.168.6.0/24
  follow: [{run: 1}]
  tidy: weft route remove 192.168.5.0/24 192.168.6.0/24

- text: may not lead to
  only: locked
  stage: shared
  provoke: signed member set h2 --networks 192.168.5.0/24
  command: signed exit add out --via h2 --namespace shop --also-to 192.168.5.0/24,192.168.6.0/24
  follow: [{run: 1}]
  tidy: signed exit remove out

- text: this host reaches only a part of
  stage: shared
  provoke: lan 8; may_announce
  command: weft route add 192.168.8.0/22
  follow: [{run: 1, fill: {ROUTER: 10.99.0.3}}]
  tidy: weft route remove 192.168.8.0/22

- text: run the command on the gateway that
  stage: shared
  provoke: on 1 'lan 12; may_announce; await weft route add 192.168.12.0/24; weft wait'
  command: weft route remove 192.168.12.0/24
  follow: [{run: 1, shows: h1}]
  then: on 1 weft route remove 192.168.12.0/24

- text: is a default route, or nearly one
  stage: shared
  host: 1
  command: weft route add 0.0.0.0/0
  follow: [{run: 1, add: out --via h1 --namespace shop}]
  then: weft exit list | grep out
  tidy: weft exit remove out

- text: 'there is no exit '
  stage: shared
  provoke: signed exit add out --via h1 --namespace shop
  command: signed exit remove uot
  follow: [{run: 1, shows: out}]
  then: signed exit remove out

- text: no Pod takes this exit at present
  stage: shared
  provoke: pod a --namespace shop
  command: signed exit add out --via h1 --namespace shpo
  follow: [{run: 1, shows: shop}]
  then: signed exit add out --via h1 --namespace shop
  tidy: signed exit remove out; unpod a

- text: this host is a gateway or an exit
  stage: shared
  provoke: lan 13; may_announce; await weft route add 192.168.13.0/24
  command: weft hide
  follow: [{run: 2}, {run: 1, shows: 192.168.13.0/24, do: weft route remove 192.168.13.0/24}]

- text: see `weft exit list`
  stage: shared
  provoke: signed exit add out --via h1 --namespace shop; on 1 stop
  command: weft status
  follow: [{run: 1, shows: h1, do: on 1 start}]
  tidy: signed exit remove out

- text: replaces it, run
  host: 1
  provoke: |
    on 2 pod a; weft exit add out --via h2 --namespace shop; on 2 stop; on 3 'enter 1 nickname=h2; healthy'
    [[ $MODE == open ]] || signed member set $(name 3) --policies on
  command: weft status
  follow: [{run: 1}]
  then: &replaced weft exit list --json | grep $(name 3)

- text: but not the right to write policies
  only: locked
  host: 1
  provoke: weft exit add out --via h2 --namespace shop; on 2 stop; on 3 enter 1 nickname=h2
  command: weft status
  follow: [{run: 1, add: out --via $(name 3) --namespace shop}]
  then: *replaced

- text: 'has left the mesh: see'
  host: 1
  provoke: on 2 'pod a; healthy; stop'; await signed member remove h2
  command: weft exit add out --via $(name 2) --namespace shop
  follow: [{run: 1, shows: h1}]
  then: weft exit add out --via h1 --namespace shop

- text: does not answer, although its gateway does
  stage: shared
  provoke: weft expose; on 1 'lan 14; may_announce; await weft route add 192.168.14.0/24; weft wait'
  command: weft ping 192.168.14.2
  follow:
    - {run: 1, shows: h1}
    - {says: ping the address there, host: 1, do: ping -c1 -W0.1 192.168.14.2 || machine 14}
  tidy: weft hide; on 1 weft route remove 192.168.14.0/24

- text: on a node that reaches it
  stage: shared
  provoke: pod a; on 1 'lan 15; machine 15; may_announce'
  command: weft trace a 192.168.15.2 80
  follow: [{host: 1, run: 1, add: 192.168.15.0/24}]
  then: reaches a 192.168.15.2
  tidy: unpod a; on 1 weft route remove 192.168.15.0/24

- text: the host is not exposed to
  provoke: &unexposed pod a; lan 1; machine 1; may_announce; await weft route add 192.168.1.0/24
  command: weft trace 192.168.1.2 a 80
  follow: [{run: 1}]
  then: reaches machine1 $(address a)

- text: this host is not exposed to the sender
  provoke: *unexposed
  command: reaches machine1 $(address a) || weft policy drops
  follow: [{run: 1, shows: weft expose, do: weft expose}]

- code: network-down
  text: which names the rule
  provoke: on 1 'lan 1; machine 1; may_announce; iptables -A FORWARD -j DROP; await weft route add 192.168.1.0/24'; pod a
  follow: [{host: 1, run: 1, add: '| grep outside-blocked'}, {next: true, host: 1, run: 1}, {host: 1, run: 2}]
  then: reaches a 192.168.1.2

- text: this gateway is not exposed to
  provoke: |
    for host in 1 2; do on $host "lan $host; machine $host; may_announce; await weft route add 192.168.$host.0/24"; done
    weft expose; weft wait
  command: weft trace 192.168.2.2 192.168.1.2 80
  follow: [{says: there, host: 1, run: 1}]
  then: reaches machine2 192.168.1.2

- text: the host has no working route to
  provoke: routed_pod a | jq -r '.ips[0].address' >$LAB/a.address; ip route delete default
  command: weft trace $(address a) 192.0.2.1 80
  follow: [{run: 1, add: 2>&1 || true, shows: unreachable, do: ip route add 192.0.2.0/24 via 10.99.0.3}]

# The trace computes this only if it could send no reply.
- text: the host would not pass replies to the Pod
  provoke: |
    iptables -A FORWARD -p tcp --dport 80 -j DROP
    routed_pod a | jq -r '.ips[0].address' >$LAB/a.address; ip rule add priority 5 iif eth0 prohibit
  command: weft trace $(address a) 10.99.0.3 80
  follow: [{run: 1, shows: prohibit, do: ip rule delete priority 5}]
  then: reaches a 10.99.0.3

- text: last seen before routing
  provoke: routed_pod a | jq -r '.ips[0].address' >$LAB/a.address; ip rule add priority 5 iif weft to 10.99.0.3 prohibit
  command: weft trace $(address a) 10.99.0.3 80
  follow:
    - {says: and the sysctls forwarding and rp_filter, run: 1, add: 2>&1 || true, shows: denied, do: ip rule delete priority 5}

- text: instead of the mesh
  provoke: |
    on 1 pod b; weft expose >$LAB/host.address
    ip route add default via 10.99.0.3 table 77; ip rule add priority 5 ipproto tcp dport 80 lookup 77
  command: weft trace $(address host) $(address b) 80
  follow: [{run: 1, shows: lookup 77, do: ip rule delete priority 5}]

- text: last seen in the output hook
  provoke: |
    on 1 pod b; weft expose >$LAB/host.address
    iptables-nft -t mangle -A OUTPUT -p tcp -j MARK --set-mark 0x80000; ip rule add priority 5 fwmark 0x80000 unreachable
  command: weft trace $(address host) $(address b) 80
  follow: [{says: mark 0x80000, run: 1, shows: unreachable, do: ip rule delete priority 5}]
