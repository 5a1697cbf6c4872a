//! Monitors one path to a peer: whether packets get through in both directions, the round-trip time and the loss.
//!
//! | state | meaning | next state |
//! |---|---|---|
//! | `Unconfirmed` | There was no reply yet. | `Alive` after a reply |
//! | `Alive` | The path works. | `Suspect` without a reply or a probe in time, or after an urgent probe |
//! | `Suspect` | The path is still used, but probed quickly. | `Alive` after a reply, `Dead` without one |
//! | `Dead` | The path is not used. | `Trial` after a reply |
//! | `Trial` | The path is probed quickly, but not used yet. | `Alive` at the end of the trial, `Dead` after a gap |
//!
//! **Cost.** The two ends take turns: the end that received a probe sends the next one. So both ends measure the
//! round-trip time, although only one probe and one reply are sent in each interval. [`super::path::idle_interval`]
//! limits the cost.
//!
//! **Speed.** A path becomes `Suspect` at most one interval and [`PROBE_TOLERANCE`] after the last sign of life, and
//! `Dead` after [`SUSPECT_PROBES`] probes, which take half a second. The time for a reply is added to both. This also
//! holds if the path fails in one direction only: the end that receives nothing sends *urgent* probes, so the other end
//! checks the path too.
//!
//! **False alarms.** A path fails only after eleven failed round trips: one, and [`SUSPECT_PROBES`] more. If packets are
//! lost independently with probability `p`, this happens in an interval with probability `(1 - (1 - p)^2)^11`. At 5 %
//! loss, this is 8e-12, or one false alarm in 7,000 years. At 20 % loss, it is 1e-5, or one in two days.
//!
//! **Flapping.** A failed path must pass a trial without a gap before it is used again. The trial doubles each time
//! that the path fails again soon.

use std::collections::VecDeque;
use std::time::Duration;

use weft_crypto::PeerName;
use weft_gossip::Time;
use weft_path::ProbeKind;

use super::quality::Quality;

/// The interval between probes on a path with traffic, for each end that sends. The cost is negligible beside the
/// traffic. A failure is noticed within a second, before the third retransmission of a TCP segment (after 0.2, 0.6 and
/// 1.4 s, RFC 6298).
const BUSY_INTERVAL: Duration = Duration::from_millis(300);

/// The interval between probes on an unconfirmed path.
const UNCONFIRMED_INTERVAL: Duration = Duration::from_millis(500);

/// The time for which an unconfirmed path is probed at this interval.
const UNCONFIRMED_TIME: Duration = Duration::from_secs(10);

/// The maximum delay of the peer's probe. Timers on a busy host are late.
const PROBE_TOLERANCE: Duration = Duration::from_millis(120);

/// The interval between probes on a suspected path, and the number of probes before it counts as dead.
const SUSPECT_INTERVAL: Duration = Duration::from_millis(50);
const SUSPECT_PROBES: usize = 10;

/// The time that a reply may take in addition to the estimated round-trip time.
const REPLY_MARGIN: Duration = Duration::from_millis(50);

/// The maximum time to wait for a reply before a path is suspected, and before it counts as dead. Only peers whose recent
/// replies were that late, such as overloaded ones, get so much time.
const MAX_REPLY_TIMEOUT: Duration = Duration::from_millis(800);
const MAX_FAILURE_TIMEOUT: Duration = Duration::from_secs(3);

/// The interval between probes on a dead path: at first, and after a longer time.
const DEAD_INTERVAL: Duration = Duration::from_secs(1);
const LONG_DEAD_INTERVAL: Duration = Duration::from_secs(5);
const LONG_DEAD_AFTER: Duration = Duration::from_secs(60);

/// The interval between probes during a trial, and the length of the first trial.
const TRIAL_INTERVAL: Duration = Duration::from_millis(100);
const MIN_TRIAL: Duration = Duration::from_secs(1);

/// The maximum time without a reply during a trial. On a working path, three probes in a row are rarely lost.
const MAX_TRIAL_GAP: Duration = TRIAL_INTERVAL.saturating_mul(4);

/// A path that worked for this long is not flapping, and its next trial is short again. Otherwise the trial doubles, up
/// to this many times.
const STABLE_TIME: Duration = Duration::from_secs(60);
const MAX_DOUBLINGS: u32 = 6;

