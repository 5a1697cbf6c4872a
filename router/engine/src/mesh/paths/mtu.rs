//! Measures the path MTU of a direct path with probes of different lengths (DPLPMTUD, RFC 8899).
//!
//! | state | meaning | next state |
//! |---|---|---|
//! | `Confirm` | Probes have the length of the current limit. | `Settled` after a reply, `Search` after several losses |
//! | `Search` | Probes find the longest datagram that the path carries. | `Settled` when it is found |
//! | `Settled` | Nothing is probed. | `Confirm` if long packets are sent, `Search` after a time if the limit is reduced |
//!
//! A new path carries packets of full size from the start, and is probed with one at once. On most paths this is right.
//! A path with a smaller MTU loses its long packets for a second.
//!
//! While long packets are sent, their length is confirmed regularly ([`CONFIRM_INTERVAL`]). If this fails although
//! short probes get replies, the path is an MTU black hole. Long packets are then sent in fragments that every path
//! carries, until the search has found the new limit.
//!
//! ICMP messages about the path MTU are ignored, because anybody can forge them, and many networks drop them.

use std::time::Duration;

use weft_forwarding::SURE_DATAGRAM;
use weft_gossip::Time;

/// The interval between confirmations after [`MANY_PACKETS`], and after fewer. So they cost a hundredth of the traffic or 8 kbit/s,
/// and less behind a full queue. If the path MTU of a fast link decreases, long packets get through again within three seconds.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);
const SLOW_CONFIRM_INTERVAL: Duration = Duration::from_millis(1400);
const MANY_PACKETS: u64 = 100;

/// The number of successive probes without a reply that show that the path does not carry a length. A confirmation
/// needs more, because the length worked before. At 5 % loss, one of about 100,000 confirmations fails wrongly.
const SEARCH_PROBES: usize = 3;
const CONFIRM_PROBES: usize = 5;

/// The additional time to wait for a reply to the first and the last probe of a length, beyond the estimated round-trip
/// time.
const REPLY_MARGIN: Duration = Duration::from_millis(150);

/// The time between the probes that follow the first one if that gets no reply.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The time until a path with a reduced limit is searched again. It doubles after each search without success, up to
/// the maximum that RFC 8899 recommends (section 5.1.1).
const MIN_RAISE_INTERVAL: Duration = Duration::from_secs(15);
const MAX_RAISE_INTERVAL: Duration = Duration::from_secs(600);

/// A probe to send now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MtuProbe {
    pub(super) token: u32,
    /// The length of the datagram, in bytes of UDP payload.
    pub(super) len: usize,
    /// The first probe of this length got no reply. A short probe must show now whether the path is alive, because
    /// missing replies say nothing about lengths otherwise.
    pub(super) is_repeated: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MtuState {
    /// Probes have the length `limit`.
    Confirm,
    /// The path carries `limit` bytes, but not `too_long` bytes. Probes have lengths in between.
    Search {
        too_long: usize,
    },
    Settled {
        since: Time,
    },
}

/// Probes of one length without a reply.
#[derive(Debug, Clone)]
struct SentProbes {
    len: usize,
    /// The time of the first probe.
    first_sent: Time,
    /// The tokens of all probes. A late reply to any of them counts.
    tokens: Vec<u32>,
    /// The number of probes that had been sent when the path showed a sign of life after the first one.
    probes_when_alive: Option<usize>,
}

impl SentProbes {
    /// Returns the number of probes without a reply while the path was alive.
    fn unanswered(&self) -> usize {
        self.probes_when_alive.map_or(0, |probes| (self.tokens.len() + 1).saturating_sub(probes))
    }
}

/// The state machine for the path MTU of one path.
///
/// After each `handle_*` call, call [`PathMtu::poll_probe`]. Call [`PathMtu::handle_timeout`] at the time that
/// [`PathMtu::poll_timeout`] returns.
#[derive(Debug, Clone)]
pub(super) struct PathMtu {
    /// The length of the longest datagram that is ever sent.
    max: usize,
    limit: usize,
    /// Whether the path has carried a probe of full size.
    confirmed: bool,
    /// Whether the search has found the limit. During a search, the path may carry more than `limit`.
    known: bool,
    state: MtuState,
    sent: Option<SentProbes>,
    /// The number of packets since the last confirmation.
    packets: u64,
    /// The time of the next probe. It has no meaning in the state `Settled`.
    next: Time,
    /// The time of the next search for a higher limit, and the interval since the last one.
    raise_at: Option<Time>,
    raise_interval: Duration,
}

impl PathMtu {
    /// Creates the state of a path that carries datagrams of `max` bytes until probes show otherwise.
    pub(super) fn new(max: usize, now: Time) -> Self {
        let max = max.max(SURE_DATAGRAM);
        Self {
            max,
            limit: max,
            confirmed: false,
            known: true,
            state: MtuState::Confirm,
            sent: None,
            packets: 0,
            next: now,
            raise_at: None,
            raise_interval: MIN_RAISE_INTERVAL,
        }
    }

    /// Returns the length of the longest datagram that may be sent, in bytes of UDP payload.
    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    /// Returns whether the path carries less than a packet of full size.
    pub(super) fn is_reduced(&self) -> bool {
        self.limit < self.max
    }

    /// Returns whether the path carries packets of full size, and a reply has shown this.
    pub(super) fn is_confirmed(&self) -> bool {
        !self.is_reduced() && self.confirmed
    }

    /// Returns whether the search has found the limit.
    pub(super) fn is_known(&self) -> bool {
        self.known
    }

