# shellcheck shell=bash
# Runs end-to-end tests of Kubernetes on the lab.

# Each line: the name of a group, and a regular expression for the full names of its tests.
readonly KUBE_E2E='
netpol      \[sig-network\] Netpol
conformance \[sig-network\].*\[Conformance\]
webhooks    \[sig-api-machinery\] (AdmissionWebhook|CustomResourceConversionWebhook).*\[Conformance\]
granular    Granular Checks: Pods should function for (intra-pod|node-pod) communication: (http|udp)
hostport    HostPort validates that there is no conflict between pods with same hostPort
nosnat      NoSNAT Should be able to send traffic between Pods without SNAT
conntrack   Conntrack should be able to preserve UDP traffic when server pod cycles for a (ClusterIP|NodePort) service
lifecycle   Pods should (get a host IP|be submitted and removed|be updated)
'

kube_e2e_groups() {
    say 'Groups of scripts/kube-lab e2e:'
    sed '/^$/d; s/^/  /' <<<"$KUBE_E2E"
    say '  all         all groups, one after the other'
}

# kube_e2e GROUP...: runs groups of tests one after the other. Prints each test with its duration, and the number of
# passed tests.
kube_e2e() {
    local group focus failed=0
    if [[ $* == all ]]; then
        # shellcheck disable=SC2046
        set -- $(awk 'NF { print $1 }' <<<"$KUBE_E2E")
    fi
    for group in "$@"; do
        focus=$(awk -v group="$group" '$1 == group { sub(/^[^ ]+ +/, ""); print }' <<<"$KUBE_E2E")
        [[ -n $focus ]] || usage_error "unknown group '$group'; the groups are $(awk 'NF { print $1 }' <<<"$KUBE_E2E" | xargs)"
    done
    ((${#KUBE_NODES[@]} > 2)) || die "the upstream tests need two workers beside the control plane: use up --three-nodes"
    kube_build agnhost e2e.test
    kube_e2e_images
    for group in "$@"; do
        heading "$group"
        focus=$(awk -v group="$group" '$1 == group { sub(/^[^ ]+ +/, ""); print }' <<<"$KUBE_E2E")
        kube_e2e_run "$group" "$focus" || failed=1
    done
    return "$failed"
}

# Gives each node one image under the names of those that the tests use.
kube_e2e_images() {
    local node names
    mapfile -t names < <("$(kube_cache)/bin/e2e.test" --list-images | grep -E 'e2e-test-images/(agnhost|busybox|jessie-dnsutils):')
    kube_test_image "$KUBE_DIR/images/agnhost.tar" "$(kube_cache)/bin/agnhost" "${names[0]}" bash dig getent nslookup
    for node in "${KUBE_NODES[@]}"; do
        kube_import "$node" "$KUBE_DIR/images/agnhost.tar"
        kube_on "$node" ctr -n k8s.io images tag --force "${names[@]}" >/dev/null
    done
}

# kube_e2e_run GROUP FOCUS: runs the tests of a group. FOCUS is its regular expression.
kube_e2e_run() {
    local reports=$KUBE_DIR/e2e-$1 result=0
    rm -rf -- "$reports"
    mkdir -p "$reports"
    kube_control "$(kube_cache)/bin/e2e.test" --provider=local --kubeconfig="$KUBE_DIR/admin.kubeconfig" --host="$KUBE_API" \
        --kubectl-path="$(kube_bin)/kubectl" --num-nodes=2 --dump-logs-on-failure=false --disable-log-dump \
        --report-dir="$reports" --ginkgo.focus="$2" --ginkgo.skip=SCTP --ginkgo.timeout=2h \
        --ginkgo.no-color >"$(kube_log "e2e-$1")" 2>&1 || result=$?
    python3 "$WEFT_REPO/scripts/lib/kube/junit.py" "$reports"/junit*.xml ||
        { tail -n 20 "$(kube_log "e2e-$1")" >&2 && result=1; }
    return "$result"
}
