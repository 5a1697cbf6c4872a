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

- because: '`weft join` says this only where systemd runs the service.'
  test: join_sets_up_the_service_or_changes_nothing
  texts:
    - weft.service cannot be started
    - remove the cause, and run the command again
    - this host needs no new token
    - but its service is not ready after
    - and `systemctl stop weft` first
    - run `systemctl start weft`; to join

- because: It is about the sandbox of the systemd unit.
  test: paths_outside_the_sandbox_are_refused_with_a_fix_that_works
  texts: [systemctl edit weft]

- because: The hosts of the table have neither Docker, Podman, Helm nor sudo.
  texts:
    - create or replace it with
    - shows the ports that
    - start the services of each host
    - can use Weft after
    - the weft daemon does not run, so
    - if it is a template
    - only root can read the secret

- because: The hosts share the machine's kernel, whose modules a test must not unload.
  texts: [modprobe br_netfilter, modprobe tun]

- because: It needs the daemon or the data of an earlier release.
  texts: [the daemon is too old to isolate, as with Weft 0.1.0, 'there, or upgrade Weft']

- because: It needs a file with right checksums and wrong content, or a full log of statements.
  texts: [with the former name on another node, has no more room for policies]

- because: It needs a second fault, or a change, between two steps of one operation.
  texts:
    - releasing the addresses failed too
    - no node took over this node's addresses
    - or --join TOKEN with a token from
    - 'this node does not lead to {to}'

- because: Only `weft check` says it, which also asks the machine's container runtimes.
  texts: [find its user with]
