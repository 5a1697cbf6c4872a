# shellcheck shell=sh
# shellcheck disable=SC2154,SC2034,SC2016 # The files of weft-cluster share their variables, and awk has its own.
# The steps of `weft-cluster migrate`. Each can be repeated: the ConfigMap weft-migration has the plan, and the progress follows from
# the Pods' addresses. docs/dev/decisions/0051-move-beside-the-old-network.md has the reasons.

readonly PLAN='network old range port status proxy_range former_range former_port former_status'

stop() { die "stopped: $*. Both networks work. Run this command again to continue, or add --undo"; }

confirm() {
    [ -z "$yes" ] || return 0
    [ -t 0 ] || refuse 'add --yes to carry out this plan'
    printf 'Go on? [y/N] '
    read -r answer
    case $answer in y | Y | yes) ;; *) refuse 'the plan was not confirmed' ;; esac
}

save_plan() {
    set --
    for key in $PLAN; do eval "set -- \"\$@\" \"--from-literal=$key=\$$key\""; done
    in_namespace create configmap weft-migration "$@" >/dev/null
}

load_plan() {
    [ -z "$range" ] || [ "$(ipv4_of "$range")" = "$(ipv4_of "$(saved range)")" ] ||
        refuse "the move has begun with the range $(saved range): leave out --range, or go back with --undo"
    for key in $PLAN phase; do eval "$key=\$(saved $key)"; done
}

wait_for_daemons() {
    in_namespace rollout status daemonset/weft --timeout="$(rollout_time)" >/dev/null && return
    kubectl get nodes -o jsonpath='{range .items[*]}{.metadata.name}: {.status.conditions[?(@.type=="WeftProblem")].message}{"\n"}{end}' >&2
    stop "Weft is not ready on all nodes; check that UDP port $port is open between them"
}

start_beside() {
    echo "Starting Weft beside $(title)"
    configure "ipalloc-range=$range" "port=$port" "status-addr=$status" "old-range=$old"
    wait_for_daemons
    # shellcheck disable=SC2046
    set -- $(nodes)
    first=$1 && shift
    in_namespace exec "$(pod_on "$first" weft)" -c weft -- sh -c 'for node; do
        for _ in 1 2 3 4 5 6 7 8 9 10; do weft ping "$node" >/dev/null 2>&1 && continue 2; sleep 1; done
        weft ping "$node" || exit
    done' sh "$@" || stop "$first does not reach the node above; check that it runs, and that UDP port $port is open between them"
    set_proxy_range ''
}

# try_pod NODE RANGES: waits until a new Pod on a node gets an address in a range.
try_pod() {
    end=$(($(date +%s) + timeout))
    while [ "$(date +%s)" -lt "$end" ]; do
        in_namespace delete pod weft-migrate-test --ignore-not-found >/dev/null
        in_namespace create -f - >/dev/null <<YAML
apiVersion: v1
kind: Pod
metadata: {name: weft-migrate-test}
spec:
  nodeName: $1
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 0
  priorityClassName: system-node-critical
  tolerations: [{operator: Exists}]
  imagePullSecrets: $pull_secrets
  containers: [{name: test, image: $image, imagePullPolicy: IfNotPresent, command: [sleep, "600"]}]
YAML
        in_namespace wait --for=condition=Ready pod/weft-migrate-test --timeout="${timeout}s" >/dev/null 2>&1 || break
        found=$(in_namespace get pod weft-migrate-test -o jsonpath='{.status.podIPs[*].ip}' | tr ' ' '\n' | user_of "$(ipv4_of "$2")")
        if [ -n "$found" ]; then in_namespace delete pod weft-migrate-test >/dev/null && return; fi
    done
    kubectl get events -n "$namespace" --field-selector involvedObject.name=weft-migrate-test,type=Warning >&2
    return 1
}

