# shellcheck shell=bash
# Closes the namespace of the README's shop under traffic, with the commands of docs/flows.md as typed.

kube_flows() {
    local started=$SECONDS dir=$KUBE_DIR/docs url before
    find_binaries
    mkdir -p "$dir"
    flows_shop
    url=http://$(kube_node_address kn2):$(in_ns get service proxy -o jsonpath='{.spec.ports[0].nodePort}')/
    check 'the shop answers' wait_until 60 kube_control "${FETCH[@]}" "$url"
    check 'each web server reaches the database' wait_until 60 flows_has_database
    : >"$dir/visits"
    # shellcheck disable=SC2016 # The inner shell expands these.
    kube_start visitor nsenter --net="/run/netns/$KUBE_SWITCH" -- \
        sh -c 'while true; do curl -sm 5 -o /dev/null -w "%{http_code}\n" "$0"; done >>"$1"' "$url" "$dir/visits"
    check 'it has visitors' flows_await_visits
    kube_weft kn1 flows --namespace shop
    before=$(wc -l <"$dir/visits")
    kube_docs_shell "$(awk '/<!-- in kube-lab -->/ { on = 1; getline; next } /```/ { on = 0 } on' "$WEFT_REPO/docs/flows.md")" | tee "$dir/said"
    cat "$dir/shop.yaml"
    check 'the dry run finds nothing' grep -q 'cuts none' "$dir/said"
    check 'it finds a missing rule for DNS' flows_dry_run_without_dns
    kube_namespace weft-stranger
    kube_pod_json stranger kn2 | in_ns apply -f - >/dev/null
    in_ns wait --for=condition=Ready pod/stranger --timeout=120s >/dev/null
    check 'a stranger is refused' kube_example_denied weft-stranger/stranger http://db.shop/
    check 'weft flows names the policy' wait_until 20 flows_has_denial
    check 'the visits go on' flows_await_visits
    stop_process "$(kube_pid visitor)" TERM 5
    check "none of $(wc -l <"$dir/visits") visits has failed; the policies came after visit $before" \
        is '' sed -n '/^200$/!=' "$dir/visits"
    kubectl --namespace shop logs --selector pod --prefix --timestamps
    kubectl --namespace shop rollout restart deployment/web >/dev/null
    check 'the next revision starts' kubectl --namespace shop rollout status deployment/web --timeout=120s
    check 'it is allowed too' wait_until 30 kube_control "${FETCH[@]}" "$url"
    kube_namespace_delete weft-stranger
    kube_namespace_delete shop
    kube_summary "$started"
}

# flows_shop: starts the proxy, the web servers and the database. Each passes requests on to the Service of the next,
# and logs those that fail.
flows_shop() {
    local name relay='def relay(next): .spec.template.spec.containers[0] |= (del(.args) | .readinessProbe = {tcpSocket: {port: 8080}, periodSeconds: 1} |
        .command = ["sh", "-c", "busybox mkdir /cgi-bin; echo \"#!/bin/sh\ncurl -sSim 4 http://\(next)/ 2>/proc/1/fd/2 || echo Status: 503\" >/cgi-bin/index.cgi;" +
            "busybox chmod +x /cgi-bin/index.cgi; exec busybox httpd -f -p 8080 -h /"]);'
    kube_namespace shop
    {
        migrate_controller Deployment db .
        migrate_controller Deployment web "$relay"' relay("db") | .spec.replicas = 2'
        migrate_controller Deployment proxy "$relay"' relay("web") | .spec.template.spec.nodeName = "kn1"'
        for name in db web; do kube_service_json "$name" "$name"; done
        kube_service_json proxy proxy NodePort
    } | in_ns apply -f - >/dev/null
    for name in db web proxy; do check "$name starts" in_ns rollout status "deployment/$name" --timeout=120s; done
}

# One answer of the shop proves only one of the web servers. The other's node may not know the Service yet.
flows_has_database() {
    local pod
    for pod in $(in_ns get pods --selector pod=web -o name); do in_ns exec "$pod" -- curl -fsm 4 http://db/ || return; done
}

flows_has_visits() { (($(wc -l <"$KUBE_DIR/docs/visits") >= $1)); }
flows_await_visits() { wait_until 60 flows_has_visits $(($(wc -l <"$KUBE_DIR/docs/visits") + 100)); }
flows_has_denial() { kube_weft kn1 flows --from stranger --outcome denied | grep 'shop/db .*suggested-db'; }

flows_dry_run_without_dns() {
    sed 's/port: 53/port: 54/' "$KUBE_DIR/docs/shop.yaml" |
        in_system exec -i daemonset/weft -c weft -- weft policy apply --dry-run -f - | grep 'shop/web  *kube-system/coredns  *53/udp'
}
