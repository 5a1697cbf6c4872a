//! The hosts of a simulated mesh, and the event queue that replaces their event loops.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

use weft_forwarding::{Arrival, Path, StreamId};
use weft_gossip::{Credentials, RecordPool};

use super::outside::Outside;
use super::shell::Shell;
use super::streams::OpenStream;
use super::transfers::Transfer;
use super::transport::{Connection, Dial, Frame, Probe};
use super::*;

/// The processor time that a node needs for a new record, mostly for its signature.
const RECORD_TIME: Duration = Duration::from_micros(60);

/// The time for which the event loop handles frames before it carries out outputs.
const BATCH_TIME: Duration = Duration::from_millis(20);

/// The longest time that the kernel needs for an order. It exceeds the latency, so gossip can overtake rules.
const KERNEL_TIME: Duration = Duration::from_millis(150);

/// An event at one host.
pub(super) enum Arriving {
    /// The event loop runs.
    Wake,
    /// The dialling end sends the first packet of a handshake.
    Attempt(Box<Dial>),
    /// That packet arrives.
    Call(Box<Dial>),
    Frame(LinkId, Frame),
    Probe(Probe),
    Report(Report),
}

/// A report of the data plane to the event loop.
pub(super) enum Report {
    Probe(PeerName, Arrival, ProbeKind),
    Reply(PeerName, u32),
}

pub(super) struct SimulatedNode {
    pub(super) engine: Engine,
    pub(super) boot_id: u64,
    pub(super) credentials: Credentials,
    pub(super) disk: BTreeMap<Kind, Saved>,
    /// The published state, if the test looks at it. Otherwise the kernel follows at once.
    pub(super) shell: Option<Shell>,
    pub(super) outside: Outside,
    pub(super) is_alive: bool,
    /// The longest time for which an overloaded host does nothing.
    pub(super) stall: Duration,
    pub(super) connections: BTreeMap<LinkId, Connection>,
    /// The inputs that wait for the event loop.
    frames: VecDeque<(LinkId, Frame)>,
    reports: Vec<Report>,
    /// The times at which the event loop can run again, at which it will, and at which it checks the traffic.
    busy_until: Time,
    wake: Option<Time>,
    check_at: Time,
    /// The peers with which Pods of this node talk.
    pub(super) talks_to: BTreeSet<PeerName>,
    /// The transfers of long packets to some of them.
    pub(super) transfers: BTreeMap<PeerName, Transfer>,
    /// The gossip that was sent and received, in bytes.
    pub(super) sent: usize,
    pub(super) received: usize,
    /// The probes and replies that were sent.
    pub(super) probes: usize,
}

/// The events of one period, which is as long as the latency. Hosts cannot influence each other within it. So each can
/// handle all its events while its state is in the processor's cache, which is several times faster.
#[derive(Default)]
struct Period {
    /// The host, the time, and the position in `events`.
    order: BinaryHeap<Reverse<(usize, Time, usize)>>,
    events: Vec<Option<Arriving>>,
}

pub(super) struct LargeMesh {
    pub(super) underlay: Underlay,
    pub(super) hosts: Vec<SimulatedNode>,
    pub(super) names: HashMap<PeerName, usize>,
    /// Whether hosts keep what they write. It takes much memory, and only restarts need it.
    pub(super) has_disks: bool,
    pub(super) now: Time,
    /// The number of dials so far. It also serves as the ID of the link, at both ends.
    pub(super) dials: u64,
    /// The dials that need no further attempt.
    pub(super) answered: BTreeSet<LinkId>,
    pub(super) streams: BTreeMap<StreamId, OpenStream>,
    /// The settings of the nodes that start from now on.
    pub(super) metered: weft_forwarding::Metered,
    pub(super) configure: fn(&mut Settings),
    conn_limit: usize,
    seed: u16,
    pool: RecordPool,
    periods: BTreeMap<u128, Period>,
}

