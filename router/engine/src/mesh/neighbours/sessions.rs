//! Sessions: links that are opened when Pods talk, and closed when they have been idle for a while.

use std::time::Duration;

use tracing::debug;
use weft_crypto::PeerName;
use weft_gossip::{LinkState, Time};

use super::IDLE_TIME;
use crate::link::CloseCode;
use crate::mesh::Mesh;
use crate::mesh::link_use::Role;
use crate::mesh::paths::PeerPaths;
use crate::output::{Caller, Output};

/// The additional time for the node with the higher name. Otherwise both ends would close a session at the same moment.
const IDLE_TIE_BREAK: Duration = Duration::from_secs(10);

/// The time for which a session is wanted after a packet needed it. If it takes longer, later packets ask again.
const WANTED_TIME: Duration = Duration::from_secs(10);

/// The time for which a call waits for a session.
const CALL_TIME: Duration = Duration::from_secs(3);

/// The minimum time between two requests for sessions that are passed on. A Pod may send to all nodes at once.
const SESSION_INTERVAL: Duration = Duration::from_millis(10);

impl Mesh {
    /// Requests a session with a node, because packets to it are waiting.
    pub fn want_session(&mut self, peer: PeerName, now: Time) {
        if let Some(link) = self.peers.link_mut(peer) {
            link.purpose.used = now;
        } else if self.is_in_mesh(peer) {
            self.neighbourhood.wanted.insert(peer, now + WANTED_TIME);
            self.neighbourhood.must_dial = true;
            let due = now.max(self.neighbourhood.settled + SESSION_INTERVAL);
            self.neighbourhood.due = Some(self.neighbourhood.due.map_or(due, |at| at.min(due)));
        }
    }

    /// Replies when there is a session with a node, or when it takes too long.
    pub fn await_session(&mut self, caller: Caller<()>, peer: PeerName, now: Time) {
        self.neighbourhood.callers.push((peer, now + CALL_TIME, caller));
        self.want_session(peer, now);
        self.release_callers(now);
    }

    /// Replies to the callers whose session exists, or whose time is over.
    pub(crate) fn release_callers(&mut self, now: Time) {
        let callers = std::mem::take(&mut self.neighbourhood.callers);
        for (peer, until, caller) in callers {
            if until > now && self.is_awaited(peer) {
                self.neighbourhood.callers.push((peer, until, caller));
            } else {
                self.outputs.push_back(Output::reply(caller, Ok(())));
            }
        }
    }

    /// Returns whether packets to a node must wait, because it has no tested path yet although it is reachable.
    pub fn is_awaited(&self, peer: PeerName) -> bool {
        match self.paths.get(peer) {
            Some(paths) => paths.published_state() == LinkState::Pending && !paths.is_established(),
            None => self.is_in_mesh(peer),
        }
    }

    /// Returns whether any session uses a kernel path, so that only the kernel knows whether it is idle.
    pub(crate) fn has_kernel_sessions(&self) -> bool {
        self.peers.iter().any(|(peer, link)| {
            !link.purpose.is_neighbour() && self.paths.get(peer).is_some_and(PeerPaths::uses_kernel)
        })
    }

    /// Handles the news that the kernel has recently sent packets of Pods to a peer.
    ///
    /// The receiving kernel keeps no such record. So the peer is informed, or it would close a session whose packets flow
    /// in one direction only.
    pub(crate) fn handle_kernel_use(&mut self, peer: PeerName, now: Time) {
        let Some(link) = self.peers.link_mut(peer).filter(|it| !it.purpose.is_neighbour()) else {
            return;
        };
        link.purpose.used = now;
        self.outputs.push_back(Output::Neighbour { link: link.id, wanted: false });
        debug!(peer = self.label(peer), "session stays open because Pods use it on a kernel path");
    }

    /// Handles a number for each peer that grows with the traffic of Pods. Closes sessions that are idle.
    pub(crate) fn handle_usage(
        &mut self,
        traffic: impl Iterator<Item = (PeerName, u64)>,
        now: Time,
    ) {
        self.forget_refusals(now);
        let us = self.settings.name;
        let (mut idle, mut wishes) = (Vec::new(), Vec::new());
        for (peer, traffic) in traffic {
            let uses_kernel = self.paths.get(peer).is_some_and(PeerPaths::uses_kernel);
            let Some(link) = self.peers.link_mut(peer) else { continue };
            // The use of kernel paths is checked only for sessions. A neighbour that becomes one must not seem idle at once.
            if link.purpose.traffic != traffic || uses_kernel && link.purpose.is_neighbour() {
                (link.purpose.traffic, link.purpose.used) = (traffic, now);
            }
            let time = IDLE_TIME + if us > peer { IDLE_TIE_BREAK } else { Duration::ZERO };
            if !link.purpose.is_neighbour() && now.since(link.purpose.used) >= time {
                idle.push(link.id);
            }
            if matches!(link.purpose.role, Role::Restored { until } if until <= now) {
                link.purpose.role = Role::Bridge { since: now };
                self.neighbourhood.handle_links_changed();
            }
            if link.purpose.has_new_wish(now) {
                wishes.push(peer);
            }
        }
        for peer in wishes {
            self.change_use(peer, now, |purpose| purpose.grant_wish(now));
        }
        for link in idle {
            self.outputs.push_back(Output::Close { link, code: CloseCode::Idle });
            self.remove_link(link, "no Pod has used it for a while", now);
        }
    }
}
