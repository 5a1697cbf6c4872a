//! The paths to all peers, and the routes through relays.
//!
//! A session is end to end, whatever path its packets take. [`peer_paths`] monitors the paths to one peer and selects
//! one of them. [`relays`] chooses routes through other nodes from the links that all nodes publish.
//!
//! [`Paths`] is a state machine of its own: the engine passes in what it learns about peers and probes, and carries out
//! the events.

mod batches;
mod budget;
mod cadence;
mod contest;
mod delivery;
mod events;
mod kinds;
mod loss;
mod monitor;
mod mtu;
mod own_end;
mod path;
mod peer_paths;
mod punch;
mod quality;
mod relays;
mod routes;
mod rtt_class;
mod throughput;
mod warnings;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use weft_api::diagnosis::Diagnosis;
use weft_crypto::PeerName;
use weft_desired::network::{Egress, HostNetwork};
use weft_gossip::{Endpoint, LinkState, Node, Time};

use super::LinkInfo;
use super::uplink::Underlay;
use crate::link::virtual_address;
use crate::output::Output;
use crate::settings::Settings;
use budget::Budget;
use cadence::Witnesses;
pub(super) use kinds::{fallback_reason, properties};
pub(super) use path::MonitoredPath;
pub use peer_paths::PeerPaths;
pub(super) use peer_paths::bypass::Stage;
pub(super) use quality::Quality;
use relays::Relays;
use weft_forwarding::{
    Avoided, KernelPath, Local, Pair, Path, ProbeKind, RelayRoute, Stream, StreamId, Transport,
    datagram_len, relayed_within,
};

/// The interval between checks of the traffic to each peer.
pub(crate) const TRAFFIC_INTERVAL: Duration = Duration::from_millis(500);

/// The time for which a node without a link gets replies through relays after its last datagram.
const CALLER_TIME: Duration = Duration::from_secs(15);

/// The time for which the relay route to a peer outlasts its link.
const CLOSE_TIME: Duration = Duration::from_secs(1);

/// The length of the shortest datagrams that QUIC requires (RFC 9000, section 14). They must get through even if the
/// Pods' MTU is smaller.
const MIN_QUIC_DATAGRAM: usize = 1200;

/// The limit for datagrams to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DatagramLimit {
    /// The length of the longest datagram, in bytes of UDP payload.
    pub bytes: usize,
    /// Whether the path MTU is known. Otherwise, it is still being measured.
    pub known: bool,
}

impl DatagramLimit {
    /// The path carries packets of full size, or limits the length of its packets itself.
    const UNLIMITED: Self = Self { bytes: usize::MAX, known: true };
}

/// An event about the paths to one peer.
#[derive(Debug)]
pub(super) enum PathEvent {
    /// A path works.
    Up(Path),
    /// A path that worked has failed.
    Down(Path),
    /// Only the forwarding tables change.
    TablesChanged,
    /// The stream to the peer has begun or ended.
    StreamChanged,
    /// The direct path to this address was given up, because the host routes it through the mesh.
    Loop(SocketAddr),
    /// A path without replies will be tried from a port that no router knows yet.
    NeedsFreshPort,
    /// The relays on this route forward probes, but not most other packets.
    Lossy(Arc<RelayRoute>),
    /// The use of relays beside a lossy direct path has changed. `is_used` is `None` if only a trial begins or ends.
    Bypass { is_used: Option<bool> },
    /// The direct path has other ends, and works.
    Moved { before: Option<SocketAddr>, pair: Pair },
    /// The path MTU has changed or was found. `mtu` is that for packets of Pods.
    MtuChanged { mtu: u32, known: bool },
    /// Other nodes must learn the new state of the link.
    LinkState(LinkState),
    /// Something that the event loop must do.
    Output(Output),
}

