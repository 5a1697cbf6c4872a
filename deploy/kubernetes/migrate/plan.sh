# shellcheck shell=sh
# shellcheck disable=SC2154,SC2034,SC2016 # The files of weft-cluster share their variables, and awk has its own.
# Finds out how a cluster can move, and what stands in the way. Nothing here changes the cluster.

refuse() { die "nothing was changed: $*"; }

# facts KIND: prints what the nodes have said about a topic, each time followed by the node.
facts() { awk -v kind="$1" '$2 == kind { node = $1; $1 = $2 = ""; print substr($0, 3), node }' "$work/facts"; }

kubeadm_value() {
    kubectl -n kube-system get configmap kubeadm-config --ignore-not-found -o jsonpath='{.data.ClusterConfiguration}' |
        sed -n "s/^ *$1: *//p" | tr -d "\"'"
}

find_old_network() {
    unknown=$(facts network | awk '$1 == "unknown" { print $2, "on", $3; exit }')
    [ -z "$unknown" ] || refuse "$unknown belongs to neither Weave Net nor Flannel; docs/howto/move-a-cluster.md says how to replace another network"
    network=$(facts network | awk '$1 != "none" { print $1 }' | sort -u | xargs)
    case $network in
    '') echo 'No node has another network, so there is nothing to move.' && exit ;;
    *' '*) refuse "some nodes have Weave Net, and some Flannel: remove the configuration of the one that is not in use from $conf_dir" ;;
    esac
    [ -n "$old" ] || old=$(facts range | awk '{ print $1 }' | tr , '\n' | sort -u | paste -sd, -)
    [ -n "$old" ] || old=${proxy_range:-$(kubeadm_value podSubnet)}
    [ -n "$(ipv4_of "$old")" ] || refuse "the IPv4 range of the old network is unknown: give it with --old-range"
}

choose_range() {
    used=$(
        echo "$old" | tr , '\n' | sed 's/$/ of the old network/'
        {
            kubectl get servicecidrs -o jsonpath='{.items[*].spec.cidrs[*]}{"\n"}' 2>/dev/null || true
            kubeadm_value serviceSubnet
            kubectl get services --all-namespaces -o jsonpath='{.items[*].spec.clusterIPs[*]}{"\n"}'
        } | tr , ' ' | tr ' ' '\n' | sed 's/$/ of the Services/'
        facts route | sed 's/ / in the routes of /'
    )
    configured=$(setting ipalloc-range)
    if [ -n "$running" ]; then
        [ "${range:-$running}" = "$running" ] || refuse "Weft already runs with the range $running: leave out --range"
        range=$running
    elif [ -z "$range" ] && [ -n "$configured" ] && [ -z "$(echo "$used" | user_of "$(ipv4_of "$configured")")" ]; then
        range=$configured
    elif [ -z "$range" ]; then
        range=$(free_range "$used")
        [ -n "$range" ] || refuse "no range in 10.0.0.0/8 is free on all nodes: give one with --range"
    fi
    [ -n "$(ipv4_of "$range")" ] || refuse "--range $range has no IPv4 range: give one such as 10.64.0.0/12"
    user=$(echo "$used" | user_of "$(ipv4_of "$range")")
    [ -z "$user" ] || refuse "the range $range overlaps $user; give a free one with --range"
    [ "$old" = "${old#*:}" ] || [ "$range" != "${range#*:}" ] || range=$range,$(random_ipv6_range)
    # With port 0, no daemon can start.
    problem=$(in_namespace exec daemonset/weft-migrate -- weft launch --ipalloc-range "$range" --port 0 2>&1 | grep 'invalid --ipalloc-range' || true)
    [ -z "$problem" ] || refuse "${problem#*: }"
}

