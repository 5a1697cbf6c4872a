//! All paths to one peer: which of them work, and which one carries its packets.
//!
//! Every path is probed while it exists, so its state is known before it is needed. [`select`] decides which one is
//! used. Paths are only proposed and withdrawn here:
//!
//! | path | exists |
//! |---|---|
//! | direct | always, except to a peer whose address is not known yet |
//! | relayed | while no other path works or the direct one loses much ([`bypass`]), if [`super::relays`] knows a route |
//! | tunnelled | if the operator has configured it, or while the direct path is unreliable |
//! | stream | while a TCP connection to the peer exists; see [`streamed`] |
//! | kernel: VXLAN and plain routes | if the operator trusts the network of the peer's address |
//!
//! **Kernel paths** are not selected for sealed packets. While one works, the kernel carries the packets of Pods
//! ([`PeerPaths::kernel_path`]), and everything else takes the selected path. The peer answers their probes only if it
//! trusts this node's network as well. Probes over plain routes arrive only within a subnet.
//!
//! **The control connection takes the same path as the packets.** So while the peer is reached through relays or a
//! stream, the tunnelled path is not probed, and the peer's probes of it get no reply.
//!
//! [`moves`] changes the addresses of the direct path.

pub(super) mod bypass;
mod moves;
mod resort;
mod streamed;
mod traffic;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use weft_gossip::{LinkState, Time};

use super::batches::Batches;
use super::budget::Patience;
use super::cadence::{Cadence, Witnesses};
use super::contest::Contest;
use super::delivery::Delivery;
use super::loss::Loss;
use super::monitor::{PathEnd, Suspicion};
use super::mtu::PathMtu;
use super::own_end::OwnEnd;
use super::path::{MonitoredPath, select, select_kernel};
use super::punch::Punch;
use super::throughput::Throughput;
use super::{PathConfig, PathEvent, rtt_class};
use crate::link::{LinkId, is_virtual};
use crate::mesh::LinkInfo;
use bypass::{Bypass, Stage};
use weft_forwarding::{Arrival, KernelPath, Pair, Path, ProbeKind, RelayRoute, Transport};

/// The time to wait for the first reply on a direct path before the tunnelled path is probed.
const TUNNEL_DELAY: Duration = Duration::from_secs(1);

/// The time to wait for the first reply on a direct path before relays and other addresses are tried.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The time until the first probe on a kernel path. Until then, the kernel is configured.
const KERNEL_SETUP_TIME: Duration = Duration::from_millis(200);

/// The time from the first reply on a kernel path to the probe that fills the MTU. Then the peer has had a reply as well,
/// and accepts the packets of Pods.
const KERNEL_ACCEPT_TIME: Duration = Duration::from_secs(1);

/// The time after a sign of life in which the report of another node counts for nothing.
const WITNESS_AFTER: Duration = Duration::from_millis(700);

/// The state machine of all paths to one peer.
///
/// After each call that changes it, call `take_events`, `poll_probe` and `poll_link_state`. Call `handle_timeout` at the
/// time that `poll_timeout` returns.
#[derive(Debug)]
pub struct PeerPaths {
    link: LinkId,
    end: PathEnd,
    config: Arc<PathConfig>,
    /// Whether the control connection can carry data packets. It cannot if it was dialled through relays.
    can_tunnel: bool,
    /// Invariant: at most one path of each kind.
    paths: Vec<MonitoredPath>,
    /// The number of [`Self::confirmed_kernel_paths`] after the last change.
    confirmed: usize,
    /// The kernel path that carries the packets of Pods.
    kernel_path: Option<KernelPath>,
    candidate: Option<MonitoredPath>,
    /// A pair whose validation failed, and the time until which it is ignored.
    ignored: Option<(Pair, Time)>,
    /// See [`Self::second_address`], with the time at which it is forgotten.
    second: Option<(SocketAddr, Time)>,
    /// A better address of the peer, which the direct path has left.
    better: Option<moves::BetterAddress>,
    /// The last address that the direct path has left without the peer's request.
    former: Option<SocketAddr>,
    /// The host's LANs.
    lans: Vec<IpNet>,
    own_end: OwnEnd,
    /// See [`crate::SharedSettings::knows_uplinks`].
    knows_uplinks: bool,
    cadence: Cadence,
    witnesses: Witnesses,
    punch: Punch,
    /// The last published state of the link, and the time at which it was published.
    published: (LinkState, Time),
    /// The number of packets that had been sent at the last check of the traffic.
    sent: u64,
    /// Whether that check found no traffic.
    is_idle: bool,
    /// The time of the last check that found some.
    used: Time,
    /// The counter of the peer's data on the selected path, and the time at which it was read.
    arrivals: (u64, Time),
    /// The time of this peer's entry in [`super::Timers`].
    pub(super) timer: Option<Time>,
    delivery: Delivery,
    pub(super) loss: Loss,
    batches: Batches,
    throughput: Throughput,
    contest: Contest,
    bypass: Bypass,
    resort: resort::Resort,
    events: Vec<PathEvent>,
}

