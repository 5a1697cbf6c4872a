# Nodes that do not connect, or do not agree.

- code: settings-differ
  stage: shared
  host: 1
  provoke: on 2 restart dns-domain=other.internal
  follow: [{says: set the same dns-domain on all nodes, host: 2, do: restart dns-domain=}]

- code: cannot-connect
  host: 1
  provoke: restart cipher=aes-256-gcm; on 3 enter 1 cipher=chacha20-poly1305
  follow: [{says: 'give both the same --cipher, or auto', host: 3, do: restart cipher=auto}]
  then: healthy 3

- code: kernel-path
  provoke: on 1 restart trusted-subnets=10.99.0.0/24; restart trusted-subnets=10.99.0.1/32
  follow: [{says: add the network of the interface that leads there, do: restart trusted-subnets=10.99.0.0/24}]
  then: weft status connections --json | jq -e 'any(.transport | IN("route", "vxlan"))'

- code: wrong-secret
  host: 1
  provoke: on 3 'weft secret new >secret; start peers=10.99.0.1'
  follow:
    - {only: open, says: give the new one to the hosts that missed the change, do: cp secret ../h3}
    - {only: open, host: 3, run: 1}
    - {only: locked, says: so they need a join token, run: 1, do: 'on 3 "stop; serve $OUTPUT"'}
  then: healthy 3

# Host 3 joins while the node that begins to use a feature cannot know of it.
- code: feature-level
  provoke: &behind |
    cut_off 1; on 3 enter 2 feature-level=4
    await 'weft status | grep "held back by h3"'
    on 1 'cluster_policy a | weft policy apply -f -'; heal
  follow: &upgrade [{says: without a lower --feature-level, host: 3, do: restart feature-level=}]
  then: healthy 3

- code: policy-ignored
  provoke: *behind
  follow: *upgrade
  then: healthy 3

- code: catching-up
  slow: true
  host: 3
  provoke: |
    for number in {1..300}; do
      echo "--- {apiVersion: v1, kind: Namespace, metadata: {name: n$number, labels: {$(printf "k%d: v$(printf %060d 0), " {1..20})}}}"
    done | on 1 'weft policy apply -f -; weft wait'
    nsenter --net=/run/netns/$SWITCH tc qdisc add dev h3 root tbf rate 100kbit burst 4k latency 300ms
    enter 1
  follow: [{says: wait if the line is slow}, {says: see `weft status connections`, run: 1, shows: h1}]
  then: healthy; pod a

- code: connection-limit
  slow: true
  hosts: 10
  provoke: |
    restart conn-limit=6; pod a; on 1 restart conn-limit=6
    for host in {3..10}; do on $host "enter $((host - 1)) conn-limit=6; pod p$host"; done
    for host in {3..10}; do background ping$host nsenter --net=$(netns a) ping -qi 0.2 $(address p$host); done
  follow: [{says: raise conn-limit on this node, do: restart conn-limit=20}]
  then: for host in {3..10}; do reaches a $(address p$host); done

- text: this node has no connection to
  stage: shared
  provoke: on 1 stop
  command: weft status --node h1
  follow: [{says: run the command there, host: 1, do: start; weft status}, {run: 1, add: h1 || true, shows: h1}]

- text: have confirmed all changes in time
  stage: shared
  provoke: on 1 stop
  command: weft wait --nodes 2 --timeout 1s
  follow: [{run: 1, shows: h1 is unreachable, do: on 1 start}]

- text: and this node does not dial it
  provoke: weft forget 10.99.0.1; on 1 stop; restart no-discovery=true; on 1 start no-discovery=true
  command: weft ping h1
  follow: [{run: 1, fill: {HOST: 10.99.0.1}}]

# The filter lets probes and QUIC pass.
- code: packets-lost
  slow: true
  provoke: &filter |
    pod a; on 1 pod b; await reaches a $(address b)
    nft 'table inet theirs { chain out { type filter hook output priority 0; udp length 700-800 @th,65,1 0 drop; }; }'
    background pings nsenter --net=$(netns a) ping -qi 0.1 -s 650 $(address b)
  follow: [{says: 'look for a rate limit, a filter', do: nft delete table inet theirs}]

- code: steady-drops
  slow: true
  provoke: *filter
  follow: [{says: this host's routes and firewall, do: nft delete table inet theirs}]

- text: ': see `weft status --node'
  stage: shared
  provoke: on 1 ip route add 10.40.0.7 dev eth0
  command: weft status
  follow: [{run: 1}, {next: true, host: 1, run: 1}]
