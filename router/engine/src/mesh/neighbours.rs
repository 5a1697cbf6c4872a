//! Neighbours and sessions: which nodes this one is connected to, and for what.
//!
//! Every link can carry the packets of Pods. The links to *neighbours* also carry gossip, and only they are published. In
//! a small mesh, all nodes are neighbours. In a large one, each node chooses a few ([`weft_gossip::Neighbours`]). All
//! other links are [`sessions`]: they are opened when Pods talk, and closed when they have been idle for a while.
//!
//! A link carries gossip if one of its ends wants it. Each end tells the other when that changes. Besides its chosen
//! neighbours, a node keeps the links that hold the mesh together, such as those between the gateways of two sites. A
//! [`metered`] node has fewer neighbours, and is not chosen. Nodes in the same [`lan`] are neighbours in any case.

pub(super) mod lan;
mod metered;
mod sessions;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tracing::debug;
use weft_crypto::PeerName;
use weft_desired::kernel_paths::KERNEL_USE_INTERVAL;
use weft_forwarding::Path;
use weft_gossip::{LinkState, Neighbours, Time, Topology};

use super::Mesh;
use super::growth::Growth;
use super::link_use::{LinkUse, Need, Role};
use super::paths::PeerPaths;
use super::peers::PeerLink;
use crate::link::LinkId;
use crate::output::{Caller, Output};

/// The time after which an idle session is closed. A new one costs two or three round trips, and no packet.
const IDLE_TIME: Duration = Duration::from_secs(60);

/// The time in which a chosen neighbour must have a direct path. Otherwise another one is chosen.
const CONNECT_TIME: Duration = Duration::from_secs(15);

/// The minimum time for which a node is not chosen again after it has refused a connection, and after no direct path to it was
/// found.
const AVOID_FULL_TIME: Duration = Duration::from_secs(300);
const AVOID_INDIRECT_TIME: Duration = Duration::from_secs(1800);

/// The time after its last packet for which a session counts as busy.
const BUSY_TIME: Duration = Duration::from_secs(1);

/// The time for which changes of members are collected, for each member, and its maximum. While many nodes join, each
/// new choice of neighbours causes handshakes and gossip.
const MEMBER_INTERVAL: Duration = Duration::from_millis(5);
const MAX_MEMBERS_INTERVAL: Duration = Duration::from_secs(2);

/// The minimum time between two calls of [`Mesh::settle_members`] that do anything.
const SETTLE_INTERVAL: Duration = Duration::from_millis(100);

/// The number of other links that a peer must have before its link can give way to a new one.
const ENOUGH: usize = 2;

/// The number of independent chains of links that must lead to a peer before the link to it gives up its gossip. So two
/// sites keep up to three links between them, and none is lost if two nodes decide at the same moment.
const DETOURS: usize = 3;

/// The number of links for gossip with which a node makes do while the mesh grows quickly. It is more than [`ENOUGH`], so
/// a node that all others dial can soon pass its link on to the next one.
const LINKS_DURING_GROWTH: usize = ENOUGH + 1;

/// The choice of the nodes to connect to.
#[derive(Debug)]
pub(super) struct Neighbourhood {
    seed: u64,
    limit: usize,
    chosen: Neighbours,
    /// The reachable nodes that are metered.
    metered: BTreeSet<PeerName>,
    pub(super) lan: lan::Lan,
    growth: Growth,
    /// The chosen neighbours to which a direct path is sought, and since when.
    missing: BTreeMap<PeerName, Time>,
    /// The nodes that are not chosen, and the time until which.
    avoided: BTreeMap<PeerName, Time>,
    /// The nodes with which Pods want to talk, and the time until which.
    wanted: BTreeMap<PeerName, Time>,
    /// The calls that wait for a session, each with its deadline.
    callers: Vec<(PeerName, Time, Caller<()>)>,
    /// The changes of other nodes that were not acted on yet.
    have_links_changed: bool,
    has_reachable_changed: bool,
    must_choose: bool,
    /// Whether other nodes may have to be dialled.
    must_dial: bool,
    /// The time of the last choice, and that of the next one if anything has changed since.
    settled: Time,
    members_settled: Time,
    due: Option<Time>,
}