impl PeerPaths {
    /// Creates the paths to a peer that has just connected.
    pub(super) fn new(config: &Arc<PathConfig>, link: &LinkInfo, now: Time) -> Self {
        let end = PathEnd::new(config.name, link.peer);
        let is_relayed = is_virtual(&link.address);
        let direct =
            (!is_relayed).then_some(Path::Direct(Pair { remote: link.address, local: link.local }));
        let mut paths = Self {
            link: link.id,
            end,
            config: config.clone(),
            can_tunnel: link.carries_packets && !is_relayed,
            paths: Vec::new(),
            confirmed: 0,
            kernel_path: None,
            candidate: None,
            ignored: None,
            second: None,
            better: None,
            former: None,
            lans: Vec::new(),
            own_end: OwnEnd::default(),
            knows_uplinks: link.settings.knows_uplinks,
            cadence: Cadence::new(link.settings.knows_uplinks),
            witnesses: Witnesses::default(),
            punch: Punch::default(),
            published: (LinkState::Pending, now),
            sent: 0,
            is_idle: true,
            used: Time::START,
            arrivals: (0, now),
            timer: None,
            delivery: Delivery::default(),
            loss: Loss::default(),
            batches: Batches::default(),
            throughput: Throughput::default(),
            contest: Contest::default(),
            bypass: Bypass::default(),
            resort: resort::Resort::default(),
            events: Vec::new(),
        };
        let first = direct.or(link.stream.map(Path::Stream));
        paths.paths.extend(first.map(|path| paths.new_path(path, now)));
        paths.update(now);
        paths
    }

    fn new_path(&self, path: Path, now: Time) -> MonitoredPath {
        let interval = self.cadence.interval(&path);
        MonitoredPath::new(path, self.end, interval, now)
    }

    /// Returns the path for sealed packets. It may not work. Returns `None` if there is none.
    pub(crate) fn selected(&self) -> Option<&MonitoredPath> {
        select(self.paths.iter().filter(|path| !self.is_passed_over(path)), self.config.transport)
    }

    /// Returns the best path that works and needs no relay.
    pub(super) fn unrelayed(&self) -> Option<&MonitoredPath> {
        let working =
            self.paths.iter().filter(|path| path.is_alive() && !self.is_passed_over(path));
        select(working.filter(|path| !path.path.is_relayed()), self.config.transport)
    }

    fn find(&self, is_kind: impl Fn(&Path) -> bool) -> Option<&MonitoredPath> {
        self.paths.iter().find(|path| is_kind(&path.path))
    }

    /// Returns the direct path. It exists even if it does not work.
    pub(crate) fn direct(&self) -> Option<&MonitoredPath> {
        self.find(|path| matches!(path, Path::Direct(_)))
    }

    /// Returns the ends of the direct path.
    pub fn pair(&self) -> Option<Pair> {
        let Path::Direct(pair) = self.direct()?.path else { return None };
        Some(pair)
    }

    /// Returns the peer's address on the direct path.
    pub(crate) fn direct_address(&self) -> Option<SocketAddr> {
        self.pair().map(|pair| pair.remote)
    }

    /// Returns the address at which the peer replies.
    pub(crate) fn live_address(&self) -> Option<SocketAddr> {
        self.direct_address().filter(|_| self.direct().is_some_and(MonitoredPath::is_alive))
    }

    fn relay(&self) -> Option<&MonitoredPath> {
        self.find(Path::is_relayed)
    }

    /// Returns the tunnelled path while it is probed.
    pub(crate) fn tunnel(&self) -> Option<&MonitoredPath> {
        self.find(|path| *path == Path::Tunnel)
    }

