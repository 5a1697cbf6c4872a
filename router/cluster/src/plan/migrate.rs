//! The steps of a move, forth and back. Decision 51 has the reasons.

use itertools::Itertools;
use weft_diagnosis::{Diagnosis, few};

use super::begin;
use super::checks::{can_leave, none_of, reads_overrides, refuse};
use super::steps::{Migration, Plan, Step};
use crate::state::{Cluster, Move, Phase};
use crate::task::Task;
use crate::{Outcome, ranges};

pub(super) fn plan(cluster: &Cluster, wanted: &Migration) -> Outcome<Plan> {
    let unknown = wanted.nodes.iter().filter(|name| !cluster.nodes.contains_key(*name));
    none_of(unknown, "Weft runs on no such Node", "correct the names")?;
    reads_overrides(cluster)?;
    let mut plan = Plan::default();
    let moving = match &cluster.moving {
        Some(moving) => moving.clone(),
        None if wanted.undo => return Err("no move has begun".into()),
        None => {
            let Some(network) = begin::old_network(cluster)? else {
                let ranges = cluster.mesh_ranges();
                let foreign = cluster
                    .pods
                    .iter()
                    .filter(|pod| !pod.addresses.is_empty() && !pod.is_in(&ranges));
                let cause = format!(
                    "these Pods use another network, but {} does not have its configuration",
                    cluster.weft.dirs.conf.display()
                );
                none_of(
                    foreign,
                    &cause,
                    "set cniConfDir and cniBinDir to the runtime's directories, or delete the Pods if that network is gone",
                )?;
                plan.describe("No node has another network, so there is nothing to move.");
                return Ok(plan);
            };
            let moving = begin::new_move(cluster, network, wanted)?;
            begin::describe(&mut plan, cluster, &moving, wanted);
            plan.needs_consent = true;
            plan.steps.push(Step::SaveMove(moving.clone()));
            moving
        }
    };
    let Move { network, range, phase, .. } = &moving;
    if !wanted.range.is_empty()
        && ranges::ipv4(&wanted.range) != ranges::ipv4(&ranges::parse(range))
    {
        return refuse(
            format!("the move has begun with the range {range}"),
            "leave out --range, or go back with --undo",
        );
    }
    let mut planner = Planner { cluster, wanted, moving: &moving, plan };
    match (wanted.undo, phase) {
        (true, Phase::Removal | Phase::Moved) => {
            refuse(format!("the removal of {network} has begun"), "finish it without --undo")
        }
        (false, Phase::Undoing | Phase::Undone) => {
            refuse(format!("the return to {network} has begun"), "finish it with --undo")
        }
        (true, _) => planner.back(),
        (false, _) => planner.forth(),
    }?;
    Ok(planner.plan)
}

struct Planner<'a> {
    cluster: &'a Cluster,
    wanted: &'a Migration,
    moving: &'a Move,
    plan: Plan,
}