impl LargeMesh {
    /// Creates a mesh without nodes. `WEFT_MESH_SEED` changes their identities and all random numbers.
    pub(super) fn empty(conn_limit: usize) -> Self {
        let seed: u16 = setting("WEFT_MESH_SEED", 0);
        let test = std::thread::current().name().unwrap_or_default().to_owned();
        let given = std::env::vars().filter(|(name, _)| name.starts_with("WEFT_MESH_"));
        let given: String = given.map(|(name, value)| format!("{name}={value} ")).collect();
        println!(
            "to repeat this history of seed {seed}: {given}cargo test -p weft-engine --lib {test}"
        );
        Self::seeded(conn_limit, seed)
    }

    pub(super) fn seeded(conn_limit: usize, seed: u16) -> Self {
        Self {
            underlay: Underlay::new(seed.into()),
            hosts: Vec::new(),
            names: HashMap::new(),
            has_disks: true,
            now: at(0),
            dials: 0,
            streams: BTreeMap::new(),
            answered: BTreeSet::new(),
            metered: weft_forwarding::Metered::Never,
            configure: |_| {},
            conn_limit,
            seed,
            pool: RecordPool::default(),
            periods: BTreeMap::new(),
        }
    }

    /// Creates nodes that all dial the first one, at the same time.
    pub(super) fn new(count: usize, conn_limit: usize) -> Self {
        let mut mesh = Self::empty(conn_limit);
        for _ in 0..count {
            mesh.add(Place::default(), &[0]);
        }
        mesh
    }

    /// Starts another node, and returns its number. The first one founds the ring.
    pub(super) fn add(&mut self, place: Place, targets: &[usize]) -> usize {
        let index = self.hosts.len();
        let targets = targets.iter().map(|target| address(*target).to_string());
        let host = self.boot(index, targets.collect(), BTreeMap::new());
        self.install(index, place, host);
        index
    }

    /// Runs a node on a host, which is either the next one or exists.
    pub(super) fn install(&mut self, index: usize, place: Place, node: SimulatedNode) {
        self.names.insert(node.engine.name(), index);
        if index == self.hosts.len() {
            self.underlay.places.push(place);
            self.underlay.bytes.push(0);
            self.hosts.push(node);
        } else {
            self.hosts[index] = node;
        }
        self.wake(index, self.now);
    }

    /// Starts a node again from its disk.
    pub(super) fn restart(&mut self, index: usize) {
        let targets = self.hosts[index].engine.settings.launch_peers.clone();
        let disk = std::mem::take(&mut self.hosts[index].disk);
        self.hosts[index] = self.boot(index, targets, disk);
        self.wake(index, self.now);
    }

    fn boot(
        &mut self,
        index: usize,
        targets: BTreeSet<String>,
        disk: BTreeMap<Kind, Saved>,
    ) -> SimulatedNode {
        let init = if index == 0 { Init::Founder } else { Init::Auto };
        let number = u16::try_from(index + 1).unwrap().wrapping_add(self.seed.wrapping_mul(1009));
        let engine = engine_of(number, init, restored(&disk), self.now, |settings| {
            settings.nickname = format!("h{index}");
            settings.conn_limit = self.conn_limit;
            settings.launch_peers = targets;
            settings.metered = self.metered.clone();
            (self.configure)(settings);
        });
        self.node(engine, disk)
    }

    pub(super) fn node(
        &mut self,
        mut engine: Engine,
        disk: BTreeMap<Kind, Saved>,
    ) -> SimulatedNode {
        engine.mesh.node.share_records(self.pool.clone());
        SimulatedNode {
            credentials: Credentials::check(engine.name(), &engine.mesh.node.trust().certificates),
            shell: None,
            outside: Outside::default(),
            engine,
            boot_id: boot_id(self.now),
            disk,
            is_alive: true,
            stall: Duration::ZERO,
            connections: BTreeMap::new(),
            frames: VecDeque::new(),
            reports: Vec::new(),
            busy_until: self.now,
            wake: None,
            check_at: self.now + TRAFFIC_INTERVAL.mul_f64(self.underlay.chance()),
            talks_to: BTreeSet::new(),
            transfers: BTreeMap::new(),
            sent: 0,
            received: 0,
            probes: 0,
        }
    }

    /// Calls the engine of a host, as a command would.
    pub(super) fn command<T>(&mut self, at: usize, call: impl FnOnce(&mut Engine, Time) -> T) -> T {
        self.wake(at, self.now);
        call(&mut self.hosts[at].engine, self.now)
    }

