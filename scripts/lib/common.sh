# shellcheck shell=bash
# Functions for all scripts: messages, waiting, the built programs, and processes.

WEFT_REPO=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")/../.." && pwd)
export WEFT_REPO

say() { printf '%s\n' "$*"; }

die() {
    printf '%s: %s\n' "${0##*/}" "$*" >&2
    exit 1
}

usage_error() {
    printf '%s: %s\n' "${0##*/}" "$*" >&2
    exit 2
}

# heading TEXT: prints a heading.
heading() { printf '\n== %s\n' "$*"; }

# wait_until SECONDS COMMAND...: repeats COMMAND until it succeeds. Fails after SECONDS.
wait_until() {
    local deadline=$((SECONDS + $1))
    shift
    until "$@" >/dev/null 2>&1; do
        if ((SECONDS >= deadline)); then return 1; fi
        sleep 0.05
    done
}

CLUSTERS=$WEFT_REPO/scripts/lib/kube/clusters.txt

# cluster_names: prints the names of the Kubernetes clusters on which Weft is tested.
cluster_names() { awk -F '|' '!/^#/ { print $1 }' "$CLUSTERS"; }

# target_dir: prints cargo's target directory.
target_dir() {
    if [[ -n ${CARGO_TARGET_DIR:-} ]]; then
        # A relative path starts at cargo's working directory. These scripts run cargo in the root of the project.
        (cd "$WEFT_REPO" && realpath -m -- "$CARGO_TARGET_DIR")
    else
        (cd "$WEFT_REPO" && cargo metadata --format-version 1 --no-deps --offline 2>/dev/null |
            jq -er .target_directory) || printf '%s\n' "$WEFT_REPO/target"
    fi
}

# find_binaries: sets WEFT_BIN_DIR to the directory with the newest `weft` and `weft-net`, unless it is already set.
find_binaries() {
    local target profile
    if [[ -z ${WEFT_BIN_DIR:-} ]]; then
        target=$(target_dir)
        for profile in release debug; do
            [[ -x $target/$profile/weft && -x $target/$profile/weft-net ]] || continue
            if [[ -z ${WEFT_BIN_DIR:-} || $target/$profile/weft -nt $WEFT_BIN_DIR/weft ]]; then WEFT_BIN_DIR=$target/$profile; fi
        done
    fi
    [[ -n ${WEFT_BIN_DIR:-} ]] ||
        die "no weft and weft-net found: run 'cargo build -p weft-router -p weft-cni-shim', or set WEFT_BIN_DIR"
    [[ -x $WEFT_BIN_DIR/weft && -x $WEFT_BIN_DIR/weft-net ]] || die "no weft or no weft-net in WEFT_BIN_DIR=$WEFT_BIN_DIR"
    export WEFT_BIN_DIR
}

# require_root PURPOSE: fails if the user is not root.
require_root() {
    [[ $(id -u) == 0 ]] || die "$1 needs root: run it with sudo"
}

# process_start PID: prints the start time of a process, in ticks. PID and start time together identify a process, even
# if the PID is used again.
process_start() {
    local stat
    stat=$(cat "/proc/$1/stat" 2>/dev/null) || return 1
    # The second field is the command in parentheses and may contain spaces.
    stat=${stat##*) }
    # shellcheck disable=SC2086
    set -- $stat
    printf '%s\n' "${20}"
}

# remember_process FILE PID: writes the PID and start time of a process to FILE.
remember_process() {
    printf '%s %s\n' "$2" "$(process_start "$2" || echo gone)" >"$1"
}

# our_process FILE: prints the PID in FILE if that process is still running.
our_process() {
    local pid start
    [[ -r $1 ]] || return 1
    read -r pid start <"$1" || return 1
    [[ $(process_start "$pid") == "$start" ]] || return 1
    # A zombie has ended, unless it has other threads: the main thread of a killed process becomes a zombie first, and
    # the process closes its files when the last thread ends.
    if [[ $(sed 's/.*) //' "/proc/$pid/stat" 2>/dev/null) == Z* ]]; then
        local threads=("/proc/$pid/task/"*)
        ((${#threads[@]} > 1)) || return 1
    fi
    printf '%s\n' "$pid"
}

# stop_process FILE [SIGNAL [SECONDS]]: ends the process in FILE. Kills it if it is still running after SECONDS.
stop_process() {
    local pid
    pid=$(our_process "$1") || { rm -f -- "$1"; return 0; }
    kill "-${2:-TERM}" "$pid" 2>/dev/null || true
    # shellcheck disable=SC2317
    is_gone() { ! our_process "$1"; }
    if ! wait_until "${3:-10}" is_gone "$1"; then
        kill -KILL "$pid" 2>/dev/null || true
        wait_until 5 is_gone "$1" || true
        rm -f -- "$1"
        return 1
    fi
    rm -f -- "$1"
}
