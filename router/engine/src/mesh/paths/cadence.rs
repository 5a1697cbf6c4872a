//! The intervals of probes on idle paths, and the watcher that notices the death of an idle node.
//!
//! Most paths are probed only to keep NATs and firewalls open. But each node has one *watcher* among its neighbours, which probes it
//! quickly. When that one reports a failure, the other neighbours check their own paths.

use std::time::Duration;

use weft_crypto::PeerName;
use weft_forwarding::Path;
use weft_gossip::{FULL_MESH, LinkState, Node};

use super::kinds::{IdleProbes, properties};

/// The cost of a watched path, in bytes per second: the probes and replies of both ends, with all headers.
const BUDGET: u32 = 90;

/// The interval that keeps a mapping alive in nearly all NATs: few forget it sooner than Linux, after 30 s. It is halved each
/// time that a NAT has forgotten one, down to the second value.
const KEEP_ALIVE: Duration = Duration::from_secs(25);
const MIN_KEEP_ALIVE: Duration = Duration::from_secs(6);

/// The length of a sealed probe in bytes (`docs/dev/protocol/data.md`).
pub(super) const PROBE_LEN: u32 = 41;

/// The probing of the idle paths to one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cadence {
    /// Whether the peer does without regular probes. Releases up to 0.2.0 suspect a path without them.
    accepts_silence: bool,
    /// The [`shares`] of this node's budget, if it watches this peer.
    pub(super) watched: Option<u32>,
    keep_alive: Duration,
}

impl Cadence {
    pub(super) fn new(accepts_silence: bool) -> Self {
        Self { accepts_silence, watched: None, keep_alive: KEEP_ALIVE }
    }

    /// Handles a new port of the peer's NAT, or the end of an idle stream.
    pub(super) fn handle_new_mapping(&mut self) {
        self.keep_alive = MIN_KEEP_ALIVE.max(self.keep_alive / 2);
    }

    /// Returns the interval between probes on an idle path.
    pub(super) fn interval(&self, path: &Path) -> Duration {
        let bytes = 2 * (PROBE_LEN + u32::try_from(path.header_len()).unwrap_or(0));
        let quick = Duration::from_secs(1) * bytes / BUDGET;
        let watching = self.watched.map_or(Duration::MAX, |count| quick.saturating_mul(count));
        match properties(path).idle_probes {
            IdleProbes::Fixed(interval) => interval,
            _ if !self.accepts_silence => quick,
            IdleProbes::Unwatched(interval) => interval,
            IdleProbes::KeepAlive(longest) => self.keep_alive.min(longest).min(watching),
        }
    }
}

/// Returns the number of watched peers that share one [`BUDGET`]. In a large mesh, chance gives some nodes several, and each node
/// has fewer keep-alives to send.
pub(super) fn shares(watched: usize, node: &Node) -> u32 {
    let budgets = if node.topology().nodes().len() > FULL_MESH { 4 } else { 1 };
    u32::try_from(watched.div_ceil(budgets)).unwrap_or(u32::MAX)
}

/// The reports about a peer from its other neighbours.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Witnesses {
    /// The numbers of those that have a direct path, and of those whose link has none.
    pub(super) direct: usize,
    pub(super) failed: usize,
    /// Whether this node is the watcher: of all neighbours with a direct path, the last one before the peer in the ring of names.
    pub(super) is_watcher: bool,
}

impl Witnesses {
    pub(super) fn of(node: &Node, us: PeerName, peer: PeerName) -> Self {
        let topology = node.topology();
        let is_unmetered = |name| !node.is_metered(name);
        let is_watcher =
            topology.link(us, peer).is_some() && is_unmetered(us) && is_unmetered(peer);
        let mut found = Self { is_watcher, ..Self::default() };
        let place = |name: PeerName| (name < peer, name);
        // The peer itself reports about the same path from its end.
        let others = topology.links_of(peer).iter().map(|link| (link.peer, peer));
        for (other, to) in others.filter(|(other, _)| *other != us).chain([(peer, us)]) {
            match topology.link(other, to).map(|link| link.state) {
                Some(LinkState::Direct(_)) => {
                    found.direct += 1;
                    let is_nearer = place(other) > place(us)
                        && is_unmetered(other)
                        && topology.is_reachable(other);
                    found.is_watcher &= !is_nearer || other == peer;
                }
                Some(LinkState::Relayed | LinkState::Dead) => found.failed += 1,
                Some(LinkState::Pending) | None => {}
            }
        }
        found
    }
}
