# shellcheck shell=bash
# The steps of scripts/test that need more than one command.

# Crates that a pure crate must not depend on: async runtimes, sockets and netlink.
readonly IMPURE='tokio|mio|async-std|smol|socket2|quinn(-udp)?|rtnetlink|netlink-[a-z-]+|nix|rustix|hyper|weft-netio'
readonly PURE_CRATES=(weft-{api,crypto,desired,diagnosis,dns,engine,flows,forwarding,gossip,input,layout,policy,rate})

# The Python files that ruff and mypy do not check.
readonly PYTHON_EXEMPT=$WEFT_REPO/scripts/lib/python-exempt.txt

check_shell() {
    local files
    mapfile -t files < <(git ls-files -co --exclude-standard scripts deploy .ci |
        while read -r file; do head -n 1 -- "$file" | grep -Eq '^#!.*(ba)?sh|shellcheck shell=' && printf '%s\n' "$file"; done)
    shellcheck --external-sources --source-path=SCRIPTDIR -- "${files[@]}"
    say "${#files[@]} shell scripts are clean"
}

# check_python: runs ruff on the Python files that are not exempt, and mypy on those of them that are no tests.
check_python() {
    local file files=() status=0
    while read -r file; do
        [[ -f $file ]] || continue
        if [[ $file == *.py ]] || head -n 1 -- "$file" | grep -aq '^#!.*python'; then files+=("$file"); fi
    done < <(git ls-files -co --exclude-standard -- . ':!fuzz/corpus' | grep -vxFf "$PYTHON_EXEMPT")
    ((${#files[@]})) || { say "there is no new Python file to check" && return; }
    install_python_tools
    "$PYTHON_TOOLS_DIR/bin/ruff" check --quiet --isolated --no-cache -- "${files[@]}" || status=1
    for file in "${files[@]}"; do
        case /$file in */tests/* | */test_*.py | *_test.py) continue ;; esac
        # New files may use exempt ones, which have no types, and which scripts find by extending sys.path.
        "$PYTHON_TOOLS_DIR/bin/mypy" --strict --allow-untyped-calls --follow-imports=silent --ignore-missing-imports \
            --no-error-summary --cache-dir "$PYTHON_TOOLS_DIR/cache" -- "$file" || status=1
    done
    ((status == 0)) || return 1
    say "${#files[@]} new Python files are clean"
}

check_workflows() {
    "$ACTIONLINT_DIR/actionlint"
    say "the workflows are clean"
}

check_rustdoc() {
    # With the examples, the dependencies have the same features as for clippy, so cargo does not check them again.
    RUSTDOCFLAGS='-D warnings' cargo doc --workspace --lib --examples --locked --quiet --keep-going --no-deps \
        --document-private-items
}

# declared_dependencies MANIFEST: prints the names of the dependencies in a Cargo.toml, except for those whose line ends
# with the comment "# features only".
declared_dependencies() {
    awk -F '[ .=]' '/^\[/ { inside = /dependencies\]$/ } inside && /^[a-z]/ && !/# features only$/ { print $1 }' "$1"
}

# check_unused_dependencies: fails if a crate declares a dependency that its code does not name, or the workspace one that
# no crate declares.
check_unused_dependencies() {
    local manifest manifests name unused=()
    mapfile -t manifests < <(git ls-files -co --exclude-standard '*/Cargo.toml' ':!scripts/lib/features')
    for name in $(declared_dependencies Cargo.toml); do
        grep -q "^${name}[ .]" "${manifests[@]}" || unused+=("Cargo.toml: $name")
    done
    for manifest in "${manifests[@]}"; do
        for name in $(declared_dependencies "$manifest"); do
            grep -rqsE --include '*.rs' "^([^/]*[^:/[:alnum:]_])?(${name//-/_}::|use ${name//-/_}\b)" \
                "${manifest%/*}"/{src,tests,benches,examples,fuzz_targets} || unused+=("$manifest: $name")
        done
    done
    ((${#unused[@]} == 0)) || die "nothing uses these dependencies; remove them:$(printf '\n  %s' "${unused[@]}")"
    say "all declared dependencies are used"
}

# check_shared_features: fails if weft-features does not enable all features that the tests of the workspace enable.
check_shared_features() {
    local all shared missing tree=(cargo tree --locked --prefix none --format '{p} {f}')
    all=$("${tree[@]}" --workspace) && shared=$("${tree[@]}" -p weft-features) || return
    missing=$(grep -vxFf <(say "${shared// (\*)/}") <<<"${all// (\*)/}" | grep . | sort -u) || true
    [[ -z $missing ]] || die "add these dependencies or features to scripts/lib/features/Cargo.toml:"$'\n'"$missing"
}

# refuse_dependencies PATTERN RULE CRATE...: fails if one of the crates depends on a crate whose name matches.
refuse_dependencies() {
    local pattern=$1 rule=$2 crate tree found status=0
    for crate in "${@:3}"; do
        tree=$(cargo tree --locked -p "$crate" -e normal,build --prefix none --format '{p}') || return
        if found=$(grep -E "^($pattern) v" <<<"$tree" | sort -u); then
            printf '%s %s, but depends on:\n%s\n' "$crate" "$rule" "$found" >&2
            status=1
        fi
    done
    return "$status"
}

# check_purity: checks the walls between the crates.
check_purity() {
    local crate tree bad=0
    refuse_dependencies "$IMPURE" 'must do no I/O' "${PURE_CRATES[@]}" || bad=1
    refuse_dependencies 'weft-(engine|host|dataplane|router)' 'must know the daemon only through its socket' \
        weft-cli weft-cni-shim weft-docker || bad=1
    refuse_dependencies weft-engine 'must know the engine only through weft-desired' \
        weft-host weft-dataplane weft-kubernetes || bad=1
    refuse_dependencies weft-cni-shim 'must not use the plugins' weft-router || bad=1
    # The workspace must use the libraries that the architecture prescribes.
    tree=$(cargo tree --locked --workspace -e normal --prefix none --format '{p}')
    for crate in tokio quinn rustls chacha20poly1305 bincode rtnetlink tracing; do
        grep -q "^$crate v" <<<"$tree" || { printf 'the workspace does not depend on %s\n' "$crate" >&2 && bad=1; }
    done
    ((bad == 0)) || return 1
    say "these crates do not depend on I/O libraries: ${PURE_CRATES[*]}"
}

# run_kubernetes [NAME]: tests Weft as the network of real clusters, or of the one with this name.
run_kubernetes() {
    local result=0 row rows fields
    mapfile -t rows < <(awk -F '|' -v name="${1:-}" '!/^#/ && (name == "" || $1 == name)' "$CLUSTERS")
    ((${#rows[@]})) || usage_error "unknown cluster '$1'; the clusters are: $(cluster_names | paste -sd ' ')"
    build_tests
    local -x WEFT_BIN_DIR
    WEFT_BIN_DIR=$(target_dir)/debug
    for row in "${rows[@]}"; do
        IFS='|' read -ra fields <<<"$row"
        WEFT_KUBE_PROXY_MODE=${fields[1]} "$WEFT_REPO/scripts/kube-lab" run "${fields[@]:2}" || result=1
    done
    return "$result"
}

build_tests() { cargo test --workspace --tests --locked --no-run --quiet; }

# install_machines: installs the Debian systems that tests boot. Otherwise the first of these tests would, while others wait.
install_machines() {
    local name
    for name in oldest trixie containers newer-docker; do "$WEFT_REPO/scripts/lib/docs/debian" "$WEFT_REPO/target/debian-machines/$name" "$name"; done
}

# run_seeds: runs histories and simulations with new seeds, and the fuzz targets.
run_seeds() {
    local base=${WEFT_SIM_SEED:-} status=0
    [[ -n $base ]] || base=$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')
    WEFT_HISTORY_COUNT=10000 cargo test --quiet --locked --profile simulation -p weft-engine --lib new_histories_hold -- \
        --ignored --nocapture || status=$?
    say "simulations with seeds from $base on; to repeat them, set WEFT_SIM_SEED=$base"
    cargo run --quiet --locked -p weft-sim -- --seeds 1000 --seed "$base" || status=$?
    cargo run --quiet --locked -p weft-sim -- --operators --seeds 10000 --seed "$base" || status=$?
    "$WEFT_REPO/scripts/fuzz" --seconds 60 || status=$?
    return "$status"
}

# run_long: runs the long model check, transfers of a gigabyte, and meshes of 300 simulated nodes and of 100 daemons.
run_long() {
    local status=0
    WEFT_MODEL_LONG=1 cargo test --quiet --locked --workspace --test check -- --nocapture || status=$?
    WEFT_BULK_LONG=1 cargo test --quiet --locked --workspace --test hosts -- --ignored --test-threads 1 _byte || status=$?
    local simulate=(cargo test --quiet --locked --profile simulation -p weft-engine --lib)
    WEFT_MESH_NODES=300 "${simulate[@]}" large_mesh::scenarios || status=$?
    WEFT_MESH_MINUTES=1440 "${simulate[@]}" halves_grow_apart || status=$?
    cargo build --release --quiet --locked -p weft-router -p weft-cni-shim || status=$?
    WEFT_MESH_LONG=1 WEFT_BIN_DIR=$(target_dir)/release cargo test --quiet --locked --workspace --test lab sparse:: ||
        status=$?
    return "$status"
}
