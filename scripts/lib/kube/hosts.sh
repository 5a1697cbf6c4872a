# shellcheck shell=bash
# Scenarios of `life` for the hosts that distributions make, and for a cluster that runs an earlier release.

# k3s, RKE2 and MicroK8s link portmap to a path that Weft's containers do not see. The file of Multus sorts before Weft's.
life_distributions() {
    local dir
    dir=$(kube_node_dir kn2)
    mv -- "$dir/opt/cni/bin/portmap" "$dir/lib/portmap"
    ln -s /var/lib/portmap "$dir/opt/cni/bin/portmap"
    rm -- "$dir/etc-cni/net.d/10-weft.conflist"
    jq -n '{cniVersion: "0.3.1", name: "multus", type: "multus", delegates: [{plugins: [{type: "weft-net"}]}]}' >"$dir/etc-cni/net.d/00-multus.conf"
    in_system rollout restart daemonset/weft >/dev/null
    check 'Weft becomes ready behind the file of Multus' life_rolled_out
    rm -- "$dir/etc-cni/net.d/00-multus.conf"
    kube_pod_json published kn2 '{"port": {"hostPort": 8099}}' | in_ns apply -f - >/dev/null
    check 'a host port works although portmap is a link' wait_until 60 kube_control "${FETCH[@]}" "http://$(kube_node_address kn2):8099/"
    in_ns delete pod published >/dev/null
    mv -- "$dir/lib/portmap" "$dir/opt/cni/bin/portmap"
    check 'the Pods ask for the SELinux type spc_t' is spc_t in_system get daemonset weft -o 'jsonpath={.spec.template.spec.securityContext.seLinuxOptions.type}'
    check "the chart takes the directories of MicroK8s" is 2 grep -c 'path: /var/snap/' \
        <(helm template weft "$KUBE_CHART" --set cniBinDir=/var/snap/bin,cniConfDir=/var/snap/conf 2>&1)
}

life_crun() {
    local before
    before=$(life_daemons)
    kubectl apply -f - >/dev/null <<<'{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: crun}, handler: crun}'
    life_patch '{"runtimeClassName": "crun"}'
    check 'under crun, the new Pod names the cause and the fix' wait_until 60 life_logged 'may not open /dev/net/tun: crun .* privileged'
    # shellcheck disable=SC2086
    check '... and replaces no daemon' kill -0 $before
    life_patch '{"containers": [{"name": "weft", "securityContext": {"privileged": true, "allowPrivilegeEscalation": true}}]}'
    check 'a privileged daemon runs under crun' life_rolled_out
    check '... and carries traffic' wait_until 30 life_mesh
    life_patch '{"runtimeClassName": null, "containers": [{"name": "weft", "securityContext": {"privileged": null, "allowPrivilegeEscalation": false}}]}'
    check 'it returns to runc' life_rolled_out
}

# kube_upgrade: installs 0.1.0 with its own manifest on a lab without a network, and upgrades it: first with a mistake.
kube_upgrade() {
    local started=$SECONDS release=$WEFT_REPO/target/releases/0.1.0 manifest=$WEFT_REPO/deploy/kubernetes/weft.yaml node
    find_binaries
    ! in_system get daemonset weft >/dev/null 2>&1 || die "this needs a lab without Weft: use up --network none"
    mkdir -p "$release"
    git -C "$WEFT_REPO" archive "$(cat "$WEFT_REPO/router/tests/releases/0.1.0/commit")" | tar -x -C "$release"
    (cd "$release" && cargo build --quiet --locked --target-dir target -p weft-router -p weft-cni-shim)
    WEFT_BIN_DIR=$release/target/debug kube_weft_image "$KUBE_DIR/former.tar" weft:0.1.0
    for node in "${KUBE_NODES[@]}"; do kube_import "$node" "$KUBE_DIR/former.tar"; done
    kube_secret weft
    kubectl apply -f "$release/deploy/kubernetes/weft.yaml" >/dev/null
    kube_weft_wait
    life_pods
    # shellcheck disable=SC2317
    break_upgrade() { sed 's/secretName: weft/secretName: other/' "$manifest" | kubectl apply -f -; }
    life_stops_at_one break_upgrade
    kubectl apply -f "$manifest" >/dev/null
    check 'the right manifest rolls out' life_rolled_out
    check 'the Pods of 0.1.0 reach each other' wait_until 90 life_mesh
    check 'the Nodes report no problems' wait_until 60 is NoProblems life_condition kn2 WeftProblem reason
    kube_summary "$started"
}
