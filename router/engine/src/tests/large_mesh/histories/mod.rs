//! The random histories of `weft-histories`, in virtual time.
//!
//! | module | content |
//! |---|---|
//! | `steps` | calls the engines |
//! | `packet`, `journey` | the first packet of a flow; its way from host to host |
//! | `rules`, `names` | run the product's table of policies, and its DNS answers |
//! | `kernel` | imitates the bridge, routes and translations |
//! | `verdicts`, `promises`, `pauses`, `explanations` | compare with the model |
//!
//! The rest of the kernel's part is left to the lab: there are no kernel paths or bystanders, and the only damage is a flush of the rules while no daemon
//! runs. In a locked mesh, only the edge has limited rights. If Pods have both address families, the underlay has IPv4, IPv6, or
//! both with an edge that lacks IPv6. Of the bystanders, only a default route for IPv6 remains, which leads to no node.

mod explanations;
mod journey;
mod kernel;
mod names;
mod packet;
mod pauses;
mod promises;
mod rare;
mod rules;
mod steps;
mod times;
mod verdicts;

use std::net::IpAddr;

use weft_api::problem::Code;
use weft_histories::world::{EDGE, HOSTS, Host, LOW_LIMIT};
use weft_histories::{Change, Exemption, Failure, Fault, History, Model, Pod, PodId, Search, Step};

use super::shell::{Kernel, Published, Shell};
use super::*;

/// The time in which a step must have settled. A metered node notices a failure late.
const SETTLING: Duration = Duration::from_secs(90);

/// Seeds whose histories contain something rare.
const RARE_SEEDS: [u64; 16] = [
    // A late probe arrives in a stream that was given up.
    6458,
    // The route around a lossy link needs two relays.
    640_790_375_083,
    // Neighbours take all connections of a node, so it refuses one that its Pods need.
    640_790_376_202,
    // Two URLs of a listener answer at once.
    640_790_380_044,
    // After a partition, the only listener restarts twice.
    640_790_384_448,
    // A metered node gets later records of an origin before one that it was offered.
    640_790_391_276,
    // The preferred gateway is not exposed, has lost its LAN, and knows no machine to ask.
    931_231_186_725,
    // A crash loses a new policy, and a flush its rules.
    341_679_846_694,
    // The link to a crashed node takes the last place that the limit allows.
    341_679_848_287,
    // A node lacks a record, and all neighbours have lower watermarks.
    341_679_848_731,
    // A new gateway has no connection left for a host that has used the other one.
    771_204_000_463,
    // After a power cut, the two ends of a link keep different connections.
    300_740_519_923,
    // The hub stops before a new host behind NAT has reached any other node.
    724_187_357_318,
    // A relay leaves the lossy link to its last neighbour, for a route that begins with a session.
    41_588_026_690,
    // A lossy link counts as failed for a moment, while it is compared with a relay.
    369_420_254_243,
    // A full node closes a link that began on a stream, and needs it again at once.
    933_361_262_230,
];

type Outcome<T = ()> = Result<T, (Fault, String)>;

struct Simulation {
    mesh: LargeMesh,
    /// The number of the identity on each host.
    identities: BTreeMap<Host, u16>,
    /// The addresses of all Pods, including those that have ended. IPv4 comes first.
    addresses: BTreeMap<PodId, Vec<IpAddr>>,
    /// The Pods that run.
    pods: BTreeMap<PodId, Pod>,
    /// The LAN of each host whose cable is plugged in.
    lans: BTreeMap<Host, u8>,
    pauses: Option<pauses::Pauses>,
}

/// Plays a history, and returns the mesh as it is afterwards.
fn simulate(history: &History) -> Result<Simulation, Failure> {
    let mut history = history.clone();
    history.mesh.services = false;
    let [low, high, ..] = history.mesh.salt.to_le_bytes();
    let mesh = LargeMesh::seeded(CONN_LIMIT, u16::from_le_bytes([low, high]));
    let mut simulation = Simulation {
        mesh,
        identities: BTreeMap::new(),
        addresses: BTreeMap::new(),
        pods: BTreeMap::new(),
        lans: BTreeMap::new(),
        pauses: None,
    };
    simulation.found(&Model::new(history.mesh)).map_err(|(fault, detail)| Failure {
        steps: 0,
        fault,
        detail,
    })?;
    let is_simulated = |(_, change): &(_, Change)| {
        !matches!(change.step, Step::Software(..) | Step::Filter(_) | Step::Forget(_))
    };
    (1..).zip(history.changes()).filter(is_simulated).try_for_each(|(steps, change)| {
        simulation.pass(&change).map_err(|(fault, detail)| Failure { steps, fault, detail })
    })?;
    Ok(simulation)
}

fn play(history: &History) -> Result<(), Failure> {
    let steps = history.changes().count();
    let witnesses = simulate(history)?.check_witnesses();
    witnesses.map_err(|detail| Failure { steps, fault: Fault::Unsettled, detail })
}

impl Simulation {
    fn node(&mut self, host: Host) -> &mut SimulatedNode {
        &mut self.mesh.hosts[host - 1]
    }

    fn shell(&self, host: Host) -> &Shell {
        self.mesh.hosts[host - 1].shell.as_ref().unwrap()
    }