choose_ports() {
    former_port=$(setting port) former_status=$(setting status-addr)
    port=${former_port:-6783} status=$former_status
    [ -z "$running" ] || return 0
    while facts udp | grep -q "^$port "; do port=$((port + 10)); done
    address=${former_status:-127.0.0.1:6782}
    while facts tcp | grep -q "^${address##*:} "; do
        address=${address%:*}:$((${address##*:} + 10))
        status=$address
    done
}

# check_pods RANGES: refuses if Pods in a range cannot be replaced.
check_pods() {
    pods_in "$1" >"$work/moving"
    found=$(awk '$4 == "Node"' "$work/moving" | names)
    [ -z "$found" ] || refuse "these static Pods have an address and cannot be evicted: $found; remove their manifests during the move"
    found=$(awk '$4 == "-" && $7 != "ending"' "$work/moving" | names)
    [ -z "$found" ] || [ -n "$force" ] || refuse "no controller would create these Pods again: $found; delete them, or add --force"
}

check_budgets() {
    kubectl get poddisruptionbudgets --all-namespaces -o jsonpath='{range .items[?(@.status.disruptionsAllowed==0)]}{.metadata.namespace}{"\n"}{end}' >"$work/budgets"
    while read -r space name _; do
        if grep -qxF "$space" "$work/budgets" && ! evict "$space" "$name" '?dryRun=All' 2>/dev/null; then
            refuse "a disruption budget forbids the eviction of $space/$name: add a replica or relax it; see kubectl -n $space get pdb"
        fi
    done <"$work/moving"
}

# A block with old addresses would admit or except no Pod after the move.
check_policies() {
    kubectl get networkpolicies --all-namespaces -o jsonpath='{range .items[*]}{.metadata.namespace} {.metadata.name} {.spec..ipBlock}{"\n"}{end}' >"$work/policies"
    found=$(tr -c '[:alnum:]./\n-' ' ' <"$work/policies" | awk -v old="$(ipv4_of "$old")" -v new="$(ipv4_of "$range")" "$RANGES"' {
        olds = news = 0
        for (i = 3; i <= NF; i++) { olds += overlaps($i, old); news += overlaps($i, new) }
    } olds != news' | names)
    [ -z "$found" ] || [ -n "$force" ] ||
        refuse "an ipBlock in these NetworkPolicies treats $old and $range differently: $found; add the other range there, or add --force"
}

make_plan() {
    for node in $(nodes); do
        on_node "$node" inspect >"$work/node"
        sed "s/^/$node /" "$work/node"
    done >"$work/facts"
    proxy_range=$(proxy_value clusterCIDR)
    running=$(kubectl get nodes -o jsonpath='{.items[*].metadata.annotations.weft\.network/ranges}' | cut -d' ' -f1)
    find_old_network
    [ "$(field '{.status.desiredNumberScheduled}')" -eq "$(nodes | wc -w)" ] ||
        refuse "the DaemonSet weft does not run on all nodes: correct its nodeSelector and tolerations"
    [ -z "$(setting trusted-subnets)" ] || refuse "trusted-subnets does not work beside the old network: set it after the move"
    case $(proxy_value detectLocalMode) in
    '' | ClusterCIDR) ;;
    *) refuse "kube-proxy would not recognise Weft's Pods: set detectLocalMode to ClusterCIDR in its ConfigMap, and restart it" ;;
    esac
    choose_range
    choose_ports
    former_range=$configured
    check_pods "$old"
    strays=$(awk -v old="$(ipv4_of "$old")" -v new="$(ipv4_of "$range")" "$RANGES"' $6 != "-" && !covers(old, $6) && !covers(new, $6)' "$work/pods" | names)
    [ -z "$strays" ] || refuse "these Pods have no address in $old: $strays; give the range of the old network with --old-range"
    check_budgets
    check_policies
}

show_plan() {
    echo "The cluster has $(title) in $old, with $(grep -c . "$work/moving") Pods on $(nodes | wc -w | xargs) nodes."
    echo "1. Weft starts beside it, with the range $range and UDP port $port. That port must be open between the nodes."
    [ -z "$proxy_range" ] || echo "   kube-proxy restarts without its clusterCIDR, and gets the new range at the end."
    [ -n "$(proxy_config)" ] || echo "   kube-proxy has no ConfigMap here. If it runs with --cluster-cidr, remove that flag first."
    [ ! -s "$work/policies" ] || [ "$network" != flannel ] ||
        echo "   $(grep -c . "$work/policies") NetworkPolicies, which Flannel ignores, come into force for all Pods."
    echo "2. One node after the other is switched, and its Pods are evicted: one of each controller at a time."
    found=$(awk '$8 == "yes"' "$work/moving" | names)
    [ -z "$found" ] || echo "   These lose their emptyDir: $found."
    found=$(awk '$4 == "Job"' "$work/moving" | names)
    if [ -n "$force" ]; then fate='are evicted, which their Jobs count as a failure'; else fate='belong to Jobs, and are waited for'; fi
    [ -z "$found" ] || echo "   These $fate: $found."
    found=$(awk '$4 == "-"' "$work/moving" | names)
    [ -z "$found" ] || echo "   These are deleted for good: $found."
    echo "3. $(title) is removed from the nodes$(old_daemonsets | awk '{ printf ", with the DaemonSet %s/%s", $1, $2 }')."
    echo "Until step 3, you can interrupt this command, run it again to continue, or go back with --undo."
}

title() { if [ "$network" = weave ]; then echo 'Weave Net'; else echo Flannel; fi; }
