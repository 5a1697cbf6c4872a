# Advice that no row follows, with the reason. `texts` has a part of each message.

- code: ambiguous-name
  because: Only daemons of 0.3.0 report it.

- code: state-full
  because: It needs tens of thousands of removals, or a host that invents members and fills their shares.
  test: host_with_many_members_gives_way_to_others

- code: neighbours-full
  because: >-
    All namespaces share the table and its limit. The check `neighbours` of scripts/kernels overflows it in a virtual
    machine, and runs the advice.

- because: They name a command or explain a counter, but advise nothing.
  texts:
    - does not have them
    - still has {address} in
    - '`docker compose config` failed'
    - cannot read the output of
    - cannot run `weft launch`
    - '` failed ({why})'
    - open the address that
    - has no warnings
    - the process `weft open-sockets` has ended
    - cannot start `weft open-sockets`
    - Warnings in `weft status`
    - Warnings in `weft status` by code
    - 'To a Pod: denied by a policy'
    - 'From a Pod: denied by a policy'
    - the peers of `weft connect` are forgotten
    - the networks of `weft route add` are forgotten

- because: They are frames around other messages, and have no words of their own by which a row could name them.
  texts: ['run `{}`', '` and `', '{text} with `{command}`', '{line}: see', 'see `{lookup}`', '{why}: see `weft status connections`']

- because: Neither the hosts of the table nor the Debian machines have sudo.
  texts: [only root can read the secret]

- because: The hosts share the machine's kernel, whose modules a test must not unload.
  texts: [modprobe br_netfilter, modprobe tun]

- because: It needs the daemon of an earlier release, which the scripts of the table cannot build.
  texts: [the daemon is too old to isolate, 'there, or upgrade Weft']

- because: It needs a file with right checksums and wrong content.
  texts: [with the former name on another node]
