//! `weft cluster`: connects [`weft_cluster`] to the terminal.

use std::io::{IsTerminal, stdin};

use weft_api::diagnosis::Diagnosis;
use weft_cluster::{Consent, Goal, Migration, Options};

use super::args::{ClusterArgs, ClusterCommand, MigrateArgs};
use super::{Failure, block_on, output};

pub(super) fn cluster(command: ClusterCommand) -> Result<(), Failure> {
    let (goal, ClusterArgs { yes, dry_run, timeout, kubeconfig, kubernetes_api }) = match command {
        ClusterCommand::Migrate(MigrateArgs { nodes, undo, range, old_range, force, common }) => (
            Goal::Migrate(Migration {
                nodes,
                undo,
                range: range.unwrap_or_default(),
                old_range,
                force,
            }),
            common,
        ),
        ClusterCommand::ChangeRange { range, common } => (Goal::ChangeRange(range), common),
        ClusterCommand::Uninstall(common) => (Goal::Uninstall, common),
        ClusterCommand::OnNode { order } => return finish(weft_cluster::work_on_node(&order)),
    };
    let consent = match (dry_run, yes) {
        (true, _) => Consent::DryRun,
        (_, true) => Consent::Given,
        _ if stdin().is_terminal() => Consent::Ask(ask),
        _ => Consent::Missing,
    };
    // A lost terminal must not leave the cluster without a network.
    let say = |line: &str| drop(output::print(&format!("{line}\n")));
    let server = kubernetes_api.filter(|url| !url.is_empty());
    finish(weft_cluster::run(&goal, Options { kubeconfig, server, consent, timeout, say }))
}

fn finish(work: impl Future<Output = Result<(), Diagnosis>>) -> Result<(), Failure> {
    block_on(async { work.await.map_err(|why| Failure::Failed(why.to_string())) })
}

fn ask() -> bool {
    let mut answer = String::new();
    output::print("Go on? [y/N] ").is_ok()
        && stdin().read_line(&mut answer).is_ok()
        && matches!(answer.trim(), "y" | "Y" | "yes")
}
