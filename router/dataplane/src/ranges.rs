//! A map from ranges of keys to values. Where ranges overlap, the narrowest one applies.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;

/// The key of a [`RangeMap`]: an unsigned integer.
pub(crate) trait Key: Copy + Ord {
    /// Returns the next higher key, if there is one.
    fn above(self) -> Option<Self>;
    /// Returns the next lower key, if there is one.
    fn below(self) -> Option<Self>;
    /// Returns the distance from `self` to `end`, or 0 if `end` is lower.
    fn distance(self, end: Self) -> u128;
}

macro_rules! key {
    ($type:ty) => {
        impl Key for $type {
            fn above(self) -> Option<Self> {
                self.checked_add(1)
            }
            fn below(self) -> Option<Self> {
                self.checked_sub(1)
            }
            fn distance(self, end: Self) -> u128 {
                u128::from(end.saturating_sub(self))
            }
        }
    };
}
key!(u32);
key!(u128);

/// Disjoint ranges, each with a value. Lookups use binary search.
///
/// Invariant: `entries` is sorted, and its ranges, whose ends are inclusive, are disjoint.
#[derive(Debug)]
pub(crate) struct RangeMap<K, V> {
    entries: Vec<(K, K, V)>,
}

impl<K: Key, V: Copy + PartialEq> RangeMap<K, V> {
    /// Builds the map from ranges `(first, last, value)`, which may overlap. A key gets the value of the narrowest
    /// range that contains it. Of equally narrow ranges, the last one applies. Empty ranges are ignored.
    pub(crate) fn new(ranges: impl IntoIterator<Item = (K, K, V)>) -> Self {
        let mut ranges: Vec<_> =
            ranges.into_iter().filter(|(first, last, _)| first <= last).collect();
        // The widest range first, so that narrower ones replace parts of it.
        ranges.sort_by_key(|(first, last, _)| std::cmp::Reverse(first.distance(*last)));
        let mut painted = BTreeMap::new();
        for (first, last, value) in ranges {
            paint(&mut painted, first, last, value);
        }
        let mut entries: Vec<(K, K, V)> = Vec::with_capacity(painted.len());
        for (first, (last, value)) in painted {
            match entries.last_mut() {
                Some(previous) if previous.2 == value && previous.1.above() == Some(first) => {
                    previous.1 = last;
                }
                _ => entries.push((first, last, value)),
            }
        }
        Self { entries }
    }

    /// Returns the value of `key`.
    pub(crate) fn get(&self, key: K) -> Option<V> {
        let after = self.entries.partition_point(|(first, _, _)| *first <= key);
        let (_, last, value) = self.entries.get(after.checked_sub(1)?)?;
        (key <= *last).then_some(*value)
    }
}

/// Prefixes of both families, each with a value. The longest one applies.
#[derive(Debug)]
pub(crate) struct PrefixMap<V> {
    v4: RangeMap<u32, V>,
    v6: RangeMap<u128, V>,
}

impl<V: Copy + PartialEq> PrefixMap<V> {
    pub(crate) fn new(prefixes: &[(IpNet, V)]) -> Self {
        let (mut v4, mut v6) = (Vec::new(), Vec::new());
        for (prefix, value) in prefixes {
            match prefix {
                IpNet::V4(it) => {
                    v4.push((it.network().to_bits(), it.broadcast().to_bits(), *value))
                }
                IpNet::V6(it) => {
                    v6.push((it.network().to_bits(), it.broadcast().to_bits(), *value))
                }
            }
        }
        Self { v4: RangeMap::new(v4), v6: RangeMap::new(v6) }
    }

    pub(crate) fn get(&self, address: IpAddr) -> Option<V> {
        match address {
            IpAddr::V4(it) => self.v4.get(it.to_bits()),
            IpAddr::V6(it) => self.v6.get(it.to_bits()),
        }
    }
}

/// Sets the value of all keys from `first` to `last`, and shortens or splits the ranges that were there.
fn paint<K: Key, V: Copy>(painted: &mut BTreeMap<K, (K, V)>, first: K, last: K, value: V) {
    // A range that begins before `first` and extends into the new one.
    let before = painted.range(..first).next_back().map(|(start, entry)| (*start, *entry));
    if let Some((start, (end, old))) = before
        && end >= first
    {
        if let Some(new_end) = first.below() {
            painted.insert(start, (new_end, old));
        }
        if end > last
            && let Some(rest) = last.above()
        {
            painted.insert(rest, (end, old));
        }
    }
    // Ranges that begin inside the new one. The last of them may extend beyond it.
    while let Some((start, (end, old))) =
        painted.range(first..=last).next().map(|(start, entry)| (*start, *entry))
    {
        painted.remove(&start);
        if end > last
            && let Some(rest) = last.above()
        {
            painted.insert(rest, (end, old));
        }
    }
    painted.insert(first, (last, value));
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn lookup_returns_the_value_of_the_narrowest_range(
            ranges in prop::collection::vec((0u32..40, 0u32..40, 0u8..4), 0..12),
        ) {
            let map = RangeMap::new(ranges.iter().copied());
            for key in 0..41 {
                let around = ranges.iter().filter(|(first, last, _)| (*first..=*last).contains(&key));
                // `max_by_key` returns the last of equal elements, as the map does.
                let narrowest = around.max_by_key(|(first, last, _)| std::cmp::Reverse(last - first));
                prop_assert_eq!(map.get(key), narrowest.map(|(_, _, value)| *value), "at {}", key);
            }
            for pair in map.entries.windows(2) {
                prop_assert!(pair[0].1 < pair[1].0);
            }
        }
    }

    #[test]
    fn ranges_may_reach_both_ends_of_the_key_space() {
        let map = RangeMap::new([(0, u32::MAX, 'a'), (u32::MAX, u32::MAX, 'b'), (0, 0, 'c')]);
        assert_eq!(map.get(0), Some('c'));
        assert_eq!(map.get(1), Some('a'));
        assert_eq!(map.get(u32::MAX), Some('b'));
    }
}
