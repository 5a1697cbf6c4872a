//! Decides when this node compares its records with which neighbour.
//!
//! New records are pushed, so a round only repairs what was dropped or refused. That happens while records change. So
//! rounds become rare once they have found no difference for a while.

use std::collections::BTreeSet;

use rand_core::Rng;
use weft_crypto::PeerName;

use super::Node;
use crate::{
    LinkState, Time,
    limits::{CALM_ROUNDS, CALM_SYNC_INTERVAL, METERED_SYNC_INTERVAL, RESYNC_DELAY, SYNC_INTERVAL},
};

/// The rounds of anti-entropy. Neighbours take turns, in the order of their names. Invariant: a time is set whenever a
/// neighbour waits for a round out of turn.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// The time of the next regular round.
    next_at: Time,
    /// The neighbour of the last regular round.
    last: Option<PeerName>,
    /// The neighbour of the round that is due now, unless it is left out.
    current: Option<PeerName>,
    /// The number of rounds since records changed or differed, and the time until which regular rounds are skipped.
    calm: u32,
    paused_until: Time,
    /// A hash of the records at the last round.
    hash: u64,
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

    /// Makes the rounds frequent again.
    pub(super) fn wake(&mut self) {
        (self.calm, self.paused_until) = (0, Time::START);
    }

    /// Returns whether the last regular round was with this neighbour.
    pub(super) fn is_turn_of(&self, neighbour: PeerName) -> bool {
        self.current == Some(neighbour)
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

impl Node {
    /// Returns whether the records of a reachable node have a gap below the newest one.
    fn lacks_a_version(&self) -> bool {
        let mut entries = self.topology().reachable().map(|origin| self.store.entry(origin));
        entries.any(|entry| entry.watermark < entry.newest)
    }

    /// Returns the neighbour for the round that is due, unless it is left out.
    pub(super) fn next_turn(&mut self, now: Time) -> Option<PeerName> {
        let hash = self.store.summary().into_iter().fold(0, u64::wrapping_add);
        let is_metered = self.is_metered(self.name);
        let has_changed = std::mem::replace(&mut self.rounds.hash, hash) != hash;
        // Only a round closes a gap, if the offer of the missing record was overtaken by later ones.
        if has_changed && (!is_metered || self.lacks_a_version()) {
            self.rounds.wake();
        }
        self.rounds.current = None;
        if now < self.rounds.paused_until {
            return None;
        }
        self.rounds.calm = self.rounds.calm.saturating_add(1);
        let slowness = self.rounds.calm.saturating_sub(CALM_ROUNDS);
        if slowness > 0 {
            let longest = if is_metered { METERED_SYNC_INTERVAL } else { CALM_SYNC_INTERVAL };
            self.rounds.paused_until =
                now + longest.min(SYNC_INTERVAL * 4_u32.pow(slowness.min(8)));
        }
        // A metered neighbour begins its own rounds. A rare round should not burden a relay.
        let choice =
            self.neighbours.iter().filter(|(name, _)| is_metered || !self.is_metered(**name));
        let rank = |(name, it): (&PeerName, &super::Neighbour)| {
            (slowness > 0 && it.state == LinkState::Relayed, Some(*name) <= self.rounds.last, *name)
        };
        self.rounds.last = choice.map(rank).min().map(|(.., name)| name);
        self.rounds.current = self.rounds.last;
        self.rounds.current
    }
}
