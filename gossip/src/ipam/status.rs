//! Read access to the ring: routes, owners, conflicts and status.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use weft_crypto::PeerName;

use super::{
    AllocatorStatus, Conflict, Init, Ipam, OrderContent, OrderKind, OwnerView, Peer, RingRoute,
    address_space::address,
    orders::Removal,
    own_ring::KnownRing,
    ring::{Ring, RingEntry},
    wire::{Founding, RingId},
};

impl Ipam {
    /// Returns the ring that this node is in, or would join. A new node chooses the ring with the most reachable nodes.
    pub(super) fn current_ring(&self) -> Option<KnownRing> {
        if let Some(own) = self.own_ring.get() {
            return Some(own.clone());
        }
        let allowed = self.peers.rings().filter(|(id, _)| self.may_join(*id));
        let mut rings: BTreeMap<RingId, (usize, &Founding)> =
            allowed.map(|(id, founding)| (id, (0, founding))).collect();
        // Usually there is one ring, and its nodes need not be counted.
        let is_contested = rings.len() > 1;
        for (name, peer) in self.peers.iter().take_while(|_| is_contested) {
            let Some(id) = peer.ring else { continue };
            let removed = |name| self.orders.removal_of(id, name).is_some();
            let stays = self.reachable.contains(name)
                && !peer.record.leaving
                && !removed(*name)
                && !removed(self.config.name);
            rings.entry(id).and_modify(|(nodes, _)| *nodes += usize::from(stays));
        }
        let largest = rings.iter().max_by_key(|(id, (nodes, _))| (*nodes, Reverse(**id)))?;
        let remaining = self.orders.remaining_ring(*largest.0);
        // The nodes of a merged ring stay in it until they reach a node of the remaining one, which may have died.
        let is_due = |(_, (nodes, _)): &(&RingId, &(usize, _))| *nodes > 0 || largest.1.0 == 0;
        let (id, (_, founding)) = rings.get_key_value(&remaining).filter(is_due).unwrap_or(largest);
        Some(KnownRing { id: *id, founding: Founding::clone(founding) })
    }

    /// Returns whether this node may join a ring, or one that was merged into it.
    pub(super) fn may_join(&self, ring: RingId) -> bool {
        match self.orders.confirmed_ring() {
            Some(confirmed) => self.orders.remaining_ring(ring) == confirmed,
            None => !self.config.confirmed_only,
        }
    }

    /// Returns the order with which an operator confirms the ring that this node is in or would join.
    pub fn confirmation(&self) -> Option<OrderContent> {
        let ring = self.current_ring()?.id;
        Some(self.content(OrderKind::Confirm { ring }))
    }

    /// Returns whether an operator has confirmed the ring of the mesh.
    pub fn is_confirmed(&self) -> bool {
        self.orders.confirmed_ring().is_some()
    }

    /// Returns whether another node is in the ring that this node is in or would join.
    pub(super) fn is_in_ring(&self, peer: &Peer) -> bool {
        peer.ring.is_some() && peer.ring == self.ring.as_ref().map(|ring| ring.id)
    }

    /// Returns the removal of this node from the ring that it is in or would join.
    pub(super) fn own_removal_order(&self) -> Option<&Removal> {
        let joining = || self.ring.as_ref().map(|ring| ring.id);
        let ring = self.own_ring.id().or_else(joining)?;
        self.orders.removal_of(ring, self.config.name)
    }

    /// Returns whether a node was removed from the ring that this node is in or would join.
    pub fn is_removed(&self, name: PeerName) -> bool {
        self.ring.as_ref().is_some_and(|ring| self.orders.removal_of(ring.id, name).is_some())
    }

    /// Returns whether this node is among the founders of its ring.
    pub(crate) fn is_founder(&self) -> bool {
        self.own_ring
            .get()
            .is_some_and(|ring| ring.founding.founders.contains(self.config.name.as_bytes()))
    }

    /// Returns the whole ring as routes: sorted and disjoint, with one route for consecutive ranges of one owner. This
    /// node's own ranges are included.
    pub fn routes(&self) -> Vec<RingRoute> {
        let entries = self.ring.iter().flat_map(Ring::entries);
        let route = |entry: RingEntry| RingRoute {
            start: address(entry.start),
            end: address(entry.end),
            owner: entry.owner,
        };
        entries.map(route).collect()
    }

