# shellcheck shell=bash
# Measures how many bytes a real API server sends to the watches of many nodes. There are only a control plane and one
# process that opens all watches. It is in its own network namespace, whose interface counts the bytes.

readonly KUBE_HERD=weft-kube-herd
readonly KUBE_HERD_ADDRESS=10.98.0.100
# The numbers of Pods on each node, of namespaces and of policies.
readonly KUBE_HERD_PODS=10 KUBE_HERD_NAMESPACES=20 KUBE_HERD_POLICIES=100
# The interval at which a kubelet reports an unchanged node (nodeStatusReportFrequency), and the duration of
# measurements at rest, in seconds.
readonly KUBE_HERD_REPORT=300 KUBE_HERD_SECONDS=60

# kube_herd NODES FILE PROGRAM: writes the results to FILE, as JSON. PROGRAM is the example `herd` of weft-kubernetes.
# The caller must remove the lab.
kube_herd() {
    local nodes=$1 file=$2 program=$3 half
    [[ $nodes =~ ^[1-9][0-9]{1,3}$ ]] || usage_error 'herd: needs a number of nodes from 10 to 9999, a file and a program'
    : >"$file" || die "cannot write $file"
    half=$((nodes / 2))
    kube_herd_up
    {
        kube_herd_fill 0 "$half"
        say "$half nodes" >&2
        kube_herd_start "$half" "$program"
        kube_herd_stop
        kube_herd_fill "$half" "$nodes"
        say "$nodes nodes" >&2
        kube_herd_start "$nodes" "$program"
        kube_herd_rest "$nodes"
        kube_herd_change "$nodes"
        kube_herd_restart "$nodes"
        kube_herd_stop
    } | jq -s --argjson nodes "$nodes" --argjson pods "$KUBE_HERD_PODS" --argjson policies "$KUBE_HERD_POLICIES" \
        --argjson namespaces "$KUBE_HERD_NAMESPACES" --argjson report "$KUBE_HERD_REPORT" '
        {nodes: $nodes, pods_a_node: $pods, policies: $policies, namespaces: $namespaces, report_s: $report, measures: .}' >"$file"
}

kube_herd_up() {
    # shellcheck disable=SC2034 # The other files use it.
    KUBE_NODES=(kn1)
    kube_create
    kube_machines_up
    kube_init --skip-phases=addon
    # The controllers would evict the Pods of nodes that have no kubelet. Without them, there are no service accounts.
    kube_static_down kube-controller-manager
    kube_static_down kube-scheduler
    kube_apiserver_down
    sed -i 's/^    - kube-apiserver$/&\n    - --disable-admission-plugins=ServiceAccount/' "$(kube_node_dir kn1)/kubernetes/kube-apiserver.yaml"
    kube_apiserver_back
    ip netns add "$KUBE_HERD"
    ip link add eth0 netns "$KUBE_HERD" type veth peer name herd netns "$KUBE_SWITCH"
    ip -n "$KUBE_SWITCH" link set herd master underlay up
    ip -n "$KUBE_HERD" address add "$KUBE_HERD_ADDRESS/24" dev eth0
    ip -n "$KUBE_HERD" link set eth0 up
}

# kube_herd_fill FROM TO: creates the nodes from number FROM to before TO, and their Pods. If FROM is 0, also creates
# namespaces and policies.
kube_herd_fill() {
    python3 -B "$WEFT_REPO/scripts/lib/kube/herd.py" "$1" "$2" "$KUBE_HERD_PODS" "$KUBE_HERD_NAMESPACES" "$KUBE_HERD_POLICIES" >"$KUBE_DIR/herd.json"
    kubectl create -f "$KUBE_DIR/herd.json" >/dev/null
}

# kube_herd_counted MEASURE NODES COMMAND...: runs COMMAND, and prints the duration and the number of bytes received, as
# JSON.
kube_herd_counted() {
    local measure=$1 nodes=$2 before begun
    shift 2
    before=$(kube_herd_bytes) begun=$EPOCHREALTIME
    "$@" || die "$measure: $(tail -n 1 "$(kube_log herd)")"
    kube_herd_print "$measure" "$nodes" "$before" "$begun"
}

# kube_herd_print MEASURE NODES BEFORE BEGUN: prints a measurement as JSON. BEFORE is the number of bytes at the time
# BEGUN.
kube_herd_print() {
    jq -nc --arg measure "$1" --argjson nodes "$2" --argjson before "$3" --argjson after "$(kube_herd_bytes)" --argjson begun "$4" \
        --argjson ended "$EPOCHREALTIME" '{measure: $measure, nodes: $nodes, bytes: ($after - $before), seconds: ($ended - $begun)}'
}

