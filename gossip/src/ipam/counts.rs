//! Decides when this node publishes its numbers of free and used addresses.

use super::limits::COUNTS_DELAY;
use crate::Time;

/// The numbers in this node's allocator record. Invariant: while they differ from the true ones, a publication is
/// scheduled at most [`COUNTS_DELAY`] after the first difference.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct PublishedCounts {
    due: Option<Time>,
    /// The number of free addresses in each pool.
    free: Vec<u64>,
    /// The number of addresses in use.
    active: u64,
}

impl PublishedCounts {
    pub(super) fn free(&self) -> &[u64] {
        &self.free
    }

    pub(super) fn active(&self) -> u64 {
        self.active
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.due
    }

    /// Cancels a scheduled publication, because this node is in no ring.
    pub(super) fn cancel(&mut self) {
        self.due = None;
    }

    /// Takes the current numbers, and returns whether they must be published now: if the record is published `anyway`,
    /// if other nodes need the change to choose a granter, or after the delay.
    pub(super) fn update(&mut self, free: Vec<u64>, active: u64, anyway: bool, now: Time) -> bool {
        if free == self.free && active == self.active {
            self.due = None;
            return false;
        }
        let matters = free.iter().enumerate().any(|(pool_index, &is)| {
            let was = self.free.get(pool_index).copied().unwrap_or(0);
            (was == 0) != (is == 0) || is / 2 > was || is < was / 2
        });
        if anyway || matters || self.due.is_some_and(|at| at <= now) {
            *self = Self { due: None, free, active };
            return true;
        }
        self.due.get_or_insert(now + COUNTS_DELAY);
        false
    }
}