    /// Returns the owners of ranges, sorted by name.
    pub fn owners(&self) -> Vec<OwnerView> {
        let Some(pool) = self.address_space.get(0) else { return Vec::new() };
        let mut counts: BTreeMap<PeerName, u128> = BTreeMap::new();
        for entry in self.ring.iter().flat_map(Ring::entries) {
            let inside = pool.start <= entry.start && entry.end <= pool.end;
            let size = if inside { entry.end - entry.start + 1 } else { 0 };
            *counts.entry(entry.owner).or_default() += size;
        }
        let view = |(name, count): (PeerName, u128)| {
            let published = self.peers.get(&name).map_or(0, |peer| peer.record.active);
            let active = if name == self.config.name { self.active() } else { published };
            let addresses = u64::try_from(count).unwrap_or(u64::MAX);
            OwnerView { name, addresses, share: count as f64 / pool.size() as f64, active }
        };
        counts.into_iter().map(view).collect()
    }

    /// Returns all conflicts with other nodes, sorted.
    pub fn conflicts(&self) -> Vec<Conflict> {
        let elsewhere = |peer: &Peer| peer.ring.is_some() && !self.is_in_ring(peer);
        let others = self.peers.iter().filter(|(_, peer)| elsewhere(peer));
        let mut conflicts: Vec<Conflict> =
            others.map(|(name, _)| Conflict::OtherRing { node: *name }).collect();
        conflicts.extend(self.other_address_spaces.iter().map(|(name, theirs)| {
            Conflict::OtherAddressSpace { node: *name, theirs: theirs.clone() }
        }));
        conflicts.sort();
        conflicts
    }

    /// Returns whether this node owns ranges in every pool.
    pub(super) fn owns_all_pools(&self) -> bool {
        self.own_ring.is_some()
            && self
                .address_space
                .iter()
                .all(|(_, pool)| self.local.owned_between(pool.start, pool.end) > 0)
    }

    /// Returns whether this is an observer without demand that could get addresses.
    pub(super) fn is_idle(&self) -> bool {
        self.removed_by().is_none()
            && matches!(self.config.init, Init::Observer)
            && self.queue.pending().is_empty()
            && self.current_ring().is_some()
    }

    pub(super) fn status(&self) -> AllocatorStatus {
        if let Some(by) = self.removed_by() {
            return AllocatorStatus::Removed(by);
        }
        let empty = self.address_space.iter().any(|(pool_index, _)| self.free(pool_index) == 0);
        if let Some(pending) = self.queue.pending().front() {
            return self.status_of(pending);
        }
        if !self.local.carried().is_empty() {
            let owners =
                self.local.carried().iter().filter_map(|number| self.owner_of(address(*number)));
            let cut_off: BTreeSet<PeerName> =
                owners.filter(|owner| !self.reachable.contains(owner)).collect();
            let unreachable = cut_off.into_iter().collect();
            return AllocatorStatus::Moving { addresses: self.local.carried().len(), unreachable };
        }
        if self.own_ring.is_some() && !empty {
            AllocatorStatus::Ready
        } else if self.is_idle() {
            AllocatorStatus::Idle
        } else {
            self.shortage()
        }
    }

    /// Returns the reason why this node has no address to assign.
    pub(super) fn shortage(&self) -> AllocatorStatus {
        if let Some(by) = self.removed_by() {
            return AllocatorStatus::Removed(by);
        }
        if self.current_ring().is_none() {
            return match (&self.config.init, &self.consensus) {
                (Init::Seed(names), _) => {
                    let others = names.iter().filter(|name| **name != self.config.name);
                    AllocatorStatus::Founders(others.copied().collect())
                }
                (_, Some(consensus)) if consensus.is_paused() => AllocatorStatus::Targets,
                (_, Some(consensus)) => AllocatorStatus::Consensus {
                    quorum: consensus.quorum(),
                    known: consensus.known(self.reachable.nodes()),
                },
                _ => AllocatorStatus::Ring,
            };
        }
        if let Some(request) = self.outgoing.current() {
            let granter = PeerName::from_bytes(request.granter);
            if self.can_grant(granter, &request.pools) {
                return AllocatorStatus::Granter(granter);
            }
        }
        let mut others = self.peers.iter().filter(|(_, peer)| self.is_in_ring(peer));
        let gives = |(name, peer): (&PeerName, &Peer)| {
            !self.reachable.contains(name) && peer.record.free.iter().any(|free| *free > 0)
        };
        let alone = !others.clone().any(|(name, _)| self.reachable.contains(name));
        if alone && self.own_ring.is_none() || others.any(gives) {
            AllocatorStatus::Unreachable
        } else {
            AllocatorStatus::Full
        }
    }

    /// Returns how many addresses of a pool this node could assign now.
    pub(super) fn free(&self, pool_index: usize) -> u128 {
        self.address_space.get(pool_index).map_or(0, |pool| self.local.free(pool_index, pool))
    }
}
