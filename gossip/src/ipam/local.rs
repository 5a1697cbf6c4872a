//! The addresses of this node: those that it owns, and those that its Pods use.

use std::collections::{BTreeSet, VecDeque};

use weft_crypto::PeerName;

use super::{
    address_space::{AddressSpace, Pool, address},
    allocations::{AllocationChanges, Allocations},
    error::IpamRestoreError,
    range_set::RangeSet,
    types::Revocation,
    wire::{AddressRange, SnapshotV1},
};
use crate::Time;

/// The addresses of this node.
///
/// Invariants: each address in use is either owned or carried. Carried addresses are in use, and addresses that cool
/// down are owned. A Pod with any other address is revoked.
#[derive(Clone, Debug, Default)]
pub(super) struct LocalAddresses {
    /// The ranges that this node owns in its ring.
    owned: RangeSet,
    allocations: Allocations,
    /// Addresses in use that this node carried over from its former ring.
    carried: BTreeSet<u128>,
    revocations: VecDeque<Revocation>,
}

impl LocalAddresses {
    pub(super) fn new(space: &AddressSpace) -> Self {
        Self { allocations: Allocations::new(space.len()), ..Self::default() }
    }

    /// Restores the saved allocations, once the owned ranges are known. Released addresses cool down until `until`.
    pub(super) fn restore(
        &mut self,
        saved: &SnapshotV1,
        space: &AddressSpace,
        until: Time,
    ) -> Result<(), IpamRestoreError> {
        let mut seen = BTreeSet::new();
        let mut locate = |number: u128| {
            let (pool_index, pool) = space.pool_of(number, number)?;
            let owned = self.owned.contains(number);
            if !owned {
                self.carried.insert(number);
            }
            let sound = pool.usable(number) && (owned || saved.moved) && seen.insert(number);
            sound.then_some((pool_index, number))
        };
        let damaged = IpamRestoreError::Damaged("an address in use is not owned by this node");
        for (key, numbers) in &saved.allocations {
            let numbers: Option<Vec<_>> = numbers.iter().map(|number| locate(*number)).collect();
            let numbers = numbers.ok_or_else(|| damaged.clone())?;
            if self.allocations.held_by(key).is_some() {
                return Err(IpamRestoreError::Damaged("a key is listed twice"));
            }
            self.allocations.assign(key, &numbers);
        }
        for number in &saved.cooling {
            let (pool_index, number) = locate(*number).ok_or_else(|| damaged.clone())?;
            if !self.owned.contains(number) {
                return Err(damaged);
            }
            self.allocations.cool(pool_index, number, until);
        }
        Ok(())
    }

    pub(super) fn owned(&self) -> &RangeSet {
        &self.owned
    }

    pub(super) fn allocations(&self) -> &Allocations {
        &self.allocations
    }

    pub(super) fn carried(&self) -> &BTreeSet<u128> {
        &self.carried
    }

    /// Replaces the owned ranges, and revokes the Pods that have an address outside of them which is not carried.
    /// Returns whether a revoked Pod had carried addresses.
    pub(super) fn set_owned(&mut self, owned: RangeSet, space: &AddressSpace, until: Time) -> bool {
        self.carried.retain(|number| !owned.contains(*number));
        self.owned = owned;
        let keys =
            self.allocations.iter().filter(|(_, held)| held.iter().any(|n| self.is_lost(*n)));
        let lost: Vec<String> = keys.map(|(key, _)| key.to_owned()).collect();
        let carried = self.carried.len();
        lost.into_iter().for_each(|key| self.revoke(key, None, space, until));
        self.allocations.drop_cooling_outside(&self.owned);
        self.carried.len() < carried
    }

    /// Marks all addresses in use as carried, because this node moves to another ring. Call [`Self::set_owned`] next.
    pub(super) fn carry_all(&mut self) {
        let held = self.allocations.iter().flat_map(|(_, numbers)| numbers);
        self.carried = held.copied().collect();
    }

    /// Assigns owned addresses. See [`Allocations::assign`].
    pub(super) fn assign(&mut self, key: &str, numbers: &[(usize, u128)]) {
        self.allocations.assign(key, numbers);
    }

    /// Releases and returns the addresses of `key`, with whether any of them was carried. The others cool down until
    /// `until`.
    pub(super) fn release(&mut self, key: &str, until: Time) -> (Vec<u128>, bool) {
        let numbers = self.allocations.release(key, until);
        let mut was_carried = false;
        for number in &numbers {
            was_carried |= self.carried.remove(number);
        }
        if was_carried {
            self.allocations.drop_cooling_outside(&self.owned);
        }
        (numbers, was_carried)
    }

