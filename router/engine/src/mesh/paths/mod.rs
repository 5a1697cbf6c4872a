//! The paths to all peers, and the routes through relays.
//!
//! A session is end to end, whatever path its packets take. [`peer_paths`] monitors the paths to one peer and selects
//! one of them. [`relays`] chooses routes through other nodes from the links that all nodes publish.
//!
//! [`Paths`] is a state machine of its own: the engine passes in what it learns about peers and probes, and carries out
//! the events.

mod delivery;
mod monitor;
mod mtu;
mod path;
mod peer_paths;
mod punch;
mod quality;
mod relays;
mod routes;
mod rtt_class;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use tracing::field::display;
use tracing::{debug, info, warn};
use weft_crypto::PeerName;
use weft_gossip::{Endpoint, LinkState, Time, Topology};

use super::{LinkInfo, Mesh};
use crate::link::{LinkId, virtual_address};
use crate::output::Output;
use crate::settings::Settings;
use monitor::Patience;
pub(super) use path::{MonitoredPath, describe};
pub(crate) use peer_paths::PeerPaths;
pub(super) use quality::Quality;
use relays::Relays;
use routes::relays_of;
use weft_path::{
    Arrival, KernelPath, Path, ProbeKind, RelayRoute, ShortId, Transport, datagram_len,
    relayed_within,
};

/// The interval between checks of the traffic to each peer.
pub(crate) const TRAFFIC_INTERVAL: Duration = Duration::from_millis(500);

/// The number of suspected paths above which this node may be the cause.
const MANY_SUSPECTED: usize = 8;

/// The interval between probes on a suspected path while most paths of this node are suspected. Then this host or its
/// network is the cause, and no other path is better. Quick probes would only add to the load.
const PATIENT_INTERVAL: Duration = Duration::from_millis(250);

/// The time that replies may take in addition while this host is busy, as a multiple of the delay of its own timers. A
/// reply waits for several threads of both hosts.
const LAG_SLACK: u32 = 4;

/// The maximum delay that counts, so that a host that was suspended soon notices dead paths.
const MAX_LAG: Duration = Duration::from_secs(2);

/// The mean delay of timers from which operators are warned, and the number of checks for the mean. A single pause causes
/// no warning.
const OVERLOAD_LAG: Duration = Duration::from_millis(300);
const LAG_CHECKS: u32 = 64;

/// The time for which a node without a link gets replies through relays after its last datagram.
const CALLER_TIME: Duration = Duration::from_secs(15);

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
    /// The peer has replied on a kernel path for the first time.
    KernelPathConfirmed,
    /// The relays on this route forward probes, but not most other packets.
    Lossy(Arc<RelayRoute>),
    /// The peer was found at another address, and the path to it works.
    Moved { before: Option<SocketAddr>, address: SocketAddr },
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
    /// The nodes without a link that have sent datagrams through relays, and the time until which they get replies.
    callers: BTreeMap<PeerName, Time>,
    /// The token of the next probe.
    next_token: u32,
    /// The time of the last check of the traffic, and the recent delay of these checks. It shows how busy this host is.
    checked: Option<Time>,
    lag: Duration,
    /// The mean delay over about [`LAG_CHECKS`] checks.
    mean_lag: Duration,
    timers: Timers,
    events: VecDeque<(PeerName, PathEvent)>,
    tables_changed: bool,
}

