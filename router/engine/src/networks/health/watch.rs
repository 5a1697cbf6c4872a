//! Judges the evidence about one network. Decision 52 has the reasons.
//!
//! Replies to real flows cost nothing, so they come first. Neighbours and the operator's targets are asked when flows get none,
//! while the network counts as failed, and otherwise rarely.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use weft_api::networks::HealthTarget;
use weft_desired::evidence::{CHECK_TIME, Checked, Destinations, Flows, Neighbours, REQUEST_TIME};
use weft_gossip::{Evidence, Health, Time};

/// The time without replies after which a check begins. The last packet of a connection gets none for less.
const SUSPECT_TIME: Duration = Duration::from_millis(2500);

/// The time without replies after which flows count as unanswered, unless the check has found the network.
const UNANSWERED_TIME: Duration = Duration::from_secs(5);

/// The time after which such a failure is only a doubt, if no flow confirms it.
const CONFIRMED_TIME: Duration = Duration::from_secs(20);

/// The time after the last flow for which a silent network counts as wanted.
const WANTED_TIME: Duration = Duration::from_secs(60);

/// The pauses between checks: while flows get no replies, while the network has failed or flaps, and otherwise.
const SUSPECT_PAUSE: Duration = Duration::from_secs(2);
const FAILED_PAUSE: Duration = Duration::from_secs(5);
const IDLE_PAUSE: Duration = Duration::from_secs(60);

/// The factor for the last two of them if checks cost money.
const THRIFT: u32 = 10;

/// The time after which a check counts as lost.
const CHECK_DEADLINE: Duration = CHECK_TIME.saturating_mul(5);

/// The first time for which a node stays doubtful: after a repeated failure, and after unanswered flows. Each further failure
/// doubles it, at most this often, until the node has been good for [`STABLE_TIME`].
const FLAPPING_TIME: Duration = Duration::from_secs(15);
const UNTESTED_TIME: Duration = Duration::from_secs(60);
const MAX_DOUBLINGS: u32 = 4;
const STABLE_TIME: Duration = Duration::from_secs(600);

/// The state machine of one network. Call [`Watch::update`] after each other change, and at [`Watch::poll_timeout`].
#[derive(Debug, Default)]
pub(super) struct Watch {
    pub(super) has_route: bool,
    /// Whether checks cost money.
    pub(super) is_thrifty: bool,
    /// Whether the network has a single address.
    pub(super) is_one_machine: bool,
    flows: Flows,
    /// The destinations that have owed a reply since the last one from anywhere. A single one may just be down.
    owing: Destinations,
    /// The times since which there are no replies: to any packets, and to those that need one.
    asked_since: Option<Time>,
    awaited_since: Option<Time>,
    last_asked: Option<Time>,
    last_reply: Option<Time>,
    /// Whether a reply came after the start of the last completed check. The kernel then knows a neighbour.
    has_new_reply: bool,
    /// The last time at which flows counted as unanswered, until something has answered.
    last_unanswered: Option<Time>,
    /// Whether flows have counted as unanswered, and nothing has answered since. All packets then need a reply, because streams
    /// that return from another node look like one-way ones.
    is_on_trial: bool,
    /// The results of the last check, as far as no reply has refuted them.
    neighbours: Neighbours,
    target: Option<HealthTarget>,
    silent_target: Option<HealthTarget>,
    /// The machines to ask first.
    known: Vec<IpAddr>,
    /// The targets that count, because they have answered, and those that do not.
    proven: BTreeSet<HealthTarget>,
    mute: BTreeSet<HealthTarget>,
    /// The start of the check in progress, and the end of the last one.
    checking: Option<Time>,
    checked: Option<Time>,
    /// The number of recent failures, the end of the last one, and the time since which the node is good.
    failures: u32,
    recovered: Option<Time>,
    good_since: Option<Time>,
    evidence: Evidence,
    due: Option<Time>,
}

impl Watch {
    pub(super) fn evidence(&self) -> Evidence {
        self.evidence
    }

    /// Returns whether packets get no replies, and a check has found nothing beyond a router. They may need none, so that
    /// is no failure.
    pub(super) fn is_unconfirmed(&self) -> bool {
        let is_checked = |since| self.checked.is_some_and(|at| at >= since + SUSPECT_TIME);
        self.asked_since.is_some_and(is_checked) && !self.explains_silence()
    }

    pub(super) fn known(&self) -> &[IpAddr] {
        &self.known
    }

