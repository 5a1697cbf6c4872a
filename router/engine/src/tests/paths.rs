//! Tests of the choice between paths, with several engines. Gossip messages always arrive. Probes arrive if the
//! simulated network allows it.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use weft_api::states::{Carrier, PathKind};
use weft_forwarding::{Arrival, KernelPath, Local, Pair, Path, ProbeKind, RelayRoute};

use super::*;

/// The step of the simulated time. The shortest interval between probes is five times as long.
const STEP: Duration = Duration::from_millis(10);

/// The simulated network: which packets arrive between two nodes.
#[derive(Clone, Copy)]
pub(super) struct Network {
    /// Whether data packets arrive.
    pub(super) data: fn(usize, usize) -> bool,
    /// Whether packets inside the control connection arrive, if that is not relayed.
    pub(super) quic: fn(usize, usize) -> bool,
    /// The length of the longest packet that arrives over VXLAN; 0 if none does.
    pub(super) vxlan: usize,
    /// The plain routes that work.
    pub(super) routes: &'static [KernelPath],
}

pub(super) const WORKING: Network =
    Network { data: |_, _| true, quic: |_, _| true, vxlan: usize::MAX, routes: &[] };

pub(super) struct Mesh {
    pub(super) engines: Vec<Engine>,
    disks: Vec<BTreeMap<Kind, Saved>>,
    pub(super) now: Time,
    /// The current address of each node.
    pub(super) addresses: Vec<SocketAddr>,
    /// For each node behind a NAT, the addresses that it has sent packets to. Only packets from these arrive.
    pub(super) sent: Vec<Option<BTreeSet<SocketAddr>>>,
    /// The number of probes on direct paths.
    pub(super) probes: usize,
}

/// Returns the address of a node at the start.
pub(super) fn initial_address(index: usize) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, u8::try_from(index + 1).unwrap()], 6783))
}

impl Mesh {
    /// Creates a full mesh.
    pub(super) fn new(count: u8, tunnel: Transport) -> Self {
        Self::linked(count, tunnel, |_, other| initial_address(other))
    }

    /// Creates a full mesh. `seen` returns the address at which a node has its link to another one.
    pub(super) fn linked(
        count: u8,
        tunnel: Transport,
        seen: fn(usize, usize) -> SocketAddr,
    ) -> Self {
        Self::with(count, seen, |settings| settings.tunnel = tunnel)
    }

    /// Creates a full mesh with these settings.
    pub(super) fn with(
        count: u8,
        seen: fn(usize, usize) -> SocketAddr,
        change: impl Fn(&mut Settings),
    ) -> Self {
        let engines: Vec<Engine> = (1..=count)
            .map(|n| {
                let init = if n == 1 { Init::Founder } else { Init::Auto };
                engine_with(n, init, Restored::default(), |settings| {
                    settings.conn_limit = 9;
                    change(settings);
                })
            })
            .collect();
        let disks = engines.iter().map(|_| BTreeMap::new()).collect();
        let addresses = (0..usize::from(count)).map(initial_address).collect();
        let sent = vec![None; usize::from(count)];
        let mut mesh = Self { engines, disks, now: at(0), addresses, sent, probes: 0 };
        for one in 0..count {
            for other in one + 1..count {
                let id = Self::link(one.into(), other.into());
                let [near, far] = [seen(other.into(), one.into()), seen(one.into(), other.into())];
                let dialled = LinkInfo { address: far, ..link(id, other + 1, true, 1, 1) };
                mesh.engines[usize::from(one)].mesh.handle_admitted(&dialled, mesh.now);
                let answered = LinkInfo { address: near, ..link(id, one + 1, false, 1, 1) };
                mesh.engines[usize::from(other)].mesh.handle_admitted(&answered, mesh.now);
            }
        }
        mesh
    }

    /// Returns the node at the other end of a link.
    fn other_end(&self, from: usize, link: u64) -> usize {
        (0..self.engines.len()).find(|to| *to != from && Self::link(from, *to) == link).unwrap()
    }