    fn period_of(&self, time: Time) -> u128 {
        time.since_start().as_nanos() / self.underlay.latency.as_nanos()
    }

    /// Schedules an event. For another host, the delay must be at least the latency.
    pub(super) fn push(&mut self, to: usize, delay: Duration, event: Arriving) {
        let time = self.now + delay;
        let period = self.periods.entry(self.period_of(time)).or_default();
        period.order.push(Reverse((to, time, period.events.len())));
        period.events.push(Some(event));
    }

    /// Lets the event loop of a host run at this time, or as soon as it can after it.
    fn wake(&mut self, at: usize, time: Time) {
        let host = &mut self.hosts[at];
        let time = time.max(self.now).max(host.busy_until);
        if host.wake.is_none_or(|known| time < known) {
            host.wake = Some(time);
            self.push(at, time.since(self.now), Arriving::Wake);
        }
    }

    pub(super) fn run(&mut self, seconds: u64) {
        self.run_until(self.now + Duration::from_secs(seconds));
    }

    /// Runs until a condition is true, for at most that many seconds. Returns the time that it took.
    #[track_caller]
    pub(super) fn await_that(
        &mut self,
        seconds: u64,
        condition: impl Fn(&Self) -> bool,
    ) -> Duration {
        let start = self.now;
        while !condition(self) {
            let is_late = self.now.since(start) >= Duration::from_secs(seconds);
            assert!(!is_late, "still false after {seconds} s:\n{}", self.describe());
            self.run_until(self.now + self.underlay.latency);
        }
        self.now.since(start)
    }

    pub(super) fn run_until(&mut self, end: Time) {
        let last = self.period_of(end);
        while let Some(mut period) = self.periods.first_entry().filter(|it| *it.key() < last) {
            let Some(Reverse((at, time, position))) = period.get_mut().order.pop() else {
                period.remove();
                continue;
            };
            let event = period.get_mut().events[position].take().unwrap();
            self.now = time;
            if self.hosts[at].is_alive {
                let _span =
                    tracing::info_span!("host", n = at + 1, at = ?time.since_start()).entered();
                self.handle(at, event);
            }
        }
        self.now = end;
    }

    pub(super) fn handle(&mut self, at: usize, event: Arriving) {
        let host = &mut self.hosts[at];
        match event {
            // An earlier time may have been set after this one.
            Arriving::Wake if host.wake != Some(self.now) => {}
            Arriving::Wake => self.run_event_loop(at),
            Arriving::Attempt(dial) => self.attempt(dial),
            Arriving::Call(dial) => self.handle_call(at, &dial),
            Arriving::Probe(probe) => {
                // The data plane of an overloaded host is late too.
                let delay = host.busy_until.since(self.now).min(host.stall);
                self.answer_probe(at, &probe, delay);
            }
            Arriving::Frame(link, frame) => {
                host.frames.push_back((link, frame));
                self.wake(at, self.now);
            }
            Arriving::Report(report) => {
                host.reports.push(report);
                self.wake(at, self.now);
            }
        }
    }

