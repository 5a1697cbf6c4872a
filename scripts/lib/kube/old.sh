# shellcheck shell=bash
# The layouts of Weave Net and Flannel, made with Debian's plugins: their bridges, ranges, ports and masquerading.

# kube_old_up weave|flannel: gives each node that layout, in the lab's range. k3s does that itself.
kube_old_up() {
    local node dir
    for node in "${KUBE_NODES[@]}"; do
        ! kube_is_k3s || break
        dir=$(kube_node_dir "$node")
        cp -- /usr/lib/cni/{bridge,host-local} "$dir/opt/cni/bin/"
        kube_old_rules "$node" "$1"
        kube_old_conflist "$node" "$1" >"$dir/etc-cni/net.d/10-$1.conflist"
    done
    kubectl wait --for=condition=Ready nodes --all --timeout=60s >/dev/null || die 'a node is not Ready: see scripts/kube-lab kubectl describe nodes'
}

# kube_old_rules NODE NETWORK
kube_old_rules() {
    kube_on "$1" iptables -t nat -N "${2^^}-NAT"
    kube_on "$1" iptables -t nat -A POSTROUTING -j "${2^^}-NAT"
    kube_on "$1" iptables -t nat -A "${2^^}-NAT" -s "$KUBE_POD_RANGE" ! -d "$KUBE_POD_RANGE" -j MASQUERADE
    kube_on "$1" iptables -t nat -A "${2^^}-NAT" ! -s "$KUBE_POD_RANGE" -d "$KUBE_POD_RANGE" -j MASQUERADE
    # The default of RHEL.
    kube_on "$1" sysctl -q -w net.ipv4.conf.all.rp_filter=1
}

# kube_old_conflist NODE NETWORK: connects the node to the others, and prints its configuration for CNI.
kube_old_conflist() {
    "kube_old_$2" "$1" | jq --arg name "$2" '{cniVersion: "0.3.1", $name, plugins: [
        {type: "bridge", bridge, mtu: 1376, isGateway: true, hairpinMode: true,
            ipam: {type: "host-local", ranges: [[.range]], routes: [{dst: "0.0.0.0/0"}]}},
        {type: "portmap", capabilities: {portMappings: true}}]}'
}

# kube_old_weave NODE: joins the node's bridge to one Ethernet segment. Prints the bridge and the node's addresses.
kube_old_weave() {
    local other own=${KUBE_POD_RANGE%.*.*}.${1#kn}
    kube_on "$1" ip link add weave up mtu 1376 address "02:77:00:00:00:0${1#kn}" type bridge
    kube_on "$1" ip address add "$own.1/${KUBE_POD_RANGE#*/}" dev weave
    kube_on "$1" ip link add vxlan-6784 up master weave type vxlan id 1 dstport 6784
    kube_on "$1" ip link add router-port up master weave type vxlan id 2 dstport 6783
    for other in "${KUBE_NODES[@]}"; do
        [[ $other == "$1" ]] || kube_on "$1" bridge fdb append 00:00:00:00:00:00 dev vxlan-6784 dst "$(kube_node_address "$other")"
    done
    jq -n --arg subnet "$KUBE_POD_RANGE" --arg own "$own" \
        '{bridge: "weave", range: {$subnet, rangeStart: "\($own).2", rangeEnd: "\($own).250", gateway: "\($own).1"}}'
}

# kube_old_flannel NODE: adds routes to the other nodes' subnets. Prints the bridge and the node's addresses.
kube_old_flannel() {
    local other
    for other in "${KUBE_NODES[@]}"; do
        [[ $other == "$1" ]] || kube_on "$1" ip route replace "${KUBE_POD_RANGE%.*.*}.${other#kn}.0/24" via "$(kube_node_address "$other")"
    done
    jq -n --arg subnet "${KUBE_POD_RANGE%.*.*}.${1#kn}.0/24" '{bridge: "cni0", range: {$subnet}}'
}

kube_weave_up() { kube_old_up weave; }
kube_flannel_up() { kube_old_up flannel; }
