//! Decides when the records of other nodes are saved, so that a node which starts alone still knows them.

use std::{collections::BTreeSet, ops::Bound};

use weft_crypto::PeerName;

use super::missed::Missed;
use crate::{
    Time, codec,
    ipam::AllocatorRecord,
    limits::{CACHE_OBJECTS_DELAY, CACHE_PAUSE, CACHE_PODS_DELAY, MAX_CACHE_WRITE},
    record::{Key, Kind, Record},
    store::Store,
};

/// The records of other nodes that changed since they were last saved.
///
/// Invariants: a regular write ends at [`MAX_CACHE_WRITE`] bytes, and schedules another one for the rest. Each write
/// continues where the last one ended, so an origin with many changes does not delay those of others.
#[derive(Debug, Default)]
pub(super) struct PeerCache {
    unsaved: BTreeSet<(PeerName, Key)>,
    last_saved: Option<(PeerName, Key)>,
    /// The time at which the next write is due, and whether it is due now.
    write_at: Option<Time>,
    is_due: bool,
}

impl PeerCache {
    /// Notes that a record of another node changed, if a restarted node needs it.
    pub(super) fn note_unsaved(&mut self, record: &Record) {
        if is_cached(record) {
            self.unsaved.insert((record.origin(), record.key().clone()));
        }
    }

    /// Schedules a write, because a record of this kind has changed.
    pub(super) fn schedule(&mut self, kind: Kind, now: Time) {
        let is_urgent = matches!(kind, Kind::OBJECT | Kind::NETWORKS | Kind::LISTENER);
        let delay = if is_urgent { CACHE_OBJECTS_DELAY } else { CACHE_PODS_DELAY };
        self.write_at = Some(self.write_at.map_or(now + delay, |at| at.min(now + delay)));
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.write_at
    }

    pub(super) fn handle_timeout(&mut self, now: Time) {
        self.is_due |= self.write_at.take_if(|at| *at <= now).is_some();
    }

    /// Returns the next write, if it is due.
    pub(super) fn poll_write(
        &mut self,
        store: &Store,
        missed: &Missed,
        now: Time,
    ) -> Option<Vec<u8>> {
        if !std::mem::take(&mut self.is_due) {
            return None;
        }
        let changed = self.take_unsaved(store, missed, MAX_CACHE_WRITE);
        self.write_at = (!self.unsaved.is_empty()).then_some(now + CACHE_PAUSE);
        changed
    }

    /// Returns a write with all unsaved records.
    pub(super) fn flush(&mut self, store: &Store, missed: &Missed) -> Option<Vec<u8>> {
        self.write_at = None;
        self.take_unsaved(store, missed, usize::MAX)
    }

    /// Forgets all changes, because the records came from the disk.
    pub(super) fn mark_saved(&mut self) {
        self.write_at = None;
        self.unsaved.clear();
    }

    fn take_unsaved(&mut self, store: &Store, missed: &Missed, limit: usize) -> Option<Vec<u8>> {
        let (mut records, mut bytes) = (Vec::new(), 0);
        while bytes < limit
            && let Some((origin, key)) = self.next_unsaved()
        {
            // Its origin may have been dropped since.
            if let Some(record) = store.get(origin, &key).and_then(|stored| missed.in_force(stored))
            {
                bytes += record.size();
                records.push(record.signed().clone());
            }
        }
        (!records.is_empty()).then(|| codec::encode(&records))
    }

    /// Removes and returns the next record to write.
    fn next_unsaved(&mut self) -> Option<(PeerName, Key)> {
        let after = self.last_saved.take().map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.unsaved.range((after, Bound::Unbounded)).next();
        let next = next.or_else(|| self.unsaved.first()).cloned()?;
        self.unsaved.remove(&next);
        self.last_saved = Some(next.clone());
        Some(next)
    }
}

/// Returns whether a restarted node needs this record of another node.
pub(super) fn is_cached(record: &Record) -> bool {
    match record.key().kind {
        // A node that leaves without being in a ring writes no transfer, so only this record shows that it has left.
        // For a node in a ring, it shows which removals need not wait for that node.
        Kind::ALLOCATOR => {
            let is_needed =
                |it: AllocatorRecord| it.has_resigned() || it.ring.is_some() && !it.tentative;
            record.value_as().ok().flatten().is_some_and(is_needed)
        }
        kind => kind.is_restored() && !kind.is_permanent(),
    }
}
