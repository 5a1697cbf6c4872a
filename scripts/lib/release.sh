# shellcheck shell=bash
# shellcheck disable=SC2154 # scripts/release sets $version, $state and $left_out.
# What scripts/release requires before it starts, and its steps that need more than one command.

readonly RELEASES=router/tests/releases

version() { sed -n 's/^version = "\(.*\)"/\1/p' "$WEFT_REPO/Cargo.toml"; }

today() { date --utc +%F; }

# tagged: prints the commit of the release's tag, if there is one.
tagged() { git rev-parse --quiet --verify "refs/tags/v$version^{commit}" || true; }

require_programs() {
    local program
    for program; do
        command -v "$program" >/dev/null || die "$program is not in the PATH: install it, or become root as README.md shows"
    done
}

require_clean_tree() {
    local changes
    changes=$(git status --porcelain --untracked-files=normal)
    [[ -z $changes ]] || die "a release contains only what is committed: commit or remove these changes:"$'\n'"$changes"
}

# require_new_version: fails unless $version follows the last release, and the changelog has a section for it.
require_new_version() {
    local last current headings
    last=$(printf '%s\n' "$RELEASES"/*/commit | awk -F / '{ print $(NF - 1) }' | sort --version-sort | tail -n 1)
    current=$(version)
    if printf '%s\n' "$version" "$last" | sort --version-sort --check=quiet; then
        die "$version is not newer than the last release, $last: name a higher version"
    fi
    [[ $current == "$last" || $current == "$version" ]] ||
        die "the release of $current has begun: continue it with scripts/release $current, or revert its commits"
    headings=$(awk '$1 == "##" { print $2 }' CHANGELOG.md | head -n 2 | paste -sd ' ')
    [[ $headings == "Unreleased $last" || $headings == "$version $last" ]] ||
        die "CHANGELOG.md needs exactly one section before that of $last: name it '## Unreleased'"
}

# require_checkout: fails unless this checkout can take the commits, and the tests would run on its code alone.
require_checkout() {
    local file name
    require_clean_tree
    git symbolic-ref --quiet HEAD >/dev/null || die "no branch is checked out, so the commits could get lost: run git switch BRANCH"
    git var GIT_COMMITTER_IDENT >/dev/null 2>&1 || die "git does not know who commits: set user.name and user.email with git config"
    for file in "$RELEASES"/*/commit; do
        git cat-file -e "$(<"$file")^{commit}" 2>/dev/null || die "the history lacks the commit in $file: run git fetch --unshallow"
    done
    for name in "${!WEFT_@}"; do
        [[ $name =~ ^WEFT_(REPO|CONFORMANCE_DIR|BENCH_.*|KUBE_CACHE|KUBE_JOBS)$ ]] || die "$name may change what is tested: unset it"
    done
}

# require_tools [STEP]: installs what the steps need, or fails now instead of hours later. Also runs that step of scripts/test.
require_tools() {
    local step
    require_root 'a release'
    require_programs go micromamba
    for step in install capabilities apiserver "$@"; do scripts/test --only "$step"; done
    scripts/package --arch all --tools
}

# In the manual, only names of files and images follow the version. Sentences about a release keep theirs.
step_version() {
    local old files
    old=$(version) old=${old//./[.]}
    mapfile -t files < <(git grep -lE "weft[-_:]$old" -- README.md deploy docs ':!docs/dev')
    sed -Ei "s/\b(weft[-_:])$old([^0-9]|$)/\1$version\2/g" -- README.md "${files[@]}"
    sed -Ei "s/\b([Vv]ersion )$old\b/\1$version/g" README.md
    sed -Ei "s/^(version|appVersion): .*/\1: $version/" deploy/helm/weft/Chart.yaml
    sed -Ei "s/^version = \"$old\"/version = \"$version\"/" Cargo.toml
    sed -Ei "s/^## Unreleased$/## $version/" CHANGELOG.md
    cargo update --quiet --workspace
    cargo update --quiet --workspace --manifest-path fuzz/libfuzzer/Cargo.toml
}

# Until the tag exists, the fixtures follow the code. The tests refuse to overwrite them.
step_fixtures() {
    rm -rf -- "${RELEASES:?}/$version"
    WEFT_WRITE_RELEASE=1 cargo test --locked --workspace --test lab -- contract:: stored_data::
}

ask_for_review() {
    cat <<TEXT
The release waits for you. Compare these pages with the reports in docs/dev/bench and docs/dev/kernels.md:

  README.md                 the ratios and the times
  docs/reference/tested.md  what was tried
  CHANGELOG.md              the section $version

Commit what you change, and run scripts/release $version again.
TEXT
    exit 3
}

step_date() { sed -Ei "s/^## ${version//./[.]}( .*)?$/## $version ($(today))/" CHANGELOG.md; }

# These check the files that the step test ignores. The gauge uses parts of the benchmarks.
step_lint() {
    local step
    for step in shell python workflows release gauge; do scripts/test --only "$step"; done
    scripts/test --filter 'package(weft-lab) | binary(lab) & test(/^releases::/)'
}

step_tag() { git tag --annotate "v$version" --message "Weft $version" ${left_out:+--message "Steps left out: ${left_out[*]}"}; }

step_record() { tagged >"$RELEASES/$version/commit"; }