    /// Returns the path over VXLAN, whether or not it works. There is one if this node trusts the peer's network.
    pub(crate) fn vxlan(&self) -> Option<&MonitoredPath> {
        self.find(|path| *path == Path::Kernel(KernelPath::Vxlan))
    }

    /// Returns the kernel paths on which the peer has ever replied.
    pub(crate) fn confirmed_kernel_paths(&self) -> impl Iterator<Item = KernelPath> {
        let confirmed = self.paths.iter().filter(|path| path.monitor.is_confirmed());
        confirmed.filter_map(MonitoredPath::kernel)
    }

    /// Returns the path on which the kernel carries the packets of Pods. One plain route stands for all of them.
    pub fn kernel_path(&self) -> Option<KernelPath> {
        self.kernel_path
    }

    /// Returns whether the kernel carries the packets of Pods.
    pub(crate) fn uses_kernel(&self) -> bool {
        self.kernel_path.is_some()
    }

    /// Returns the path for the packets of Pods.
    pub(crate) fn for_pods(&self) -> Option<&MonitoredPath> {
        select_kernel(&self.paths).or_else(|| self.selected())
    }

    /// Returns whether any path for sealed packets works.
    pub(crate) fn is_established(&self) -> bool {
        self.paths.iter().any(|path| path.is_alive() && path.kernel().is_none())
    }

    /// Returns the address and port of the peer if its network is trusted.
    pub(crate) fn trusted_address(&self) -> Option<(IpAddr, u16)> {
        let address = self.direct_address()?;
        let ip = address.ip().to_canonical();
        let is_trusted = self.config.trusted.iter().any(|subnet| subnet.contains(&ip));
        is_trusted.then_some((ip, address.port()))
    }

    /// Returns whether relays and other addresses are needed, because no path works without them.
    pub(super) fn needs_discovery(&self, now: Time) -> bool {
        self.unrelayed().is_none()
            && self.direct().is_none_or(|direct| direct.monitor.is_unreliable(DIRECT_TIMEOUT, now))
            && self.stream().is_none_or(|(_, monitor)| monitor.is_unreliable(DIRECT_TIMEOUT, now))
    }

    /// Returns whether a route through relays is needed.
    pub(super) fn needs_relay(&self, now: Time) -> bool {
        self.needs_discovery(now)
            || self.bypass.stage != Stage::Direct
            || self.avoids_direct() && self.stream().is_none()
    }

    /// Sets whether relays would cost money although the direct path is free.
    pub(super) fn set_costly_relays(&mut self, is_costly: bool) {
        self.bypass.is_costly = is_costly;
    }

    /// Returns whether the tunnelled path must be probed.
    fn needs_tunnel(&self, now: Time) -> bool {
        self.can_tunnel
            && self.relay().is_none()
            && self.stream().is_none()
            && match self.config.transport {
                Transport::Udp | Transport::Tcp => false,
                Transport::Quic => true,
                Transport::Auto => self
                    .direct()
                    .is_some_and(|direct| direct.monitor.is_unreliable(TUNNEL_DELAY, now)),
            }
    }

    /// Returns whether the peer is reached only through relays.
    pub(crate) fn is_relayed(&self) -> bool {
        self.direct().is_none() && self.stream().is_none()
            || self.relay().is_some_and(MonitoredPath::is_alive)
                && self.bypass.stage != Stage::Trial
    }

    /// Returns the number of paths that are probed quickly.
    pub(super) fn hurried(&self) -> usize {
        self.paths
            .iter()
            .filter(|path| path.monitor.is_hurried() && path.kernel().is_none())
            .count()
    }

    /// Probes the paths whose state is not known from a recent probe.
    pub(super) fn check(&mut self, now: Time) {
        self.paths.iter_mut().for_each(|path| path.monitor.check(now));
    }

    /// Handles what the peer's other neighbours report, and [`super::cadence::shares`].
    pub(super) fn handle_witnesses(&mut self, witnesses: Witnesses, watched: u32, now: Time) {
        let before = std::mem::replace(&mut self.witnesses, witnesses);
        self.cadence.watched = witnesses.is_watcher.then_some(watched);
        for path in self.paths.iter_mut().filter(|path| path.kernel().is_none()) {
            path.monitor.set_interval(self.cadence.interval(&path.path));
            // A path in use has probes of its own, and a false alarm would cost more there.
            let has_failed = witnesses.failed > before.failed && self.is_idle;
            match witnesses.direct < before.direct {
                true if has_failed && now.since(path.monitor.last_alive()) > WITNESS_AFTER => {
                    path.monitor.handle_suspicion(Suspicion::Witness, now);
                }
                true => path.monitor.check(now),
                false => {}
            }
        }
    }

