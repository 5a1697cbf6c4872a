//! The fragments of all neighbours, within one limit of memory.
//!
//! The kernel may hand the fragments of one datagram to different workers, so all workers share one [`SharedFragments`].
//! Its lock is taken for fragments only, never for whole packets.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use weft_forwarding::ShortId;

use crate::DropReason;
use crate::counters::Drops;
use crate::reassembly::Reassembly;
use crate::relay::RelayHeader;

/// The maximum number of incomplete datagrams of one neighbour. Each of its workers, eight at most, sends the fragments
/// of one datagram after another. More than a few incomplete datagrams for each worker mean loss, not reordering.
const MAX_INCOMPLETE: usize = 64;

/// The memory that all fragments may use, in bytes. Beyond it, the neighbour that uses the most loses its oldest
/// datagram, so that one member cannot displace the fragments of others.
const MAX_BYTES: usize = 16 << 20;

/// The interval at which expired fragments of all neighbours are removed.
const SWEEP: Duration = Duration::from_secs(1);

/// The incomplete datagrams of all neighbours.
#[derive(Default, Debug)]
pub(in crate::worker) struct SharedFragments(Mutex<Fragments>);

#[derive(Default, Debug)]
struct Fragments {
    /// The incomplete datagrams of each neighbour, by origin and ID.
    neighbours: BTreeMap<ShortId, Reassembly<(ShortId, u32)>>,
    /// The sum of [`Reassembly::size`].
    bytes: usize,
    /// The time at which the age of all fragments was last checked.
    swept: Duration,
}

impl SharedFragments {
    /// Adds a fragment that `neighbour` sent at `now`, and returns its datagram if that is now complete. Discarded
    /// fragments are added to `drops`.
    pub(in crate::worker) fn join(
        &self,
        neighbour: ShortId,
        header: &RelayHeader,
        fragment: &[u8],
        now: Duration,
        drops: &mut Drops,
    ) -> Option<Vec<u8>> {
        let mut fragments = self.lock();
        if now.saturating_sub(fragments.swept) >= SWEEP {
            fragments.expire(now, drops);
        }
        let Fragments { neighbours, bytes, .. } = &mut *fragments;
        let reassembly = neighbours.entry(neighbour).or_insert(Reassembly::new(MAX_INCOMPLETE));
        *bytes -= reassembly.size();
        let datagram =
            reassembly.join((header.origin, header.id), header.fragment, fragment, now, drops);
        *bytes += reassembly.size();
        while fragments.bytes > MAX_BYTES {
            fragments.make_room(drops);
        }
        datagram
    }

    /// Discards the fragments whose datagrams have waited too long at `now`, and adds them to `drops`.
    pub(in crate::worker) fn expire(&self, now: Duration, drops: &mut Drops) {
        self.lock().expire(now, drops);
    }

    fn lock(&self) -> MutexGuard<'_, Fragments> {
        // No code that holds the lock can panic between two changes that belong together.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Fragments {
    fn expire(&mut self, now: Duration, drops: &mut Drops) {
        self.swept = now;
        self.neighbours.retain(|_, reassembly| {
            reassembly.expire(now, drops);
            reassembly.waiting() > 0
        });
        self.bytes = self.neighbours.values().map(Reassembly::size).sum();
    }

