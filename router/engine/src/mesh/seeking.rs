//! Starts dials, and keeps those that get no answer within a budget.
//!
//! A handshake without an answer costs 18 kB. So a silent address gets *knocks*: single datagrams, after whose answer the
//! handshake follows. A node that returns dials by itself, but cannot reach those behind NAT. So a few of its former
//! neighbours knock often, and all others seldom. Decision 61 has the figures.

use std::net::SocketAddr;
use std::time::Duration;

use weft_crypto::PeerName;
use weft_forwarding::{Path, Transport};
use weft_gossip::{Endpoint, FULL_MESH, Feature, LinkState, Time};

use super::Mesh;
use crate::output::{Knock, Output};

/// The number of unanswered handshakes before the first knock: one from the usual port, and one from a fresh one.
const HANDSHAKES: u32 = 2;

/// The time after the first attempt in which speed counts more than bytes.
pub(super) const RECENT: Duration = Duration::from_secs(600);

/// The number of former neighbours that knock often.
const SEEKERS: usize = 2;

/// The number of knocks in one attempt without pauses. They share one look-up of the name.
const SERIES: u32 = 4;

/// The longest interval between knocks after a recent loss, the usual one, and that of a metered node.
const SOON: Duration = Duration::from_secs(15);
const USUAL: Duration = Duration::from_secs(30);
const METERED: Duration = Duration::from_secs(40);

/// The least interval between any two knocks of a node: small ones, and large ones or those of a metered node.
const SPACING: Duration = Duration::from_millis(1500);
const COSTLY_SPACING: Duration = Duration::from_secs(20);

/// The interval between the knocks that one address gets from all nodes except its seekers.
const SHARED_SPACING: Duration = Duration::from_secs(20);

/// The intervals between handshakes, in case knocks are lost: for an unmetered node without links, and for others.
const HANDSHAKE_ALONE: Duration = Duration::from_secs(900);
const HANDSHAKE_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// The way in which a silent endpoint is tried.
struct Search {
    /// `None` for a handshake.
    knock: Option<Knock>,
    /// The time between the starts of two knocks; `None` for the connector's own pauses.
    interval: Option<Duration>,
}

fn times(time: Duration, count: usize) -> Duration {
    time.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX))
}

impl Mesh {
    /// Starts the dials that are due.
    pub(crate) fn dial(&mut self, now: Time) {
        while let Some(endpoint) = self.connector.poll_dial(now) {
            // A router may hold a wrong state for the usual port. Hole punching needs that port, but also other nodes.
            let is_alone = matches!(endpoint, Endpoint::Target(_)) || !self.is_connected();
            let is_fresh = is_alone
                && self.connector.silences(&endpoint) % 2 == 1
                && self.settings.trusted_subnets.is_empty();
            if is_fresh {
                self.renew_fresh_port();
            }
            let knock = self.search(&endpoint, now).knock;
            if knock.is_none() {
                self.connector.note_handshake(&endpoint, now);
            }
            self.outputs.push_back(Output::Dial { endpoint, is_fresh, knock });
        }
    }

    /// Sets the time of the next attempt after one without an answer.
    pub(super) fn pace_search(&mut self, endpoint: &Endpoint, now: Time) {
        if let Some(interval) = self.search(endpoint, now).interval {
            self.connector.pause(endpoint, interval.saturating_sub(Knock::INTERVAL), now);
        }
    }

    /// Follows the kind of a peer's working path.
    pub(super) fn note_tunnel(&mut self, peer: PeerName) {
        let working = self.paths.selected(peer).filter(|_| self.paths.is_established(peer));
        match working.map(|selected| selected.0) {
            Some(Path::Tunnel) if self.tunnelled.len() < self.settings.conn_limit => {
                _ = self.tunnelled.insert(peer)
            }
            Some(Path::Direct(_)) => drop(self.tunnelled.remove(&peer)),
            _ => {}
        }
    }