    fn link(one: usize, other: usize) -> u64 {
        let [low, high] = [one.min(other), one.max(other)];
        u64::try_from(low * 10 + high).unwrap()
    }

    fn index_of(&self, name: PeerName) -> usize {
        self.engines.iter().position(|engine| engine.settings.name == name).unwrap()
    }

    pub(super) fn name(&self, index: usize) -> PeerName {
        self.engines[index].settings.name
    }

    /// Lets time pass until `condition` holds. Returns how long that took.
    #[track_caller]
    pub(super) fn run_until(
        &mut self,
        network: Network,
        what: &str,
        condition: impl Fn(&Self) -> bool,
    ) -> Duration {
        let started = self.now;
        while !condition(self) {
            assert!(self.now.since(started) < Duration::from_secs(60), "no {what} in a minute");
            self.step(network);
        }
        self.now.since(started)
    }

    pub(super) fn run_for(&mut self, network: Network, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.step(network);
        }
    }

    fn step(&mut self, network: Network) {
        self.now += STEP;
        for engine in &mut self.engines {
            if engine.poll_timeout().is_some_and(|due| due <= self.now) {
                engine.handle_timeout(self.now);
            }
        }
        while self.carry_out(network) {}
    }

    /// Carries out the outputs of all engines. Returns whether there were any.
    fn carry_out(&mut self, network: Network) -> bool {
        let mut busy = false;
        for from in 0..self.engines.len() {
            let outputs = drain(&mut self.engines[from], &mut self.disks[from], self.now);
            for output in outputs {
                busy = true;
                match output {
                    Output::Send { link, bytes } => {
                        let to = self.other_end(from, link);
                        self.engines[to].mesh.handle_message(link, &bytes, self.now);
                    }
                    Output::Punch { link } => {
                        let to = self.other_end(from, link);
                        self.engines[to].mesh.handle_punch(link, self.now);
                    }
                    Output::Probe { peer, path, token, kind: ProbeKind::Mtu(len) } => {
                        let to = self.index_of(peer);
                        let arrives = match path {
                            Path::Kernel(KernelPath::Vxlan) => len <= network.vxlan,
                            Path::Kernel(route) => network.routes.contains(&route),
                            _ => (network.data)(from, to) && (network.data)(to, from),
                        };
                        if arrives {
                            self.engines[from].mesh.handle_probe_reply(peer, token, self.now);
                        }
                    }
                    Output::Probe { peer, path, token, kind } => {
                        let to = self.index_of(peer);
                        self.probe(network, [from, to], &path, token, kind);
                    }
                    _ => {}
                }
            }
        }
        busy
    }

    fn probe(
        &mut self,
        network: Network,
        [from, to]: [usize; 2],
        path: &Path,
        token: u32,
        kind: ProbeKind,
    ) {
        let via = match path {
            // No router here holds a wrong state.
            Path::Direct(Pair { local: Local::FreshPort, .. }) | Path::Stream(_) => None,
            Path::Direct(Pair { remote: address, .. }) => {
                self.probes += 1;
                let source = self.addresses[from];
                self.sent[from].iter_mut().for_each(|sent| sent.extend([*address]));
                let is_accepted = self.sent[to].as_ref().is_none_or(|sent| sent.contains(&source));
                let arrives =
                    *address == self.addresses[to] && is_accepted && (network.data)(from, to);
                arrives.then_some(Arrival::Direct(source.into()))
            }
            Path::Relay(route) => {
                self.relayed(network, [from, to], route).then_some(Arrival::Relay)
            }
            Path::Tunnel => (network.quic)(from, to).then_some(Arrival::Tunnel),
            Path::Kernel(path) => {
                let arrives =
                    if path.is_route() { network.routes.contains(path) } else { network.vxlan > 0 };
                arrives.then_some(Arrival::Kernel(*path))
            }
        };
        if let Some(via) = via {
            let (sender, receiver, now) = (self.name(from), self.name(to), self.now);
            let is_answered = match via {
                Arrival::Direct(_) => (network.data)(to, from),
                Arrival::Tunnel => self.answers_tunnel(network, to, from),
                Arrival::Relay | Arrival::Stream(_) | Arrival::Kernel(_) => true,
            };
            self.engines[to].mesh.handle_probe(sender, via, kind, now);
            if is_answered {
                self.engines[from].mesh.handle_probe_reply(receiver, token, now);
            }
        }
    }

    /// Returns whether a reply in the control connection is sent, and arrives.
    fn answers_tunnel(&self, network: Network, from: usize, to: usize) -> bool {
        !self.engines[from].mesh.avoided(self.name(to)).covers(&Path::Tunnel, |_| None)
            && match self.path(from, to) {
                Some(Path::Relay(route)) => self.relayed(network, [from, to], &route),
                _ => (network.quic)(from, to),
            }
    }

    fn relayed(&self, network: Network, [from, to]: [usize; 2], route: &RelayRoute) -> bool {
        let mut nodes: Vec<usize> = std::iter::once(&route.first)
            .chain(&route.then)
            .map(|name| self.index_of(*name))
            .collect();
        nodes.insert(0, from);
        nodes.push(to);
        nodes.windows(2).all(|pair| (network.data)(pair[0], pair[1]))
    }

    pub(super) fn path(&self, from: usize, to: usize) -> Option<Path> {
        self.engines[from].mesh.paths().selected(self.name(to)).map(|(path, _)| path.clone())
    }

    pub(super) fn is_direct(&self, from: usize, to: usize) -> bool {
        matches!(self.path(from, to), Some(Path::Direct(_)))
            && self.engines[from].mesh.paths().get(self.name(to)).unwrap().is_established()
    }

    fn is_tunnel(&self, from: usize, to: usize) -> bool {
        self.path(from, to) == Some(Path::Tunnel)
    }

    fn probes_tunnel(&self, from: usize, to: usize) -> bool {
        self.engines[from].mesh.paths().get(self.name(to)).unwrap().tunnel().is_some()
    }

    pub(super) fn via(&self, from: usize, to: usize) -> Option<usize> {
        match self.path(from, to) {
            Some(Path::Relay(route)) => Some(self.index_of(route.first)),
            Some(Path::Direct(_) | Path::Tunnel | Path::Stream(_) | Path::Kernel(_)) | None => None,
        }
    }
}