    /// Discards the oldest datagram of the neighbour whose fragments use the most memory.
    fn make_room(&mut self, drops: &mut Drops) {
        if let Some(largest) = self.neighbours.values_mut().max_by_key(|it| it.size()) {
            largest.discard_oldest(DropReason::FragmentOverflow, drops);
        }
        self.bytes = self.neighbours.values().map(Reassembly::size).sum();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::reassembly::{Fragment, MAX_LEN, TIMEOUT};

    fn id(number: u32) -> ShortId {
        let mut id = ShortId::default();
        id.0[..4].copy_from_slice(&number.to_le_bytes());
        id
    }

    fn header(origin: u32, datagram: u32, index: u8, count: u8) -> RelayHeader {
        let header = RelayHeader::new(id(origin), ShortId([9; 8]), std::iter::empty());
        header.for_fragment(Fragment { index, count }, datagram)
    }

    /// A reassembly with its time and drop counters.
    #[derive(Default)]
    struct Test {
        reassembly: SharedFragments,
        now: Duration,
        drops: Drops,
    }

    impl Test {
        fn join(&mut self, neighbour: u32, header: RelayHeader, bytes: &[u8]) -> Option<Vec<u8>> {
            self.reassembly.join(id(neighbour), &header, bytes, self.now, &mut self.drops)
        }

        fn check_size(&self) {
            let fragments = self.reassembly.lock();
            let size = fragments.neighbours.values().map(Reassembly::size).sum::<usize>();
            assert_eq!(fragments.bytes, size);
            assert!(size <= MAX_BYTES);
        }
    }

    #[test]
    fn fragments_join_in_any_order_with_those_of_the_same_datagram_only() {
        let mut test = Test::default();
        assert_eq!(test.join(1, header(1, 1, 0, 2), b"ab"), None);
        assert_eq!(test.join(1, header(1, 1, 1, 2), b"c"), Some(b"abc".to_vec()));
        assert_eq!(test.join(1, header(1, 2, 1, 2), b"c"), None);
        assert_eq!(test.join(1, header(2, 2, 0, 2), b"xx"), None, "another origin");
        assert_eq!(test.join(2, header(1, 2, 0, 2), b"xx"), None, "another neighbour");
        assert_eq!(test.join(1, header(1, 3, 0, 2), b"ef"), None, "another datagram");
        assert_eq!(test.join(1, header(1, 2, 0, 2), b"ab"), Some(b"abc".to_vec()));
        assert_eq!(test.join(1, header(1, 3, 1, 2), b"g"), Some(b"efg".to_vec()));
        assert_eq!(test.drops.total(), 0);
        test.check_size();
    }

    #[test]
    fn repeated_and_overlong_fragments_are_counted_as_malformed() {
        let mut test = Test::default();
        assert_eq!(test.join(1, header(1, 1, 0, 2), b"ab"), None);
        assert_eq!(test.join(1, header(1, 1, 0, 2), b"ab"), None);
        assert_eq!(test.join(1, header(1, 1, 1, 2), &vec![0; MAX_LEN]), None);
        assert_eq!(test.drops.get(DropReason::Malformed), 2);
        assert_eq!(test.join(1, header(1, 1, 1, 2), b"c"), Some(b"abc".to_vec()));
    }

    #[test]
    fn fragments_without_the_rest_of_their_datagram_time_out_and_are_counted() {
        let mut test = Test::default();
        test.join(1, header(1, 1, 0, 3), b"ab");
        test.join(1, header(1, 1, 1, 3), b"cd");
        test.now = TIMEOUT;
        test.join(2, header(2, 1, 0, 2), b"ab");
        assert_eq!(test.drops.get(DropReason::FragmentTimeout), 2);
        assert_eq!(test.join(1, header(1, 1, 2, 3), b"ef"), None);
        test.reassembly.expire(2 * TIMEOUT, &mut test.drops);
        assert_eq!(test.drops.get(DropReason::FragmentTimeout), 4);
        assert_eq!(test.reassembly.lock().neighbours.len(), 0);
        test.check_size();
    }

    #[test]
    fn a_neighbour_that_sends_many_fragments_displaces_only_its_own() {
        let mut test = Test::default();
        test.join(1, header(1, 1, 0, 2), b"ab");
        let long = vec![0; 60_000];
        for datagram in 0..1000 {
            for neighbour in 2..20 {
                // Forged origins must not help.
                test.join(neighbour, header(datagram, datagram, 0, 2), &long);
            }
            test.check_size();
        }
        assert!(test.drops.get(DropReason::FragmentOverflow) > 0);
        assert_eq!(test.join(1, header(1, 1, 1, 2), b"c"), Some(b"abc".to_vec()));
    }

    proptest! {
        #[test]
        fn a_datagram_is_restored_from_its_fragments_in_any_order(
            datagram in prop::collection::vec(any::<u8>(), 1..5000),
            each in 20_usize..2000,
            seed in any::<u64>(),
        ) {
            let mut parts: Vec<(u8, &[u8])> = (0..).zip(datagram.chunks(each)).collect();
            let count = u8::try_from(parts.len()).unwrap();
            parts.sort_by_key(|(index, _)| (u64::from(*index) + 1).wrapping_mul(seed | 1));
            let mut test = Test::default();
            let (last, first) = parts.split_last().unwrap();
            for (index, bytes) in first {
                prop_assert_eq!(test.join(1, header(1, 1, *index, count), bytes), None);
            }
            prop_assert_eq!(test.join(1, header(1, 1, last.0, count), last.1), Some(datagram.clone()));
            test.check_size();
        }
    }
}