impl Neighbourhood {
    pub(super) fn new(limit: usize, seed: [u8; 32]) -> Self {
        let [a, b, c, d, e, f, g, h, ..] = seed;
        Self {
            seed: u64::from_le_bytes([a, b, c, d, e, f, g, h]),
            limit,
            chosen: Neighbours::All,
            metered: BTreeSet::new(),
            lan: lan::Lan::default(),
            growth: Growth::default(),
            missing: BTreeMap::new(),
            avoided: BTreeMap::new(),
            wanted: BTreeMap::new(),
            callers: Vec::new(),
            have_links_changed: true,
            has_reachable_changed: false,
            must_choose: false,
            must_dial: true,
            settled: Time::START,
            members_settled: Time::START,
            due: None,
        }
    }

    /// Returns the time at which [`Mesh::handle_neighbours_timeout`] is due.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let missing = self
            .missing
            .values()
            .filter(|_| self.chosen != Neighbours::All)
            .map(|since| *since + CONNECT_TIME);
        let callers = self.callers.iter().map(|(_, until, _)| *until);
        missing
            .chain(self.wanted.values().copied())
            .chain(callers)
            .chain(self.due)
            .chain(self.growth.until())
            .chain(self.lan.due)
            .min()
    }

    /// Returns the earliest time at which changed members are passed on.
    fn members_due(&self, topology: &Topology) -> Time {
        let count = u32::try_from(topology.nodes().len() - 1).unwrap_or(u32::MAX);
        self.members_settled + MEMBER_INTERVAL.saturating_mul(count).min(MAX_MEMBERS_INTERVAL)
    }

    /// Handles a change of the links of any node.
    pub(super) fn handle_links_changed(&mut self) {
        self.have_links_changed = true;
        self.reconsider();
    }

    /// Handles a change of the reachable nodes.
    pub(super) fn handle_reachable_changed(&mut self) {
        self.has_reachable_changed = true;
        self.handle_links_changed();
    }

    /// Requests a new choice.
    fn reconsider(&mut self) {
        self.due.get_or_insert(self.settled + SETTLE_INTERVAL);
    }

    /// Returns the chosen neighbours.
    pub(super) fn chosen(&self, topology: &Topology) -> BTreeSet<PeerName> {
        match &self.chosen {
            // The mesh may have grown since the choice.
            Neighbours::All => topology
                .reachable()
                .filter(|peer| !self.metered.contains(peer))
                .take(weft_gossip::FULL_MESH)
                .collect(),
            Neighbours::Chosen(chosen) => chosen.clone(),
        }
    }

    /// Returns whether this node wants to exchange gossip with a peer in any case.
    fn is_chosen(&self, peer: PeerName) -> bool {
        self.chosen.contains(&peer)
            && (self.chosen != Neighbours::All || !self.metered.contains(&peer))
    }

    /// Returns the nodes for which packets are waiting.
    pub(super) fn urgent(&self) -> BTreeSet<PeerName> {
        self.wanted.keys().copied().collect()
    }

    /// Returns whether packets are waiting for a node.
    pub(super) fn is_urgent(&self, peer: PeerName) -> bool {
        self.wanted.contains_key(&peer)
    }

    /// Returns whether a direct dial to a peer gets more time before relays are tried. In a full mesh, both nodes dial,
    /// and only the one with the lower name hurries.
    pub(super) fn is_patient(&self, us: PeerName, peer: PeerName) -> bool {
        let hurries = self.chosen == Neighbours::All && self.growth.until().is_none() && us < peer;
        !hurries && !self.is_urgent(peer)
    }

    /// Returns the nodes of the mesh to which this one must connect.
    pub(super) fn needed(&self) -> BTreeSet<PeerName> {
        self.missing.keys().chain(self.wanted.keys()).copied().collect()
    }
}

impl Mesh {
    /// Returns whether another node is reachable through gossip.
    pub(crate) fn is_in_mesh(&self, peer: PeerName) -> bool {
        peer != self.settings.name && self.node.topology().is_reachable(peer)
    }

    /// Returns whether gossip is exchanged with a peer.
    pub(crate) fn is_neighbour(&self, peer: PeerName) -> bool {
        self.peers.link_to(peer).is_some_and(|link| link.purpose.is_neighbour())
    }

    /// Handles the peer's wish to exchange gossip on a link, or not to do so any longer.
    pub fn handle_neighbour(&mut self, link: LinkId, wanted: bool, now: Time) {
        let Some(peer) = self.peers.peer_of_link(link) else { return };
        let Some(link) = self.peers.link_mut(peer).filter(|it| it.id == link) else { return };
        // A repeated wish reports traffic that this node cannot count. See `handle_kernel_use`.
        if std::mem::replace(&mut link.purpose.wish, wanted) == wanted {
            link.purpose.used = now;
        }
        if link.purpose.has_new_wish(now) {
            self.change_use(peer, now, |purpose| purpose.grant_wish(now));
        }
    }

