//! Passes reports about paths from the event loop to [`Paths`], and carries out its events.

use tracing::field::display;
use tracing::{debug, info, warn};
use weft_crypto::PeerName;
use weft_forwarding::{Arrival, Metered, Pair, ProbeKind, ShortId};
use weft_gossip::Time;

use super::routes::relays_of;
use super::{PathEvent, Paths, properties};
use crate::link::LinkId;
use crate::mesh::Mesh;
use crate::output::Output;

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
        let mut waited = std::time::Duration::ZERO;
        self.paths.change(peer, |paths| waited = paths.handle_reply(token, now));
        self.paths.budget.handle_delay(waited);
    }

    /// Handles a probe that the data plane has already answered.
    pub fn handle_probe(&mut self, peer: PeerName, via: Arrival, kind: ProbeKind, now: Time) {
        self.paths.change(peer, |paths| paths.handle_probe(via, kind, now));
    }

    /// Handles an authentic packet from a new source address.
    pub fn handle_source_address(&mut self, peer: PeerName, via: Pair, now: Time) {
        self.paths.change(peer, |paths| paths.handle_source(via, false, now));
    }

    /// Handles a frame of a control connection that was not acknowledged in time.
    pub fn handle_stalled(&mut self, link: LinkId, now: Time) {
        if let Some(peer) = self.peers.peer_of_link(link) {
            self.paths.change(peer, |paths| paths.check(now));
        }
    }

    /// Probes the idle paths, because an operator looks at them.
    pub fn check_paths(&mut self, now: Time) {
        self.paths.check_all(now);
    }

    /// Reads for each path whose timer is due whether data has arrived on it. Call this before [`crate::Engine::handle_timeout`].
    pub fn read_arrivals(&mut self, arrivals: impl Fn(LinkId) -> Option<u64>, now: Time) {
        for peer in self.paths.timers.due(now) {
            if let Some(count) = self.peers.link_to(peer).and_then(|link| arrivals(link.id)) {
                self.paths.change(peer, |paths| paths.handle_arrivals(count, now));
            }
        }
    }

    /// Handles a peer's report of missing packets. `sent` is the number of packets sent to the peer so far, without
    /// probes and replies.
    pub fn handle_report(&mut self, peer: PeerName, sent: u64, missing: u32, now: Time) {
        self.paths.change(peer, |paths| paths.handle_report(sent, missing, now));
    }

    /// Handles the traffic since the last call. Call this every [`super::TRAFFIC_INTERVAL`]. For each peer, `sent` contains the
    /// number of packets sent so far, without probes and replies, and whether there were long ones since the last call.
    /// `kernel` is the number of packets that the kernel paths have sent since then, without probes.
    pub(crate) fn handle_traffic(
        &mut self,
        sent: impl Iterator<Item = (PeerName, u64, bool)>,
        kernel: u64,
        now: Time,
    ) {
        self.paths.budget.handle_check(now);
        for (peer, sent, long) in sent {
            if let Some(paths) = self.paths.peers.get_mut(&peer)
                && paths.handle_traffic(sent, long, kernel, now)
            {
                // The faster way may be the one that costs money.
                if self.settings.metered == Metered::Never && !self.node.is_metered(peer) {
                    let rivals = || self.paths.underlay.rivals_of(&self.node, peer);
                    self.outputs.extend(paths.challenge(rivals, now));
                }
                self.paths.timers.update(peer, paths);
            }
        }
    }

    /// Handles the request of a peer to join a round of hole punching.
    pub fn handle_punch(&mut self, link: LinkId, now: Time) {
        if let Some(peer) = self.peers.peer_of_link(link) {
            self.paths.handle_punch(peer, &self.node, now);
        }
    }

    /// Requests a new fresh port, unless the present one is in use.
    pub(in crate::mesh) fn renew_fresh_port(&mut self) {
        if !self.paths.uses_fresh_port() {
            self.outputs.push_back(Output::RenewFreshPort);
        }
    }

    /// Carries out an event about the paths to a peer.
    pub(in crate::mesh) fn handle_path_event(
        &mut self,
        peer: PeerName,
        event: PathEvent,
        now: Time,
    ) {
        if !matches!(event, PathEvent::Output(_)) {
            self.invalidate_streams();
        }
        let label = || self.label(peer);
        let words = |path| (properties(path).carrier.as_str(), properties(path).kind.as_str());
        match event {
            PathEvent::Up(ref path) => {
                let (transport, path) = words(path);
                info!(peer = label(), transport, path, "data path established");
                self.release_callers(now);
            }
            PathEvent::Down(ref path) => {
                let (transport, path) = words(path);
                warn!(peer = label(), transport, path, "data path failed, no reply to probes");
            }
            PathEvent::TablesChanged
            | PathEvent::StreamChanged
            | PathEvent::Bypass { is_used: None } => {}
            PathEvent::Bypass { is_used: Some(true) } => {
                warn!(peer = label(), "the direct path loses many packets, using relays");
            }
            PathEvent::Bypass { is_used: Some(false) } => {
                info!(peer = label(), "no longer preferring relays to the direct path");
            }
            PathEvent::Loop(address) => {
                warn!(peer = label(), %address, "not using an address that this host routes through the mesh");
            }
            PathEvent::NeedsFreshPort => self.renew_fresh_port(),
            PathEvent::Lossy(route) => {
                let relays: Vec<_> = relays_of(&route).map(|relay| self.label(*relay)).collect();
                warn!(
                    peer = label(),
                    ?relays,
                    "relays forward probes but drop packets, avoiding them"
                );
            }
            PathEvent::Moved { before, pair: Pair { remote: address, local } } => {
                let before = before.map(display);
                info!(peer = label(), before, %address, ?local, "data path established at a new address");
                self.connector.handle_moved(peer, address);
                self.reconsider_neighbours();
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
