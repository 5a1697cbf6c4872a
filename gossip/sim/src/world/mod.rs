//! The simulated world, and the main loop that plays a history.

mod captured;
mod disk;
mod end;
mod forgery;
mod leave;
mod net;
mod pods;
mod releases;
mod removal;
mod rings;
mod steps;
mod time;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    hash::{DefaultHasher, Hash, Hasher},
    net::IpAddr,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use weft_crypto::PeerName;
use weft_gossip::{Endpoint, Event, Level, Time, ipam::RingRoute};

use self::captured::Captured;
use crate::{
    Failure, Options, Report,
    check::{self, HistoryFacts},
    host::SimulatedHost,
    setting::Setting,
};

/// The number of past events that a failure shows.
const TRACE: usize = 60;

/// A scheduled event.
#[derive(Debug)]
enum ScheduledEvent {
    Deliver { from: usize, to: usize, generation: u64, bytes: Vec<u8> },
    DiskWrite { host: usize, incarnation: u64, token: u64 },
    Dialled { host: usize, incarnation: u64, endpoint: Endpoint },
    Noticed { host: usize, peer: usize, generation: u64 },
    Start { host: usize },
}

pub(crate) struct World {
    options: Options,
    setting: Setting,
    rng: ChaCha8Rng,
    now: Time,
    hosts: Vec<SimulatedHost>,
    queue: BTreeMap<(Time, u64), ScheduledEvent>,
    sequence: u64,
    generation: u64,
    /// The links that at least one end considers open: the generation by the pair of hosts.
    links: BTreeMap<(usize, usize), u64>,
    /// The arrival time of the last message in each direction, which keeps the messages in order.
    arrival: BTreeMap<(usize, usize), Time>,
    /// The time at which each running daemon is due to be called.
    timeouts: Vec<Option<Time>>,
    /// The side of the partition on which each host is. Without a partition, all are on one side.
    side: Vec<u8>,
    pods: u64,
    faults_stopped: bool,
    faults_stopped_at: Time,
    report: Report,
    trace: VecDeque<String>,
    /// The hosts whose allocations, ranges or routes may have changed since the last check. Every such change causes a
    /// write to disk or an event.
    changed: BTreeSet<usize>,
    /// The addresses that were in use in two rings at once.
    clashed: BTreeSet<IpAddr>,
    /// The ranges that the captured host ever owned.
    tainted: BTreeSet<(u128, u128)>,
    /// The identities whose disk is gone.
    lost_identities: BTreeSet<PeerName>,
    /// The captured host, until it is expelled.
    captured: Option<Captured>,
    /// The short names of the captured host and its accomplices.
    attackers: Vec<String>,
    /// The highest feature level with which each identity has run.
    highest_levels: BTreeMap<PeerName, Level>,
    digest: DefaultHasher,
}

