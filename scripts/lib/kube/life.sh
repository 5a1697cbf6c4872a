# shellcheck shell=bash
# What operators do with a cluster during its life. Each scenario leaves a Pod on each node, and all but `uninstall` leave Weft.

readonly KUBE_CHART=$WEFT_REPO/deploy/helm/weft
readonly KUBE_SCENARIOS=(chart node_policy bad_rollout bad_settings good_rollout distributions crun ranges node_returns new_cluster
    change_range uninstall)

# kube_life all|short|SCENARIO...: runs scenarios. If the lab has no network, they install the chart.
kube_life() {
    local started=$SECONDS scenario
    case $* in
    all) set -- "${KUBE_SCENARIOS[@]}" ;;
    short) set -- chart node_policy bad_rollout change_range ;;
    esac
    for scenario in "$@"; do
        [[ " ${KUBE_SCENARIOS[*]} " == *" $scenario "* ]] || usage_error "life: the scenarios are all, short, ${KUBE_SCENARIOS[*]}"
    done
    find_binaries
    in_system get daemonset weft >/dev/null 2>&1 || life_install
    life_pods
    check "the Pods have addresses in the cluster's range" life_pods_in "$KUBE_POD_RANGE"
    for scenario in "$@"; do
        heading "$scenario (after $((SECONDS - started)) s)"
        "life_$scenario"
        check 'all Pods reach each other' wait_until 90 life_mesh
    done
    kube_summary "$started"
}

life_install() {
    # CoreDNS tolerates the taint of the control plane, so it could be the first Pod there.
    kubectl cordon kn1 >/dev/null
    helm install weft "$KUBE_CHART" --set createSecret=true >/dev/null 2>&1 || die "helm cannot install the chart"
    kube_weft_wait
    life_without_pods
    kubectl uncordon kn1 >/dev/null
}

# life_without_pods: checks the node of the control plane, which has only run Pods on the host's network.
life_without_pods() {
    local port
    life_pods kn2
    kube_service_json first kn2 NodePort | in_ns apply -f - >/dev/null
    port=$(in_ns get service first -o 'jsonpath={.spec.ports[0].nodePort}')
    check 'kn1 has no Pod in the mesh' is '' kube_addresses kn1
    check '... but reaches a Pod' wait_until 30 kube_on kn1 "${FETCH[@]}" "http://$(pod_address kn2):8080/"
    check '... and its Service' wait_until 30 kube_on kn1 "${FETCH[@]}" "http://$(service_address first)/"
    check '... and serves its NodePort' wait_until 30 kube_control "${FETCH[@]}" "http://$(kube_node_address kn1):$port/"
    in_ns delete service first >/dev/null
}

life_has_helm() { helm status weft >/dev/null 2>&1; }

# life_set KEY VALUE: changes a setting, in the way that goes with the installation.
life_set() {
    if life_has_helm; then
        helm upgrade weft "$KUBE_CHART" --reuse-values --set-string "config.$1=${2//,/\\,}" >/dev/null 2>&1
    else
        in_system patch configmap weft -p "{\"data\": {\"$1\": \"$2\"}}" >/dev/null
        in_system rollout restart daemonset/weft >/dev/null
    fi
}

life_rolled_out() { in_system rollout status daemonset/weft --timeout=180s; }

# life_pods [NODE...]: starts a Pod on each node, or on these, with the name of its node.
life_pods() {
    local node
    # shellcheck disable=SC2034 # in_ns uses it.
    KUBE_NAMESPACE=weft-life
    kubectl create namespace weft-life >/dev/null 2>&1 || true
    wait_until 60 in_ns get serviceaccount default || die "the namespace has no service account"
    for node in "${@:-${KUBE_NODES[@]}}"; do kube_pod_json "$node" "$node"; done | in_ns apply -f - >/dev/null
    check "a Pod starts on ${*:-each node}" in_ns wait --for=condition=Ready pod --all --timeout=150s
}

life_reaches() { pod_run "$1" "${FETCH[@]}" --max-time 2 "http://$(pod_address "$2"):8080/"; }

# life_mesh [NODE]: returns whether the Pods reach each other, without that of one node.
life_mesh() {
    local from to
    for from in "${KUBE_NODES[@]}"; do
        for to in "${KUBE_NODES[@]}"; do
            [[ $from == "${1:-}" || $to == "${1:-}" || ! $from < $to ]] || life_reaches "$from" "$to" || return 1
        done
    done
}

