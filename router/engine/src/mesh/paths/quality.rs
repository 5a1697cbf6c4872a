//! The quality of a path: its round-trip time and loss.

use std::time::Duration;

/// The number of recent probes from which the loss is calculated.
const WINDOW: u32 = 32;

/// The number of replies in each of the two periods from which the shortest round-trip time is taken.
const PERIOD: u32 = 16;

/// The time to wait for a reply before any has arrived.
const FIRST_TIMEOUT: Duration = Duration::from_millis(100);

/// The smoothed round-trip time (RFC 6298), and the losses among recent probes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Quality {
    rtt: Option<RttEstimate>,
    /// The shortest round-trip times of the current period and of the one before.
    shortest: [Option<Duration>; 2],
    /// The number of replies in the current period.
    replies: u32,
    /// One bit for each of the last [`WINDOW`] probes. The newest is the lowest bit, and 1 means that the probe was
    /// lost.
    losses: u32,
    /// The number of valid bits in `losses`.
    known: u32,
}

#[derive(Debug, Clone, Copy)]
struct RttEstimate {
    smoothed: Duration,
    variance: Duration,
}

impl Quality {
    /// Returns the smoothed round-trip time.
    pub(crate) fn rtt(&self) -> Option<Duration> {
        self.rtt.map(|rtt| rtt.smoothed)
    }

    /// Returns the shortest recent round-trip time. Unlike the smoothed one, it hardly changes when the nodes are busy.
    pub(super) fn shortest_rtt(&self) -> Option<Duration> {
        self.shortest.into_iter().flatten().min()
    }

    /// Returns the percentage of recent probes without a reply.
    pub(crate) fn loss_percent(&self) -> Option<u8> {
        let percent = (100 * self.losses.count_ones()).checked_div(self.known)?;
        u8::try_from(percent).ok()
    }

    /// Returns the time to wait for a reply, but at most `max`. This is the timeout of RFC 6298 without its minimum.
    pub(super) fn reply_timeout(&self, max: Duration) -> Duration {
        self.rtt.map_or(FIRST_TIMEOUT, |rtt| (rtt.smoothed + 4 * rtt.variance).min(max))
    }

    pub(super) fn record_reply(&mut self, sample: Duration) {
        self.rtt = Some(match self.rtt {
            None => RttEstimate { smoothed: sample, variance: sample / 2 },
            Some(rtt) => RttEstimate {
                variance: (3 * rtt.variance + rtt.smoothed.abs_diff(sample)) / 4,
                smoothed: (7 * rtt.smoothed + sample) / 8,
            },
        });
        if self.replies == PERIOD {
            self.shortest = [None, self.shortest[0]];
            self.replies = 0;
        }
        self.replies += 1;
        self.shortest[0] = self.shortest[0].into_iter().chain([sample]).min();
        self.push(0);
    }

    pub(super) fn record_loss(&mut self) {
        self.push(1);
    }

    fn push(&mut self, bit: u32) {
        self.losses = self.losses << 1 | bit;
        self.known = (self.known + 1).min(WINDOW);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_covers_only_recent_probes() {
        let mut quality = Quality::default();
        assert_eq!(quality.loss_percent(), None);
        quality.record_loss();
        assert_eq!(quality.loss_percent(), Some(100));
        quality.record_reply(Duration::from_millis(1));
        assert_eq!(quality.loss_percent(), Some(50));
        for _ in 0..WINDOW {
            quality.record_reply(Duration::from_millis(1));
        }
        assert_eq!(quality.loss_percent(), Some(0));
    }

    #[test]
    fn shortest_rtt_ignores_delays_but_follows_a_longer_path() {
        let mut quality = Quality::default();
        assert_eq!(quality.shortest_rtt(), None);
        let short = Duration::from_micros(300);
        for delay in (0..10 * PERIOD).map(|n| Duration::from_millis((n % PERIOD).into())) {
            quality.record_reply(short + delay);
            assert_eq!(quality.shortest_rtt(), Some(short));
        }
        let long = Duration::from_millis(20);
        for _ in 0..2 * PERIOD {
            quality.record_reply(long);
        }
        assert_eq!(quality.shortest_rtt(), Some(long));
    }

    #[test]
    fn reply_timeout_follows_the_round_trip_time() {
        let max = Duration::from_millis(800);
        let mut quality = Quality::default();
        assert_eq!(quality.reply_timeout(max), Duration::from_millis(100));
        quality.record_reply(Duration::from_millis(40));
        assert_eq!(quality.reply_timeout(max), Duration::from_millis(120));
        for _ in 0..50 {
            quality.record_reply(Duration::from_millis(40));
        }
        assert!(quality.reply_timeout(max) < Duration::from_millis(45));
        quality.record_reply(Duration::from_secs(9));
        assert_eq!(quality.reply_timeout(max), max);
    }
}
