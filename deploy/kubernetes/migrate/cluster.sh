# shellcheck shell=sh
# shellcheck disable=SC2154,SC2016 # weft-cluster sets the variables, and templates have their own.
# Reads and changes the cluster for `weft-cluster migrate`.

nodes() { kubectl get nodes -o jsonpath='{.items[*].metadata.name}'; }
setting() { in_namespace get configmap weft -o jsonpath="{.data.$1}"; }
saved() { in_namespace get configmap weft-migration --ignore-not-found -o jsonpath="{.data.$1}"; }

# Prints a line for each Pod that has or will get an address: namespace, name, node, kind and UID of its controller, its IPv4 address,
# one of ready, unready and ending, and whether it has an emptyDir.
pods() {
    kubectl get pods --all-namespaces -o go-template='{{range .items}}{{if and (not .spec.hostNetwork) (ne .status.phase "Succeeded") (ne .status.phase "Failed")}}
        {{- $kind := "-"}}{{$owner := .metadata.uid}}{{$state := "unready"}}{{$data := "no"}}
        {{- range .metadata.ownerReferences}}{{if .controller}}{{$kind = .kind}}{{$owner = .uid}}{{end}}{{end}}
        {{- range .status.conditions}}{{if and (eq .type "Ready") (eq .status "True")}}{{$state = "ready"}}{{end}}{{end}}
        {{- if .metadata.deletionTimestamp}}{{$state = "ending"}}{{end}}
        {{- range .spec.volumes}}{{range $key, $_ := .}}{{if eq $key "emptyDir"}}{{$data = "yes"}}{{end}}{{end}}{{end}}
        {{- .metadata.namespace}} {{.metadata.name}} {{or .spec.nodeName "-"}} {{$kind}} {{$owner}} {{$state}} {{$data}}
        {{- range .status.podIPs}} {{.ip}}{{end}}{{"\n"}}{{end}}{{end}}' >"$work/listed"
    awk "$RANGES"' { print $1, $2, $3, $4, $5, is_ipv4($8) ? $8 : is_ipv4($9) ? $9 : "-", $6, $7 }' "$work/listed"
}

# pods_in RANGES: prints the lines of the Pods that have an address in a range.
pods_in() {
    pods >"$work/pods"
    awk -v range="$(ipv4_of "$1")" "$RANGES"' covers(range, $6)' "$work/pods"
}

# names: turns lines of Pods into a short list of their names.
names() { awk 'NR <= 5 { printf "%s%s/%s", (NR > 1 ? ", " : ""), $1, $2 } END { if (NR > 5) printf " and %d more", NR - 5 }'; }

# evict NAMESPACE NAME [QUERY]: asks for the end of a Pod, which a disruption budget may refuse.
evict() {
    echo "{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$2\"}}" |
        kubectl create --raw "/api/v1/namespaces/$1/pods/$2/eviction${3:-}" -f - >/dev/null
}

# Starts a Pod on each node through which node.sh runs there. It also shows that all nodes can get Weft's image.
start_helpers() {
    image=$(field '{.spec.template.spec.containers[0].image}')
    pull_secrets=$(field '{.spec.template.spec.imagePullSecrets}')
    conf_dir=$(field '{.spec.template.spec.volumes[?(@.name=="cni-conf")].hostPath.path}')
    bin_dir=$(field '{.spec.template.spec.volumes[?(@.name=="cni-bin")].hostPath.path}')
    in_namespace apply -f - >/dev/null <<YAML
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: weft-migrate}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: weft-migrate}
  template:
    metadata:
      labels: {app.kubernetes.io/name: weft-migrate}
    spec:
      hostNetwork: true
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 1
      tolerations: [{operator: Exists}]
      imagePullSecrets: $pull_secrets
      volumes: [{name: host, hostPath: {path: /}}]
      containers:
      - name: helper
        image: $image
        imagePullPolicy: IfNotPresent
        command: [sleep, "86400"]
        securityContext: {privileged: true}
        volumeMounts: [{name: host, mountPath: /host}]
YAML
    in_namespace rollout status daemonset/weft-migrate --timeout="${timeout}s" >/dev/null ||
        die "the Pods of weft-migrate do not start on all nodes: see kubectl -n $namespace describe daemonset/weft-migrate"
}

stop_helpers() {
    rm -rf -- "$work"
    in_namespace delete --ignore-not-found --wait=false daemonset/weft-migrate pod/weft-migrate-test >/dev/null
}

