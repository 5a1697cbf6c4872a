//! The allocations on this node: owned addresses that are in use or cooling down.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{address_space::Pool, range_set::RangeSet, wire::AddressRange};
use crate::Time;

/// The addresses of one pool that cannot be assigned.
#[derive(Clone, Debug, Default)]
struct PoolUsage {
    /// The key of each address in use.
    held: BTreeMap<u128, String>,
    /// The time at which each released address becomes free.
    cooling: BTreeMap<u128, Time>,
    /// The addresses of both maps as ranges, for a fast search for free addresses.
    taken: RangeSet,
}

impl PoolUsage {
    fn mark(&mut self, number: u128) {
        if !self.taken.contains(number) {
            self.taken.insert(AddressRange { start: number, end: number });
        }
    }

    fn unmark(&mut self, number: u128) {
        self.taken.remove(number, number);
    }
}

/// The allocations that changed since the last call of [`Allocations::take_changed`].
#[derive(Clone, Debug, Default)]
pub(super) struct AllocationChanges {
    /// The keys that got or lost addresses.
    pub(super) keys: BTreeSet<String>,
    /// The addresses that started or stopped cooling down.
    pub(super) cooling: BTreeSet<u128>,
}

/// The allocations on this node. Invariants: `held` of all pools and `by_key` agree. No address is both held and
/// cooling. `taken` contains exactly these addresses. `queue` has an entry for each cooling address.
#[derive(Clone, Debug, Default)]
pub(super) struct Allocations {
    /// One entry for each pool, by its index.
    busy: Vec<PoolUsage>,
    by_key: BTreeMap<String, Vec<u128>>,
    /// The ends of cool-down periods, in order. An entry is stale if the address has another time.
    queue: VecDeque<(Time, usize, u128)>,
    changed: AllocationChanges,
}

impl Allocations {
    pub(super) fn new(pools: usize) -> Self {
        Self { busy: vec![PoolUsage::default(); pools], ..Self::default() }
    }

    /// Returns the addresses of `key`, in the order of its request.
    pub(super) fn held_by(&self, key: &str) -> Option<&[u128]> {
        self.by_key.get(key).map(Vec::as_slice)
    }

    /// Returns the key that has an address.
    pub(super) fn holder(&self, pool: usize, number: u128) -> Option<&str> {
        self.busy.get(pool)?.held.get(&number).map(String::as_str)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &[u128])> {
        self.by_key.iter().map(|(key, numbers)| (key.as_str(), numbers.as_slice()))
    }

    pub(super) fn held(&self, pool: usize) -> impl Iterator<Item = u128> {
        self.busy.get(pool).into_iter().flat_map(|busy| busy.held.keys().copied())
    }

    /// Returns the addresses in use from `start` to `end`, each with its key.
    pub(super) fn held_between(
        &self,
        pool: usize,
        start: u128,
        end: u128,
    ) -> impl Iterator<Item = (u128, &str)> {
        let busy = self.busy.get(pool).filter(|_| start <= end);
        let held = busy.into_iter().flat_map(move |busy| busy.held.range(start..=end));
        held.map(|(&number, key)| (number, key.as_str()))
    }

    pub(super) fn held_count(&self, pool: usize) -> usize {
        self.busy.get(pool).map_or(0, |busy| busy.held.len())
    }

    pub(super) fn cooling(&self) -> impl Iterator<Item = u128> {
        self.busy.iter().flat_map(|busy| busy.cooling.keys().copied())
    }

    /// Panics unless `taken` contains exactly the held and cooling addresses.
    pub(super) fn check_taken(&self) {
        for busy in &self.busy {
            let mut taken = RangeSet::default();
            for &number in busy.held.keys().chain(busy.cooling.keys()) {
                taken.insert(AddressRange { start: number, end: number });
            }
            assert_eq!(
                busy.taken, taken,
                "the taken addresses are those that are held or cooling down"
            );
        }
    }

    /// Returns whether an address is cooling down.
    pub(super) fn is_cooling(&self, number: u128) -> bool {
        self.busy.iter().any(|busy| busy.cooling.contains_key(&number))
    }

    /// Returns the time at which an address becomes free, if it is cooling down.
    pub(super) fn free_at(&self, number: u128) -> Option<Time> {
        self.busy.iter().find_map(|busy| busy.cooling.get(&number).copied())
    }

    /// Returns the changes since the last call.
    pub(super) fn take_changed(&mut self) -> AllocationChanges {
        std::mem::take(&mut self.changed)
    }

    /// Returns the cooling addresses, each with the time at which it becomes free.
    pub(super) fn cooling_times(&self) -> impl Iterator<Item = (u128, Time)> {
        self.busy.iter().flat_map(|busy| busy.cooling.iter().map(|(&n, &at)| (n, at)))
    }

    /// Returns the number of addresses of a pool that cannot be assigned.
    pub(super) fn busy_count(&self, pool: usize) -> u128 {
        let count = |busy: &PoolUsage| busy.held.len() + busy.cooling.len();
        self.busy.get(pool).map_or(0, count) as u128
    }

    /// Assigns `numbers`, each with the index of its pool, to `key`, which must have no addresses. The addresses may
    /// be cooling down, but must not be in use.
    pub(super) fn assign(&mut self, key: &str, numbers: &[(usize, u128)]) {
        for &(pool, number) in numbers {
            if let Some(busy) = self.busy.get_mut(pool) {
                if busy.cooling.remove(&number).is_some() {
                    self.changed.cooling.insert(number);
                }
                busy.held.insert(number, key.to_owned());
                busy.mark(number);
            }
        }
        self.changed.keys.insert(key.to_owned());
        self.by_key.insert(key.to_owned(), numbers.iter().map(|&(_, number)| number).collect());
    }

