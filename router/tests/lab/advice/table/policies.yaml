# Policies, and the rights of members. In an open mesh, only nodes that joined with a token lack rights.

- code: forbidden-namespace
  only: locked
  stage: shared
  host: 1
  provoke: signed member set h2 --namespaces default,shop; on 2 'pod a --namespace shop; pod b --namespace billing'
  follow: [{run: 1}]
  then: weft dns list | grep a.shop && weft dns list | grep b.billing
  tidy: on 2 'unpod a; unpod b'

- code: forbidden-namespace
  only: open
  host: 1
  provoke: |
    on 3 "configure secret-file=; serve weft join $(token 1 --namespaces shop --outside-sources --nickname h3 --networks 192.168.7.0/24); healthy 3"
    on 3 pod b --namespace billing
  follow:
    - says: and join it again with a token from
      run: 1
      do: on 3 "unpod b; stop; weft reset --force; serve $OUTPUT; pod b --namespace billing; pod a --namespace shop"
  then: |
    weft dns list | grep a.shop && weft dns list | grep b.billing
    weft member list --json | jq -e 'all(.outside_sources) and any(.networks == ["192.168.7.0/24"])'

- text: this node may not join the network
  only: locked
  stage: shared
  provoke: signed member set h2 --namespaces default,shop
  command: pod a --network shop_back --network billing_back
  follow: [{run: 1}]
  tidy: unpod a

- text: in a namespace that this node may not use
  only: locked
  stage: shared
  provoke: signed member set h2 --namespaces default; weft wait; on 1 'pod kept --namespace shop; unpod kept'
  command: pod a --ip $(address kept)/12
  follow: [{run: 1, fill: {NODE: h2, LIST: 'default,shop'}}]
  tidy: unpod a

- text: this node may not write policies
  only: locked
  stage: shared
  command: namespace a | weft policy apply -f -
  follow: [{run: 1, fill: {NODE: h2}}]

- code: policies-differ
  only: locked
  host: 3
  text: their writer may write none any more
  provoke: &revoked |
    on 3 'enter 2; healthy 3'; cut_off 2
    on 1 'policy late | weft policy apply -f -'; on 3 await weft policy get default/late
    on 2 signed member revoke h1; heal
  follow: [{says: apply or delete them on this node with --secret-file, do: policy late | signed policy apply -f -}]
  then: on 2 weft policy get default/late

- code: policies-differ
  only: locked
  slow: true
  text: here and there
  provoke: *revoked
  follow:
    - {host: 3, run: 1, shows: late}
    - {host: 3, run: 2}
    - {next: true, says: delete them on this node with --secret-file, host: 3, do: signed policy delete default/late}

- text: 'nothing was deleted, '
  stage: shared
  provoke: policy web | signed policy apply -f -
  command: signed policy delete default/wbe
  follow: [{run: 1, shows: web}]
  then: signed policy delete default/web

- text: ': `weft policy get` lists'
  stage: shared
  provoke: policy web | signed policy apply -f -
  command: weft policy get default/wbe
  follow: [{run: 1, shows: web}]
  then: weft policy get default/web
  tidy: signed policy delete default/web

- text: weft downloads nothing
  stage: shared
  provoke: |
    namespace served >a.yaml; background web busybox httpd -fp 127.0.0.1:80
    await 'ss -Hltn sport 80 | grep .'
  command: signed policy apply -f http://127.0.0.1/a.yaml
  follow: [{run: 1, fill: {URL: --noproxy 127.0.0.1 http://127.0.0.1/a.yaml, '...': apply --secret-file FILE}}]
  then: weft policy get served

- text: weft learns about Pods from
  stage: shared
  provoke: new_netns a
  command: |
    request --data '{"objects": [{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}}]}' http://weft/v1/objects
  follow: [{run: 1, add: --netns $(netns a) --pod a}]
  then: weft ps | grep -w a
  tidy: unpod a

- text: nodes could lose policies
  only: locked
  stage: bare
  provoke: &old |
    on 1 'start ipalloc-init=founder feature-level=1; policy a | weft policy apply -f -'
    start peers=10.99.0.1; healthy; lock 1 2
  command: signed member set h1 --policies off
  follow: [{run: 1}]

- text: on every member
  only: locked
  stage: bare
  provoke: *old
  command: policy b | signed policy apply -f -
  follow: [{run: 1, shows: held back by h1, do: on 1 restart feature-level=}]

- text: can use them again, even revoked ones
  only: locked
  stage: bare
  provoke: |
    on 1 start ipalloc-init=founder feature-level=1; on 1 healthy 1; lock 1
    serve weft join $(token 1 --policies --outside-sources); healthy; on 1 restart feature-level=
  command: weft status
  follow: [{run: 1, shows: h2}, {run: 2}]

- text: Review them with
  only: locked
  provoke: on 1 'policy theirs | weft policy apply -f -; weft wait'
  command: signed member revoke h1
  follow: [{run: 1, shows: theirs}]
  then: signed policy delete default/theirs

- text: if it is a template
  slow: true
  provoke: |
    mkdir -p chart/templates; echo '{apiVersion: v2, name: shop, version: 1.0.0}' >chart/Chart.yaml
    printf '%s\n' '{{- if .Release.IsInstall }}' "$(policy '{{ .Chart.Name }}')" '{{- end }}' >chart/templates/policy.yaml
  command: signed policy apply -f chart/templates/policy.yaml
  follow: [{run: 1, add: ./chart | signed policy apply -f -}]
  then: weft policy get default/shop

- text: has no more room for policies
  slow: true
  only: locked
  provoke: |
    large() { echo ---; policy "$1, annotations: {filler: $(printf x%030000d 0)}"; }
    for batch in {1..100}; do
      for number in {1..20}; do large p$batch-$number; done >large.yaml
      signed policy apply -f large.yaml || break
    done
  command: signed policy apply -f large.yaml
  follow: [{run: 1, fill: {NODE: h2}}]
  then: weft policy apply -f large.yaml; weft wait
