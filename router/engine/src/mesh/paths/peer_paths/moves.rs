//! Moves the direct path to other addresses.
//!
//! A peer may be reachable at another address: it sent a packet from there because it moved or its NAT assigned a new port, or
//! other nodes report the address ([`super::super::punch`]). This node may have a better end too ([`super::super::own_end`]). Such
//! a pair is a *candidate path* until it is validated (RFC 9000, section 8.2): only the peer can reply to its probes. There is one
//! at a time.
//!
//! It replaces the direct path if it gets replies while the direct path gets none, or if one of the two nodes has chosen it. An
//! attacker who forwards ordinary packets of the peer from another address can therefore only cause a few probes (RFC 9000,
//! section 9.3.1). Replayed packets are rejected before they reach this code.
//!
//! Each node chooses its own pair, and the two choices may differ. Packets then arrive from the peer's *second address*.
//!
//! After an outage, any address may be the first to work again. So a path that has left a trusted network or a LAN keeps
//! trying it. Other addresses are compared by [`super::super::contest`].

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use ipnet::IpNet;
use weft_desired::network::{Egress, HostNetwork};
use weft_forwarding::{Arrival, Local, Pair, Path};
use weft_gossip::Time;

use super::PeerPaths;
use crate::mesh::paths::PathEvent;
use crate::mesh::paths::monitor::Suspicion;
use crate::mesh::paths::own_end::Rerouting;
use crate::mesh::paths::path::{MonitoredPath, Origin, Validation};
use crate::mesh::paths::punch::Punch;
use crate::mesh::paths::throughput::Throughput;
use crate::output::Output;

/// The time in which a candidate path must be validated. It is longer than the time until a failed direct path is
/// recognised as dead.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(3);

/// The time for which a pair is ignored after its validation ended while the direct path still worked. A peer with
/// two addresses may send from one of them and be reachable at the other.
const IGNORE_TIME: Duration = Duration::from_secs(60);

/// The time for which an unused second address is kept. It exceeds [`IGNORE_TIME`], so that a forgotten address can be
/// validated again at once.
const SECOND_ADDRESS_TIME: Duration = IGNORE_TIME.saturating_mul(2);

/// The first and the longest pause between two attempts to return to a better address.
const RETURN_PAUSES: [Duration; 2] = [Duration::from_secs(4), Duration::from_secs(300)];

/// An address to which the direct path should return, and the next attempt.
#[derive(Debug, Clone, Copy)]
pub(super) struct BetterAddress {
    address: SocketAddr,
    pub(super) due: Time,
    pause: Duration,
}

impl PeerPaths {
    /// Returns the interface by which the direct path leaves, if it works.
    pub(crate) fn interface(&self) -> Option<u32> {
        self.live_address().and_then(|_| self.own_end.interface(&self.pair()?))
    }

    /// Returns a validated address from which the peer sends, although the direct path works and leads to another one.
    pub fn second_address(&self) -> Option<SocketAddr> {
        self.second.map(|(address, _)| address)
    }

    /// Takes the second address from a candidate path that replies, and forgets one that another host may have by now.
    pub(super) fn update_second_address(&mut self, now: Time) {
        let (before, first) = (self.second_address(), self.live_address());
        if let Some(candidate) = self.candidate.as_ref().filter(|it| it.is_alive())
            && let Path::Direct(pair) = candidate.path
            && first != Some(pair.remote)
        {
            self.second = Some((pair.remote, now + SECOND_ADDRESS_TIME));
        }
        self.second
            .take_if(|(address, until)| *until <= now || first.is_none_or(|it| it == *address));
        if self.second_address() != before {
            self.events.push(PathEvent::TablesChanged);
        }
    }

    fn direct_mut(&mut self) -> Option<&mut MonitoredPath> {
        self.paths.iter_mut().find(|path| matches!(path.path, Path::Direct(_)))
    }

    /// Handles an authentic packet between these addresses. Somebody else may have forwarded it, so a new pair is only
    /// validated. `is_chosen` is whether the packet asks for this pair.
    pub(in crate::mesh::paths) fn handle_source(&mut self, pair: Pair, is_chosen: bool, now: Time) {
        let carries = |path: &MonitoredPath| path.carries(Arrival::Direct(pair));
        if self.direct().is_some_and(carries) {
            return;
        }
        if self.second_address() == Some(pair.remote) {
            self.second = Some((pair.remote, now + SECOND_ADDRESS_TIME));
        }
        let origin = if is_chosen { Origin::Peer } else { Origin::Packet };
        let is_taken = match &mut self.candidate {
            Some(known) if carries(known) => {
                known.validation.iter_mut().filter(|_| is_chosen).for_each(|it| it.origin = origin);
                true
            }
            Some(other) => {
                !is_chosen && other.validation.is_some_and(|it| it.origin >= Origin::Packet)
            }
            None => false,
        };
        let is_ignored =
            !is_chosen && self.ignored.is_some_and(|(other, until)| other == pair && until > now);
        if !is_taken && !is_ignored {
            // If the peer has moved, the old path must be recognised as dead quickly.
            self.direct_mut()
                .into_iter()
                .for_each(|it| it.monitor.handle_suspicion(Suspicion::Hint, now));
            self.validate(pair, origin, now);
        }
        self.update(now);
    }

