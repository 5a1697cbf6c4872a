//! Decides what a command does. Nothing here reads or changes a cluster.

mod begin;
mod checks;
pub(crate) mod drain;
mod migrate;
mod steps;
mod wipe;

use ipnet::IpNet;

use crate::Outcome;
use crate::state::Cluster;
pub(crate) use checks::{all_answer, has_left};
pub use steps::Migration;
pub(crate) use steps::{Plan, Step};

/// The purpose of a command.
#[derive(Debug, Clone)]
pub enum Goal {
    /// To move from another network.
    Migrate(Migration),
    /// To give the Pods addresses in these ranges.
    ChangeRange(Vec<IpNet>),
    /// To remove Weft.
    Uninstall,
}

/// Returns the steps that lead from a state to a goal, or the obstacle.
pub(crate) fn plan(cluster: &Cluster, goal: &Goal) -> Outcome<Plan> {
    all_answer(cluster)?;
    match goal {
        Goal::Migrate(wanted) => migrate::plan(cluster, wanted),
        Goal::ChangeRange(ranges) => wipe::change_range(cluster, ranges),
        Goal::Uninstall => wipe::uninstall(cluster),
    }
}
