# The address ring: merges, removals and resets.

- code: other-ranges
  host: 3
  provoke: enter 1 ipalloc-range=10.64.0.0/12
  follow: [{says: launch all nodes with the same --ipalloc-range, do: restart ipalloc-range=}]
  then: pod a

- code: other-ring
  stage: bare
  provoke: |
    for host in 1 2; do on $host "start ipalloc-init=founder; pod p$host --ip 10.33.0.$host/12"; done
    weft connect 10.99.0.1; healthy; lock 1 2
  follow: [{run: 1}]
  then: reaches p2 10.33.0.1

- code: pod-unconfirmed
  stage: bare
  host: 3
  provoke: |
    on 1 start ipalloc-init=founder
    on 2 'start peers=10.99.0.1; pod gone'
    start ipalloc-init=founder; pod a --ip $(address gone | cut -d. -f1-3).77/12
    weft connect 10.99.0.1; healthy 3; lock 1 2 3
    on 2 stop; signed merge --join h1
  follow: [{says: for those that are gone for good, run: 1, fill: {NODE: h2}}]
  then: on 1 'pod b; reaches b $(address a)'

- code: removal-pending
  text: waits for acknowledgements
  host: 1
  provoke: on 2 pod a; on 3 'enter 1; pod b; healthy 3; stop'; on 2 stop; await signed member remove h3
  follow: [{says: make these nodes reachable, host: 2, do: start}]

- code: node-removed
  text: to join with a new identity
  provoke: &removed pod a; healthy; stop; on 1 await signed member remove h2; start; await 'weft status | grep node-removed'
  follow: &rejoin
    - {run: 1}
    - only: locked
      next: true
      says: and paste its output here
      host: 1
      run: 1
      do: on 2 "await ! runs daemon; serve $OUTPUT"
  then: unpod a; pod a; healthy

- text: this node was removed from the ring by
  provoke: *removed
  command: weft status
  follow: *rejoin
  then: pod b

- text: this node was itself removed
  provoke: *removed
  command: signed member remove h1
  follow: *rejoin
  then: pod b

- text: Gone for good?
  host: 1
  provoke: on 2 'pod a; healthy; stop'
  command: weft status | sed -E 's/(Gone for good. )(.*)/\1`\2`/'
  follow: [{run: 1}]

- text: 'is this node itself: run'
  provoke: pod a; healthy
  command: signed member remove h2
  follow: [{says: on another node, host: 1, run: 1}]
  then: &released on 1 'weft status ipam --json >owners; grep $(name 1) owners; ! grep $(name 2) owners'

- text: to release the addresses that it owned
  provoke: pod a; unpod a; healthy; stop
  command: weft reset
  follow: &remove
    - {only: open, says: on another node, host: 1, run: 1}
    - {only: locked, says: in a locked mesh with --secret-file FILE, host: 1, run: 1, add: --secret-file FILE}
  then: *released

- text: on another node to release them
  slow: true
  provoke: pod a; healthy; cut_off 2; on 1 "await 'weft status | grep unreachable'"
  command: weft reset --force
  follow: *remove
  then: *released

- text: could not give its addresses to others
  slow: true
  provoke: pod a; unpod a; healthy; on 1 stop
  command: weft reset
  follow: [{says: again later, host: 1, do: start}, {run: 1}]
  then: *released

# A node that is restored from a backup has forgotten its last grant.
- code: faulty-node
  text: granted the same addresses twice
  host: 1
  provoke: |
    on 2 pod a; on 3 'enter 1; pod b; healthy 3'
    network=$(address a | cut -d. -f1-3)
    stop; on 2 'stop; cp -a data backup; start'
    on 3 "pod c --ip $network.77/12; stop"
    on 2 'stop; rm -r data; mv backup data; start'
    start; pod d --ip $network.78/12; on 3 start
  follow:
    - {only: open, says: 'stop it, run', host: 2, do: stop}
    - {run: 1}
    - {only: open, says: change the secret, do: change_secret 1 3}
  then: healthy; pod e; reaches e $(address b)

- text: '` to continue'
  slow: true
  provoke: &leaving pod a; unpod a; healthy; on 1 stop; ! weft reset
  command: weft status
  follow: &continue [{says: leaving the, host: 1, do: start}, {run: 1}]
  then: *released

- text: this node is leaving the mesh and assigns no addresses
  slow: true
  provoke: *leaving
  command: pod b
  follow: *continue
  then: *released

- text: left the ring; run
  slow: true
  provoke: pod a; unpod a; healthy; on 1 stop; ! weft reset; on 1 start
  command: weft status
  follow: *rejoin
  then: pod b
