//! The invariants that must hold after every event.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use ipnet::IpNet;
use weft_crypto::PeerName;
use weft_gossip::{
    ipam::{RingId, RingRoute},
    limits,
};

use crate::host::{DaemonState, SimulatedHost};

/// The maximum length of all records on a host: those of the captured host, and room for those of all others.
const MOST_STORED: usize = limits::MAX_ORIGIN_BYTES + (1 << 20);

/// The facts about a history that the checks depend on.
pub(crate) struct HistoryFacts<'a> {
    /// Whether any node was removed.
    pub(crate) removed: bool,
    /// Whether two rings were founded.
    pub(crate) has_two_rings: bool,
    /// Whether one host is captured. Then no other host may lose anything, whatever was removed.
    pub(crate) captured: bool,
    /// The ranges that the captured host ever owned. It may grant them twice, so for a moment they may have two owners.
    pub(crate) tainted: &'a BTreeSet<(u128, u128)>,
    /// The addresses that were in use in two rings at once.
    pub(crate) clashed: &'a mut BTreeSet<IpAddr>,
}

/// Checks that no address is in use by two Pods, including those on hosts without a running daemon. Once a node was
/// `removed`, this applies only to hosts that have the same records. Addresses that are in use in two rings, or were
/// carried over, are stored in `clashed` instead.
pub(crate) fn unique(
    hosts: &[SimulatedHost],
    removed: bool,
    has_two_rings: bool,
    tainted: &BTreeSet<(u128, u128)>,
    clashed: &mut BTreeSet<IpAddr>,
) -> Result<(), String> {
    let mut used: BTreeMap<IpAddr, Vec<(usize, &str)>> = BTreeMap::new();
    for (index, host) in hosts.iter().enumerate().filter(|(_, host)| !host.captured) {
        for (key, addresses) in &host.pods {
            for &address in addresses {
                let users = used.entry(address).or_default();
                for &(other, other_key) in &*users {
                    if has_two_rings
                        && hosts.get(other).is_some_and(|it| may_share(host, it, address))
                    {
                        clashed.insert(address);
                        continue;
                    }
                    let why = match hosts.get(other) {
                        Some(_) if !removed && !contains(tainted, number(address)) => {
                            "and no node was removed"
                        }
                        Some(peer) if index == other || have_same_records(host, peer) => {
                            "which have the same records"
                        }
                        Some(_) | None => continue,
                    };
                    return Err(format!(
                        "{address} is in use by {key} on h{index} and by {other_key} on h{other}, {why}"
                    ));
                }
                users.push((index, key));
            }
        }
    }
    Ok(())
}

/// Returns whether two hosts may use the same address: they are in different rings, or one of them carried the address
/// over.
fn may_share(one: &SimulatedHost, other: &SimulatedHost, address: IpAddr) -> bool {
    let (Some(a), Some(b)) = (one.holdings(), other.holdings()) else { return false };
    a.ring != b.ring || a.carried.contains(&address) || b.carried.contains(&address)
}

fn state(host: &SimulatedHost) -> Option<&DaemonState> {
    host.daemon.as_ref().and(host.state.as_ref())
}

fn have_same_records(one: &SimulatedHost, other: &SimulatedHost) -> bool {
    let (Some(a), Some(b)) = (state(one), state(other)) else { return false };
    a.records == b.records
}

/// Checks that the daemon of `host` still knows all Pods to which it assigned addresses.
pub(crate) fn promises(index: usize, host: &SimulatedHost) -> Result<(), String> {
    let Some(daemon) = &host.daemon else { return Ok(()) };
    let known: BTreeMap<&str, Vec<IpAddr>> = daemon
        .node
        .allocations()
        .map(|(key, nets)| (key, nets.iter().map(|net| net.addr()).collect()))
        .collect();
    for (key, addresses) in &host.pods {
        if known.get(key.as_str()) != Some(addresses) {
            return Err(format!(
                "h{index} promised {addresses:?} to {key} and knows of {:?}",
                known.get(key.as_str())
            ));
        }
    }
    Ok(())
}

/// Checks that no address of one ring has two owners, including hosts without a running daemon. Once a node was
/// `removed`, this applies only to hosts that have the same records.
pub(crate) fn owners(
    hosts: &[SimulatedHost],
    removed: bool,
    tainted: &BTreeSet<(u128, u128)>,
) -> Result<(), String> {
    let mut owned: Vec<(RingId, u128, u128, usize)> = Vec::new();
    for (index, host) in hosts.iter().enumerate().filter(|(_, host)| !host.captured) {
        let Some((ring, holdings)) = host.holdings().and_then(|it| Some((it.ring?, it))) else {
            continue;
        };
        let ranges = holdings.owned.iter();
        owned.extend(ranges.map(|range| (ring, number(range.start), number(range.end), index)));
    }
    owned.sort_unstable();
    for pair in owned.windows(2) {
        let [(ring, _, end, a), (other, start, _, b)] = pair else { continue };
        let both = hosts.get(*a).zip(hosts.get(*b));
        let agree = || both.is_some_and(|(a, b)| have_same_records(a, b));
        let may_differ = removed || contains(tainted, *start);
        if ring == other && end >= start && (!may_differ || agree()) {
            return Err(format!("h{a} and h{b} own {start:x}"));
        }
    }
    Ok(())
}

