//! Monitors one path to a peer: whether packets get through in both directions, the round-trip time and the loss.
//!
//! | state | meaning | next state |
//! |---|---|---|
//! | `Unconfirmed` | There was no reply yet. | `Alive` after a reply |
//! | `Alive` | The path works. | `Suspect` without a reply in time, or after an urgent probe |
//! | `Suspect` | The path is still used, but probed quickly. | `Alive` after a reply or data, `Dead` without them |
//! | `Dead` | The path is not used. | `Trial` after a reply; `Alive` if that was only late |
//! | `Trial` | The path is probed quickly, but not used yet. | `Alive` at the end of the trial, `Dead` after a gap |
//!
//! **Cost.** The two ends take turns: the end that received a probe sends the next one. So both ends measure the
//! round-trip time, although only one probe and one reply are sent in each interval. [`super::cadence`] chooses the interval
//! of an idle path. Packets to the peer cause a probe if there was none for [`CHECK_AFTER`].
//!
//! **Speed.** A path is `Dead` after [`SUSPECT_PROBES`] probes, which take half a second, and the time for two replies. This
//! also holds if the path fails in one direction only: the end that receives nothing sends *urgent* probes, so the other end
//! checks the path too.
//!
//! **False alarms.** A path fails only after eleven failed round trips: one, and [`SUSPECT_PROBES`] more. If packets are
//! lost independently with probability `p`, this happens in an interval with probability `(1 - (1 - p)^2)^11`. At 5 %
//! loss, this is 8e-12, or one false alarm in 7,000 years. At 20 % loss, it is 1e-5, or one in two days.
//!
//! **Late is not dead.** All times grow with the round-trip time, so a full queue causes fewer probes, not more.
//!
//! **Flapping.** A failed path must pass a trial without a gap before it is used again. The trial doubles each time
//! that the path fails again soon.

use std::collections::VecDeque;
use std::time::Duration;

use weft_crypto::PeerName;
use weft_forwarding::ProbeKind;
use weft_gossip::Time;

use super::budget::Patience;
use super::quality::Quality;

/// The interval between probes on a path with traffic, for each end that sends. The cost is negligible beside the
/// traffic. A failure is noticed within a second, before the third retransmission of a TCP segment (after 0.2, 0.6 and
/// 1.4 s, RFC 6298).
const BUSY_INTERVAL: Duration = Duration::from_millis(300);

/// The time for which a probe or reply shows that a path works.
const CHECK_AFTER: Duration = Duration::from_secs(1);

/// The interval between probes on an unconfirmed path, and the time for which it applies.
const UNCONFIRMED_INTERVAL: Duration = Duration::from_millis(500);
const UNCONFIRMED_TIME: Duration = Duration::from_secs(10);

/// The maximum delay of the peer's probe. Timers on a busy host are late.
const PROBE_TOLERANCE: Duration = Duration::from_millis(120);

/// The interval between probes on a suspected path, and the number of probes before it counts as dead. Fewer are enough if
/// another node has lost the same peer.
const SUSPECT_INTERVAL: Duration = Duration::from_millis(50);
const SUSPECT_PROBES: usize = 10;
const CONFIRMING_PROBES: usize = 5;

/// The time that a reply may take in addition to the estimated round-trip time.
const REPLY_MARGIN: Duration = Duration::from_millis(50);

/// The time for which data from the peer ends a suspicion, and the time without a reply after which it no longer does.
const DATA_GRACE: Duration = Duration::from_millis(400);
const MAX_UNANSWERED: Duration = Duration::from_secs(15);

/// The least time that a reply may take on an idle path.
const IDLE_REPLY_TIME: Duration = Duration::from_millis(150);

/// The time for which an idle path waits as long for replies as one took that came after the path had counted as dead, and
/// the maximum for such a reply.
const LATENESS_MEMORY: Duration = Duration::from_secs(24 * 3600);
const MAX_LATENESS: Duration = Duration::from_secs(5);

/// The queueing delay that outlasts the probes of a suspected path. A reply behind such a queue is remembered likewise.
const LONG_QUEUE: Duration = Duration::from_millis(500);

