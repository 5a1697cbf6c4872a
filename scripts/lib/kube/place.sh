# shellcheck shell=bash
# shellcheck disable=SC2034 # Other files use these variables.
# The names, addresses and directories of the Kubernetes lab, and functions that run commands in its namespaces.
#
# All files are in KUBE_DIR, and all namespaces are named weft-kube-*. Each node has a network and a mount namespace. It
# has its own /run, /var/lib, /var/log, /etc and /opt, so all nodes can use the paths of the manifest. All mounts
# disappear with the namespace.

readonly KUBE_DIR=/var/tmp/weft-kube
# `up` writes these three files.
read -ra KUBE_NODES <<<"$(cat "$KUBE_DIR/nodes" 2>/dev/null || echo kn1 kn2)"
KUBE_POD_RANGE=$(cat "$KUBE_DIR/pod-range" 2>/dev/null || echo 10.32.0.0/12)
KUBE_SERVICE_RANGE=$(cat "$KUBE_DIR/service-range" 2>/dev/null || echo 10.96.0.0/16)
readonly KUBE_SWITCH=weft-kube-net
# The address of the switch, at which etcd runs and from which kubectl is used.
readonly KUBE_CONTROL_ADDRESS=10.98.0.254
readonly KUBE_API=https://10.98.0.1:6443
# These are also used with --dual-stack.
readonly KUBE_CONTROL_ADDRESS6=fd98::fe
readonly KUBE_SERVICE_RANGE6=fd96::/112
readonly KUBE_POD_RANGE6=fd32::/48
readonly KUBE_WEFT_NAMESPACE=kube-system

kube_node_ns() { printf 'weft-kube-%s\n' "$1"; }
kube_node_dir() { printf '%s/%s\n' "$KUBE_DIR" "$1"; }
kube_node_address6() { printf 'fd98::%s\n' "${1#kn}"; }
kube_public_address() { printf '10.98.0.%s\n' "${1#kn}"; }
kube_node_address() {
    if kube_has_clouds; then say "192.168.10${1#kn}.2"; elif kube_is_behind_nat "$1"; then say 192.168.77.2; else kube_public_address "$1"; fi
}

# These return whether the lab was started with --clouds, and with --k3s.
kube_has_clouds() { [[ -e $KUBE_DIR/clouds ]]; }
kube_is_k3s() { [[ -e $KUBE_DIR/k3s.yaml ]]; }

# kube_is_behind_nat NODE: with `up --nat`, kn2 is behind a home router.
kube_is_behind_nat() { [[ $1 == kn2 && -e $KUBE_DIR/nat ]]; }

# kube_lan NODE: prints the network namespace of the node's router, which has the bridge `underlay`.
kube_lan() { if kube_has_clouds; then say "weft-kube-cloud-$1"; elif kube_is_behind_nat "$1"; then say weft-kube-nat; else say "$KUBE_SWITCH"; fi; }

# kube_dual: returns whether this lab has IPv4 and IPv6.
kube_dual() { [[ -e $KUBE_DIR/dual-stack ]]; }

# kube_families V4 V6: prints `V4,V6` in a lab with both address families, otherwise V4.
kube_families() { if kube_dual; then printf '%s,%s\n' "$1" "$2"; else printf '%s\n' "$1"; fi; }

# kube_log NAME, kube_pid NAME: print the paths of the log and the PID file of a process of the lab.
kube_log() { printf '%s/log/%s\n' "$KUBE_DIR" "$1"; }
kube_pid() { printf '%s/pid/%s\n' "$KUBE_DIR" "$1"; }

# kube_control COMMAND...: runs a command in the network namespace of the switch.
kube_control() { nsenter --net="/run/netns/$KUBE_SWITCH" -- "$@"; }

# kube_on NODE COMMAND...: runs a command in the namespaces of a node.
kube_on() {
    local node=$1 holder
    shift
    holder=$(our_process "$(kube_pid "holder-$node")") || die "node $node is not running"
    nsenter --target "$holder" --mount --net -- "$@"
}

# kube_start NAME COMMAND...: starts a process of the lab in the background, with a log and a PID file.
kube_start() {
    local name=$1
    shift
    setsid "$@" </dev/null >>"$(kube_log "$name")" 2>&1 &
    remember_process "$(kube_pid "$name")" "$!"
    disown
}

# kube_admin COMMAND...: runs a command as the cluster's administrator, with kubectl and helm in the PATH.
kube_admin() { kube_control env "PATH=$(kube_bin):$PATH" "HOME=$KUBE_DIR" "KUBECONFIG=$KUBE_DIR/admin.kubeconfig" "$@"; }
kubectl() { kube_admin kubectl "$@"; }
helm() { kube_admin helm --namespace "$KUBE_WEFT_NAMESPACE" "$@"; }
in_system() { kubectl --namespace "$KUBE_WEFT_NAMESPACE" "$@"; }

# kube_wait SECONDS NAME COMMAND...: repeats COMMAND until it succeeds. After SECONDS, prints the end of the log of the
# process NAME and ends the script.
kube_wait() {
    local seconds=$1 name=$2
    shift 2
    wait_until "$seconds" "$@" && return 0
    if [[ -s $(kube_log "$name") ]]; then tail -n 15 "$(kube_log "$name")" >&2; fi
    die "$name is not ready after $seconds s; see the logs in $KUBE_DIR/log"
}
