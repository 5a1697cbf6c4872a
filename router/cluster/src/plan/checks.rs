//! The obstacles that several plans have in common.

use std::fmt::Display;

use ipnet::IpNet;
use weft_diagnosis::{Diagnosis, few};

use crate::state::{Cluster, Health, Name, Owner};
use crate::{Outcome, ranges};

pub(super) fn refuse<T>(cause: impl Into<String>, fix: impl Into<String>) -> Outcome<T> {
    Err(Diagnosis::new(cause).advise(fix))
}

/// Fails if there is any of these objects.
pub(super) fn none_of(found: impl IntoIterator<Item: Display>, cause: &str, fix: &str) -> Outcome {
    let names = few(found);
    if names.is_empty() { Ok(()) } else { refuse(format!("{cause} ({names})"), fix) }
}

pub(crate) fn all_answer(cluster: &Cluster) -> Outcome {
    let silent = cluster.nodes.iter().filter(|(_, node)| node.is_silent).map(|(name, _)| name);
    none_of(silent, "these nodes do not answer", "start them, or delete their Nodes")
}

/// Checks that a network can be removed from these nodes without harm.
pub(crate) fn has_left(cluster: &Cluster, nodes: &[String], ranges: &[IpNet]) -> Outcome {
    all_answer(cluster)?;
    let new = cluster.nodes.keys().filter(|name| !nodes.contains(name));
    none_of(new, "the cluster has new nodes", "include them in the next run")?;
    none_of(cluster.pods_in(ranges), "these Pods have not moved", "include them in the next run")
}

pub(super) fn reads_overrides(cluster: &Cluster) -> Outcome {
    match cluster.weft.reads_overrides {
        true => Ok(()),
        false => refuse(
            "the DaemonSet weft is that of an earlier release",
            "upgrade its manifest or chart first",
        ),
    }
}

/// Checks that the Pods in some ranges can be evicted.
pub(super) fn can_leave(cluster: &Cluster, ranges: &[IpNet], force: bool) -> Outcome {
    let pods = cluster.pods_in(ranges);
    let of =
        |owner| pods.iter().filter(move |pod| pod.owner == owner && pod.health != Health::Ending);
    none_of(
        of(Owner::Kubelet),
        "these static Pods cannot be evicted",
        "remove their manifests during the move",
    )?;
    none_of(
        of(Owner::Nobody).filter(|_| !force),
        "no controller would create these Pods again",
        "delete them, or add --force",
    )
}

/// Returns the first thing that has addresses in some ranges. Only the routes that `counts` are considered.
pub(super) fn user_of(
    cluster: &Cluster,
    ranges: &[IpNet],
    counts: impl Fn(&IpNet) -> bool,
) -> Option<String> {
    let is_hit = |other: &&IpNet| ranges::overlap(ranges, other);
    let services = cluster.services.iter().find(is_hit).map(|hit| format!("{hit} of the Services"));
    services.or_else(|| {
        cluster.nodes.iter().find_map(|(name, node)| {
            let route = node.facts.routes.iter().filter(is_hit).find(|route| counts(route));
            let address = node
                .addresses
                .iter()
                .find(is_hit)
                .map(|hit| format!("the address {} of {name}", hit.addr()));
            address.or(route.map(|hit| format!("{hit} in the routes of {name}")))
        })
    })
}

/// Returns the policies whose `ipBlock`s would admit or except other Pods after a change of the range.
pub(super) fn outdated_policies<'a>(
    cluster: &'a Cluster,
    old: &[IpNet],
    new: &[IpNet],
) -> Vec<&'a Name> {
    let hits = |blocks: &[IpNet], ranges| {
        blocks.iter().filter(|block| ranges::overlap(ranges, block)).count()
    };
    let outdated =
        cluster.policies.iter().filter(|(_, blocks)| hits(blocks, old) != hits(blocks, new));
    outdated.map(|(name, _)| name).collect()
}

/// Returns the nodes whose kube-proxy would not recognise the Pods in some ranges, and takes no new range from a ConfigMap.
pub(super) fn fixed_proxies<'a>(cluster: &'a Cluster, ranges: &[IpNet]) -> Vec<&'a String> {
    let misses = |known: &Vec<IpNet>| {
        !known.is_empty() && !ranges.iter().all(|range| ranges::cover(known, range))
    };
    let fixed = cluster
        .facts()
        .filter(|(_, facts)| cluster.proxy.is_none() && facts.proxy.as_ref().is_some_and(misses));
    fixed.map(|(name, _)| name).collect()
}
