# Settings, and daemons that do not start.

- code: setting
  text: is too low to keep a mesh together
  stage: shared
  provoke: restart conn-limit=2
  follow: [{says: remove the setting, do: restart conn-limit=}]

- code: setting
  text: other users can read
  only: open
  stage: shared
  provoke: chmod 644 secret; restart
  follow: [{run: 1}, {says: restart weft, do: restart}]

- text: start it with `systemctl
  stage: shared
  provoke: stop
  command: weft status
  follow: [{run: 1}]

- text: the valid keys are the flags in `weft launch --help`
  stage: shared
  provoke: stop; configure xyzzy=7
  command: start
  follow: [{run: 1, shows: --conn-limit, do: configure xyzzy= conn-limit=7}]

- text: 'already exists: stop the daemon that uses it'
  stage: shared
  provoke: stop; ip link add weft-tap type bridge
  command: start
  follow: [{run: 1}]

# These four precede any mesh.
- text: mesh secret is empty
  only: open
  stage: bare
  provoke: ': >secret'
  command: start
  follow: &generate [{run: 1, add: '>secret'}]

- text: not a mesh secret
  only: open
  stage: bare
  provoke: echo password >secret
  command: start
  follow: *generate

- text: mesh secret has a typo
  only: open
  stage: bare
  provoke: truncate -s -3 secret
  command: start
  follow: *generate

- text: or WEFT_SECRET; create a secret
  only: open
  stage: bare
  provoke: configure secret-file=
  command: start
  follow: [{says: set --secret-file FILE, run: 1, add: '>new', do: configure secret-file=$PWD/new}]

- text: with the old name on another node
  provoke: pod a; unpod a; healthy; name 2 >$LAB/former; stop; echo rubbish >data/identity
  command: start
  follow:
    - {run: 1}
    - {only: open, host: 1, run: 2, fill: {NODE: $(<$LAB/former)}}
    - only: locked
      says: in a locked mesh with --secret-file FILE
      host: 1
      run: 2
      fill: {NODE: $(<$LAB/former)}
      add: --secret-file FILE
  then: enter 1; pod a

- text: run `weft reset` to start as a new node
  provoke: pod a; unpod a; stop; configure ipalloc-range=10.64.0.0/12
  command: start
  follow: [{run: 1}]
  then: enter 1

- text: '": the valid keys are the flags'
  stage: shared
  provoke: stop; mkdir map; echo 7 >map/xyzzy
  command: serve weft launch --config-map map
  follow: [{run: 1, shows: --conn-limit, do: mv map/xyzzy map/conn-limit}]
  tidy: restart

- code: settings-changed
  text: differs from the running settings
  stage: shared
  provoke: configure conn-limit=9
  follow: [{run: 1}]

- code: settings-changed
  text: would not start with it
  stage: shared
  provoke: configure xyzzy=7
  follow: [{says: 'remove the cause, and run `weft reload`', do: configure xyzzy= conn-limit=8}, {run: 1}]

- text: 'has a different secret: one of the two hosts'
  only: open
  host: 3
  provoke: weft secret new >secret; start peers=10.99.0.1
  command: weft status
  follow: [{says: give the new one, do: cp $SECRET secret}, {run: 1}]
  then: healthy 3

# A port of the kernel belongs to no process.
- text: find its user with
  slow: true
  provoke: stop; ip link add theirs up type vxlan id 7 dstport 6783
  command: start
  follow: [{run: 1, shows: ':6783'}, {run: 2, shows: dstport 6783, do: ip link delete theirs}]

# The node leaves the mesh while its next daemon stands by.
- text: or --join TOKEN with a token from
  stage: bare
  provoke: |
    on 1 'start ipalloc-init=founder; healthy 1; lock 1'
    start secret-file= peers=10.99.0.1 join=$(token 1); healthy; configure join=
    background next weft launch --stand-by; await grep "'standing by'" log
    weft reset; await ! runs next
  command: cat log
  follow: [{says: on a member, host: 1, run: 1, do: 'on 2 serve weft launch --join ${OUTPUT##* }'}]
  then: healthy

# An unused node leaves when it stops. This one has the addresses of host 3, and its only peer has another range.
- text: no node took over this node's addresses
  slow: true
  only: open
  hosts: 4
  provoke: |
    weft reset; await healthy
    on 3 'enter 1; pod a; healthy 3; stop'; await weft member remove h3
    await "status '.ipam.owned > 0'"; healthy
    on 4 enter 2 ipalloc-range=10.64.0.0/12; await weft ping h4
    on 1 stop; stop; on 4 stop; on 1 'start; weft status ipam | grep h2'
  command: cat log
  follow: [{says: on another node, host: 1, run: 1}]
  then: on 1 'healthy 1; weft status ipam --json | jq -e "all(.nickname != \"h2\")"'

- text: weft.service cannot be started
  slow: true
  stage: bare
  host: 1
  provoke: boot oldest; systemctl mask weft
  command: &join weft join $(<join.token)
  follow: [{run: 1, add: '|| true', shows: masked, do: systemctl unmask weft}]

- text: remove the cause, and run the command again
  slow: true
  stage: bare
  host: 1
  provoke: boot oldest; booted tee -a /etc/weft/weft.toml <<<'data-dir = "/srv/weft"'
  command: *join
  follow:
    - {run: 2, add: '>/dev/null', do: await 'journalctl -u weft | grep "move data-dir to /var/lib/weft"'}
    - says: remove the cause
      do: booted cp -a /srv/weft /var/lib; booted sed -i /^data-dir/d /etc/weft/weft.toml

- text: this host needs no new token
  slow: true
  stage: bare
  host: 1
  provoke: |
    boot oldest; booted tee -a /etc/weft/weft.toml <<<'ipalloc-range = "10.64.0.0/12"'
    background join bash -c 'weft join $(<join.token)'
  command: cat log
  follow:
    - {says: where the token was created, host: 2, run: 1, shows: 10.32.0.0/12}
    - {says: Set ipalloc-range in /etc/weft/weft.toml, do: booted sed -i s/10.64/10.32/ /etc/weft/weft.toml}
    - {run: 2}
  then: healthy

- text: but its service is not ready after
  slow: true
  stage: bare
  host: 1
  provoke: boot oldest; booted tee -a /etc/weft/weft.toml <<<'ipalloc-range = "10.64.0.0/12"'
  command: *join
  follow:
    - run: 1
      shows: the same --ipalloc-range
      do: booted sed -i /^ipalloc-range/d /etc/weft/weft.toml; systemctl restart weft
  then: healthy

# The host has founded a mesh of its own.
- text: first run `systemctl stop weft` and then
  slow: true
  stage: bare
  host: 1
  provoke: boot oldest; booted sh -c 'weft secret new >/etc/weft/secret'; systemctl enable --now weft; weft status --wait
  command: *join
  follow: [{run: 1, shows: ready}, {run: 2}, {run: 3}]
  then: weft join $(<join.token); healthy

- text: run `systemctl enable --now weft`; to join
  slow: true
  stage: bare
  host: 1
  provoke: boot oldest; weft join $(token 2); systemctl disable --now weft
  command: *join
  follow: [{run: 1, do: healthy; systemctl is-enabled weft; systemctl stop weft}, {says: with the token instead, run: 2}]

# Only the newer Debian has `systemctl edit --stdin`.
- text: the systemd unit does not let the daemon write to
  slow: true
  stage: bare
  host: 1
  provoke: boot trixie; booted tee -a /etc/weft/weft.toml <<<'data-dir = "/srv/weft"'; ! weft join $(<join.token)
  command: journalctl -u weft
  follow: &edit
    - says: run `systemctl edit weft` and add
      do: (echo '[Service]'; grep -oP '`\K\w+=[^`]*' <<<$ADVICE) >lines
    - {run: 1, add: --stdin <lines}
  then: systemctl restart weft; healthy

- text: the systemd unit hides
  slow: true
  stage: bare
  host: 1
  provoke: |
    boot trixie; weft join $(<join.token)
    booted mv /etc/weft/weft.toml /root; booted ln -s /root/weft.toml /etc/weft; ! systemctl restart weft
  command: journalctl -u weft
  follow: *edit
  then: systemctl restart weft; healthy

# Host 3 of the archives has an address in the mesh.
- text: as with Weft 0.1.0
  slow: true
  stage: bare
  host: 3
  provoke: &upgraded |
    tar --no-same-owner -xzf $REPOSITORY/router/tests/releases/0.1.0/${MODE/open/simple}.tar.gz -C $LAB
    if [[ $MODE == open ]]; then cp $LAB/secret .; else configure secret-file=; fi
    start ipalloc-range=10.32.0.0/12,fd00:77::/48
  command: cat log
  follow: [{says: to end this, run: 1}]
  then: rm log; restart; status '.policy.exposed_to | length == 0'; cat log

- text: as with Weft 0.1.0
  slow: true
  stage: bare
  host: 3
  provoke: *upgraded
  command: cat log
  follow: [{says: to keep it, run: 2}]
  then: rm log; restart; status '.policy.exposed_to | length > 0'; cat log

# The lock has deleted secret-file too, which is no difference.
- code: settings-changed
  text: running settings (conn-limit)
  only: locked
  provoke: configure conn-limit=8
  follow: [{run: 1}]