    /// Returns the time at which [`PathMtu::handle_timeout`] is due.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        match self.state {
            MtuState::Confirm | MtuState::Search { .. } => Some(self.next),
            MtuState::Settled { .. } => self.raise_at,
        }
    }

    /// Starts a confirmation if it is due, because this number of packets was sent since the last call, long ones among them.
    pub(super) fn handle_long_packets(&mut self, packets: u64, rtt: Duration, now: Time) {
        self.packets = self.packets.saturating_add(packets);
        let interval = if self.packets >= MANY_PACKETS {
            CONFIRM_INTERVAL
        } else {
            SLOW_CONFIRM_INTERVAL.max(8 * rtt)
        };
        if let MtuState::Settled { since } = self.state
            && self.limit > SURE_DATAGRAM
            && now.since(since) >= interval
        {
            self.packets = 0;
            self.state = MtuState::Confirm;
            self.next = now;
        }
    }

    /// Returns the next probe if it is due. `token` identifies its reply, which takes at most `reply_timeout`.
    pub(super) fn poll_probe(
        &mut self,
        token: u32,
        reply_timeout: Duration,
        now: Time,
    ) -> Option<MtuProbe> {
        if self.next > now {
            return None;
        }
        let len = match self.state {
            MtuState::Confirm => self.limit,
            MtuState::Search { too_long } => self.next_len(too_long)?,
            MtuState::Settled { .. } => return None,
        };
        let required_losses = self.required_losses();
        let sent = match self.sent.take_if(|sent| sent.len == len) {
            Some(mut sent) => {
                sent.tokens.push(token);
                sent
            }
            None => {
                SentProbes { len, first_sent: now, tokens: vec![token], probes_when_alive: None }
            }
        };
        let probes = sent.tokens.len();
        let is_first_or_last = probes == 1 || sent.unanswered() >= required_losses;
        self.next = now
            + if is_first_or_last {
                reply_timeout + REPLY_MARGIN
            } else {
                // A reply that takes long is not worth many probes.
                RETRY_INTERVAL.max(reply_timeout / 4)
            };
        self.sent = Some(sent);
        Some(MtuProbe { token, len, is_repeated: probes == 2 })
    }

    /// Returns the number of probes without a reply that show that the path does not carry their length.
    fn required_losses(&self) -> usize {
        match self.state {
            MtuState::Confirm => CONFIRM_PROBES,
            MtuState::Search { .. } | MtuState::Settled { .. } => SEARCH_PROBES,
        }
    }

    /// Returns the next length to probe, or `None` when the search is complete. A search for a higher limit begins with
    /// the full size, because a repaired path usually carries that again.
    fn next_len(&self, too_long: usize) -> Option<usize> {
        let gap = too_long.checked_sub(self.limit)?;
        match gap {
            0 | 1 => None,
            _ if too_long > self.max => Some(self.max),
            _ => Some(self.limit + gap / 2),
        }
    }

    /// Handles a reply. Returns whether the limit changed or was found.
    pub(super) fn handle_reply(&mut self, token: u32, now: Time) -> bool {
        let Some(sent) = self.sent.take_if(|sent| sent.tokens.contains(&token)) else {
            return false;
        };
        self.confirmed |= sent.len == self.max;
        match self.state {
            MtuState::Confirm => {
                self.state = MtuState::Settled { since: now };
                false
            }
            MtuState::Search { .. } => {
                let before = (self.limit, self.known);
                self.limit = self.limit.max(sent.len);
                self.continue_search(now);
                (self.limit, self.known) != before
            }
            MtuState::Settled { .. } => false,
        }
    }

    /// Handles everything that is due at `now`. Returns whether the limit changed or was found.
    ///
    /// `last_alive` is the time at which the path last showed a sign of life. On a dead path, missing replies say
    /// nothing about the path MTU.
    pub(super) fn handle_timeout(&mut self, last_alive: Time, now: Time) -> bool {
        if self.poll_timeout().is_none_or(|at| at > now) {
            return false;
        }
        if let MtuState::Settled { .. } = self.state {
            self.raise_interval = (self.raise_interval * 2).min(MAX_RAISE_INTERVAL);
            self.raise_at = None;
            self.sent = None;
            self.state = MtuState::Search { too_long: self.max + 1 };
            self.next = now;
            return false;
        }
        let required_losses = self.required_losses();
        if let Some(sent) = &mut self.sent
            && last_alive > sent.first_sent
        {
            sent.probes_when_alive.get_or_insert(sent.tokens.len());
        }
        let Some(sent) = self.sent.take_if(|sent| sent.unanswered() >= required_losses) else {
            return false;
        };
        let before = (self.limit, self.known);
        let too_long = match self.state {
            MtuState::Confirm => {
                self.limit = SURE_DATAGRAM;
                self.known = false;
                self.raise_interval = MIN_RAISE_INTERVAL;
                // The search probes this length once more.
                sent.len + 1
            }
            MtuState::Search { .. } | MtuState::Settled { .. } => sent.len,
        };
        self.state = MtuState::Search { too_long };
        self.continue_search(now);
        (self.limit, self.known) != before
    }

    /// Continues the search, or ends it if no length is left.
    fn continue_search(&mut self, now: Time) {
        self.next = now;
        if let MtuState::Search { too_long } = self.state
            && self.next_len(too_long).is_none()
        {
            self.state = MtuState::Settled { since: now };
            self.known = true;
            self.raise_at = self.is_reduced().then(|| now + self.raise_interval);
        }
    }
}

#[cfg(test)]
#[path = "mtu_tests.rs"]
mod tests;
