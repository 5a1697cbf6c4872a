# shellcheck shell=bash
# Moves a lab with another network to Weft, under traffic.
# shellcheck disable=SC2317 # check calls the functions.

# kube_migrate helm|manifest: installs Weft in that way, and moves forth, back and forth.
kube_migrate() {
    local started=$SECONDS before node
    find_binaries
    kube_namespace weft-move
    migrate_workloads
    kube_start watch python3 -B "$WEFT_REPO/scripts/lib/kube/clients.py" "$(kube_figures watch)" "$(kube_node_dir kn2)" "$(kube_node_dir kn3)"
    before=$(migrate_hosts)
    heading 'A plain installation'
    if [[ $1 == helm ]]; then helm install weft "$KUBE_CHART" --set createSecret=true >/dev/null 2>&1; else kube_weft_apply; fi
    for node in "${KUBE_NODES[@]}"; do check "$node names the command" wait_until 90 life_warns "$node" 'weft-cluster migrate'; done
    check 'no node has changed' is "$before" migrate_hosts
    check 'all take Pods' fails grep -w True <(for node in "${KUBE_NODES[@]}"; do life_condition "$node" NetworkUnavailable status; done)
    heading "Obstacles (after $((SECONDS - started)) s)"
    migrate_obstacles
    check 'no node has changed' is "$before" migrate_hosts
    heading "One node (after $((SECONDS - started)) s)"
    migrate_job
    check 'kn2 moves' migrate_run --yes kn2
    if [[ $1 == helm ]]; then
        check 'Helm restores its values' helm upgrade weft "$KUBE_CHART" --reset-values --set createSecret=true,config.conn-limit=100
        check '... and rolls them out' life_rolled_out
        check '... to the end' wait_until 60 kube_rollout_ended
    fi
    migrate_both_networks
    heading "Back (after $((SECONDS - started)) s)"
    check 'all Pods move back' migrate_run --yes --undo
    check '... to the old range' life_pods_in "$KUBE_POD_RANGE"
    check 'the nodes are as before' is "$before" migrate_hosts
    check 'the host port works' wait_until 20 migrate_host_port kn2
    heading "All nodes (after $((SECONDS - started)) s)"
    migrate_interrupted
    if kube_is_k3s; then
        check "the command stops before k3s's Flannel" migrate_refused 'k3s still runs Flannel'
        kube_k3s_turn_flannel_off
        kube_k3s_restart
    fi
    check 'the command continues to the end' migrate_run
    migrate_finished
    kube_summary "$started"
}

migrate_run() { kube_admin "$WEFT_REPO/deploy/kubernetes/weft-cluster" migrate "$@" </dev/null 2>&1 | tee -a "$(kube_log migrate)"; }

# migrate_refused TEXT ARGUMENT...: returns whether the command fails with a message.
migrate_refused() {
    local output
    ! output=$(migrate_run "${@:2}") && grep -F -- "$1" <<<"$output" && return
    say "$output"
    return 1
}

migrate_hosts() {
    local node
    for node in "${KUBE_NODES[@]}"; do
        kube_on "$node" sh -c 'ls /etc/cni/net.d /opt/cni/bin /var/lib/rancher/k3s/data/cni 2>&1; ip -br link | grep -o "^weft[^ ]*"; ip rule; ip route | grep -v cni0; nft list tables | grep weft' || true
    done
    in_system get configmap kube-proxy --ignore-not-found -o jsonpath='{.data.config\.conf}' | sed -n '/clusterCIDR/p' | tr -d '"'
}

# migrate_controller KIND NAME JQ: prints a controller for the Pod of kube_pod_json.
migrate_controller() {
    kube_pod_json "$2" '' | jq --arg kind "$1" '{apiVersion: "apps/v1", $kind, metadata, spec: {
        selector: {matchLabels: .metadata.labels}, template: {metadata: {labels: .metadata.labels}, spec}}} | '"$3"
}

