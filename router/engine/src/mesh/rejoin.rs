//! Finding peers again after a restart or a lost connection.
//!
//! A node that was only dialled by others has no targets. It saves the last addresses of its peers, and dials them
//! after a restart. It dials each one until that peer is found or has left the ring, because the first peer that it
//! finds may not know the others.
//!
//! A peer that is lost while this node runs is dialled at its last address, because no other node may know that
//! address.
//!
//! All neighbours of a node may be gone, if it is new or a large mesh splits. So a node that has lost most of the mesh
//! also tries the other nodes, a few at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use weft_crypto::PeerName;
use weft_gossip::ipam::Ipam;
use weft_gossip::{Candidates, Time};

use super::neighbours::lan::SMALL_LAN;
use super::{Mesh, PeerPaths};
use crate::output::Output;
use crate::saved::{Kind, SavedPeers};

/// The maximum number of saved peers. A few are enough to find the mesh again, and the file stays small.
const MAX_SAVED: usize = 64;

/// The minimum time between two writes of the peers. Members report addresses of each other, and one that changes its
/// reports all the time must not cause as many writes.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// The number of unreachable nodes that are tried together, and the time for them. It is longer than a dial.
const SOUGHT: usize = 8;
const SEARCH_INTERVAL: Duration = Duration::from_secs(15);

/// The same time after the loss has lasted for a while.
const LATE_SEARCH_INTERVAL: Duration = Duration::from_secs(120);

type Addresses = BTreeMap<PeerName, BTreeSet<SocketAddr>>;

/// The addresses at which lost peers may be found.
#[derive(Debug)]
pub(super) struct Rejoin {
    /// Peers from before the restart that have not been found yet. Invariant: at most [`MAX_SAVED`].
    restored: Addresses,
    /// The last addresses of peers that were lost since the restart, and when. Invariant: at most [`MAX_SAVED`].
    lost: BTreeMap<PeerName, (Time, SocketAddr)>,
    /// The other unreachable nodes that are being tried, and the time at which the next ones follow.
    sought: Vec<(PeerName, BTreeSet<SocketAddr>)>,
    search_at: Option<Time>,
    saved: Addresses,
    /// Whether the peers may differ from the saved ones, and the time from which they may be saved again.
    is_unsaved: bool,
    save_at: Time,
}

impl Rejoin {
    pub(super) fn new(saved: SavedPeers) -> Self {
        // A name that does not parse is ignored. The other names are still useful.
        let parsed = saved.into_iter().filter_map(|(name, at)| Some((name.parse().ok()?, at)));
        let saved: Addresses = parsed.take(MAX_SAVED).collect();
        let restored = saved.clone();
        Self {
            restored,
            lost: BTreeMap::new(),
            sought: Vec::new(),
            search_at: None,
            saved,
            is_unsaved: false,
            save_at: Time::START,
        }
    }

    /// Returns the time at which [`Mesh::handle_rejoin_timeout`] is due.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.is_unsaved.then_some(self.save_at).into_iter().chain(self.search_at).min()
    }

    /// Returns whether no peer is known that could be found again.
    pub(super) fn is_empty(&self) -> bool {
        self.restored.is_empty() && self.lost.is_empty()
    }

    /// Returns whether a node is dialled only because much of the mesh is missing.
    pub(super) fn is_sought(&self, peer: PeerName) -> bool {
        self.sought.iter().any(|(name, _)| *name == peer)
            && !self.lost.contains_key(&peer)
            && !self.restored.contains_key(&peer)
    }

    /// Forgets the addresses of a peer, because its data path works again.
    pub(super) fn found(&mut self, peer: PeerName) {
        self.restored.remove(&peer);
        self.lost.remove(&peer);
    }

    /// Remembers the last address of a peer whose link has ended. It may replace the oldest one, which belongs to a node
    /// that has been away for longer.
    pub(super) fn lost(&mut self, peer: PeerName, address: SocketAddr, now: Time) {
        self.lost.insert(peer, (now, address));
        if self.lost.len() > MAX_SAVED {
            let oldest = self.lost.iter().min_by_key(|(_, (at, _))| *at).map(|(peer, _)| *peer);
            oldest.and_then(|oldest| self.lost.remove(&oldest));
        }
    }
}

