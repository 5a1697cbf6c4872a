# shellcheck shell=bash
# Starts and removes the lab and its nodes.

kube_up() {
    local node dual='' nat='' clouds='' k3s='' network=weft
    KUBE_NODES=(kn1 kn2)
    while (($#)); do
        case $1 in
        --dual-stack) dual=1 ;;
        --nat) nat=1 ;;
        --clouds) clouds=1 ;;
        --k3s) k3s=1 KUBE_POD_RANGE=10.42.0.0/16 KUBE_SERVICE_RANGE=10.43.0.0/16 ;;
        --three-nodes) KUBE_NODES+=(kn3) ;;
        --pod-range) (($# >= 2)) || usage_error 'up: --pod-range needs a range' && KUBE_POD_RANGE=$2 && shift ;;
        --network)
            [[ ${2:-} =~ ^(weft|bridge|weave|flannel|none)$ ]] || usage_error 'up: --network must be weft, bridge, weave, flannel or none'
            network=$2
            shift
            ;;
        *) usage_error "up: unknown argument $1" ;;
        esac
        shift
    done
    [[ -z $dual || -z $nat$clouds$k3s ]] || usage_error 'up: --nat, --clouds and --k3s have only IPv4'
    [[ -z $clouds || -z $nat && $network =~ ^(weft|none)$ ]] || usage_error 'up: --clouds goes with neither --nat nor another network'
    [[ -z $k3s || $network =~ ^(weft|flannel|none)$ ]] || usage_error 'up: --k3s has no other network than flannel'
    find_binaries
    kube_create
    trap 'trap - EXIT; kube_down' EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM HUP
    [[ -z $dual ]] || : >"$KUBE_DIR/dual-stack"
    [[ -z $nat ]] || : >"$KUBE_DIR/nat"
    [[ -z $clouds ]] || : >"$KUBE_DIR/clouds"
    [[ -z $k3s ]] || : >"$KUBE_DIR/k3s.yaml"
    [[ -z $k3s || $network == flannel ]] || kube_k3s_turn_flannel_off
    say "Creating images and ${#KUBE_NODES[@]} nodes"
    kube_weft_image "$KUBE_DIR/images/weft.tar"
    kube_machines_up
    say "Running kubeadm"
    kube_init
    for node in "${KUBE_NODES[@]:1}"; do kube_join "$node"; done
    [[ -z $clouds ]] || for node in "${KUBE_NODES[@]}"; do kube_cloud_register "$node"; done
    [[ -z $k3s ]] || kube_k3s_up
    [[ $network == none ]] || "kube_${network}_up"
    trap - EXIT INT TERM HUP
    kubectl get nodes -o wide
}

# kube_run 'ARGUMENT...' 'COMMAND'...: starts the lab with these arguments, runs its commands, and removes it.
# shellcheck disable=SC2086 # Each has several words.
kube_run() {
    local result=0 command
    "$0" up $1
    trap '"$0" down' EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM HUP
    for command in "${@:2}"; do heading "kube-lab $command" && "$0" $command || result=1; done
    return "$result"
}

# kube_create: creates the lab's directory, and installs Kubernetes.
kube_create() {
    require_root "the Kubernetes lab"
    [[ ! -e $KUBE_DIR ]] || die "the lab already exists: run scripts/kube-lab down first"
    install_api_server || exit 1
    mkdir -p "$KUBE_DIR"/{log,pid,images}
    chmod 0700 "$KUBE_DIR"
    say "${KUBE_NODES[*]}" >"$KUBE_DIR/nodes"
    say "$KUBE_POD_RANGE" >"$KUBE_DIR/pod-range"
    say "$KUBE_SERVICE_RANGE" >"$KUBE_DIR/service-range"
}

# kube_machines_up: starts all nodes, without Kubernetes.
kube_machines_up() {
    local node
    kube_images
    kube_network_up
    for node in "${KUBE_NODES[@]}"; do
        kube_node_up "$node"
        kube_node_images "$node"
    done
}

# kube_node_off NODE: simulates a power failure: kills all processes of the node and removes its network, but keeps its
# files.
kube_node_off() {
    local node=$1 name ns pid
    ns=$(kube_node_ns "$node")
    for name in kubelet containerd proxy; do stop_process "$(kube_pid "$name-$node")" KILL 5 || true; done
    for pid in $(kube_leftovers "$node"); do kill -KILL "$pid" 2>/dev/null || true; done
    # shellcheck disable=SC2317
    node_is_empty() { [[ -z $(kube_leftovers "$1") ]]; }
    wait_until 15 node_is_empty "$node" || die "processes of $node do not end"
    stop_process "$(kube_pid "holder-$node")" KILL 5 || true
    # A machine has no cgroups after a reboot. Each old one would delay the kubelet by 3 s.
    kube_cgroups_down "$node"
    ip netns del "$ns"
    # The kernel removes the interface in the switch some time after the namespace.
    wait_until 10 kube_node_unplugged "$node" || die "the network interface of $node does not disappear"
}