impl Planner<'_> {
    fn nodes(&self) -> Vec<String> {
        self.cluster.nodes.keys().cloned().collect()
    }

    fn enter(&self, phase: Phase) -> Step {
        Step::SaveMove(Move { phase, ..self.moving.clone() })
    }

    fn set_proxy(&mut self, ranges: &str) {
        if !self.moving.proxy_range.is_empty() {
            self.plan.add("Restarting kube-proxy", [Step::SetProxy(ranges.to_owned())]);
        }
    }

    /// Returns the step that sets the settings for the time after the move.
    fn settle(&self, range: &str, port: &str) -> Step {
        let mut settings = vec![("ipalloc-range", range), ("port", port), ("old-range", "")];
        // Release 0.4.0 has put the address for the move into the values.
        let Move { status, former_status, .. } = self.moving;
        if status != former_status && self.cluster.setting("status-addr") == *status {
            settings.push(("status-addr", former_status));
        }
        Step::SaveOverrides(self.cluster.overrides_for(&settings))
    }

    fn replace_pods(&mut self, node: &str, [from, to]: [&str; 2], otherwise: Task) {
        self.plan.steps.extend([
            Step::TryPod { node: node.to_owned(), ranges: ranges::parse(to), otherwise },
            Step::Drain {
                node: node.to_owned(),
                ranges: ranges::parse(from),
                force: self.wanted.force,
            },
        ]);
    }

    fn forth(&mut self) -> Outcome {
        let Move { network, range, port, phase, .. } = self.moving;
        let old = ranges::parse(&self.moving.old);
        if self.cluster.moving.is_some() {
            can_leave(self.cluster, &old, self.wanted.force)?;
            self.plan.describe(format!(
                "Continuing the move from {network}: {} Pods are left.",
                self.cluster.pods_in(&old).len()
            ));
        }
        if *phase == Phase::Beside {
            self.switch_nodes();
            if !self.wanted.nodes.is_empty() {
                self.plan.add("These nodes have moved. Run this command without names to finish, or with --undo.", []);
                return Ok(());
            }
            self.plan.steps.push(Step::RequireLeft(self.nodes(), old.clone()));
            let embedded = few(self
                .cluster
                .facts()
                .filter(|(_, facts)| facts.is_embedded)
                .map(|(name, _)| name));
            if !embedded.is_empty() {
                let cause = Diagnosis::new(format!(
                    "all Pods have moved, but k3s still runs Flannel ({embedded})"
                ));
                let fix = "set flannel-backend to none and disable-network-policy to true on its servers, and restart k3s on all nodes";
                self.plan.steps.push(Step::Halt(cause.advise(fix)));
                return Ok(());
            }
        }
        if *phase != Phase::Moved {
            if self.cluster.moving.is_some() {
                self.plan.describe(format!(
                    "Then {network} is removed from the nodes, which cannot be undone."
                ));
            }
            self.plan.add(format!("Removing {network}"), [self.enter(Phase::Removal)]);
            let daemons = self.cluster.old_daemons.iter().filter(|(of, _)| of == network);
            self.plan.steps.extend([
                Step::DeleteOld(*network, daemons.map(|(_, name)| name.clone()).collect()),
                Step::OnNodes(self.nodes(), Task::RemoveOld(*network, old)),
            ]);
            self.set_proxy(range);
        }
        let last = [
            self.settle(range, port),
            self.enter(Phase::Moved),
            Step::RestartDaemons,
            Step::ForgetMove,
        ];
        self.plan.add("Restarting Weft", last);
        self.plan.add(format!("The cluster runs on Weft. Put these settings into your manifest or values: ipalloc-range {range}, port {port}."), []);
        self.plan.add(
            format!("If Helm or a GitOps tool has installed {network}, remove it there too."),
            [],
        );
        Ok(())
    }

    fn switch_nodes(&mut self) {
        let Move { network, range, old, .. } = self.moving;
        self.plan.add(
            format!("Starting Weft beside {network}"),
            [Step::StartDaemons, Step::RestartDaemons],
        );
        let all = self.nodes();
        if let Some((first, others)) = all.split_first() {
            self.plan.steps.push(Step::OnNodes(vec![first.clone()], Task::Reach(others.to_vec())));
        }
        self.set_proxy("");
        let nodes = if self.wanted.nodes.is_empty() { &all } else { &self.wanted.nodes };
        for (node, number) in nodes.iter().zip(1..) {
            self.plan.add(
                format!("Moving {node} ({number} of {})", nodes.len()),
                [Step::OnNodes(vec![node.clone()], Task::Switch)],
            );
            self.replace_pods(node, [old, range], Task::Unswitch);
        }
    }

    fn back(&mut self) -> Outcome {
        let Move { network, range, old, phase, .. } = self.moving;
        let new = ranges::parse(range);
        can_leave(self.cluster, &new, self.wanted.force)?;
        let lacking =
            self.cluster.facts().filter(|(_, facts)| facts.other.is_none()).map(|(name, _)| name);
        none_of(
            lacking,
            &format!("{network} is not set up on these nodes"),
            "turn it on again, or finish the move without --undo",
        )?;
        let pods = self.cluster.pods_in(&new);
        self.plan.describe(format!(
            "{} Pods return to {network}, and Weft is removed from the nodes.",
            pods.len()
        ));
        self.plan.needs_consent = true;
        if *phase == Phase::Beside {
            self.plan.steps.push(Step::OnNodes(self.nodes(), Task::Unswitch));
            for node in pods.iter().map(|pod| &pod.node).sorted().dedup() {
                self.plan.add(format!("Moving {node} back"), []);
                self.replace_pods(node, [range, old], Task::Switch);
            }
            self.plan
                .steps
                .extend([Step::RequireLeft(self.nodes(), new), self.enter(Phase::Undoing)]);
        }
        if *phase != Phase::Undone {
            self.set_proxy(&self.moving.proxy_range);
            self.plan.add("Stopping the daemons", [Step::StopDaemons]);
            self.plan.add(
                "Cleaning the nodes",
                [Step::OnNodes(self.nodes(), Task::Wipe), Step::ClearNodes],
            );
        }
        let settle = self.settle(&self.moving.former_range, &self.moving.former_port);
        self.plan.steps.extend([
            settle,
            self.enter(Phase::Undone),
            Step::StartDaemons,
            Step::ForgetMove,
        ]);
        self.plan.add(format!("The cluster runs on {network}. The daemons of Weft wait; weft-cluster uninstall removes them."), []);
        Ok(())
    }
}