# life_pods_in RANGE: returns whether all running Pods of the cluster have different addresses in a range.
life_pods_in() {
    kubectl get pods --all-namespaces -o json |
        jq -r '.items[] | select((.spec.hostNetwork | not) and (.metadata.deletionTimestamp | not)) | .status.podIP // empty' |
        python3 -c 'import ipaddress as ip, sys
found = sys.stdin.read().split()
print(found)
sys.exit(not found or len(set(found)) < len(found) or any(ip.ip_address(it) not in ip.ip_network(sys.argv[1]) for it in found))' "$1"
}

life_condition() { kubectl get node "$1" -o jsonpath="{.status.conditions[?(@.type==\"$2\")].$3}"; }
life_warns() { life_condition "$1" WeftProblem message | grep -F -- "$2"; }
life_daemons() { local node; for node in "${KUBE_NODES[@]}"; do kube_mistakes_daemon "$node"; done; }
life_name() { kube_weft "$1" status --json | jq -er .router.name; }
life_logged() { in_system logs --selector app.kubernetes.io/name=weft -c weft --ignore-errors --tail 50 | grep -E -- "$1"; }
fails() { ! "$@"; }

life_chart() {
    local render=(helm template weft "$KUBE_CHART") found
    printf 'config:\n  ip-masq: off\n  mtu: 1400\n' >"$KUBE_DIR/values.yaml"
    check 'off in a values file stays off' grep -qx '  ip-masq: "off"' <("${render[@]}" -f "$KUBE_DIR/values.yaml" 2>&1)
    check 'an unknown value is refused' fails "${render[@]}" --set resource.limits.memory=1Gi
    check 'an unknown setting is refused' fails "${render[@]}" --set config.mut=1400
    found=$("${render[@]}" --set resources.limits.memory=1Gi,imagePullSecrets[0].name=pull,priorityClassName=high,privileged=true 2>/dev/null |
        kubectl create --dry-run=client -f - -o json | jq -c 'select(.kind == "DaemonSet") | .spec.template.spec |
        [.imagePullSecrets[0].name, .priorityClassName, (.containers[0] | .resources.limits.memory, .securityContext.privileged)]')
    check 'the values reach the DaemonSet' is '["pull","high","1Gi",true]' echo "$found"
    check 'there are a PodMonitor and alert rules' is 2 grep -cE '^kind: (PodMonitor|PrometheusRule)' \
        <("${render[@]}" --set metrics.podMonitor=true,metrics.alerts=true 2>&1)
    check 'the Nodes report no problems' wait_until 60 is NoProblems life_condition kn2 WeftProblem reason
}

life_node_policy() {
    local target
    target=$(pod_address kn2)
    # shellcheck disable=SC2317
    from_node() { kube_on kn1 "${FETCH[@]}" --max-time 1 "http://$target:8080/"; }
    # shellcheck disable=SC2317
    explained() { kube_weft kn2 policy explain --from "$(kube_node_address kn1)" --to weft-life/kn2 --port 8080 --json | jq -r .verdict; }
    life_admit '{"cidr": "10.98.0.0/24"}'
    check "a block for the nodes' network does not admit Pods" life_is_denied life_reaches kn1 kn2
    check '... but another node' wait_until 20 from_node
    check '... as explain says' is allowed explained
    check '... and trace' kube_weft kn2 trace "$(kube_node_address kn1)" "$target" 8080
    check "... and the API server's call of a webhook" wait_until 20 life_webhook_is_reached
    life_admit '{"cidr": "0.0.0.0/0", "except": ["10.98.0.0/24"]}'
    check "an exception for the nodes' network keeps another node out" life_is_denied from_node
    check '... as explain says' is denied explained
    check '... and trace' fails kube_weft kn2 trace "$(kube_node_address kn1)" "$target" 8080
    in_ns delete networkpolicy block >/dev/null
    kubectl delete validatingwebhookconfiguration/weft-life >/dev/null
}

# life_is_denied COMMAND...: repeats a connection to the Pod on kn2 until that node records a drop. From then on, the
# connection must fail. A timeout alone would not show that the policy is in force.
life_is_denied() {
    local before
    last_drop() { kube_weft kn2 policy drops --json | jq '[.[] | select(.port == 8080) | .sequence] | max // 0'; }
    before=$(last_drop)
    # shellcheck disable=SC2317
    is_dropped() { ! "$@" && (($(last_drop) > before)); }
    wait_until 30 is_dropped "$@" && ! "$@" && return
    if "$@"; then say 'broken promise: Isolation'; fi
    return 1
}

# life_webhook_is_reached: makes the Pod on kn2 a webhook. It speaks no TLS, so its answer shows in the API server's error.
life_webhook_is_reached() {
    {
        kube_service_json hook kn2
        jq -n '{apiVersion: "admissionregistration.k8s.io/v1", kind: "ValidatingWebhookConfiguration", metadata: {name: "weft-life"},
            webhooks: [{name: "hook.weft.test", admissionReviewVersions: ["v1"], sideEffects: "None", timeoutSeconds: 2,
            clientConfig: {service: {namespace: "weft-life", name: "hook", port: 80}},
            rules: [{apiGroups: [""], apiVersions: ["v1"], operations: ["CREATE"], resources: ["podtemplates"]}]}]}'
    } | in_ns apply -f - >/dev/null
    grep 'HTTP response to HTTPS client' <(kube_pod_json hook kn2 |
        jq '{apiVersion, kind: "PodTemplate", metadata, template: {spec}}' | in_ns create --dry-run=server -f - 2>&1)
}

