//! Notices a lasting loss of data on any path, for the status. It rests on the same reports as [`super::delivery`], but
//! takes its time and changes no path.

use std::time::Duration;

use weft_gossip::Time;

/// The least time over which reports are summed, so that late packets do not count.
const PERIOD: Duration = Duration::from_secs(4);

/// The numbers of lossy periods and of lost packets from which a loss is shown. A restart or a change of the path
/// touches at most two periods.
const MIN_PERIODS: u32 = 3;
const MIN_LOST: u64 = 10;

/// The time without a lossy period after which a loss has ended. TCP pauses for seconds when it loses much.
const CALM: Duration = Duration::from_secs(15);

/// A path is lossy if it loses one of this many packets. One TCP stream loses up to a ninth in a short queue,
/// and several senders that fill a path can lose more.
pub(super) const ONE_IN: u64 = 5;
const ONE_IN_IF_FULL: u64 = 3;

/// A path is full if most replies wait this long in queues, or if it delivers this many packets a second.
pub(super) const FULL_QUEUE: Duration = Duration::from_millis(10);
const FULL_RATE: u64 = 1000;

/// The counters of the report with which a period began, and the replies since then.
#[derive(Debug, Clone, Copy)]
struct Period {
    start: Time,
    sent: u64,
    missing: u32,
    /// The number of replies that waited in a queue, less that of the others.
    queued: i64,
}

/// The sums since the first of several lossy periods.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Episode {
    pub(super) start: Time,
    /// The end of the last lossy period, and the number of such periods.
    end: Time,
    periods: u32,
    pub(super) sent: u64,
    pub(super) lost: u64,
    is_shown: bool,
}

/// The loss of packets to one peer.
#[derive(Debug, Default)]
pub(super) struct Loss {
    period: Option<Period>,
    episode: Option<Episode>,
}

impl Loss {
    /// Handles a report, as [`super::delivery::Delivery`] does. `waited` is the time that it spent in queues.
    pub(super) fn handle_report(&mut self, sent: u64, missing: u32, waited: Duration, now: Time) {
        let next = Period { start: now, sent, missing, queued: 0 };
        let period = self.period.get_or_insert(next);
        period.queued += if waited >= FULL_QUEUE { 1 } else { -1 };
        let length = now.since(period.start);
        if length < PERIOD {
            return;
        }
        let period = std::mem::replace(period, next);
        // With a new key, the peer counts from zero.
        let lost = u64::from(missing.saturating_sub(period.missing));
        let sent = sent.saturating_sub(period.sent);
        let lost = lost.min(sent);
        let is_full = period.queued > 0 || (sent - lost) / length.as_secs() >= FULL_RATE;
        let is_lossy = lost > 0 && lost * if is_full { ONE_IN_IF_FULL } else { ONE_IN } >= sent;
        self.episode.take_if(|episode| now.since(episode.end) >= CALM);
        if is_lossy {
            let episode =
                self.episode.get_or_insert(Episode { start: period.start, ..Episode::default() });
            (episode.end, episode.periods) = (now, episode.periods.saturating_add(1));
        }
        let Some(episode) = &mut self.episode else { return };
        episode.sent = episode.sent.saturating_add(sent);
        episode.lost = episode.lost.saturating_add(lost);
        if episode.lost >= episode.sent.div_ceil(ONE_IN) {
            episode.is_shown |= episode.periods >= MIN_PERIODS && episode.lost >= MIN_LOST;
        } else if !episode.is_shown {
            // The lossy periods were chance.
            self.episode = None;
        }
    }

    pub(super) fn lasting(&self, now: Time) -> Option<Episode> {
        self.episode.filter(|episode| episode.is_shown && now.since(episode.end) < CALM)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends `rate` packets a second for five minutes, with a new key every two. Returns the seconds with a warning.
    fn shown(rate: u64, waited_ms: u64, lost: impl Fn(u64) -> u32) -> Vec<u64> {
        let (mut loss, mut missing) = (Loss::default(), 0);
        let is_shown = |second: &u64| {
            let now = Time::START + Duration::from_secs(*second);
            missing = if second.is_multiple_of(120) { 0 } else { missing + lost(*second) };
            loss.handle_report(rate * second, missing, Duration::from_millis(waited_ms), now);
            loss.lasting(now).is_some()
        };
        (0..300).filter(is_shown).collect()
    }

    #[test]
    fn lasting_loss_is_shown_until_it_ends() {
        for (rate, waited, lost) in [(1, 0, 1), (20, 0, 5), (100, 200, 50), (50_000, 0, 25_000)] {
            let shown = shown(rate, waited, |second| if second <= 200 { lost } else { 0 });
            assert_eq!(shown, Vec::from_iter(12..215), "{lost} of {rate}");
        }
    }

    #[test]
    fn congestion_outages_and_chance_are_not_shown() {
        assert!(shown(100, 0, |_| 12).is_empty(), "a short queue");
        assert!(shown(100, 200, |_| 25).is_empty(), "a full queue");
        assert!(shown(50_000, 0, |_| 12_500).is_empty(), "a fast, full link");
        assert!(
            shown(100, 0, |second| if second % 31 < 4 { 100 } else { 0 }).is_empty(),
            "outages"
        );
        assert!(shown(2, 0, |second| u32::from(second % 12 == 0)).is_empty(), "single packets");
        assert!(shown(0, 0, |_| 1000).is_empty(), "more than was sent");
    }
}
