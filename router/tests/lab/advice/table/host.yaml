# Problems of a host: its firewall, routes, disk and kernel.

- code: route-conflict
  text: overlaps the host's route
  stage: shared
  provoke: ip route add 10.40.0.7 dev eth0
  follow: [{run: 1}]

- code: route-conflict
  text: comes first, and can take
  stage: shared
  provoke: weft expose; ip route add default dev eth0 table 77; ip rule add priority 5 lookup 77
  follow: [{run: 1}]

- code: pods-blocked
  stage: shared
  provoke: pod a; pod b; iptables -P FORWARD DROP; iptables -I FORWARD -i weft -o weft -j DROP
  follow: [{run: 1}]
  then: healthy; reaches a $(address b)
  tidy: iptables -P FORWARD ACCEPT; unpod a; unpod b

- code: dns-blocked
  stage: shared
  provoke: pod a; weft expose >$LAB/host.address; iptables -A INPUT ! -i weft -j ACCEPT; iptables -P INPUT DROP
  follow: [{run: 1}]
  then: inside a dig +short +time=1 @$(address host) h1.node.weft.internal
  tidy: iptables -P INPUT ACCEPT; iptables -F INPUT; unpod a

- code: outside-blocked
  provoke: iptables -P FORWARD DROP; routed_pod a
  follow: [{run: 1}]
  then: reaches a 10.99.0.3

- code: dns-server
  provoke: |
    background other socat -u UDP-RECV:678 /dev/null
    await 'ss -Hlun sport 678 | grep .'
    pod a; weft expose >$LAB/host.address
  follow:
    - says: let it listen on its own addresses only
      do: end other; background other socat -u UDP-RECV:678,bind=10.99.0.2 /dev/null
  then: inside a dig +short +time=1 @$(address host) h1.node.weft.internal

# As in a container, the daemon cannot write the setting.
- code: host-damaged
  provoke: |
    stop; serve unshare --mount weft launch; routed_pod a
    setting=/proc/sys/net/ipv4/conf/eth0/forwarding
    nsenter --target $(<daemon.pid) --mount mount --bind -o ro $setting $setting
    echo 0 >$setting
  follow: [{run: 1}]
  then: healthy; reaches a 10.99.0.3

- code: host-repaired
  slow: true
  provoke: background other sh -c 'while nft flush ruleset; do sleep 2; done'
  follow: [{says: find the software that changes it, do: end other}]

- code: not-enforced
  text: nft crashed
  provoke: &crashing |
    mkdir bin; ln -s $(command -v nft) bin/nft
    PATH=$PWD/bin:$PATH restart; pod a
    printf '#!/bin/sh\nulimit -c 0; kill -SEGV $$\n' >crashing; chmod +x crashing; mv crashing bin/nft
    nft flush ruleset
  follow: [{says: install such a version, do: ln -sf $(command -v nft) bin/nft}]

- code: cannot-save
  provoke: |
    stop; mv data saved; mkdir data
    serve unshare --mount sh -c 'mount -t tmpfs -o size=1m,mode=700 disk data && cp -a saved/. data && exec weft launch'
    healthy
    ! head -c 2M /dev/zero >/proc/$(<daemon.pid)/cwd/data/ballast
    await '! pod p$RANDOM'
  follow: [{says: free disk space, do: rm /proc/$(<daemon.pid)/cwd/data/ballast}]
  then: pod new

- code: damaged-data
  stage: shared
  provoke: stop; echo rubbish >data/targets; start; healthy
  follow: [{says: 'check the disk, then restart weft', do: restart}]

# A thread cannot wait for more descriptors than the process may have.
- code: data-plane-stopped
  provoke: |
    prlimit --pid $(<daemon.pid) --nofile=1:
    await 'on 1 weft ping h2; grep "a worker of the data plane stopped" log'
    prlimit --pid $(<daemon.pid) --nofile=1024:
  follow: [{says: restart weft, do: restart}]
  then: weft ping h1

# The hosts share one kernel, so only the version that the daemon reads is old.
- code: old-kernel
  stage: shared
  provoke: |
    stop; echo 5.9.1 >release
    serve unshare --mount sh -c 'mount --bind release /proc/sys/kernel/osrelease && exec weft launch'
  follow: [{says: update the kernel, do: restart}]

# The daemon is throttled as by cpulimit.
- code: overloaded
  slow: true
  provoke: background limit sh -c 'while kill -STOP $0; do sleep 2.5; kill -CONT $0; sleep 0.3; done' $(<daemon.pid)
  follow: [{says: raise the daemon's CPU limit, do: end limit; kill -CONT $(<daemon.pid)}]

# The kernel has one limit for all hosts, so only the limit that the daemon reads is low.
- code: conntrack-full
  text: Pod default/busy opened
  slow: true
  provoke: |
    stop; echo 2000 >limit
    serve unshare --mount sh -c 'mount --bind limit /proc/sys/net/netfilter/nf_conntrack_max && exec weft launch'
    pod busy; pod quiet
    background flows bash -c "exec nsenter --net=$(netns busy) bash -c '
      while sleep 1; do for port in {1..2000}; do echo >/dev/udp/$(address quiet)/\$port; done; done'"
  follow: [{says: stop the Pod, do: end flows; unpod busy}]

- text: the change is saved, but not in force on this node
  provoke: *crashing
  command: policy a | signed policy apply -f -
  follow: [{run: 1, shows: install such a version, do: ln -sf $(command -v nft) bin/nft}]

- code: connections-dropped
  provoke: |
    pod a; pod b
    nft 'table inet theirs { chain office { type filter hook forward priority 10; tcp dport 5432 drop; }; }'
    background server nsenter --net=$(netns b) socat TCP-LISTEN:5432,fork /dev/null
    background client nsenter --net=$(netns a) socat -u /dev/null TCP:$(address b):5432,connect-timeout=0.3,forever,interval=0.1
  follow: [{says: chain office}, {says: let them pass there, do: nft insert rule inet theirs office tcp dport 5432 accept}]
  then: inside a socat -u /dev/null TCP:$(address b):5432,connect-timeout=1

- code: host-limited
  provoke: |
    pod a; tc qdisc add dev $(ls /proc/sys/net/ipv4/conf | grep ^wv) ingress
    policy closed | signed policy apply -f -
  follow: [{run: 1}]
