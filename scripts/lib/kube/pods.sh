# shellcheck shell=bash
# shellcheck disable=SC2034 # Other files use these variables.
# Functions for all tests on the Kubernetes lab: checks, namespaces, Pods and traffic.

KUBE_PASSED=0
KUBE_FAILED=0

# check TITLE COMMAND...: runs a command and prints whether it succeeded.
check() {
    local title=$1 output
    shift
    if output=$("$@" 2>&1); then
        printf 'ok    %s\n' "$title"
        KUBE_PASSED=$((KUBE_PASSED + 1))
    else
        printf 'FAIL  %s\n' "$title"
        tail -n 8 <<<"$output" | sed 's/^/      /'
        KUBE_FAILED=$((KUBE_FAILED + 1))
    fi
}

# in_ns ARGUMENT...: runs kubectl in the namespace that `kube_namespace` created last.
KUBE_NAMESPACE=
in_ns() { kubectl --namespace "$KUBE_NAMESPACE" "$@"; }

# kube_namespace NAME [LABEL]: creates a namespace for `in_ns`, and waits until it is ready for Pods. Deletes an
# existing one first.
kube_namespace() {
    KUBE_NAMESPACE=$1
    kube_namespace_delete "$1"
    kubectl create namespace "$1" >/dev/null
    if [[ -n ${2:-} ]]; then kubectl label namespace "$1" "$2" >/dev/null; fi
    # The API server rejects Pods until their service account exists.
    wait_until 30 in_ns get serviceaccount default || die "the namespace $1 has no service account"
}

kube_namespace_delete() {
    kubectl delete namespace "$1" --ignore-not-found --timeout=180s >/dev/null ||
        { kubectl get namespace "$1" -o json | jq -c .status && kubectl --namespace "$1" get pods -o wide && die "the namespace $1 cannot be deleted"; }
}

# kube_summary STARTED: prints the numbers of passed and failed checks. Fails if a check failed.
kube_summary() {
    printf '\n%s passed, %s failed (in %s s)\n' "$KUBE_PASSED" "$KUBE_FAILED" $((SECONDS - $1))
    ((KUBE_FAILED == 0))
}

# pod_run POD COMMAND...: runs a command in a Pod.
pod_run() {
    local pod=$1
    shift
    in_ns exec "$pod" -- "$@"
}

pod_address() { in_ns get pod "$1" -o jsonpath='{.status.podIP}'; }
pod_address6() { in_ns get pod "$1" -o jsonpath='{.status.podIPs[1].ip}'; }
service_address6() { in_ns get service "$1" -o jsonpath='{.spec.clusterIPs[1]}'; }
service_address() { in_ns get service "$1" -o jsonpath='{.spec.clusterIP}'; }

# is EXPECTED COMMAND...: fails if the output of a command is not EXPECTED.
is() {
    local expected=$1 found
    shift
    found=$("$@") || return 1
    [[ $found == "$expected" ]] || { printf 'expected %s, found %s\n' "$expected" "$found" && return 1; }
}

# seen_by COMMAND...: prints the client address that a server returned to COMMAND, without the port.
seen_by() { "$@" | sed 's/:[0-9]*$//; s/[][]//g'; }
readonly FETCH=(curl --silent --show-error --fail --max-time 5)

# kube_pod_json NAME NODE [JSON]: prints a Pod that serves HTTP on port 8080. JSON has additional fields for its spec
# and its port.
kube_pod_json() {
    jq -n --arg name "$1" --arg node "$2" --arg image "$KUBE_TEST_IMAGE" --argjson more "${3:-{\}}" '{
        apiVersion: "v1", kind: "Pod", metadata: {name: $name, labels: {pod: $name}},
        spec: ({nodeName: $node, terminationGracePeriodSeconds: 1, containers: [{
            name: "agnhost", image: $image, args: ["netexec", "--http-port=8080", "--udp-port=-1"],
            ports: [{containerPort: 8080} + ($more.port // {})],
            readinessProbe: {httpGet: {path: "/", port: 8080}, periodSeconds: 1, failureThreshold: 60}}]} + ($more.spec // {}))}'
}

# kube_service_json NAME POD [TYPE]: prints a Service for a Pod.
kube_service_json() {
    jq -n --arg name "$1" --arg pod "$2" --arg type "${3:-ClusterIP}" '{apiVersion: "v1", kind: "Service",
        metadata: {$name}, spec: {$type, ipFamilyPolicy: "PreferDualStack", selector: {$pod}, ports: [{port: 80, targetPort: 8080}]}}'
}

# kube_addresses NODE: prints the IPv4 addresses that the daemon assigned to Pods.
kube_addresses() {
    kube_weft "$1" ps --json | jq -r '.[] | select(.container | startswith("weft:") | not) | .ips[] | sub("/.*"; "") | select(contains(":") | not)' | sort
}

# kube_address_free NODE ADDRESS: returns whether no Pod of the node has this address.
kube_address_free() { ! kube_weft "$1" ps | grep -qw "$2"; }

# kube_addresses_match NODE: returns whether the daemon's addresses are those of the node's Pods in the API.
kube_addresses_match() {
    is "$(kubectl get pods --all-namespaces --field-selector "spec.nodeName=$1" -o json | jq -r '
        .items[] | select(.spec.hostNetwork | not) | .status.podIP' | sort)" kube_addresses "$1"
}

# kube_containers NODE POD [FILTER]: prints the IDs of a Pod's containers in containerd, including its sandbox.
kube_containers() {
    kube_on "$1" ctr -n k8s.io containers ls -q \
        "labels.\"io.kubernetes.pod.namespace\"==$KUBE_NAMESPACE,labels.\"io.kubernetes.pod.name\"==$2${3:+,$3}"
}

# kube_sandbox NODE POD: prints the PID of the Pod's sandbox, without a request to the API server.
kube_sandbox() {
    local ids
    ids=$(kube_containers "$1" "$2" 'labels."io.cri-containerd.kind"==sandbox') || return 1
    kube_on "$1" ctr -n k8s.io tasks ls | grep -F "$ids" | awk '$3 == "RUNNING" { print $2; found = 1; exit } END { exit !found }'
}

# kube_traffic NAME NODE POD ARGUMENT...: starts traffic.py in the network namespace of a Pod.
kube_traffic() {
    local name=$1 pid
    pid=$(kube_sandbox "$2" "$3") || die "the Pod $3 is not running on $2"
    shift 3
    kube_start "$name" nsenter --net="/proc/$pid/ns/net" -- python3 -B "$WEFT_REPO/scripts/lib/kube/traffic.py" "$@"
}

# kube_traffic_figures NAME: ends `traffic.py send` and prints its results.
kube_traffic_figures() {
    stop_process "$(kube_pid "$1")" TERM 20 || return 1
    cat "$(kube_figures "$1")"
}

kube_figures() { printf '%s/figures-%s.json\n' "$KUBE_DIR" "$1"; }