# kube_herd_bytes: prints the number of bytes received so far.
kube_herd_bytes() { ip -n "$KUBE_HERD" -json -stats link show dev eth0 | jq '.[0].stats64.rx.bytes'; }

# kube_herd_sums: prints the last line of the program's log, with its current state as JSON.
kube_herd_sums() { tail -n 1 "$(kube_log herd)"; }

# kube_herd_quiet: waits until less than 20 kB arrive in two seconds.
kube_herd_quiet() {
    local before after
    before=$(kube_herd_bytes)
    for _ in {1..60}; do
        sleep 2
        after=$(kube_herd_bytes)
        if ((after - before < 20000)); then return 0; fi
        before=$after
    done
    return 1
}

kube_herd_all_watch() { kube_herd_sums | jq -e '.working == .watches'; }

kube_herd_begin() {
    rm -f -- "$(kube_log herd)"
    kube_start herd nsenter --net="/run/netns/$KUBE_HERD" -- "$2" "$KUBE_DIR/admin.kubeconfig" "$1"
    # shellcheck disable=SC2317
    all_named() { kube_herd_sums | jq -e --argjson nodes "$1" '.working == .watches and .named >= $nodes'; }
    wait_until 300 all_named "$1" && kube_herd_quiet
}

# kube_herd_start NODES PROGRAM: measures the start, until all watches work and each node knows the names of all others.
kube_herd_start() { kube_herd_counted start "$1" kube_herd_begin "$1" "$2"; }

kube_herd_stop() {
    stop_process "$(kube_pid herd)" TERM 10 || true
    # Without these annotations, the next nodes start like new ones.
    kubectl annotate nodes --all weft.network/peer- >/dev/null
}

# kube_herd_rest NODES: measures the traffic at rest, without and with the reports of the kubelets.
kube_herd_rest() {
    kube_herd_counted idle "$1" sleep "$KUBE_HERD_SECONDS"
    kube_herd_counted report "$1" kube_herd_report $((KUBE_HERD_SECONDS * $1 / KUBE_HERD_REPORT))
}

# kube_herd_report TIMES: updates the status of this number of nodes, spread over the duration of the measurement.
kube_herd_report() {
    local number
    for ((number = 0; number < $1; number++)); do
        kubectl patch node "herd-$number" --subresource=status --type=strategic --patch \
            "{\"status\": {\"conditions\": [{\"type\": \"Ready\", \"status\": \"True\", \"lastHeartbeatTime\": \"$(date -u +%Y-%m-%dT%H:%M:%SZ)\"}]}}" >/dev/null
        sleep "$(awk -v seconds="$KUBE_HERD_SECONDS" -v times="$1" 'BEGIN { print seconds / times }')"
    done
}

# kube_herd_change NODES: measures the change of a policy, a namespace and a Pod. The results include the traffic at
# rest.
kube_herd_change() {
    kube_herd_counted policy "$1" kube_herd_applied "$1" kubectl --namespace herd-0 annotate networkpolicy policy-0 "weft.test/at=$EPOCHREALTIME"
    kube_herd_counted namespace "$1" kube_herd_applied "$1" kubectl label namespace herd-0 --overwrite "at=${EPOCHREALTIME/./-}"
    kube_herd_counted pod "$1" kube_herd_applied 1 kubectl --namespace herd-0 label pod pod-0-0 --overwrite "at=${EPOCHREALTIME/./-}"
}

# kube_herd_applied TIMES COMMAND...: runs COMMAND and waits until this number of nodes has received its change.
kube_herd_applied() {
    local before
    before=$(kube_herd_sums | jq .applied)
    # shellcheck disable=SC2317
    received() { (($(kube_herd_sums | jq .applied) >= $1)); }
    "${@:2}" >/dev/null
    wait_until 60 received $((before + $1))
}

# kube_herd_restart NODES: measures a restart of the API server, until all watches work again. Also prints the time from
# when the API server was ready.
kube_herd_restart() {
    kube_herd_counted restart "$1" kube_herd_again
    jq -nc --argjson nodes "$1" --argjson from "$KUBE_HERD_ANSWERED" --argjson to "$KUBE_HERD_WATCHED" '
        {measure: "watching again", nodes: $nodes, bytes: null, seconds: ($to - $from)}'
}

kube_herd_again() {
    kube_apiserver_down
    # shellcheck disable=SC2317
    none_watches() { kube_herd_sums | jq -e '.working == 0'; }
    wait_until 60 none_watches || return 1
    kube_apiserver_back
    KUBE_HERD_ANSWERED=$EPOCHREALTIME
    wait_until 300 kube_herd_all_watch || return 1
    KUBE_HERD_WATCHED=$EPOCHREALTIME
    kube_herd_quiet
}
