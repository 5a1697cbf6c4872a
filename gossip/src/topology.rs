//! The graph of the links that nodes report: which nodes are reachable, and at which addresses.
//!
//! A link counts if both ends report it, and neither as dead. The reachable nodes form a tree of such links, with this
//! node as its root. A lost link matters only if it is in the tree, and then only to the nodes below it. So the work for
//! a change does not grow with the mesh.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::SocketAddr,
    sync::Arc,
};

use weft_crypto::PeerName;

use crate::{
    LinkState, LinkView,
    limits::{HUB_LINKS, MAX_CANDIDATES},
    membership::is_dialable,
};

/// The links that all nodes report, and the nodes that are reachable over them.
#[derive(Debug)]
pub struct Topology {
    us: PeerName,
    /// This node, and all others that report any link.
    nodes: BTreeMap<PeerName, Vertex>,
    /// The nodes whose reachability differs from that at the last [`Self::take_changed`].
    changed: BTreeSet<PeerName>,
    generation: u64,
}

#[derive(Debug, Default)]
struct Vertex {
    /// The reported links, sorted by peer.
    links: Arc<Vec<LinkView>>,
    /// The node's depth in the tree, and its parent; `None` if it is not reachable.
    place: Option<(u32, PeerName)>,
}

impl Vertex {
    fn link_to(&self, peer: PeerName) -> Option<&LinkView> {
        self.links.get(self.links.binary_search_by(|link| link.peer.cmp(&peer)).ok()?)
    }

    fn reaches(&self, peer: PeerName) -> bool {
        self.link_to(peer).is_some_and(|link| link.state != LinkState::Dead)
    }

    /// Returns the peers whose links this node does not report as dead.
    fn live(&self) -> impl Iterator<Item = PeerName> {
        self.links.iter().filter(|link| link.state != LinkState::Dead).map(|link| link.peer)
    }
}

impl Topology {
    /// Creates the view of the node `us`, without any link.
    pub fn new(us: PeerName) -> Self {
        let root = Vertex { place: Some((0, us)), ..Vertex::default() };
        Self { us, nodes: [(us, root)].into(), changed: BTreeSet::new(), generation: 0 }
    }

    /// Returns a number that changes with any link.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns whether a chain of links leads to a node. That is true for this node itself.
    pub fn is_reachable(&self, node: PeerName) -> bool {
        self.place(node).is_some()
    }

    /// Returns the other reachable nodes, sorted.
    pub fn reachable(&self) -> impl Iterator<Item = PeerName> {
        let reachable = self.nodes.iter().filter(|(_, node)| node.place.is_some());
        reachable.map(|(name, _)| *name).filter(|name| *name != self.us)
    }

    /// Returns this node and all others that report links, sorted, each with its links.
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = (PeerName, &[LinkView])> {
        self.nodes.iter().map(|(name, node)| (*name, node.links.as_slice()))
    }

    /// Returns those of [`Self::nodes`] whose names start with these bytes.
    pub fn names_with(&self, prefix: &[u8]) -> impl Iterator<Item = PeerName> {
        let first = std::array::from_fn(|at| prefix.get(at).copied().unwrap_or(0));
        let names = self.nodes.range(PeerName::from_bytes(first)..).map(|(name, _)| *name);
        names.take_while(|name| name.as_bytes().starts_with(prefix))
    }

    /// Returns the links that a node reports, sorted by peer.
    pub fn links_of(&self, node: PeerName) -> &[LinkView] {
        self.nodes.get(&node).map_or(&[], |node| &node.links)
    }

    /// Returns the link that `from` reports to `to`.
    pub fn link(&self, from: PeerName, to: PeerName) -> Option<&LinkView> {
        self.nodes.get(&from)?.link_to(to)
    }

    /// Returns the address at which each reachable neighbour sees a node. Nodes that it does not name as its neighbours
    /// have no say. Each node uses one UDP port in both directions, so the source of an incoming link can be dialled.
    pub fn sightings(&self, node: PeerName) -> impl Iterator<Item = SocketAddr> {
        let neighbours = self.links_of(node).iter().filter_map(|link| self.nodes.get(&link.peer));
        let links =
            neighbours.filter(|it| it.place.is_some()).filter_map(move |it| it.link_to(node));
        links.map(|link| link.address).filter(is_dialable)
    }

