# shellcheck shell=bash
# ClusterNetworkPolicy: the commands of its how-to, and upstream's conformance tests.

readonly KUBE_TIERS_PAGE=docs/howto/rules-for-the-whole-mesh.md

# kube_tiers page|conformance
kube_tiers() {
    local started=$SECONDS
    find_binaries
    ((${#KUBE_NODES[@]} > 2)) || die "this needs two workers beside the control plane: use up --three-nodes"
    "kube_tiers_$1"
    kube_summary "$started"
}

# Follows the page as typed. Only the address of the definition is replaced.
kube_tiers_page() {
    local dir=$KUBE_DIR/docs web host
    rm -rf -- "$dir"
    mkdir -p "$dir"
    awk -v dir="$dir" '/^```sh/ && marked { file = dir "/block-" NR } /^```$/ { file = "" } file && !/^```/ { print >file }
        { marked = /<!-- in kube-lab -->/ || /^$/ && shared } /^## / { shared = /The three rules/ }' "$WEFT_REPO/$KUBE_TIERS_PAGE"
    sed -i "s|https://raw.githubusercontent.com/kubernetes-sigs/network-policy-api/${KUBE_POLICY_MODULE#*@}|$(kube_policy_module)|" "$dir"/block-*
    in_system rollout status deployment/coredns --timeout=120s >/dev/null
    typed 'cat > closed.yaml'
    typed 'cat > networks.yaml'
    typed 'cat > hosts.yaml'
    typed 'kubectl apply -f /'
    typed 'kubectl apply -f closed.yaml'
    kube_namespace shop
    { kube_pod_json web kn2 && kube_pod_json client kn3; } | in_ns apply -f - >/dev/null
    check 'the kubelets reach the Pods of a new namespace' in_ns wait --for condition=Ready pods --all --timeout=120s
    web=$(pod_address web)
    check 'the namespace starts closed' tiers_denied kn2 'Baseline policy closed' "$web:8080"
    for host in kn2 kn3; do
        check "a Pod stays away from $host" tiers_denied kn3 'Admin policy hosts' \
            "$(kubectl get node "$host" -o jsonpath='{.status.addresses[0].address}'):10250"
    done
    check 'it reaches the API server by its name' pod_run client "${FETCH[@]}" --insecure https://kubernetes.default.svc/version
    typed 'kubectl -n shop apply'
    check 'a NetworkPolicy opens the namespace' wait_until 30 pod_run client "${FETCH[@]}" "http://$web:8080"
    typed 'kubectl delete -f closed.yaml'
    check 'no command of the page was left out' is '' find "$dir" -name 'block-*' ! -perm -u+x
    kube_namespace_delete shop
}

# tiers_denied NODE REASON SERVER: returns whether the Pod client fails to connect, and the node drops its packets for this reason.
tiers_denied() {
    ! pod_run client nc -z -w 2 "${3%:*}" "${3##*:}" &&
        kube_weft "$1" policy drops | grep -F "${3%:*}" | grep -F "$2"
}

kube_tiers_conformance() {
    local node module image log result
    kube_build agnhost tiers.test
    (cd "$WEFT_REPO" && cargo build --quiet --locked -p weft-features -p weft-lab --example agnhost)
    module=$(kube_policy_module) log=$(kube_log tiers)
    image=$(sed -n 's/^ *image: //p' "$module/conformance/base/manifests.yaml" | sort -u)
    kube_test_image "$KUBE_DIR/images/tiers.tar" "${CARGO_TARGET_DIR:-$WEFT_REPO/target}/debug/examples/agnhost" "$image" bash "$(kube_cache)/bin/agnhost"
    for node in "${KUBE_NODES[@]}"; do kube_import "$node" "$KUBE_DIR/images/tiers.tar"; done
    kubectl apply -f "$module/config/crd/experimental/policy.networking.k8s.io_clusternetworkpolicies.yaml" >/dev/null
    kubectl wait --for condition=Established crd/clusternetworkpolicies.policy.networking.k8s.io >/dev/null
    check "upstream's tests; see $log" kube_tiers_run "$(kube_cache)/bin/tiers.test" "$log"
    while read -r result; do
        check "${result#* }" test "${result%% *}" = PASS:
    done < <(sed -n 's|^    --- \(.*\) TestConformance/|\1 |p' "$log")
    check 'tests have run' grep -q -- '--- PASS: TestConformance/' "$log"
}

kube_tiers_run() {
    kube_admin "$1" -test.v -test.timeout 1h -test.run '^TestConformance$' -all-features >"$2" 2>&1
}
