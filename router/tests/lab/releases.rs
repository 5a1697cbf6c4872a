//! The releases that `router/tests/releases/` records.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use weft_lab::namespace::run;
use weft_lab::project::read;

use crate::harness::{binaries, repository};

/// A version that no commit has released by itself. The record of 0.3.0 covers its features.
const PART_OF_NEXT: &str = "0.2.0";

/// Returns the directory with what the tests keep of each release.
pub(crate) fn releases() -> PathBuf {
    repository().join("router/tests/releases")
}

/// Returns the numbers of a version, by which versions can be compared. The name of a commit has none.
pub(crate) fn numbers(version: &str) -> Vec<u32> {
    version.split('.').map_while(|part| part.parse().ok()).collect()
}

/// Returns the names of all recorded releases, the oldest first.
pub(crate) fn recorded() -> Vec<String> {
    let names = fs::read_dir(releases()).unwrap().map(|dir| dir.unwrap().file_name());
    let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
    names.sort_by_key(|name| numbers(name));
    names
}

/// Returns a release and all later ones whose commit is recorded, the oldest first.
fn since(first: &str) -> Vec<String> {
    let later = recorded().into_iter().skip_while(|name| name != first);
    let found: Vec<_> = later.filter(|it| releases().join(it).join("commit").exists()).collect();
    assert!(found.iter().any(|name| name == first), "the commit of {first} is not recorded");
    found
}

/// Returns the releases from which an upgrade is tested. Each takes minutes to build, so `WEFT_FIRST_RELEASE` can
/// leave out the older ones.
pub(crate) fn to_upgrade(first: &str) -> Vec<String> {
    let chosen = std::env::var("WEFT_FIRST_RELEASE").ok().filter(|it| numbers(it) > numbers(first));
    since(chosen.as_deref().unwrap_or(first))
}

/// Builds a release from git. Returns the directory with its programs.
pub(crate) fn build_release(version: &str) -> PathBuf {
    let commit = fs::read_to_string(releases().join(version).join("commit")).unwrap();
    let dir = binaries().parent().unwrap().join("releases").join(version);
    fs::create_dir_all(&dir).unwrap();
    // Two tests must not unpack the same files at once.
    let building = File::open(&dir).unwrap();
    building.lock().unwrap();
    const BUILD: &str = r#"git archive "$0" | tar -x -C "$1" && cd "$1" &&
        "$2" build --quiet --locked --target-dir target -p weft-router -p weft-cni-shim"#;
    let mut build = Command::new("bash");
    build.args(["-o", "pipefail", "-c", BUILD, commit.trim()]).arg(&dir).arg(env!("CARGO"));
    run(build.current_dir(repository()), "").expect("the history of git has the release");
    dir.join("target/debug")
}

#[test]
fn each_version_in_the_changelog_is_recorded() {
    let changelog = read("CHANGELOG.md");
    let headings = changelog.lines().filter_map(|line| line.strip_prefix("## ")?.split(' ').next());
    let versions: Vec<_> =
        headings.filter(|it| !["Unreleased", PART_OF_NEXT].contains(it)).collect();
    assert!(since("0.1.0").iter().all(|it| versions.contains(&it.as_str())), "{versions:?}");
    for version in &versions {
        // The commit of a release cannot contain its own name.
        let commit = (*version != versions[0]).then_some("commit");
        for file in ["contract.txt", "simple.tar.gz", "locked.tar.gz"].into_iter().chain(commit) {
            let path = releases().join(version).join(file);
            assert!(
                path.exists(),
                "{} is missing: see Releases in CONTRIBUTING.md",
                path.display()
            );
        }
    }
}
