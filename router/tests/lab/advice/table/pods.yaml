# Pods and containers.

- code: pod-mtu
  provoke: pod a; restart mtu=1300
  follow: [{says: recreate the Pod, do: unpod a; pod a}]

- code: pod-disconnected
  text: '` released '
  provoke: pod a; stop; weft reset --force; enter 1
  follow: [{says: delete and recreate it, do: unpod a; pod a}]
  then: on 1 'pod b; reaches b $(address a)'

- code: pod-unpublished
  slow: true
  provoke: containers 1025
  follow: [{says: run fewer Pods on this node, do: uncontainer p1}]
  then: on 1 weft dns list | grep p1025

- code: many-groups
  slow: true
  provoke: |
    for number in {1..6}; do
      pod m$number; inside m$number sysctl -q net.ipv4.igmp_max_memberships=100
      printf "address add 239.1.$number.%d dev eth0 autojoin\n" {1..50} | inside m$number ip -batch -
    done
  follow: [{says: let them use fewer groups, do: 'for number in {2..6}; do unpod m$number; done'}]

- code: invalid-pod
  stage: shared
  provoke: |
    container a 'network: "podman:n", networks: [{name: "n"}], description: {aliases: ["x" * 70]}'
  follow:
    - says: with at most 63 letters
      do: |
        uncontainer a; container a 'network: "podman:n", networks: [{name: "n"}], description: {aliases: ["x" * 63]}'
  tidy: uncontainer a

- code: open-networks
  stage: shared
  provoke: |
    for name in a b; do container $name "networks: [{name: \"$name\"}]"; done
  follow:
    - says: create them with `-o isolate=true`, which `weft compose` does for a project
      do: |
        for name in a b; do uncontainer $name; container $name "networks: [{name: \"$name\", isolation: \"isolated\"}]"; done
  tidy: uncontainer a; uncontainer b

- text: is on a network of Weft already
  stage: shared
  provoke: |
    container a 'network: "docker:m", networks: [{name: "m"}]'
  command: |
    container a 'ifname: "eth1", network: "docker:n", networks: [{name: "n"}]'
  follow:
    - says: create them with `-o isolate=true`
      do: |
        uncontainer a; container a 'network: "docker:m", networks: [{name: "m", isolation: "isolated"}]'
  then: |
    container a 'ifname: "eth1", network: "docker:n", networks: [{name: "n", isolation: "isolated"}]'
  tidy: uncontainer a

- code: same-container
  stage: shared
  provoke: |
    for host in 1 2; do on $host "container a 'networks: [{name: \"n\"}], description: {}'"; done
  follow: [{says: give them the label, do: weft label a weft.internal/replica=true}]
  tidy: uncontainer a; on 1 uncontainer a

- code: networks-differ
  stage: shared
  provoke: pod a --network back; on 1 pod b --internal-network back
  follow: [{says: with `--internal` on all or none, do: unpod a; pod a --internal-network back}]
  then: reaches a $(address b)
  tidy: unpod a; on 1 unpod b

- code: published-port
  provoke: |
    container a 'network: "docker:n", ifname: "ep-a", outbound: {}, published: [{host_port: 8080, port: 80, protocol: "TCP"}]'
    stop; background other socat TCP6-LISTEN:8080 /dev/null; await 'ss -Hltn sport 8080 | grep .'; start
  follow:
    - says: publish fewer or other ports
      do: |
        request --unix-socket weft-docker.sock http://weft/NetworkDriver.ProgramExternalConnectivity --data '{"NetworkID": "n",
          "EndpointID": "a", "Options": {"com.docker.network.portmap": [{"Proto": 6, "Port": 80, "HostPort": 8081}]}}'
  then: ss -Hltn sport 8081 | grep .

- code: leaked-addresses
  stage: shared
  provoke: &backup pod a; stop; inside a ip link delete eth0; cp -a data backup; rm -r data; mv backup data; start
  follow: [{run: 1}]

- text: belong to interfaces that no longer exist
  slow: true
  provoke: *backup
  command: weft ipam check
  follow: [{run: 1}]

- text: cannot open the network namespace
  stage: shared
  command: weft attach --netns $(netns new)
  follow: [{run: 1, fill: {NAME: $NETNS$HOST-new}}]
  tidy: unpod new

- text: is a CNI plugin
  stage: shared
  provoke: new_netns a
  command: weft-net
  follow: [{run: 1, add: --netns $(netns a)}]
  then: inside a ip link show eth0
  tidy: unpod a

