//! The plans that take the network from all Pods.

use ipnet::IpNet;
use weft_diagnosis::few;

use super::checks::{fixed_proxies, outdated_policies, reads_overrides, refuse, user_of};
use super::steps::{Plan, Step};
use crate::Outcome;
use crate::ranges::{self, listed};
use crate::state::Cluster;
use crate::task::Task;

fn is_not_moving(cluster: &Cluster) -> Outcome {
    match cluster.moving {
        Some(_) => refuse(
            "the cluster is moving",
            "finish that with weft-cluster migrate, or add --undo there",
        ),
        None => Ok(()),
    }
}

/// Returns the plan that removes Weft from all nodes.
fn wipe(cluster: &Cluster) -> Plan {
    let mut plan = Plan { needs_consent: true, ..Plan::default() };
    let ranges = cluster.mesh_ranges();
    let (replaced, others): (Vec<_>, Vec<_>) =
        cluster.pods_in(&ranges).into_iter().partition(|pod| pod.is_replaced());
    plan.describe(format!(
        "1. Weft stops, and is removed from {} nodes. {} Pods lose their network.",
        cluster.nodes.len(),
        replaced.len() + others.len()
    ));
    plan.list("These are deleted, regardless of disruption budgets", &replaced);
    plan.list("These lose their emptyDir", replaced.iter().filter(|pod| pod.has_empty_dir));
    plan.list("These have no controller, so you have to create them again", &others);
    plan.add("Stopping the daemons. From here on, Pods lack their network, also if you interrupt this command", [Step::StopDaemons]);
    plan.add(
        "Cleaning the nodes",
        [Step::OnNodes(cluster.nodes.keys().cloned().collect(), Task::Wipe)],
    );
    // The Nodes tell the next run which Pods were Weft's, so they are cleared last.
    plan.steps.extend([Step::DeletePods(ranges), Step::ClearNodes]);
    plan
}

pub(super) fn uninstall(cluster: &Cluster) -> Outcome<Plan> {
    is_not_moving(cluster)?;
    let mut plan = wipe(cluster);
    plan.describe("2. Its objects and its Helm release are deleted. If a GitOps tool has installed it, suspend that first.");
    plan.add("Deleting the objects", [Step::DeleteWeft]);
    let next = match cluster.facts().all(|(_, facts)| facts.other.is_some()) {
        true => "Pods use the other network.",
        false => {
            "Install another network: until then, no Pod starts, and deleted ones stay Terminating."
        }
    };
    plan.add(format!("Weft is gone, except the Secret {}. {next}", cluster.weft.secret), []);
    Ok(plan)
}

pub(super) fn change_range(cluster: &Cluster, new: &[IpNet]) -> Outcome<Plan> {
    is_not_moving(cluster)?;
    reads_overrides(cluster)?;
    let (old, text, is_stopped) = (cluster.mesh_ranges(), listed(new), cluster.weft.is_stopped);
    let is_set = ranges::parse(&cluster.setting("ipalloc-range")) == new;
    let mut done = format!(
        "Pods get addresses in {text}. Put that into your manifest or values as ipalloc-range."
    );
    if !is_stopped && is_set && (old.is_empty() || old == new) {
        let mut plan = Plan::default();
        plan.describe(format!("The range is {text} already."));
        plan.add("Waiting for the daemons", [Step::AwaitDaemons, Step::Say(done)]);
        return Ok(plan);
    }
    if !is_stopped && old.is_empty() && cluster.facts().any(|(_, facts)| facts.other.is_some()) {
        return refuse(
            "the Pods use another network",
            format!("run weft-cluster migrate --range {text}"),
        );
    }
    // A route that overlaps the present range does no harm, or goes with it.
    if let Some(user) = user_of(cluster, new, |route| !ranges::overlap(&old, route)) {
        return refuse(format!("the range {text} overlaps {user}"), "choose a free one");
    }
    let lacks_family = |service: &&IpNet| {
        new.iter().all(|range| range.addr().is_ipv4() != service.addr().is_ipv4())
    };
    if let Some(services) = cluster.services.first().filter(lacks_family) {
        return refuse(
            format!("Pods in {text} could not reach the Services in {services}"),
            "add a range of that family after a comma",
        );
    }
    let mut plan = wipe(cluster);
    plan.describe(format!("2. Weft starts as a new mesh with the range {text}."));
    plan.list(
        "An ipBlock in these NetworkPolicies needs the new range",
        outdated_policies(cluster, &old, new).iter().filter(|_| !old.is_empty()),
    );
    let fixed = few(fixed_proxies(cluster, new));
    if !fixed.is_empty() {
        let duty = format!(
            "Restart kube-proxy with --cluster-cidr={text} (on k3s: kube-proxy-arg) on {fixed}. Until then, NetworkPolicies refuse Pods that use a Service."
        );
        plan.describe(format!("3. {duty}"));
        done = format!("{done}\n{duty}");
    }
    let known = cluster.proxy.as_ref().map_or(&[][..], |proxy| &proxy.ranges);
    // If it has this very range, an earlier run may not have restarted it.
    if known == new || !known.is_empty() && !new.iter().all(|range| ranges::cover(known, range)) {
        plan.describe("   kube-proxy restarts with it as its clusterCIDR.");
        plan.add("Restarting kube-proxy", [Step::SetProxy(text.clone())]);
    }
    let overrides = cluster.overrides_for(&[("ipalloc-range", &text)]);
    plan.add(
        "Starting the daemons",
        [Step::SaveOverrides(overrides), Step::StartDaemons, Step::AwaitDaemons, Step::Say(done)],
    );
    Ok(plan)
}
