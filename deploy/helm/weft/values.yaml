# The image of all containers. None is published yet: see docs/kubernetes.md.
image: weft:0.5.0
imagePullSecrets: []
# The name of the Secret that contains the secret of the mesh under the key `secret`.
secretName: weft
# Whether Helm creates that Secret. An upgrade keeps its content. Leave this off with tools that only render the chart, such as
# Argo CD: they would make a new secret each time.
createSecret: false
# Settings that differ from the defaults, such as ipalloc-range. The ConfigMap in weft.yaml has all keys and their
# defaults, and docs/reference/kubernetes.md explains them.
config: {}
# Settings for the nodes with some labels, such as [{nodeSelector: {site: shop}, config: {metered: wwan0}}]. Later ones win.
nodes: []
# Exits to the Internet, such as [{name: shop, namespace: shop, podSelector: {app: till}, nodeSelector: {egress: "yes"}}].
exits: []
# CNI plugins that follow Weft's, such as [{type: bandwidth, capabilities: {bandwidth: true}}]. Each node must have their programs.
cniPlugins: []
# The directories in which the container runtime looks for plugins and for the network's configuration.
cniBinDir: /opt/cni/bin
cniConfDir: /etc/cni/net.d
# The resources of the daemon's container.
resources:
  requests: {cpu: 50m, memory: 64Mi}
# Nodes on which Weft does not run have no network for Pods.
tolerations:
- operator: Exists
nodeSelector: {kubernetes.io/os: linux}
priorityClassName: system-node-critical
# Runs the daemon as a privileged container. crun 1.5 to 1.19 and runc 1.2.0 to 1.2.3 give /dev/net/tun to no other.
privileged: false
metrics:
  # Serves /metrics on all addresses of each node, instead of only on 127.0.0.1.
  enabled: false
  port: 6782
  # These need the Prometheus Operator. The PodMonitor implies `enabled`.
  podMonitor: false
  alerts: false
  # The labels by which Prometheus selects the PodMonitor and the alert rules.
  labels: {}
