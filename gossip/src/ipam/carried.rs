//! Carried addresses: addresses in use that this node brought from its former ring. Their owners in the new ring decide
//! whether the Pods keep them.

use std::collections::BTreeMap;

use weft_crypto::PeerName;

use super::{
    CarriedAddresses, Ipam,
    address_space::address,
    limits::{MAX_CARRIED, MAX_CARRIED_RANGES},
    specific::truncate_holder,
    wire::{AddressRange, Refusal},
};
use crate::Time;

impl Ipam {
    /// Revokes the carried addresses of Pods if their owner in the new ring uses them itself.
    pub(super) fn revoke_refused(&mut self, now: Time) {
        let me = *self.config.name.as_bytes();
        let mut clashes: BTreeMap<String, (PeerName, String)> = BTreeMap::new();
        for (name, peer) in self.peers.iter().take_while(|_| !self.local.carried().is_empty()) {
            let to_me = |refusal: &&Refusal| refusal.to == me && refusal.seq == 0;
            for refusal in peer.record.refused.iter().filter(to_me) {
                let number = refusal.range.start;
                let owner = self.ring.as_ref().and_then(|ring| ring.owner_of(number));
                if self.local.carried().contains(&number)
                    && owner == Some(*name)
                    && let Some((pool_index, _)) = self.address_space.pool_of(number, number)
                    && let Some(key) = self.local.allocations().holder(pool_index, number)
                {
                    clashes.insert(key.to_owned(), (*name, refusal.holder.clone()));
                }
            }
        }
        for (key, holder) in clashes {
            self.local.revoke(key, Some(holder), &self.address_space, now + self.config.cool_down);
            self.publish.record = true;
            self.dirty = true;
        }
    }

    /// Returns the carried addresses as ranges: at most [`MAX_CARRIED`] addresses, in at most as many ranges as fit into
    /// the record. The rest follows when these are settled.
    pub(super) fn carried_ranges(&self) -> Vec<AddressRange> {
        let mut runs: Vec<AddressRange> = Vec::new();
        for &number in self.local.carried().iter().take(MAX_CARRIED) {
            if let Some(run) = runs.last_mut()
                && run.end.checked_add(1) == Some(number)
            {
                run.end = number;
            } else if runs.len() < MAX_CARRIED_RANGES {
                runs.push(AddressRange { start: number, end: number });
            } else {
                break;
            }
        }
        runs
    }

    /// Returns the nodes that brought addresses into this ring, with these addresses. Without a merge there are none.
    fn carriers(&self) -> impl Iterator<Item = (PeerName, &[AddressRange])> {
        let ring = self.own_ring.id();
        // After merges in both directions, all nodes may have moved to the ring that should not remain. They stay there.
        let remaining = ring.map(|ring| self.orders.remaining_ring(ring));
        let was_merged = remaining.is_some_and(|ring| self.orders.has_merged_into(ring));
        let carriers = self.peers.in_transition().take_while(move |_| was_merged);
        let carriers = carriers.filter(|(_, peer)| self.is_in_ring(peer));
        carriers.map(|(name, peer)| (*name, peer.record.carried.as_slice()))
    }

    /// Grants carried addresses of other nodes that are free here.
    pub(super) fn grant_carried(&mut self, now: Time) {
        if self.removed_by().is_some() || self.has_left() {
            return;
        }
        let free = self.carriers().flat_map(|(name, ranges)| {
            let free = ranges.iter().flat_map(|range| self.free_ranges_within(*range));
            free.map(move |(start, end)| (name, start, end))
        });
        let free: Vec<(PeerName, u128, u128)> = free.collect();
        for (name, start, end) in free {
            // Two nodes may have carried the same address. Only the first one gets it.
            if self.local.owned().covers(AddressRange { start, end }) && self.may_grant_to(name) {
                self.grant(name, start, end, now);
            }
        }
    }

    /// Returns the parts of a range that this node owns and that are free.
    fn free_ranges_within(&self, range: AddressRange) -> Vec<(u128, u128)> {
        let Some((pool_index, _)) = self.address_space.pool_of(range.start, range.end) else {
            return Vec::new();
        };
        self.local.free_ranges(pool_index, range).collect()
    }

    /// Returns refusals for carried addresses of other nodes that are in use here.
    pub(super) fn refuse_carried(&self) -> Vec<Refusal> {
        let mut refused = Vec::new();
        for (name, ranges) in self.carriers() {
            for range in ranges {
                let pool = self.address_space.pool_of(range.start, range.end);
                let pool_index = pool.map_or(0, |(pool_index, _)| pool_index);
                for (number, holder) in
                    self.local.allocations().held_between(pool_index, range.start, range.end)
                {
                    if self.local.owned().contains(number) {
                        let range = AddressRange { start: number, end: number };
                        let (to, holder) = (*name.as_bytes(), truncate_holder(holder));
                        refused.push(Refusal { to, seq: 0, range, holder });
                    }
                }
            }
        }
        refused
    }

    /// Returns the Pods with carried addresses, sorted by key, while this node moves to another ring.
    pub fn carried(&self) -> Vec<CarriedAddresses> {
        let carried_by = |(key, held): (&str, &[u128])| {
            let numbers = || held.iter().copied().filter(|it| self.local.carried().contains(it));
            numbers().next().map(|_| CarriedAddresses {
                key: key.to_owned(),
                addresses: numbers().map(|it| self.address_space.with_prefix(it)).collect(),
                owners: numbers().filter_map(|it| self.owner_of(address(it))).collect(),
            })
        };
        self.local.allocations().iter().filter_map(carried_by).collect()
    }
}