    /// Returns the addresses at which a reachable node can be dialled.
    pub fn addresses_of(&self, node: PeerName) -> BTreeSet<SocketAddr> {
        let mut addresses = BTreeSet::new();
        if self.is_reachable(node) {
            for address in self.sightings(node) {
                if addresses.len() < MAX_CANDIDATES {
                    addresses.insert(address);
                }
            }
        }
        addresses
    }

    /// Returns an address at which a neighbour last saw a node. Neither need be reachable.
    pub fn last_address_of(&self, node: PeerName) -> Option<SocketAddr> {
        let seen = self.links_of(node).iter().filter_map(|link| self.link(link.peer, node));
        seen.map(|link| link.address).find(is_dialable)
    }

    /// Returns the other reachable nodes that their neighbours see at some addresses. It reads all links if an address
    /// has no node.
    pub fn nodes_at(&self, mut addresses: BTreeSet<SocketAddr>) -> BTreeMap<SocketAddr, PeerName> {
        let mut found = BTreeMap::new();
        for (name, node) in self.nodes.iter().filter(|(_, node)| node.place.is_some()) {
            if addresses.is_empty() {
                break;
            }
            for link in node.links.iter() {
                if addresses.contains(&link.address)
                    && link.peer != self.us
                    && self.is_reachable(link.peer)
                    && self.link(link.peer, *name).is_some()
                {
                    addresses.remove(&link.address);
                    found.insert(link.address, link.peer);
                }
            }
        }
        found
    }

    /// Returns whether `count` chains of direct links lead to a peer which share no node. They begin at the neighbours
    /// in `firm`, other than the peer. The search takes short chains first, so it can miss a combination that exists.
    pub fn has_detours(&self, peer: PeerName, count: usize, firm: &BTreeSet<PeerName>) -> bool {
        let mut used = BTreeSet::from([self.us]);
        (0..count).all(|_| {
            let first = firm.difference(&used).copied().filter(|node| *node != peer).collect();
            let is_usable = |link: &LinkView| {
                matches!(link.state, LinkState::Direct(_)) && !used.contains(&link.peer)
            };
            let chain = self.shortest_chain(first, peer, is_usable);
            used.extend(chain.iter().flatten().filter(|node| **node != peer));
            chain.is_some()
        })
    }

    /// Returns the first node on a shortest way to the reachable node with the lowest name, unless that is this node. The
    /// choices of all nodes together form a tree. It avoids hubs if it can, because they are busy with newcomers.
    pub(crate) fn towards_lowest(&self) -> Option<PeerName> {
        let root = self.reachable().next().filter(|lowest| *lowest < self.us)?;
        let is_live = |link: &LinkView| link.state != LinkState::Dead;
        let avoids_hub =
            |link: &LinkView| is_live(link) && self.links_of(link.peer).len() < HUB_LINKS;
        let chain = self.shortest_chain(vec![self.us], root, avoids_hub);
        chain.or_else(|| self.shortest_chain(vec![self.us], root, is_live))?.get(1).copied()
    }

    /// Returns the nodes on a shortest chain of usable links from one of `first` to another node. The search begins at
    /// both ends. In a mesh, the two parts meet long before they have seen all nodes.
    fn shortest_chain(
        &self,
        first: Vec<PeerName>,
        last: PeerName,
        is_usable: impl Fn(&LinkView) -> bool,
    ) -> Option<Vec<PeerName>> {
        // Each side has the nodes that it has seen with their predecessors, and those that it has yet to visit.
        let [mut near, mut far] = [vec![last], first].map(|nodes| {
            (nodes.iter().map(|node| (*node, None)).collect::<BTreeMap<_, _>>(), nodes)
        });
        while !near.1.is_empty() {
            let (seen, frontier) = &mut near;
            for node in std::mem::take(frontier) {
                for next in self.links_of(node).iter().filter(|it| is_usable(it)).map(|it| it.peer)
                {
                    if seen.contains_key(&next) || !self.link(next, node).is_some_and(&is_usable) {
                        continue;
                    }
                    if far.0.contains_key(&next) {
                        let mut halves = [(node, &*seen), (next, &far.0)].map(|(from, seen)| {
                            std::iter::successors(Some(from), |at| *seen.get(at)?)
                                .collect::<Vec<_>>()
                        });
                        halves.sort_by_key(|half| half.last() == Some(&last));
                        let [to_first, to_last] = halves;
                        return Some(to_first.into_iter().rev().chain(to_last).collect());
                    }
                    seen.insert(next, Some(node));
                    frontier.push(next);
                }
            }
            if far.1.len() < near.1.len() {
                std::mem::swap(&mut near, &mut far);
            }
        }
        None
    }