    fn pass(&mut self, change: &Change) -> Outcome {
        tracing::info!(step = ?change.step, at = ?self.mesh.now.since_start());
        self.mesh.hosts.iter_mut().flat_map(|it| &mut it.shell).for_each(|shell| shell.log.clear());
        let promises = self.promises(change);
        change.count_exemptions();
        self.watch_pauses(change);
        self.take_step(change)?;
        let settled = self.await_that(|it| {
            it.check_quiet(&change.after).and_then(|()| it.compare(&change.after, &[]))
        });
        let full = self.hosts_at_limit(&change.after);
        if settled.is_err() && !full.is_empty() {
            let rest =
                self.check_quiet(&change.after).and_then(|()| self.compare(&change.after, &full));
            rest.map_err(|why| (Fault::Unsettled, why))?;
        } else {
            settled?;
        }
        self.compare_explanations(&change.after).map_err(|why| (Fault::Diagnosis, why))?;
        self.check_pauses(&full)?;
        self.check_promises(change, &promises)?;
        if self.mesh.compare_health().is_err() {
            self.await_that(|simulation| simulation.mesh.compare_health())?;
        }
        for host in HOSTS.into_iter().filter(|host| change.after.is_running(*host)) {
            // A timer that is due would change the state by itself.
            while self.mesh.hosts[host - 1]
                .engine
                .poll_timeout()
                .is_some_and(|due| due <= self.mesh.now)
                || self.shell(host).due.is_some()
            {
                self.run(50);
            }
            let now = self.mesh.command(host - 1, |_, now| now);
            let SimulatedNode { engine, shell, .. } = self.node(host);
            shell
                .as_ref()
                .unwrap()
                .compare(engine, now)
                .map_err(|why| (Fault::Stale, format!("h{host}: {why}")))?;
        }
        Ok(())
    }

    /// Returns the hosts which report that the mesh's low limit leaves them too few connections.
    fn hosts_at_limit(&self, model: &Model) -> Vec<Host> {
        let warns = |host: Host| {
            let problems = self.mesh.hosts[host - 1].engine.problems(self.mesh.now);
            problems.iter().any(|it| it.is(Code::ConnectionLimit))
        };
        HOSTS
            .into_iter()
            .filter(|host| model.mesh.low_limit && model.is_running(*host) && warns(*host))
            .collect()
    }

    /// Checks that each gateway which has seen replies from a working LAN soon names a machine there, which the other gateways can ask.
    fn check_witnesses(&mut self) -> Result<(), String> {
        self.run(10_000);
        let running = (1..).zip(&self.mesh.hosts).filter(|(_, it)| it.is_alive);
        for (host, SimulatedNode { engine, outside, .. }) in running {
            let node = &engine.mesh.node;
            let watched = engine.networks.state().watched.iter().map(|it| it.network);
            for network in watched.filter(|it| it.prefix_len() > 0 && !outside.dead.contains(it)) {
                if node.reach(node.name(), network).evidence == weft_gossip::Evidence::Replies {
                    return Err(format!("h{host} knows no machine in {network}"));
                }
            }
        }
        Ok(())
    }

    fn run(&mut self, millis: u64) {
        self.mesh.run_until(self.mesh.now + Duration::from_millis(millis));
        self.sample_pauses();
    }

    fn await_that(
        &mut self,
        mut condition: impl FnMut(&mut Self) -> Result<(), String>,
    ) -> Outcome {
        let start = self.mesh.now;
        loop {
            let waited = self.mesh.now.since(start);
            self.run(if waited.as_secs() < 1 { 200 } else { 1000 });
            match condition(self) {
                Err(_) if waited < SETTLING => {}
                result => {
                    return result.map_err(|why| {
                        (Fault::Unsettled, format!("{why}\n{}", self.mesh.describe()))
                    });
                }
            }
        }
    }

    /// Does what `weft wait` does.
    fn check_quiet(&mut self, model: &Model) -> Result<(), String> {
        let mut digests = BTreeSet::new();
        for (host, SimulatedNode { engine, shell, .. }) in
            (1..).zip(&mut self.mesh.hosts).filter(|(_, it)| it.is_alive)
        {
            if shell.as_ref().is_some_and(|it| it.due.is_some())
                || engine.mesh.node.holds_changes()
                || engine.why_unproven(self.mesh.now).is_some()
            {
                return Err(format!("h{host} is busy: {:?}", engine.why_unproven(self.mesh.now)));
            }
            if host > EDGE || model.is_present(host) {
                digests.insert(engine.mesh.node.state_hash());
            }
        }
        (digests.len() == 1).then_some(()).ok_or_else(|| "the records differ".to_owned())
    }
}

fn assert_hold(seeds: impl IntoIterator<Item = u64>) {
    if std::env::var_os("RUST_LOG").is_some() {
        // Another test may have been first.
        let _ = tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .without_time()
            .try_init();
    }
    let seeds = seeds.into_iter().collect();
    assert_eq!(Search { seeds, steps: 30, jobs: 1, shortening: 30 }.run(play).len(), 0);
}

#[test]
fn fixed_histories_hold() {
    assert_hold(0..15);
}

#[test]
fn seeds_from_15_hold() {
    assert_hold(15..30);
}

#[test]
fn rare_seeds_hold() {
    assert_hold(RARE_SEEDS);
}

#[test]
#[ignore = "run by scripts/test --long"]
fn seeds_from_30_hold() {
    assert_hold(30..100);
}

/// The step `seeds` of `scripts/test` plays many more, in an optimised build.
#[test]
#[ignore = "run by scripts/test --long"]
fn new_histories_hold_in_virtual_time() {
    let search = Search { seeds: Search::new_seeds(200), steps: 30, jobs: 2, shortening: 30 };
    assert_eq!(search.run(play).len(), 0);
}