impl World {
    pub(crate) fn new(options: Options) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(options.seed);
        let setting = Setting::new(&options, &mut rng);
        let mut hosts: Vec<SimulatedHost> = (0..setting.nodes)
            .map(|index| SimulatedHost::new(index, options.seed, setting.ranges.clone()))
            .collect();
        let names: Vec<PeerName> = hosts.iter().map(SimulatedHost::name).collect();
        for (index, host) in hosts.iter_mut().enumerate() {
            host.init = setting.init(index, &names);
            host.targets = setting.targets(index);
        }
        let captured = setting.captured.then(|| Captured::new(setting.nodes - 1, options.seed));
        if let Some(host) = hosts.last_mut() {
            host.captured = setting.captured;
        }
        let attackers = captured.iter().flat_map(|captured| captured.names(&names)).collect();
        let mut world = Self {
            captured,
            attackers,
            side: (0..setting.nodes).map(|index| setting.side(index)).collect(),
            timeouts: vec![None; setting.nodes],
            report: Report { setting: setting.to_string(), ..Report::default() },
            options,
            setting,
            rng,
            now: Time::START,
            hosts,
            queue: BTreeMap::new(),
            sequence: 0,
            generation: 0,
            links: BTreeMap::new(),
            arrival: BTreeMap::new(),
            pods: 0,
            faults_stopped: false,
            faults_stopped_at: Time::START,
            trace: VecDeque::new(),
            changed: BTreeSet::new(),
            clashed: BTreeSet::new(),
            tainted: BTreeSet::new(),
            lost_identities: BTreeSet::new(),
            highest_levels: BTreeMap::new(),
            digest: DefaultHasher::new(),
        };
        world.install_releases();
        for host in 0..world.hosts.len() {
            let delay = world.millis(1000);
            world.after(delay, ScheduledEvent::Start { host });
        }
        world
    }

    /// Plays the history to its end.
    pub(crate) fn run(mut self) -> Result<Report, Box<Failure>> {
        // A panic in a node is a failure of this seed like any other.
        let played = catch_unwind(AssertUnwindSafe(|| self.play()));
        let result = played.unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            Err(format!("panic: {}", text.unwrap_or("without a text")))
        });
        match result {
            Ok(()) => {
                self.report.trace = self.digest.finish();
                Ok(self.report)
            }
            Err(reason) => Err(Box::new(Failure {
                options: self.options,
                setting: self.report.setting,
                at: self.now.since_start().as_secs_f64(),
                reason,
                trace: self.trace.into(),
            })),
        }
    }

    fn play(&mut self) -> Result<(), String> {
        for _ in 0..self.setting.steps {
            self.stop_left_hosts();
            for host in self.step() {
                self.drain(host)?;
            }
            self.change_release()?;
            self.attack()?;
            self.check()?;
            let pause = self.millis(400);
            self.pass(self.now + pause)?;
        }
        self.stop_faults();
        self.end_well()
    }

    /// Checks all invariants, unless no host has changed.
    fn check(&mut self) -> Result<(), String> {
        let changed = std::mem::take(&mut self.changed);
        if changed.is_empty() {
            return Ok(());
        }
        self.report.checks += 1;
        let captured =
            self.hosts.iter().find(|host| host.captured).and_then(SimulatedHost::holdings);
        let owned = captured.into_iter().flat_map(|holdings| &holdings.owned);
        self.tainted.extend(owned.map(|it| (check::number(it.start), check::number(it.end))));
        // What arrives at the captured host may move on at once.
        if let Some(name) = self.hosts.iter().find(|host| host.captured).map(SimulatedHost::name) {
            for daemon in self.hosts.iter().filter_map(|host| host.daemon.as_ref()) {
                let grants = daemon.node.ipam().grants_to(name);
                self.tainted.extend(grants.map(|range| (range.start, range.end)));
            }
        }
        if self.report.removals > 0 {
            self.taint_unheard_grants();
        }
        let facts = HistoryFacts {
            removed: self.report.removals > 0,
            has_two_rings: self.setting.has_two_rings(),
            captured: self.setting.captured,
            tainted: &self.tainted,
            clashed: &mut self.clashed,
        };
        check::all(&mut self.hosts, &changed, facts)
    }

    /// Taints the ranges of nodes that joined the ring unheard by the heir of a removal, which can take them back (see V3
    /// in `docs/dev/ipam.md`).
    fn taint_unheard_grants(&mut self) {
        for daemon in self.hosts.iter().filter_map(|host| host.daemon.as_ref()) {
            let ipam = daemon.node.ipam();
            if !ipam.removals().iter().any(|removal| removal.by == daemon.node.name()) {
                continue;
            }
            let known: BTreeSet<PeerName> = ipam.participants().collect();
            let unheard = self.hosts.iter().filter(|host| !known.contains(&host.name()));
            let ranges =
                unheard.filter_map(SimulatedHost::holdings).flat_map(|holdings| &holdings.owned);
            let ends = |range: &RingRoute| (check::number(range.start), check::number(range.end));
            self.tainted.extend(ranges.map(ends));
        }
    }

    /// Processes the outputs of a daemon in the order that its contract requires.
    fn drain(&mut self, host: usize) -> Result<(), String> {
        loop {
            let Some(machine) = self.hosts.get_mut(host) else { return Ok(()) };
            let incarnation = machine.incarnation;
            let Some(daemon) = machine.daemon.as_mut() else { return Ok(()) };
            let time = daemon.time(self.now);
            if let Some(persist) = daemon.node.poll_persist() {
                self.changed.insert(host);
                self.write(host, persist);
            } else if let Some(transmit) = daemon.node.poll_transmit() {
                self.transmit(host, transmit);
            } else if let Some(event) = daemon.node.poll_event() {
                self.changed.insert(host);
                self.act(host, event)?;
            } else if let Some(endpoint) = daemon.connector.poll_dial(time) {
                let delay = self.millis(2 * self.setting.fault_rates.latency_ms);
                self.after(delay, ScheduledEvent::Dialled { host, incarnation, endpoint });
            } else {
                let timeout = daemon.timeout();
                // The records determine with whom the host has exchanged its state.
                let records = daemon.node.fingerprints();
                if machine.state.as_ref().is_none_or(|state| state.records != records) {
                    self.changed.insert(host);
                }
                if self.changed.contains(&host) && !machine.captured {
                    daemon.node.check_invariants();
                }
                if let Some(slot) = self.timeouts.get_mut(host) {
                    *slot = timeout;
                }
                return Ok(());
            }
        }
    }

    fn act(&mut self, host: usize, event: Event) -> Result<(), String> {
        let Some(machine) = self.hosts.get_mut(host) else { return Ok(()) };
        let Some(daemon) = machine.daemon.as_mut() else { return Ok(()) };
        match event {
            Event::LinksChanged => machine.update_candidates(self.now),
            Event::MemberChanged(_) => {}
            Event::RoutesChanged
            | Event::GroupsChanged
            | Event::HostsChanged
            | Event::UplinksChanged
            | Event::NetworksChanged
            | Event::ObjectsChanged
            | Event::ObjectsWritten(_)
            | Event::PodsChanged => {}
            Event::LevelChanged => return self.handle_level_changed(host),
            Event::TrustChanged => self.handle_trust_changed(host),
            Event::AddressesRevoked { key, addresses } => {
                let clash = addresses.iter().any(|net| self.clashed.contains(&net.addr()));
                let is_tainted = addresses
                    .iter()
                    .any(|net| check::contains(&self.tainted, check::number(net.addr())));
                let expected = if self.setting.captured {
                    machine.captured || is_tainted
                } else {
                    self.report.removals > 0 || clash
                };
                if !expected {
                    return Err(format!(
                        "h{host} revokes {addresses:?} of {key}, although no node was removed and no other Pod had them"
                    ));
                }
                machine.pods.remove(&key);
                self.report.revoked += 1;
                self.note(|| format!("h{host}: {key} loses {addresses:?}"));
            }
            Event::Warning(text)
                if self.setting.has_two_rings() && text.contains("that this node moved to") =>
            {
                self.note(|| format!("h{host} warns: {text}"));
            }
            Event::Warning(text)
                if machine.captured || self.attackers.iter().any(|it| text.contains(it)) =>
            {
                self.note(|| format!("h{host} warns: {text}"));
            }
            Event::Warning(text) => return Err(format!("h{host} warns: {text}")),
            Event::Allocated { id, result } => {
                let Some((key, request)) = daemon.waiting.remove(&id) else {
                    return Err(format!("h{host}: result of an unknown request"));
                };
                match &result {
                    Ok(nets) => {
                        self.report.allocated += 1;
                        if !pods::answers(&request, machine.ranges.len(), nets) {
                            return Err(format!("h{host}: {key} asked {request:?}, has {nets:?}"));
                        }
                        let addresses = nets.iter().map(|net| net.addr()).collect();
                        machine.pods.insert(key.clone(), addresses);
                    }
                    Err(_) => self.report.refused += 1,
                }
                self.note(|| format!("h{host}: {key} has {result:?}"));
            }
        }
        Ok(())
    }

    fn name(&self, host: usize) -> Option<PeerName> {
        self.hosts.get(host).map(SimulatedHost::name)
    }

    fn index_of(&self, name: PeerName) -> Option<usize> {
        self.hosts.iter().position(|host| host.name() == name)
    }

    fn after(&mut self, delay: Duration, event: ScheduledEvent) {
        self.at(self.now + delay, event);
    }

    fn at(&mut self, at: Time, event: ScheduledEvent) {
        self.sequence += 1;
        self.queue.insert((at, self.sequence), event);
    }

    fn millis(&mut self, bound: u64) -> Duration {
        Duration::from_micros(self.rng.next_u64() % (bound * 1000).max(1))
    }

    fn pick(&mut self, bound: usize) -> usize {
        let bound = u64::try_from(bound).unwrap_or(1).max(1);
        usize::try_from(self.rng.next_u64() % bound).unwrap_or(0)
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.rng.next_u64().is_multiple_of(count)
    }

    fn chance(&mut self, per_mille: u64) -> bool {
        !self.faults_stopped && self.rng.next_u64() % 1000 < per_mille
    }

    fn note(&mut self, text: impl FnOnce() -> String) {
        let line = format!("{:9.3} {}", self.now.since_start().as_secs_f64(), text());
        if self.options.verbose {
            println!("{line}");
        }
        line.hash(&mut self.digest);
        if self.trace.len() == TRACE {
            self.trace.pop_front();
        }
        self.trace.push_back(line);
    }
}

/// Returns the key of a link: its two hosts in order.
fn ends(a: usize, b: usize) -> (usize, usize) {
    (a.min(b), a.max(b))
}