- text: run the command on the Pod's node
  stage: shared
  provoke: on 1 pod web
  command: weft label web tier=front
  follow: [{host: 1, run: 1, shows: web}]
  then: on 1 weft label web tier=front
  tidy: on 1 unpod web

- text: weft has addresses, but cannot serve Pods
  stage: shared
  provoke: iptables -P FORWARD DROP; iptables -I FORWARD -i weft -o weft -j DROP
  command: |
    CNI_COMMAND=STATUS CNI_PATH=/ weft-net <<<'{"cniVersion": "1.1.0", "name": "weft", "type": "weft-net"}' | jq -r .msg
  follow: [{run: 1, add: '| grep pods-blocked'}, {next: true, run: 1}]
  tidy: iptables -P FORWARD ACCEPT

- code: pod-disconnected
  text: see `weft ps`
  provoke: for number in {1..9}; do pod p$number; done; stop; weft reset --force; enter 1
  follow: [{run: 1, shows: p9, do: 'for number in {1..9}; do unpod p$number; done'}]

- text: of which all pairs can be shown
  slow: true
  provoke: containers 501
  command: |
    request --data '{"port": "80"}' http://weft/v1/policy/matrix
  follow: [{run: 1, add: p1 p501 80 >verdict}]
  then: grep -i allowed verdict

# The first namespace lives on without its name.
- text: for this container first
  stage: shared
  provoke: |
    pod a; background user nsenter --net=$(netns a) sleep 300; await 'ip netns pids $NETNS$HOST-a | grep .'
    ip netns delete $NETNS$HOST-a
  command: pod a
  follow: [{run: 1, add: --netns $(netns a)}]
  tidy: end user; unpod a

- code: pod-disconnected
  text: the data directory was lost
  provoke: pod a; stop; rm -r data; enter 1
  follow: [{says: recreate them, do: unpod a; pod a; on 1 pod b}]
  then: reaches a $(address b)

# The name of the interface is taken, and then the connection to the daemon breaks.
- text: releasing the addresses failed too
  provoke: new_netns a; inside a ip link add eth0 type bridge; interpose ^DELETE exit
  command: WEFT_SOCKET=relay.sock pod a
  follow: [{says: weft detach, do: status '.ipam.active == 1'}, {run: 1}]
  then: status '.ipam.active == 0'

- text: can use Weft after
  slow: true
  stage: bare
  host: 1
  provoke: boot_docker
  command: weft check | grep -w docker
  follow: [{run: 1, do: docker run --rm --network weft busybox ip address | grep 'inet 10\.'}]

- text: can use Weft after
  slow: true
  stage: bare
  host: 1
  provoke: boot containers; booted load-images podman; weft join $(<join.token)
  command: weft check | grep -w podman
  follow: [{run: 1, do: podman run --rm --network weft busybox ip address | grep 'inet 10\.'}]

- text: the weft daemon does not run, so
  slow: true
  stage: bare
  host: 1
  provoke: boot_docker; docker network create -d weft --ipam-driver weft weft; systemctl stop weft
  command: docker run --rm --network weft busybox true
  follow: [{run: 1, add: '|| true', shows: inactive, do: systemctl start weft}]

- text: create or replace it with
  slow: true
  stage: bare
  host: 1
  provoke: |
    boot_docker
    booted tee compose.yaml <<<'{services: {web: {image: busybox, command: httpd -f, networks: [front]}},
      networks: {front: {external: true}}}'
  command: &compose booted sh -c 'weft compose >compose.override.yaml'
  follow: [{run: 1, do: docker compose up -d}]
  then: on 2 weft dns list | grep web

- text: shows the ports that
  slow: true
  stage: bare
  host: 1
  provoke: |
    boot_docker; booted tee compose.yaml <<<'services: {web: {image: busybox, command: httpd -fh /etc, ports: [80]}}'
  command: *compose
  follow:
    - {says: gets on the host, do: docker compose up -d; await 'weft ps | grep :80/tcp'}
    - {run: 1, do: 'grep -oP ''\d+(?=:80/tcp)'' <<<$OUTPUT >$LAB/port'}
  then: on 3 curl -fsS --noproxy 10.99.0.1 http://10.99.0.1:$(<$LAB/port)/hostname

- text: every host with this file
  slow: true
  stage: bare
  host: 1
  provoke: |
    boot_docker
    booted tee compose.yaml <<<'services: {db: &any {image: busybox, command: httpd -f}, web: {<<: *any, depends_on: [db]}}'
  command: *compose
  follow:
    - says: name those of each host
      do: booted sh -c 'weft compose web >compose.override.yaml'; docker compose up -d
  then: on 2 weft dns list | grep web; [[ $(docker compose ps --all --services) == web ]]
