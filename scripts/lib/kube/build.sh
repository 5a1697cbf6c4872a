# shellcheck shell=bash
# shellcheck disable=SC2034 # Other files use these variables.
# The programs of the lab. Kubernetes comes from conda-forge. Its end-to-end tests are built from the sources on the Go module
# proxy, once per machine.

readonly KUBE_VERSION=v${API_SERVER_PACKAGES[0]#*=}
# The JSON package of Go 1.27 breaks the schemas of Kubernetes. If the machine has another series, Go downloads this version.
readonly KUBE_GO_SERIES=go1.26
readonly KUBE_GO_VERSION=go1.26.8
# The module with the definition of ClusterNetworkPolicy and its conformance tests.
readonly KUBE_POLICY_MODULE=sigs.k8s.io/network-policy-api@v0.3.1

# The modules that are part of Kubernetes' own repository. Its go.mod has no versions for them.
readonly KUBE_STAGING='api apiextensions-apiserver apimachinery apiserver cli-runtime client-go cloud-provider
cluster-bootstrap code-generator component-base component-helpers controller-manager cri-api cri-client
csi-translation-lib dynamic-resource-allocation endpointslice externaljwt kms kube-aggregator
kube-controller-manager kube-proxy kube-scheduler kubectl kubelet metrics mount-utils pod-security-admission
sample-apiserver sample-cli-plugin sample-controller'

kube_cache() { printf '%s/%s\n' "${WEFT_KUBE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/weft-kube}" "$KUBE_VERSION"; }
kube_bin() { printf '%s\n' "$API_SERVER_DIR"; }

# kube_go: prints the path of Go. Installs it with apt-get if there is none.
kube_go() {
    local go=''
    if command -v go >/dev/null; then go=$(command -v go); elif [[ -x /usr/local/go/bin/go ]]; then go=/usr/local/go/bin/go; fi
    if [[ -z $go ]]; then
        command -v apt-get >/dev/null || die "Go is missing, and there is no apt-get to install it: see https://go.dev/dl"
        require_root "installing Go"
        DEBIAN_FRONTEND=noninteractive apt-get install -yq --no-install-recommends golang-go >/dev/null
        go=$(command -v go)
    fi
    printf '%s\n' "$go"
}

# kube_toolchain GO: prints the value of GOTOOLCHAIN with which this Go builds as the right series.
kube_toolchain() {
    if [[ $("$1" env GOVERSION) == "$KUBE_GO_SERIES"* ]]; then printf 'local\n'; else printf '%s\n' "$KUBE_GO_VERSION"; fi
}

# kube_module: creates a Go module that depends on this version of Kubernetes, unless it exists.
kube_module() {
    local dir module
    dir=$(kube_cache)/module
    [[ ! -s $dir/go.mod ]] || return 0
    mkdir -p "$dir"
    {
        printf 'module weft.test/kube\n\ngo 1.26\n\nrequire k8s.io/kubernetes %s\n\nreplace (\n' "$KUBE_VERSION"
        for module in $KUBE_STAGING; do printf '\tk8s.io/%s => k8s.io/%s v0.%s\n' "$module" "$module" "${KUBE_VERSION#v1.}"; done
        printf ')\n'
    } >"$dir/go.mod.new"
    mv -- "$dir/go.mod.new" "$dir/go.mod"
}

# kube_policy_module: prints the directory of KUBE_POLICY_MODULE, and downloads it if necessary.
kube_policy_module() {
    local go
    go=$(kube_go)
    (cd / && GOTOOLCHAIN=$(kube_toolchain "$go") "$go" mod download -json "$KUBE_POLICY_MODULE") | jq -er .Dir
}

# kube_build PROGRAM...: builds upstream tests (e2e.test, tiers.test) or the program of their Pods (agnhost), unless they exist.
kube_build() {
    local program go log minor bin
    bin=$(kube_cache)/bin
    go=$(kube_go)
    mkdir -p "$bin"
    log=$(kube_cache)/build.log
    # Only one build runs at a time. A second one waits, and then finds the programs.
    exec {KUBE_LOCK}>"$(kube_cache)/lock"
    flock "$KUBE_LOCK"
    kube_module
    minor=${KUBE_VERSION#v1.}
    minor=${minor%%.*}
    for program in "$@"; do
        [[ ! -x $bin/$program ]] || continue
        say "Building $program (once; $log)"
        (
            cd "$(kube_cache)/module"
            export CGO_ENABLED=0 GOFLAGS="-mod=mod -p=${WEFT_KUBE_JOBS:-2}" GOTOOLCHAIN
            GOTOOLCHAIN=$(kube_toolchain "$go")
            # The components compare their versions with each other.
            flags="-s -w -X k8s.io/component-base/version.gitVersion=$KUBE_VERSION -X k8s.io/component-base/version.gitMajor=1 -X k8s.io/component-base/version.gitMinor=$minor"
            case $program in
            e2e.test) "$go" test -c -ldflags "$flags" -o "$bin/$program.new" k8s.io/kubernetes/test/e2e ;;
            tiers.test) cd "$(kube_policy_module)" && GOFLAGS=${GOFLAGS#-mod=mod } "$go" test -c -o "$bin/$program.new" ./conformance ;;
            agnhost) "$go" build -ldflags "$flags" -o "$bin/$program.new" k8s.io/kubernetes/test/images/agnhost ;;
            esac
        ) >>"$log" 2>&1 || { tail -n 20 "$log" >&2 && die "$program could not be built: $log"; }
        mv -- "$bin/$program.new" "$bin/$program"
    done
    exec {KUBE_LOCK}>&-
}
