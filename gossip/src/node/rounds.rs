//! Decides when this node compares its records with which neighbour.

use std::collections::BTreeSet;

use rand_core::Rng;
use weft_crypto::PeerName;

use crate::{
    Time,
    limits::{RESYNC_DELAY, SYNC_INTERVAL},
};

/// The rounds of anti-entropy. Neighbours take turns, in the order of their names. Invariant: a time is set whenever a
/// neighbour waits for a round out of turn.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// The time of the next regular round.
    next_at: Time,
    /// The neighbour of the last one.
    last: Option<PeerName>,
    /// The neighbours to compare with out of turn, and the time for it.
    extra: BTreeSet<PeerName>,
    extra_at: Option<Time>,
}

impl Rounds {
    /// Schedules the next regular round, at 75 to 125 per cent of the interval after `from`.
    pub(super) fn schedule(&mut self, rng: &mut impl Rng, from: Time) {
        let unit = f64::from(rng.next_u32()) / f64::from(u32::MAX);
        self.next_at = from + SYNC_INTERVAL.mul_f64(0.75 + unit / 2.0);
    }

    /// Returns whether a regular round is due.
    pub(super) fn is_due(&self, now: Time) -> bool {
        self.next_at <= now
    }

    /// Returns the neighbour whose turn follows that of the last one. `neighbours` must be sorted.
    pub(super) fn next_turn(
        &mut self,
        mut neighbours: impl Iterator<Item = PeerName> + Clone,
    ) -> Option<PeerName> {
        let first = neighbours.clone().next();
        self.last = neighbours.find(|name| Some(*name) > self.last).or(first);
        self.last
    }

    /// Returns whether the last regular round was with this neighbour.
    pub(super) fn is_turn_of(&self, neighbour: PeerName) -> bool {
        self.last == Some(neighbour)
    }

    /// Schedules a round out of turn.
    pub(super) fn add_extra(&mut self, neighbour: PeerName, now: Time) {
        self.extra.insert(neighbour);
        self.extra_at.get_or_insert(now + RESYNC_DELAY);
    }

    /// Returns the neighbours that wait for a round out of turn.
    pub(super) fn extra(&self) -> &BTreeSet<PeerName> {
        &self.extra
    }

    /// Removes and returns these neighbours, if their round is due.
    pub(super) fn take_extra(&mut self, now: Time) -> BTreeSet<PeerName> {
        let due = self.extra_at.take_if(|at| *at <= now);
        due.map(|_| std::mem::take(&mut self.extra)).unwrap_or_default()
    }

    pub(super) fn forget_neighbour(&mut self, neighbour: PeerName) {
        self.extra.remove(&neighbour);
    }

    /// Returns the time of the next round. Regular ones need a neighbour.
    pub(super) fn poll_timeout(&self, has_neighbours: bool) -> Option<Time> {
        has_neighbours.then_some(self.next_at).into_iter().chain(self.extra_at).min()
    }

    #[cfg(test)]
    pub(super) fn postpone(&mut self, by: std::time::Duration) {
        self.next_at += by;
    }
}
