# Runs Weft on every node of a Kubernetes cluster. docs/kubernetes.md has the steps before `kubectl apply -f weft.yaml`,
# and explains each key.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: weft
  namespace: kube-system
automountServiceAccountToken: false
---
# docs/reference/kubernetes.md explains each permission.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: weft
rules:
- apiGroups: [""]
  resources: [nodes, namespaces, pods]
  verbs: [list, watch]
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [list, watch]
- apiGroups: [policy.networking.k8s.io]
  resources: [clusternetworkpolicies]
  verbs: [list, watch]
- apiGroups: [apiextensions.k8s.io]
  resources: [customresourcedefinitions]
  resourceNames: [clusternetworkpolicies.policy.networking.k8s.io]
  verbs: [list, watch]
- apiGroups: [networking.k8s.io]
  resources: [servicecidrs]
  verbs: [list]
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [kubeadm-config, kube-proxy]
  verbs: [get]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  resourceNames: [kubernetes]
  verbs: [get]
- apiGroups: [""]
  resources: [nodes/status]
  verbs: [patch]
- apiGroups: [""]
  resources: [events]
  verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: weft
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: weft
subjects:
- kind: ServiceAccount
  name: weft
  namespace: kube-system
---
# Weft dials the addresses and peers in Node objects. This policy lets each daemon change only its own Node, so a captured
# node cannot send the others elsewhere. It needs Kubernetes 1.30.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: weft-own-node
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: [""]
      apiVersions: [v1]
      operations: [UPDATE]
      resources: [nodes/status]
  matchConditions:
  - name: by-weft
    expression: request.userInfo.username == "system:serviceaccount:kube-system:weft"
  validations:
  # The kubelet's token for a Pod contains the name of the Pod's Node.
  - expression: request.userInfo.extra[?"authentication.kubernetes.io/node-name"][0].orValue("") == request.name
    message: Weft may change only the Node on which it runs
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: weft-own-node
spec:
  policyName: weft-own-node
  validationActions: [Deny]
---
# Most keys set the flag of `weft launch` with the same name. You can add others from docs/reference/cli.md.
apiVersion: v1
kind: ConfigMap
metadata:
  name: weft
  namespace: kube-system