/// The settings of [`Paths`].
#[derive(Debug, Clone)]
struct PathConfig {
    name: PeerName,
    transport: Transport,
    /// The length of the longest datagram that is ever sent, in bytes.
    max_datagram: usize,
    /// The length of the longest packet of a Pod, in bytes.
    pod_mtu: usize,
    /// Whether to dial members that no target names.
    discovery: bool,
    /// The networks on which packets need no encryption.
    trusted: Vec<IpNet>,
    /// The paths that are probed there.
    kernel_paths: Vec<KernelPath>,
}

/// The time at which the paths to each peer must be handled next, the earliest first.
#[derive(Debug, Default)]
struct Timers(BTreeSet<(Time, PeerName)>);

impl Timers {
    fn first(&self) -> Option<Time> {
        self.0.first().map(|(at, _)| *at)
    }

    fn due(&self, now: Time) -> Vec<PeerName> {
        self.0.iter().take_while(|(at, _)| *at <= now).map(|(_, peer)| *peer).collect()
    }

    fn update(&mut self, peer: PeerName, paths: &mut PeerPaths) {
        self.set(peer, paths, paths.poll_timeout());
    }

    fn set(&mut self, peer: PeerName, paths: &mut PeerPaths, due: Option<Time>) {
        if paths.timer == due {
            return;
        }
        if let Some(before) = std::mem::replace(&mut paths.timer, due) {
            self.0.remove(&(before, peer));
        }
        self.0.extend(due.map(|at| (at, peer)));
    }
}

/// The state machine of the paths to all connected peers.
///
/// After calls that change it, call [`Paths::settle`], and collect all events from [`Paths::poll_event`]. Call
/// [`Paths::handle_timeout`] at the time that [`Paths::poll_timeout`] returns.
#[derive(Debug)]
pub struct Paths {
    config: Arc<PathConfig>,
    peers: BTreeMap<PeerName, PeerPaths>,
    relays: Relays,
    /// The peers whose paths have changed since the last [`Paths::settle`].
    unsettled: BTreeSet<PeerName>,
    /// The nodes without a link that have used relays, and the time until which they keep their route.
    callers: BTreeMap<PeerName, Time>,
    /// The token of the next probe. A peer that could guess it could reply for any address that it announces.
    next_token: u32,
    tokens: ChaCha8Rng,
    budget: Budget,
    pub(super) underlay: Underlay,
    timers: Timers,
    events: VecDeque<(PeerName, PathEvent)>,
    tables_changed: bool,
}

impl Paths {
    pub(super) fn new(settings: &Settings, seed: [u8; 32]) -> Self {
        let mut tokens = ChaCha8Rng::from_seed(seed);
        // Other parts have the same seed, and peers must not learn their numbers.
        tokens.set_stream(u64::MAX);
        let routed = settings.ranges.iter().filter(|_| settings.plain_routes);
        let config = PathConfig {
            name: settings.name,
            transport: settings.tunnel,
            max_datagram: datagram_len(settings.mtu).max(MIN_QUIC_DATAGRAM),
            pod_mtu: usize::try_from(settings.mtu).unwrap_or(usize::MAX),
            discovery: settings.discovery,
            trusted: settings.trusted_subnets.clone(),
            kernel_paths: routed.map(KernelPath::route_for).chain([KernelPath::Vxlan]).collect(),
        };
        Self {
            config: Arc::new(config),
            peers: BTreeMap::new(),
            relays: Relays::default(),
            unsettled: BTreeSet::new(),
            callers: BTreeMap::new(),
            next_token: tokens.next_u32(),
            tokens,
            budget: Budget::default(),
            underlay: Underlay::default(),
            timers: Timers::default(),
            events: VecDeque::new(),
            tables_changed: false,
        }
    }

    /// Returns the paths to a connected peer.
    pub fn get(&self, peer: PeerName) -> Option<&PeerPaths> {
        self.peers.get(&peer)
    }

    /// Returns whether any path to a peer works.
    pub fn is_established(&self, peer: PeerName) -> bool {
        self.get(peer).is_some_and(PeerPaths::is_established)
    }

