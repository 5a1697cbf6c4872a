//! This node's end of the direct path to one peer: when to try another one.
//!
//! | the path | is tried | because |
//! |---|---|---|
//! | gets no reply | from a fresh port | a router may hold a wrong state for the flow, which each retry keeps alive |
//! | leaves by the fresh port | from the usual one | that is faster, and other nodes know it |
//! | leaves by a former uplink | as routing prefers | the operator has changed the default route |
//! | has a former source address | from the new one, for a while | the old one may end, but the peer's firewall may not know the new one |

use std::time::Duration;

use weft_desired::network::{Egress, HostNetwork};
use weft_forwarding::{Local, Pair};
use weft_gossip::Time;

/// The pause before the first attempt, and the longest one. It exceeds the time for which routers keep the state of a flow.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_secs(300);

/// The time for which a former uplink is used while the preferred one has no direct path. After that, relays are better.
const LEAVE_TIME: Duration = Duration::from_secs(15);

/// The consequence of the host's routing for a direct path.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Rerouting {
    Unchanged,
    /// The path has this local end from now on.
    Continue(Local),
    /// The path leads through the mesh itself.
    Loop,
}

/// The search for the best local address and port of the direct path.
#[derive(Debug, Default)]
pub(super) struct OwnEnd {
    /// The peer's address, and the host's route to it if there is one.
    egress: Option<(std::net::IpAddr, Option<Egress>)>,
    /// The end to try next, the time for it, and the pause after that.
    attempt: Option<(Local, Time, Duration)>,
    /// The time at which a former uplink is given up.
    leave_at: Option<Time>,
}

impl OwnEnd {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.attempt.map(|(_, at, _)| at).into_iter().chain(self.leave_at).min()
    }

    /// Returns the interface by which the path leaves.
    pub(super) fn interface(&self, pair: &Pair) -> Option<u32> {
        match pair.local {
            Local::Fixed { interface, .. } if interface != 0 => Some(interface),
            _ => Some(self.egress?.1?.interface),
        }
    }

    /// Handles the present route to the peer.
    pub(super) fn handle_egress(
        &mut self,
        pair: &Pair,
        egress: Option<Egress>,
        host: &HostNetwork,
        now: Time,
    ) -> Rerouting {
        let before = self.egress.replace((pair.remote.ip(), egress));
        if egress.is_some_and(|egress| egress.is_inside) {
            return Rerouting::Loop;
        }
        if let Local::Fixed { address, interface } = pair.local
            && !(host.has_address(address) && (interface == 0 || host.uplinks.contains(&interface)))
        {
            self.leave_at = None;
            return Rerouting::Continue(Local::Routed);
        }
        let Some((_, before)) =
            before.filter(|(to, before)| *to == pair.remote.ip() && *before != egress)
        else {
            return Rerouting::Unchanged;
        };
        let is_same = |it: &Egress| egress.is_some_and(|new| new.interface == it.interface);
        let is_usable = |it: &Egress| {
            host.has_address(it.source) && (is_same(it) || host.uplinks.contains(&it.interface))
        };
        let local = match (pair.local, before.filter(is_usable)) {
            (Local::Routed, Some(old)) if is_same(&old) => {
                Local::Fixed { address: old.source, interface: 0 }
            }
            (Local::Routed, Some(Egress { source, interface, .. })) => {
                Local::Fixed { address: source, interface }
            }
            (Local::Routed | Local::FreshPort, _) => return Rerouting::Continue(pair.local),
            // The peer has dialled this address, and keeps it.
            (Local::Fixed { interface: 0, .. }, _) => return Rerouting::Unchanged,
            (fixed, _) => fixed,
        };
        (self.attempt, self.leave_at) =
            (Some((Local::Routed, now, FIRST_PAUSE)), Some(now + LEAVE_TIME));
        Rerouting::Continue(local)
    }

    /// Returns whether a former uplink must be given up now.
    pub(super) fn must_leave(&mut self, pair: Option<Pair>, now: Time) -> bool {
        self.leave_at.take_if(|at| *at <= now).is_some()
            && !pair.is_some_and(|it| matches!(it.local, Local::Fixed { interface: 0, .. }))
    }

    /// Returns whether the path still takes a former uplink.
    pub(super) fn is_leaving(&self) -> bool {
        self.leave_at.is_some()
    }

    /// Returns the end to try now. `path` has the direct path's end and whether it is silent, unless nothing may be tried.
    pub(super) fn poll_attempt(&mut self, path: Option<(Local, bool)>, now: Time) -> Option<Local> {
        self.leave_at.take_if(|_| !matches!(path, Some((Local::Fixed { .. }, _))));
        let wanted = path.and_then(|path| match path {
            (Local::Routed, true) => Some(Local::FreshPort),
            (Local::Routed, false) => None,
            (Local::Fixed { .. }, false) if !self.is_leaving() => None,
            (Local::Fixed { .. } | Local::FreshPort, _) => Some(Local::Routed),
        });
        let known = self.attempt.filter(|(local, ..)| Some(*local) == wanted);
        self.attempt = known.or(wanted.map(|local| (local, now + FIRST_PAUSE, FIRST_PAUSE)));
        let (local, at, pause) = self.attempt.as_mut().filter(|(_, at, _)| *at <= now)?;
        *pause = MAX_PAUSE.min(2 * *pause);
        *at = now + *pause;
        Some(*local)
    }
}