data:
  # The address range for Pods. If empty, a mesh keeps its range, and a new one takes the cluster's, or else a free one.
  # It must not overlap the Services or the nodes' network. For dual stack, add an IPv6 range after a comma.
  ipalloc-range: ""
  # The URL of the API server, if its Service does not work before Weft does, for example https://10.0.0.10:6443. If
  # empty, Weft uses the Service.
  kubernetes-api: ""
  # The addresses of nodes outside the cluster, separated by commas.
  peers: ""
  # The networks on which packets between Pods need no encryption, separated by commas. Open UDP port 6784 there.
  trusted-subnets: ""
  # on: within one of these subnets, packets need no VXLAN header if the network carries them. off: they always get one.
  plain-routes: "on"
  # The method for creating the address ring: auto, founder, consensus=N, seed=... or observer.
  ipalloc-init: "auto"
  # The MTU of the Pods' network: auto, or a number of bytes.
  mtu: "auto"
  # on: traffic from Pods to destinations outside the mesh gets the address of their node. off: it keeps the Pods'
  # addresses, so the network needs routes to them.
  ip-masq: "on"
  # The networks outside the cluster that may open connections to the Pods' addresses, separated by commas.
  expose-to: ""
  # The connections to the addresses of other nodes that take the mesh. auto: those of Pods, and those of nodes that do not
  # reach each other otherwise. all: also those between all nodes. off: none.
  node-traffic: "auto"
  # The UDP port between the nodes. If empty, it is 6783.
  port: ""
  # The maximum number of connections of a node.
  conn-limit: "200"
  # The log level: error, warn, info, debug or trace.
  log-level: "info"
  # Lists in YAML: the settings of some nodes, the exits, and the plugins that follow Weft's.
  nodes: ""
  exits: ""
  cni-plugins: ""
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weft
  namespace: kube-system
  labels: {app.kubernetes.io/name: weft}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: weft}
  # During an upgrade, the new daemon starts and waits before the old one is stopped. So both run on a node for a short
  # time, and the Pod must not have a hostPort. It is not ready until the new daemons on other nodes have shown that they work.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  template:
    metadata:
      labels: {app.kubernetes.io/name: weft}
    spec:
      serviceAccountName: weft
      automountServiceAccountToken: false
      hostNetwork: true
      priorityClassName: system-node-critical
      # A node without a Pod network has a taint until Weft runs.
      tolerations:
      - operator: Exists
      nodeSelector: {kubernetes.io/os: linux}
      # After SIGTERM, the bridge and the rules stay as long as Pods are connected, so Pods work without the daemon.
      terminationGracePeriodSeconds: 15
      securityContext:
        seccompProfile: {type: RuntimeDefault}
        # Where SELinux is enforced, only this type may use the host's directories and /dev/net/tun.
        seLinuxOptions: {type: spc_t}
      containers:
      - name: weft
        image: weft:0.5.0
        imagePullPolicy: IfNotPresent
        # The keys of the ConfigMap are mounted as files. With environment variables, the kubelet could not restart the
        # daemon while the API server is unreachable.
        command:
        - /bin/sh
        - -euc
        - |
          : >/run/weft-pod/ready
          exec weft launch --kubernetes --config-map /etc/weft/config "$@"
        - weft
        env:
        - name: WEFT_NICKNAME
          valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
        - name: WEFT_KUBERNETES_NODE
          valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
        - name: POD_NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: WEFT_KUBERNETES_POD
          value: $(POD_NAMESPACE)/$(POD_NAME)
        - name: WEFT_SECRET_FILE
          value: /etc/weft/secret/secret
        - name: WEFT_STAND_BY
          value: "on"
        terminationMessagePolicy: FallbackToLogsOnError
        # On a port, the old daemon would answer for the new one. So the daemon keeps writing these files, and each probe
        # empties the one that it has read.
        readinessProbe:
          exec:
            command:
            - /bin/sh
            - -c
            - |
              read -r state </run/weft-pod/ready; : >/run/weft-pod/ready
              echo "${state:-the daemon does not answer}"; [ "$state" = yes ]
          periodSeconds: 3
          timeoutSeconds: 5
          failureThreshold: 2
        livenessProbe:
          exec: {command: [/bin/sh, -c, "[ -s /run/weft-pod/alive ] && : >/run/weft-pod/alive"]}
          initialDelaySeconds: 10
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        resources:
          requests: {cpu: 50m, memory: 64Mi}
        securityContext:
          readOnlyRootFilesystem: true
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
            # NET_ADMIN is required, for the bridge, the TAP, routes, nftables and connection tracking. SYS_NICE is
            # optional, and gives the data-plane threads real-time priority. NET_BIND_SERVICE is only for tcp-listen.
            add: [NET_ADMIN, SYS_NICE, NET_BIND_SERVICE]
        volumeMounts:
        - {name: tun, mountPath: /dev/net/tun}
        - {name: run, mountPath: /run/weft}
        - {name: pod, mountPath: /run/weft-pod}
        - {name: state, mountPath: /var/lib/weft}
        - {name: config, mountPath: /etc/weft/config, readOnly: true}
        - {name: overrides, mountPath: /etc/weft/overrides, readOnly: true}
        - {name: secret, mountPath: /etc/weft/secret, readOnly: true}
        - {name: cni-conf, mountPath: /etc/weft/cni, readOnly: true}
        - {name: api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      # Waits until this Pod's daemon serves the node, and then installs the CNI plugins and the conflist for the runtime.
      - name: cni
        image: weft:0.5.0
        imagePullPolicy: IfNotPresent
        command:
        - /bin/sh
        - -euc
        - |
          trap 'exit 0' TERM
          until [ -e /run/weft-pod/served ]; do sleep 0.2; done
          weft setup-cni --ip-masq "$(cat /run/weft-pod/ip-masq)" --chain /run/weft-pod/cni-plugins
          while :; do sleep 3600 & wait $!; done
        terminationMessagePolicy: FallbackToLogsOnError
        # Fails if the runtime uses another network's configuration, and names that file. During a move, it may.
        readinessProbe:
          exec: {command: [/bin/sh, -c, 'read -r old </run/weft-pod/old-range; [ -n "$old" ] || exec weft setup-cni --check']}
          periodSeconds: 10
          timeoutSeconds: 5
        resources:
          requests: {cpu: 1m, memory: 8Mi}
        securityContext:
          readOnlyRootFilesystem: true
          allowPrivilegeEscalation: false
          capabilities: {drop: [ALL]}
        volumeMounts:
        - {name: run, mountPath: /run/weft}
        - {name: pod, mountPath: /run/weft-pod, readOnly: true}
        - {name: cni-bin, mountPath: /opt/cni/bin}
        - {name: cni-conf, mountPath: /etc/cni/net.d}
      volumes:
      - name: tun
        hostPath: {path: /dev/net/tun, type: CharDevice}
      - name: run
        hostPath: {path: /run/weft, type: DirectoryOrCreate}
      - name: pod
        emptyDir: {medium: Memory, sizeLimit: 1Mi}
      - name: state
        hostPath: {path: /var/lib/weft, type: DirectoryOrCreate}
      - name: cni-bin
        hostPath: {path: /opt/cni/bin, type: DirectoryOrCreate}
      - name: cni-conf
        hostPath: {path: /etc/cni/net.d, type: DirectoryOrCreate}
      - name: config
        configMap: {name: weft}
      # `weft cluster` writes these two. Leave them out of Git.
      - name: overrides
        projected:
          sources:
          - configMap: {name: weft-overrides, optional: true}
          - configMap: {name: weft-migration, optional: true}
      - name: secret
        secret: {secretName: weft, defaultMode: 0400}
      # The token is valid for an hour, and the kubelet renews it after 48 minutes. So it is still valid after the API
      # server was unreachable for up to 12 minutes.
      - name: api
        projected:
          defaultMode: 0400
          sources:
          - serviceAccountToken: {path: token, expirationSeconds: 3600}
          - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
          - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
