//! Joins the fragments of datagrams that were longer than their path.

use std::collections::VecDeque;
use std::time::Duration;

use crate::counters::{DropReason, Drops};
use crate::frame::MAX_SEALED;

/// The longest datagram: a frame of maximum length, sealed for its destination and once more for a relay.
pub(crate) const MAX_LEN: usize = MAX_SEALED + 128;

/// The time for which a datagram waits for missing fragments. Reordering delays packets far less.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// The position of a fragment in its datagram, and the number of fragments.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fragment {
    /// The position, from 0. Invariant: less than `count`.
    pub index: u8,
    /// The number of fragments.
    pub count: u8,
}

impl Fragment {
    /// A datagram that is not fragmented.
    pub(crate) const ONLY: Self = Self { index: 0, count: 1 };
}

/// The incomplete datagrams of one sender. A key of type `K` tells which fragments belong together. Every fragment that is
/// discarded is added to the `drops` of the call.
#[derive(Debug)]
pub struct Reassembly<K> {
    /// Invariant: at most `capacity` datagrams, the oldest first.
    incomplete: VecDeque<Incomplete<K>>,
    capacity: usize,
    /// The sum of [`Incomplete::size`].
    size: usize,
}

impl<K: PartialEq> Reassembly<K> {
    /// Creates a reassembly that keeps this number of incomplete datagrams.
    pub fn new(capacity: usize) -> Self {
        Self { incomplete: VecDeque::new(), capacity, size: 0 }
    }

    /// Adds a fragment that arrived at `now`, and returns its datagram if that is now complete.
    pub fn join(
        &mut self,
        key: K,
        Fragment { index, count }: Fragment,
        bytes: &[u8],
        now: Duration,
        drops: &mut Drops,
    ) -> Option<Vec<u8>> {
        let same = |other: &Incomplete<K>| other.key == key && other.count == count;
        let place = self.incomplete.iter().position(same).unwrap_or_else(|| {
            if self.incomplete.len() >= self.capacity {
                self.discard_oldest(DropReason::FragmentOverflow, drops);
            }
            let new = Incomplete {
                key,
                count,
                since: now,
                fragments: Vec::with_capacity(count.into()),
                bytes: Vec::with_capacity(bytes.len().saturating_mul(count.into()).min(MAX_LEN)),
            };
            self.size += new.size();
            self.incomplete.push_back(new);
            self.incomplete.len() - 1
        });
        let datagram = self.incomplete.get_mut(place)?;
        let repeated = datagram.fragments.iter().any(|(other, _)| *other == index);
        if repeated || datagram.bytes.len() + bytes.len() > MAX_LEN {
            drops.count(DropReason::Malformed);
            return None;
        }
        let size = datagram.size();
        datagram.bytes.extend_from_slice(bytes);
        datagram.fragments.push((index, datagram.bytes.len()));
        self.size += datagram.size() - size;
        if datagram.fragments.len() < usize::from(count) {
            return None;
        }
        let complete = self.incomplete.remove(place)?;
        self.size -= complete.size();
        Some(complete.into_datagram())
    }

    /// Discards the datagrams that have waited too long at `now`.
    pub fn expire(&mut self, now: Duration, drops: &mut Drops) {
        while self.incomplete.front().is_some_and(|it| now.saturating_sub(it.since) >= TIMEOUT) {
            self.discard_oldest(DropReason::FragmentTimeout, drops);
        }
    }

    /// Discards the oldest datagram, if there is any.
    pub(crate) fn discard_oldest(&mut self, reason: DropReason, drops: &mut Drops) {
        if let Some(oldest) = self.incomplete.pop_front() {
            self.size -= oldest.size();
            drops.add(reason, oldest.fragments.len() as u64);
        }
    }

    /// Returns the memory that the incomplete datagrams use, in bytes.
    pub(crate) fn size(&self) -> usize {
        debug_assert_eq!(self.size, self.incomplete.iter().map(Incomplete::size).sum::<usize>());
        self.size
    }

    /// Returns the number of incomplete datagrams.
    pub fn waiting(&self) -> usize {
        self.incomplete.len()
    }
}

/// A datagram that lacks fragments.
#[derive(Debug)]
struct Incomplete<K> {
    key: K,
    count: u8,
    since: Duration,
    /// The index of each fragment in the order of arrival, and where it ends in `bytes`.
    fragments: Vec<(u8, usize)>,
    bytes: Vec<u8>,
}

impl<K> Incomplete<K> {
    /// Returns the memory that the datagram uses, in bytes.
    fn size(&self) -> usize {
        let fragments = self.fragments.capacity() * size_of::<(u8, usize)>();
        size_of::<Self>() + fragments + self.bytes.capacity()
    }

    /// Returns the datagram, with the fragments in the order of their indices.
    fn into_datagram(self) -> Vec<u8> {
        if self.fragments.is_sorted() {
            return self.bytes;
        }
        let mut starts = std::iter::once(0).chain(self.fragments.iter().map(|(_, end)| *end));
        let mut parts: Vec<_> = self
            .fragments
            .iter()
            .filter_map(|&(index, end)| Some((index, self.bytes.get(starts.next()?..end)?)))
            .collect();
        parts.sort_unstable_by_key(|(index, _)| *index);
        parts.into_iter().flat_map(|(_, part)| part).copied().collect()
    }
}
