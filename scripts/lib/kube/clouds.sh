# shellcheck shell=bash
# Gives each node a cloud of its own. The others reach only its ExternalIP, which a router translates.

kube_cloud_up() {
    local router inner outer
    router=$(kube_lan "$1") inner=$(kube_node_address "$1") outer=$(kube_public_address "$1")
    ip netns add "$router"
    ip -n "$router" link add wan up type veth peer name "cloud-$1" netns "$KUBE_SWITCH"
    ip -n "$KUBE_SWITCH" link set "cloud-$1" master underlay up
    nsenter --net="/run/netns/$router" -- sh -euc "ip link add underlay up type bridge
        ip address add $outer/24 dev wan
        ip address add ${inner%.*}.254/24 dev underlay
        sysctl -q -w net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=0
        iptables -t nat -A PREROUTING -d $outer -j DNAT --to $inner
        iptables -t nat -A POSTROUTING -s $inner -j SNAT --to $outer"
}

# kube_cloud_register NODE: does the part of a cloud controller.
kube_cloud_register() {
    kubectl patch node "$1" --subresource status --type merge -p "status: {addresses: [{type: InternalIP, address: $(kube_node_address "$1")},
        {type: ExternalIP, address: $(kube_public_address "$1")}, {type: Hostname, address: $1}]}" >/dev/null
    kubectl taint node "$1" node.cloudprovider.kubernetes.io/uninitialized- >/dev/null
}
