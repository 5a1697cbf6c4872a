//! Random histories on real hosts, judged by the model of `weft-histories`.
//!
//! [`hosts`] builds the world, [`steps`] and [`damage`] act in it, and [`traffic`] keeps [`flows`] and [`queries`] going all the time.
//! [`diagnosis`] asks Weft about some of the flows, and [`filter`] about packets that other software drops.
//! [`bystanders`] compares the [`site`] of one host with a twin without Weft.

mod bystanders;
mod damage;
mod diagnosis;
mod filter;
mod flows;
mod hosts;
mod queries;
mod site;
mod steps;
mod traffic;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use weft_histories::world::{EDGE, HOSTS, Host};
use weft_histories::{
    Change, Exit, FIXED_SEEDS, FIXED_STEPS, Failure, Fault, History, Mesh, Mode, Namespace, Pod,
    Search, Step,
};

use crate::harness::{PATIENCE, Promise};
use hosts::Hosts;

type Outcome<T = ()> = Result<T, (Fault, String)>;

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
        self.traffic().begin(change);
        self.take_step(change)?;
        self.traffic().open_flows(change);
        self.await_quiet(&change.after)?;
        for host in HOSTS.into_iter().filter(|host| change.after.has_address(*host)) {
            self.watch_host(host)?;
        }
        self.traffic().open_flows(change);
        self.traffic().expect(change);
        match self.await_that(|| self.traffic().compare(&change.after)) {
            Err((Fault::Unsettled, _)) if self.is_at_limit() => {
                self.traffic().faults.retain(|(fault, _)| *fault != Fault::Unsettled);
                Ok(())
            }
            outcome => outcome,
        }
    }

    /// Returns whether a host reports that the mesh's low limit leaves it too few connections. The model cannot foresee that.
    fn is_at_limit(&self) -> bool {
        let mut all = HOSTS.into_iter().filter_map(|host| self.lab.status(host).ok());
        self.mesh.low_limit && all.any(|it| it["problems"].to_string().contains("connection-limit"))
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
    Promise::Isolation.check(|| assert!(!faults.contains(&Fault::Admitted)));
    Promise::Encryption.check(|| assert!(!faults.contains(&Fault::Readable)));
    assert_eq!(faults, []);
}

#[test]
fn fixed_histories_hold() {
    search(Search { seeds: FIXED_SEEDS.into(), steps: FIXED_STEPS, jobs: 5, shortening: 120 });
}

fn pod(host: Host) -> Pod {
    Pod {
        host,
        namespace: Namespace::Shop,
        app: 0,
        is_web: false,
        has_gateway: true,
        publishes: false,
        is_router: false,
        networks: 0,
    }
}

#[test]
fn stream_between_lans_loses_an_alias_that_ends_while_the_other_lan_is_away() {
    let route = |host, mode| Step::Route(host, Some(mode));
    let steps = vec![
        Step::Join(0, pod(EDGE)),
        Step::Expose(EDGE, true),
        Step::Expose(3, true),
        route(EDGE, Mode::Alias),
        route(3, Mode::Masquerade),
        Step::Route(3, None),
        route(EDGE, Mode::Masquerade),
        route(3, Mode::Masquerade),
    ];
    play(&History { mesh: Mesh::default(), steps }).expect("the history holds");
}

#[test]
fn packets_between_lans_do_not_take_the_uplink_of_a_gateway_that_loses_its_cable() {
    let gateways = [EDGE, 3]
        .into_iter()
        .flat_map(|host| [Step::Expose(host, true), Step::Route(host, Some(Mode::Masquerade))]);
    let steps = [Step::Join(0, pod(EDGE))].into_iter().chain(gateways);
    let steps = steps.chain([Step::Cable(3, false)]).collect();
    let mesh = Mesh { dual_stack: true, ..Mesh::default() };
    let result = play(&History { mesh, steps });
    Promise::Encryption.check(|| {
        assert!(result.as_ref().err().is_none_or(|it| it.fault != Fault::Readable), "{result:?}")
    });
    result.expect("the history holds");
}

#[test]
fn connections_stay_with_another_node_when_their_own_can_serve_them_again() {
    let exit =
        |via: &[Host]| Step::Exit(1, Some(Exit { app: 0, namespace: None, via: via.into() }));
    let gateways = [2, 3].map(|host| Step::Route(host, Some(Mode::Masquerade)));
    let changes = [Step::Cable(2, false), Step::Cable(2, true), exit(&[1]), exit(&[2, 1])];
    let steps = (0..3).map(|id| Step::Attach(id, pod(2))).chain(gateways).chain(changes).collect();
    play(&History { mesh: Mesh::default(), steps }).expect("the history holds");
}

#[test]
#[ignore = "run by scripts/test --long"]
fn new_histories_hold_on_real_hosts() {
    search(Search { seeds: Search::new_seeds(30), steps: 100, jobs: 5, shortening: 600 });
}
