//! Notices a direct path that loses batches of datagrams, but carries single ones.
//!
//! Some cards, drivers and hypervisors damage the messages that they should split, without an error. When the peer misses
//! data, a batch of probes follows. If that is lost too, batches take turns with the same probes, sent one by one.
//! All of those must arrive, because a full queue may have room for a part of a batch.

use std::time::Duration;

use weft_forwarding::ProbeKind;
use weft_gossip::Time;

/// The number of probes in a round: a batch, and its two datagrams one by one.
const ROUND: usize = 3;

/// The number of rounds whose single probes must arrive while no batch does, and the most rounds in a test. At any
/// rate of random loss, fewer than one test in 10,000 ends wrongly.
const WITNESSES: usize = 10;
const MAX_ROUNDS: usize = 14;

/// The least time between a batch and single probes.
const INTERVAL: Duration = Duration::from_millis(150);

/// The pause after a test if the peer misses a tenth of the data, and otherwise.
const SHORT_PAUSE: Duration = Duration::from_secs(4);
const LONG_PAUSE: Duration = Duration::from_secs(60);

/// The time after a long packet in which a loss may be that of a batch.
const RECENT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
struct Test {
    /// The tokens so far, or `None` after their replies.
    tokens: Vec<Option<u32>>,
    due: Time,
}

/// The fate of the batches to one peer.
#[derive(Debug, Default)]
pub(super) struct Batches {
    pub(super) are_lost: bool,
    test: Option<Test>,
    /// The start of the last test, and the time of the last long packet.
    tested: Option<Time>,
    last_long: Option<Time>,
}

impl Batches {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.test.as_ref().map(|test| test.due)
    }

    pub(super) fn handle_long_packets(&mut self, now: Time) {
        self.last_long = Some(now);
    }

    /// Handles the numbers of data packets since the peer's last report.
    pub(super) fn handle_report(&mut self, sent: u64, lost: u64, now: Time) {
        let pause = if lost > sent / 10 && !self.are_lost { SHORT_PAUSE } else { LONG_PAUSE };
        if (lost > 1 || self.are_lost)
            && self.test.is_none()
            && self.last_long.is_some_and(|at| now.since(at) < RECENT)
            && self.tested.is_none_or(|at| now.since(at) >= pause)
        {
            (self.test, self.tested) = (Some(Test { due: now, ..Test::default() }), Some(now));
        }
    }

    /// Ends a test, because the path has no batches now.
    pub(super) fn cancel(&mut self) {
        self.test = None;
    }

    /// Returns the next probe of `len` bytes, if it is due.
    pub(super) fn poll_probe(
        &mut self,
        token: u32,
        len: usize,
        reply_time: Duration,
        now: Time,
    ) -> Option<ProbeKind> {
        let most = if self.are_lost { 1 } else { MAX_ROUNDS * ROUND };
        self.test.take_if(|test| test.due <= now && test.tokens.len() >= most);
        let test = self.test.as_mut().filter(|test| test.due <= now)?;
        let place = test.tokens.len() % ROUND;
        test.tokens.push(Some(token));
        // The second single probe follows the first at once.
        if place != 1 {
            let must_wait = [1, most].contains(&test.tokens.len());
            test.due = now + INTERVAL.max(if must_wait { reply_time } else { reply_time / 4 });
        }
        Some(if place == 0 { ProbeKind::Batch(len) } else { ProbeKind::Mtu(len) })
    }

    /// Handles a reply. Returns whether [`Self::are_lost`] has changed.
    pub(super) fn handle_reply(&mut self, token: u32) -> bool {
        let Some(test) = &mut self.test else { return false };
        let Some(place) = test.tokens.iter().position(|sent| *sent == Some(token)) else {
            return false;
        };
        test.tokens[place] = None;
        let is_single = place % ROUND != 0;
        let witnesses = test.tokens.chunks(ROUND).filter(|round| matches!(round, [_, None, None]));
        if is_single && witnesses.count() < WITNESSES {
            return false;
        }
        self.test = None;
        std::mem::replace(&mut self.are_lost, is_single) != is_single
    }
}
