# The image of all containers. None is published yet: see docs/kubernetes.md.
image: weft:0.3.0
# The name of the Secret that contains the secret of the mesh under the key `secret`. Create it first.
secretName: weft
# Settings that differ from the defaults, such as ipalloc-range. The ConfigMap in weft.yaml has all keys and their
# defaults, and docs/kubernetes.md explains them.
config: {}
# The directories in which the container runtime looks for plugins and for the network's configuration.
cniBinDir: /opt/cni/bin
cniConfDir: /etc/cni/net.d
