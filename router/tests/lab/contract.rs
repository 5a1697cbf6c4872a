//! Programs that were written against a release keep working.
//!
//! `router/tests/releases/VERSION/contract.txt` lists what a release offered, one fact per line. The test surveys the
//! present programs in a lab, and fails with the facts that no longer hold. Additions are fine. With
//! `WEFT_WRITE_RELEASE=1`, it also writes the snapshot for the version that `weft` reports.
//!
//! The first word of a fact is its category:
//!
//! | category | subject | module |
//! |---|---|---|
//! | `command`, `flag`, `value` | arguments that `weft` accepts | [`commands`] |
//! | `setting` | a value in the file, in a variable, or as a flag of `weft launch` | [`settings`] |
//! | `run` | the exit code and the JSON of a command | [`steady`], [`changes`] |
//! | `route` | the status and the JSON of a reply on the control socket | [`steady`], [`changes`] |
//! | `monitor` | the status port, with the metrics and their labels | [`monitor`] |
//! | `cni` | the results, errors and effects of the plugins | [`cni`] |
//! | `docker` | the replies of the drivers that Docker stores with a network | [`networks`] |
//! | `chart` | the values of the Helm chart, and the keys of the ConfigMap | [`chart`] |
//!
//! Arguments and settings are tried as the snapshot names them, so a hidden alias keeps the promise. All other facts
//! have the form `SUBJECT => OBSERVATION`, and come from a probe in these modules. The input of a probe is a fact too,
//! so a released probe cannot be changed: add another one for a new command, route or field. `<name>` stands for a
//! value that differs between labs.

mod changes;
mod chart;
mod cni;
mod commands;
mod monitor;
mod networks;
mod settings;
mod shape;
mod snapshot;
mod steady;
mod survey;

use std::process::Command;

use weft_lab::namespace::run;

use crate::harness::{Lab, binaries};
use survey::Survey;

#[test]
fn everything_that_a_release_offered_is_still_served() {
    let snapshots = snapshot::read_all();
    let is_release = std::env::var_os("WEFT_WRITE_RELEASE").is_some_and(|value| value == "1");
    let release = is_release.then(version);
    match &release {
        Some(version) => assert!(
            !snapshots.contains_key(version),
            "release {version} has a snapshot, which must not change: raise the version first"
        ),
        None => assert!(!snapshots.is_empty(), "no contract.txt in router/tests/releases/*/"),
    }

    let lab = Lab::on_lan("contract", 3);
    let mut survey = Survey::new(&lab, snapshots.values().flatten().cloned().collect());
    chart::survey(&mut survey);
    steady::start(&mut survey);
    // A setting without an example fails here, long before its release.
    let options = commands::options(&lab);
    let offered = [commands::offered(&options), settings::offered(&options)].concat();
    if is_release {
        survey.promise(offered);
    }
    commands::survey(&mut survey);
    settings::survey(&mut survey);
    steady::survey(&mut survey);
    cni::survey(&mut survey);
    networks::survey(&mut survey);
    changes::survey(&mut survey);

    let gone = survey.gone().map(|fact| {
        let release = snapshots.iter().find(|(_, facts)| facts.contains(fact));
        format!("{}: {fact}", release.map_or("--help", |(version, _)| version))
    });
    let gone: Vec<_> = gone.collect();
    assert!(gone.is_empty(), "{} facts no longer hold:\n{}", gone.len(), gone.join("\n"));
    if let Some(version) = release {
        snapshot::write(&version, survey.seen());
    }
}

/// Returns the version that `weft` reports.
fn version() -> String {
    let printed = run(Command::new(binaries().join("weft")).arg("version"), "").expect("weft runs");
    printed.split_whitespace().nth(1).expect("weft prints its name and its version").to_owned()
}