    /// Releases the addresses of `key`. They cool down until `until`, which must not decrease between calls.
    pub(super) fn release(&mut self, key: &str, until: Time) -> Vec<u128> {
        let numbers = self.by_key.remove(key).unwrap_or_default();
        for &number in &numbers {
            for (pool, busy) in self.busy.iter_mut().enumerate() {
                if busy.held.remove(&number).is_some() {
                    busy.cooling.insert(number, until);
                    self.changed.cooling.insert(number);
                    self.queue.push_back((until, pool, number));
                }
            }
        }
        if !numbers.is_empty() {
            self.changed.keys.insert(key.to_owned());
        }
        numbers
    }

    /// Lets an address that is not in use cool down until `until`.
    pub(super) fn cool(&mut self, pool: usize, number: u128, until: Time) {
        if let Some(busy) = self.busy.get_mut(pool) {
            busy.cooling.insert(number, until);
            busy.mark(number);
            self.changed.cooling.insert(number);
            self.queue.push_back((until, pool, number));
        }
    }

    /// Drops cooling addresses that this node does not own.
    pub(super) fn drop_cooling_outside(&mut self, owned: &RangeSet) {
        for busy in &mut self.busy {
            let outside: Vec<u128> =
                busy.cooling.keys().copied().filter(|&number| !owned.contains(number)).collect();
            for number in outside {
                busy.cooling.remove(&number);
                busy.unmark(number);
                self.changed.cooling.insert(number);
            }
        }
    }

    /// Ends the cool-down of addresses whose time has come.
    pub(super) fn finish_cooling(&mut self, now: Time) {
        while let Some(&(until, pool, number)) = self.queue.front()
            && until <= now
        {
            self.queue.pop_front();
            let busy = self.busy.get_mut(pool);
            if let Some(busy) = busy.filter(|busy| busy.cooling.get(&number) == Some(&until)) {
                busy.cooling.remove(&number);
                busy.unmark(number);
                self.changed.cooling.insert(number);
            }
        }
    }

    /// Returns the time at which [`Allocations::finish_cooling`] is due.
    pub(super) fn next_cooled(&self) -> Option<Time> {
        self.queue.front().map(|&(until, _, _)| until)
    }

    /// Returns the lowest free owned address of a pool, from `low` to `high`.
    pub(super) fn lowest_free(
        &self,
        pool_index: usize,
        (low, high): (u128, u128),
        owned: &RangeSet,
    ) -> Option<u128> {
        let busy = self.busy.get(pool_index)?;
        owned.clipped(low, high).find_map(|range| {
            let mut candidate = range.start;
            // Two ranges are never adjacent, so the address after a range is free.
            if let Some(taken) = busy.taken.covering(candidate, candidate) {
                candidate = taken.end.checked_add(1)?;
            }
            (candidate <= range.end).then_some(candidate)
        })
    }

    /// Returns the free parts of `start` to `end`.
    pub(super) fn free_ranges(
        &self,
        pool_index: usize,
        start: u128,
        end: u128,
    ) -> Vec<(u128, u128)> {
        let Some(busy) = self.busy.get(pool_index) else { return Vec::new() };
        let held = busy.held.range(start..=end).map(|(&number, _)| number);
        let cooling = busy.cooling.range(start..=end).map(|(&number, _)| number);
        let mut taken: Vec<u128> = held.chain(cooling).collect();
        taken.sort_unstable();
        let mut free = Vec::new();
        let mut next = start;
        for number in taken {
            if next < number {
                free.push((next, number - 1));
            }
            next = number + 1;
        }
        if next <= end {
            free.push((next, end));
        }
        free
    }

    /// Returns the highest free block of owned addresses from `low` to `high` that is aligned like a CIDR, is as large
    /// as possible but at most `most`, and contains a usable address.
    pub(super) fn free_block(
        &self,
        pool_index: usize,
        pool: &Pool,
        (low, high): (u128, u128),
        owned: &RangeSet,
        most: u128,
    ) -> Option<(u128, u128)> {
        let mut size = if most == 0 { return None } else { 1_u128 << most.ilog2() };
        while size > 0 {
            let found = owned.clipped(low, high).rev().find_map(|range| {
                self.free_block_within(pool_index, pool, range.start, range.end, size)
            });
            if found.is_some() {
                return found;
            }
            size >>= 1;
        }
        None
    }

    /// Returns the highest free block of exactly `size` addresses, a power of two, between `low` and `high`. It
    /// examines at most one block more than there are busy addresses.
    fn free_block_within(
        &self,
        pool_index: usize,
        pool: &Pool,
        low: u128,
        high: u128,
        size: u128,
    ) -> Option<(u128, u128)> {
        let busy = self.busy.get(pool_index)?;
        // The highest multiple of `size` whose block ends at or below `high`.
        let mut start = (high.checked_add(1)? / size).checked_sub(1)? * size;
        while start >= low {
            let end = start + (size - 1);
            let free = busy.held.range(start..=end).next().is_none()
                && busy.cooling.range(start..=end).next().is_none();
            if free && pool.usable_in(start, end) > 0 {
                return Some((start, end));
            }
            start = start.checked_sub(size)?;
        }
        None
    }
}
