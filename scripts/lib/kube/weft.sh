# shellcheck shell=bash
# Weft on the lab's cluster.

# kube_weft_up: installs Weft with the manifest in deploy/, or on k3s with the chart, and waits until all nodes are Ready.
kube_weft_up() {
    say "Installing Weft"
    if kube_is_k3s; then helm install weft "$WEFT_REPO/deploy/helm/weft" --set createSecret=true >/dev/null; else kube_weft_apply; fi
    kube_weft_wait
}

kube_weft_apply() {
    kube_secret weft
    sed -e "s|^  trusted-subnets: .*|  trusted-subnets: \"${WEFT_TRUSTED_SUBNETS:-}\"|" \
        -e "s|^  plain-routes: .*|  plain-routes: \"${WEFT_PLAIN_ROUTES:-on}\"|" \
        "$WEFT_REPO/deploy/kubernetes/weft.yaml" | kubectl apply -f - >/dev/null
}

# kube_secret NAME: creates a Secret with a new secret.
kube_secret() { "$WEFT_BIN_DIR/weft" secret new | in_system create secret generic "$1" --from-file=secret=/dev/stdin >/dev/null; }

kube_weft_wait() {
    if ! kubectl --namespace "$KUBE_WEFT_NAMESPACE" rollout status daemonset/weft --timeout=180s >/dev/null; then
        kubectl --namespace "$KUBE_WEFT_NAMESPACE" describe pods --selector app.kubernetes.io/name=weft | tail -n 40 >&2
        kubectl --namespace "$KUBE_WEFT_NAMESPACE" logs --selector app.kubernetes.io/name=weft --all-containers --prefix --tail 10 >&2 || true
        die "weft does not become ready; 'scripts/kube-lab down' removes the lab"
    fi
    kubectl wait --for=condition=Ready nodes --all --timeout=60s >/dev/null ||
        die "weft is ready, but a node is not: see scripts/kube-lab kubectl describe nodes"
}

# kube_weft NODE ARGUMENT...: runs weft against the daemon of a node.
kube_weft() {
    local node=$1
    shift
    kube_on "$node" "$WEFT_BIN_DIR/weft" "$@"
}
