# Nodes of Kubernetes, with a real API server. There is no kubelet: `register` does its part.

- code: kubernetes-node
  text: but
  stage: cluster
  host: 1
  provoke: kubectl delete node h2
  follow: [{says: restart its kubelet to register the Node again, do: register 2}]

- code: kubernetes-api
  stage: cluster
  provoke: restart kubeconfig=$LAB/kube/weft.kubeconfig
  follow:
    - says: grant the permission as in deploy/kubernetes/weft.yaml
      do: |
        kubectl create --dry-run=client -o json -f $REPOSITORY/deploy/kubernetes/weft.yaml |
          jq 'select(.kind | test("Role"))' | kubectl create -f -
  then: status '.kubernetes.state == "watching"'

- code: kubernetes-range
  stage: cluster
  provoke: |
    kubectl -n kube-system create configmap kube-proxy '--from-literal=config.conf=clusterCIDR: 10.244.0.0/16'; restart
  follow:
    - says: set clusterCIDR in the ConfigMap kube-proxy to 10.32.0.0/12
      do: |
        kubectl -n kube-system patch configmap kube-proxy -p '{"data": {"config.conf": "clusterCIDR: 10.32.0.0/12"}}'
    - {says: or at its next start, do: restart}

- code: node-firewall
  text: do not reach port 10250/tcp
  stage: cluster
  provoke: |
    background kubelet socat TCP4-LISTEN:10250,fork /dev/null
    iptables -A INPUT ! -i eth0 -p tcp --dport 10250 -j DROP
  follow: [{run: 1}]
  tidy: iptables -F INPUT

- code: node-firewall
  text: closes the port on eth0
  stage: cluster
  provoke: |
    background exporter socat TCP4-LISTEN:9100,fork /dev/null
    nft 'table inet own { chain in { type filter hook input priority 0; iif eth0 tcp dport 9100 drop; }; }'
  follow: [{run: 1}]
  tidy: nft delete table inet own

- code: connections-dropped
  stage: cluster
  provoke: |
    kubectl run probed --image none --overrides '{"spec": {"nodeName": "h2"}}'
    pod probed --namespace default
    iptables -A OUTPUT -o weft -p tcp -j DROP
    background server nsenter --net=$(netns probed) socat TCP-LISTEN:8080,fork /dev/null
    background probes socat -u /dev/null TCP:$(address probed):8080,connect-timeout=0.3,forever,interval=0.1
  follow: [{says: chain OUTPUT}, {says: let them pass there, do: iptables -F OUTPUT}]

- code: isolated
  stage: cluster
  provoke: weft secret new >secret; restart
  follow:
    - {says: has the errors, run: 1, shows: secret}
    - {says: check that all have the same secret, do: cp $SECRET secret; restart}

- code: cannot-start
  text: cannot-start
  stage: cluster
  provoke: stop; mkdir map; echo 14o0 >map/mtu; ! weft launch --config-map map
  command: kubectl get node h2 -o json | jq -r '.status.conditions[] | "\(.reason) \(.message)"'
  follow: [{says: invalid --mtu, do: echo 1400 >map/mtu; serve weft launch --config-map map}]

- text: 'cannot be changed here, because this node takes'
  stage: cluster
  provoke: (echo ---; policy web) >web.yaml
  command: weft policy apply -f web.yaml
  follow: [{run: 1, add: -f web.yaml}]
  then: weft policy get default/web

- text: 'Kubernetes API: use `kubectl label'
  stage: cluster
  provoke: &pod |
    restart dns=on; healthy
    kubectl get pod web || kubectl run web --image none --overrides '{"spec": {"nodeName": "h2"}}'
    pod web --namespace default
  command: weft label web tier=front
  follow: [{run: 1, add: web tier=front}]
  then: kubectl get pod -l tier=front | grep web

- text: 'Kubernetes API: run'
  stage: cluster
  provoke: *pod
  command: weft dns add shop web
  follow: [{run: 1, fill: {POD: web}}]
  then: weft dns list | grep shop

- code: invalid-policy
  text: are not in force here
  stage: cluster
  provoke: on 3 'enter 1; healthy 3; namespace mine | weft policy apply -f -'
  follow: [{says: delete them on a node that does not, host: 3, do: weft policy delete mine}]
  tidy: on 3 stop

- code: kubernetes-policies
  text: comes from `weft policy
  stage: cluster
  provoke: on 3 'enter 1; pod a; namespace both | weft policy apply -f -; healthy 3'; kubectl create namespace both
  follow: [{says: delete it on a member outside the cluster, host: 3, do: weft policy delete both}]

# A reload of the host's rules also removes Weft's tables, in the same transaction.
- code: node-firewall
  text: do not reach port 10256/tcp
  stage: cluster
  provoke: |
    background proxy socat TCP4-LISTEN:10256,fork /dev/null
    nft 'flush ruleset; table inet own { chain in { type filter hook input priority 0; iif != eth0 tcp dport 10256 drop; }; }'
  follow: [{run: 1}]
  then: nft list table inet own | grep 'dport 10256 accept'