    /// Handles the present route to the peer's address. Returns whether anything has changed.
    pub(in crate::mesh::paths) fn handle_egress(
        &mut self,
        egress: Option<Egress>,
        host: &HostNetwork,
        now: Time,
    ) -> bool {
        let Some(pair) = self.pair() else { return false };
        // A LAN that is down may return.
        let wanted = self.better.map_or(pair.remote, |better| better.address).ip();
        self.lans.retain(|lan| lan.contains(&wanted) && !host.lans.contains(lan));
        self.lans.extend(&host.lans);
        match self.own_end.handle_egress(&pair, egress, host, now) {
            Rerouting::Unchanged => return false,
            Rerouting::Continue(local) => self.set_own_end(local, now),
            Rerouting::Loop => {
                self.paths.retain(|path| !matches!(path.path, Path::Direct(_)));
                self.events.push(PathEvent::Loop(pair.remote));
            }
        }
        self.update(now);
        true
    }

    /// Changes this node's end of the direct path without a validation, and checks the path.
    fn set_own_end(&mut self, local: Local, now: Time) {
        let may_tell = self.knows_uplinks;
        let Some(MonitoredPath { path: Path::Direct(pair), monitor, .. }) = self.direct_mut()
        else {
            return;
        };
        pair.local = local;
        if may_tell && !matches!(local, Local::Fixed { .. }) && monitor.is_alive() {
            monitor.tell_choice(now);
        }
        monitor.check(now);
        self.events.push(PathEvent::TablesChanged);
    }

    /// Tries another end of this node if that is due.
    pub(super) fn try_own_end(&mut self, now: Time) {
        if self.own_end.must_leave(self.pair(), now) {
            self.set_own_end(Local::Routed, now);
        }
        let (pair, is_silent) =
            (self.pair(), self.direct().is_some_and(|it| it.monitor.is_silent()));
        // The port of VXLAN follows from the one at which the peer sees this node.
        let is_free = |pair: &Pair| pair.local != Local::Routed || self.trusted_address().is_none();
        let path = pair.filter(is_free).map(|pair| (pair.local, is_silent));
        let Some((local, pair)) = self.own_end.poll_attempt(path, now).zip(pair) else { return };
        if is_silent && (local == Local::FreshPort || pair.local == Local::FreshPort) {
            self.events.push(PathEvent::NeedsFreshPort);
        }
        if self.own_end.is_leaving() {
            // A NAT in front of the peer does not know the new uplink yet.
            self.events.push(PathEvent::Output(Output::Punch { link: self.link }));
        }
        let is_reported =
            |path: &MonitoredPath| path.validation.is_some_and(|it| it.origin == Origin::Report);
        if self.candidate.as_ref().is_none_or(|it| !is_silent && is_reported(it)) {
            self.validate(
                Pair { local, ..pair },
                if is_silent { Origin::Report } else { Origin::Own },
                now,
            );
        }
    }

    /// Returns how cheap an address of the peer is. Only trusted ones have kernel paths, and those in a LAN need no uplink.
    fn rank(&self, address: SocketAddr) -> (bool, bool) {
        let ip = address.ip().to_canonical();
        let is_in = |networks: &[IpNet]| networks.iter().any(|network| network.contains(&ip));
        (is_in(&self.config.trusted), is_in(&self.lans))
    }

    /// Moves the direct path to this address of the peer whenever that works, unless it has a better one.
    pub(in crate::mesh::paths) fn prefer(&mut self, address: SocketAddr, now: Time) {
        if self
            .direct_address()
            .is_none_or(|it| it != address && self.rank(it) <= self.rank(address))
        {
            self.better.get_or_insert(BetterAddress { address, due: now, pause: RETURN_PAUSES[0] });
        }
    }

    /// Ends the attempts to move to another address than this one.
    pub(in crate::mesh::paths) fn forget_better_except(&mut self, address: SocketAddr) {
        self.better.take_if(|better| better.address != address);
    }

    /// Returns whether the peer replies on some path, but two attempts to move to this address have failed.
    pub(in crate::mesh) fn is_silent_at(&self, address: SocketAddr, now: Time) -> bool {
        let better = self.better.filter(|better| better.address == address);
        self.is_established()
            && better.is_some_and(|BetterAddress { due, pause, .. }| {
                // Each attempt doubles the pause.
                pause >= 4 * RETURN_PAUSES[0] && now + pause >= due + VALIDATION_TIMEOUT
            })
    }

