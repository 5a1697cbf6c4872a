# shellcheck shell=bash
# The nodes of the Kubernetes lab: namespaces, containerd and the kubelet.

readonly KUBE_SNAPSHOTTER=overlayfs

kube_network_up() {
    local node
    ip netns add "$KUBE_SWITCH"
    ip -n "$KUBE_SWITCH" link set lo up
    ip -n "$KUBE_SWITCH" link add underlay type bridge mcast_snooping 0
    ip -n "$KUBE_SWITCH" address add "$KUBE_CONTROL_ADDRESS/24" dev underlay
    ip -n "$KUBE_SWITCH" link set underlay up
    if kube_dual; then ip -n "$KUBE_SWITCH" address add "$KUBE_CONTROL_ADDRESS6/64" dev underlay nodad; fi
    if kube_is_behind_nat kn2; then kube_nat_up "$(kube_lan kn2)"; fi
    for node in "${KUBE_NODES[@]}"; do
        if kube_has_clouds; then kube_cloud_up "$node"; fi
        kube_node_network_up "$node"
    done
}

# kube_nat_up NAMESPACE: creates a home router. No other machine has a route to its LAN.
kube_nat_up() {
    ip netns add "$1"
    ip -n "$1" link add wan up type veth peer name nat netns "$KUBE_SWITCH"
    ip -n "$KUBE_SWITCH" link set nat master underlay up
    nsenter --net="/run/netns/$1" -- sh -euc 'ip link add underlay up type bridge
        ip address add 10.98.0.30/24 dev wan
        ip address add 192.168.77.254/24 dev underlay
        sysctl -q -w net.ipv4.ip_forward=1
        iptables -t nat -A POSTROUTING -o wan -j MASQUERADE
        iptables -A INPUT -i wan -j DROP'
}

# kube_node_network_up NODE: creates the network namespace of a node and connects it to the underlay.
kube_node_network_up() {
    local node=$1 ns address
    ns=$(kube_node_ns "$node") address=$(kube_node_address "$node")
    ip netns add "$ns"
    ip -n "$ns" link set lo up
    # Like that of a real network card, the MAC address stays the same after a restart. Otherwise neighbours would use
    # the old one for some time.
    ip link add eth0 netns "$ns" address "02:00:0a:62:00:0${node#kn}" type veth peer name "$node" netns "$(kube_lan "$node")"
    ip -n "$(kube_lan "$node")" link set "$node" master underlay up
    ip -n "$ns" address add "$address/24" dev eth0
    ip -n "$ns" link set eth0 up
    ip -n "$ns" route add default via "${address%.*}.254"
    # Kubernetes requires forwarding, which is disabled in new namespaces.
    nsenter --net="/run/netns/$ns" -- sysctl -q -w net.ipv4.ip_forward=1
    if kube_dual; then
        ip -n "$ns" address add "$(kube_node_address6 "$node")/64" dev eth0 nodad
        ip -n "$ns" -6 route add default via "$KUBE_CONTROL_ADDRESS6"
        nsenter --net="/run/netns/$ns" -- sysctl -q -w net.ipv6.conf.all.forwarding=1
    fi
}

