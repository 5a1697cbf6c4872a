//! Two hosts for tests: unnamed network namespaces that a veth pair connects, each with a TAP and a running data plane.
//!
//! Needs root (CAP_SYS_ADMIN, CAP_NET_ADMIN), /dev/net/tun, and the commands `ip` and `ping`. The namespaces have no
//! names outside the test, so they disappear with it, however it ends.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::num::NonZeroU8;
use std::os::fd::{AsFd, AsRawFd};
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use weft_crypto::{Identity, PeerName, ReceiverIndex, Role, SessionKeys, Suite};
use weft_dataplane::{
    Counters, DataEvent, Dataplane, DataplaneConfig, DropReason, Hop, Outer, PathSize, PeerPath,
    PeerSlot, QueuePair, RangeHop, RxSession, Tables, TablesSpec,
};
use weft_forwarding::Path;
use weft_lab::testing::{PATIENCE, eventually};
use weft_layout::{Mac, mac_for};
use weft_netio::netns::Netns;
use weft_netio::tap::Tap;
use weft_netio::udp::{PortGroup, bind_group};

/// The keying material that TLS would export.
const EXPORTED: [u8; 32] = [7; 32];
/// The keying material that the test shares with host B when it acts as a third member.
const EXPORTED_THIRD: [u8; 32] = [9; 32];
/// The receiver index of the third member's session at host B.
pub(crate) const THIRD_SESSION: ReceiverIndex = ReceiverIndex(0xcccc_0000);
/// The IPv4 address that belongs to the third member.
pub(crate) const THIRD_IP: [u8; 4] = [10, 46, 0, 1];

/// One host.
pub(crate) struct DataplaneHost {
    pub(crate) netns: Netns,
    /// The overlay addresses.
    pub(crate) v4: IpAddr,
    pub(crate) v6: IpAddr,
    /// The underlay address of the data socket.
    pub(crate) underlay: SocketAddr,
    pub(crate) tables: Arc<ArcSwap<Tables>>,
    pub(crate) events: Arc<Mutex<Vec<DataEvent>>>,
    /// Kept open so that the port's sockets keep their positions.
    _control: UdpSocket,
    pub(crate) dataplane: Dataplane,
}

/// The constants of a host. The first host, A, dialled the second, B.
struct Plan {
    role: Role,
    session: ReceiverIndex,
    underlay: &'static str,
    v4: &'static str,
    v6: &'static str,
}

const PLANS: [Plan; 2] = [
    Plan {
        role: Role::Client,
        session: ReceiverIndex(0xaaaa_0000),
        underlay: "192.0.2.1",
        v4: "10.32.0.1",
        v6: "fd00::1",
    },
    Plan {
        role: Role::Server,
        session: ReceiverIndex(0xbbbb_0000),
        underlay: "192.0.2.2",
        v4: "10.40.0.1",
        v6: "fd00::8000:1",
    },
];

/// Returns the name of host 0, host 1 or the third member, 2.
pub(crate) fn name(host: u8) -> PeerName {
    Identity::from_seed([host; 32]).name()
}

/// Returns the keys with which the third member seals packets for host B.
pub(crate) fn third_keys() -> SessionKeys {
    SessionKeys::derive(&EXPORTED_THIRD, Role::Client)
}

/// The workers of host B. Host A has one, except with [`Workers::BySession`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Workers {
    /// One.
    One,
    /// Three on each host, with ordinary priority. The kernel distributes packets among them by session and bucket, so
    /// each flow stays in order as with one worker.
    BySession,
    /// Three, which keep to their own processors under light load. Only packets that the kernel
    /// receives on one processor stay in order. In these tests, packets arrive on the processor that sends them.
    ByProcessor,
}

/// Creates both hosts, which forward to each other.
pub(crate) fn hosts() -> [DataplaneHost; 2] {
    hosts_with(Workers::One)
}

/// Creates both hosts. Host B has these workers.
pub(crate) fn hosts_with(workers: Workers) -> [DataplaneHost; 2] {
    let netns = [0, 1].map(|_| Netns::unshared().expect("this test needs root: CAP_SYS_ADMIN"));
    let [a, b] = &netns;
    a.run(|| {
        let there = format!("/proc/{}/fd/{}", std::process::id(), b.as_fd().as_raw_fd());
        ip(&format!("link add under type veth peer name under netns {there}"));
    })
    .unwrap();
    let mut started =
        netns.into_iter().zip(&PLANS).map(|(netns, plan)| start(netns, plan, workers));
    let mut hosts = [started.next().unwrap(), started.next().unwrap()];
    let ends = [hosts[0].underlay, hosts[1].underlay];
    for (index, host) in hosts.iter_mut().enumerate() {
        host.tables.store(Arc::new(Tables::new(spec(index, ends))));
    }
    hosts
}

/// Returns the contents of a host's tables, which a test can change and publish again.
pub(crate) fn spec(index: usize, underlays: [SocketAddr; 2]) -> TablesSpec {
    spec_of(index, underlays, Suite::ChaCha20Poly1305)
}