# The DaemonSets `friend` and `stranger` are clients on each worker. A policy lets only the first reach `web` and `vault`.
migrate_workloads() {
    local ask name
    # shellcheck disable=SC2016
    ask='while true; do if curl -sm 0.5 -o /dev/null "$0"; then echo answered; else echo failed; fi; sleep 0.2; done'
    {
        migrate_controller Deployment web '.spec.replicas = 2 | .spec.template.spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution =
            {nodeSelectorTerms: [{matchFields: [{key: "metadata.name", operator: "In", values: ["kn2"]}]}]}'
        migrate_controller DaemonSet vault '.spec.template.spec.containers[0].ports[0].hostPort = 8099'
        for name in web vault; do kube_service_json "$name" "$name"; done
        jq -n '{apiVersion: "networking.k8s.io/v1", kind: "NetworkPolicy", metadata: {name: "friends"}, spec: {
            podSelector: {matchExpressions: [{key: "pod", operator: "In", values: ["web", "vault"]}]},
            ingress: [{from: [{podSelector: {matchLabels: {pod: "friend"}}}, {ipBlock: {cidr: "10.98.0.0/24"}}]}]}}'
    } | in_ns apply -f - >/dev/null
    for name in friend:web stranger:vault; do
        migrate_controller DaemonSet "${name%:*}" ".spec.template.spec.containers += [{name: \"ask\", image: \"$KUBE_TEST_IMAGE\",
            command: [\"sh\", \"-c\", $(jq -Rn --arg ask "$ask" '$ask'), \"http://$(service_address "${name#*:}")/\"]}]"
    done | in_ns apply -f - >/dev/null
    for name in deployment/web daemonset/{vault,friend,stranger}; do check "$name starts" in_ns rollout status "$name" --timeout=120s; done
    check 'the Pods are on the old network' life_pods_in "$KUBE_POD_RANGE"
}

migrate_obstacles() {
    local file
    if kube_is_k3s; then
        check 'a kube-proxy that knows only the old range' migrate_refused 'with --cluster-cidr=10.40.0.0/14' --yes
        say 'kube-proxy-arg: [cluster-cidr=10.40.0.0/14]' >>"$KUBE_DIR/k3s.yaml"
        kube_k3s_restart
    fi
    check 'without a confirmation, there is only a plan' migrate_refused 'add --yes'
    check 'a range that is in use' migrate_refused 'of the Services' --yes --range "$KUBE_SERVICE_RANGE"
    kube_on kn3 ip route add blackhole 10.0.0.0/8
    check 'no free range' migrate_refused 'no range in 10.0.0.0/8 is free' --yes
    kube_on kn3 ip route del blackhole 10.0.0.0/8
    in_ns create poddisruptionbudget all --selector pod=web --min-available 2 >/dev/null
    check 'a disruption budget' migrate_refused 'a disruption budget forbids' --yes
    in_ns delete poddisruptionbudget all >/dev/null
    file=$(kube_node_dir kn1)/etc-cni/net.d/05-other.conflist
    if kube_is_k3s; then file=$(kube_node_dir kn1)${K3S_DIR#/var}/agent/etc/cni/net.d/${file##*/}; fi
    jq -n '{cniVersion: "0.3.1", name: "other", plugins: [{type: "loopback"}]}' >"$file"
    check 'an unknown network' migrate_refused 'neither Weave Net nor Flannel' --yes
    rm -- "$file"
    life_admit "{\"cidr\": \"0.0.0.0/0\", \"except\": [\"$KUBE_POD_RANGE\"]}"
    check 'a policy with the old range' migrate_refused 'an ipBlock in these NetworkPolicies' --yes
    in_ns delete networkpolicy block >/dev/null
}

migrate_job() {
    kube_pod_json job kn1 '{"spec": {"restartPolicy": "Never"}}' |
        jq '{apiVersion: "batch/v1", kind: "Job", metadata, spec: {backoffLimit: 0, template: {spec}}}' | in_ns apply -f - >/dev/null
    check 'a Job runs' in_ns wait --for=jsonpath='{.status.ready}=1' job/job --timeout=60s
    check '... and is waited for' migrate_refused 'wait for Jobs' --yes --timeout 30 kn1
    check '... and still runs' is 1 in_ns get job job -o jsonpath='{.status.ready}'
    in_ns delete job job --cascade=foreground >/dev/null
}

migrate_pod() { in_ns get pods --selector "pod=$1" --field-selector "spec.nodeName=$2" -o jsonpath='{.items[0].metadata.name}'; }
migrate_host_port() { kube_control "${FETCH[@]}" --max-time 1 "http://$(kube_node_address "$1"):8099/"; }

# migrate_asks CLIENT NODE ADDRESS: prints the source that a server sees.
migrate_asks() { seen_by in_ns exec "$(migrate_pod "$1" "$2")" -c agnhost -- "${FETCH[@]}" --max-time 1 "http://$3/"; }

migrate_both_networks() {
    local from to source target
    check 'kn2 has only new Pods' fails grep -F " ${KUBE_POD_RANGE%.*.*}." <(in_ns get pods -o wide --field-selector spec.nodeName=kn2)
    for from in kn2 kn3; do
        source=$(pod_address "$(migrate_pod friend "$from")")
        for to in kn2 kn3; do
            target=$(pod_address "$(migrate_pod vault "$to")"):8080
            check "$source reaches $target with its own address" is "$source" migrate_asks friend "$from" "$target"
            check '... and a stranger does not' fails migrate_asks stranger "$from" "$target"
        done
        for to in web vault vault vault; do check "... and the Service $to" is "$source" migrate_asks friend "$from" "$(service_address "$to")"; done
        check "the host port of $from works" migrate_host_port "$from"
    done
    check 'the control plane reaches a Service' kube_on kn1 "${FETCH[@]}" "http://$(service_address web)/"
    check 'the old network has released the addresses of kn2' is '' kube_on kn2 find /var/lib/cni -path '*/networks/*/10.*'
    check 'uninstall is refused' fails kube_admin "$WEFT_REPO/deploy/kubernetes/weft-cluster" uninstall
}

# Kills a move when it has evicted a Pod. The layouts enforce no policies, so these count only from the start of Weft.
migrate_interrupted() {
    local log
    log=$(kube_log move)
    kube_start move nsenter --net="/run/netns/$KUBE_SWITCH" -- env "KUBECONFIG=$KUBE_DIR/admin.kubeconfig" "PATH=$(kube_bin):$PATH" "HOME=$KUBE_DIR" no_proxy=\* NO_PROXY=\* \
        "$WEFT_REPO/deploy/kubernetes/weft-cluster" migrate --yes
    check 'the command takes the cluster' wait_until 300 grep -q '^Looking at' "$log"
    check '... so that a second one is refused' migrate_refused 'another run of this command' --yes --undo
    check 'the move begins' wait_until 300 grep -q '^Moving kn1' "$log"
    : >"$(kube_figures watch).enforced"
    check 'it evicts a Pod' wait_until 300 grep -q 'evicted weft-move/web' "$log"
    stop_process "$(kube_pid move)" KILL 5
}

migrate_finished() {
    local node range figures
    range=$(kubectl get node kn1 -o jsonpath='{.metadata.annotations.weft\.network/ranges}')
    check "all Pods have different addresses in $range" life_pods_in "${range%,*}"
    figures=$(kube_traffic_figures watch)
    say "$figures"
    check 'old and new clients have asked' jq -e '.friend.pods >= 4 and .stranger.pods >= 4 and .friend.answered > 0 and .stranger.failed > 0' <<<"$figures"
    check 'the Service never fails for more than 2 s' jq -e '.friend.longest_failure_s <= 2' <<<"$figures"
    check 'no denied connection succeeds' jq -e '.stranger.answered == 0' <<<"$figures"
    for node in "${KUBE_NODES[@]}"; do
        check "nothing is left on $node" fails grep -iE "weave|flannel|kube-router|cni0|00-weft|${KUBE_POD_RANGE%.*.*}\." \
            <(kube_on "$node" sh -c 'ls /etc/cni/net.d; ip -br link; ip route show table all; iptables-save; nft list ruleset 2>&1')
        check '... which reports no problem' wait_until 60 is NoProblems life_condition "$node" WeftProblem reason
    done
    check 'the host port works' migrate_host_port kn3
    check 'there is nothing more to move' grep 'nothing to move' <<<"$(migrate_run)"
    check 'no run has left its rights' is '' kubectl get clusterrolebindings --selector app.kubernetes.io/name=weft-cluster -o name
    kube_namespace_delete weft-move
}
