# shellcheck shell=bash
# A network that replaces Weft for comparison: Debian's plugins bridge and host-local, with an address range for each
# node and routes between them. It has no policies, no encryption and no IPv6.

kube_bridge_up() {
    local node other plugin dir number
    ! kube_dual || die 'up: --network bridge supports only IPv4'
    say "Installing bridge and host-local"
    for node in "${KUBE_NODES[@]}"; do
        dir=$(kube_node_dir "$node")
        number=${node#kn}
        for plugin in bridge host-local; do cp -- "/usr/lib/cni/$plugin" "$dir/opt/cni/bin/"; done
        # The other settings are those of `weft setup-cni`.
        jq -n --arg subnet "${KUBE_POD_RANGE%.*.*}.$number.0/24" '{cniVersion: "1.0.0", name: "bridge", plugins: [
            {type: "bridge", bridge: "cni0", isGateway: true, ipMasq: true, hairpinMode: true,
                ipam: {type: "host-local", ranges: [[{$subnet}]], routes: [{dst: "0.0.0.0/0"}]}},
            {type: "portmap", snat: true, capabilities: {portMappings: true}}]}' >"$dir/etc-cni/net.d/10-bridge.conflist"
        for other in "${KUBE_NODES[@]}"; do
            [[ $other != "$node" ]] || continue
            ip -n "$(kube_node_ns "$node")" route add "${KUBE_POD_RANGE%.*.*}.${other#kn}.0/24" via "$(kube_node_address "$other")"
        done
    done
    kubectl wait --for=condition=Ready nodes --all --timeout=60s >/dev/null || die 'a node is not Ready: see scripts/kube-lab kubectl describe nodes'
}