/// Returns the contents of a host's tables with this cipher suite, which both hosts must use.
pub(crate) fn spec_of(index: usize, underlays: [SocketAddr; 2], suite: Suite) -> TablesSpec {
    let (own, other) = (&PLANS[index], &PLANS[1 - index]);
    let keys = SessionKeys::derive(&EXPORTED, own.role);
    let peer = name(u8::try_from(1 - index).unwrap());
    let third = SessionKeys::derive(&EXPORTED_THIRD, Role::Server);
    let halves = [("10.32.0.0", "10.39.255.255"), ("10.40.0.0", "10.45.255.255")];
    let halves_v6 = [("fd00::", "fd00::7fff:ffff"), ("fd00::8000:0", "fd00::ffff:ffff")];
    let route = |(start, end): (&str, &str), to| RangeHop {
        start: start.parse().unwrap(),
        end: end.parse().unwrap(),
        to,
    };
    let to_peer = Hop::Peer(PeerSlot(0));
    let local: Mac = mac_for(own.v4.parse().unwrap());
    let mut spec = TablesSpec {
        routes: vec![
            route(halves[index], Hop::Local),
            route(halves[1 - index], to_peer),
            route(halves_v6[index], Hop::Local),
            route(halves_v6[1 - index], to_peer),
        ],
        peers: vec![PeerPath {
            name: peer,
            sealer: Arc::new(keys.sealer(other.session, suite)),
            path: Path::Direct(underlays[1 - index].into()),
            // So each test has both forms of frames.
            outer: Outer { is_compact: index == 0, ..Outer::default() },
            size: PathSize::default(),
            traffic: Arc::default(),
        }],
        sessions: vec![RxSession {
            receiver: own.session,
            opener: Arc::new(keys.opener(suite)),
            peer,
        }],
        local: vec![(own.v4.parse().unwrap(), local), (own.v6.parse().unwrap(), local)],
        ranges: vec!["10.32.0.0/12".parse().unwrap(), "fd00::/96".parse().unwrap()],
        ..TablesSpec::default()
    };
    if index == 1 {
        // No host receives packets for the third member. The test acts as this member from host A's underlay.
        spec.peers.push(PeerPath {
            name: name(2),
            sealer: Arc::new(third.sealer(ReceiverIndex(1), suite)),
            path: Path::Direct(SocketAddr::new([192, 0, 2, 9].into(), 9).into()),
            outer: Default::default(),
            size: PathSize::default(),
            traffic: Arc::default(),
        });
        spec.sessions.push(RxSession {
            receiver: THIRD_SESSION,
            opener: Arc::new(third.opener(suite)),
            peer: name(2),
        });
        spec.routes.push(route(("10.46.0.0", "10.46.255.255"), Hop::Peer(PeerSlot(1))));
    }
    spec
}

fn start(netns: Netns, plan: &Plan, workers: Workers) -> DataplaneHost {
    let realtime = !matches!(workers, Workers::BySession);
    let config = DataplaneConfig { realtime, ..DataplaneConfig::default() };
    let queue_pairs = match (plan.role, workers) {
        (Role::Client, Workers::ByProcessor) | (_, Workers::One) => NonZeroU8::MIN,
        _ => NonZeroU8::new(3).unwrap(),
    };
    let (taps, group) = netns
        .run(|| {
            ip("link set lo up");
            ip(&format!("addr add {}/24 dev under", plan.underlay));
            ip("link set under up");
            let taps = Tap::open_queues("weft-tap", queue_pairs)
                .expect("this test needs CAP_NET_ADMIN and /dev/net/tun");
            let mac = mac_for(plan.v4.parse().unwrap());
            ip(&format!("link set weft-tap address {mac} mtu 1400 up"));
            ip(&format!("addr add {}/12 dev weft-tap", plan.v4));
            ip(&format!("addr add {}/96 dev weft-tap nodad", plan.v6));
            ip("route add 224.0.0.0/4 dev weft-tap");
            (taps, bind_group("[::]:0".parse().unwrap(), queue_pairs).unwrap())
        })
        .unwrap();
    let PortGroup { control, data, local } = group;
    let tables = Arc::new(ArcSwap::from_pointee(Tables::empty()));
    let events = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&events);
    let on_event = Box::new(move |event| sink.lock().unwrap().push(event));
    let queue_pairs =
        taps.into_iter().zip(data).map(|(tap, socket)| QueuePair { tap, socket }).collect();
    let dataplane = Dataplane::start(queue_pairs, Arc::clone(&tables), on_event, config).unwrap();
    DataplaneHost {
        netns,
        v4: plan.v4.parse().unwrap(),
        v6: plan.v6.parse().unwrap(),
        underlay: SocketAddr::new(plan.underlay.parse().unwrap(), local.port()),
        tables,
        events,
        _control: control,
        dataplane,
    }
}

impl DataplaneHost {
    pub(crate) fn counters(&self) -> Counters {
        self.dataplane.counters()
    }

    pub(crate) fn drops(&self, reason: DropReason) -> u64 {
        self.counters().drops.get(reason)
    }

    /// Runs `ping` on this host. On failure, panics with its whole output.
    pub(crate) fn ping(&self, arguments: &str) {
        let output = self.netns.run(|| command("ping", arguments)).unwrap();
        assert!(output.status.success(), "ping {arguments}: {output:?}\n{:?}", self.counters());
    }
}

/// Runs `ip` in the calling thread's namespace.
pub(crate) fn ip(arguments: &str) -> String {
    let output = command("ip", arguments);
    assert!(output.status.success(), "ip {arguments}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn command(program: &str, arguments: &str) -> Output {
    Command::new(program)
        .args(arguments.split_whitespace())
        .output()
        .unwrap_or_else(|error| panic!("this test needs the command `{program}`: {error}"))
}

/// Waits until a condition is true.
#[track_caller]
pub(crate) fn until(what: &str, mut condition: impl FnMut() -> bool) {
    eventually(what, PATIENCE, || if condition() { Ok(()) } else { Err("not yet".to_owned()) });
}
