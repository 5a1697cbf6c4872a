//! Detects that the mesh is growing quickly.
//!
//! While many nodes start, each choice of neighbours is soon out of date. Acting on it would cost handshakes and gossip
//! when all nodes are busiest. So a node then makes do with a few links, and connects to the others afterwards.

use std::time::Duration;

use weft_gossip::Time;

/// The number of other nodes up to which connecting to all is cheap.
const SMALL: usize = 8;

/// The mesh grows quickly if it gains a tenth of its nodes, and at least this many.
const MIN_STEP: usize = 4;

/// The time without such a step after which the growth has ended, on a host that is not busy.
const CALM_TIME: Duration = Duration::from_secs(4);

/// The longest time after the last step for which the growth lasts because gossip is still crowded.
const CROWDED_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Growth {
    /// The lowest number of reachable nodes since the last step.
    base: usize,
    stepped: Time,
    until: Option<Time>,
}

impl Growth {
    /// Handles the number of other reachable nodes. `slack` is the additional time that everything takes on this host.
    pub(super) fn handle_size(&mut self, size: usize, slack: Duration, now: Time) {
        self.base = self.base.min(size);
        if size > SMALL && size - self.base >= MIN_STEP.max(self.base / 10) {
            (self.base, self.until) = (size, Some(now + CALM_TIME + slack));
            self.stepped = now;
        }
    }

    /// Returns the time at which the growth ends, if the mesh is growing.
    pub(super) fn until(&self) -> Option<Time> {
        self.until
    }

    /// Ends the growth if that is due. Returns whether it did.
    pub(super) fn handle_timeout(&mut self, is_crowded: bool, now: Time) -> bool {
        if is_crowded
            && now < self.stepped + CROWDED_TIME
            && self.until.is_some_and(|until| until <= now)
        {
            self.until = Some(now + CALM_TIME);
        }
        self.until.take_if(|until| *until <= now).is_some()
    }
}