kube_cgroups_down() { find /sys/fs/cgroup/{,*/}"weft-kube-$1" -depth -type d -exec rmdir {} + 2>/dev/null || true; }

kube_node_unplugged() { ! ip -n "$(kube_lan "$1")" link show dev "$1"; }

# kube_node_wipe NODE: deletes the files of a node that is off, as if a new machine replaced it.
kube_node_wipe() {
    local dir
    dir=$(kube_node_dir "$1")
    rm -rf --one-file-system -- "${dir:?}"/{run,lib,log,etc,etc-cni,etc-work,kubernetes,opt,containerd,mounted}
    : >"$dir/wiped"
}

# kube_node_boot NODE: starts a node that was off, without its kubelet.
kube_node_boot() {
    kube_node_network_up "$1"
    kube_node_up "$1"
}

# kube_node_on NODE: starts a node that was off. A new machine joins the cluster.
kube_node_on() {
    kube_node_boot "$1"
    if [[ -e $(kube_node_dir "$1")/wiped ]]; then
        rm -- "$(kube_node_dir "$1")/wiped"
        kube_node_images "$1"
        kube_join "$1"
    else
        kube_kubelet_up "$1"
    fi
    if kube_is_k3s; then kube_k3s_agent "$1"; fi
}

# kube_down: removes the lab, even if it is incomplete or does not exist.
kube_down() {
    local node pid file ns
    require_root "the Kubernetes lab"
    trap - EXIT INT TERM HUP
    # Processes that start others end first. The holders end last, because the mounts are needed until then.
    for file in "${KUBE_NODES[@]/#/kubelet-}" "${KUBE_NODES[@]/#/containerd-}"; do
        stop_process "$(kube_pid "$file")" TERM 10 || true
    done
    # These are etcd, and processes of an interrupted test.
    for file in "$KUBE_DIR"/pid/*; do
        if [[ -e $file && ${file##*/} != holder-* ]]; then stop_process "$file" KILL 5 || true; fi
    done
    for pid in $(kube_leftovers); do kill -KILL "$pid" 2>/dev/null || true; done
    # shellcheck disable=SC2317
    no_leftovers() { [[ -z $(kube_leftovers) ]]; }
    wait_until 15 no_leftovers || true
    for node in "${KUBE_NODES[@]}"; do stop_process "$(kube_pid "holder-$node")" KILL 5 || true; done
    for ns in $(ip netns list 2>/dev/null | awk '$1 ~ /^weft-kube-/ { print $1 }'); do
        for pid in $(ip netns pids "$ns" 2>/dev/null); do kill -KILL "$pid" 2>/dev/null || true; done
        ip netns del "$ns" 2>/dev/null || true
    done
    for node in "${KUBE_NODES[@]}"; do kube_cgroups_down "$node"; done
    rm -rf --one-file-system -- "$KUBE_DIR"
}

# kube_leftovers [NODE...]: prints the PIDs of all processes in the nodes' Pods, and of the containers' shims.
kube_leftovers() {
    local file process words=() node nodes=("${KUBE_NODES[@]}")
    ((!$#)) || nodes=("$@")
    {
        while read -r file; do cat "$file" 2>/dev/null || true; done < <(
            for node in "${nodes[@]}"; do
                find /sys/fs/cgroup/*/"weft-kube-$node" /sys/fs/cgroup/"weft-kube-$node" -name cgroup.procs 2>/dev/null
            done)
        for process in /proc/[0-9]*; do
            mapfile -d '' -t words 2>/dev/null <"$process/cmdline" || continue
            [[ ${words[0]:-} == *containerd-shim-runc-v2 ]] || continue
            # The socket has the same path on each node, so the shims are identified by their mount namespace.
            if kube_is_on "${process#/proc/}" "${nodes[@]}"; then printf '%s\n' "${process#/proc/}"; fi
        done
    } | sort -un
}

# kube_is_on PID NODE...: returns whether a process is in the mount namespace of one of the nodes.
kube_is_on() {
    local pid=$1 node
    shift
    for node in "$@"; do
        if [[ -s $(kube_node_dir "$node")/mount-namespace &&
            $(readlink "/proc/$pid/ns/mnt" 2>/dev/null) == "$(cat "$(kube_node_dir "$node")/mount-namespace")" ]]; then return 0; fi
    done
    return 1
}

kube_status() {
    local file name
    [[ -d $KUBE_DIR ]] || die "there is no lab; start one with: scripts/kube-lab up"
    for file in "$KUBE_DIR"/pid/*; do
        name=${file##*/}
        if our_process "$file" >/dev/null; then printf '%-26s running\n' "$name"; else printf '%-26s ended, see %s\n' "$name" "$(kube_log "$name")"; fi
    done
    kubectl get nodes,pods --all-namespaces -o wide
}