impl Paths {
    pub(super) fn new(settings: &Settings) -> Self {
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
            next_token: 0,
            checked: None,
            lag: Duration::ZERO,
            mean_lag: Duration::ZERO,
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

    /// Returns the path for packets to a peer, and the limit for datagrams on it.
    pub fn selected(&self, peer: PeerName) -> Option<(&Path, DatagramLimit)> {
        let selected = self.get(peer)?.selected()?;
        let Path::Relay(route) = &selected.path else {
            return Some((&selected.path, selected.datagram_limit()));
        };
        // Only the path to the first relay matters here. Each relay respects the path MTU to its next hop.
        let first = self.get(route.first).and_then(PeerPaths::selected);
        let mut limit = first.map_or(DatagramLimit::UNLIMITED, |first| first.datagram_limit());
        if limit != DatagramLimit::UNLIMITED {
            limit.bytes = relayed_within(limit.bytes, route.then.len());
        }
        Some((&selected.path, limit))
    }

    /// Returns a probe on the path for packets to a peer, and its token. It does not count for the state of the path.
    pub(super) fn probe(&mut self, peer: PeerName) -> Option<(u32, Output)> {
        let path = self.get(peer)?.selected()?.path.clone();
        let token = self.next_token;
        self.next_token = token.wrapping_add(1);
        Some((token, Output::Probe { peer, path, token, kind: ProbeKind::Normal }))
    }

    /// Returns the routes to each node that has no direct path. Control connections use all of them.
    pub fn relays(&self) -> impl Iterator<Item = (PeerName, Arc<RelayRoute>)> {
        self.relays.control_routes()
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
    pub(super) fn handle_timeout(&mut self, topology: &Topology, now: Time) {
        let due = self.timers.due(now);
        let many = due.iter().any(|peer| self.get(*peer).is_some_and(PeerPaths::is_suspected)) && {
            let suspected = self.peers.values().filter(|paths| paths.is_suspected()).count();
            suspected > MANY_SUSPECTED && 2 * suspected > self.peers.len()
        };
        let pace = if many { PATIENT_INTERVAL } else { Duration::ZERO };
        let patience = Patience { slack: self.slack(), pace: pace.max(self.lag) };
        for peer in &due {
            self.change(*peer, |paths| {
                paths.set_patience(patience);
                paths.handle_timeout(now);
            });
        }
        self.settle(topology, now);
        for peer in due {
            let Some(paths) = self.peers.get_mut(&peer) else { continue };
            while let Some((path, kind)) = paths.poll_probe(self.next_token, now) {
                let probe = Output::Probe { peer, path, token: self.next_token, kind };
                self.events.push_back((peer, PathEvent::Output(probe)));
                self.next_token = self.next_token.wrapping_add(1);
            }
            self.timers.update(peer, paths);
        }
    }

    /// Handles a check of the traffic. Its delay shows how busy this host is.
    fn handle_check(&mut self, now: Time) {
        if let Some(before) = self.checked.replace(now) {
            let late = now.since(before).saturating_sub(TRAFFIC_INTERVAL).min(MAX_LAG);
            self.lag = late.max(self.lag / 2);
            self.mean_lag = (self.mean_lag * (LAG_CHECKS - 1) + late) / LAG_CHECKS;
        }
    }

    /// Returns the time that replies may take in addition, because this host is busy.
    pub(super) fn slack(&self) -> Duration {
        LAG_SLACK * self.lag
    }

    /// Returns a warning if this host has been too busy for a while.
    pub(super) fn overload_warning(&self) -> Option<String> {
        (self.mean_lag >= OVERLOAD_LAG).then(|| {
            format!(
                "this host is overloaded: the daemon's timers are {} ms late on average, so it notices failures later, \
                 and other nodes may take it for dead: reduce the load, or raise the daemon's CPU limit",
                self.mean_lag.as_millis()
            )
        })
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
        lost.direct_address()
    }

    /// Handles a change of other nodes' links.
    pub(super) fn handle_links_changed(&mut self, now: Time) {
        self.relays.handle_links_changed(now);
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

    fn handle_punch(&mut self, peer: PeerName, topology: &Topology, now: Time) {
        let addresses = || topology.addresses_of(peer);
        let Some(paths) = self.peers.get_mut(&peer) else { return };
        let punch = paths.punch(addresses, true, now).map(PathEvent::Output);
        self.events.extend(punch.map(|punch| (peer, punch)));
        self.unsettled.insert(peer);
    }

    /// Collects the events of changed paths, and updates the relay routes if that is due.
    pub(super) fn settle(&mut self, topology: &Topology, now: Time) {
        let mut peers = std::mem::take(&mut self.unsettled);
        loop {
            for peer in &peers {
                let events = self.peers.get_mut(peer).map(PeerPaths::take_events);
                for event in events.into_iter().flatten() {
                    self.tables_changed = true;
                    match &event {
                        PathEvent::MtuChanged { .. }
                        | PathEvent::KernelPathConfirmed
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
            self.update_relays(topology, now);
            peers = self.peers.keys().copied().collect();
        }
        for peer in peers {
            let Some(paths) = self.peers.get_mut(&peer) else { continue };
            self.timers.update(peer, paths);
            let state = paths.poll_link_state(now).map(PathEvent::LinkState);
            self.events.extend(state.map(|state| (peer, state)));
        }
    }

    /// Updates the relay routes, and continues the search for peers without a direct path.
    fn update_relays(&mut self, topology: &Topology, now: Time) {
        let us = self.config.name;
        let own = self.peers.iter().filter_map(|(peer, paths)| {
            Some((*peer, paths.unrelayed()?.monitor.quality().rtt().unwrap_or_default()))
        });
        self.callers.retain(|_, until| *until > now);
        let linked = self.peers.iter().map(|(peer, paths)| (*peer, paths.needs_discovery(now)));
        let others = linked.chain(self.callers.keys().map(|peer| (*peer, true)));
        self.tables_changed |= self.relays.update(us, topology, own.collect(), others, now);
        for (peer, paths) in &mut self.peers {
            self.tables_changed |= paths.set_relay(self.relays.route_to(*peer), now);
            let punch =
                paths.punch(|| topology.addresses_of(*peer), false, now).map(PathEvent::Output);
            self.events.extend(punch.map(|punch| (*peer, punch)));
        }
        if self.config.discovery {
            let due = self.relays.poll_dials(now).into_iter();
            for peer in due.filter(|peer| !self.peers.contains_key(peer)) {
                let dial = Output::Dial(Endpoint::Address(virtual_address(&peer), peer));
                self.events.push_back((peer, PathEvent::Output(dial)));
            }
        }
    }
}

impl Mesh {
    /// Handles a datagram of a control connection that came through relays.
    pub fn handle_caller(&mut self, peer: PeerName, now: Time) {
        self.paths.handle_caller(peer, now);
    }

    /// Returns the member with this ID. Returns `None` if there is none, or more than one.
    pub fn peer_of_id(&self, id: ShortId) -> Option<PeerName> {
        let mut names = self.node.topology().names_with(&id.0);
        names.next().filter(|_| names.next().is_none())
    }

    /// Returns the paths to all peers.
    pub fn paths(&self) -> &Paths {
        &self.paths
    }

    /// Handles the reply to the probe with this token. It arrived in the session with `peer`, so no other node can have
    /// sent it.
    pub fn handle_probe_reply(&mut self, peer: PeerName, token: u32, now: Time) {
        self.handle_ping_reply(peer, token, now);
        self.paths.change(peer, |paths| paths.handle_reply(token, now));
    }

    /// Handles a probe that the data plane has already answered.
    pub fn handle_probe(&mut self, peer: PeerName, via: Arrival, urgent: bool, now: Time) {
        self.paths.change(peer, |paths| paths.handle_probe(via, urgent, now));
    }

    /// Handles an authentic packet from a new source address.
    pub fn handle_source_address(&mut self, peer: PeerName, from: SocketAddr, now: Time) {
        self.paths.change(peer, |paths| paths.handle_source_address(from, now));
    }

    /// Handles a peer's report of missing packets. `sent` is the number of packets sent to the peer so far, without
    /// probes and replies.
    pub fn handle_report(&mut self, peer: PeerName, sent: u64, missing: u32) {
        self.paths.change(peer, |paths| paths.handle_report(sent, missing));
    }

    /// Handles the traffic since the last call. Call this every [`TRAFFIC_INTERVAL`]. For each peer, `sent` contains the
    /// number of packets sent so far, without probes and replies, and whether there were long ones since the last call.
    /// `kernel` is the number of packets that the kernel paths have sent since then, without probes.
    pub(crate) fn handle_traffic(
        &mut self,
        sent: impl Iterator<Item = (PeerName, u64, bool)>,
        kernel: u64,
        now: Time,
    ) {
        self.paths.handle_check(now);
        for (peer, sent, long) in sent {
            if let Some(paths) = self.paths.peers.get_mut(&peer)
                && paths.handle_traffic(sent, long, kernel, now)
            {
                self.paths.timers.update(peer, paths);
            }
        }
    }

    /// Handles the request of a peer to join a round of hole punching.
    pub fn handle_punch(&mut self, link: LinkId, now: Time) {
        if let Some(peer) = self.peers.peer_of_link(link) {
            self.paths.handle_punch(peer, self.node.topology(), now);
        }
    }

    /// Carries out an event about the paths to a peer.
    pub(super) fn handle_path_event(&mut self, peer: PeerName, event: PathEvent, now: Time) {
        let label = || self.label(peer);
        match event {
            PathEvent::Up(path) => {
                let (transport, path, _) = describe(&path);
                info!(peer = label(), transport, path, "data path established");
                self.release_callers(now);
            }
            PathEvent::Down(path) => {
                let (transport, path, _) = describe(&path);
                warn!(peer = label(), transport, path, "data path failed, no reply to probes");
            }
            // Only the tables change.
            PathEvent::KernelPathConfirmed => {}
            PathEvent::Lossy(route) => {
                let relays: Vec<_> = relays_of(&route).map(|relay| self.label(*relay)).collect();
                warn!(
                    peer = label(),
                    ?relays,
                    "relays forward probes but drop packets, avoiding them"
                );
            }
            PathEvent::Moved { before, address } => {
                let before = before.map(display);
                info!(peer = label(), before, %address, "data path established at a new address");
                // Other nodes may reach the peer at the new address too.
                self.node.handle_address(peer, address, now);
            }
            PathEvent::MtuChanged { mtu, known: true } => {
                info!(peer = label(), mtu, "path carries Pod packets up to this MTU");
            }
            PathEvent::MtuChanged { mtu, known: false } => {
                debug!(peer = label(), mtu, "path carries Pod packets of at least this MTU");
            }
            PathEvent::LinkState(state) => {
                self.reconsider_neighbours();
                if state.is_established() {
                    self.rejoin.found(peer);
                } else {
                    self.close_double(peer);
                }
                self.node.handle_link_state(peer, state, now);
            }
            PathEvent::Output(output) => self.outputs.push_back(output),
        }
    }
}