    /// Takes the addresses away from a Pod. Those that this node owns cool down, because the Pod may use them for a
    /// moment. `holder` is the other user of an address, with its node.
    pub(super) fn revoke(
        &mut self,
        key: String,
        holder: Option<(PeerName, String)>,
        space: &AddressSpace,
        until: Time,
    ) {
        let (numbers, _) = self.release(&key, until);
        let addresses = numbers.iter().map(|number| space.with_prefix(*number)).collect();
        self.revocations.push_back(Revocation { key, addresses, holder });
    }

    pub(super) fn poll_revocation(&mut self) -> Option<Revocation> {
        self.revocations.pop_front()
    }

    /// Ends the cool-down of addresses whose time has come.
    pub(super) fn finish_cooling(&mut self, now: Time) {
        self.allocations.finish_cooling(now);
    }

    /// Returns the changes of the allocations since the last call.
    pub(super) fn take_changed(&mut self) -> AllocationChanges {
        self.allocations.take_changed()
    }

    /// Returns whether an address is neither owned nor carried.
    fn is_lost(&self, number: u128) -> bool {
        !self.owned.contains(number) && !self.carried.contains(&number)
    }

    /// Returns whether any address is in use or cooling down.
    pub(super) fn is_in_use(&self) -> bool {
        self.allocations.iter().next().is_some() || self.allocations.cooling().next().is_some()
    }

    /// Returns how many addresses from `start` to `end` are owned.
    pub(super) fn owned_between(&self, start: u128, end: u128) -> u128 {
        self.owned.clipped(start, end).map(|range| range.end - range.start + 1).sum()
    }

    /// Returns how many addresses of a pool could be assigned now.
    pub(super) fn free(&self, pool_index: usize, pool: &Pool) -> u128 {
        let owned = self.owned.clipped(pool.start, pool.end);
        let usable: u128 = owned.map(|range| pool.usable_in(range.start, range.end)).sum();
        let carried = self.carried.range(pool.start..=pool.end).count() as u128;
        usable.saturating_sub(self.allocations.busy_count(pool_index).saturating_sub(carried))
    }

    /// Returns the parts of a range that are owned and free.
    pub(super) fn free_ranges(
        &self,
        pool_index: usize,
        range: AddressRange,
    ) -> impl Iterator<Item = (u128, u128)> {
        let owned = self.owned.clipped(range.start, range.end);
        owned.flat_map(move |part| self.allocations.free_ranges(pool_index, part.start, part.end))
    }

    /// Returns the lowest address within the bounds that could be assigned now.
    pub(super) fn lowest_free(&self, pool_index: usize, bounds: (u128, u128)) -> Option<u128> {
        self.allocations.lowest_free(pool_index, bounds, &self.owned)
    }

    /// Returns a block of owned addresses to grant. See [`Allocations::free_block`].
    pub(super) fn free_block(
        &self,
        pool_index: usize,
        pool: &Pool,
        bounds: (u128, u128),
        most: u128,
        withheld: impl Iterator<Item = AddressRange>,
    ) -> Option<(u128, u128)> {
        let mut offered = std::borrow::Cow::Borrowed(&self.owned);
        withheld.for_each(|range| offered.to_mut().remove(range.start, range.end));
        self.allocations.free_block(pool_index, pool, bounds, &offered, most)
    }

    /// Panics if an invariant is violated.
    pub(super) fn check_invariants(&self, space: &AddressSpace) {
        let mut held = 0;
        for (pool_index, pool) in space.iter() {
            for number in self.allocations.held(pool_index) {
                let ip = address(number);
                held += 1;
                assert!(pool.usable(number), "{ip} may be assigned");
                assert!(!self.is_lost(number), "{ip} is in use, so it must be owned or carried");
                let key = self.allocations.holder(pool_index, number).unwrap_or_default();
                let listed =
                    self.allocations.held_by(key).is_some_and(|held| held.contains(&number));
                assert!(listed, "{ip} is listed under its owner {key}");
            }
        }
        let is_held = |number| {
            let pool_index = space.pool_of(number, number).map_or(0, |(pool_index, _)| pool_index);
            self.allocations.holder(pool_index, number).is_some()
        };
        for number in &self.carried {
            let ip = address(*number);
            assert!(is_held(*number), "{ip} is carried, so it must be in use");
            assert!(!self.owned.contains(*number), "{ip} is carried, so it must not be owned");
        }
        self.allocations.check_taken();
        let listed: usize = self.allocations.iter().map(|(_, numbers)| numbers.len()).sum();
        assert_eq!(held, listed, "no address is listed twice");
        for number in self.allocations.cooling() {
            let ip = address(number);
            assert!(self.owned.contains(number), "{ip} is cooling and owned");
            assert!(!is_held(number), "{ip} is cooling and not in use");
        }
    }
}
