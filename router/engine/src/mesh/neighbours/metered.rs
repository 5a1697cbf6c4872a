//! The neighbours of a node whose uplink is metered. Each one costs keep-alives, and each dial as much as half an hour of them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use weft_crypto::PeerName;
use weft_gossip::{LinkState, Neighbours, Node, Time};

/// The number of neighbours: one, and a spare one.
const NEIGHBOURS: usize = 2;

/// Returns the best neighbours: unmetered ones that work already, or else those that most others reach. One that was avoided
/// is replaced only if no other works. The `near` nodes, those in a LAN, do not count: they may depend on this one.
pub(super) fn choose(
    node: &Node,
    us: PeerName,
    before: &Neighbours,
    (avoided, near): (&BTreeMap<PeerName, Time>, &BTreeSet<PeerName>),
    seed: u64,
) -> Neighbours {
    let topology = node.topology();
    let is_direct = |state: LinkState| matches!(state, LinkState::Direct(_));
    let works = |peer: PeerName| topology.link(us, peer).is_some_and(|link| is_direct(link.state));
    let has_any = topology
        .links_of(us)
        .iter()
        .any(|link| is_direct(link.state) && !near.contains(&link.peer));
    let rank = |peer: &PeerName| {
        let links = topology.links_of(*peer).iter().filter(|link| is_direct(link.state)).count();
        let was_tried =
            *before != Neighbours::All && before.contains(peer) || avoided.contains_key(peer);
        let chance =
            BuildHasherDefault::<DefaultHasher>::default().hash_one((seed, peer.as_bytes()));
        (node.is_metered(*peer), !works(*peer), !was_tried, Reverse(links.max(1).ilog2()), chance)
    };
    let is_free = |peer: &PeerName| works(*peer) || !avoided.contains_key(peer);
    let mut ranked: Vec<PeerName> = topology
        .reachable()
        .filter(|peer| !near.contains(peer) && (has_any || is_free(peer)))
        .collect();
    ranked.sort_by_cached_key(rank);
    let is_wanted = |peer: &PeerName| is_free(peer) && (works(*peer) || !node.is_metered(*peer));
    Neighbours::Chosen(ranked.into_iter().take(NEIGHBOURS).filter(is_wanted).collect())
}
