//! Queries about the mesh.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

use ipnet::IpNet;
use sha2::{Digest as _, Sha256};
use weft_crypto::PeerName;
use weft_diagnosis::few;

use super::Node;
use crate::{
    Groups, Stats, Time, Topology,
    ipam::{Ipam, LeaveProgress, OwnerView, RemovalView, RingRoute},
    limits::CROWD_SPREAD_TIME,
    membership::{LinkState, LinkView, Member, NodeRecord},
};

impl Node {
    /// Returns this node's name.
    pub fn name(&self) -> PeerName {
        self.name
    }

    /// Returns all nodes that are or were part of the mesh, this one included, sorted by name.
    pub fn members(&self) -> Vec<Member> {
        let mut names: BTreeSet<PeerName> = self.decoded.nodes.keys().copied().collect();
        names.extend(self.neighbours.keys());
        names.insert(self.name);
        names.into_iter().map(|name| self.member(name)).collect()
    }

    fn member(&self, name: PeerName) -> Member {
        let info = self.decoded.info(name);
        Member {
            name,
            nickname: self.nickname(name).unwrap_or_default().to_owned(),
            version: info.map(|info| info.version.clone()).unwrap_or_default(),
            port: info.map_or(0, |info| info.port),
            boot_id: info.map_or(0, |info| info.boot_id),
            copies: info.map(|info| info.copies.clone()).unwrap_or_default(),
            reachable: self.topology.is_reachable(name),
            links: self.topology.links_of(name).to_vec(),
        }
    }

    /// Returns the links of all nodes.
    pub fn topology(&self) -> &Topology {
        &self.topology
    }

    /// Returns whether this node's identity belongs to another daemon, which started earlier and still runs. Then this
    /// daemon runs on a copy of its data directory, and must stop. [`crate::Event::MemberChanged`] announces a change.
    pub fn is_copy(&self) -> bool {
        self.copies.is_copy()
    }

    /// Returns the boot ID of the latest copy of its data directory that a node has found.
    pub fn last_copy_of(&self, node: PeerName) -> Option<u64> {
        self.decoded.info(node)?.copies.last().copied()
    }

    pub(super) fn own_links(&self) -> Vec<LinkView> {
        self.neighbours
            .iter()
            .map(|(peer, neighbour)| LinkView {
                peer: *peer,
                address: neighbour.address,
                outbound: neighbour.outbound,
                state: neighbour.state,
            })
            .collect()
    }

    /// Returns the reachable nodes that have no certificate of one of the accepted authorities. If two secrets are
    /// accepted, these nodes know only one of them.
    pub fn without_all_certificates(&self) -> Vec<PeerName> {
        let lacks = |node: &NodeRecord| {
            let shows = |authority| node.credentials.0.iter().any(|it| it.authority == authority);
            !self.trust().authorities.iter().all(|authority| shows(*authority))
        };
        let nodes = self.decoded.nodes.iter();
        nodes
            .filter(|(name, info)| self.topology.is_reachable(**name) && lacks(info))
            .map(|(name, _)| *name)
            .collect()
    }

    /// Returns whether the link to `peer` is direct, and both ends have published it. In a crowded mesh, the record must
    /// also have had the time to spread. Otherwise the loss of an older link could overtake it.
    pub fn has_published_link(&self, peer: PeerName, now: Time) -> bool {
        let has_spread = |since| !self.is_crowded(now) || since + CROWD_SPREAD_TIME <= now;
        let is_direct = |from, to| {
            self.topology
                .link(from, to)
                .is_some_and(|link| matches!(link.state, LinkState::Direct(_)))
        };
        self.links.working_since(peer).is_some_and(has_spread)
            && is_direct(self.name, peer)
            && is_direct(peer, self.name)
    }

    /// Returns the number of direct links that `peer` reports. Relayed ones depend on these.
    pub fn link_count(&self, peer: PeerName) -> usize {
        self.topology
            .links_of(peer)
            .iter()
            .filter(|link| matches!(link.state, LinkState::Direct(_)))
            .count()
    }

    /// Returns the nickname of `peer`, if its record has arrived. One in its certificate wins over its own choice.
    pub fn nickname(&self, peer: PeerName) -> Option<&str> {
        let chosen = self.decoded.info(peer)?.nickname.as_str();
        let certified = self.rights_of(peer).map(|rights| rights.nickname.as_str());
        Some(certified.filter(|nickname| !nickname.is_empty()).unwrap_or(chosen))
    }

    /// Returns the nodes that have chosen a nickname which the certificate of another present member has.
    pub fn with_borrowed_nicknames(&self) -> BTreeSet<PeerName> {
        let nodes = || self.decoded.nodes.keys().copied().take_while(|_| self.trust().is_locked());
        let is_certified =
            |node| self.rights_of(node).is_some_and(|rights| !rights.nickname.is_empty());
        // DNS ignores the case.
        let nickname = |node| self.nickname(node).map(str::to_ascii_lowercase);
        let owners = nodes().filter(|node| is_certified(*node) && !self.ipam.is_gone(*node));
        let taken: BTreeSet<String> = owners.filter_map(nickname).collect();
        let others = nodes().filter(|node| !taken.is_empty() && !is_certified(*node));
        others.filter(|node| nickname(*node).is_some_and(|name| taken.contains(&name))).collect()
    }

    /// Returns a node's name for people, `a1b2c3d4e5(nickname)`, or only the short name if no nickname is known.
    pub fn label(&self, peer: PeerName) -> String {
        match self.nickname(peer) {
            Some(nickname) if !nickname.is_empty() => format!("{}({nickname})", peer.short()),
            Some(_) | None => peer.short(),
        }
    }