/// If the first reply on a silent path takes longer, its probe may have waited for ARP or neighbour discovery, for up to three
/// seconds. The round-trip time is then measured again.
const HELD_AFTER: Duration = Duration::from_millis(100);

/// The interval between probes on a dead path: at first, and after a longer time with and without traffic.
const DEAD_INTERVAL: Duration = Duration::from_secs(1);
const LONG_DEAD_INTERVAL: Duration = Duration::from_secs(5);
const IDLE_DEAD_INTERVAL: Duration = Duration::from_secs(30);
const LONG_DEAD_AFTER: Duration = Duration::from_secs(60);

/// The interval between probes during a trial, and the length of the first trial.
const TRIAL_INTERVAL: Duration = Duration::from_millis(100);
const MIN_TRIAL: Duration = Duration::from_secs(1);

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

/// The amount that this end sends on a path, or would send if the path worked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    Idle,
    /// Quick probes would cost more than these packets.
    Light,
    Busy,
}

/// A change in the state of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PathChange {
    /// The path works in both directions.
    Up,
    /// The path has failed.
    Down,
}

/// The reason for a suspicion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Suspicion {
    /// A reply is missing.
    Silence,
    /// The peer misses replies, or something has changed.
    Hint,
    /// The peer has not replied to another node.
    Witness,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PathState {
    Unconfirmed,
    Alive,
    Suspect(Suspicion),
    Dead,
    Trial,
}

/// The state machine of one path.
///
/// After each `handle_*` call, call [`Monitor::poll_probe`] until it returns `None`. Call [`Monitor::handle_timeout`]
/// at the time that [`Monitor::poll_timeout`] returns.
#[derive(Debug, Clone)]
pub(crate) struct Monitor {
    end: PathEnd,
    /// The interval between probes while the path is idle.
    interval: Duration,
    state: PathState,
    /// The time at which the state was entered. Earlier probes do not end it.
    entered: Time,
    /// The time at which the path began to work, or ceased to.
    changed: Time,
    /// The time of the next probe.
    next: Time,
    /// The time of the last sign of life: a reply, or on a path that is alive, a probe from the peer.
    last_alive: Time,
    /// The tokens and times of probes without a reply, oldest first.
    pending: VecDeque<(u32, Time)>,
    last_probe: Time,
    quality: Quality,
    /// The time that a very late reply took, and the time until which that matters.
    lateness: (Duration, Time),
    /// The time of a first reply that took longer than [`HELD_AFTER`], until a later probe has its reply.
    held_until: Option<Time>,
    doublings: u32,
    load: Load,
    patience: Patience,
    /// Whether the peer must be told that this end has chosen the path.
    is_choice_untold: bool,
}

impl Monitor {
    /// Creates the monitor of a path that has not been probed yet. The first probe is due at once.
    pub(super) fn new(end: PathEnd, interval: Duration, now: Time) -> Self {
        Self {
            end,
            interval,
            state: PathState::Unconfirmed,
            entered: now,
            changed: now,
            next: now,
            last_alive: now,
            pending: VecDeque::new(),
            last_probe: now,
            quality: Quality::default(),
            lateness: (Duration::ZERO, now),
            held_until: None,
            doublings: 0,
            load: Load::Idle,
            patience: Patience::default(),
            is_choice_untold: false,
        }
    }

    /// Returns whether the path is probed quickly, because its state is uncertain.
    pub(super) fn is_hurried(&self) -> bool {
        matches!(self.state, PathState::Suspect(_) | PathState::Trial)
    }

    /// Sets the allowances for missing replies.
    pub(super) fn set_patience(&mut self, patience: Patience) {
        self.patience = patience;
    }

    /// Sets the interval between probes while the path is idle.
    pub(super) fn set_interval(&mut self, interval: Duration) {
        self.interval = interval;
        if self.state == PathState::Alive {
            self.next = self.next.min(self.last_alive + self.turn());
        }
    }

    /// Returns whether the path may be used. This includes a suspected path.
    pub(super) fn is_alive(&self) -> bool {
        matches!(self.state, PathState::Alive | PathState::Suspect(_))
    }