    /// Returns whether a peer replies at an address in one of this host's LANs.
    pub(super) fn is_in_lan(&self, peer: PeerName) -> bool {
        self.get(peer)
            .and_then(PeerPaths::live_address)
            .is_some_and(|it| self.underlay.host.is_in_lan(it.ip()))
    }

    /// Moves the direct path to an address of the peer whenever that works.
    pub(super) fn prefer(&mut self, peer: PeerName, address: SocketAddr, now: Time) {
        if let Some(paths) = self.peers.get_mut(&peer) {
            paths.prefer(address, now);
            self.timers.update(peer, paths);
        }
    }

    /// Does the same, and gives up any other address to which the path should move.
    pub(super) fn insist_on(&mut self, peer: PeerName, address: SocketAddr, now: Time) {
        if let Some(paths) = self.peers.get_mut(&peer) {
            paths.forget_better_except(address);
        }
        self.prefer(peer, address, now);
    }

    /// Returns the path for packets to a peer, and the limit for datagrams on it.
    pub fn selected(&self, peer: PeerName) -> Option<(&Path, DatagramLimit)> {
        let selected = self.get(peer)?.selected()?;
        Some((
            &selected.path,
            self.relayed_limit(&selected.path).unwrap_or(selected.datagram_limit()),
        ))
    }

    /// Returns the path for data: the selected one, or the failed relayed one while no path works. Its probes may only be late.
    pub(crate) fn for_data(&self, peer: PeerName) -> Option<(&Path, DatagramLimit)> {
        match self.relays.paused(peer) {
            Some(path) if !self.get(peer)?.is_established() => {
                Some((path, self.relayed_limit(path)?))
            }
            _ => self.selected(peer),
        }
    }

    fn relayed_limit(&self, path: &Path) -> Option<DatagramLimit> {
        let Path::Relay(route) = path else { return None };
        // Only the path to the first relay matters here. Each relay respects the path MTU to its next hop.
        let first = self.get(route.first).and_then(PeerPaths::selected);
        let mut limit = first.map_or(DatagramLimit::UNLIMITED, |first| first.datagram_limit());
        if limit != DatagramLimit::UNLIMITED {
            limit.bytes = relayed_within(limit.bytes, route.then.len());
        }
        Some(limit)
    }

    /// Returns a probe on the path for packets to a peer, and its token. It does not count for the state of the path.
    pub(super) fn probe(&mut self, peer: PeerName) -> Option<(u32, Output)> {
        let path = self.get(peer)?.selected()?.path.clone();
        let token = self.next_token;
        self.next_token = self.tokens.next_u32();
        Some((token, Output::Probe { peer, path, token, kind: ProbeKind::Normal }))
    }

    /// Returns the routes to each node that has no direct path. Control connections use all of them.
    pub fn relays(&self) -> impl Iterator<Item = (PeerName, Arc<RelayRoute>)> {
        let is_direct =
            |peer: &PeerName| self.get(*peer).is_some_and(|it| it.bypass() == Stage::Trial);
        self.relays.control_routes().filter(move |(peer, _)| !is_direct(peer))
    }

    /// Returns the nodes that are reachable only through relays and have no link yet.
    pub fn unlinked(&self) -> impl Iterator<Item = &PeerName> {
        self.relays.routes().keys().filter(|peer| !self.peers.contains_key(peer))
    }

    /// Returns whether the forwarding tables must be built again, and resets this flag.
    pub(super) fn take_tables_changed(&mut self) -> bool {
        std::mem::take(&mut self.tables_changed)
    }

    /// Returns the next event, and the peer that it is about.
    pub(super) fn poll_event(&mut self) -> Option<(PeerName, PathEvent)> {
        self.events.pop_front()
    }

    /// Returns whether [`Paths::settle`] has work to do.
    pub(super) fn is_unsettled(&self) -> bool {
        !self.unsettled.is_empty()
    }