/// Returns whether a node is still worth dialling, because it has neither left the mesh nor been removed.
fn may_return(ipam: &Ipam, name: PeerName) -> bool {
    !ipam.is_removed(name) && !ipam.is_gone(name)
}

impl Mesh {
    /// Updates the addresses that the connector may dial, and saves those of the peers if they have changed.
    pub(crate) fn update_candidates(&mut self, now: Time) {
        self.update_search(now);
        let (topology, ipam) = (self.node.topology(), self.node.ipam());
        let hood = &self.neighbourhood;
        let mut needed = hood.needed();
        // A link that ends is dialled again with the pauses that the connector has for it.
        needed.extend(
            hood.chosen(topology).into_iter().filter(|peer| self.peers.link_to(*peer).is_some()),
        );
        let mut wanted: Addresses = needed
            .iter()
            .map(|peer| (*peer, self.paths.underlay.dialled_addresses_of(&self.node, *peer)))
            .collect();
        let is_unneeded = |peer: &PeerName| !needed.contains(peer) && topology.is_reachable(*peer);
        // Unreachable nodes are dialled: perhaps they are in another part of a mesh that has fallen apart. A metered node leaves
        // that to others while it reaches any beyond its LANs.
        let is_thrifty = self.node.is_metered(self.settings.name)
            && topology.reachable().any(|peer| !self.may_be_in_lan(peer));
        let is_free = |address: &SocketAddr| self.paths.underlay.host.is_in_lan(address.ip());
        let Rejoin { restored, lost, sought, .. } = &mut self.rejoin;
        restored.retain(|name, _| may_return(ipam, *name));
        lost.retain(|name, _| may_return(ipam, *name));
        // These peers are not dialling at the same time, and Pods may be waiting.
        let urgent = restored.keys().copied().chain(hood.urgent()).collect();
        let restored = restored.iter().flat_map(|(name, all)| all.iter().map(move |at| (name, at)));
        let lost = lost.iter().map(|(name, (_, address))| (name, address));
        let sought = sought.iter().flat_map(|(name, all)| all.iter().map(move |at| (name, at)));
        for (name, address) in restored
            .chain(lost)
            .chain(sought)
            .filter(|(name, at)| !is_unneeded(name) && (!is_thrifty || is_free(at)))
        {
            wanted.entry(*name).or_default().insert(*address);
        }
        for (name, address) in hood.lan.trials() {
            wanted.entry(name).or_default().insert(address);
        }
        let (mut others, mut unknown) = (Addresses::new(), BTreeSet::new());
        for (peer, address) in self.connector.target_ends() {
            match peer.filter(|peer| topology.is_reachable(*peer)) {
                Some(peer) => others.extend([(peer, BTreeSet::new())]),
                None => unknown.extend(address),
            }
        }
        for (address, peer) in topology.nodes_at(unknown) {
            others.entry(peer).or_default().insert(address);
        }
        others.retain(|peer, _| is_unneeded(peer));
        self.connector.handle_candidates(Candidates { wanted, urgent, others }, now);
        needed.retain(|peer| self.peers.link_to(*peer).is_none());
        let unlinked =
            needed.into_iter().map(|peer| (peer, hood.is_patient(self.settings.name, peer)));
        self.paths.set_unlinked(&unlinked.collect(), now);
        self.rejoin.is_unsaved = true;
        self.save_peers(now);
    }

    /// Continues the search for the mesh and saves the peers, if that is due.
    pub(super) fn handle_rejoin_timeout(&mut self, now: Time) {
        if self.rejoin.search_at.take_if(|at| *at <= now).is_some() {
            self.update_candidates(now);
        }
        self.save_peers(now);
    }

