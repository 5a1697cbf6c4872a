# shellcheck shell=bash
# Imitates k3s, as its source describes it, on the cluster that kubeadm has made. kube-proxy, Flannel and kube-router belong to the
# node and have no objects in the API. containerd reads k3s's directories for CNI only while Flannel is on.

readonly K3S_DIR=/var/lib/rancher/k3s

# kube_k3s_has LINE: returns whether k3s's configuration, which all nodes share here, has a line.
kube_k3s_has() { grep -qxF -- "$1" "$KUBE_DIR/k3s.yaml"; }
kube_k3s_runs_flannel() { ! kube_k3s_has 'flannel-backend: none'; }
kube_k3s_turn_flannel_off() { printf '%s\n' 'flannel-backend: none' 'disable-network-policy: true' >>"$KUBE_DIR/k3s.yaml"; }

# kube_k3s_agent NODE: does what k3s does at each start, beside running containerd and the kubelet.
kube_k3s_agent() {
    local flags=(--proxy-mode=iptables "--cluster-cidr=$KUBE_POD_RANGE")
    mapfile -t -O 2 flags < <(sed -n 's/^kube-proxy-arg: \[\(.*\)\]$/--\1/p' "$KUBE_DIR/k3s.yaml")
    if kube_k3s_runs_flannel; then kube_k3s_flannel "$1"; fi
    kube_start "proxy-$1" nsenter --target "$(our_process "$(kube_pid "holder-$1")")" --mount --net -- "$(kube_bin)/kube-proxy" \
        "${flags[@]}" --kubeconfig="$KUBE_DIR/admin.kubeconfig" --hostname-override="$1" --oom-score-adj=0 \
        --conntrack-max-per-core=0 --conntrack-tcp-timeout-{established,close-wait}=0s
    kube_wait 60 "proxy-$1" kube_on "$1" curl -fs --noproxy '*' http://127.0.0.1:10249/configz
}

kube_k3s_flannel() {
    local dir
    dir=$(kube_node_dir "$1")
    mkdir -p "$dir/${K3S_DIR#/var}"/{data/cni,agent/etc/cni/net.d} "$dir/run/flannel"
    ln -sf /usr/lib/cni/{bridge,host-local,loopback,portmap} "$dir/${K3S_DIR#/var}/data/cni/"
    say "FLANNEL_NETWORK=$KUBE_POD_RANGE" >"$dir/run/flannel/subnet.env"
    if ! kube_on "$1" iptables -S KUBE-ROUTER-FORWARD >/dev/null 2>&1; then
        kube_old_rules "$1" flannel
        kube_on "$1" sh -ec 'iptables -N KUBE-ROUTER-FORWARD; iptables -N KUBE-POD-FW-A
            iptables -I FORWARD -m comment --comment "kube-router netpol" -j KUBE-ROUTER-FORWARD; iptables -A KUBE-ROUTER-FORWARD -j KUBE-POD-FW-A'
    fi
    kube_old_conflist "$1" flannel >"$dir/${K3S_DIR#/var}/agent/etc/cni/net.d/10-flannel.conflist"
}

kube_k3s_up() {
    local node
    in_system delete configmap kubeadm-config >/dev/null
    for node in "${KUBE_NODES[@]}"; do kube_k3s_agent "$node"; done
}

# kube_k3s_restart: restarts k3s on one node after the other. Pods keep running.
kube_k3s_restart() {
    local node name
    for node in "${KUBE_NODES[@]}"; do
        for name in proxy containerd; do stop_process "$(kube_pid "$name-$node")" TERM 10 || true; done
        kube_containerd_up "$node"
        kube_k3s_agent "$node"
    done
}
