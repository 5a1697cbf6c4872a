# shellcheck shell=bash
# Runs the Rust tests for scripts/test, and counts them.
#
# A test that cannot always run has the attribute #[ignore = "REASON"]. If the reason begins with "run by", the test is
# no part of the usual run, and is not counted. Any other test runs if missing_prerequisite finds nothing missing, and
# otherwise counts as skipped. The tests of whole hosts are the target "lab". All of them need root, and do not say so.

readonly CARGO_TEST=(cargo test --workspace --locked --no-fail-fast)
readonly TEST_SECONDS=${WEFT_TEST_SECONDS:-2400}

# Whether to leave out the tests that need root.
QUICK=0

# The results of run_tests. Each skipped test is an element "NAME: REASON".
TESTS_PASSED=0 TESTS_FAILED=0 TESTS_SKIPPED=()

# is_counted REASON: returns whether the tests with this reason belong to this run.
is_counted() {
    case $1 in
    'run by '*) return 1 ;;
    'needs root') ((!QUICK)) ;;
    esac
}

# missing_prerequisite REASON: prints what to do so that the tests with this reason can run. Prints nothing if they can.
missing_prerequisite() {
    case $1 in
    'needs root') ((EUID == 0)) || say "run scripts/test as root" ;;
    'needs an API server' | 'needs Nomad') missing_api_server ;;
    'needs the conformance data')
        [[ -v WEFT_CONFORMANCE_DIR || -d $WEFT_REPO/../shared/conformance ]] ||
            say "it is not part of the repository; set WEFT_CONFORMANCE_DIR to its directory"
        ;;
    *) say "scripts/lib/tests.sh does not know this reason" ;;
    esac
}

# list_tests ARGUMENT...: prints the names of the tests that cargo selects. The arguments must contain "--".
list_tests() { "${CARGO_TEST[@]}" --quiet "$@" --list --format terse | sed -n 's/: test$//p'; }

# ignored_tests TARGET...: prints a line "NAME REASON" for each test with #[ignore] in these targets of cargo.
ignored_tests() {
    local names
    names=$(list_tests "$@" -- --ignored) || return
    [[ -n $names ]] || return 0
    mapfile -t names <<<"$names"
    # A list has no reasons, but a run prints them. Tests are selected by name alone, so a test with the name of an ignored
    # one in another target would be left out with it.
    "${CARGO_TEST[@]}" --quiet "$@" -- --format pretty --exact "${names[@]}" | awk '
        !/^test .* \.\.\. / { next }
        { name = $2 }
        sub(/^.* \.\.\. ignored(, )?/, "") { print name, ($0 == "" ? "ignored" : $0); next }
        { print "an ignored test and another one are both named " name ": rename one" >"/dev/stderr"; exit 1 }'
}

# run_selection FILTERS TARGET...: runs the tests in these targets of cargo, and prints a line for each one that it skips.
# FILTERS is a list of words. Unless it is empty, the name of a test must contain one of them.
run_selection() {
    local filters=$1 all filter selected='' ignored name reason missing options=(--include-ignored --exact)
    shift
    if [[ -n $filters ]]; then all=$(list_tests "$@" --) || return; fi
    for filter in $filters; do
        selected+=$(grep -F -- "$filter" <<<"$all")$'\n' || { say "no test matches $filter" >&2 && return 1; }
    done
    ignored=$(ignored_tests "$@") || return
    while read -r name reason; do
        [[ -n $name ]] || continue
        [[ -z $filters ]] || grep -qxF -- "$name" <<<"$selected" || continue
        if is_counted "$reason"; then
            missing=$(missing_prerequisite "$reason")
            [[ -n $missing ]] || continue
            say "test $name${WEFT_PLAIN_ROUTES:+ (WEFT_PLAIN_ROUTES=$WEFT_PLAIN_ROUTES)} ... skipped, $reason: $missing"
        fi
        options+=(--skip "$name")
    done <<<"$ignored"
    # shellcheck disable=SC2086 # The names are separate arguments.
    timeout --foreground "$TEST_SECONDS" "${CARGO_TEST[@]}" "$@" -- "${options[@]}" $selected
}

