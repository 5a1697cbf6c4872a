//! A set of addresses as disjoint ranges.

use std::collections::BTreeMap;

use super::wire::AddressRange;

/// A set of addresses. Invariant: the ranges are disjoint, and no two are adjacent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RangeSet {
    /// The last address of each range, by its first address.
    ranges: BTreeMap<u128, u128>,
}

impl RangeSet {
    pub(super) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = AddressRange> {
        self.ranges.iter().map(|(&start, &end)| AddressRange { start, end })
    }

    /// Returns all parts of ranges that lie in `start` to `end`.
    pub(super) fn clipped(
        &self,
        start: u128,
        end: u128,
    ) -> impl DoubleEndedIterator<Item = AddressRange> {
        // One range may begin before `start`.
        let before = self.ranges.range(..start).next_back().filter(|(_, last)| **last >= start);
        let inside = (start <= end).then(|| self.ranges.range(start..=end));
        before.filter(|_| start <= end).into_iter().chain(inside.into_iter().flatten()).map(
            move |(&first, &last)| AddressRange { start: first.max(start), end: last.min(end) },
        )
    }

    /// Returns the range that contains all of `start` to `end`.
    pub(super) fn covering(&self, start: u128, end: u128) -> Option<AddressRange> {
        let (&first, &last) = self.ranges.range(..=start).next_back()?;
        (end <= last).then_some(AddressRange { start: first, end: last })
    }

    /// Returns whether the set contains all addresses of `range`.
    pub(super) fn covers(&self, range: AddressRange) -> bool {
        self.covering(range.start, range.end).is_some()
    }

    pub(super) fn contains(&self, number: u128) -> bool {
        self.covering(number, number).is_some()
    }

    /// Adds a range that overlaps no other, and joins it with adjacent ones.
    pub(super) fn insert(&mut self, range: AddressRange) {
        let AddressRange { mut start, mut end } = range;
        debug_assert!(start <= end && self.clipped(start, end).next().is_none());
        let before = self.ranges.range(..start).next_back().map(|(&first, &last)| (first, last));
        if let Some((first, last)) = before
            && last.checked_add(1) == Some(start)
        {
            self.ranges.remove(&first);
            start = first;
        }
        if let Some(next) = end.checked_add(1)
            && let Some(last) = self.ranges.remove(&next)
        {
            end = last;
        }
        self.ranges.insert(start, end);
    }

    /// Removes all addresses from `start` to `end`.
    pub(super) fn remove(&mut self, start: u128, end: u128) {
        while let Some((&first, &last)) =
            self.ranges.range(..=end).next_back().filter(|(_, last)| start <= end.min(**last))
        {
            self.ranges.remove(&first);
            if first < start {
                self.ranges.insert(first, start - 1);
            }
            if end < last {
                self.ranges.insert(end + 1, last);
            }
        }
    }
}

impl FromIterator<AddressRange> for RangeSet {
    /// Collects ranges, which must not overlap.
    fn from_iter<I: IntoIterator<Item = AddressRange>>(ranges: I) -> Self {
        let mut set = Self::default();
        ranges.into_iter().for_each(|range| set.insert(range));
        set
    }
}
