//! Merges two rings that were founded separately. The nodes of one ring move to the other.

use std::cmp::Reverse;

use weft_crypto::PeerName;

use super::{
    Ipam, MergeError, Peer,
    wire::{OrderContent, OrderKind, RingId},
};

impl Ipam {
    /// Returns the order with which an operator merges the ring of `with` and this node's ring. All nodes of the smaller
    /// ring, or of this node's ring if `join` is set, move to the other one as soon as they learn of it, and take their
    /// addresses in use with them. If such an address is also in use in the remaining ring, the Pod that moved loses it
    /// ([`Ipam::poll_revocation`]).
    ///
    /// # Errors
    /// See [`MergeError`].
    pub fn merge_order(&self, with: PeerName, join: bool) -> Result<OrderContent, MergeError> {
        if self.removed_by().is_some() || self.departure.is_some() {
            return Err(MergeError::Gone);
        }
        let Some(own) = self.own_ring.id() else { return Err(MergeError::NoRing) };
        let Some(peer) = self.peers.get(&with) else { return Err(MergeError::Unknown(with)) };
        let Some(theirs) = peer.ring else { return Err(MergeError::Unknown(with)) };
        if self.orders.remaining_ring(theirs) == self.orders.remaining_ring(own) {
            return Err(MergeError::SameRing(with));
        }
        if self.own_ring.is_tentative() || peer.record.tentative {
            return Err(MergeError::Tentative(with));
        }
        let (from, into) = if join || self.size_of(own) < self.size_of(theirs) {
            (own, theirs)
        } else {
            (theirs, own)
        };
        // If the nodes of the other ring are dead, this one may be the last that can remove them.
        if from == own && self.orders.removal_of(into, self.config.name).is_some() {
            return Err(MergeError::RemovedThere(with));
        }
        Ok(self.content(OrderKind::Merge { from, into }))
    }

    /// Returns whether a node was removed from a ring that was merged into `ring`, and has not come along.
    pub(super) fn stays_removed(&self, ring: RingId, node: PeerName) -> bool {
        let is_absent = || node != self.config.name && !self.reachable.contains(&node);
        let mut removals = self.orders.removals_before_merge(ring, node);
        removals.any(|removal| self.ring_of(node) == Some(removal.ring) || is_absent())
    }

    /// Returns the absent nodes that this one has removed from a merged ring, but that are owners in the remaining one.
    pub fn removals_to_repeat(&self) -> Vec<PeerName> {
        let Some(ring) = &self.ring else { return Vec::new() };
        let is_lost = |node: &PeerName| {
            let mut removals = self.orders.removals_before_merge(ring.id, *node);
            removals.any(|removal| removal.heir == self.config.name)
                && !self.reachable.contains(node)
                && !self.is_removed(*node)
        };
        ring.participants().filter(is_lost).collect()
    }

    /// Returns the size of a ring, for comparison: its nodes, then its addresses in use. The ID decides between equals.
    fn size_of(&self, ring: RingId) -> (usize, u64, Reverse<RingId>) {
        let is_own = self.own_ring.id() == Some(ring);
        let others =
            || self.peers.iter().map(|(_, peer)| peer).filter(|peer| peer.ring == Some(ring));
        let active: u64 = others().map(|peer| peer.record.active).sum();
        let own = if is_own { self.active() } else { 0 };
        (others().count() + usize::from(is_own), active.saturating_add(own), Reverse(ring))
    }

    /// Joins the known ring if this node has addresses in use, but their ring no longer exists. Owners decide only about
    /// the carried addresses of nodes in their ring.
    fn bring_carried(&mut self) {
        if !self.local.carried().is_empty()
            && self.removed_by().is_none()
            && let Some(ring) = self.current_ring().filter(|it| self.orders.has_merged_into(it.id))
        {
            self.own_ring.join(ring);
            self.publish.record = true;
        }
    }

    /// Moves this node to the ring that remains after all merges, as soon as a node there can be reached.
    pub(super) fn move_to_remaining_ring(&mut self) {
        let Some(own) = self.own_ring.id() else { return self.bring_carried() };
        let remaining = self.orders.remaining_ring(own);
        if remaining == own || self.removed_by().is_some() || self.has_left() {
            return;
        }
        let stays = |(name, peer): &(&PeerName, &Peer)| {
            peer.ring == Some(remaining) && !peer.record.leaving && self.reachable.contains(name)
        };
        let founding = self.peers.iter().find(stays).and_then(|(_, peer)| peer.record.ring.clone());
        if let Some(founding) = founding {
            tracing::info!("moving to another ring after a merge");
            // Until their owners in the new ring decide, this node keeps its addresses in use.
            self.local.carry_all();
            self.trustee = Default::default();
            self.own_ring.enter(founding, false);
            self.withdraw_request();
            self.publish.record = true;
        }
    }
}
