//! The orders of operators about the ring: which nodes are removed, and which rings merge.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use weft_crypto::PeerName;

use super::wire::{Order, OrderId, OrderKind, RingId};

/// All known orders, and what follows from them. The result depends only on the set of orders.
#[derive(Clone, Debug, Default)]
pub(super) struct Orders {
    all: BTreeMap<OrderId, Order>,
    /// The removals in force, in order.
    removals: Vec<Removal>,
    /// The position of each removed node in `removals`.
    removed: BTreeMap<(RingId, PeerName), usize>,
    /// The number of orders at the last evaluation.
    evaluated: usize,
    /// The ring into which each merged ring moved.
    merged: BTreeMap<RingId, RingId>,
    /// The ring that was confirmed first.
    confirmed: Option<RingId>,
    /// The orders that were added since [`Orders::take_new`].
    new: Vec<Order>,
}

/// A removal in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Removal {
    pub(super) order: OrderId,
    pub(super) ring: RingId,
    pub(super) node: PeerName,
    pub(super) heir: PeerName,
    pub(super) forced: bool,
    pub(super) at: u64,
}

impl Orders {
    /// Adds orders. Returns whether any is new. They take effect in [`Orders::evaluate`].
    pub(super) fn add(&mut self, orders: impl IntoIterator<Item = Order>) -> bool {
        let before = self.new.len();
        for order in orders {
            if self.all.insert(order.id, order.clone()).is_none() {
                self.new.push(order);
            }
        }
        self.new.len() > before
    }

    /// Returns the orders that were added since the last call.
    pub(super) fn take_new(&mut self) -> Vec<Order> {
        std::mem::take(&mut self.new)
    }

    /// Returns the orders that no other known order follows.
    pub(super) fn latest(&self) -> Vec<OrderId> {
        let followed: BTreeSet<&OrderId> =
            self.all.values().flat_map(|order| &order.content.after).collect();
        self.all.keys().filter(|id| !followed.contains(id)).copied().collect()
    }

    /// Returns all orders: each after those that were known when it was given, and otherwise those from the larger part
    /// of the mesh first.
    fn sorted(&self) -> Vec<&Order> {
        let mut followers: BTreeMap<OrderId, Vec<&Order>> = BTreeMap::new();
        let mut missing: BTreeMap<OrderId, usize> = BTreeMap::new();
        let mut ready: BTreeSet<(Reverse<u32>, OrderId)> = BTreeSet::new();
        for order in self.all.values() {
            let known = |id: &&OrderId| self.all.contains_key(*id) && **id != order.id;
            let after: BTreeSet<OrderId> =
                order.content.after.iter().filter(known).copied().collect();
            if after.is_empty() {
                ready.insert((Reverse(order.content.reach), order.id));
            }
            missing.insert(order.id, after.len());
            after.into_iter().for_each(|id| followers.entry(id).or_default().push(order));
        }
        let mut sorted = Vec::with_capacity(self.all.len());
        while let Some((_, id)) = ready.pop_first() {
            sorted.extend(self.all.get(&id));
            for next in followers.remove(&id).into_iter().flatten() {
                if let Some(count) = missing.get_mut(&next.id) {
                    *count -= 1;
                    if *count == 0 {
                        ready.insert((Reverse(next.content.reach), next.id));
                    }
                }
            }
        }
        sorted
    }

    /// Determines which orders are in force. An order is void if it was given on a node that an earlier order had
    /// removed. So if operators in two parts of the mesh remove each other's nodes, the larger part remains.
    pub(super) fn evaluate(&mut self) {
        if std::mem::replace(&mut self.evaluated, self.all.len()) == self.all.len() {
            return;
        }
        let mut removals = Vec::new();
        let mut merged = BTreeMap::new();
        let mut confirmed = None;
        let mut removed = BTreeMap::new();
        for order in self.sorted() {
            match order.content.kind {
                OrderKind::Remove { ring, node, heir, forced } => {
                    let (node, heir) = (PeerName::from_bytes(node), PeerName::from_bytes(heir));
                    let is_removed = |name| removed.contains_key(&(ring, name));
                    if node != heir && !is_removed(heir) && !is_removed(node) {
                        removed.insert((ring, node), removals.len());
                        let (order, at) = (order.id, order.at);
                        removals.push(Removal { order, ring, node, heir, forced, at });
                    }
                }
                OrderKind::Merge { from, into } => {
                    if !merged.contains_key(&from) && resolve_merges(&merged, into) != from {
                        merged.insert(from, into);
                    }
                }
                OrderKind::Confirm { ring } => {
                    confirmed.get_or_insert(ring);
                }
            }
        }
        self.removed = removed;
        (self.removals, self.merged, self.confirmed) = (removals, merged, confirmed);
    }

    /// Returns all known orders.
    pub(super) fn all(&self) -> impl Iterator<Item = &Order> {
        self.all.values()
    }

    /// Returns the removals from `ring`, in order.
    pub(super) fn removals(&self, ring: RingId) -> impl DoubleEndedIterator<Item = &Removal> {
        self.removals.iter().filter(move |removal| removal.ring == ring)
    }

    /// Returns the number of removals from all rings.
    pub(super) fn removal_count(&self) -> usize {
        self.removals.len()
    }

    /// Returns the removal of a node from `ring`.
    pub(super) fn removal_of(&self, ring: RingId, node: PeerName) -> Option<&Removal> {
        self.removals.get(*self.removed.get(&(ring, node))?)
    }

    /// Returns the removals of a node from the rings that were merged into `ring`.
    pub(super) fn removals_before_merge(
        &self,
        ring: RingId,
        node: PeerName,
    ) -> impl Iterator<Item = &Removal> {
        let merged = self.merged.keys().filter(move |from| self.remaining_ring(**from) == ring);
        merged.filter_map(move |from| self.removal_of(*from, node))
    }

    /// Returns whether another ring was merged into `ring`.
    pub(super) fn has_merged_into(&self, ring: RingId) -> bool {
        self.merged.keys().any(|from| self.remaining_ring(*from) == ring)
    }

    /// Returns the ring of the mesh, if an operator has confirmed one.
    pub(super) fn confirmed_ring(&self) -> Option<RingId> {
        self.confirmed.map(|ring| self.remaining_ring(ring))
    }

    /// Returns the ring that remains after all merges of `ring`.
    pub(super) fn remaining_ring(&self, ring: RingId) -> RingId {
        resolve_merges(&self.merged, ring)
    }
}

fn resolve_merges(merged: &BTreeMap<RingId, RingId>, mut ring: RingId) -> RingId {
    // Merges form no cycle, because `evaluate` accepts none that would close one.
    while let Some(next) = merged.get(&ring) {
        ring = *next;
    }
    ring
}