    /// Returns whether the peer has ever replied.
    pub(super) fn is_confirmed(&self) -> bool {
        self.state != PathState::Unconfirmed
    }

    /// Returns the time since which the path has been dead. Returns `None` if it never worked.
    pub(crate) fn dead_since(&self) -> Option<Time> {
        matches!(self.state, PathState::Dead | PathState::Trial).then_some(self.changed)
    }

    /// Returns whether no reply arrives at present, and none is expected.
    pub(super) fn is_silent(&self) -> bool {
        matches!(self.state, PathState::Unconfirmed | PathState::Dead)
    }

    /// Returns whether the path has been silent for this time, and for as long as replies take.
    pub(crate) fn has_been_silent(&self, time: Duration, now: Time) -> bool {
        self.is_silent() && now.since(self.changed) >= time + 2 * self.reply_time()
    }

    /// Returns the time since which the path has worked.
    pub(super) fn alive_since(&self) -> Option<Time> {
        self.is_alive().then_some(self.changed)
    }

    /// Returns the time since which the path has been suspected.
    pub(super) fn suspected_since(&self) -> Option<Time> {
        matches!(self.state, PathState::Suspect(_)).then_some(self.entered)
    }

    /// Returns whether the path may not work: it is suspected or dead, or its first probe has had no reply for the time
    /// `timeout`.
    pub(crate) fn is_unreliable(&self, timeout: Duration, now: Time) -> bool {
        match self.state {
            PathState::Unconfirmed => now.since(self.entered) >= timeout + self.slack(),
            PathState::Alive => false,
            PathState::Suspect(_) | PathState::Dead | PathState::Trial => true,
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
        if self.pending.len() >= MAX_PENDING {
            if self.state != PathState::Trial
                && self
                    .pending
                    .front()
                    .is_some_and(|(_, at)| self.is_alive() && *at >= self.entered)
            {
                // The first probes determine when the state ends, so they must stay in the list.
                self.next = now + DEAD_INTERVAL;
                return None;
            }
            self.pending.pop_front();
            self.quality.record_loss();
        }
        self.pending.push_back((token, now));
        self.last_probe = now;
        self.next = now + self.probe_interval(now);
        Some(match self.state {
            _ if self.is_choice_untold => ProbeKind::Chosen,
            PathState::Suspect(Suspicion::Silence) => ProbeKind::Urgent,
            _ => ProbeKind::Normal,
        })
    }

    /// Returns the time until the probe after this one.
    fn probe_interval(&self, now: Time) -> Duration {
        let (rtt, age) = (self.quality.rtt().unwrap_or_default(), now.since(self.changed));
        let interval = match self.state {
            PathState::Alive if self.load == Load::Busy => return BUSY_INTERVAL.max(rtt),
            // The peer sends the next probe. This end sends one only if that does not arrive.
            PathState::Alive => return self.turn(),
            PathState::Suspect(_) => SUSPECT_INTERVAL.max(rtt.max(self.quality.queue_time()) / 2),
            PathState::Trial => TRIAL_INTERVAL.max(rtt / 4),
            PathState::Unconfirmed if age < UNCONFIRMED_TIME => UNCONFIRMED_INTERVAL,
            PathState::Dead if age < LONG_DEAD_AFTER => DEAD_INTERVAL,
            _ if self.load == Load::Idle => IDLE_DEAD_INTERVAL,
            _ => LONG_DEAD_INTERVAL,
        };
        interval.max(self.patience.pace)
    }

    /// Returns the time after a probe within which the peer's next one is expected.
    fn turn(&self) -> Duration {
        let tie_break = if self.end == PathEnd::Low { Duration::ZERO } else { PROBE_TOLERANCE / 2 };
        self.interval + self.quality.rtt().unwrap_or_default() + PROBE_TOLERANCE + tie_break
    }

    /// Handles a reply. Replies to expired probes are ignored.
    pub(super) fn handle_reply(&mut self, token: u32, now: Time) -> Option<PathChange> {
        let index = self.pending.iter().position(|(sent_token, _)| *sent_token == token)?;
        let (_, sent) = self.pending.drain(..=index).next_back()?;
        for _ in 0..index {
            self.quality.record_loss();
        }
        if self.held_until.take_if(|until| sent >= *until).is_some() {
            self.quality.forget_rtt();
        }
        self.quality.record_reply(now.since(sent), now);
        let was_held = self.is_silent() && sent >= self.changed && now.since(sent) > HELD_AFTER;
        if was_held {
            self.held_until = Some(now);
        }
        // Only the delay on other paths has kept this one alive. In the next overload, it may be the first to be probed.
        let queue = self.patience.idle_slack.saturating_sub(self.patience.slack);
        if self.is_alive() && self.load == Load::Idle && now.since(sent).min(queue) >= LONG_QUEUE {
            self.lateness.1 = now + LATENESS_MEMORY;
        }
        if self.lateness.1 > now {
            self.lateness.0 = self.lateness.0.max(now.since(sent));
        }
        self.last_alive = now;
        self.is_choice_untold &= sent < self.entered;
        match self.state {
            PathState::Alive => return None,
            PathState::Suspect(_) => {
                self.enter_alive(now);
                return None;
            }
            PathState::Dead if sent < self.changed => {
                self.lateness = (now.since(sent).max(self.lateness.0), now + LATENESS_MEMORY);
                self.doublings = self.doublings.saturating_sub(1);
            }
            PathState::Dead => {
                self.enter(PathState::Trial, now + TRIAL_INTERVAL, now);
                return None;
            }
            PathState::Trial if now.since(self.entered) < self.trial_time() => return None,
            PathState::Unconfirmed | PathState::Trial => {}
        }
        self.changed = now;
        // An idle path would show them for a long time.
        self.quality.forget_losses();
        self.enter_alive(now);
        if was_held {
            self.next = now;
        }
        Some(PathChange::Up)
    }

    /// Handles a probe from the peer, which the data plane has already answered.
    pub(super) fn handle_probe(&mut self, urgent: bool, now: Time) {
        match self.state {
            PathState::Alive => {
                self.last_alive = now;
                let rtt = self.quality.rtt().unwrap_or_default();
                let crossed = now.since(self.last_probe) < rtt.max(self.interval / 2);
                if urgent {
                    self.handle_suspicion(Suspicion::Hint, now);
                } else if self.load != Load::Busy && (!crossed || self.end == PathEnd::Low) {
                    // It is this end's turn now. If both ends sent a probe at the same time, it is the turn of the low
                    // end. A peer that probes more often must not keep this end from measuring.
                    self.next = (now + self.interval).min(self.last_probe + 2 * self.turn());
                }
            }
            // The path works again, at least in one direction, so it is worth a probe.
            PathState::Dead => self.next = self.next.min(self.last_probe + self.patience.pace),
            // The first probe may have arrived before the peer had the keys, and packets wait for this path.
            PathState::Unconfirmed if self.pending.len() == 1 => self.next = now,
            PathState::Unconfirmed => {
                self.next = self.next.min(self.last_probe + UNCONFIRMED_INTERVAL)
            }
            PathState::Suspect(_) | PathState::Trial => {}
        }
    }

    /// Handles data from the peer that arrived on this path between `after` and `now`. It shows only one direction. But if the
    /// other one has failed, the peer soon takes another path.
    pub(super) fn handle_data(&mut self, after: Time, now: Time) {
        if matches!(self.state, PathState::Suspect(_))
            && after >= self.entered
            && now.since(self.last_alive) < MAX_UNANSWERED
        {
            self.enter(PathState::Alive, now + DATA_GRACE, now);
        }
    }

    /// Suspects a path that is alive, because there is a sign that it may have failed. It is probed at once.
    pub(super) fn handle_suspicion(&mut self, why: Suspicion, now: Time) {
        if self.state == PathState::Alive {
            self.enter(PathState::Suspect(why), now, now);
        }
    }

    /// Sends a probe, unless the state of the path is known from a recent one.
    pub(super) fn check(&mut self, now: Time) {
        let known_until = match self.state {
            PathState::Alive => {
                self.last_alive.max(self.last_probe) + CHECK_AFTER.max(self.reply_time())
            }
            PathState::Unconfirmed | PathState::Dead => self.last_probe + LONG_DEAD_INTERVAL,
            PathState::Suspect(_) | PathState::Trial => return,
        };
        if known_until <= now {
            self.next = self.next.min(now);
        }
    }

    /// Asks the peer to use this path, until it replies.
    pub(super) fn tell_choice(&mut self, now: Time) {
        (self.is_choice_untold, self.entered, self.next) = (true, now, now);
    }

    fn enter_alive(&mut self, now: Time) {
        let pause = match (self.load, self.end) {
            (Load::Busy, _) => BUSY_INTERVAL,
            // Either end may send the next probe. The low end does so a little earlier.
            (_, PathEnd::Low) => self.interval,
            (_, PathEnd::High) => self.turn(),
        };
        self.enter(PathState::Alive, now + pause, now);
    }

    /// Sets how much this end currently sends on the path.
    pub(super) fn handle_traffic(&mut self, load: Load, now: Time) {
        if load == Load::Busy && self.load != load && self.state == PathState::Alive {
            self.next = self.next.min(now + BUSY_INTERVAL);
        }
        self.load = load;
        if load != Load::Idle {
            self.check(now);
        }
    }

    /// Returns the time at which [`Monitor::handle_timeout`] or a probe is due.
    pub(super) fn poll_timeout(&self) -> Time {
        self.state_deadline().map_or(self.next, |at| at.min(self.next))
    }

    /// Returns the time at which the current state ends if nothing arrives.
    fn state_deadline(&self) -> Option<Time> {
        // On a busy host, the probes themselves may be late. Only those that were sent count.
        let mut sent = self.pending.iter().map(|(_, at)| *at).filter(|at| *at >= self.entered);
        let waited = match self.state {
            PathState::Alive => sent.next()?,
            PathState::Suspect(why) => {
                let probes =
                    if why == Suspicion::Witness { CONFIRMING_PROBES } else { SUSPECT_PROBES };
                sent.nth(probes - 1)? + SUSPECT_INTERVAL
            }
            // On a working path, three probes in a row are rarely lost.
            PathState::Trial => self.last_alive + 4 * self.probe_interval(self.entered),
            PathState::Unconfirmed | PathState::Dead => return None,
        };
        Some(waited + REPLY_MARGIN + self.reply_time())
    }

    /// Returns the time that a reply usually takes at most.
    pub(super) fn reply_time(&self) -> Duration {
        let (late, until) = self.lateness;
        let late = if self.last_probe < until { late } else { Duration::ZERO };
        let least = if self.load == Load::Idle {
            late.clamp(IDLE_REPLY_TIME, MAX_LATENESS)
        } else {
            Duration::ZERO
        };
        self.quality.reply_timeout().max(least) + self.slack()
    }

    fn slack(&self) -> Duration {
        if self.load == Load::Idle { self.patience.idle_slack } else { self.patience.slack }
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
            PathState::Alive => self.handle_suspicion(Suspicion::Silence, now),
            PathState::Suspect(_) => {
                let stable = now.since(self.changed) >= STABLE_TIME;
                self.doublings = if stable { 1 } else { (self.doublings + 1).min(MAX_DOUBLINGS) };
                self.changed = now;
                self.pending.iter().for_each(|_| self.quality.record_loss());
                self.enter(PathState::Dead, now + DEAD_INTERVAL, now);
                return Some(PathChange::Down);
            }
            PathState::Trial => self.enter(PathState::Dead, now + DEAD_INTERVAL, now),
            PathState::Unconfirmed | PathState::Dead => {}
        }
        None
    }

    /// Enters a new state. The sent probes stay in the list, so that a late reply still counts.
    fn enter(&mut self, state: PathState, next: Time, now: Time) {
        (self.state, self.next, self.entered) = (state, next, now);
    }
}

#[cfg(test)]
#[path = "monitor_tests.rs"]
mod tests;