#[test]
fn plain_routes_are_preferred_while_they_work_for_all_address_families() {
    use KernelPath::{Route4, Route6, Vxlan};
    let trust = |settings: &mut Settings| {
        settings.trusted_subnets = vec!["192.0.2.0/24".parse().unwrap()];
        settings.ranges.push("fd00:77::/48".parse().unwrap());
    };
    let mut mesh = Mesh::with(2, |_, other| initial_address(other), trust);
    let both_use = |wanted| {
        move |mesh: &Mesh| {
            let paths =
                |from: usize| mesh.engines[from].mesh.paths().get(mesh.name(1 - from)).unwrap();
            paths(0).kernel_path() == wanted && paths(1).kernel_path() == wanted
        }
    };
    let routed = Network { routes: &[Route4, Route6], ..WORKING };
    let failures = [
        (Network { routes: &[Route4], ..WORKING }, Some(Vxlan)),
        (Network { routes: &[Route6], ..WORKING }, Some(Vxlan)),
        (Network { vxlan: 0, ..WORKING }, None),
    ];
    for (failed, instead) in failures {
        mesh.run_until(routed, "plain routes", both_use(Some(Route4)));
        let silence = mesh.run_until(failed, "another path", both_use(instead));
        assert!(silence < Duration::from_secs(3), "{instead:?} after {silence:?}");
    }
    mesh.run_until(Network { vxlan: 0, ..routed }, "routes without VXLAN", both_use(Some(Route4)));
}