    /// Handles the refusal of a link by a peer that has too many.
    pub fn handle_full_peer(&mut self, link: LinkId, now: Time) {
        if let Some(peer) = self.peers.peer_of_link(link) {
            if let Some(link) = self.peers.link_to(peer) {
                self.refused_by.add(peer, link.host, now);
                if self.is_awaited(peer) {
                    self.without_room.add(peer, link.host, now);
                    self.tables_changed = true;
                }
            }
            self.neighbourhood.avoided.insert(peer, now + AVOID_FULL_TIME);
            self.neighbourhood.must_choose = true;
            self.neighbourhood.reconsider();
        }
    }

    /// Returns how much a new link is needed. Nodes in the mesh open links because Pods talk. These must not interrupt other
    /// Pods. For any other node, the link may be its only one.
    pub(super) fn need_for_new(&self, peer: PeerName) -> Need {
        let is_chosen = self.neighbourhood.is_chosen(peer);
        let is_inside = self.is_in_mesh(peer);
        if is_inside && !is_chosen { Need::Busy } else { Need::Required }
    }

    /// Returns how much a link is needed.
    pub(super) fn need_for(&self, peer: PeerName, link: &PeerLink, now: Time) -> Need {
        let is_chosen = match &self.neighbourhood.chosen {
            Neighbours::All => false,
            Neighbours::Chosen(chosen) => chosen.contains(&peer),
        };
        // The detours to a new node take some seconds to become known. They are never searched for a chosen link, so it must
        // not count as a bridge: a full mesh at its limit could then never make room for another node.
        let is_bridge = !self.neighbourhood.is_chosen(peer)
            && matches!(link.purpose.role, Role::Bridge { since } if now.since(since) > IDLE_TIME);
        let idle = now.since(link.purpose.used);
        let paths = self.paths.get(peer);
        let uses_kernel = || paths.is_some_and(PeerPaths::uses_kernel);
        match link.purpose.is_neighbour() {
            _ if paths.is_some_and(|it| it.published_state() == LinkState::Dead) => Need::Dead,
            true if is_chosen || is_bridge || self.streams.leads_to(peer) => Need::Required,
            true if self.node.link_count(peer) <= ENOUGH => Need::Required,
            true if self.neighbourhood.lan.kept.contains(&peer) => Need::Busy,
            true => Need::Replaceable,
            false if idle < BUSY_TIME => Need::Busy,
            false if idle < KERNEL_USE_INTERVAL + BUSY_TIME && uses_kernel() => Need::Recent(idle),
            false => Need::Idle(idle),
        }
    }

    /// Chooses other neighbours if some could not be connected, and forgets sessions that came too late.
    pub(super) fn handle_neighbours_timeout(&mut self, now: Time) {
        let hood = &mut self.neighbourhood;
        if hood.growth.handle_timeout(self.node.is_crowded(now), now) {
            hood.handle_reachable_changed();
        }
        if hood.lan.due.take_if(|due| *due <= now).is_some() {
            hood.reconsider();
        }
        let late = hood.missing.extract_if(.., |_, since| {
            hood.chosen != Neighbours::All && *since + CONNECT_TIME <= now
        });
        let late: Vec<_> = late.map(|(peer, _)| (peer, now + AVOID_INDIRECT_TIME)).collect();
        let before = hood.wanted.len();
        hood.wanted.retain(|_, until| *until > now);
        if !late.is_empty() || hood.wanted.len() != before {
            hood.must_dial = true;
            hood.must_choose |= !late.is_empty();
            hood.reconsider();
        }
        hood.avoided.extend(late);
        self.release_callers(now);
    }