/// The maximum number of probes that wait for a reply. Beyond that, the oldest counts as lost.
const MAX_PENDING: usize = 32;

/// One end of a path. `Low` is the node with the lower name. The ends use different delays, so that they do not send
/// their probes at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PathEnd {
    Low,
    High,
}

impl PathEnd {
    /// Returns the end of the node `us` on its paths to `peer`.
    pub(super) fn new(us: PeerName, peer: PeerName) -> Self {
        if us < peer { Self::Low } else { Self::High }
    }
}

/// The allowances while this host or its network seems to be the cause of missing replies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Patience {
    /// The time that replies may take in addition.
    pub(super) slack: Duration,
    /// The minimum interval between probes on a suspected path.
    pub(super) pace: Duration,
}

/// A change in the state of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PathChange {
    /// The path works in both directions.
    Up,
    /// The path has failed.
    Down,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PathState {
    Unconfirmed { since: Time },
    Alive { since: Time },
    Suspect { alive_since: Time, since: Time, urgent: bool },
    Dead { since: Time },
    Trial { since: Time, dead_since: Time },
}

/// The state machine of one path.
///
/// After each `handle_*` call, call [`Monitor::poll_probe`] until it returns `None`. Call [`Monitor::handle_timeout`]
/// at the time that [`Monitor::poll_timeout`] returns.
#[derive(Debug, Clone)]
pub(crate) struct Monitor {
    end: PathEnd,
    interval: Duration,
    state: PathState,
    /// The time of the next probe.
    next: Time,
    /// The time of the last sign of life: a reply, or on a path that is alive, a probe from the peer.
    last_alive: Time,
    /// The tokens and times of probes without a reply, oldest first.
    pending: VecDeque<(u32, Time)>,
    last_probe: Option<Time>,
    quality: Quality,
    doublings: u32,
    /// Whether this end sends traffic on the path.
    busy: bool,
    patience: Patience,
}

impl Monitor {
    /// Creates the monitor of a path that has not been probed yet. The first probe is due at once.
    pub(super) fn new(end: PathEnd, interval: Duration, now: Time) -> Self {
        Self {
            end,
            interval,
            state: PathState::Unconfirmed { since: now },
            next: now,
            last_alive: now,
            pending: VecDeque::new(),
            last_probe: None,
            quality: Quality::default(),
            doublings: 0,
            busy: false,
            patience: Patience::default(),
        }
    }

    /// Returns whether the path is used, but may have failed.
    pub(super) fn is_suspected(&self) -> bool {
        matches!(self.state, PathState::Suspect { .. })
    }

    /// Sets the allowances for missing replies.
    pub(super) fn set_patience(&mut self, patience: Patience) {
        self.patience = patience;
    }

    /// Returns whether the path may be used. This includes a suspected path.
    pub(super) fn is_alive(&self) -> bool {
        matches!(self.state, PathState::Alive { .. } | PathState::Suspect { .. })
    }

    /// Returns whether the peer has ever replied.
    pub(super) fn is_confirmed(&self) -> bool {
        !matches!(self.state, PathState::Unconfirmed { .. })
    }

    /// Returns the time since which the path has been dead. Returns `None` if it never worked.
    pub(crate) fn dead_since(&self) -> Option<Time> {
        match self.state {
            PathState::Dead { since } => Some(since),
            PathState::Trial { dead_since, .. } => Some(dead_since),
            PathState::Unconfirmed { .. } | PathState::Alive { .. } | PathState::Suspect { .. } => {
                None
            }
        }
    }

    /// Returns whether the path may not work: it is suspected or dead, or its first probe has had no reply for the time
    /// `timeout`.
    pub(crate) fn is_unreliable(&self, timeout: Duration, now: Time) -> bool {
        match self.state {
            PathState::Unconfirmed { since } => now.since(since) >= timeout + self.patience.slack,
            PathState::Alive { .. } => false,
            PathState::Suspect { .. } | PathState::Dead { .. } | PathState::Trial { .. } => true,
        }
    }

    /// Returns the time of the last sign of life.
    pub(super) fn last_alive(&self) -> Time {
        self.last_alive
    }

    /// Returns the round-trip time and the loss.
    pub(crate) fn quality(&self) -> &Quality {
        &self.quality
    }

