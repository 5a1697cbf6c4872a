//! Finds out how a move can begin, and describes it.

use ipnet::IpNet;
use itertools::Itertools;

use super::checks::{can_leave, fixed_proxies, none_of, outdated_policies, refuse, user_of};
use super::steps::{Migration, Plan};
use crate::Outcome;
use crate::ranges::{self, listed};
use crate::state::{Cluster, Move, Owner, Phase};
use crate::task::{Facts, Network, ports_from};

/// Returns the other network that the nodes have.
pub(super) fn old_network(cluster: &Cluster) -> Outcome<Option<Network>> {
    let mut found = None;
    for (node, facts) in cluster.facts() {
        let Some((file, network)) = &facts.other else { continue };
        let place = format!("{} on {node}", file.display());
        let Some(network) = *network else {
            return refuse(
                format!("{place} belongs to neither Weave Net nor Flannel"),
                "replace that network as docs/howto/move-a-cluster.md says",
            );
        };
        if *found.get_or_insert(network) != network {
            return refuse(
                format!("{place} belongs to {network}, but other nodes have another network"),
                "remove the configuration that is not in use",
            );
        }
        if facts.is_embedded && file.starts_with(&cluster.weft.dirs.conf) {
            return refuse(
                "Weft is installed in the directories that k3s uses only for its own Flannel",
                "leave cniBinDir and cniConfDir at their defaults",
            );
        }
    }
    Ok(found)
}

/// Checks everything, and returns the move.
pub(super) fn new_move(cluster: &Cluster, network: Network, wanted: &Migration) -> Outcome<Move> {
    if !cluster.unselected.is_empty()
        || !cluster.weft.is_stopped && cluster.weft.desired < cluster.nodes.len()
    {
        return refuse(
            "the DaemonSet weft does not run on all nodes",
            "correct its nodeSelector and tolerations",
        );
    }
    if !cluster.setting("trusted-subnets").is_empty() {
        return refuse(
            "trusted-subnets does not work beside the old network",
            "set it after the move",
        );
    }
    let proxy = cluster.proxy.clone().unwrap_or_default();
    if proxy.has_other_mode {
        return refuse(
            "kube-proxy would not recognise Weft's Pods",
            "set detectLocalMode to ClusterCIDR in its ConfigMap, and restart it",
        );
    }
    let told =
        cluster.facts().flat_map(|(_, facts)| facts.old_ranges.clone()).sorted().dedup().collect();
    let sources = [&wanted.old_range, &told, &proxy.ranges, &cluster.pod_ranges];
    let Some(old) =
        sources.into_iter().find(|old| !old.is_empty()).filter(|old| ranges::ipv4(old).is_some())
    else {
        return refuse("the IPv4 range of the old network is unknown", "give it with --old-range");
    };
    let range = choose_range(cluster, old, &wanted.range)?;
    let is_far =
        ranges::around(&[&old[..], &range].concat()).iter().any(|wide| wide.prefix_len() < 8);
    if is_far
        && !wanted.force
        && !cluster.policies.is_empty()
        && !fixed_proxies(cluster, &range).is_empty()
    {
        return refuse(
            format!(
                "kube-proxy takes one range, and no private one covers {} and {}",
                listed(old),
                listed(&range)
            ),
            "choose a range near the old one, or add --force",
        );
    }
    check_workloads(cluster, old, &range, wanted.force)?;
    let (port, status) = choose_ports(cluster)?;
    Ok(Move {
        network,
        old: listed(old),
        range: listed(&range),
        port: port.to_string(),
        status,
        former_range: cluster.setting("ipalloc-range"),
        former_port: cluster.setting("port"),
        former_status: cluster.setting("status-addr"),
        proxy_range: listed(&proxy.ranges),
        phase: Phase::Beside,
    })
}

fn choose_range(cluster: &Cluster, old: &[IpNet], given: &[IpNet]) -> Outcome<Vec<IpNet>> {
    let user = |range: &[IpNet]| {
        let old = old.iter().find(|old| ranges::overlap(range, old));
        old.map(|old| format!("{old} of the old network"))
            .or_else(|| user_of(cluster, range, |_| true))
    };
    let running = cluster.mesh_ranges();
    if !running.is_empty() && !given.is_empty() && running != given {
        return refuse(
            format!("Weft already runs with the range {}", listed(&running)),
            "leave out --range",
        );
    }
    let configured = ranges::parse(&cluster.setting("ipalloc-range"));
    // The flag of kube-proxy cannot be empty, so it must cover both ranges, and as little else as possible.
    let near = ranges::ipv4(old)
        .filter(|_| cluster.proxy.is_none())
        .into_iter()
        .flat_map(|old| ranges::neighbours(*old));
    let free = std::iter::once(configured)
        .chain(near.chain(weft_config::spare_ranges()).map(|range| vec![range]));
    let mut all = [running.clone(), given.to_vec()]
        .into_iter()
        .chain(free.filter(|range| user(range).is_none()));
    let Some(mut range) = all.find(|range| !range.is_empty()) else {
        return refuse("no range in 10.0.0.0/8 is free on all nodes", "give one with --range");
    };
    if ranges::ipv4(&range).is_none() {
        return refuse(
            format!("{} has no IPv4 range", listed(&range)),
            "give one such as --range 10.64.0.0/12",
        );
    }
    if ranges::ipv6(old).is_some() && ranges::ipv6(&range).is_none() {
        if !running.is_empty() {
            return refuse(
                "the Pods have IPv6, but Weft already runs without it",
                "uninstall Weft, and install it again",
            );
        }
        range.extend(unique_local(&cluster.weft.uid));
    }
    match user(&range) {
        Some(user) => refuse(
            format!("the range {} overlaps {user}", listed(&range)),
            "give a free one with --range",
        ),
        None => Ok(range),
    }
}