# next_steps NODE RANGES: prints `evict` with a Pod for each controller that can spare one, and `wait` with the Pods that hold up the others.
next_steps() {
    pods >"$work/pods"
    awk -v node="$1" -v range="$(ipv4_of "$2")" -v force="$force" "$RANGES"'
        FILENAME ~ /owners$/ { touched[$1] = 1; next }
        { leaves = $3 == node && covers(range, $6) }
        $7 == "ending" && (leaves || $4 != "Job") { ending[$5] = $1 " " $2; touched[$5] += leaves }
        $7 == "unready" && $4 != "Job" && !force { unready[$5] = $1 " " $2 }
        $7 == "unready" && $4 != "Job" && $6 == "-" { unready[$5] = $1 " " $2 }
        leaves && $4 == "Job" && !force { print "wait", $1, $2; next }
        leaves && $7 == "ready" { later[$5] = $1 " " $2 }
        leaves && $7 == "unready" { now[$5] = $1 " " $2 }
        END {
            for (owner in now) print "evict", now[owner], owner, "unready"
            for (owner in later) if (!(owner in now) && !(owner in ending) && !(owner in unready)) print "evict", later[owner], owner, "ready"
            for (owner in ending) if (touched[owner] || owner in later) print "wait", ending[owner]
            for (owner in unready) if (owner in later || touched[owner] && !(owner in now) && !force) print "wait", unready[owner]
        }' "$work/owners" "$work/pods" | sort
}

# drain NODE RANGES: replaces the Pods of a node that have an address in a range.
drain() {
    echo - >"$work/owners"
    : >"$work/before"
    end=$(($(date +%s) + timeout))
    while true; do
        next_steps "$1" "$2" >"$work/steps"
        [ -s "$work/steps" ] || [ -s "$work/before" ] || return 0
        : >"$work/refusal"
        # Between the end of a Pod and the creation of its successor, a controller looks complete. So a step must be right twice.
        comm -12 "$work/before" "$work/steps" | grep '^evict' >"$work/due" || true
        while read -r _ space name owner state; do
            evict "$space" "$name" 2>"$work/error" || { echo "$space/$name: $(cat "$work/error")" >"$work/refusal" && continue; }
            echo "  evicted $space/$name"
            [ "$state" = unready ] || echo "$owner" >>"$work/owners"
            end=$(($(date +%s) + timeout))
        done <"$work/due"
        if [ "$(date +%s)" -ge "$end" ]; then
            [ ! -s "$work/refusal" ] || stop "$(sed 's/\.$//' "$work/refusal"); add a replica, or relax the budget"
            stop "these Pods do not end, or do not become ready: $(cut -d' ' -f2- "$work/steps" | names); wait for Jobs and repair the others, or add --force"
        fi
        mv "$work/steps" "$work/before"
        sleep 1
    done
}

move_node() {
    on_node "$1" switch
    if ! try_pod "$1" "$range"; then
        on_node "$1" unswitch
        stop "no Pod starts with Weft on $1, so it stays with $(title)"
    fi
    drain "$1" "$old"
}

remove_old_network() {
    in_namespace patch configmap weft-migration -p '{"data": {"phase": "removal"}}' >/dev/null
    echo "Removing $(title)"
    set_proxy_range "$range"
    delete_old_objects
    for node in $(nodes); do on_node "$node" clean "$network" "$old"; done
    configure "status-addr=$former_status" old-range=
    in_namespace rollout status daemonset/weft --timeout="$(rollout_time)" >/dev/null ||
        die "the daemons do not restart: see kubectl -n $namespace describe daemonset/weft, and run this command again"
    in_namespace delete configmap weft-migration >/dev/null
    echo "The cluster runs on Weft. Keep these settings in your manifest or values: ipalloc-range $range, port $port."
    echo "If Helm or a GitOps tool has installed $(title), remove it there too."
}