    /// Does what one turn of `daemon::run` does.
    fn run_event_loop(&mut self, at: usize) {
        let now = self.now;
        let SimulatedNode { engine, reports, transfers, .. } = &mut self.hosts[at];
        for report in reports.drain(..) {
            match report {
                Report::Probe(_, _, ProbeKind::Mtu(_) | ProbeKind::Batch(_)) => {}
                Report::Probe(peer, via, kind) => engine.mesh.handle_probe(peer, via, kind, now),
                Report::Reply(peer, token) => {
                    engine.mesh.handle_probe_reply(peer, token, now);
                    if let Some(&Transfer { sent, lost, .. }) = transfers.get(&peer) {
                        engine.mesh.handle_report(peer, sent.into(), lost, now);
                    }
                }
            }
        }
        let merged = |mesh: &Self| mesh.hosts[at].engine.mesh.gossip_stats().records_merged;
        let before = merged(self);
        let work = |mesh: &Self| RECORD_TIME * u32::try_from(merged(mesh) - before).unwrap();
        while work(self) < BATCH_TIME
            && let Some((link, frame)) = self.hosts[at].frames.pop_front()
        {
            self.handle_frame(at, link, frame);
        }
        if self.hosts[at].check_at <= now {
            self.check_traffic(at);
            self.check_connections(at);
        }
        self.report_ended_streams(at);
        self.read_arrivals(at);
        let outputs = self.execute_outputs(at);
        self.close_streams(at, false);
        outputs.into_iter().for_each(|output| self.carry_out(at, output));
        let busy = work(self) + self.hosts[at].stall.mul_f64(self.underlay.chance());
        let host = &mut self.hosts[at];
        if !self.has_disks {
            host.disk.clear();
        }
        (host.wake, host.busy_until) = (None, now + busy);
        let waiting = (!host.frames.is_empty()).then_some(now);
        let due = host
            .engine
            .poll_timeout()
            .into_iter()
            .chain(waiting)
            .chain(host.shell.as_ref().and_then(|it| it.due))
            .fold(host.check_at, Time::min);
        self.wake(at, due);
    }

    /// Does what `Components::execute_outputs` does, and returns the outputs for the network.
    fn execute_outputs(&mut self, at: usize) -> Vec<Output> {
        let (now, host) = (self.now, &mut self.hosts[at]);
        host.shell.iter_mut().for_each(|shell| shell.change_kernel(&mut host.engine, now));
        let drain = |SimulatedNode { engine, disk, shell, .. }: &mut SimulatedNode| {
            drain_except(engine, disk, now, |output| shell.is_some() && Shell::is_order(output))
        };
        let mut outputs = drain(host);
        let has_new_tables = host.engine.take_tables_changed();
        if has_new_tables {
            self.follow_routes(at);
            outputs.extend(drain(&mut self.hosts[at]));
        }
        if let SimulatedNode { engine, shell: Some(shell), .. } = &mut self.hosts[at] {
            let has_new_tables = has_new_tables | engine.take_tables_changed();
            shell.publish(
                engine,
                &mut outputs,
                has_new_tables,
                now + KERNEL_TIME.mul_f64(self.underlay.chance()),
            );
        }
        outputs
    }

    /// Lets data arrive from the peers with which a host talks in both directions, if it takes the path of the host's own packets.
    fn read_arrivals(&mut self, at: usize) {
        let (mut arriving, now) = (Vec::new(), self.now);
        for peer in self.hosts[at].talks_to.clone() {
            let far = self.names[&peer];
            if self.hosts[far].is_alive
                && self.hosts[far].talks_to.contains(&self.name(at))
                && let Some(Path::Direct(pair)) = self.selected(far, at)
                && self.selected(at, far) == Some(Path::Direct(self.underlay.reversed(far, pair)))
                && self.underlay.passes(far, pair, now)
            {
                arriving.extend(self.hosts[at].engine.mesh.link_to(peer).map(|link| link.id));
            }
        }
        let count = u64::try_from(now.since_start().as_millis() / 100).unwrap();
        self.hosts[at]
            .engine
            .mesh
            .read_arrivals(|link| arriving.contains(&link).then_some(count), now);
    }

    fn check_traffic(&mut self, at: usize) {
        self.continue_transfers(at);
        let (now, host) = (self.now, &mut self.hosts[at]);
        host.check_at = now + TRAFFIC_INTERVAL;
        host.outside.report(&mut host.engine, now);
        let packets = |peer| u64::from(host.talks_to.contains(&peer)) * now.since_start().as_secs();
        let traffic: Vec<_> =
            host.engine.mesh.links().map(|(peer, _)| (peer, packets(peer))).collect();
        host.engine.mesh.handle_traffic(
            traffic.iter().map(|&(peer, sent)| match host.transfers.get(&peer) {
                Some(transfer) => (peer, transfer.sent.into(), true),
                None => (peer, sent, false),
            }),
            0,
            now,
        );
        host.engine.mesh.handle_usage(traffic.into_iter(), now);
        host.engine.check_health(now);
        for peer in &host.talks_to {
            host.engine.mesh.want_session(*peer, now);
        }
    }
}