/// Checks that the ring of one node covers the address space once.
pub(crate) fn view(index: usize, hosts: &[SimulatedHost]) -> Result<(), String> {
    let Some(host) = hosts.get(index) else { return Ok(()) };
    let (Some(daemon), Some(mine)) = (&host.daemon, &host.state) else { return Ok(()) };
    let routes = daemon.node.routes();
    let covered = disjoint(&routes, &host.ranges).map_err(|why| format!("h{index}: {why}"))?;
    if mine.holdings.ring.is_some() && covered != size(&host.ranges) {
        return Err(format!("the ring of h{index} covers {covered} addresses"));
    }
    Ok(())
}

/// Checks that the routes are sorted, disjoint and inside the address space. Returns the number of addresses that they
/// cover.
pub(crate) fn disjoint(routes: &[RingRoute], ranges: &[IpNet]) -> Result<u128, String> {
    let mut sum = 0;
    let mut last = None;
    for route in routes {
        let (start, end) = (number(route.start), number(route.end));
        let inside = |net: &IpNet| number(net.network()) <= start && end <= number(net.broadcast());
        let follows = last.is_none_or(|last| last < start);
        if start > end || !follows || !ranges.iter().any(inside) {
            return Err(format!(
                "{} to {} is routed twice or outside the address space",
                route.start, route.end
            ));
        }
        last = Some(end);
        sum += end - start + 1;
    }
    Ok(sum)
}

/// Checks that a host routes the addresses of all Pods on hosts with the same records to these hosts. As long as a host is
/// being removed, its last grants do not count everywhere.
fn routes(index: usize, hosts: &[SimulatedHost]) -> Result<(), String> {
    let Some(host) = hosts.get(index) else { return Ok(()) };
    let (Some(daemon), Some(mine)) = (&host.daemon, state(host)) else { return Ok(()) };
    let removals = daemon.node.removals();
    let is_being_removed =
        |name| removals.iter().any(|removal| removal.name == name && removal.waits_for.is_some());
    let attacker = hosts.iter().find(|host| host.captured).map(SimulatedHost::name);
    for (other, peer) in hosts.iter().enumerate().filter(|(_, peer)| !peer.captured) {
        let Some(theirs) = state(peer) else { continue };
        if mine.holdings.ring != theirs.holdings.ring {
            continue;
        }
        let differ = |name: &&PeerName| mine.records.get(*name) != theirs.records.get(*name);
        let mut names = theirs.records.keys().chain(mine.records.keys());
        if names.any(|name| differ(&name)) {
            continue;
        }
        for address in peer.pods.values().flatten() {
            let owner = daemon.node.owner_of(*address);
            if owner != Some(peer.name()) && !owner.is_some_and(is_being_removed) {
                let whose = if owner == attacker { "the captured host" } else { "another host" };
                return Err(format!("h{index} sends packets for {address} of h{other} to {whose}"));
            }
        }
    }
    Ok(())
}

/// Checks that the records on a host stay within their limit, whatever the captured host sends.
fn bounded(index: usize, host: &SimulatedHost) -> Result<(), String> {
    let stored = host.daemon.as_ref().map_or(0, |daemon| daemon.node.stored_bytes());
    if stored > MOST_STORED {
        return Err(format!("h{index} stores {stored} bytes of records"));
    }
    Ok(())
}

/// Returns the number of addresses in the address space.
pub(crate) fn size(ranges: &[IpNet]) -> u128 {
    ranges.iter().map(|net| number(net.broadcast()) - number(net.network()) + 1).sum()
}

/// Returns whether one of these ranges contains an address.
pub(crate) fn contains(ranges: &BTreeSet<(u128, u128)>, number: u128) -> bool {
    ranges.iter().any(|(start, end)| *start <= number && number <= *end)
}

pub(crate) fn number(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().to_bits(),
        IpAddr::V6(ip) => ip.to_bits(),
    }
}

/// Checks everything that an event can violate on the `changed` hosts, and updates the facts about the history.
pub(crate) fn all(
    hosts: &mut [SimulatedHost],
    changed: &BTreeSet<usize>,
    facts: HistoryFacts<'_>,
) -> Result<(), String> {
    let HistoryFacts { removed, has_two_rings, captured, tainted, clashed } = facts;
    let removed = removed && !captured;
    for index in changed {
        if let Some(host) = hosts.get_mut(*index) {
            host.update_state();
        }
    }
    let hosts = &*hosts;
    unique(hosts, removed, has_two_rings, tainted, clashed)?;
    owners(hosts, removed, tainted)?;
    for index in changed {
        if let Some(host) = hosts.get(*index).filter(|host| !host.captured) {
            if captured {
                routes(*index, hosts)?;
                bounded(*index, host)?;
            }
            promises(*index, host)?;
            view(*index, hosts)?;
        }
    }
    Ok(())
}