move_forward() {
    if [ "$phase" != removal ]; then
        start_beside
        all=${*:-$(nodes)} number=0
        for node in $all; do
            echo "Moving $node ($((number += 1)) of $(echo "$all" | wc -w | xargs))"
            move_node "$node"
        done
        if [ $# -gt 0 ]; then
            echo "$(pods_in "$old" | grep -c .) Pods still use $(title). Run weft-cluster migrate to finish, or add --undo."
            return
        fi
        [ "$(nodes)" = "$all" ] || stop 'the cluster has other nodes now'
        pods_in "$old" >"$work/moving"
        found=$(names <"$work/moving")
        [ -z "$found" ] || stop "these Pods still use $(title): $found"
    fi
    remove_old_network
}

move_back() {
    [ "$phase" != removal ] || refuse "the removal of $(title) has begun: run weft-cluster migrate to finish it"
    check_pods "$range"
    echo "$(grep -c . "$work/moving") Pods return to $(title), and Weft is removed from the nodes."
    confirm
    for node in $(nodes); do on_node "$node" unswitch; done
    awk '{ print $3 }' "$work/moving" | sort -u >"$work/nodes"
    while read -r node <&3; do
        echo "Moving $node back"
        try_pod "$node" "$old" || stop "no Pod starts with $(title) on $node"
        drain "$node" "$range"
    done 3<"$work/nodes"
    pods_in "$range" >"$work/moving"
    found=$(names <"$work/moving")
    [ -z "$found" ] || stop "these Pods still use Weft: $found"
    set_proxy_range "$proxy_range"
    clean_nodes
    configure "ipalloc-range=$former_range" "port=$former_port" "status-addr=$former_status" old-range=
    set_stopped null null
    in_namespace delete configmap weft-migration >/dev/null
    echo "The cluster runs on $(title). The daemons of Weft wait; weft-cluster uninstall removes them."
}

# finish STATUS: cleans up, and says what to do after an error that had no advice.
finish() {
    stop_helpers 2>/dev/null || true
    [ "$1" -eq 0 ] || [ -n "$has_advice" ] || echo 'weft-cluster: stopped. Nothing is lost: run this command again to continue' >&2
}

migrate() {
    yes='' undo='' force='' range='' old='' phase='' timeout=300
    while [ $# -gt 0 ]; do
        case $1:${2+given} in
        --yes:*) yes=1 ;;
        --undo:*) undo=1 ;;
        --force:*) force=1 ;;
        --range:given) range=$2 && shift ;;
        --old-range:given) old=$2 && shift ;;
        --timeout:given) timeout=$2 && shift ;;
        -h:* | --help:*) usage && exit ;;
        -*) usage >&2 && exit 2 ;;
        *) break ;;
        esac
        shift
    done
    case $timeout in '' | 0* | *[!0-9]*) refuse "--timeout needs a number of seconds, such as 600" ;; esac
    case $range$old in *[!0-9a-fA-F.:/,]*) refuse "a range looks like 10.64.0.0/12" ;; esac
    [ -z "$undo" ] || [ $# -eq 0 ] || refuse '--undo is for all nodes: leave out the names'
    [ -n "$(kubectl get daemonsets --all-namespaces --field-selector metadata.name=weft -o name)" ] ||
        refuse 'install Weft first, as docs/kubernetes.md says; it waits beside the old network'
    find_weft
    for node; do
        case " $(nodes) " in *" $node "*) ;; *) refuse "$node is no Node of this cluster; options come before the names" ;; esac
    done
    has_begun=$(saved network)
    [ -n "$has_begun" ] || [ -z "$undo" ] || refuse 'no move has begun'
    work=$(mktemp -d)
    trap 'finish $?' EXIT
    trap 'exit 130' INT TERM HUP
    start_helpers
    if [ -z "$has_begun" ]; then
        make_plan
        show_plan
        [ $# -eq 0 ] || echo "This run moves only $*, and leaves out step 3."
        confirm
        save_plan
    else
        load_plan
        if [ -n "$undo" ]; then
            move_back
            return
        fi
        check_pods "$old"
        echo "Continuing the move from $(title): $(grep -c . "$work/moving") Pods are left."
    fi
    move_forward "$@"
}