life_admit() {
    jq -n --argjson block "$1" '{apiVersion: "networking.k8s.io/v1", kind: "NetworkPolicy", metadata: {name: "block"},
        spec: {podSelector: {}, ingress: [{from: [{ipBlock: $block}]}]}}' | in_ns apply -f - >/dev/null
}

# life_patch JSON: changes the spec of the DaemonSet's Pods.
life_patch() { in_system patch daemonset weft -p "{\"spec\": {\"template\": {\"spec\": $1}}}" >/dev/null; }

life_bad_rollout() {
    if life_has_helm; then
        life_stops_at_one helm upgrade weft "$KUBE_CHART" --reuse-values --set secretName=other,createSecret=false
        helm rollback weft >/dev/null 2>&1
    else
        life_stops_at_one life_patch '{"volumes": [{"name": "secret", "secret": {"secretName": "other"}}]}'
        in_system rollout undo daemonset/weft >/dev/null 2>&1
    fi
    check 'a rollback completes' life_rolled_out
    in_system delete events --all --namespace default >/dev/null
}

# life_stops_at_one COMMAND...: runs a command that rolls out the Secret `other`. Only the mesh can tell that it is wrong, so
# this shows after the takeover.
life_stops_at_one() {
    local before bad
    before=$(life_daemons)
    in_system get secret other >/dev/null 2>&1 || kube_secret other
    "$@" >/dev/null 2>&1 || die "cannot roll out another secret: $*"
    # shellcheck disable=SC2317
    isolated() { kubectl get events --field-selector reason=isolated -o json | jq -er '.items | max_by(.lastTimestamp) | .involvedObject.name'; }
    check 'an Event names the isolated node' wait_until 120 isolated
    bad=$(isolated) || bad=kn1
    check '... whose Node has the code' wait_until 30 life_warns "$bad" 'isolated: '
    check '... and takes no Pods' wait_until 30 is True life_condition "$bad" NetworkUnavailable status
    check 'the next Pod says why the rollout waits' wait_until 30 life_logged "the rollout waits: the new Pod .* on $bad is not ready"
    # shellcheck disable=SC2317
    survivors() { local pid; for pid in $before; do [[ ! -e /proc/$pid ]] || echo; done | wc -l; }
    check 'all other daemons still run' is $((${#KUBE_NODES[@]} - 1)) survivors
    check '... and their Pods reach each other' life_mesh "$bad"
}

life_bad_settings() {
    local before
    before=$(life_daemons)
    life_refused status-addr 192.0.2.1:6782 'cannot serve metrics' 127.0.0.1:6782
    life_refused ipalloc-range 10.200.0.0/16 'the saved state belongs to the range' ''
    life_refused ip-masq false 'ip-masq must be on or off' on
    # shellcheck disable=SC2086
    check 'no daemon was replaced' kill -0 $before
    if life_has_helm; then helm upgrade weft "$KUBE_CHART" --reset-values --set createSecret=true >/dev/null 2>&1; else in_system rollout restart daemonset/weft; fi
    check 'the right settings roll out' life_rolled_out
}

# life_refused KEY VALUE MESSAGE RIGHT: rolls out a wrong value, and then stores the right one without a rollout.
life_refused() {
    if life_has_helm; then
        helm upgrade weft "$KUBE_CHART" --reset-values --set createSecret=true --set-string "config.$1=$2" >/dev/null 2>&1
    else
        life_set "$1" "$2"
    fi
    check "$1: the new Pod refuses $2" wait_until 60 life_logged "$3"
    life_has_helm || in_system patch configmap weft -p "{\"data\": {\"$1\": \"$4\"}}" >/dev/null
}

life_good_rollout() {
    life_set status-addr 0.0.0.0:6790
    check 'a rollout with another status port completes' life_rolled_out
    check '... and each node serves metrics there' wait_until 30 kube_control "${FETCH[@]}" -o /dev/null "http://$(kube_node_address "${KUBE_NODES[-1]}"):6790/metrics"
}

life_ranges() {
    local proxy
    proxy=$(in_system get configmap kube-proxy -o json | jq -c '{data}')
    in_system patch configmap kube-proxy -p "${proxy/clusterCIDR: $KUBE_POD_RANGE/clusterCIDR: 10.200.0.0/16}" >/dev/null
    jq -n --arg range "${KUBE_POD_RANGE%.*.*}.255.0/24" '{apiVersion: "networking.k8s.io/v1", kind: "ServiceCIDR", metadata: {name: "more"}, spec: {cidrs: [$range]}}' |
        kubectl apply -f - >/dev/null
    check 'a daemon restarts' kube_mistakes_restart kn2
    check 'it keeps its range' is "$KUBE_POD_RANGE" jq -r '.ipam.ranges[0]' <(kube_weft kn2 status --json)
    check "its Node names kube-proxy's" wait_until 60 life_warns kn2 'kubernetes-range: kube-proxy expects Pods in 10.200.0.0/16'
    check "its status names the Services'" kube_mistakes_reports kn2 "overlaps the cluster's Services"
    in_system patch configmap kube-proxy -p "$proxy" >/dev/null
    kubectl delete servicecidr more --wait=false >/dev/null
}

life_node_returns() {
    local node=${KUBE_NODES[-1]} before
    before=$(life_name "$node")
    kube_node_off "$node"
    kubectl delete node "$node" >/dev/null
    in_ns delete pod "$node" --force --ignore-not-found >/dev/null 2>&1
    check 'the others remove a node whose Node was deleted' wait_until 180 kube_replace_owned "${KUBE_NODES[@]:0:${#KUBE_NODES[@]}-1}"
    kube_node_boot "$node"
    kube_reset "$node"
    kube_join "$node"
    life_pods
    check 'it has started afresh' fails is "$before" life_name "$node"
    check 'no address is used twice' life_pods_in "$KUBE_POD_RANGE"
    check 'the mesh has no other nodes' wait_until 60 is "${#KUBE_NODES[@]}" life_members
}

life_members() { kube_weft kn1 status --json | jq .router.peers; }

life_change_range() {
    local script=$WEFT_REPO/deploy/kubernetes/weft-cluster before
    before=$(life_daemons)
    check 'an invalid range is refused' fails kube_admin "$script" change-range 10.64.0.0/33
    # shellcheck disable=SC2086
    check '... and changes nothing' kill -0 $before
    # It is a part of the former one, which kube-proxy and the later scenarios know.
    check 'one command changes the range' kube_admin "$script" change-range --yes "${KUBE_POD_RANGE%.*.*}.128.0/17"
    in_ns delete pods --all --timeout=120s >/dev/null
    life_pods
    check 'all Pods have new addresses' wait_until 90 life_pods_in "${KUBE_POD_RANGE%.*.*}.128.0/17"
}

life_leftovers() {
    kube_on "$1" sh -c 'ls /etc/cni/net.d /opt/cni/bin | grep weft; ls /var/lib/weft; ip -br link | grep -E "^(weft|wv)"
        ip route | grep weft; nft list tables | grep weft' || true
    kubectl get node "$1" -o json | jq -r '(.metadata.annotations | keys[]), .status.conditions[].reason' | grep -i weft || true
}

life_uninstall() {
    local node
    check 'one command uninstalls Weft' kube_admin "$WEFT_REPO/deploy/kubernetes/weft-cluster" uninstall </dev/null
    for node in "${KUBE_NODES[@]}"; do check "nothing is left on $node" is '' life_leftovers "$node"; done
    check 'nothing is left in the API' is '' kubectl get daemonsets,configmaps,clusterroles --all-namespaces --field-selector metadata.name=weft -o name
    check '... or in Helm' fails life_has_helm
    kube_bridge_up
    check 'with another network, the old Pods end' in_ns delete pods --all --timeout=120s
    life_pods
    check '... and new ones reach each other' wait_until 30 life_mesh
}

# The new control plane is a new machine. The workers keep their state, as they do after `kubeadm reset`.
life_new_cluster() {
    local node before
    before=$(life_name kn2)
    for node in "${KUBE_NODES[@]}"; do
        kube_node_off "$node"
        [[ $node != kn1 ]] || rm -rf -- "$(kube_node_dir kn1)"/{lib/weft,etc-cni}
        kube_node_boot "$node"
        kube_reset "$node"
    done
    kube_init
    kube_weft_up
    for node in "${KUBE_NODES[@]:1}"; do kube_join "$node"; done
    life_pods
    check 'a worker has started afresh' fails is "$before" life_name kn2
    check 'no address is used twice' life_pods_in "$KUBE_POD_RANGE"
    check 'the mesh has no other nodes' is "${#KUBE_NODES[@]}" life_members
    check 'it reports no problems' wait_until 60 is NoProblems life_condition kn2 WeftProblem reason
}