    /// Tries the better address if that is due.
    pub(super) fn try_better_address(&mut self, now: Time) {
        let Some(better) = self.better.as_mut().filter(|better| better.due <= now) else { return };
        better.pause = (2 * better.pause).min(RETURN_PAUSES[1]);
        better.due = now + better.pause;
        let address = better.address;
        if self.candidate.is_none() {
            self.validate(address.into(), Origin::Own, now);
        }
    }

    /// Continues hole punching if the peer has no direct path. `addresses` returns those that other nodes report, and
    /// `requested` is whether the peer has asked this node to join a round. Returns the request to the peer, if it must
    /// join one.
    pub(in crate::mesh::paths) fn punch(
        &mut self,
        addresses: impl FnOnce() -> BTreeSet<SocketAddr>,
        requested: bool,
        now: Time,
    ) -> Option<Output> {
        let is_needed = self.lacks_udp(now);
        if !is_needed {
            self.punch = Punch::default();
        }
        if !is_needed && !requested {
            return None;
        }
        // The address of the direct path is probed anyway.
        let direct = self.direct_address();
        let others = addresses().into_iter().filter(|address| Some(*address) != direct);
        let must_ask = self.punch.update(others.collect(), self.end, requested, self.used, now);
        if self.candidate.is_none()
            && let Some(address) = self.punch.next_address()
        {
            self.validate(address.into(), Origin::Report, now);
        }
        (must_ask && is_needed).then_some(Output::Punch { link: self.link })
    }

    /// Starts the validation of a candidate path. It replaces the current one.
    pub(super) fn validate(&mut self, pair: Pair, origin: Origin, now: Time) {
        // The direct path needs longer to fail if its replies are late.
        let late = self.direct().filter(|it| it.is_alive()).map(|it| 2 * it.monitor.reply_time());
        let validation =
            Some(Validation { until: now + VALIDATION_TIMEOUT + late.unwrap_or_default(), origin });
        self.candidate =
            Some(MonitoredPath { validation, ..self.new_path(Path::Direct(pair), now) });
    }

    /// Suspects the candidate path with the direct one, unless it has replied since. Both may have failed for the same reason.
    pub(super) fn share_suspicion(&mut self, now: Time) {
        if let Some(since) = self.direct().and_then(|it| it.monitor.suspected_since())
            && let Some(candidate) = &mut self.candidate
            && candidate.monitor.last_alive() < since
        {
            candidate.monitor.handle_suspicion(Suspicion::Hint, now);
        }
    }

    /// Replaces the direct path by the candidate path if that is better. Ends a validation that has expired.
    pub(super) fn finish_validation(&mut self, now: Time) {
        let direct_works =
            self.direct().is_some_and(MonitoredPath::is_alive) && !self.avoids_direct();
        let Some(Validation { until, origin }) =
            self.candidate.as_ref().and_then(|it| it.validation)
        else {
            return;
        };
        // A suspected candidate may be failing for the same reason as the direct path.
        let is_better = |path: &MonitoredPath| {
            path.is_alive()
                && !path.monitor.is_hurried()
                && (!direct_works || origin > Origin::Packet)
        };
        let Some(mut candidate) = self.candidate.take_if(|path| until <= now || is_better(path))
        else {
            return;
        };
        let Path::Direct(pair) = candidate.path else { return };
        if !is_better(&candidate) {
            self.ignored = (direct_works && origin == Origin::Packet)
                .then_some((pair, now + IGNORE_TIME))
                .or(self.ignored);
            return;
        }
        let before = self.pair();
        let left =
            before.map(|it| it.remote).into_iter().chain(self.better.map(|better| better.address));
        let best = left.max_by_key(|it| self.rank(*it));
        let has_lost = |address| {
            origin == Origin::Contest && before.is_some_and(|before| before.remote == address)
        };
        let best = best.filter(|it| self.rank(*it) > self.rank(pair.remote) && !has_lost(*it));
        if before.is_none_or(|before| before.remote.ip() != pair.remote.ip()) {
            self.former = before.map(|before| before.remote).filter(|_| origin != Origin::Peer);
            self.throughput = Throughput::default();
            self.contest.handle_move(pair.remote, origin == Origin::Contest, now);
        }
        let [pause, _] = RETURN_PAUSES;
        self.better = best.map(|address| BetterAddress { address, due: now + pause, pause });
        let is_remapped =
            |before: Pair| before.remote != pair.remote && before.remote.ip() == pair.remote.ip();
        if origin == Origin::Packet && before.is_some_and(is_remapped) {
            self.cadence.handle_new_mapping();
        }
        if self.knows_uplinks
            && before.is_some_and(|before| before.remote == pair.remote)
            && origin != Origin::Peer
        {
            candidate.monitor.tell_choice(now);
        }
        candidate.monitor.set_interval(self.cadence.interval(&candidate.path));
        self.paths.retain(|path| !matches!(path.path, Path::Direct(_)));
        self.paths.push(MonitoredPath { validation: None, ..candidate });
        self.events.push(PathEvent::Moved { before: before.map(|it| it.remote), pair });
    }
}
