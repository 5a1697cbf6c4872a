//! Reports this node's readiness and the codes of its problems to the mesh and to Kubernetes, when they change.
//!
//! Each report reaches all nodes. So a finding must last before it is reported, and one that keeps returning stays in
//! the report during its pauses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_api::nodes::{NodeHealth, NodeState, NodeStatus};
use weft_api::problem::{Problem, Severity};
use weft_gossip::{Condition, Time};

use crate::Engine;
use crate::mesh::RttLookup;

/// The interval at which the problems are read.
const INTERVAL: Duration = Duration::from_secs(2);

/// The time for which a finding must last. A start, or a repair of the rules, takes less.
const LASTING: Duration = Duration::from_secs(4);

/// The time for which a finding outlasts its cause, for each time that it has returned, and the maximum.
const HOLD: Duration = Duration::from_secs(15);
const MAX_HOLD: Duration = Duration::from_secs(60);

/// The absence after which a finding counts as new.
const MEMORY: Duration = Duration::from_secs(300);

/// The code of the finding that the node is not ready. No problem has it.
pub(crate) const NOT_READY: &str = "not-ready";

/// The recent history of one code.
#[derive(Debug)]
struct Finding {
    /// The problem as it was last seen, and the time.
    problem: Problem,
    seen: Time,
    /// The time since which every reading has had it.
    since: Option<Time>,
    is_reported: bool,
    /// The number of times that it has left the report.
    withdrawals: u32,
}

/// The findings of this node, and its last report.
#[derive(Debug, Default)]
pub(crate) struct Health {
    due: Time,
    findings: BTreeMap<String, Finding>,
    published: Option<Condition>,
}

impl Health {
    /// Handles a reading. Returns the first problem of each code that must be reported.
    fn update(&mut self, problems: Vec<Problem>, now: Time) -> Vec<Problem> {
        let present: BTreeSet<_> = problems.iter().map(|problem| problem.code.clone()).collect();
        for problem in problems.into_iter().rev() {
            let known = self.findings.get(&problem.code);
            let finding = Finding {
                seen: now,
                since: known.and_then(|known| known.since).or(Some(now)),
                is_reported: known.is_some_and(|known| known.is_reported),
                withdrawals: known.map_or(0, |known| known.withdrawals),
                problem,
            };
            self.findings.insert(finding.problem.code.clone(), finding);
        }
        self.findings.retain(|code, finding| {
            finding.since.take_if(|_| !present.contains(code));
            let hold = HOLD.saturating_mul(finding.withdrawals).min(MAX_HOLD);
            if let Some(since) = finding.since {
                finding.is_reported |= now.since(since) >= LASTING;
            } else if finding.is_reported && now.since(finding.seen) >= hold {
                finding.is_reported = false;
                finding.withdrawals = finding.withdrawals.saturating_add(1);
            }
            now.since(finding.seen) < MEMORY
        });
        let reported = self.findings.values().filter(|finding| finding.is_reported);
        reported.map(|finding| finding.problem.clone()).collect()
    }

    /// Returns whether a finding is too young to be reported.
    fn is_undecided(&self) -> bool {
        self.findings.values().any(|finding| finding.since.is_some() && !finding.is_reported)
    }
}

impl Engine {
    /// Calls [`Engine::report_health`] if that is due.
    pub(crate) fn check_health(&mut self, now: Time) {
        if self.health.due <= now {
            self.report_health(now);
        }
    }

    /// Reads this node's health, and reports it if it has changed.
    pub fn report_health(&mut self, now: Time) {
        let mut problems = self.problems(now);
        problems.extend(self.why_not_ready(now).map(|why| Problem {
            code: NOT_READY.to_owned(),
            severity: Severity::Fail,
            diagnosis: why.into(),
        }));
        let reported = self.health.update(problems, now);
        // A node that has never been healthy must not say so.
        if self.health.published.is_none() && self.health.is_undecided() {
            return;
        }
        self.health.due = now + INTERVAL;
        let (unready, problems): (Vec<_>, Vec<_>) =
            reported.into_iter().partition(|problem| problem.code == NOT_READY);
        if let Some(kubernetes) = &mut self.kubernetes {
            let is_explained = problems.iter().any(|problem| problem.severity == Severity::Fail);
            let all = problems.iter().chain(unready.iter().filter(|_| !is_explained));
            kubernetes.publish_problems(&Vec::from_iter(all.cloned()), now);
        }
        let codes = problems.into_iter().map(|problem| problem.code).collect();
        let condition = Condition { ready: unready.is_empty(), codes };
        if self.health.published.as_ref() != Some(&condition) {
            self.health.published = Some(condition.clone());
            self.mesh.node.set_condition(condition, now);
        }
    }

    /// Returns the present health of this node, which the report follows with a delay.
    pub(crate) fn own_health(&self, now: Time) -> NodeHealth {
        let codes: BTreeSet<_> =
            self.problems(now).into_iter().map(|problem| problem.code).collect();
        NodeHealth { ready: self.ready(now), problems: codes.into_iter().collect() }
    }

    /// Returns the rows of `weft status nodes`.
    pub fn node_list(&self, rtt: RttLookup<'_>, now: Time) -> Vec<NodeStatus> {
        let mut rows = self.mesh.node_list(rtt, now);
        if let Some(own) = rows.iter_mut().find(|row| row.state == NodeState::Own) {
            own.health = Some(self.own_health(now));
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use weft_api::problem::Code;

    use super::*;

    /// Returns the seconds of an hour at which the report changes.
    fn changes(has_problem: impl Fn(u64) -> bool) -> Vec<u64> {
        let (mut health, mut before) = (Health::default(), Vec::new());
        let is_change = |second: &u64| {
            let problems = Code::Clock.each(has_problem(*second).then_some("late")).collect();
            let report = health.update(problems, Time::START + Duration::from_secs(*second));
            std::mem::replace(&mut before, report.clone()) != report
        };
        (0..3600).filter(is_change).collect()
    }

    #[test]
    fn only_lasting_findings_are_reported() {
        assert_eq!(changes(|second| second < 3 || (100..200).contains(&second)), [104, 200]);
        assert_eq!(changes(|second| second % 2000 < 10), [4, 10, 2004, 2010]);
    }

    #[test]
    fn flapping_finding_stays_in_the_report_until_it_ends() {
        assert_eq!(changes(|second| second < 3000 && second % 20 < 10), [4, 10, 24, 3004]);
        for period in 2..200 {
            let count = changes(|second| second % period < 5).len();
            assert!(count <= 2 * 60, "{count} reports with a period of {period} s");
        }
    }
}
