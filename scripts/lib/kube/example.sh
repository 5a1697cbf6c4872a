# shellcheck shell=bash
# Tries all paths that an example policy allows or denies: before it is applied, while it is in force, and after it is
# deleted.

readonly KUBE_EXAMPLE_NAMESPACES='weft-example weft-project weft-elsewhere'
# The address of a machine outside of 10.0.0.0/8. It is in a range that is reserved for documentation.
readonly KUBE_EXAMPLE_OUTSIDE=192.0.2.7
readonly KUBE_EXAMPLE_PORT=9099

kube_example() {
    local started=$SECONDS
    find_binaries
    kube_example_up
    heading 'before the policy is applied, all paths are open'
    kube_example_paths all-open
    heading 'while the policy is in force'
    kubectl --namespace weft-example apply -f "$WEFT_REPO/scripts/lib/kube/example.yaml" >/dev/null
    check 'the policy is in force' wait_until 20 kube_example_denied weft-example/app-1 "http://$(kube_example_address weft-example/other):8080/"
    kube_example_paths policy
    heading 'after the policy is deleted, all paths are open again'
    kubectl --namespace weft-example delete -f "$WEFT_REPO/scripts/lib/kube/example.yaml" >/dev/null
    check 'the policy is no longer in force' wait_until 20 kube_example_open weft-example/app-1 "http://$(kube_example_address weft-example/other):8080/"
    kube_example_paths all-open
    kube_example_down
    kube_summary "$started"
}