    /// Returns the targets that are ignored: they have never answered, or have ceased to while flows got replies.
    pub(super) fn mute_targets(&self) -> &BTreeSet<HealthTarget> {
        &self.mute
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.due
    }

    pub(super) fn handle_flows(&mut self, flows: Flows, now: Time) {
        self.note_unanswered(now);
        let before = std::mem::replace(&mut self.flows, flows);
        let since = |is_on: bool, since: Option<Time>| {
            (is_on && !flows.is_answered).then(|| since.unwrap_or(now))
        };
        self.asked_since = since(flows.is_asked, self.asked_since);
        let is_awaited = flows.awaited != Destinations::None;
        // A request still counts for a while after its reply.
        let is_owed = !flows.is_answered
            && !before.is_answered
            && self.last_reply.is_none_or(|at| at + REQUEST_TIME <= now);
        self.owing = if is_owed { self.owing.and(flows.awaited) } else { Destinations::None };
        self.awaited_since =
            since(is_awaited || flows.is_asked && self.is_on_trial, self.awaited_since);
        self.last_asked = (before.is_asked || flows.is_asked).then_some(now).or(self.last_asked);
        if before.is_answered || flows.is_answered {
            (self.last_reply, self.last_unanswered, self.is_on_trial) = (Some(now), None, false);
            self.has_new_reply = true;
            if let Some(target) = self.silent_target.take() {
                self.proven.remove(&target);
                self.mute.insert(target);
            }
            if matches!(self.neighbours, Neighbours::Silent(_)) {
                self.neighbours = Neighbours::Unknown;
            }
        }
    }

    /// Handles the result of a check, which has asked these targets.
    pub(super) fn handle_checked(&mut self, checked: Checked, targets: &[HealthTarget], now: Time) {
        let Some(start) = self.checking.take() else { return };
        let has_replies = self.flows.is_answered || self.last_reply.is_some_and(|at| at > start);
        (self.checked, self.has_new_reply) = (Some(now), has_replies);
        self.target = checked.answered.first().copied();
        if self.target.is_some() || has_replies {
            self.proven = checked.answered.into_iter().collect();
        }
        self.mute = targets.iter().filter(|it| !self.proven.contains(it)).copied().collect();
        self.silent_target = self.proven.first().copied().filter(|_| self.target.is_none());
        self.neighbours = match checked.neighbours {
            Neighbours::Silent(_) if has_replies => Neighbours::Unknown,
            Neighbours::Silent(asked) => {
                self.known.clone_from(&asked);
                Neighbours::Silent(asked)
            }
            Neighbours::Machine(address) => {
                self.known = vec![address];
                Neighbours::Machine(address)
            }
            other => other,
        };
        if self.explains_silence() {
            (self.last_unanswered, self.is_on_trial) = (None, false);
            self.awaited_since = self.awaited_since.map(|_| now);
        }
    }

    /// Returns whether the last check decides the health, so that unanswered flows do not count.
    fn explains_silence(&self) -> bool {
        let has_answered =
            self.target.is_some() || matches!(self.neighbours, Neighbours::Machine(_));
        // Checks come from the host itself, and do not pass the rules for forwarded packets.
        has_answered && !self.flows.is_filtered
            || self.silent_target.is_some()
            || matches!(self.neighbours, Neighbours::Silent(_))
    }

    fn note_unanswered(&mut self, now: Time) {
        let is_late = self.awaited_since.is_some_and(|since| since + UNANSWERED_TIME <= now);
        let is_general = self.owing.and(self.flows.awaited) == Destinations::Several
            || self.is_one_machine
            || self.flows.is_filtered
            || self.is_on_trial;
        if is_late && is_general && !self.explains_silence() {
            (self.last_unanswered, self.is_on_trial) = (Some(now), true);
        }
    }

    /// Judges the evidence. Returns whether a check must begin now.
    pub(super) fn update(&mut self, now: Time) -> bool {
        self.checking.take_if(|start| *start + CHECK_DEADLINE <= now);
        self.note_unanswered(now);
        let untested_until = self.last_unanswered.map(|last| last + self.hold(UNTESTED_TIME, 1));
        self.last_unanswered.take_if(|_| untested_until.is_some_and(|end| end <= now));
        self.judge(now);
        let check = self.next_check(now);
        let must_check = check.is_some_and(|at| at <= now);
        self.checking = self.checking.or(must_check.then_some(now));
        let times = [
            check,
            self.checking.map(|start| start + CHECK_DEADLINE),
            self.awaited_since.map(|since| since + UNANSWERED_TIME),
            self.last_unanswered.map(|last| last + CONFIRMED_TIME),
            untested_until,
            self.last_asked
                .map(|last| last + WANTED_TIME)
                .filter(|_| self.evidence == Evidence::Silent),
            self.flapping_until(),
        ];
        self.due = times.into_iter().flatten().filter(|at| *at > now).min();
        must_check
    }