#[test]
fn vxlan_carries_the_packets_of_pods_while_it_works() {
    let trust = |settings: &mut Settings| {
        settings.trusted_subnets = vec!["192.0.2.0/24".parse().unwrap()];
    };
    let mut mesh = Mesh::with(2, |_, other| initial_address(other), trust);
    let uses = |mesh: &Mesh, from: usize| {
        let paths = mesh.engines[from].mesh.paths().get(mesh.name(1 - from)).unwrap();
        assert!(matches!(paths.selected().unwrap().path, Path::Direct(_)), "for sealed packets");
        paths.uses_kernel()
    };
    let both_use = |mesh: &Mesh| uses(mesh, 0) && uses(mesh, 1);
    let none_uses = |mesh: &Mesh| !uses(mesh, 0) && !uses(mesh, 1);
    let blocked = Network { vxlan: 0, ..WORKING };
    let short = Network { vxlan: 1000, ..WORKING };

    mesh.run_for(short, Duration::from_secs(5));
    assert!(none_uses(&mesh), "long packets would be lost");
    mesh.run_until(WORKING, "VXLAN", both_use);
    let silence = mesh.run_until(blocked, "end of VXLAN", none_uses);
    assert!(silence < Duration::from_secs(3), "{silence:?}");
    mesh.run_until(WORKING, "VXLAN again", both_use);

    // With traffic, the loss of long packets is noticed as well.
    let end = mesh.now + Duration::from_secs(3);
    while mesh.now < end {
        for from in [0, 1] {
            let (peer, now) = (mesh.name(1 - from), mesh.now);
            mesh.engines[from].mesh.handle_traffic([(peer, 0, false)].into_iter(), 1, now);
        }
        mesh.run_for(short, TRAFFIC_INTERVAL);
    }
    assert!(none_uses(&mesh));
}

#[test]
fn busy_host_waits_longer_for_replies() {
    /// Returns the time until a path counts as failed if the checks of the traffic are `late`.
    fn time_to_failure(late: Duration) -> Duration {
        let mut mesh = Mesh::new(2, Transport::Udp);
        let silent = Network { data: |_, _| false, ..WORKING };
        let run = |network, end: Time, mesh: &mut Mesh| {
            while mesh.now < end && (mesh.now < at(10) || mesh.is_direct(0, 1)) {
                let now = mesh.now;
                mesh.engines[0].mesh.handle_traffic(std::iter::empty(), 0, now);
                mesh.run_for(network, TRAFFIC_INTERVAL + late);
            }
        };
        run(WORKING, at(10), &mut mesh);
        assert!(mesh.is_direct(0, 1));
        let start = mesh.now;
        run(silent, at(60), &mut mesh);
        mesh.now.since(start)
    }

    let seconds = Duration::from_secs;
    assert!(time_to_failure(Duration::ZERO) < seconds(4));
    let busy = time_to_failure(Duration::from_millis(500));
    assert!(busy > seconds(6) && busy < seconds(15), "{busy:?}");
}

#[test]
fn new_relay_route_is_not_replaced_by_the_failed_one() {
    let mut mesh = Mesh::new(4, Transport::Udp);
    mesh.run_for(WORKING, Duration::from_secs(5));
    // The first and the last node lose their direct path, and then the relay between them.
    let partition = Network { data: |a, b| !matches!((a, b), (0, 3) | (3, 0)), ..WORKING };
    mesh.run_until(partition, "relayed path", |mesh| mesh.via(0, 3).is_some());
    mesh.run_for(partition, Duration::from_secs(5));
    let first = mesh.via(0, 3).unwrap();
    let (without, other): (Network, usize) = if first == 1 {
        (
            Network {
                data: |a, b| !matches!((a, b), (0, 3) | (3, 0)) && a != 1 && b != 1,
                ..WORKING
            },
            2,
        )
    } else {
        (
            Network {
                data: |a, b| !matches!((a, b), (0, 3) | (3, 0)) && a != 2 && b != 2,
                ..WORKING
            },
            1,
        )
    };
    // With traffic, both paths are suspected at about the same time.
    let sealed = [first, 3].map(|index| (mesh.name(index), 100, false));
    let now = mesh.now;
    mesh.engines[0].mesh.handle_traffic(sealed.into_iter(), 0, now);
    let [neighbour, beyond] = [first, 3].map(|index| mesh.name(index));
    let both_suspected = |mesh: &Mesh| {
        [neighbour, beyond].into_iter().all(|peer| {
            let path = mesh.engines[0].mesh.paths().get(peer).unwrap().selected().unwrap();
            path.is_alive() && path.monitor.is_unreliable(Duration::ZERO, mesh.now)
        })
    };
    mesh.run_until(without, "suspicion of both paths", both_suspected);
    // All probes have been sent when the process is suspended, so both paths are found dead at the same time.
    mesh.run_for(without, Duration::from_millis(460));
    assert!(both_suspected(&mesh));
    mesh.now += Duration::from_secs(2);
    mesh.engines[0].handle_timeout(mesh.now);
    let expected = RelayRoute { first: mesh.name(other), then: Vec::new() };
    assert_eq!(mesh.path(0, 3), Some(Path::Relay(Arc::new(expected))));
}

