//! Removes nodes that are gone for good: acknowledgements, and the end of their ledgers.

use std::collections::BTreeMap;

use weft_crypto::PeerName;

use super::{
    Ipam, RemovalView, RemoveError,
    orders::Removal,
    progress::Progress,
    ring::Closing,
    wire::{Ack, OrderContent, OrderKind, TransferKind},
};
use crate::Time;

impl Ipam {
    /// Returns the orders with which an operator removes a node from this node's ring. They have no effect until the
    /// authority of the mesh has signed them, and [`Ipam::add_orders`] got them. With `force`, they also remove the nodes
    /// whose acknowledgements are missing. The result is empty if nothing remains to be done.
    ///
    /// # Errors
    /// See [`RemoveError`].
    pub fn removal_orders(
        &self,
        node: PeerName,
        force: bool,
    ) -> Result<Vec<OrderContent>, RemoveError> {
        if node == self.config.name {
            return Err(RemoveError::Myself);
        }
        let Some(ring) = self.own_ring.id() else { return Err(RemoveError::NoRing) };
        if self.removed_by().is_some() {
            return Err(RemoveError::Out);
        }
        if self.departure.is_some() {
            return Err(RemoveError::Leaving);
        }
        let known = self.removals.of(node);
        let open = known.filter(|(_, progress)| !matches!(progress, Progress::Closed(_)));
        let missing = open.into_iter().flat_map(|(removal, _)| self.missing_acks(removal));
        let missing = missing.filter(|name| force && *name != self.config.name);
        let nodes = known.is_none().then_some((node, false)).into_iter();
        let order = |(node, forced): (PeerName, bool)| {
            let (node, heir) = (*node.as_bytes(), *self.config.name.as_bytes());
            self.content(OrderKind::Remove { ring, node, heir, forced })
        };
        Ok(nodes.chain(missing.map(|node| (node, true))).map(order).collect())
    }

    /// Returns the content of an order that is given on this node now.
    pub(super) fn content(&self, kind: OrderKind) -> OrderContent {
        let reach =
            u32::try_from(self.reachable.nodes().len()).unwrap_or(u32::MAX).saturating_add(1);
        OrderContent { after: self.orders.latest(), reach, kind }
    }

    /// Acknowledges removals, and closes the ledgers of removed nodes whose ranges this node inherits.
    pub(super) fn update_removals(&mut self, now: Time) {
        while self.advance_removals() {
            self.update_ring(now);
        }
    }

    /// Takes one step, and returns whether there was one to take.
    fn advance_removals(&mut self) -> bool {
        // Others wait for this node even if it was only granted addresses that the granter did not own.
        let takes_part = self.ring.as_ref().is_some_and(|ring| ring.takes_part(self.config.name));
        if self.own_ring.is_none() && !takes_part || self.removed_by().is_some() || self.has_left()
        {
            return false;
        }
        let (me, own) = (self.config.name, self.ledgers.len(self.config.name));
        let open = self.removals.open().to_vec();
        let ack = |(removal, _): &(Removal, Progress)| {
            match self.removals.ack_of(removal) {
                None => Ack { order: removal.order, known: self.ledgers.len(removal.node), own },
                // This node may rely on whatever another one has acknowledged.
                Some(given) => {
                    let known = self.acknowledged(removal);
                    Ack { known: given.known.max(known.unwrap_or(0)), ..*given }
                }
            }
        };
        let acks: Vec<Ack> = open.iter().map(ack).collect();
        if self.removals.set_acks(acks) {
            self.publish.acks = true;
            self.dirty = true;
            return true;
        }
        let mut has_closed = false;
        for (removal, progress) in open {
            if progress == Progress::ClosedBy(me) && self.missing_acks(&removal).next().is_none() {
                let last = self.acknowledged(&removal).unwrap_or(0);
                let (node, order) = (*removal.node.as_bytes(), removal.order);
                tracing::info!(node = %removal.node.short(), "removal completed");
                has_closed |= self.write(TransferKind::Close { node, order, last });
            }
        }
        has_closed
    }

