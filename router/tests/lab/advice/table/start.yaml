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