    /// Returns a time that doubles with each failure after the first ones.
    fn hold(&self, first: Duration, free: u32) -> Duration {
        first * 2_u32.pow(self.failures.saturating_sub(free).min(MAX_DOUBLINGS))
    }

    fn flapping_until(&self) -> Option<Time> {
        self.recovered.filter(|_| self.failures > 1).map(|at| at + self.hold(FLAPPING_TIME, 2))
    }

    fn failure(&self, now: Time) -> Option<Evidence> {
        let is_wanted =
            self.flows.is_asked || self.last_asked.is_some_and(|at| now < at + WANTED_TIME);
        Some(match (self.silent_target, &self.neighbours) {
            _ if !self.has_route => Evidence::NoRoute,
            _ if self.flows.is_blocked => Evidence::Blocked,
            _ if self.target.is_some() && !self.flows.is_filtered => return None,
            (Some(target), _) => Evidence::TargetSilent(target.address),
            (None, Neighbours::Silent(_)) if self.target.is_none() => {
                if is_wanted {
                    Evidence::Silent
                } else {
                    Evidence::Idle
                }
            }
            _ if now < self.last_unanswered? + CONFIRMED_TIME => Evidence::Unanswered,
            _ => return None,
        })
    }

    fn judge(&mut self, now: Time) {
        let (before, failure) = (self.evidence, self.failure(now));
        match (before.health(), failure) {
            (Health::Failing, Some(_)) | (Health::Good | Health::Doubtful, None) => {}
            (Health::Failing, None) => self.recovered = Some(now),
            // A network that is missing from the start has not failed.
            (Health::Good, Some(_)) if self.good_since.is_none() => {}
            (_, Some(_)) => {
                let is_stable = self.good_since.take().is_some_and(|at| at + STABLE_TIME <= now);
                self.failures = if is_stable { 1 } else { self.failures.saturating_add(1) };
            }
        }
        // Each change costs every node a record, so the evidence stays the same as long as it is true.
        self.evidence = failure.unwrap_or(match (self.target, &self.neighbours) {
            _ if self.last_unanswered.is_some() => Evidence::Untested,
            _ if self.flapping_until().is_some_and(|end| now < end) => Evidence::Flapping,
            (Some(target), _) => Evidence::Target(target.address),
            (None, Neighbours::Machine(address)) => Evidence::Neighbour(*address),
            _ if self.flows.is_answered || before == Evidence::Replies => Evidence::Replies,
            (None, Neighbours::Router(address)) => Evidence::Neighbour(*address),
            (None, _) => Evidence::None,
        });
        if self.evidence.health() == Health::Good {
            self.good_since.get_or_insert(now);
        }
    }

    fn next_check(&self, now: Time) -> Option<Time> {
        let factor = if self.is_thrifty { THRIFT } else { 1 };
        let after = |pause| self.checked.map_or(now, |at| at + pause);
        let has_failed =
            self.silent_target.is_some() || matches!(self.neighbours, Neighbours::Silent(_));
        // Other gateways need a machine that they can ask.
        let lacks_witness =
            self.has_new_reply && self.target.is_none() && self.neighbours == Neighbours::Unknown;
        // If neither a target nor a flow has ever had an answer, the network may have been down from the start.
        let is_unseen =
            !self.mute.is_empty() && self.proven.is_empty() && self.last_reply.is_none();
        let is_urgent =
            has_failed || lacks_witness || is_unseen || self.evidence == Evidence::Flapping;
        let regular = after(factor * if is_urgent { FAILED_PAUSE } else { IDLE_PAUSE });
        // A one-way stream never gets replies.
        let pause =
            if self.awaited_since.is_some() { SUSPECT_PAUSE } else { factor * SUSPECT_PAUSE };
        let suspect = self.asked_since.map(|since| (since + SUSPECT_TIME).max(after(pause)));
        (self.has_route && self.checking.is_none())
            .then(|| suspect.map_or(regular, |at| at.min(regular)))
    }
}
