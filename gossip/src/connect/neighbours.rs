//! The choice of the nodes with which a node exchanges gossip.
//!
//! In a small mesh, these are all others. In a large one, the work for each change would grow with the square of the
//! number of nodes. So each node chooses a few others at random, and accepts those that chose it. Such a random graph is
//! connected, and stays so if a third of the nodes fail at once. Any two nodes are only a few links apart.
//!
//! A node ranks the others by a hash with a seed that only it knows. The choice therefore changes little when nodes come
//! and go, and an attacker cannot create an identity that a certain node will choose.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
};

use weft_crypto::PeerName;

/// The number of nodes up to which all are connected to each other.
pub const FULL_MESH: usize = 30;

/// The number of nodes below which a large mesh becomes a full one again. Nodes that come and go at the boundary must
/// not cause hundreds of new connections each time.
const FULL_AGAIN: usize = 25;

/// The number of nodes among which a node looks for neighbours. If it can reach none of them, it is behind a firewall,
/// and must not try the whole mesh again and again.
const MAX_TRIED: usize = 30;

/// The nodes with which a node wants to exchange gossip.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Neighbours {
    /// All nodes.
    #[default]
    All,
    /// These nodes.
    Chosen(BTreeSet<PeerName>),
}

impl Neighbours {
    /// Returns whether this node wants to exchange gossip with `peer`.
    pub fn contains(&self, peer: &PeerName) -> bool {
        match self {
            Self::All => true,
            Self::Chosen(chosen) => chosen.contains(peer),
        }
    }

    /// Updates the choice. `others` are the reachable nodes without this one. Those in `avoided` are chosen only if the
    /// mesh is small. `limit` is the maximum number of connections of a node.
    pub fn update(
        &mut self,
        others: impl IntoIterator<Item = PeerName>,
        avoided: impl Fn(&PeerName) -> bool,
        limit: usize,
        seed: u64,
    ) {
        let rank = |peer: PeerName| {
            let mut hasher = DefaultHasher::new();
            (seed, peer.as_bytes()).hash(&mut hasher);
            (hasher.finish(), peer)
        };
        let mut ranked: Vec<(u64, PeerName)> = others.into_iter().map(rank).collect();
        let full = if *self == Self::All { FULL_MESH } else { FULL_AGAIN };
        if ranked.len() < full && ranked.len() <= limit {
            *self = Self::All;
            return;
        }
        let count = chosen_count(ranked.len() + 1, limit);
        if ranked.len() > MAX_TRIED {
            ranked.select_nth_unstable(MAX_TRIED);
            ranked.truncate(MAX_TRIED);
        }
        ranked.sort_unstable();
        let candidates = ranked.into_iter().map(|(_, peer)| peer).filter(|peer| !avoided(peer));
        *self = Self::Chosen(candidates.take(count).collect());
    }
}

/// Returns the number of neighbours that each node chooses. About as many others choose it, so it has `log2(nodes) + 5`
/// in total. They take two thirds of its connections at most. The rest is for Pods that talk.
fn chosen_count(nodes: usize, limit: usize) -> usize {
    let logarithm = usize::try_from(nodes.max(1).ilog2()).unwrap_or(0) + 1;
    (logarithm + 5).div_ceil(2).min(limit / 3).max(2)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::topology::reachable;

    fn names(count: u16) -> BTreeSet<PeerName> {
        let name = |n: u16| {
            let mut bytes = [7; 32];
            bytes[..2].copy_from_slice(&n.to_le_bytes());
            PeerName::from_bytes(bytes)
        };
        (0..count).map(name).collect()
    }

    /// Returns the links of a mesh in which each node has chosen its neighbours.
    fn links(
        nodes: &BTreeSet<PeerName>,
        limit: usize,
        run: u64,
    ) -> BTreeMap<PeerName, BTreeSet<PeerName>> {
        let mut links: BTreeMap<PeerName, BTreeSet<PeerName>> = BTreeMap::new();
        for (seed, node) in (run << 32..).zip(nodes) {
            let mut others = nodes.clone();
            others.remove(node);
            let mut neighbours = Neighbours::default();
            neighbours.update(others.clone(), |_| false, limit, seed);
            for peer in others.iter().filter(|peer| neighbours.contains(peer)) {
                links.entry(*node).or_default().insert(*peer);
                links.entry(*peer).or_default().insert(*node);
            }
        }
        links
    }

    #[test]
    fn random_neighbours_connect_all_nodes_even_if_a_third_fails() {
        for (count, limit, dead) in [(31, 200, 3), (100, 200, 3), (1000, 200, 3), (30, 6, 0)] {
            for run in 0..20 {
                let nodes = names(count);
                let mut links = links(&nodes, limit, run);
                let degrees = links.values().map(BTreeSet::len);
                assert!(degrees.max() <= Some(30), "{count}");
                let is_dead = |at: usize| dead > 0 && at % dead == 1;
                let failed: Vec<_> =
                    nodes.iter().enumerate().filter(|(at, _)| is_dead(*at)).collect();
                for (_, node) in &failed {
                    links.remove(node);
                }
                let first = *nodes.first().unwrap();
                let alive = nodes.len() - failed.len();
                assert_eq!(reachable(first, &links).len(), alive, "{count} nodes, run {run}");
            }
        }
    }

    #[test]
    fn small_mesh_is_complete_and_the_boundary_is_not_crossed_often() {
        let mut neighbours = Neighbours::default();
        let mut update = |others, limit| {
            neighbours.update(names(others), |_| false, limit, 1);
            neighbours == Neighbours::All
        };
        let sizes = [5, 29, 30, 29, 25, 24, 29, 30].map(|others| update(others, 200));
        assert_eq!(sizes, [true, true, false, false, false, true, true, false]);
        assert!(!update(20, 19), "each node has too few connections for all");
    }

    #[test]
    fn one_new_node_changes_few_neighbours() {
        let (before, mut after) = (names(500), names(501));
        after.remove(names(1).first().unwrap());
        let [mut one, mut two] = [Neighbours::default(), Neighbours::default()];
        one.update(before, |_| false, 200, 9);
        two.update(after, |_| false, 200, 9);
        let (Neighbours::Chosen(one), Neighbours::Chosen(two)) = (one, two) else { panic!() };
        assert_eq!(one.len(), 7);
        assert!(one.intersection(&two).count() >= 5);
    }
}
