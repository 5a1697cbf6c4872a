//! Creates the data plane's forwarding tables from the engine's state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::IpNet;
use weft_crypto::PeerName;
use weft_dataplane::{
    Arrivals, ECN_BITS, Gateways, Hop, NetworksSpec, Outer, PathSize, PeerPath, PeerSlot, Route,
    RxSession, Tables, TablesSpec,
};
use weft_engine::Engine;
use weft_path::PeerGroups;

use super::links::ControlLinks;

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
    // While Pods with revoked addresses are still connected, no packet may go to or come from a peer.
    for (name, link) in engine.mesh.links().filter(|_| !engine.pods.has_pods_to_disconnect()) {
        let Some(epochs) = links.epochs(link.id) else { continue };
        tunnels.extend(links.tunnel(link.id).map(|tunnel| (name, tunnel.clone())));
        // Without a path, this node can still receive packets from the peer.
        if let Some((path, limit)) = engine.mesh.paths().selected(name) {
            slots.insert(name, PeerSlot(peers.len()));
            groups.insert(PeerSlot(peers.len()), engine.mesh.groups_of(name));
            confined.extend((!link.outside_sources).then_some(PeerSlot(peers.len())));
            let used = links.size_used(link.id).cloned().unwrap_or_default();
            let size = PathSize { limit: limit.bytes, known: limit.known, used };
            let (path, sealer) = (path.clone(), epochs.sealer().clone());
            let traffic = links.traffic(link.id).cloned().unwrap_or_default();
            // A peer that would discard a mark of congestion must not attract any (RFC 6040, section 4.3).
            let ecn = if link.settings.knows_uplinks { ECN_BITS } else { 0 };
            let copied_bits = ecn | if engine.copies_dscp() { !ECN_BITS } else { 0 };
            let outer = Outer { copied_bits, uses_uplink: engine.mesh.uses_uplink(name) };
            peers.push(PeerPath { name, sealer, path, size, traffic, outer });
        }
        for (receiver, opener) in epochs.openers() {
            sessions.push(RxSession { receiver, opener: opener.clone(), peer: name });
        }
    }
    let routes = engine.routes();
    // While Pods must be disconnected, nothing is held back for peers either.
    let may_hold = !engine.pods.has_pods_to_disconnect();
    let (forwarding, state) = (engine.networks.forwarding(), engine.networks.state());
    let gateways = forwarding.gateways.iter().flat_map(|group| group.chosen.iter().copied());
    let owners: BTreeSet<PeerName> =
        routes.iter().map(|route| route.owner).chain(gateways).collect();
    let is_awaited = |owner: &PeerName| may_hold && *owner != us && engine.mesh.is_awaited(*owner);
    let awaited: Vec<PeerName> = owners.into_iter().filter(is_awaited).collect();
    let hop = |owner: PeerName| match (awaited.binary_search(&owner), slots.get(&owner)) {
        _ if owner == us => Hop::Local,
        (Ok(place), _) => Hop::Awaited(place),
        (Err(_), Some(slot)) => Hop::Peer(*slot),
        (Err(_), None) => Hop::Unreachable,
    };
    let routes = routes
        .into_iter()
        .map(|route| Route { start: route.start, end: route.end, to: hop(route.owner) })
        .collect();
    let group = |group: &weft_engine::Gateways| Gateways {
        hops: group.chosen.iter().copied().map(hop).collect(),
        senders: group.all.iter().filter_map(|node| slots.get(node).copied()).collect(),
        is_shared: group.all.contains(&us),
    };
    let networks = NetworksSpec {
        gateways: forwarding.gateways.iter().map(group).collect(),
        routed: forwarding.routed.iter().map(|(prefix, place)| (*prefix, *place)).collect(),
        adjacent: forwarding.adjacent.clone(),
        leaving: forwarding.leaving.clone(),
        served: forwarding.served.clone(),
        visitors: state.visitors.clone(),
        returns: state.returns.clone(),
        arrivals: arrivals.clone(),
    };
    let unlinked = awaited.iter().filter(|peer| !slots.contains_key(peer));
    let awaited_groups = unlinked.flat_map(|peer| match engine.mesh.groups_of(*peer) {
        PeerGroups::Joined(groups) => groups.into_iter().map(|group| (group, *peer)).collect(),
        PeerGroups::NoPods | PeerGroups::All => Vec::new(),
    });
    let awaited_groups = awaited_groups.collect();
    Tables::new(TablesSpec {
        routes,
        networks,
        peers,
        awaited,
        awaited_groups,
        groups,
        sessions,
        confined,
        local: engine.local_addresses(),
        mtu: Some(engine.mtu()),
        narrow: engine.pods.narrow_addresses(),
        ranges: ranges.to_vec(),
        gateways: engine.gateways(),
        us: Some(us),
        relays: engine.mesh.paths().relays().collect(),
        tunnels,
        uplinks: engine.mesh.network().uplinks.clone(),
        is_metered: engine.mesh.is_metered(),
    })
}