    /// Chooses the neighbours again, and the use of each link. Returns whether anything may have changed.
    pub(crate) fn settle_members(&mut self, now: Time) -> bool {
        let (hood, topology) = (&mut self.neighbourhood, self.node.topology());
        if hood.due.is_none_or(|due| due > now) {
            return false;
        }
        (hood.settled, hood.due) = (now, None);
        let has_news = hood.have_links_changed && hood.members_due(topology) <= now;
        if has_news {
            (hood.members_settled, hood.must_dial, hood.have_links_changed) = (now, true, false);
            // Packets are held only for reachable nodes.
            self.tables_changed |= hood.has_reachable_changed;
            hood.must_choose |= std::mem::take(&mut hood.has_reachable_changed);
            self.paths.handle_links_changed(&self.node, now);
        } else if hood.have_links_changed {
            hood.due = Some(hood.members_due(topology));
        }
        // A node with enough neighbours does not give them up for those that failed before.
        let is_metered = self.node.is_metered(self.settings.name);
        let has_few = hood.chosen(topology).len() < if is_metered { 1 } else { DETOURS };
        let is_over = |peer: &PeerName, until: &mut Time| {
            *until <= now && (has_few || !topology.is_reachable(*peer))
        };
        hood.must_choose |= hood.avoided.extract_if(.., is_over).count() > 0;
        // A peer with too many links may close this one at once.
        hood.must_dial |=
            hood.wanted.extract_if(.., |peer, _| self.paths.is_established(*peer)).count() > 0;
        // A node that has just found a large mesh must not dial everybody.
        if std::mem::take(&mut hood.must_choose) || hood.chosen == Neighbours::All || is_metered {
            self.find_lan_candidates();
            let near = self
                .node
                .topology()
                .reachable()
                .filter(|it| is_metered && self.may_be_in_lan(*it))
                .collect();
            let (hood, topology) = (&mut self.neighbourhood, self.node.topology());
            hood.growth.handle_size(topology.reachable().count(), self.paths.slack(), now);
            let before = hood.chosen.clone();
            hood.metered =
                topology.reachable().filter(|peer| self.node.is_metered(*peer)).collect();
            let is_avoided =
                |peer: &PeerName| hood.avoided.contains_key(peer) || hood.metered.contains(peer);
            if is_metered {
                hood.chosen = metered::choose(
                    &self.node,
                    self.settings.name,
                    &before,
                    (&hood.avoided, &near),
                    hood.seed,
                );
            } else {
                hood.chosen.update(topology.reachable(), is_avoided, hood.limit, hood.seed);
            }
            hood.must_dial |= hood.chosen != before;
        }
        self.update_missing(now);
        self.update_lan(now);
        if has_news && self.neighbourhood.growth.until().is_none() {
            self.update_roles(now);
            if self.node.is_crowded(now) {
                // New links become detours with time alone.
                self.neighbourhood.handle_links_changed();
            }
        }
        let links: Vec<PeerName> = self.peers.iter().map(|(peer, _)| peer).collect();
        for peer in links {
            self.choose_use(peer, now);
        }
        if std::mem::take(&mut self.neighbourhood.must_dial) {
            self.update_candidates(now);
        }
        true
    }

    /// Determines the neighbours to dial.
    fn update_missing(&mut self, now: Time) {
        let (hood, topology, us) =
            (&mut self.neighbourhood, self.node.topology(), self.settings.name);
        let mut missing = hood.chosen(topology);
        let mut room = usize::MAX;
        if hood.growth.until().is_some() {
            room = LINKS_DURING_GROWTH
                .saturating_sub(self.peers.iter().filter(|(_, link)| link.purpose.ours).count());
            // Dials in progress continue, even if the choice has changed.
            missing.extend(
                hood.missing.keys().filter(|peer| {
                    topology.is_reachable(**peer) && !hood.avoided.contains_key(peer)
                }),
            );
        }
        missing.retain(|peer| self.paths.get(*peer).is_none_or(PeerPaths::is_relayed));
        let since = |peer| (peer, hood.missing.get(&peer).copied().unwrap_or(now));
        let mut missing: Vec<(PeerName, Time)> = missing.into_iter().map(since).collect();
        // Each node begins after its own name, so that they do not all dial the same one.
        missing.sort_by_key(|&(peer, since)| (since, peer < us));
        let missing = missing.into_iter().take(room).collect();
        hood.must_dial |= missing != hood.missing;
        hood.missing = missing;
    }

    /// Returns whether a new link must carry gossip until it is known to be redundant.
    pub(super) fn may_be_bridge(&self, peer: PeerName) -> bool {
        let hood = &self.neighbourhood;
        !self.is_in_mesh(peer) || hood.is_chosen(peer) || hood.missing.contains_key(&peer)
    }

