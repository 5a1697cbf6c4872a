//! Reads and writes the files `router/tests/releases/VERSION/contract.txt`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;

use super::shape;
use crate::harness::repository;
use crate::releases::releases;

const FILE: &str = "contract.txt";

/// Returns the facts of each release that has a snapshot, by version.
pub(super) fn read_all() -> BTreeMap<String, BTreeSet<String>> {
    let mut snapshots = BTreeMap::new();
    for entry in fs::read_dir(releases()).into_iter().flatten() {
        let entry = entry.expect("the releases can be listed");
        let path = entry.path().join(FILE);
        if path.exists() {
            let text = fs::read_to_string(&path).expect("the snapshot can be read");
            let facts: BTreeSet<_> = text.lines().map(str::to_owned).collect();
            assert!(!facts.is_empty(), "{} is empty", path.display());
            snapshots.insert(entry.file_name().to_string_lossy().into_owned(), facts);
        }
    }
    snapshots
}

/// Writes the snapshot of a release. Panics if it exists, or if the facts leave out a route or a JSON output.
pub(super) fn write(version: &str, facts: &BTreeSet<String>) {
    let missing = unprobed(facts);
    assert!(missing.is_empty(), "the snapshot would be incomplete: add probes for {missing:?}");
    let lines = facts.iter().filter(|fact| !shape::is_implied(fact, facts));
    let text: String = lines.flat_map(|fact| [fact, "\n"]).collect();
    let dir = releases().join(version);
    fs::create_dir_all(&dir).expect("the directory can be created");
    let mut file = fs::File::create_new(dir.join(FILE)).expect("the snapshot is new");
    file.write_all(text.as_bytes()).expect("the snapshot can be written");
}

/// Returns the paths of the API that no probe requests, and the commands with `--json` that no probe runs with it.
fn unprobed(facts: &BTreeSet<String>) -> Vec<String> {
    let subjects = |category| facts.iter().filter_map(move |fact| fact.strip_prefix(category));
    let source = fs::read_to_string(repository().join("router/api/src/path.rs"));
    let source = source.expect("the paths of the API can be read");
    let requested: BTreeSet<_> =
        subjects("route ").filter_map(|route| route.split([' ', '?']).nth(1)).collect();
    let constants = source.lines().filter(|line| line.starts_with("pub const"));
    let paths = constants.flat_map(|line| line.split('"')).filter(|text| text.starts_with("/v1/"));
    // This one is only the beginning of other paths.
    let paths = paths.filter(|path| *path != weft_api::path::AT && !requested.contains(path));
    let commands = subjects("flag ").filter_map(|flag| flag.strip_suffix("--json"));
    let commands = commands.filter(|command| {
        !subjects("run ").any(|run| run.starts_with(command) && run.contains("--json"))
    });
    paths.map(str::to_owned).chain(commands.map(|command| format!("{command}--json"))).collect()
}
