//! The allocator records, acknowledgements and reachability of other nodes, with indexes. Each input of the allocator asks
//! about them, so the answers must not take longer in a larger mesh.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
};

use weft_crypto::PeerName;

use super::wire::{Ack, AllocatorRecord, Founding, OrderId, RingId};

/// The published state of another node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Peer {
    pub(super) record: Arc<AllocatorRecord>,
    /// The ID of the ring in the record.
    pub(super) ring: Option<RingId>,
}

/// The published state of all other nodes.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Peers {
    all: BTreeMap<PeerName, Peer>,
    /// The rings in the records, each with the number of its nodes.
    rings: BTreeMap<RingId, (usize, Founding)>,
    /// The nodes that look for a successor or carry addresses.
    in_transition: BTreeSet<PeerName>,
    acks: BTreeMap<PeerName, Vec<Ack>>,
    /// The same acknowledgements, sorted: the order, [`Ack::known`], the writer, and [`Ack::own`].
    by_order: BTreeSet<(OrderId, u32, PeerName, u32)>,
}

impl Peers {
    pub(super) fn get(&self, name: &PeerName) -> Option<&Peer> {
        self.all.get(name)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&PeerName, &Peer)> + Clone {
        self.all.iter()
    }

    /// Returns the rings that other nodes are in.
    pub(super) fn rings(&self) -> impl Iterator<Item = (RingId, &Founding)> {
        self.rings.iter().map(|(id, (_, founding))| (*id, founding))
    }

    /// Returns the nodes that look for a successor or carry addresses.
    pub(super) fn in_transition(&self) -> impl Iterator<Item = (&PeerName, &Peer)> {
        self.in_transition.iter().filter_map(|name| self.all.get_key_value(name))
    }

    /// Replaces or deletes the record of a node.
    pub(super) fn set_record(&mut self, name: PeerName, record: Option<Arc<AllocatorRecord>>) {
        self.in_transition.remove(&name);
        if let Some(id) = self.all.remove(&name).and_then(|before| before.ring)
            && let Entry::Occupied(mut ring) = self.rings.entry(id)
        {
            ring.get_mut().0 -= 1;
            if ring.get().0 == 0 {
                ring.remove();
            }
        }
        let Some(record) = record else { return };
        let ring = record.ring.as_ref().map(Founding::id);
        if let Some((id, founding)) = ring.zip(record.ring.as_ref()) {
            self.rings.entry(id).or_insert_with(|| (0, founding.clone())).0 += 1;
        }
        if record.successor.is_some() || !record.carried.is_empty() {
            self.in_transition.insert(name);
        }
        self.all.insert(name, Peer { record, ring });
    }

    /// Returns the acknowledgements that a node has published.
    pub(super) fn acks_from(&self, name: PeerName) -> &[Ack] {
        self.acks.get(&name).map_or(&[], Vec::as_slice)
    }

    /// Returns the acknowledgements of an order with their writers. Those that know the most transfers come first.
    pub(super) fn acks_of(&self, order: OrderId) -> impl Iterator<Item = (PeerName, Ack)> {
        let last = (order, u32::MAX, PeerName::from_bytes([u8::MAX; 32]), u32::MAX);
        let acks = self.by_order.range(..=last).rev().take_while(move |(of, ..)| *of == order);
        acks.map(|&(order, known, name, own)| (name, Ack { order, known, own }))
    }

    /// Replaces the acknowledgements of a node.
    pub(super) fn set_acks(&mut self, name: PeerName, acks: Vec<Ack>) {
        for ack in self.acks.remove(&name).unwrap_or_default() {
            self.by_order.remove(&(ack.order, ack.known, name, ack.own));
        }
        self.by_order.extend(acks.iter().map(|ack| (ack.order, ack.known, name, ack.own)));
        if !acks.is_empty() {
            self.acks.insert(name, acks);
        }
    }
}

/// The other nodes with which records can be exchanged. Invariant: a node that becomes unreachable is no longer in sync,
/// because it may know a ring when it returns.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Reachable {
    nodes: BTreeSet<PeerName>,
    /// The neighbours that had the same records as this node.
    synced: BTreeSet<PeerName>,
}

impl Reachable {
    pub(super) fn nodes(&self) -> &BTreeSet<PeerName> {
        &self.nodes
    }

    pub(super) fn contains(&self, name: &PeerName) -> bool {
        self.nodes.contains(name)
    }

    /// Takes the nodes that changed, each with whether it is reachable.
    pub(super) fn change(&mut self, changes: impl Iterator<Item = (PeerName, bool)>) {
        for (name, is_reachable) in changes {
            if is_reachable {
                self.nodes.insert(name);
            } else {
                self.nodes.remove(&name);
            }
        }
        self.synced.retain(|name| self.nodes.contains(name));
    }

    pub(super) fn mark_synced(&mut self, name: PeerName) {
        self.synced.insert(name);
    }

    /// Returns whether this node knows every ring that some reachable neighbour knows.
    pub(super) fn is_any_synced(&self) -> bool {
        self.synced.iter().any(|name| self.contains(name))
    }
}
