//! Measures what a path delivers, from the peer's reports of missing data.

use std::time::Duration;

use weft_gossip::Time;

use super::loss::{FULL_QUEUE, ONE_IN};

/// The least time and the fewest packets of a sample, and its longest time.
const PERIOD: Duration = Duration::from_secs(3);
const MIN_PACKETS: u64 = 20;
const MAX_PERIOD: Duration = Duration::from_secs(15);

/// The sign that a path carries no more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Strain {
    /// Most replies have waited in a queue.
    Queue,
    /// Much data was lost without one.
    Loss,
}

/// The data of some seconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    /// The packets per second that have arrived.
    rate: u128,
    pub(super) strain: Option<Strain>,
}

impl Sample {
    /// Returns whether its rate is higher by more than chance.
    pub(super) fn exceeds(self, other: Self) -> bool {
        self.rate > 2 * other.rate
    }
}

/// The reports since the last sample.
#[derive(Debug, Default)]
pub(super) struct Throughput {
    start: Option<Time>,
    sent: u64,
    lost: u64,
    /// The number of replies that waited in a queue, less that of the others.
    queued: i64,
}

impl Throughput {
    /// Handles the packets since the last report, and the time that this one spent in queues.
    pub(super) fn handle_report(
        &mut self,
        sent: u64,
        lost: u64,
        waited: Duration,
        now: Time,
    ) -> Option<Sample> {
        let next = Self { start: Some(now), ..Self::default() };
        let Some(length) =
            self.start.map(|start| now.since(start)).filter(|length| *length <= MAX_PERIOD)
        else {
            *self = next;
            return None;
        };
        (self.sent, self.lost) = (self.sent.saturating_add(sent), self.lost.saturating_add(lost));
        self.queued += if waited >= FULL_QUEUE { 1 } else { -1 };
        if length < PERIOD || self.sent < MIN_PACKETS {
            return None;
        }
        let Self { sent, lost, queued, .. } = std::mem::replace(self, next);
        let strain = if queued > 0 {
            Some(Strain::Queue)
        } else {
            (lost >= sent / ONE_IN).then_some(Strain::Loss)
        };
        Some(Sample {
            rate: 1000 * u128::from(sent.saturating_sub(lost)) / length.as_millis(),
            strain,
        })
    }
}