    /// Returns the labels of the first few nodes, and the number of the others.
    pub(super) fn labels(&self, nodes: &[PeerName]) -> String {
        few(nodes.iter().map(|node| self.label(*node)))
    }

    /// Returns the broadcast and multicast that a node receives. A node that has announced nothing yet receives all.
    pub fn groups(&self, peer: PeerName) -> &Groups {
        self.decoded.groups.get(&peer).unwrap_or(&Groups::All)
    }

    /// Returns the other reachable nodes that can be dialled, sorted, each with its addresses.
    pub fn candidates(&self) -> impl Iterator<Item = (PeerName, BTreeSet<SocketAddr>)> {
        let all = self.topology.reachable().map(|node| (node, self.topology.addresses_of(node)));
        all.filter(|(_, addresses)| !addresses.is_empty())
    }

    /// Returns the addresses at which other reachable nodes see this one, each with the number of nodes that do. Behind
    /// a NAT these are the reflexive addresses, which the NAT assigned.
    pub fn observed(&self) -> BTreeMap<SocketAddr, usize> {
        let mut found = BTreeMap::new();
        for address in self.topology.sightings(self.name) {
            *found.entry(address).or_default() += 1;
        }
        found
    }

    /// Returns the address ring.
    pub fn ipam(&self) -> &Ipam {
        &self.ipam
    }

    /// Returns the keys on this node that have addresses.
    pub fn allocations(&self) -> impl Iterator<Item = (&str, Vec<IpNet>)> {
        self.ipam.allocations()
    }

    /// Returns the node to which packets for `ip` are sent.
    pub fn owner_of(&self, ip: IpAddr) -> Option<PeerName> {
        self.ipam.owner_of(ip)
    }

    /// Returns the routes that follow from the ring: sorted, disjoint, and including this node's own.
    pub fn routes(&self) -> Vec<RingRoute> {
        self.ipam.routes()
    }

    /// Returns the allocator's state as text.
    pub fn ipam_state(&self) -> String {
        self.ipam.state(&|peer| self.label(peer))
    }

    /// Returns the owners of address ranges, sorted by name.
    pub fn owners(&self) -> Vec<OwnerView> {
        self.ipam.owners()
    }

    /// Returns the removals in this ring, sorted by name, including complete ones.
    pub fn removals(&self) -> Vec<RemovalView> {
        self.ipam.removals()
    }

    /// Returns the progress of [`Self::leave`], or `None` if it was not called. When it is done, the result is durable
    /// and was sent to the neighbours.
    pub fn leaving(&self) -> Option<LeaveProgress> {
        let leaving = self.ipam.leaving()?;
        Some(LeaveProgress { done: leaving.done && self.own.is_published(), ..leaving })
    }

    /// Returns the node on which this node's removal was requested, if the removal is complete. This node then has no
    /// addresses, and gets none under this identity.
    pub fn removed_by(&self) -> Option<PeerName> {
        self.ipam.removed_by()
    }

    /// Returns the removal of this node itself, if it is complete.
    pub fn own_removal(&self) -> Option<RemovalView> {
        self.ipam.own_removal()
    }

    /// Returns the addresses of `key` on this node, with the prefix length of the address space.
    pub fn allocated(&self, key: &str) -> Vec<IpNet> {
        self.ipam.allocated(key)
    }

    /// Returns whether this node can assign addresses.
    pub fn ready(&self) -> bool {
        self.ipam.ready()
    }

    /// Returns the number of addresses that this node owns in the first pool of the address space, at most `u64::MAX`.
    pub fn owned(&self) -> u64 {
        self.ipam.owned()
    }

    /// Returns the number of addresses of the first pool that are in use on this node.
    pub fn active(&self) -> u64 {
        self.ipam.active()
    }

    /// Returns the counters.
    pub fn stats(&self) -> &Stats {
        &self.stats
    }

    /// Returns a fingerprint of each origin's records. Two nodes have equal fingerprints exactly if they have the same
    /// records. For tests and the simulator.
    pub fn fingerprints(&self) -> BTreeMap<PeerName, u64> {
        self.store.origins().map(|(name, origin)| (name, origin.fingerprint())).collect()
    }

    /// Returns a hash of all records and of the reachable nodes, this one included. Nodes that agree have the same one.
    pub fn state_hash(&mut self) -> [u8; 32] {
        let mut hasher = Sha256::new();
        self.store.summary().iter().for_each(|hash| hasher.update(hash.to_le_bytes()));
        let reachable: BTreeSet<_> = self.topology.reachable().chain([self.name]).collect();
        reachable.iter().for_each(|name| hasher.update(name.as_bytes()));
        hasher.finalize().into()
    }

    /// Returns whether none of this node's own records waits for the disk.
    pub fn is_published(&self) -> bool {
        self.own.is_published()
    }

    /// Returns the length of all stored records in bytes.
    pub fn stored_bytes(&self) -> usize {
        self.store.bytes()
    }

    /// Panics if the state is inconsistent. For tests and the simulator.
    pub fn check_invariants(&self) {
        self.store.check_invariants();
        self.ipam.check_invariants();
        self.shared.objects.check_invariants();
        assert!(self.topology.is_reachable(self.name));
        assert!(!self.neighbours.contains_key(&self.name));
        assert!(self.rounds.extra().iter().all(|peer| self.neighbours.contains_key(peer)));
    }
}