    /// Returns the next probe if it is due. `token` identifies its reply.
    pub(super) fn poll_probe(&mut self, token: u32, now: Time) -> Option<ProbeKind> {
        if self.next > now {
            return None;
        }
        if self.pending.len() >= MAX_PENDING
            && self.is_suspected()
            && self.state_deadline().is_some()
        {
            // The first probes determine when the path counts as dead, so they must stay in the list.
            self.next = now + DEAD_INTERVAL;
            return None;
        }
        if self.pending.len() >= MAX_PENDING {
            self.pending.pop_front();
            self.quality.record_loss();
        }
        self.pending.push_back((token, now));
        self.last_probe = Some(now);
        self.next = now + self.probe_interval(now);
        let is_urgent = matches!(self.state, PathState::Suspect { urgent: true, .. });
        Some(if is_urgent { ProbeKind::Urgent } else { ProbeKind::Normal })
    }

    /// Returns the time until the probe after this one.
    fn probe_interval(&self, now: Time) -> Duration {
        match self.state {
            PathState::Unconfirmed { since } if now.since(since) < UNCONFIRMED_TIME => {
                UNCONFIRMED_INTERVAL
            }
            PathState::Unconfirmed { .. } => LONG_DEAD_INTERVAL,
            PathState::Alive { .. } if self.busy => BUSY_INTERVAL,
            // The peer sends the next probe. This end sends one only if that does not arrive.
            PathState::Alive { .. } => 2 * self.interval,
            PathState::Suspect { .. } => SUSPECT_INTERVAL.max(self.patience.pace),
            PathState::Dead { since } if now.since(since) < LONG_DEAD_AFTER => DEAD_INTERVAL,
            PathState::Dead { .. } => LONG_DEAD_INTERVAL,
            PathState::Trial { .. } => TRIAL_INTERVAL,
        }
    }

    /// Handles a reply. Replies to expired probes are ignored.
    pub(super) fn handle_reply(&mut self, token: u32, now: Time) -> Option<PathChange> {
        let index = self.pending.iter().position(|(sent_token, _)| *sent_token == token)?;
        let (_, sent) = self.pending.drain(..=index).next_back()?;
        for _ in 0..index {
            self.quality.record_loss();
        }
        self.quality.record_reply(now.since(sent));
        self.last_alive = now;
        match self.state {
            PathState::Unconfirmed { .. } => {
                self.enter_alive(now, now);
                Some(PathChange::Up)
            }
            PathState::Suspect { alive_since, .. } => {
                self.enter_alive(alive_since, now);
                None
            }
            PathState::Dead { since } => {
                self.enter(
                    PathState::Trial { since: now, dead_since: since },
                    now + TRIAL_INTERVAL,
                );
                None
            }
            PathState::Trial { since, .. } if now.since(since) >= self.trial_time() => {
                self.enter_alive(now, now);
                Some(PathChange::Up)
            }
            PathState::Alive { .. } | PathState::Trial { .. } => None,
        }
    }

    /// Handles a probe from the peer, which the data plane has already answered.
    pub(super) fn handle_probe(&mut self, urgent: bool, now: Time) {
        match self.state {
            PathState::Alive { since } => {
                self.last_alive = now;
                let crossed = self.last_probe.is_some_and(|at| now.since(at) < self.interval / 2);
                if urgent {
                    self.suspect(since, now);
                } else if !self.busy && (!crossed || self.end == PathEnd::Low) {
                    // It is this end's turn now. If both ends sent a probe at the same time, it is the turn of the low
                    // end.
                    self.next = now + self.interval;
                }
            }
            // The path works again, at least in one direction, so it is worth a probe.
            PathState::Dead { .. } => self.next = now,
            // The first probe may have arrived before the peer had the keys, and packets wait for this path.
            PathState::Unconfirmed { .. } if self.pending.len() == 1 => self.next = now,
            PathState::Unconfirmed { .. } | PathState::Suspect { .. } | PathState::Trial { .. } => {
            }
        }
    }

    /// Suspects a path that is alive, because there is another sign that it may have failed. It is probed at once.
    pub(super) fn handle_suspicion(&mut self, now: Time) {
        if let PathState::Alive { since } = self.state {
            self.suspect(since, now);
        }
    }