/// Returns an IPv6 range of RFC 4193. The end of a UID is random, and the same in each run.
fn unique_local(uid: &str) -> Option<IpNet> {
    let digits = uid.rsplit('-').next()?;
    format!("fd{}:{}:{}::/48", digits.get(..2)?, digits.get(2..6)?, digits.get(6..10)?).parse().ok()
}

/// Returns the settings `port` and `status-addr`.
fn choose_ports(cluster: &Cluster) -> Outcome<(u16, String)> {
    let ((udp, host, tcp), status) = (cluster.ports(), cluster.setting("status-addr"));
    if !cluster.mesh_ranges().is_empty() {
        return Ok((udp, status));
    }
    let free = |first, used: fn(&Facts) -> &Vec<u16>| {
        let found = ports_from(first)
            .find(|port| cluster.facts().all(|(_, facts)| !used(facts).contains(port)));
        found.map_or_else(
            || refuse(format!("port {first} is in use"), "set another port or status-addr"),
            Ok,
        )
    };
    let other = free(tcp, |facts| &facts.tcp)?;
    let status = if other == tcp || status == "off" { status } else { format!("{host}:{other}") };
    Ok((free(udp, |facts| &facts.udp)?, status))
}

fn check_workloads(cluster: &Cluster, old: &[IpNet], new: &[IpNet], force: bool) -> Outcome {
    can_leave(cluster, old, force)?;
    let both = [old, new].concat();
    let strays = cluster.pods.iter().filter(|pod| !pod.addresses.is_empty() && !pod.is_in(&both));
    none_of(
        strays,
        &format!("these Pods have no address in {}", listed(old)),
        "give the range of the old network with --old-range",
    )?;
    let protected = cluster.pods_in(old).into_iter().filter(|pod| pod.is_protected);
    none_of(
        protected,
        "a disruption budget forbids the eviction of these Pods",
        "add a replica, or relax the budget",
    )?;
    if force || cluster.policies.is_empty() {
        return Ok(());
    }
    let cause = format!(
        "an ipBlock in these NetworkPolicies treats {} and {} differently",
        listed(old),
        listed(new)
    );
    none_of(
        outdated_policies(cluster, old, new),
        &cause,
        "add the other range there, or add --force",
    )?;
    none_of(
        fixed_proxies(cluster, &both),
        "kube-proxy would hide the addresses of Pods from the NetworkPolicies on these nodes",
        &format!(
            "restart it with --cluster-cidr={} (on k3s: kube-proxy-arg), or add --force",
            listed(&ranges::around(&both))
        ),
    )
}

pub(super) fn describe(plan: &mut Plan, cluster: &Cluster, moving: &Move, wanted: &Migration) {
    let Move { network, old, range, port, .. } = moving;
    let pods = cluster.pods_in(&ranges::parse(old));
    let is_embedded = cluster.facts().any(|(_, facts)| facts.is_embedded);
    plan.describe(format!(
        "The cluster has {network} in {old}, with {} Pods on {} nodes.",
        pods.len(),
        cluster.nodes.len()
    ));
    plan.describe(format!("1. Weft starts beside it, with the range {range} and UDP port {port}. That port must be open between the nodes."));
    if !moving.proxy_range.is_empty() {
        plan.describe(
            "   kube-proxy restarts without its clusterCIDR, and gets the new range at the end.",
        );
    }
    let wide = listed(&ranges::around(&ranges::parse(&format!("{old},{range}"))));
    let fate = format!(
        "Services hide the addresses of new Pods until kube-proxy has --cluster-cidr={wide} on"
    );
    plan.list(&fate, fixed_proxies(cluster, &ranges::parse(range)));
    let unknown =
        cluster.facts().filter(|(_, facts)| cluster.proxy.is_none() && facts.proxy.is_none());
    plan.list(
        &format!("If kube-proxy has --cluster-cidr, set that to {wide} first. It does not tell on"),
        unknown.map(|(name, _)| name),
    );
    if *network == Network::Flannel {
        plan.list(
            "These NetworkPolicies, which Flannel alone ignores, hold for all Pods",
            cluster.policies.iter().map(|(name, _)| name),
        );
    }
    plan.describe("2. One node after the other is switched, and its Pods are evicted: one of each controller at a time.");
    let of = |owner| pods.iter().filter(move |pod| pod.owner == owner);
    plan.list("These lose their emptyDir", pods.iter().filter(|pod| pod.has_empty_dir));
    let fate = if wanted.force {
        "These are evicted, which their Jobs count as a failure"
    } else {
        "These belong to Jobs, and are waited for"
    };
    plan.list(fate, of(Owner::Job));
    plan.list("These are deleted for good", of(Owner::Nobody));
    plan.describe(format!("3. {network} is removed from the nodes."));
    if is_embedded {
        plan.describe("   Before that, the command stops until you have turned it off in k3s.");
    }
    plan.list(
        "These DaemonSets are deleted",
        cluster.old_daemons.iter().filter(|(of, _)| of == network).map(|(_, name)| name),
    );
    plan.list("This run leaves out step 3, and moves only", &wanted.nodes);
    plan.describe("Until step 3, you can interrupt this command, run it again to continue, or go back with --undo.");
}
