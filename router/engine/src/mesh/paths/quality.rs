//! The quality of a path: its round-trip time and loss.

use std::time::Duration;

use weft_gossip::Time;

/// The number of recent probes from which the loss is calculated.
const WINDOW: u32 = 32;

/// The least number of replies in a period. The shortest round-trip time is that of the current period and the one before.
const PERIOD: u32 = 16;

/// The least duration of a period. An upload fills a queue for minutes, and that delay must not count as the path's own.
const PERIOD_TIME: Duration = Duration::from_secs(300);

/// The time to wait for a reply before any has arrived.
const FIRST_TIMEOUT: Duration = Duration::from_millis(100);

/// The maximum time to wait for a reply.
const MAX_TIMEOUT: Duration = Duration::from_secs(30);

/// The smoothed round-trip time (RFC 6298), and the losses among recent probes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Quality {
    rtt: Option<RttEstimate>,
    /// The shortest round-trip times of the current period and of the one before.
    shortest: [Option<Duration>; 2],
    /// The round-trip time of the last reply.
    latest: Duration,
    /// The number of replies in the current period, and its start.
    replies: u32,
    since: Time,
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

    /// Returns the number of recent probes whose fate is known.
    pub(super) fn probes(&self) -> u32 {
        self.known
    }

    /// Returns the number of probes that were answered since the last loss.
    pub(super) fn streak(&self) -> u32 {
        self.losses.trailing_zeros()
    }

    /// Returns the number of recent probes without a reply.
    pub(super) fn lost(&self) -> u32 {
        self.losses.count_ones()
    }

    /// Returns the time that the last reply has spent in queues.
    pub(super) fn queue_time(&self) -> Duration {
        self.latest.saturating_sub(self.shortest_rtt().unwrap_or_default())
    }

    /// Returns the time to wait for a reply. This is the timeout of RFC 6298, with a minimum that follows the round trip.
    pub(super) fn reply_timeout(&self) -> Duration {
        let timeout = |rtt: RttEstimate| rtt.smoothed + (4 * rtt.variance).max(rtt.smoothed / 8);
        self.rtt.map_or(FIRST_TIMEOUT, timeout).min(MAX_TIMEOUT)
    }

    pub(super) fn record_reply(&mut self, sample: Duration, now: Time) {
        self.rtt = Some(match self.rtt {
            None => RttEstimate { smoothed: sample, variance: sample / 2 },
            Some(rtt) => RttEstimate {
                variance: (3 * rtt.variance + rtt.smoothed.abs_diff(sample)) / 4,
                smoothed: (7 * rtt.smoothed + sample) / 8,
            },
        });
        if self.replies >= PERIOD && now.since(self.since) >= PERIOD_TIME {
            self.shortest = [None, self.shortest[0]];
            (self.replies, self.since) = (0, now);
        }
        (self.replies, self.latest) = (self.replies.saturating_add(1), sample);
        self.shortest[0] = self.shortest[0].into_iter().chain([sample]).min();
        self.push(0);
    }

    pub(super) fn record_loss(&mut self) {
        self.push(1);
    }

    /// Lets the next reply start a new estimate.
    pub(super) fn forget_rtt(&mut self) {
        self.rtt = None;
    }

    pub(super) fn forget_losses(&mut self) {
        (self.losses, self.known) = (0, 1);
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
        quality.record_reply(Duration::from_millis(1), Time::START);
        assert_eq!(quality.loss_percent(), Some(50));
        for _ in 0..WINDOW {
            quality.record_reply(Duration::from_millis(1), Time::START);
        }
        assert_eq!(quality.loss_percent(), Some(0));
    }

    #[test]
    fn shortest_rtt_ignores_delays_but_follows_a_longer_path() {
        let mut quality = Quality::default();
        assert_eq!(quality.shortest_rtt(), None);
        let short = Duration::from_micros(300);
        let mut now = Time::START;
        for delay in (0..10 * PERIOD).map(|n| Duration::from_millis((n % PERIOD).into())) {
            now += PERIOD_TIME / PERIOD;
            quality.record_reply(short + delay, now);
            assert_eq!(quality.shortest_rtt(), Some(short));
        }
        let long = Duration::from_millis(20);
        (0..10 * PERIOD).for_each(|_| quality.record_reply(long, now));
        assert_eq!(quality.shortest_rtt(), Some(short), "this may be a queue");
        for _ in 0..2 * PERIOD {
            now += PERIOD_TIME / PERIOD;
            quality.record_reply(long, now);
        }
        assert_eq!(quality.shortest_rtt(), Some(long));
    }

    #[test]
    fn reply_timeout_follows_the_round_trip_time() {
        let mut quality = Quality::default();
        assert_eq!(quality.reply_timeout(), Duration::from_millis(100));
        quality.record_reply(Duration::from_millis(40), Time::START);
        assert_eq!(quality.reply_timeout(), Duration::from_millis(120));
        for _ in 0..50 {
            quality.record_reply(Duration::from_millis(40), Time::START);
        }
        assert!(quality.reply_timeout() < Duration::from_millis(46));
        quality.record_reply(Duration::from_secs(9), Time::START);
        assert!(quality.reply_timeout() > Duration::from_secs(9));
    }
}