    fn search(&self, endpoint: &Endpoint, now: Time) -> Search {
        let silences = self.connector.silences(endpoint);
        let is_sought =
            matches!(endpoint, Endpoint::Address(_, peer) if self.rejoin.is_sought(*peer));
        let unhurried = Search { knock: None, interval: None };
        if silences == 0 && !is_sought {
            return unhurried;
        }
        let peer = self.node_at(endpoint);
        if peer.is_some_and(|peer| self.is_in_mesh(peer)) {
            return unhurried;
        }
        let (since, handshake) = self.connector.history(endpoint).unwrap_or((now, now));
        let is_recent = now.since(since) < RECENT && !is_sought;
        let is_metered = self.node.is_metered(self.settings.name);
        let is_alone = !is_metered && !self.is_connected();
        let is_small = self.node.topology().nodes().len() <= FULL_MESH;
        // A machine that replaces a hub must be found before it uses a ring of its own.
        let is_hub =
            is_recent && is_small && !is_metered && peer.is_some() && self.is_configured(endpoint);
        let needs_quic = self.settings.tunnel == Transport::Quic
            || peer.is_some_and(|it| self.tunnelled.contains(&it));
        if is_recent && (silences < HANDSHAKES || is_alone)
            || needs_quic && (is_recent || !self.is_connected())
        {
            return Search { knock: None, interval: is_hub.then_some(Knock::INTERVAL) };
        }
        let is_large =
            peer.is_none_or(|it| self.node.levels_of(it).supported < Feature::FLEETS.level);
        // The operator's targets are few and matter most, so they have a budget of their own.
        let is_rival =
            |other: &&Endpoint| self.is_configured(other) == self.is_configured(endpoint);
        let rivals = self.connector.silent().filter(is_rival).count().max(1);
        let least = match (is_metered, is_large) {
            (false, false) => times(SPACING, rivals),
            (false, true) => times(COSTLY_SPACING, rivals),
            (true, false) => times(COSTLY_SPACING, rivals).max(METERED),
            // With other links, this node does not depend on the answer.
            (true, true) => times(METERED, rivals * if self.is_connected() { 4 } else { 1 }),
        };
        let interval = match self.wanted_interval(endpoint, peer).max(least) {
            _ if is_hub => Knock::INTERVAL,
            interval if is_recent && !is_metered && rivals <= FULL_MESH => interval.min(SOON),
            interval => interval,
        };
        let count = if interval <= Knock::INTERVAL { SERIES } else { 1 };
        let pause = times(if is_alone { HANDSHAKE_ALONE } else { HANDSHAKE_INTERVAL }, rivals);
        Search {
            knock: (now.since(handshake) < pause).then_some(Knock { count, is_large }),
            interval: Some(interval),
        }
    }

    fn is_configured(&self, endpoint: &Endpoint) -> bool {
        matches!(endpoint, Endpoint::Target(target) if self.connector.targets().contains(target))
    }

    /// Returns the node that is expected at an endpoint.
    fn node_at(&self, endpoint: &Endpoint) -> Option<PeerName> {
        match endpoint {
            Endpoint::Address(_, peer) => Some(*peer),
            Endpoint::Target(target) => self.connector.peer_at(target).or_else(|| {
                let address: SocketAddr = target.parse().ok()?;
                self.node
                    .announcers_of(address)
                    .find(|node| !self.node.ipam().is_gone(*node) && !self.is_in_mesh(*node))
            }),
        }
    }

    /// Returns the interval between knocks that suits the line behind an endpoint.
    fn wanted_interval(&self, endpoint: &Endpoint, peer: Option<PeerName>) -> Duration {
        let topology = self.node.topology();
        let is_able = |node| topology.is_reachable(node) && !self.node.is_metered(node);
        let links = peer.map_or(&[][..], |peer| topology.links_of(peer));
        let mut former: Vec<_> = links
            .iter()
            .filter(|it| matches!(it.state, LinkState::Direct(_)) && is_able(it.peer))
            .collect();
        // Those that have dialled it are known to get through. Each absent node has other seekers.
        former.sort_by_key(|link| (link.outbound, Some(link.peer) < peer));
        let is_seeker = former.iter().take(SEEKERS).any(|link| link.peer == self.settings.name);
        // Nodes that do not reach each other cannot take turns, and each is a seeker.
        let apart = links.len().saturating_sub(former.len());
        let is_costly = peer.is_some_and(|peer| self.node.is_metered(peer));
        match endpoint {
            _ if is_seeker && is_costly => USUAL,
            _ if is_seeker => times(Knock::INTERVAL, apart.div_ceil(FULL_MESH).clamp(1, 5)),
            Endpoint::Address(..) => times(SHARED_SPACING, former.len()).max(USUAL),
            Endpoint::Target(_) if former.is_empty() && self.is_configured(endpoint) => USUAL,
            Endpoint::Target(_) => times(SHARED_SPACING, topology.reachable().count()).max(USUAL),
        }
    }
}
