# Secrets, tokens and identities.

# The nodes of a locked mesh have no secret.
- code: two-secrets
  only: open
  stage: shared
  provoke: weft secret new | tee $SECRET >>secret; weft secret reload
  follow:
    - {says: add it to their secret file, host: 1, do: cat $SECRET >>secret}
    - {says: run `weft secret reload`, host: 1, run: 1, add: '>/dev/null; weft wait; weft status'}
    - {next: true, says: remove the old one from each secret file, do: cp $SECRET secret; cp secret ../h1}
    - {run: 1}
    - {run: 1, host: 1}

- code: copied-data
  host: 1
  provoke: &copy |
    on 2 'stop; cp -a data ../h3; start; healthy'
    [[ $MODE == open ]] || on 3 configure secret-file=
    on 3 'configure peers=10.99.0.1; background daemon weft launch'
    [[ $MODE == locked ]] || on 3 'await grep restarting.with.a.new.identity log; await status .version'
  follow:
    - {only: open, says: 'on that node, and change the secret', host: 2, run: 1, do: change_secret 1 2 3}
    - {only: locked, run: 1}
  then: healthy 1

- text: start it with --join TOKEN, with a new token
  only: locked
  host: 3
  provoke: *copy
  command: '! runs daemon && cat log'
  follow: [{host: 1, run: 1, do: 'on 3 serve weft launch --join ${OUTPUT##* }'}]
  then: healthy 3

- code: irregular-member
  only: locked
  host: 1
  hosts: 4
  provoke: reuse_token
  follow:
    - {run: 1}
    - {next: true, says: admits one again, run: 1, fill: {NODE: $(jq -r .router.name ../h3/started)}}
    - {run: 1, fill: {NODE: $(jq -r .router.name ../h4/started)}}
  then: weft ping h3

- code: irregular-member
  text: owns addresses, but is no member
  only: locked
  host: 1
  hosts: 4
  provoke: reuse_token; signed member revoke h2; signed member set $(jq -r .router.name ../h3/started) --namespaces default
  follow: [{says: on this node, run: 1}]
  then: weft ping h3

- text: was used by a node
  only: locked
  host: 1
  provoke: token 1 >token; on 3 "serve weft join $(<token); healthy 3"
  command: weft token cancel $(<token)
  follow: [{run: 1}]
  then: status '.router.connections.established == 1'

- text: this host's identity was revoked
  only: locked
  provoke: stop; on 1 signed member revoke h2; rm data/membership
  command: serve weft join $(token 1) && healthy
  follow: [{run: 1}]

- text: first keep the secret away from the nodes
  only: open
  host: 1
  provoke: weft secret new >new
  command: signed member revoke h2
  follow: [{run: 1, fill: {NEW_SECRET_FILE: new}, do: cp new $SECRET}]

- text: the file contains the present secret
  host: 1
  provoke: cp $SECRET new
  command: signed secret lock new
  follow: [{run: 1, add: '>new'}]

- text: not a join token
  host: 3
  command: weft join rubbish
  follow: &join [{says: on a member, host: 1, run: 1, do: on 3 serve $OUTPUT}]
  then: healthy 3

- text: 'is empty: create a token'
  host: 3
  command: weft join -
  follow: *join
  then: healthy 3

- text: several members are called
  only: locked
  host: 1
  provoke: on 3 'enter 1 nickname=h2; healthy 3'
  command: signed member set h2 --policies on
  follow: [{run: 1, add: '>members'}]
  then: signed member set $(jq -r 'map(select(.nickname == "h2"))[0].peer' members) --policies on

- text: no member is called
  only: locked
  stage: shared
  command: signed member set nobody --policies off
  follow: [{run: 1, shows: h2}]
  then: signed member set h2 --policies off

- text: this node has no token
  stage: shared
  provoke: token 2 --nickname kiosk
  command: weft token cancel 0123456789
  follow: [{run: 1, add: '>tokens'}]
  then: weft token cancel $(awk '/kiosk/ { print $1 }' tokens)

- text: no reusable token has this ID
  only: locked
  host: 1
  provoke: token 1 --reusable --namespaces kiosk
  command: signed member revoke --token 0123456789
  follow: [{run: 1, add: '>tokens'}]
  then: signed member revoke --token $(awk '/kiosk/ { print $1 }' tokens)

- text: Such a host can join again with its token
  only: locked
  host: 1
  provoke: token 1 --reusable >token; on 3 "serve weft join $(<token); healthy 3"
  command: signed member revoke h3
  follow: [{run: 1}]
  then: '! weft token list | grep reusable'

- text: or create a token with a higher --max-nodes
  host: 4
  hosts: 4
  provoke: |
    token 1 --reusable --max-nodes 1 --sponsors h1 >token
    on 3 "serve weft join $(<token); healthy 3; stop"
  command: serve weft join $(<token) && healthy 3
  follow: [{host: 1, run: 1, add: h3 --secret-file $SECRET}]
