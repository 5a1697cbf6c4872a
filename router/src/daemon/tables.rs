//! Creates the data plane's forwarding tables from the engine's state. The engine's simulator compiles this file too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::IpNet;
use weft_crypto::PeerName;
use weft_dataplane::{
    Arrivals, ECN_BITS, Expected, Gateways, Hop, NetworksSpec, Outer, PathSize, PeerPath, PeerSlot,
    RangeHop, RxSession, Tables, TablesSpec,
};
use weft_engine::{Engine, TablePlan};
use weft_forwarding::PeerGroups;

use super::links::{ControlLinks, Link};

/// Creates the forwarding tables. Packets to nodes without a tested path wait in the data plane if the node is reachable
/// at all. Otherwise they are dropped and counted.
pub(super) fn build(
    us: PeerName,
    ranges: &[IpNet],
    engine: &Engine,
    links: &ControlLinks,
    arrivals: &Arc<Arrivals>,
) -> Tables {
    let mut slots: BTreeMap<PeerName, PeerSlot> = BTreeMap::new();
    let mut groups = BTreeMap::new();
    let mut confined = BTreeSet::new();
    let mut peers = Vec::new();
    let mut sessions = Vec::new();
    let mut tunnels = Vec::new();
    let TablePlan {
        links: planned,
        routes,
        awaited,
        forwarding,
        returns,
        local,
        narrow,
        gateways,
        relays,
        uplinks,
        is_metered,
    } = engine.table_plan();
    for (name, link) in planned {
        let Some(Link { epochs, tunnel, size_used, traffic, .. }) = links.get(link.id) else {
            continue;
        };
        tunnels.push((name, tunnel.clone()));
        // Without a path, this node can still receive packets from the peer.
        if let Some((path, limit, known)) = link.path {
            slots.insert(name, PeerSlot(peers.len()));
            groups.insert(PeerSlot(peers.len()), link.groups);
            confined.extend((!link.outside_sources).then_some(PeerSlot(peers.len())));
            let size = PathSize { limit, known, used: size_used.clone() };
            let (sealer, traffic) = (epochs.sealer().clone(), traffic.clone());
            // A peer that would discard a mark of congestion must not attract any (RFC 6040, section 4.3).
            let ecn = if link.knows_ecn { ECN_BITS } else { 0 };
            let copied_bits = ecn | if engine.copies_dscp() { !ECN_BITS } else { 0 };
            let outer = Outer {
                copied_bits,
                is_compact: link.reads_compact,
                uses_uplink: link.uses_uplink,
                loses_batches: link.loses_batches,
                avoided: link.avoided,
            };
            peers.push(PeerPath { name, sealer, path, size, traffic, outer });
        }
        for (receiver, opener) in epochs.openers() {
            sessions.push(RxSession { receiver, opener: opener.clone(), peer: name });
        }
    }
    let unlinked = awaited.iter().filter(|(peer, _)| !slots.contains_key(peer));
    let awaited_groups = unlinked.flat_map(|(peer, groups)| match groups {
        PeerGroups::Joined(groups) => groups.iter().map(|group| (*group, *peer)).collect(),
        PeerGroups::NoPods | PeerGroups::All => Vec::new(),
    });
    let awaited_groups = awaited_groups.collect();
    let awaited: Vec<PeerName> = awaited.into_keys().collect();
    let hop = |owner: PeerName| match (awaited.binary_search(&owner), slots.get(&owner)) {
        _ if owner == us => Hop::Local,
        (Ok(place), _) => Hop::Awaited(place),
        (Err(_), Some(slot)) => Hop::Peer(*slot),
        (Err(_), None) => Hop::Unreachable,
    };
    let routes = routes
        .into_iter()
        .map(|route| RangeHop { start: route.start, end: route.end, to: hop(route.owner) })
        .collect();
    let group = |group: &weft_engine::Gateways| Gateways {
        hops: group.chosen.iter().copied().map(hop).collect(),
        senders: group.all.iter().filter_map(|node| slots.get(node).copied()).collect(),
        expected: group
            .expected
            .iter()
            .map(|&(node, keeps_udp)| Expected { node, hop: hop(node), keeps_udp })
            .collect(),
        is_shared: group.all.contains(&us),
    };
    let networks = NetworksSpec {
        gateways: forwarding.gateways.iter().map(group).collect(),
        routed: forwarding.routed.iter().map(|(prefix, place)| (*prefix, *place)).collect(),
        adjacent: forwarding.adjacent,
        exit_elsewhere: forwarding.exit_elsewhere,
        served: forwarding.served,
        remote_exit_users: forwarding.remote_exit_users,
        returns,
        arrivals: arrivals.clone(),
    };
    Tables::new(TablesSpec {
        routes,
        networks,
        peers,
        awaited,
        awaited_groups,
        groups,
        sessions,
        confined,
        local,
        mtu: Some(engine.mtu()),
        narrow,
        ranges: ranges.to_vec(),
        gateways,
        us: Some(us),
        relays: relays.into_iter().collect(),
        tunnels,
        uplinks,
        is_metered,
    })
}
