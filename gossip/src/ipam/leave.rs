//! Leaves the ring for good: another node becomes the successor.

use weft_crypto::PeerName;

use super::{
    Ipam, LeaveProgress, Peer, limits::REQUEST_RETRY, progress::Progress, ring::Ring,
    wire::TransferKind,
};
use crate::Time;

/// The state of a node that is leaving.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Departure {
    /// The node that this one has asked to become its successor.
    pub(super) asked: Option<PeerName>,
    /// The time at which to ask another node.
    pub(super) retry_at: Time,
}

impl Ipam {
    /// Finds a successor for this node, if it is leaving.
    pub(super) fn update_departure(&mut self, now: Time) {
        let Some(Departure { asked, retry_at }) = self.departure else { return };
        let gone = self.own_ring.is_none() || self.removed_by().is_some() || self.has_left();
        if gone || self.local.is_in_use() || self.must_close() {
            self.publish.record |= asked.is_some();
            self.departure = Some(Departure::default());
            return;
        }
        if let Some(to) = asked.filter(|name| self.incoming.agrees_to_succeed(*name)) {
            tracing::info!(successor = %to.short(), "left the ring");
            self.write(TransferKind::Leave { to: *to.as_bytes() });
            self.publish.record = true;
            self.update_ring(now);
            return;
        }
        if asked.is_none_or(|name| !self.may_succeed(name)) || now >= retry_at {
            let next = self.choose_successor(asked);
            self.publish.record |= next != asked;
            self.departure = Some(Departure { asked: next, retry_at: now + REQUEST_RETRY });
        }
    }

    /// Returns whether a removal waits for this node to complete it. The successor must not get this duty, because it could
    /// declare all grants of the removed node void.
    fn must_close(&self) -> bool {
        self.removals
            .open()
            .iter()
            .any(|(_, progress)| *progress == Progress::ClosedBy(self.config.name))
    }

    /// Returns whether another node can become this node's successor.
    fn may_succeed(&self, name: PeerName) -> bool {
        self.reachable.contains(&name) && self.may_grant_to(name) && self.receiver_for(name) == name
    }

    /// Returns the node to ask after `last`. The nodes of the ring take turns. New nodes follow only if there are no
    /// others.
    fn choose_successor(&self, last: Option<PeerName>) -> Option<PeerName> {
        let fit = || self.peers.iter().filter(|(name, _)| self.may_succeed(**name));
        let owners = || fit().filter(|(_, peer)| self.is_in_ring(peer)).map(|(name, _)| *name);
        let next = owners().find(|name| Some(*name) > last);
        next.or_else(|| owners().next()).or_else(|| fit().next().map(|(name, _)| *name))
    }

    /// Returns a node that asks this one to become its successor. This node agrees with a request to it, unless it is
    /// leaving itself. So nodes that leave at the same time do not become each other's successors.
    pub(super) fn node_to_succeed(&self) -> Option<PeerName> {
        if self.departure.is_some() || self.removed_by().is_some() {
            return None;
        }
        let me = *self.config.name.as_bytes();
        let asks = |(name, peer): &(&PeerName, &Peer)| {
            peer.record.successor == Some(me)
                && self.is_in_ring(peer)
                && self.reachable.contains(name)
                && self.ring.as_ref().is_some_and(|ring| !ring.has_heir(**name))
        };
        self.peers.in_transition().find(asks).map(|(name, _)| *name)
    }

    /// Returns whether this node has left its ring for good.
    pub(super) fn has_left(&self) -> bool {
        if self.departure.is_none() {
            return false;
        }
        let Some(own) = self.own_ring.id() else {
            return !self.local.is_in_use() && !self.vote_is_open();
        };
        let ledger = self.ledgers.get(self.config.name);
        let left = ledger.is_some_and(|ledger| ledger.successor(own, u32::MAX).is_some());
        left || !self.local.is_in_use() && self.is_last()
    }

    /// Returns whether no other node can ever own ranges of this ring. The ring then ends with this node.
    fn is_last(&self) -> bool {
        let gone = |name: PeerName| {
            name == self.config.name
                || self.is_removed(name)
                || self.ring.as_ref().is_some_and(|ring| ring.has_heir(name))
        };
        let mut others = self.ring.iter().flat_map(Ring::participants);
        others.all(gone) && self.reachable.nodes().iter().all(|name| gone(*name))
    }

    /// Returns the progress of leaving, or `None` if this node is not leaving.
    pub fn leaving(&self) -> Option<LeaveProgress> {
        let asked = self.departure.as_ref()?.asked;
        let owned: u128 = self.local.owned().iter().map(|range| range.end - range.start + 1).sum();
        let in_use: usize = self.local.allocations().iter().map(|(_, numbers)| numbers.len()).sum();
        Some(LeaveProgress {
            owned: u64::try_from(owned).unwrap_or(u64::MAX),
            in_use: in_use as u64,
            to: asked,
            no_receiver: !self.local.owned().is_empty() && self.choose_successor(None).is_none(),
            vote: self.vote_is_open(),
            done: self.has_left(),
        })
    }
}
