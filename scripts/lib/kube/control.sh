# shellcheck shell=bash
# The cluster, as kubeadm makes it. The control plane runs as static Pods on kn1, kube-proxy as a DaemonSet, and CoreDNS as a
# Deployment. etcd runs at the switch, because conda-forge's is too old for kubeadm's manifest.

# kubeadm NODE ARGUMENT...: runs kubeadm on a node. Its PATH has no systemctl, so it leaves the kubelet to kube_kubelet_up.
kubeadm() { kube_on "$1" env "PATH=$KUBE_DIR/path" "$(kube_bin)/kubeadm" "${@:2}"; }

# kubeadm_logged NODE ARGUMENT...: the same, but prints nothing unless it fails.
kubeadm_logged() {
    kubeadm "$@" >>"$(kube_log "kubeadm-$1")" 2>&1 || { tail -n 15 "$(kube_log "kubeadm-$1")" >&2 && die "kubeadm $2 has failed on $1"; }
}

# kube_init: creates a new cluster on kn1.
kube_init() {
    local program etcd=http://$KUBE_CONTROL_ADDRESS:2379
    mkdir -p "$KUBE_DIR/path"
    for program in ip iptables mount umount nsenter conntrack losetup cp "$(kube_bin)/kubelet"; do
        if command -v "$program" >/dev/null; then ln -sf "$(command -v "$program")" "$KUBE_DIR/path/"; fi
    done
    stop_process "$(kube_pid etcd)" KILL 5 || true
    rm -rf -- "$KUBE_DIR/etcd"
    kube_start etcd nsenter --net="/run/netns/$KUBE_SWITCH" -- "$(kube_bin)/etcd" --data-dir "$KUBE_DIR/etcd" --unsafe-no-fsync \
        --listen-client-urls "$etcd" --advertise-client-urls "$etcd"
    cat >"$KUBE_DIR/kubeadm.yaml" <<YAML
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: $(kube_public_address kn1)}
skipPhases: [$(! kube_is_k3s || echo addon/kube-proxy)]
nodeRegistration: {name: kn1, criSocket: "unix:///run/containerd/containerd.sock", imagePullPolicy: Never}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $KUBE_VERSION
encryptionAlgorithm: ECDSA-P256
networking:
  serviceSubnet: "$(kube_families "$KUBE_SERVICE_RANGE" "$KUBE_SERVICE_RANGE6")"
  podSubnet: "$(kube_families "$KUBE_POD_RANGE" "$KUBE_POD_RANGE6")"
etcd: {external: {endpoints: ["$etcd"]}}
controllerManager: {extraArgs: [{name: leader-elect, value: "false"}]}
scheduler: {extraArgs: [{name: leader-elect, value: "false"}]}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
enforceNodeAllocatable: [none]
oomScoreAdj: 0
resolvConf: /etc/resolv.conf
fileCheckFrequency: 1s
maxPods: 200
imageGCHighThresholdPercent: 100
imageGCLowThresholdPercent: 99
evictionHard: {memory.available: "0%", nodefs.available: "0%", nodefs.inodesFree: "0%", imagefs.available: "0%"}
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: ${WEFT_KUBE_PROXY_MODE:-nftables}
oomScoreAdj: 0
conntrack: {maxPerCore: 0, min: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 0s}
YAML
    kube_kubelet_up kn1
    kubeadm_logged kn1 init --config "$KUBE_DIR/kubeadm.yaml" --ignore-preflight-errors=all
    cp -- "$(kube_node_dir kn1)/kubernetes/admin.conf" "$KUBE_DIR/admin.kubeconfig"
    # conda-forge's CoreDNS does not know this option of the cache.
    in_system get configmap coredns -o json | jq '.data.Corefile |= gsub(" *disable [^\n]*\n"; "")' >"$KUBE_DIR/coredns.json"
    kubectl replace -f "$KUBE_DIR/coredns.json" >/dev/null
}

# kube_join NODE: adds a node to the cluster.
kube_join() {
    local words
    read -ra words < <(kubeadm kn1 token create --kubeconfig /etc/kubernetes/admin.conf --print-join-command)
    kube_kubelet_up "$1"
    kubeadm_logged "$1" "${words[@]:1}" --node-name "$1" --cri-socket unix:///run/containerd/containerd.sock --ignore-preflight-errors=all
}

# kube_reset NODE: runs `kubeadm reset`, which leaves the files of Weft.
kube_reset() {
    stop_process "$(kube_pid "kubelet-$1")" TERM 10 || true
    kubeadm_logged "$1" reset --force --cri-socket unix:///run/containerd/containerd.sock
}

# kube_apiserver_down: kills the API server, and keeps the kubelet from starting it again.
kube_apiserver_down() {
    local dir id
    dir=$(kube_node_dir kn1)/kubernetes
    # It is killed first, because an API server that ends in order takes itself out of its Service.
    for id in $(KUBE_NAMESPACE=kube-system kube_containers kn1 kube-apiserver-kn1); do
        kube_on kn1 ctr -n k8s.io tasks kill --signal KILL "$id" 2>/dev/null || true
    done
    [[ ! -e $dir/manifests/kube-apiserver.yaml ]] || mv -- "$dir/manifests/kube-apiserver.yaml" "$dir/"
    # shellcheck disable=SC2317
    is_gone() { ! KUBE_NAMESPACE=kube-system kube_sandbox kn1 kube-apiserver-kn1; }
    wait_until 60 is_gone || die "kube-apiserver does not end"
}

# kube_apiserver_up CERTIFICATE: starts the API server with the certificate of that name, and does not wait for it.
kube_apiserver_up() {
    local dir
    dir=$(kube_node_dir kn1)/kubernetes
    [[ -e $dir/kube-apiserver.yaml ]] || return 0
    sed -i "s|--tls-cert-file=.*|--tls-cert-file=/etc/kubernetes/pki/$1.crt|" "$dir/kube-apiserver.yaml"
    mv -- "$dir/kube-apiserver.yaml" "$dir/manifests/"
}

# kube_apiserver_back: starts the API server, unless it is running, and waits until it is ready. Tests that stop the API
# server set this as a trap first, so that the lab has an API server even if the test is interrupted.
kube_apiserver_back() {
    kube_apiserver_up apiserver
    kube_wait 120 kubelet-kn1 kubectl get --raw /readyz
}