#[test]
fn data_stays_with_the_only_relay_while_its_probes_fail() {
    let mut mesh = Mesh::new(3, Transport::Udp);
    mesh.run_for(WORKING, Duration::from_secs(5));
    let partition = Network { data: |a, b| a == 1 || b == 1, ..WORKING };
    mesh.run_until(partition, "relayed path", |mesh| mesh.via(0, 2).is_some());
    mesh.run_for(partition, Duration::from_secs(5));
    let (relayed, peer, now) = (mesh.path(0, 2), mesh.name(2), mesh.now);

    mesh.engines[0].mesh.handle_traffic([(peer, 100, false)].into_iter(), 0, now);
    let stalled = Network { data: |a, b| a != 2 && b != 2, ..WORKING };
    mesh.run_until(stalled, "failure", |mesh| mesh.via(0, 2).is_none());
    let links = mesh.engines[0].table_plan().links;
    let (_, link) = links.into_iter().find(|(name, _)| *name == peer).unwrap();
    assert_eq!(link.path.map(|(path, ..)| path), relayed);
}

#[test]
fn tunnel_is_used_only_while_the_direct_path_fails() {
    let mut mesh = Mesh::new(2, Transport::Auto);
    mesh.run_until(WORKING, "direct path", |mesh| mesh.is_direct(0, 1) && mesh.is_direct(1, 0));
    mesh.run_for(WORKING, Duration::from_secs(20));
    let quic_only = Network { data: |_, _| false, ..WORKING };
    let both = |mesh: &Mesh| mesh.is_tunnel(0, 1) && mesh.is_tunnel(1, 0);
    let took = mesh.run_until(quic_only, "tunnelled path", both);
    assert!(took < Duration::from_secs(3), "{took:?}");
    mesh.run_for(quic_only, Duration::from_secs(60));
    assert!(both(&mesh), "the tunnel stays in use");
    let row = &mesh.engines[0].mesh.connections(&|_| None, mesh.now)[0];
    assert_eq!((row.transport, row.path), (Some(Carrier::Quic), Some(PathKind::Direct)));

    let took =
        mesh.run_until(WORKING, "direct path", |mesh| mesh.is_direct(0, 1) && mesh.is_direct(1, 0));
    assert!(took < Duration::from_secs(35), "an idle path is probed rarely: {took:?}");
    assert!(took >= Duration::from_millis(900), "a trial comes first: {took:?}");
    mesh.run_for(WORKING, Duration::from_millis(100));
    assert!((0..2).all(|from| !mesh.probes_tunnel(from, 1 - from)));
}

#[test]
fn path_with_traffic_returns_from_the_tunnel_within_ten_seconds() {
    // The repair falls at each place between two probes of a path that has been dead for long.
    for outage in (70..100).step_by(3).chain([5]) {
        let mut mesh = Mesh::new(2, Transport::Auto);
        let run = |mesh: &mut Mesh, network, seconds| {
            let end = mesh.now + Duration::from_secs(seconds);
            while mesh.now < end {
                let (peer, now) = (mesh.name(1), mesh.now);
                let sent = u64::try_from(now.since_start().as_millis()).unwrap();
                mesh.engines[0].mesh.handle_traffic([(peer, sent, false)].into_iter(), 0, now);
                mesh.run_for(network, TRAFFIC_INTERVAL);
            }
        };
        run(&mut mesh, WORKING, 20);
        run(&mut mesh, Network { data: |_, _| false, ..WORKING }, outage);
        assert!(mesh.is_tunnel(0, 1) && mesh.is_tunnel(1, 0));
        run(&mut mesh, WORKING, 10);
        assert!(mesh.is_direct(0, 1) && mesh.is_direct(1, 0), "after an outage of {outage} s");
    }
}