    /// Handles the counter of the peer's data on the selected path.
    pub(super) fn handle_arrivals(&mut self, count: u64, now: Time) {
        let (before, after) = std::mem::replace(&mut self.arrivals, (count, now));
        if before != count
            && let Some(selected) = self.selected().map(|path| path.path.clone())
        {
            let paths = self.paths.iter_mut().filter(|path| path.path == selected);
            paths.for_each(|path| path.monitor.handle_data(after, now));
        }
    }

    /// Sets the allowances for missing replies on all paths.
    pub(super) fn set_patience(&mut self, patience: Patience) {
        for path in self.paths.iter_mut().chain(&mut self.candidate) {
            path.monitor.set_patience(patience);
        }
    }

    /// Returns the last state of the link that [`Self::poll_link_state`] has returned.
    pub(crate) fn published_state(&self) -> LinkState {
        self.published.0
    }

    /// Returns the events since the last call.
    pub(super) fn take_events(&mut self) -> Vec<PathEvent> {
        std::mem::take(&mut self.events)
    }

    /// Returns the time at which [`PeerPaths::handle_timeout`] is due.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.paths
            .iter()
            .chain(&self.candidate)
            .map(MonitoredPath::poll_timeout)
            .chain(self.own_end.poll_timeout())
            .chain(self.batches.poll_timeout())
            .chain(self.contest.poll_timeout())
            .chain(self.resort.due)
            .chain(self.better.map(|better| better.due))
            .min()
    }

    /// Returns the next probe that is due, and its path. `token` identifies its reply.
    pub(super) fn poll_probe(&mut self, token: u32, now: Time) -> Option<(Path, ProbeKind)> {
        let regular = self.paths.iter_mut().chain(&mut self.candidate).find_map(|path| {
            let kind = path.poll_probe(token, now)?;
            Some((path.path.clone(), kind))
        });
        regular
            .or_else(|| self.poll_batch_probe(token, now))
            .or_else(|| self.poll_contest(token, now))
    }

    /// Returns the state of the link for other nodes if it has changed. Call this after the relay route was updated.
    pub(super) fn poll_link_state(&mut self, now: Time) -> Option<LinkState> {
        let state = self.link_state(now);
        if state == self.published.0 {
            return None;
        }
        self.published = (state, now);
        Some(state)
    }

    fn link_state(&self, now: Time) -> LinkState {
        let (before, since) = self.published;
        if let Some(path) = self.unrelayed() {
            let rtt = path.monitor.quality().shortest_rtt().unwrap_or_default();
            return LinkState::Direct(match before {
                LinkState::Direct(class) => rtt_class::update(class, now.since(since), rtt),
                LinkState::Pending | LinkState::Relayed | LinkState::Dead => {
                    rtt_class::from_rtt(rtt)
                }
            });
        }
        let has_failed = |path: &MonitoredPath| path.monitor.dead_since().is_some();
        match self.relay() {
            // If the link was established, a new relayed path counts as working until it fails. An idle link
            // can wait for the reply, and its peer may be dead.
            Some(relay) if relay.is_alive() || before.is_established() && !self.is_idle => {
                LinkState::Relayed
            }
            _ if before == LinkState::Pending && !self.direct().is_some_and(has_failed) => {
                LinkState::Pending
            }
            _ => LinkState::Dead,
        }
    }

    /// Handles everything that is due at `now`.
    pub(super) fn handle_timeout(&mut self, now: Time) {
        for path in self.paths.iter_mut().chain(&mut self.candidate) {
            self.events.extend(path.handle_timeout(now));
        }
        self.update(now);
    }

    /// Handles the reply to the probe with this token. Returns the time that it has spent in queues.
    pub(super) fn handle_reply(&mut self, token: u32, now: Time) -> Duration {
        let mut waited = Duration::ZERO;
        for path in self.paths.iter_mut().chain(&mut self.candidate) {
            let before = path.monitor.last_alive();
            self.events.extend(path.handle_reply(token, now));
            if path.monitor.last_alive() != before {
                waited = path.monitor.quality().queue_time();
            }
        }
        self.contest.handle_reply(token, now);
        self.events.extend(self.batches.handle_reply(token).then_some(PathEvent::TablesChanged));
        self.update(now);
        waited
    }

    /// Handles a probe from the peer, which the data plane has already answered.
    pub(super) fn handle_probe(&mut self, via: Arrival, kind: ProbeKind, now: Time) {
        match via {
            Arrival::Direct(pair) => self.handle_source(pair, kind == ProbeKind::Chosen, now),
            Arrival::Stream(stream) => self.handle_streamed_probe(stream, now),
            Arrival::Relay | Arrival::Tunnel | Arrival::Kernel(_) => {}
        }
        // A peer with several addresses may send its probes for the direct path from another one.
        let is_known = self.paths.iter().chain(&self.candidate).any(|path| path.carries(via));
        let via = match (via, self.pair()) {
            (Arrival::Direct(_), Some(pair)) if !is_known => Arrival::Direct(pair),
            _ => via,
        };
        let paths = self.paths.iter_mut().chain(&mut self.candidate);
        for path in paths.filter(|path| path.carries(via)) {
            path.monitor.handle_probe(kind == ProbeKind::Urgent, now);
        }
        self.update(now);
    }

    /// Sets the route for a relayed path. It is used only while it is needed. Returns whether the relayed path
    /// has changed.
    pub(super) fn set_relay(&mut self, route: Option<&Arc<RelayRoute>>, now: Time) -> bool {
        let route = route.filter(|_| self.needs_relay(now));
        let path = route.map(|route| Path::Relay(Arc::clone(route)));
        if self.relay().map(|relay| &relay.path) == path.as_ref() {
            return false;
        }
        self.paths.retain(|path| !path.path.is_relayed());
        self.paths.extend(path.map(|path| self.new_path(path, now)));
        self.delivery.restart();
        self.update(now);
        true
    }

    /// Adds and removes paths after a change.
    fn update(&mut self, now: Time) {
        self.update_resort(now);
        self.share_suspicion(now);
        self.finish_validation(now);
        self.update_second_address(now);
        self.try_own_end(now);
        self.try_better_address(now);
        self.update_bypass(now);
        let needs_relay = self.unrelayed().is_none()
            || self.bypass.stage == Stage::Trial
            || self.is_last_resort();
        self.paths.retain(|path| {
            !path.path.is_relayed() || needs_relay && path.monitor.dead_since().is_none()
        });
        match (self.needs_tunnel(now), self.tunnel().is_some()) {
            (true, false) => self.paths.push(self.new_path(Path::Tunnel, now)),
            (false, true) => self.paths.retain(|path| path.path != Path::Tunnel),
            (true, true) | (false, false) => {}
        }
        match (self.trusted_address().is_some(), self.vxlan().is_some()) {
            (true, false) => {
                let new =
                    |path: &KernelPath| self.new_path(Path::Kernel(*path), now + KERNEL_SETUP_TIME);
                self.paths.extend(self.config.kernel_paths.iter().map(new).collect::<Vec<_>>());
            }
            (false, true) => self.paths.retain(|path| path.kernel().is_none()),
            (true, true) | (false, false) => {}
        }
        for path in &mut self.paths {
            let measured = match path.path {
                Path::Direct(_) if path.is_alive() => Some((self.config.max_datagram, now)),
                Path::Kernel(kernel) if path.is_alive() => {
                    let longest = self.config.pod_mtu.saturating_sub(kernel.header_len());
                    Some((longest, now + KERNEL_ACCEPT_TIME))
                }
                _ => None,
            };
            if measured.is_some() != path.mtu.is_some() {
                path.mtu = measured.map(|(longest, start)| PathMtu::new(longest, start));
            }
        }
        self.update_kernel_path();
    }

    /// Selects the kernel path, and reports changes.
    fn update_kernel_path(&mut self) {
        let confirmed = self.confirmed_kernel_paths().count();
        if std::mem::replace(&mut self.confirmed, confirmed) != confirmed {
            self.events.push(PathEvent::TablesChanged);
        }
        let path = select_kernel(&self.paths).and_then(MonitoredPath::kernel);
        let before = std::mem::replace(&mut self.kernel_path, path);
        if before != path {
            // VXLAN has not failed if it gives way to plain routes.
            let failed = before.filter(|_| !path.is_some_and(KernelPath::is_route));
            self.events.extend(failed.map(Path::Kernel).map(PathEvent::Down));
            self.events.extend(path.map(Path::Kernel).map(PathEvent::Up));
        }
    }
}