# kube_node_up NODE: creates the node's mount namespace and starts its containerd.
kube_node_up() {
    local node=$1 dir plugin setting
    dir=$(kube_node_dir "$node")
    # These directories are empty after a reboot.
    rm -rf --one-file-system -- "$dir/run" "$dir/mounted"
    mkdir -p "$dir"/{run,lib,log,etc-cni/net.d,etc,etc-work,kubernetes,sysctl,opt/cni/bin,containerd}
    mkdir -p "$dir/run/netns" "$dir/run/lock"
    kube_is_k3s || for plugin in portmap loopback; do cp -- "/usr/lib/cni/$plugin" "$dir/opt/cni/bin/"; done
    # Programs on the node must not ask this machine's name server.
    printf 'nameserver %s\n' "$KUBE_CONTROL_ADDRESS" >"$dir/etc/resolv.conf"
    printf '127.0.0.1 localhost\n%s %s\n' "$(kube_node_address "$node")" "$node" >"$dir/etc/hosts"
    # The kubelet would change these settings for the whole machine. It sees files that already have its values instead.
    for setting in kernel.keys.root_maxbytes=25000000 kernel.keys.root_maxkeys=1000000 kernel.panic=10 \
        kernel.panic_on_oops=1 vm.overcommit_memory=1 vm.panic_on_oom=0; do
        printf '%s\n' "${setting#*=}" >"$dir/sysctl/${setting%=*}"
    done
    # This process keeps the mount namespace alive. As on a host with systemd, mounts are shared within the node, so
    # that it sees the mounts of its Pods. They are not shared with this machine.
    # shellcheck disable=SC2016
    kube_start "holder-$node" nsenter --net="/run/netns/$(kube_node_ns "$node")" -- \
        unshare --mount --propagation private -- sh -euc '
        mount -t overlay -o "lowerdir=/etc,upperdir=$1/etc,workdir=$1/etc-work" etc /etc
        mkdir -p /etc/cni /etc/kubernetes
        mount --bind "$1/etc-cni" /etc/cni
        mount --bind "$1/kubernetes" /etc/kubernetes
        for file in "$1"/sysctl/*; do mount --bind "$file" "/proc/sys/$(basename "$file" | tr . /)"; done
        mount --bind "$1/opt" /opt
        mount --bind "$1/run" /run
        mount --bind "$1/lib" /var/lib
        mount --bind "$1/log" /var/log
        # crun refuses a host with both versions of cgroups.
        if mountpoint -q /sys/fs/cgroup/unified; then umount /sys/fs/cgroup/unified; fi
        mount --make-rshared /
        : >"$1/mounted"
        exec sleep infinity' sh "$dir"
    kube_wait 10 "holder-$node" test -e "$dir/mounted"
    readlink "/proc/$(our_process "$(kube_pid "holder-$node")")/ns/mnt" >"$dir/mount-namespace"
    kube_cgroups_up "$node"
    kube_containerd_up "$node"
}

kube_containerd_up() {
    local node=$1 dir config cni='bin_dir = "/opt/cni/bin"'
    dir=$(kube_node_dir "$node") config=$(kube_node_dir "$node")/containerd.toml
    if kube_is_k3s; then
        config=$dir${K3S_DIR#/var}/agent/etc/containerd/config.toml
        mkdir -p "${config%/*}"
        ! kube_k3s_runs_flannel || printf -v cni 'bin_dir = "%s"\nconf_dir = "%s"' "$K3S_DIR"/{data/cni,agent/etc/cni/net.d}
    fi
    cat >"$config" <<TOML
version = 2
root = "$dir/containerd"
state = "/run/containerd"
oom_score = 0
disabled_plugins = ["io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.zfs",
    "io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.devmapper", "io.containerd.internal.v1.opt"]
[grpc]
address = "/run/containerd/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$KUBE_PAUSE_IMAGE"
# With this, containerd also works on machines that do not allow lower values of oom_score_adj.
restrict_oom_score_adj = true
disable_apparmor = true
# The build of Debian 13 has another bin_dir than containerd itself.
[plugins."io.containerd.grpc.v1.cri".cni]
$cni
[plugins."io.containerd.grpc.v1.cri".containerd]
snapshotter = "$KUBE_SNAPSHOTTER"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.crun]
runtime_type = "io.containerd.runc.v2"
options = {BinaryName = "crun"}
TOML
    kube_start "containerd-$node" nsenter --target "$(our_process "$(kube_pid "holder-$node")")" --mount --net -- \
        containerd --config "$config" --log-level warn
    kube_wait 30 "containerd-$node" kube_on "$node" ctr --connect-timeout 2s version
}

# kube_import NODE FILE: imports the images of a docker-archive.
kube_import() {
    kube_on "$1" ctr -n k8s.io images import --snapshotter "$KUBE_SNAPSHOTTER" "$2" >>"$(kube_log import)" 2>&1 ||
        { tail -n 5 "$(kube_log import)" >&2 && die "containerd on $1 cannot import $2"; }
}

# kube_cgroups_up NODE: creates the kubelet's root cgroup in each hierarchy, because the kubelet does not.
kube_cgroups_up() {
    local hierarchy file
    if [[ -e /sys/fs/cgroup/cgroup.controllers ]]; then
        mkdir -p "/sys/fs/cgroup/weft-kube-$1"
        # systemd takes a controller away from the root's children, unless one of them passes it on.
        for hierarchy in /sys/fs/cgroup{,"/weft-kube-$1"}; do
            sed 's/[^ ][^ ]*/+&/g' "$hierarchy/cgroup.controllers" >"$hierarchy/cgroup.subtree_control" ||
                die "cannot enable the controllers of $hierarchy: in a container, first move its processes to a cgroup of their own"
        done
        return
    fi
    for hierarchy in /sys/fs/cgroup/*/; do
        [[ -e ${hierarchy}cgroup.procs || -e ${hierarchy}tasks ]] || continue
        mkdir -p "${hierarchy}weft-kube-$1"
        for file in cpuset.cpus cpuset.mems; do
            if [[ -e $hierarchy$file ]]; then cat "$hierarchy$file" >"${hierarchy}weft-kube-$1/$file"; fi
        done
    done
}

# kube_kubelet_up NODE: starts the kubelet as kubeadm's systemd unit does, as soon as kubeadm has written its files.
kube_kubelet_up() {
    # shellcheck disable=SC2016
    kube_start "kubelet-$1" nsenter --target "$(our_process "$(kube_pid "holder-$1")")" --mount --net -- sh -c '
        until [ -s /var/lib/kubelet/config.yaml ] && [ -s /var/lib/kubelet/kubeadm-flags.env ] &&
            ls /etc/kubernetes/*kubelet.conf >/dev/null 2>&1; do sleep 0.2; done
        . /var/lib/kubelet/kubeadm-flags.env
        exec "$1" --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf \
            --config=/var/lib/kubelet/config.yaml $KUBELET_KUBEADM_ARGS --hostname-override="$2" --cgroup-root="/weft-kube-$2" --node-ip="$3" $4' \
        sh "$(kube_bin)/kubelet" "$1" "$(kube_families "$(kube_node_address "$1")" "$(kube_node_address6 "$1")")" \
        "$(! kube_has_clouds || echo --cloud-provider=external)"
}