#[test]
fn flapping_direct_path_returns_after_longer_trials() {
    let mut mesh = Mesh::new(2, Transport::Auto);
    mesh.run_for(WORKING, Duration::from_secs(20));
    let quic_only = Network { data: |_, _| false, ..WORKING };
    let mut trials = Vec::new();
    for _ in 0..4 {
        mesh.run_until(quic_only, "tunnelled path", |mesh| mesh.is_tunnel(0, 1));
        trials.push(mesh.run_until(WORKING, "direct path", |mesh| mesh.is_direct(0, 1)));
        mesh.run_for(WORKING, Duration::from_secs(1));
    }
    assert!(trials[3] > 3 * trials[0], "{trials:?}");
}

#[test]
fn relay_is_used_only_without_a_tunnel() {
    let mut mesh = Mesh::new(3, Transport::Auto);
    mesh.run_for(WORKING, Duration::from_secs(10));
    let cut = Network {
        data: |a, b| !matches!((a, b), (0, 1) | (1, 0)),
        quic: |a, b| !matches!((a, b), (0, 1) | (1, 0)),
        vxlan: 0,
        routes: &[],
    };
    mesh.run_until(cut, "relayed path", |mesh| mesh.via(0, 1) == Some(2));
    mesh.run_for(cut, Duration::from_secs(5));
    assert!(!mesh.probes_tunnel(0, 1) && !mesh.probes_tunnel(0, 2));
    mesh.run_until(WORKING, "direct path", |mesh| mesh.is_direct(0, 1));
    mesh.run_for(WORKING, Duration::from_secs(70));
    let quic_only = Network { quic: WORKING.quic, ..cut };
    mesh.run_until(quic_only, "tunnelled path", |mesh| {
        mesh.is_tunnel(0, 1) && mesh.is_tunnel(1, 0)
    });
    // If that fails too, a relay is used again.
    let took = mesh.run_until(cut, "relayed path", |mesh| mesh.via(0, 1) == Some(2));
    assert!(took < Duration::from_secs(5), "{took:?}");
}

#[test]
fn path_that_works_one_way_does_not_pass_for_a_tunnel() {
    let mut mesh = Mesh::new(3, Transport::Auto);
    mesh.run_for(WORKING, Duration::from_secs(10));
    let passes = |from, to| (from, to) != (0, 1);
    let one_way = Network { data: passes, quic: passes, ..WORKING };
    // The first node has traffic, so it takes the relay before the second one misses a reply.
    let (peer, now) = (mesh.name(1), mesh.now);
    mesh.engines[0].mesh.handle_traffic([(peer, 100, false)].into_iter(), 0, now);
    mesh.run_until(one_way, "relayed path", |mesh| mesh.via(0, 1) == Some(2));
    assert!(mesh.is_direct(1, 0));
    mesh.run_until(one_way, "relayed path back", |mesh| {
        assert!(!mesh.is_tunnel(1, 0), "the replies take the relay");
        mesh.via(1, 0) == Some(2)
    });
}

#[test]
fn configured_transport_is_always_used() {
    let mut mesh = Mesh::new(2, Transport::Quic);
    mesh.run_for(WORKING, Duration::from_secs(5));
    assert!(mesh.is_tunnel(0, 1) && mesh.is_tunnel(1, 0));
    mesh.run_for(Network { data: |_, _| false, ..WORKING }, Duration::from_secs(30));
    assert!(mesh.is_tunnel(0, 1) && mesh.is_tunnel(1, 0));

    let mut mesh = Mesh::new(2, Transport::Udp);
    mesh.run_for(WORKING, Duration::from_secs(5));
    mesh.run_for(Network { data: |_, _| false, ..WORKING }, Duration::from_secs(30));
    assert!(!mesh.is_tunnel(0, 1));
}