    fn suspect(&mut self, alive_since: Time, now: Time) {
        self.enter(PathState::Suspect { alive_since, since: now, urgent: false }, now);
    }

    fn enter_alive(&mut self, since: Time, now: Time) {
        // Either end may send the next probe. The low end does so a little earlier.
        let grace = match self.end {
            PathEnd::Low => Duration::ZERO,
            PathEnd::High => PROBE_TOLERANCE / 2,
        };
        let pause = if self.busy { BUSY_INTERVAL } else { self.interval + grace };
        self.enter(PathState::Alive { since }, now + pause);
    }

    /// Sets whether this end currently sends traffic on the path.
    pub(super) fn handle_traffic(&mut self, busy: bool, now: Time) {
        if busy && !self.busy && matches!(self.state, PathState::Alive { .. }) {
            self.next = self.next.min(now + BUSY_INTERVAL);
        }
        self.busy = busy;
    }

    /// Returns the time at which [`Monitor::handle_timeout`] or a probe is due.
    pub(super) fn poll_timeout(&self) -> Time {
        self.state_deadline().map_or(self.next, |at| at.min(self.next))
    }

    /// Returns the time at which the current state ends if nothing arrives.
    fn state_deadline(&self) -> Option<Time> {
        match self.state {
            PathState::Alive { .. } => {
                let silent = self.last_alive + self.interval + PROBE_TOLERANCE + self.reply_time();
                let unanswered = self.pending.front().map(|(_, sent)| *sent + self.reply_timeout());
                Some(unanswered.map_or(silent, |at| at.min(silent)))
            }
            // On a busy host, the probes themselves may be late. Only those that were sent count.
            PathState::Suspect { since, .. } => {
                let mut sent = self.pending.iter().map(|(_, at)| *at).filter(|at| *at >= since);
                Some(sent.nth(SUSPECT_PROBES - 1)? + SUSPECT_INTERVAL + self.failure_timeout())
            }
            PathState::Trial { .. } => {
                Some(self.last_alive + MAX_TRIAL_GAP + self.failure_timeout())
            }
            PathState::Unconfirmed { .. } | PathState::Dead { .. } => None,
        }
    }

    /// Returns the time that a reply usually takes at most.
    pub(super) fn reply_time(&self) -> Duration {
        self.quality.reply_timeout(MAX_REPLY_TIMEOUT) + self.patience.slack
    }

    /// Returns the time to wait for a reply.
    fn reply_timeout(&self) -> Duration {
        REPLY_MARGIN + self.reply_time()
    }

    /// Returns the time to wait for the last reply before the path counts as dead.
    fn failure_timeout(&self) -> Duration {
        REPLY_MARGIN + self.quality.reply_timeout(MAX_FAILURE_TIMEOUT) + self.patience.slack
    }

    fn trial_time(&self) -> Duration {
        MIN_TRIAL * 2_u32.saturating_pow(self.doublings.saturating_sub(1))
    }

    /// Handles the end of the current state if it is due.
    pub(super) fn handle_timeout(&mut self, now: Time) -> Option<PathChange> {
        if self.state_deadline().is_none_or(|at| at > now) {
            return None;
        }
        match self.state {
            PathState::Alive { since } => {
                // The sent probes stay in the list, so that a late reply still counts.
                self.state = PathState::Suspect { alive_since: since, since: now, urgent: true };
                self.next = now;
                None
            }
            PathState::Suspect { alive_since, .. } => {
                let stable = now.since(alive_since) >= STABLE_TIME;
                self.doublings = if stable { 1 } else { (self.doublings + 1).min(MAX_DOUBLINGS) };
                for _ in 0..self.pending.len() {
                    self.quality.record_loss();
                }
                self.enter(PathState::Dead { since: now }, now + DEAD_INTERVAL);
                Some(PathChange::Down)
            }
            PathState::Trial { dead_since, .. } => {
                self.enter(PathState::Dead { since: dead_since }, now + DEAD_INTERVAL);
                None
            }
            PathState::Unconfirmed { .. } | PathState::Dead { .. } => None,
        }
    }

    /// Enters a new state. Probes from the previous state no longer count.
    fn enter(&mut self, state: PathState, next: Time) {
        self.state = state;
        self.next = next;
        self.pending.clear();
    }
}

#[cfg(test)]
#[path = "monitor_tests.rs"]
mod tests;
