//! Random histories on real hosts, judged by the model of `weft-histories`.
//!
//! [`hosts`] builds the world, [`steps`] and [`damage`] act in it, and [`traffic`] keeps [`flows`] and [`queries`] going all the time.
//! [`verdicts`] compares them with the model, [`uplinks`] looks for clear text, and [`services`] stands in for kube-proxy.
//! [`diagnosis`] asks Weft about some of the flows, and [`filter`] about packets that other software drops.
//! [`record`] compares `weft flows` with them.
//! [`bystanders`] compares the [`site`] of one host with a twin without Weft.

mod bystanders;
mod damage;
mod diagnosis;
mod examples;
mod filter;
mod flows;
mod hosts;
mod queries;
mod record;
mod services;
mod site;
mod steps;
mod traffic;
mod uplinks;
mod verdicts;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use weft_histories::world::{HOSTS, Host};
use weft_histories::{Change, FIXED_SEEDS, FIXED_STEPS, Failure, Fault, History, Model, Search};

use crate::harness::{PATIENCE, Promise};
use hosts::Hosts;

type Outcome<T = ()> = Result<T, (Fault, String)>;

/// The end of the log line of an exit whose flows get no replies, in either address family.
const FAILED_TRIAL: &str = r#"/0 evidence="flows get no replies""#;

/// Returns whether histories print their faults and go on, so that frequent faults hide no others.
fn is_survey() -> bool {
    std::env::var_os("WEFT_HISTORY_SURVEY").is_some()
}

fn play(history: &History) -> Result<(), Failure> {
    let hosts = Hosts::new(history.mesh);
    hosts.found().map_err(|(fault, detail)| Failure { steps: 0, fault, detail })?;
    let mut first = None;
    for (steps, change) in (1..).zip(history.changes()) {
        let start = Instant::now();
        if let Err((fault, detail)) = hosts
            .pass(&change)
            .and_then(|()| hosts.compare_bystanders(&change))
            .and_then(|()| hosts.compare_diagnoses(&change.after, steps))
            .and_then(|()| hosts.compare_record(&change.after, steps))
            .and_then(|()| hosts.expect_no_problems(&change.after))
        {
            let detail = format!("{detail}; see {}", hosts.keep_evidence().display());
            return Err(Failure { steps, fault, detail });
        }
        let step =
            format!("{:010} {steps}: {:.1?} {:?}", history.mesh.salt, start.elapsed(), change.step);
        println!("{step}");
        let mut seen = BTreeSet::new();
        let faults = std::mem::take(&mut hosts.traffic().faults);
        for (fault, detail) in faults.into_iter().filter(|(_, it)| seen.insert(it.clone())) {
            println!("{step}: {fault:?}: {detail}");
            first.get_or_insert(Failure { steps, fault, detail });
        }
    }
    first.map_or(Ok(()), Err)
}

impl Hosts {
    /// Takes a step, and waits until flows and names agree with the model.
    fn pass(&self, change: &Change) -> Outcome {
        change.count_exemptions();
        self.traffic().begin(change);
        self.take_step(change)?;
        self.traffic().open_flows(change);
        self.await_quiet(&change.after)?;
        for host in HOSTS.into_iter().filter(|host| change.after.has_address(*host)) {
            self.watch_host(host)?;
        }
        self.update_services(&change.after);
        self.traffic().open_flows(change);
        self.traffic().expect(change);
        self.await_else(Fault::Blind, || self.check_sniffer())?;
        self.await_agreement(&change.after)?;
        let (full, tried) = (self.hosts_at_limit(), self.exits_tried());
        self.traffic().check_pauses(&change.after, &full, &tried);
        if self.traffic().renew_untracked(change) {
            self.await_agreement(&change.after)?;
        }
        self.await_that(|| Ok(()))
    }

    fn await_agreement(&self, model: &Model) -> Outcome {
        let outcome = self.await_that(|| self.traffic().compare(model, &[]));
        if matches!(outcome, Err((Fault::Unsettled, _))) && self.mesh.low_limit {
            let (full, mut traffic) = (self.hosts_at_limit(), self.traffic());
            traffic.faults.retain(|(fault, _)| *fault != Fault::Unsettled);
            return traffic.compare(model, &full).map_err(|why| (Fault::Unsettled, why));
        }
        outcome
    }

    /// Returns the hosts which report that the mesh's low limit leaves them too few connections.
    fn hosts_at_limit(&self) -> Vec<Host> {
        let warns = |host| {
            let status = self.lab.status(host);
            status.is_ok_and(|status| status["problems"].to_string().contains("connection-limit"))
        };
        HOSTS.into_iter().filter(|host| self.mesh.low_limit && warns(*host)).collect()
    }

    /// Returns the hosts which have logged since the last call that flows through their exit get no replies.
    fn exits_tried(&self) -> Vec<Host> {
        let has_news = |host: &Host| {
            let count = self.lab.log(*host).matches(FAILED_TRIAL).count();
            self.traffic().trials.insert(*host, count).unwrap_or_default() != count
        };
        HOSTS.into_iter().filter(has_news).collect()
    }

    /// Waits for a condition, unless a promise is broken first.
    fn await_that(&self, condition: impl Fn() -> Result<(), String>) -> Outcome {
        self.await_else(Fault::Unsettled, condition)
    }

    /// Does the same, and reports this fault if the condition does not come true.
    fn await_else(&self, fault: Fault, condition: impl Fn() -> Result<(), String>) -> Outcome {
        // A metered node notices a failure late.
        let deadline = Instant::now() + if is_survey() { PATIENCE / 10 } else { 2 * PATIENCE };
        loop {
            let (result, is_late) = (condition(), Instant::now() > deadline);
            if let Some(why) = result.as_ref().err().filter(|_| is_late) {
                self.traffic().faults.push((fault, why.clone()));
            }
            if let Some(first) = self.traffic().faults.first().filter(|_| !is_survey()) {
                return Err(first.clone());
            }
            if result.is_ok() || is_late {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

fn search(search: Search) {
    let faults: Vec<_> = search.run(play).into_iter().map(|failure| failure.fault).collect();
    Promise::History.check(|| assert_eq!(faults, []));
}

/// The number of fixed histories that run at once. On two slow cores, the traffic of more leaves no time for their steps.
const AT_ONCE: usize = 3;

fn play_fixed(seeds: &[u64]) {
    search(Search { seeds: seeds.into(), steps: FIXED_STEPS, jobs: AT_ONCE, shortening: 120 });
}

#[test]
fn fixed_histories_hold() {
    play_fixed(&FIXED_SEEDS[..AT_ONCE]);
}

#[test]
fn other_fixed_histories_hold() {
    play_fixed(&FIXED_SEEDS[AT_ONCE..]);
}

#[test]
#[ignore = "run by scripts/test --long"]
fn new_histories_hold_on_real_hosts() {
    search(Search { seeds: Search::new_seeds(30), steps: 100, jobs: 5, shortening: 600 });
}