# run_marked_tests REASON: runs the tests with #[ignore = "REASON"].
run_marked_tests() {
    local ignored name reason names=()
    ignored=$(ignored_tests --tests) || return
    while read -r name reason; do
        if [[ $reason == "$1" ]]; then names+=("$name"); fi
    done <<<"$ignored"
    ((${#names[@]} == 0)) || "${CARGO_TEST[@]}" --quiet --tests -- --ignored --exact "${names[@]}"
}

# run_kernel_path_tests on|off: repeats the tests of what protects Pods, with daemons that trust the lab's network. The
# packets take plain routes if the argument is "on", and otherwise VXLAN. One test runs at a time, to add little load.
run_kernel_path_tests() {
    WEFT_TRUSTED_SUBNETS=10.99.0.0/24 WEFT_PLAIN_ROUTES=$1 RUST_TEST_THREADS=1 \
        run_selection 'captured:: hostile_pod:: mtu:: netpol:: policies:: ports::' --test lab
}

# other_targets: prints the arguments of cargo that select all targets with tests except "lab", one per line. It does not
# use jq, which --quick must do without.
other_targets() {
    say --lib
    cargo metadata --locked --no-deps --format-version 1 | tr '{' '\n' |
        sed -nE 's/^"kind":\["(bin|test)"\].*"name":"([^"]+)".*"test":true.*/--\1=\2/p' | grep -vx -- --test=lab
}

# run_other_tests: runs all tests except those of whole hosts.
run_other_tests() {
    local status=0 targets
    targets=$(other_targets) || return
    mapfile -t targets <<<"$targets"
    run_selection '' "${targets[@]}" || status=$?
    timeout --foreground "$TEST_SECONDS" "${CARGO_TEST[@]}" --doc || status=$?
    return "$status"
}

# run_quick_tests LOGS: runs the tests that need no root, and writes their output to a file in this directory too.
run_quick_tests() {
    run_other_tests 2>&1 | tee "$1/others"
}

# run_all_tests LOGS: runs all tests, and writes their output to files in this directory too.
run_all_tests() {
    local status=0
    # Building takes minutes on a new machine, and must not count towards the timeout of the tests.
    "${CARGO_TEST[@]}" --tests --no-run --quiet || return
    # The tests of whole hosts mostly wait, and the others mostly compute, so all run at the same time. Nothing passes
    # through the pipeline: unlike background jobs, its parts end on Ctrl-C. Tests that need the processors for themselves
    # take the lock exclusively.
    local -x WEFT_TESTS_LOCK=$1/lock
    : >"$WEFT_TESTS_LOCK"
    {
        flock --shared 9
        renice -n 10 -p "$BASHPID" >/dev/null
        run_other_tests
    } 9<"$WEFT_TESTS_LOCK" >"$1/others" 2>&1 |
        { run_kernel_path_tests off >"$1/vxlan" 2>&1; } |
        { run_kernel_path_tests on >"$1/routes" 2>&1; } |
        run_selection '' --test lab 2>&1 | tee "$1/lab" || status=$?
    heading 'tests over VXLAN' && cat -- "$1/vxlan"
    heading 'tests over plain routes' && cat -- "$1/routes"
    heading 'tests without whole hosts' && cat -- "$1/others"
    return "$status"
}

# run_tests FUNCTION: calls one of the two functions above, and sets TESTS_PASSED, TESTS_FAILED and TESTS_SKIPPED.
run_tests() {
    local logs status=0
    logs=$(mktemp -d)
    : >"$logs/others"
    "$1" "$logs" || status=$?
    read -r TESTS_PASSED TESTS_FAILED < <(awk '/^test result:/ { passed += $4; failed += $6 }
        END { print passed + 0, failed + 0 }' "$logs"/*)
    # Only examples in doc comments are still reported as ignored.
    mapfile -t TESTS_SKIPPED < <(sed -nE 's/^test (.*) \.\.\. (skipped, (.*)|(ignored.*))$/\1: \3\4/p' "$logs"/*)
    if ((status == 124)); then say "the tests did not end within $TEST_SECONDS s" >&2; fi
    if ((status != 0)); then
        # The daemons' logs and the reasons are repeated here, because the end of a long log is often all that is kept.
        sed -n '/^---- the end of the log of host/,/^failures:/p' "$logs"/* | tail -n 90 | cut -c 1-220 >&2
        grep -h -A 8 "^thread .* panicked at" "$logs"/* | cut -c 1-300 >&2 || say "no test has panicked" >&2
        awk '/^test .* \.\.\. FAILED$/ { print "failed: " $2 }' "$logs"/* | sort -u >&2
        df --block-size=1M --output=avail,target "$logs" /run "$WEFT_REPO" | sort -u |
            awk '$1 ~ /^[0-9]+$/ && $1 < 200 { print $2 " has only " $1 " MiB left, which makes tests fail" }' >&2
        # A test program that cannot be built, crashes or runs out of time prints no result.
        ((TESTS_FAILED > 0)) || TESTS_FAILED=1
    fi
    rm -rf -- "$logs"
}

# print_test_summary: prints the skipped tests with their reasons, and then the numbers of tests.
print_test_summary() {
    if ((${#TESTS_SKIPPED[@]})); then printf 'skipped: %s\n' "${TESTS_SKIPPED[@]}"; fi
    if ((QUICK)); then say "The tests that need root did not run, and are not counted"; fi
    say "$TESTS_PASSED passed, $TESTS_FAILED failed, ${#TESTS_SKIPPED[@]} skipped"
}