# pod_on NODE APPLICATION: prints the newest Pod of a DaemonSet on a node.
pod_on() {
    in_namespace get pods --selector "app.kubernetes.io/name=$2" --field-selector "spec.nodeName=$1,status.phase=Running" \
        --sort-by .metadata.creationTimestamp -o name | tail -n 1
}

# on_node NODE ACTION [ARGUMENT ARGUMENT]: runs node.sh.
on_node() {
    in_namespace exec -i "$(pod_on "$1" weft-migrate)" -- /bin/busybox chroot /host /bin/sh -s -- \
        "$2" "$conf_dir" "$bin_dir" "${3:-}" "${4:-}" <"$here/migrate/node.sh" ||
        die "$2 failed on $1, which needs sh, ip and kubectl exec: correct that, and run this command again"
}

# restart_with NAMESPACE DAEMONSET TEXT: restarts the Pods of a DaemonSet, unless that was last done with this text.
restart_with() {
    kubectl -n "$1" patch daemonset "$2" -p "{\"spec\": {\"template\": {\"metadata\": {\"annotations\": {\"weft.network/migration\": \"$3\"}}}}}" >/dev/null
}

# configure KEY=VALUE...: changes settings of Weft, and begins the rollout.
configure() {
    if [ -n "$release" ]; then
        for pair; do shift && set -- "$@" --set-literal "config.$pair"; done
        helm upgrade "$release" "$here/../helm/weft" --namespace "$namespace" --reuse-values "$@" >/dev/null
    else
        data=
        for pair; do data="$data${data:+, }\"${pair%%=*}\": \"${pair#*=}\""; done
        in_namespace patch configmap weft -p "{\"data\": {$data}}" >/dev/null
        restart_with "$namespace" weft "$*"
    fi
}

proxy_config() { kubectl -n kube-system get configmap kube-proxy --ignore-not-found -o jsonpath='{.data.config\.conf}'; }

# proxy_value KEY: prints a setting of kube-proxy.
proxy_value() { proxy_config | sed -n "s/^$1: *//p" | tr -d "\"'"; }

# set_proxy_range RANGES: tells kube-proxy which sources are Pods, if the plan has found it with a range. It masquerades all others.
set_proxy_range() {
    [ -n "$proxy_range" ] || return 0
    kubectl -n kube-system get configmap kube-proxy -o json |
        sed 's|\\nclusterCIDR: \(\\"\)\{0,1\}[^\\]*\(\\"\)\{0,1\}|\\nclusterCIDR: \\"'"$1"'\\"|' | kubectl replace -f - >/dev/null
    restart_with kube-system kube-proxy "clusterCIDR=$1"
    kubectl -n kube-system rollout status daemonset/kube-proxy --timeout="$(rollout_time)" >/dev/null ||
        die "kube-proxy does not restart: see kubectl -n kube-system describe daemonset/kube-proxy, and run this command again"
}

rollout_time() { echo "$((timeout + 30 * $(nodes | wc -w)))s"; }

# Prints the namespace and the name of the old network's DaemonSets.
old_daemonsets() {
    case $network in weave) pattern=' weave-net$' ;; *) pattern=' kube-flannel[^ ]*$' ;; esac
    kubectl get daemonsets --all-namespaces -o jsonpath='{range .items[*]}{.metadata.namespace} {.metadata.name}{"\n"}{end}' >"$work/daemonsets"
    grep -- "$pattern" "$work/daemonsets" || true
}

delete_old_objects() {
    old_daemonsets >"$work/old"
    while read -r space name; do
        kubectl -n "$space" delete daemonset "$name" --cascade=foreground --timeout="${timeout}s"
        case $network in
        weave) kubectl -n "$space" delete --ignore-not-found serviceaccount,configmap,role,rolebinding,clusterrole,clusterrolebinding weave-net ;;
        *) kubectl -n "$space" delete --ignore-not-found serviceaccount/flannel configmap/kube-flannel-cfg clusterrole/flannel clusterrolebinding/flannel ;;
        esac 2>/dev/null
    done <"$work/old"
    [ "$network" = flannel ] || return 0
    for key in backend-data backend-v6-data backend-type kube-subnet-manager public-ip public-ipv6; do
        kubectl annotate nodes --all "flannel.alpha.coreos.com/$key-" >/dev/null
    done
}