    /// Chooses the next unreachable nodes to try, if this node reaches less than half of the mesh.
    fn update_search(&mut self, now: Time) {
        let (topology, ipam, rejoin) = (self.node.topology(), self.node.ipam(), &mut self.rejoin);
        if rejoin.search_at.is_some() {
            return;
        }
        let last =
            std::mem::take(&mut rejoin.sought).pop().map_or(self.settings.name, |(name, _)| name);
        let (known, reached) = (topology.nodes().len(), 1 + topology.reachable().count());
        // While a new node receives the records of the mesh, most nodes only seem to be unreachable.
        if rejoin.lost.is_empty() || 2 * reached >= known {
            return;
        }
        let is_missed = |name: &PeerName| {
            may_return(ipam, *name)
                && !topology.is_reachable(*name)
                && !rejoin.lost.contains_key(name)
        };
        let mut missed: Vec<PeerName> =
            topology.nodes().map(|(name, _)| name).filter(is_missed).collect();
        missed.sort_by_key(|name| *name <= last);
        let underlay = &self.paths.underlay;
        let addresses =
            missed.into_iter().map(|it| (it, underlay.last_addresses_of(&self.node, it)));
        rejoin.sought = addresses.filter(|(_, all)| !all.is_empty()).take(SOUGHT).collect();
        let is_recent = rejoin.lost.values().any(|(at, _)| now.since(*at) < super::seeking::RECENT);
        rejoin.search_at =
            Some(now + if is_recent { SEARCH_INTERVAL } else { LATE_SEARCH_INTERVAL });
    }

    /// Saves the addresses of the neighbours if that is due. If all nodes of a large mesh restart, they then dial
    /// different nodes, and not all the same few.
    fn save_peers(&mut self, now: Time) {
        if self.rejoin.save_at > now || !std::mem::take(&mut self.rejoin.is_unsaved) {
            return;
        }
        let topology = self.node.topology();
        let linked = topology.links_of(self.settings.name).iter().map(|link| link.peer);
        let mut peers = self.neighbourhood.chosen(topology);
        peers.extend(linked);
        let addresses = |peer| {
            // The addresses of a peer are dialled one after the other, and none is better than this one.
            let near = self.paths.get(peer).and_then(PeerPaths::live_address);
            if let Some(address) = near.filter(|_| self.is_lan_neighbour(peer)) {
                return Some((peer, [address].into()));
            }
            let mut all = BTreeSet::from_iter(self.neighbourhood.lan.address_of(peer));
            if self.rejoin.saved.get(&peer) != Some(&all) {
                all.extend(self.paths.underlay.likely_addresses_of(&self.node, peer));
            }
            (!all.is_empty()).then_some((peer, all))
        };
        let mut peers: Addresses =
            peers.into_iter().filter_map(addresses).take(MAX_SAVED - SMALL_LAN).collect();
        // Right after a restart no peers are known. The saved addresses must not be overwritten then.
        if peers.is_empty() {
            return;
        }
        // The nodes in a LAN may all return while no other one can introduce them.
        let is_near =
            |at: &BTreeSet<SocketAddr>| at.iter().any(|it| self.network().is_in_lan(it.ip()));
        let ipam = self.node.ipam();
        let is_missing = |peer: PeerName| !peers.contains_key(&peer) && may_return(ipam, peer);
        let missing =
            self.rejoin.saved.iter().filter(|(peer, at)| is_missing(**peer) && is_near(at));
        let missing: Addresses =
            missing.take(SMALL_LAN).map(|(peer, at)| (*peer, at.clone())).collect();
        peers.extend(missing);
        if peers != self.rejoin.saved {
            self.rejoin.save_at = now + SAVE_INTERVAL;
            let named: SavedPeers =
                peers.iter().map(|(name, at)| (name.to_string(), at.clone())).collect();
            self.outputs.push_back(Output::save_json(Kind::Peers, 0, &named));
            self.rejoin.saved = peers;
        }
    }
}