    /// Determines which links the mesh needs although this node has not chosen them.
    fn update_roles(&mut self, now: Time) {
        let (hood, topology) = (&self.neighbourhood, self.node.topology());
        // Detours may begin only with links that this node keeps, and that the others know.
        let kept = self.peers.iter().filter(|(_, link)| link.purpose.ours).map(|(peer, _)| peer);
        let mut firm: BTreeSet<PeerName> =
            kept.filter(|peer| self.node.has_published_link(*peer, now)).collect();
        // Routes consist of direct links. If a chosen neighbour is reached through a relay, the link to that relay holds
        // the mesh together, even if only Pods opened it.
        let mut relays = BTreeSet::new();
        for (peer, _) in self.peers.iter().filter(|(peer, _)| hood.is_chosen(*peer)) {
            if let Some((Path::Relay(route), _)) = self.paths.selected(peer) {
                relays.insert(route.first);
                firm.remove(&peer);
            }
        }
        let is_metered = self.node.is_metered(self.settings.name);
        for (peer, link) in self.peers.iter_mut() {
            let detours = if is_metered || hood.metered.contains(&peer) {
                1
            } else {
                DETOURS.min(hood.limit / 3)
            };
            link.purpose.role = match link.purpose.role {
                _ if hood.is_chosen(peer) => Role::Bridge { since: now },
                Role::Redundant
                    if !topology.is_reachable(peer) && self.paths.is_established(peer) =>
                {
                    // Each node waits for another time, so that they do not give up their links together again.
                    let part = u32::try_from(hood.seed % 64).unwrap_or(0);
                    Role::Restored { until: now + IDLE_TIME * part / 32 }
                }
                Role::Redundant
                    if relays.contains(&peer)
                        && !is_metered
                        && !topology.has_detours(peer, detours, &firm) =>
                {
                    Role::Bridge { since: now }
                }
                // The peer keeps the links that it needs.
                Role::Bridge { .. } if hood.metered.contains(&peer) && !link.outbound => {
                    Role::Redundant
                }
                Role::Bridge { .. } if topology.has_detours(peer, detours, &firm) => {
                    firm.remove(&peer);
                    Role::Redundant
                }
                same => same,
            };
        }
    }

    /// Requests a new choice, because a link has ended.
    pub(super) fn replace_link(&mut self) {
        self.neighbourhood.must_dial = true;
        self.neighbourhood.reconsider();
    }

    /// Requests a new choice, because a link has changed.
    pub(super) fn reconsider_neighbours(&mut self) {
        self.neighbourhood.reconsider();
    }

    /// Returns whether a peer is a neighbour, whatever the choice is.
    fn is_kept(&self, peer: PeerName) -> bool {
        self.streams.leads_to(peer) || self.neighbourhood.lan.kept.contains(&peer)
    }

    /// Decides whether this node wants to exchange gossip with a connected peer.
    pub(super) fn choose_use(&mut self, peer: PeerName, now: Time) {
        let Some(link) = self.peers.link_to(peer) else { return };
        let is_wanted = match &self.neighbourhood.chosen {
            _ if self.is_kept(peer) => true,
            Neighbours::All if self.neighbourhood.is_chosen(peer) => true,
            Neighbours::All if self.paths.get(peer).is_some_and(PeerPaths::is_relayed) => false,
            Neighbours::All => link.purpose.role != Role::Redundant,
            // The links between the relays carry gossip already.
            Neighbours::Chosen(_) if self.paths.get(peer).is_some_and(PeerPaths::is_relayed) => {
                false
            }
            Neighbours::Chosen(chosen) => {
                chosen.contains(&peer) || link.purpose.role != Role::Redundant
            }
        };
        self.change_use(peer, now, |purpose| purpose.ours = is_wanted);
    }

    /// Changes the use of a link. Starts or stops the gossip, and tells the peer if this node's wish has changed.
    pub(super) fn change_use(
        &mut self,
        peer: PeerName,
        now: Time,
        change: impl FnOnce(&mut LinkUse),
    ) {
        let Some(link) = self.peers.link_mut(peer) else { return };
        let before = link.purpose;
        change(&mut link.purpose);
        let link = link.clone();
        if before.ours != link.purpose.ours {
            let (link, wanted) = (link.id, link.purpose.ours);
            self.outputs.push_back(Output::Neighbour { link, wanted });
        }
        match (before.is_neighbour(), link.purpose.is_neighbour()) {
            (false, true) => self.start_gossip(peer, &link, now),
            (true, false) => {
                debug!(peer = self.label(peer), "no gossip with this peer any more");
                self.node.end_gossip(peer, now);
            }
            (true, true) | (false, false) => {}
        }
    }

    fn start_gossip(&mut self, peer: PeerName, link: &PeerLink, now: Time) {
        self.node.handle_connected(peer, link.published_address(), link.outbound, now);
        if let Some(paths) = self.paths.get(peer) {
            let state = paths.published_state();
            if let Some(address) = paths.live_address() {
                self.node.handle_address(peer, address, now);
            }
            self.node.handle_link_state(peer, state, now);
        }
    }
}