# kube_example_up: creates a Pod of the app on each node, another Pod in the same namespace, one in a namespace of the
# project, and one in a third namespace. Also creates a machine outside of the cluster.
kube_example_up() {
    local name node
    life_set expose-to "$KUBE_CONTROL_ADDRESS/32,$KUBE_EXAMPLE_OUTSIDE/32"
    life_rolled_out >/dev/null
    for name in $KUBE_EXAMPLE_NAMESPACES; do
        kube_namespace "$name" "$([[ $name != weft-project ]] || printf 'project=my-project\n')"
    done
    for name in app-1:kn1 app-2:kn2; do kube_pod_json "${name%:*}" "${name#*:}" | jq '.metadata.labels.app = "my-app"'; done |
        kubectl --namespace weft-example apply -f - >/dev/null
    kube_pod_json other kn2 | kubectl --namespace weft-example apply -f - >/dev/null
    kube_pod_json client kn1 | kubectl --namespace weft-project apply -f - >/dev/null
    kube_pod_json client kn2 | kubectl --namespace weft-elsewhere apply -f - >/dev/null
    for name in $KUBE_EXAMPLE_NAMESPACES; do
        kubectl --namespace "$name" wait --for=condition=Ready pod --all --timeout=120s >/dev/null
    done
    # The machine is another address of the control plane. It has routes to the Pods through their nodes.
    ip -n "$KUBE_SWITCH" address replace "$KUBE_EXAMPLE_OUTSIDE/32" dev underlay
    for node in app-1:kn1 app-2:kn2; do
        ip -n "$KUBE_SWITCH" route replace "$(kube_example_address "weft-example/${node%:*}")" via "$(kube_node_address "${node#*:}")" dev underlay
    done
    kube_start outside nsenter --net="/run/netns/$KUBE_SWITCH" -- "$KUBE_DIR/pod" netexec --http-port="$KUBE_EXAMPLE_PORT" --udp-port=-1
    wait_until 20 kube_control "${FETCH[@]}" "http://$KUBE_EXAMPLE_OUTSIDE:$KUBE_EXAMPLE_PORT/" || die 'the server outside of the cluster does not start'
}

kube_example_down() {
    local name
    stop_process "$(kube_pid outside)" TERM 5 || true
    for name in app-1 app-2; do ip -n "$KUBE_SWITCH" route del "$(kube_example_address "weft-example/$name")" || true; done
    ip -n "$KUBE_SWITCH" address del "$KUBE_EXAMPLE_OUTSIDE/32" dev underlay
    for name in $KUBE_EXAMPLE_NAMESPACES; do kube_namespace_delete "$name"; done
}

# kube_example_paths all-open|policy: tries all paths. With `policy`, some must be denied.
kube_example_paths() {
    local app1 app2 other project elsewhere
    app1=$(kube_example_url weft-example/app-1) app2=$(kube_example_url weft-example/app-2)
    other=$(kube_example_url weft-example/other)
    project=$(kube_example_url weft-project/client) elsewhere=$(kube_example_url weft-elsewhere/client)
    kube_example_path "$1" open 'ingress, ipBlock 10.0.0.0/8: a node' node/kn2 "$app1"
    kube_example_path "$1" open 'ingress, ipBlock 10.0.0.0/8: a machine on the underlay' outside/"$KUBE_CONTROL_ADDRESS" "$app1"
    kube_example_path "$1" open 'ingress, ipBlock 10.0.0.0/8: a Pod of the namespace, because of its address' weft-example/other "$app1"
    kube_example_path "$1" open 'ingress, ipBlock 10.0.0.0/8: a Pod of a third namespace, because of its address' weft-elsewhere/client "$app1"
    kube_example_path "$1" open 'ingress, namespaceSelector: a Pod of the project' weft-project/client "$app1"
    kube_example_path "$1" denied 'ingress: a machine outside of 10.0.0.0/8' outside/"$KUBE_EXAMPLE_OUTSIDE" "$app1"
    kube_example_path "$1" denied 'ingress: the same machine to the app on the other node' outside/"$KUBE_EXAMPLE_OUTSIDE" "$app2"
    kube_example_path "$1" open 'egress, podSelector: the app on the other node' weft-example/app-1 "$app2"
    kube_example_path "$1" open 'egress, podSelector: the same in the other direction' weft-example/app-2 "$app1"
    kube_example_path "$1" denied 'egress: another Pod of the namespace' weft-example/app-1 "$other"
    kube_example_path "$1" denied 'egress: a Pod of the project, which only ingress allows' weft-example/app-1 "$project"
    kube_example_path "$1" denied 'egress: a Pod of a third namespace' weft-example/app-2 "$elsewhere"
    kube_example_path "$1" denied 'egress: a machine outside of the cluster' weft-example/app-1 "http://$KUBE_EXAMPLE_OUTSIDE:$KUBE_EXAMPLE_PORT/"
    kube_example_path "$1" open 'a Pod that is not selected: to the project' weft-example/other "$project"
    kube_example_path "$1" open 'a Pod that is not selected: to a machine outside of the cluster' weft-example/other "http://$KUBE_EXAMPLE_OUTSIDE:$KUBE_EXAMPLE_PORT/"
    if ! kube_dual; then
        say '      IPv6 is not tested, because the lab was started without --dual-stack'
        return
    fi
    app1=$(kube_example_url weft-example/app-1 1) app2=$(kube_example_url weft-example/app-2 1)
    other=$(kube_example_url weft-example/other 1)
    kube_example_path "$1" open 'IPv6, ingress, namespaceSelector: a Pod of the project' weft-project/client "$app1"
    kube_example_path "$1" denied 'IPv6, ingress: a Pod of the namespace' weft-example/other "$app1"
    kube_example_path "$1" denied 'IPv6, ingress: a Pod of a third namespace' weft-elsewhere/client "$app1"
    kube_example_path "$1" denied 'IPv6: the app to itself, which only egress allows' weft-example/app-1 "$app2"
    kube_example_path "$1" denied 'IPv6, egress: another Pod of the namespace' weft-example/app-1 "$other"
}

# kube_example_path all-open|policy open|denied TITLE FROM URL: checks one path.
kube_example_path() {
    local expected=$2
    [[ $1 == policy ]] || expected=open
    check "$(printf '%-6s %s' "$expected" "$3")" "kube_example_$expected" "$4" "$5"
}

# kube_example_open FROM URL [ARGUMENT...]: fetches a URL. FROM is NAMESPACE/POD, node/NODE or outside/ADDRESS.
kube_example_open() {
    local from=$1
    shift
    case $from in
    node/*) kube_on "${from#*/}" "${FETCH[@]}" "$@" ;;
    outside/*) kube_control "${FETCH[@]}" --interface "${from#*/}" "$@" ;;
    *) kubectl --namespace "${from%/*}" exec "${from#*/}" -- "${FETCH[@]}" "$@" ;;
    esac
}

# kube_example_denied FROM URL: succeeds if there is no response within 1.5 s.
kube_example_denied() {
    ! kube_example_open "$@" --max-time 1.5
}

# kube_example_address NAMESPACE/POD [1], kube_example_url NAMESPACE/POD [1]: print the IPv4 address or URL of a Pod;
# with 1, those of IPv6.
kube_example_address() { kubectl --namespace "${1%/*}" get pod "${1#*/}" -o jsonpath="{.status.podIPs[${2:-0}].ip}"; }
kube_example_url() {
    if ((${2:-0})); then printf 'http://[%s]:8080/\n' "$(kube_example_address "$@")"; else printf 'http://%s:8080/\n' "$(kube_example_address "$@")"; fi
}