    /// Returns the time at which [`Paths::handle_timeout`] is due.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.timers.first().into_iter().chain(self.relays.poll_timeout()).min()
    }

    /// Handles everything that is due at `now`.
    pub(super) fn handle_timeout(&mut self, node: &Node, now: Time) {
        let due = self.timers.due(now);
        let is_any =
            due.iter().any(|peer| self.get(*peer).is_some_and(|paths| paths.hurried() > 0));
        let hurried = if is_any { self.peers.values().map(PeerPaths::hurried).sum() } else { 0 };
        let patience = self.budget.patience(hurried);
        for peer in &due {
            self.change(*peer, |paths| {
                paths.set_patience(patience);
                paths.handle_timeout(now);
            });
        }
        self.settle(node, now);
        for peer in due {
            let Some(paths) = self.peers.get_mut(&peer) else { continue };
            while let Some((path, kind)) = paths.poll_probe(self.next_token, now) {
                let probe = Output::Probe { peer, path, token: self.next_token, kind };
                self.events.push_back((peer, PathEvent::Output(probe)));
                self.next_token = self.tokens.next_u32();
            }
            self.timers.update(peer, paths);
        }
    }

    /// Returns the time that replies may take in addition, because this host is busy.
    pub(super) fn slack(&self) -> Duration {
        self.budget.slack()
    }

    /// Returns the time that replies may take in addition, because queues are full.
    pub(crate) fn queue_time(&self) -> Duration {
        self.budget.patience(0).idle_slack - self.budget.slack()
    }

    /// Returns a warning if this host has been too busy for a while.
    pub(super) fn overload_warning(&self) -> Option<Diagnosis> {
        self.budget.overload_warning()
    }

    /// Probes the paths to all peers whose state is not known from a recent probe. Relayed paths follow the links of their relays.
    pub(super) fn check_all(&mut self, now: Time) {
        for (peer, paths) in self.peers.iter_mut().filter(|(_, paths)| paths.unrelayed().is_some())
        {
            paths.check(now);
            self.timers.update(*peer, paths);
        }
    }

    /// Adapts the direct paths to the host's routes.
    pub(super) fn follow_routes(
        &mut self,
        egress: &mut dyn FnMut(IpAddr, &HostNetwork) -> Option<Egress>,
        avoided: &Avoided,
        now: Time,
    ) {
        for (peer, paths) in &mut self.peers {
            if paths.handle_avoided(
                avoided,
                |to| Some(egress(to, &self.underlay.host)?.source),
                now,
            ) {
                self.unsettled.insert(*peer);
            }
            if let Some(address) = paths.direct_address()
                && paths.handle_egress(
                    egress(address.ip(), &self.underlay.host),
                    &self.underlay.host,
                    now,
                )
            {
                self.unsettled.insert(*peer);
            }
        }
    }

    /// Returns whether a path that works leaves by the fresh port.
    pub(super) fn uses_fresh_port(&self) -> bool {
        let is_fresh =
            |paths: &PeerPaths| paths.pair().is_some_and(|pair| pair.local == Local::FreshPort);
        self.peers.values().any(|paths| is_fresh(paths) && paths.live_address().is_some())
    }

    /// Handles a new link. It replaces an existing one to the same peer.
    pub(super) fn handle_connected(&mut self, link: &LinkInfo, now: Time) {
        let mut paths = PeerPaths::new(&self.config, link, now);
        paths.timer = self.get(link.peer).and_then(|replaced| replaced.timer);
        self.timers.update(link.peer, &mut paths);
        self.peers.insert(link.peer, paths);
        self.tables_changed = true;
        self.relays.handle_change(now);
        self.unsettled.insert(link.peer);
    }

    /// Handles the end of the link to a peer. Returns the peer's last address.
    pub(super) fn handle_disconnected(&mut self, peer: PeerName, now: Time) -> Option<SocketAddr> {
        let lost = self.peers.remove(&peer);
        self.tables_changed = true;
        self.relays.handle_change(now);
        self.unsettled.insert(peer);
        let mut lost = lost?;
        self.timers.set(peer, &mut lost, None);
        if lost.is_relayed() {
            // The frame that closes the connection still needs the route.
            self.callers.insert(peer, now + CLOSE_TIME);
        }
        lost.direct_address()
    }

    /// Returns the streams that paths use.
    pub fn streams(&self) -> impl Iterator<Item = (PeerName, StreamId)> {
        self.peers.iter().filter_map(|(peer, paths)| Some((*peer, paths.stream()?.0.id)))
    }

    /// Replaces the stream to a peer.
    pub(super) fn set_stream(&mut self, peer: PeerName, stream: Option<Stream>, now: Time) {
        self.change(peer, |paths| paths.set_stream(stream, now));
    }

    /// Handles the end of a stream.
    pub(super) fn handle_stream_closed(&mut self, id: StreamId, now: Time) {
        let user =
            self.peers.iter().find(|(_, paths)| paths.stream().is_some_and(|(it, _)| it.id == id));
        if let Some(peer) = user.map(|(peer, _)| *peer) {
            self.change(peer, |paths| paths.handle_stream_closed(now));
        }
    }

    /// Continues the search for a direct path to a peer with a stream. `address` is the most likely one.
    pub(super) fn seek_udp(&mut self, peer: PeerName, address: SocketAddr, now: Time) {
        self.change(peer, |paths| paths.seek_udp(address, now));
        self.relays.handle_change(now);
    }

    /// Handles a change of other nodes' links.
    pub(super) fn handle_links_changed(&mut self, node: &Node, now: Time) {
        self.relays.handle_links_changed(now);
        let witnesses = |(peer, paths): (&PeerName, &PeerPaths)| {
            let found = Witnesses::of(node, self.config.name, *peer);
            Witnesses { is_watcher: found.is_watcher && paths.unrelayed().is_some(), ..found }
        };
        let all: Vec<Witnesses> = self.peers.iter().map(witnesses).collect();
        let watched = cadence::shares(all.iter().filter(|it| it.is_watcher).count(), node);
        for ((peer, paths), witnesses) in self.peers.iter_mut().zip(all) {
            paths.handle_witnesses(witnesses, watched, now);
            self.timers.update(*peer, paths);
            if let Some(address) = paths.live_address() {
                self.underlay.learn_nat64(node, *peer, address);
                let is_metered = node.is_metered(self.config.name) || node.is_metered(*peer);
                paths.set_costly_relays(is_metered && self.underlay.host.is_in_lan(address.ip()));
            }
        }
    }

    /// Replaces the reachable nodes that need a link and have none, each with whether relays must wait longer for it.
    pub(super) fn set_unlinked(&mut self, peers: &BTreeMap<PeerName, bool>, now: Time) {
        self.relays.set_unlinked(peers, now);
    }

    /// Handles a datagram that a peer sent through relays.
    fn handle_caller(&mut self, peer: PeerName, now: Time) {
        let before = self.callers.insert(peer, now + CALLER_TIME);
        if before.is_none_or(|until| until <= now) && self.relays.route_to(peer).is_none() {
            self.relays.handle_change(now);
        }
    }

    /// Changes the paths to one peer.
    fn change(&mut self, peer: PeerName, change: impl FnOnce(&mut PeerPaths)) {
        if let Some(paths) = self.peers.get_mut(&peer) {
            change(paths);
            self.timers.update(peer, paths);
            self.unsettled.insert(peer);
        }
    }

    fn handle_punch(&mut self, peer: PeerName, node: &Node, now: Time) {
        let addresses = || self.underlay.addresses_of(node, self.config.name, peer);
        let Some(paths) = self.peers.get_mut(&peer) else { return };
        let punch = paths.punch(addresses, true, now).map(PathEvent::Output);
        self.events.extend(punch.map(|punch| (peer, punch)));
        self.unsettled.insert(peer);
    }

    /// Collects the events of changed paths, and updates the relay routes if that is due.
    pub(super) fn settle(&mut self, node: &Node, now: Time) {
        let (mut peers, mut has_failed) = (std::mem::take(&mut self.unsettled), false);
        loop {
            for peer in &peers {
                let events = self.peers.get_mut(peer).map(PeerPaths::take_events);
                for event in events.into_iter().flatten() {
                    self.tables_changed = true;
                    has_failed |= matches!(event, PathEvent::Down(Path::Direct(_)));
                    match &event {
                        PathEvent::MtuChanged { .. }
                        | PathEvent::TablesChanged
                        | PathEvent::NeedsFreshPort
                        | PathEvent::Output(_)
                        | PathEvent::Up(Path::Kernel(_))
                        | PathEvent::Down(Path::Kernel(_)) => {}
                        PathEvent::Lossy(route) => {
                            if !self.relays.handle_loss(*peer, route, now) {
                                continue;
                            }
                        }
                        // Packets to this peer, and those that it relays, need another path at once.
                        PathEvent::Down(Path::Relay(route)) => {
                            self.relays.handle_silence(*peer, route, now);
                        }
                        _ => self.relays.handle_change(now),
                    }
                    self.events.push_back((*peer, event));
                }
            }
            if self.relays.poll_timeout().is_none_or(|at| at > now) {
                break;
            }
            self.update_relays(node, now);
            peers = self.peers.keys().copied().collect();
        }
        if has_failed {
            // The cause may concern other peers too.
            self.check_all(now);
        }
        for peer in peers {
            let Some(paths) = self.peers.get_mut(&peer) else { continue };
            self.timers.update(peer, paths);
            let state = paths.poll_link_state(now).map(PathEvent::LinkState);
            self.events.extend(state.map(|state| (peer, state)));
        }
    }

    /// Updates the relay routes, and continues the search for peers without a direct path.
    fn update_relays(&mut self, node: &Node, now: Time) {
        let us = self.config.name;
        let own = self.peers.iter().filter_map(|(peer, paths)| {
            Some((*peer, paths.unrelayed()?.monitor.quality().rtt().unwrap_or_default()))
        });
        self.callers.retain(|_, until| *until > now);
        let own: BTreeMap<PeerName, Duration> = own.collect();
        let linked = self.peers.iter().map(|(peer, paths)| (*peer, paths.needs_relay(now)));
        let linked = linked.filter(|(peer, is_due)| *is_due || !own.contains_key(peer));
        let callers = self.callers.keys().filter(|peer| !own.contains_key(peer));
        let others: Vec<_> = linked.chain(callers.map(|peer| (*peer, true))).collect();
        self.tables_changed |= self.relays.update(
            us,
            (node.topology(), &|it| !node.is_metered(it)),
            own,
            others.into_iter(),
            now,
        );
        let resorts = BTreeSet::from_iter(
            self.peers.iter().filter(|(_, paths)| paths.uses_avoided()).map(|(peer, _)| *peer),
        );
        for (peer, paths) in &mut self.peers {
            // One avoided path is no better than another.
            let route = self
                .relays
                .route_to(*peer)
                .filter(|route| !(resorts.contains(peer) && resorts.contains(&route.first)));
            self.tables_changed |= paths.set_relay(route, now);
            let punch = paths
                .punch(|| self.underlay.addresses_of(node, us, *peer), false, now)
                .map(PathEvent::Output);
            self.events.extend(punch.map(|punch| (*peer, punch)));
        }
        if self.config.discovery {
            let due = self.relays.poll_dials(now).into_iter();
            for peer in due.filter(|peer| !self.peers.contains_key(peer)) {
                let endpoint = Endpoint::Address(virtual_address(&peer), peer);
                let dial = Output::Dial { endpoint, is_fresh: false, knock: None };
                self.events.push_back((peer, PathEvent::Output(dial)));
            }
        }
    }
}