    /// Replaces the links that a node reports. They must be sorted by peer, and not lead to the node itself.
    pub fn set_links(&mut self, name: PeerName, links: Arc<Vec<LinkView>>) {
        self.generation += 1;
        let is_empty = links.is_empty();
        let node = self.nodes.entry(name).or_default();
        let before = Vertex { links: std::mem::replace(&mut node.links, links), place: node.place };
        let lost: Vec<PeerName> = before.live().filter(|peer| !node.reaches(*peer)).collect();
        let mut loose = vec![name];
        if before.place.is_some() {
            loose.extend(node.live().filter(|peer| !before.reaches(*peer)));
        }
        for peer in lost {
            self.detach(name, peer, &mut loose);
            self.detach(peer, name, &mut loose);
        }
        self.attach(loose.into());
        if is_empty && name != self.us {
            self.nodes.remove(&name);
        }
    }

    /// Removes `child` and all nodes below it from the tree if it has this parent, and adds them to `loose`.
    fn detach(&mut self, parent: PeerName, child: PeerName, loose: &mut Vec<PeerName>) {
        let mut links = VecDeque::from([(parent, child)]);
        while let Some((parent, child)) = links.pop_front() {
            if let Some(node) = self.nodes.get_mut(&child)
                && node.place.take_if(|(_, above)| *above == parent).is_some()
            {
                links.extend(node.live().map(|peer| (child, peer)));
                loose.push(child);
                self.note_change(child);
            }
        }
    }

    /// Adds those of the nodes to the tree that have a link to it, and all nodes that become reachable through them.
    fn attach(&mut self, mut loose: VecDeque<PeerName>) {
        while let Some(name) = loose.pop_front() {
            let Some(node) = self.nodes.get(&name).filter(|it| it.place.is_none()) else {
                continue;
            };
            let peers = node.live().filter_map(|peer| {
                Some((peer, self.nodes.get(&peer).filter(|it| it.reaches(name))?.place))
            });
            let peers: Vec<_> = peers.collect();
            let places =
                peers.iter().filter_map(|&(peer, place)| Some((place?.0.saturating_add(1), peer)));
            if let Some(place) = places.min() {
                loose.extend(
                    peers.iter().filter(|(_, place)| place.is_none()).map(|(peer, _)| *peer),
                );
                self.nodes.entry(name).and_modify(|node| node.place = Some(place));
                self.note_change(name);
            }
        }
    }

    fn place(&self, node: PeerName) -> Option<(u32, PeerName)> {
        self.nodes.get(&node)?.place
    }

    fn note_change(&mut self, node: PeerName) {
        if !self.changed.remove(&node) {
            self.changed.insert(node);
        }
    }

    /// Returns the nodes that became reachable or unreachable since the last call.
    pub(crate) fn take_changed(&mut self) -> BTreeSet<PeerName> {
        std::mem::take(&mut self.changed)
    }
}

/// Returns the nodes that `from` can reach, itself included: its connected component over links that both ends report.
/// If only one end reports a link, the other has lost it, or the report is false.
#[cfg(test)]
pub(crate) fn reachable(
    from: PeerName,
    links: &BTreeMap<PeerName, BTreeSet<PeerName>>,
) -> BTreeSet<PeerName> {
    let mut reached = BTreeSet::from([from]);
    let mut frontier = vec![from];
    while let Some(node) = frontier.pop() {
        for &peer in links.get(&node).into_iter().flatten() {
            let mutual = links.get(&peer).is_some_and(|back| back.contains(&node));
            if mutual && reached.insert(peer) {
                frontier.push(peer);
            }
        }
    }
    reached
}