    /// Returns which transfers of removed nodes count.
    pub(super) fn closings(&self) -> BTreeMap<PeerName, Closing> {
        let all = self.removals.all().iter();
        all.filter_map(|(removal, progress)| {
            Some((removal.node, self.closing(removal, *progress)?))
        })
        .collect()
    }

    /// Returns which transfers of a removed node count. While the removal is not complete, those count that any node has
    /// acknowledged.
    fn closing(&self, removal: &Removal, progress: Progress) -> Option<Closing> {
        if let Progress::Closed(last) = progress {
            return Some(Closing { last, heir: Some(removal.heir) });
        }
        self.removals.ack_of(removal)?;
        Some(Closing { last: self.acknowledged(removal)?, heir: None })
    }

    /// Returns whether other transfers count than when the ring was computed. Nearly all acknowledgements of a removal
    /// name the same number, and change nothing.
    pub(super) fn have_closings_changed(&self) -> bool {
        let Some(ring) = &self.ring else { return false };
        let mut open = self.removals.open().iter();
        open.any(|(removal, progress)| {
            ring.closing_of(removal.node) != self.closing(removal, *progress)
        })
    }

    /// Returns whether an acknowledgement counts for a removal. It does not until the transfers to which it refers have
    /// arrived here.
    fn counts(&self, removal: &Removal, writer: PeerName, ack: &Ack) -> bool {
        ack.order == removal.order
            && ack.known <= self.ledgers.len(removal.node)
            && ack.own <= self.ledgers.len(writer)
    }

    /// Returns the highest number of a removed node's transfers that any node has acknowledged.
    fn acknowledged(&self, removal: &Removal) -> Option<u32> {
        let own =
            self.removals.acks().iter().find(|ack| self.counts(removal, self.config.name, ack));
        let other =
            self.peers.acks_of(removal.order).find(|(name, ack)| self.counts(removal, *name, ack));
        own.map(|ack| ack.known).max(other.map(|(_, ack)| ack.known))
    }

    /// Returns the nodes whose acknowledgements of a removal are missing: all that may know transfers of the removed node
    /// which this node has never seen.
    fn missing_acks(&self, removal: &Removal) -> impl Iterator<Item = PeerName> {
        self.ring.iter().flat_map(move |ring| {
            let is_excused = self.excused_from(removal);
            ring.participants().filter(move |&name| {
                let acks = if name == self.config.name {
                    self.removals.acks()
                } else {
                    self.peers.acks_from(name)
                };
                !ring.has_heir(name)
                    && !is_excused(name)
                    && !acks.iter().any(|ack| self.counts(removal, name, ack))
                    && self.orders.removal_of(ring.id, name).is_none()
                    && self
                        .peers
                        .get(&name)
                        .and_then(|peer| peer.ring)
                        .is_none_or(|id| id == ring.id)
            })
        })
    }

    /// Returns the removed nodes, whether or not their removal is complete.
    pub fn removed(&self) -> impl Iterator<Item = PeerName> {
        self.removals.all().iter().map(|(removal, _)| removal.node)
    }

    /// Returns the nodes whose removal is complete, the latest first.
    pub(crate) fn removed_nodes(&self) -> impl Iterator<Item = PeerName> {
        let closed = self.removals.all().iter().filter(|(_, it)| matches!(it, Progress::Closed(_)));
        closed.map(|(removal, _)| removal.node)
    }

    /// Returns the removals in this ring, sorted by name, including complete ones.
    pub fn removals(&self) -> Vec<RemovalView> {
        let view = |(removal, progress): &(Removal, Progress)| {
            let waits_for = match progress {
                Progress::Closed(_) => None,
                Progress::ClosedBy(heir) | Progress::After(heir) => {
                    let missing: Vec<_> = self.missing_acks(removal).collect();
                    Some(if missing.is_empty() { vec![*heir] } else { missing })
                }
            };
            RemovalView { waits_for, ..removal.view() }
        };
        let mut views: Vec<RemovalView> = self.removals.all().iter().map(view).collect();
        views.sort_by_key(|view| view.name);
        views
    }
}

impl Removal {
    /// Returns a complete removal for display.
    pub(super) fn view(&self) -> RemovalView {
        let Self { node, heir, forced, at, .. } = *self;
        RemovalView { name: node, by: heir, at, forced, waits_for: None }
    }
}
