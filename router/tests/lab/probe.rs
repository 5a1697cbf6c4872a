//! Finds out with real sockets which connections are allowed.
//!
//! A denied connection looks like a slow one. To tell them apart, each host records packets in an nftables table of
//! its own: those that reach the hook of the policies, and those that pass it. A probe that reached the hook and did
//! not pass was denied. A probe that got a reply was allowed. The test waits until it knows one of the two.

use std::collections::BTreeSet;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;
use socket2::{Domain, Protocol, Socket, Type};
use weft_lab::namespace::{inside, nft, run};
use weft_netio::netns::Netns;

use crate::harness::{Lab, PATIENCE, Promise, eventually};

/// The ports on which each Pod listens.
pub(crate) const PORTS: [u16; 2] = [80, 81];

/// Records the packets that reach the policies' hook (priority -5) and those that pass it, by source address, source
/// port and destination address. Addresses are those after translation. Each probe has its own source port.
const RECORDING: &str = "table inet probe {
    set before4 { type ipv4_addr . inet_service . ipv4_addr; flags dynamic; size 65535; }
    set behind4 { type ipv4_addr . inet_service . ipv4_addr; flags dynamic; size 65535; }
    set before6 { type ipv6_addr . inet_service . ipv6_addr; flags dynamic; size 65535; }
    set behind6 { type ipv6_addr . inet_service . ipv6_addr; flags dynamic; size 65535; }
    chain before {
        type filter hook forward priority -6;
        meta l4proto { tcp, udp, sctp } add @before4 { ip saddr . th sport . ip daddr }
        meta l4proto { tcp, udp, sctp } add @before6 { ip6 saddr . th sport . ip6 daddr }
    }
    chain behind {
        type filter hook forward priority -4;
        meta l4proto { tcp, udp, sctp } add @behind4 { ip saddr . th sport . ip daddr }
        meta l4proto { tcp, udp, sctp } add @behind6 { ip6 saddr . th sport . ip6 daddr }
    }
}";

/// The protocol of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A connection attempt.
    Tcp,
    /// A datagram, to which the Pod replies.
    Udp,
    /// An INIT in a raw packet, because the kernel may not support SCTP. IPv4 only.
    Sctp,
}

/// An address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    V4,
    V6,
}

impl Family {
    const fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }
}

/// A source address, a source port and a destination address.
type Flow = (IpAddr, u16, IpAddr);

/// A host that records packets.
pub(crate) struct Recorder(String);

impl Recorder {
    /// Creates the nftables table. It is deleted together with the namespace.
    pub(crate) fn new(namespace: String) -> Self {
        nft(&namespace, RECORDING).expect("the table can be created");
        Self(namespace)
    }

    fn set(&self, name: &str) -> BTreeSet<Flow> {
        let list = ["-j", "list", "set", "inet", "probe", name];
        let listing = run(inside(&self.0, "nft").args(list), "").expect("there is such a set");
        let listing: Value = serde_json::from_str(&listing).expect("nft prints JSON");
        let objects = listing["nftables"].as_array().expect("a list of objects");
        let set = objects.iter().find_map(|object| object.get("set")).expect("the set");
        set["elem"].as_array().into_iter().flatten().map(flow).collect()
    }

    /// Returns the flows that reached the hook and did not pass it.
    fn dropped(&self, family: Family) -> BTreeSet<Flow> {
        let [before, behind] = match family {
            Family::V4 => ["before4", "behind4"],
            Family::V6 => ["before6", "behind6"],
        };
        // The order matters: a packet in the first set has passed the hook long before the second set is read, unless
        // it was dropped.
        let before = self.set(before);
        &before - &self.set(behind)
    }
}

fn flow(element: &Value) -> Flow {
    let parts = element.get("concat").unwrap_or(&element["elem"]["val"]["concat"]);
    let ip = |part: &Value| part.as_str()?.parse().ok();
    let port = parts[1].as_u64().and_then(|port| u16::try_from(port).ok());
    let flow = ip(&parts[0]).zip(port).zip(ip(&parts[2]));
    let ((source, port), destination) = flow.unwrap_or_else(|| panic!("not an element: {element}"));
    (source, port, destination)
}

/// The sockets in a Pod, or in another network namespace with addresses.
pub(crate) struct Prober {
    namespace: Netns,
    /// The current addresses.
    pub(crate) addresses: Vec<IpAddr>,
    tcp: Vec<TcpListener>,
    udp: Vec<UdpSocket>,
    sctp: Socket,
}

impl Prober {
    /// Listens on [`PORTS`] in a network namespace.
    pub(crate) fn new(namespace: &str, addresses: Vec<IpAddr>) -> Self {
        let namespace = open(namespace);
        // These sockets accept both address families.
        let any = |port| SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
        let sockets = namespace.run(|| -> std::io::Result<_> {
            let tcp: Vec<_> =
                PORTS.iter().map(|&port| TcpListener::bind(any(port))).collect::<Result<_, _>>()?;
            let udp: Vec<_> =
                PORTS.iter().map(|&port| UdpSocket::bind(any(port))).collect::<Result<_, _>>()?;
            tcp.iter().try_for_each(|socket| socket.set_nonblocking(true))?;
            udp.iter().try_for_each(|socket| socket.set_nonblocking(true))?;
            Ok((tcp, udp, raw_sctp()?))
        });
        let (tcp, udp, sctp) =
            sockets.expect("the namespace can be entered").expect("ports 80 and 81 are free");
        Self { namespace, addresses, tcp, udp, sctp }
    }

    /// Returns the address of a family.
    ///
    /// # Panics
    /// If there is none.
    #[track_caller]
    pub(crate) fn address(&self, family: Family) -> IpAddr {
        let mut addresses = self.addresses.iter().copied();
        addresses.find(|&address| Family::of(address) == family).expect("an address of the family")
    }

    /// Replies to all probes that have arrived, and adds the SCTP probes to `inits`.
    fn serve(&self, inits: &mut BTreeSet<Flow>) {
        for socket in &self.tcp {
            while socket.accept().is_ok() {}
        }
        let mut buffer = [0; 256];
        for socket in &self.udp {
            while let Ok((length, from)) = socket.recv_from(&mut buffer) {
                socket.send_to(&buffer[..length], from).ok();
            }
        }
        // The buffer begins with an IPv4 header without options.
        while let Ok(length) = (&self.sctp).read(&mut buffer) {
            if length >= 33 && buffer[32] == 1 {
                let source = Ipv4Addr::new(buffer[12], buffer[13], buffer[14], buffer[15]);
                let port = u16::from_be_bytes([buffer[20], buffer[21]]);
                inits.insert((source.into(), port, self.address(Family::V4)));
            }
        }
    }
}

/// A connection to try.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Attempt {
    /// The index of the client in the list of Pods.
    pub(crate) from: usize,
    /// The address and port to which the client connects.
    pub(crate) target: SocketAddr,
    /// The destination address after translation. Without translation, it is the target's.
    pub(crate) arrives: IpAddr,
    pub(crate) kind: Kind,
}

/// An attempt in progress.
struct Probe {
    kind: Kind,
    flow: Flow,
    target: SocketAddr,
    socket: Socket,
    allowed: Option<bool>,
}

impl Probe {
    /// Sends the probe. For TCP, the kernel does this, and repeats it.
    fn send(&self) {
        // Errors are ignored, because the probe is sent again later.
        match self.kind {
            Kind::Tcp => {}
            Kind::Udp => drop(self.socket.send(b"probe")),
            Kind::Sctp => {
                let packet = weft_lab::sctp::init(self.flow.1, self.target.port());
                let to = SocketAddr::new(self.target.ip(), 0);
                drop(self.socket.send_to(&packet, &to.into()));
            }
        }
    }

    fn answered(&self, inits: &BTreeSet<Flow>) -> bool {
        match self.kind {
            Kind::Tcp => {
                let error = self.socket.take_error().expect("a socket has a state");
                assert!(error.is_none(), "{:?}: {error:?}", self.flow);
                self.socket.peer_addr().is_ok()
            }
            Kind::Udp => (&self.socket).read(&mut [0; 16]).is_ok(),
            Kind::Sctp => inits.contains(&self.flow),
        }
    }
}

/// Tries a connection from each Pod to each other Pod. Returns a row for each source, with `.` for allowed, `X` for
/// denied and `-` on the diagonal. `last_port` is the last source port in use.
///
/// # Panics
/// In the same case as [`ask`].
pub(crate) fn matrix(
    hosts: &[Recorder],
    pods: &[&Prober],
    kind: Kind,
    port: u16,
    family: Family,
    last_port: &mut u16,
) -> Vec<String> {
    let pairs = (0..pods.len()).flat_map(|from| (0..pods.len()).map(move |to| (from, to)));
    let pairs: Vec<_> = pairs.filter(|(from, to)| from != to).collect();
    let attempts: Vec<_> = pairs
        .iter()
        .map(|&(from, to)| {
            let arrives = pods[to].address(family);
            Attempt { from, target: SocketAddr::new(arrives, port), arrives, kind }
        })
        .collect();
    let allowed = ask(hosts, pods, &attempts, last_port);
    let mut rows = vec![vec!['-'; pods.len()]; pods.len()];
    for ((from, to), allowed) in pairs.into_iter().zip(allowed) {
        rows[from][to] = if allowed { '.' } else { 'X' };
    }
    rows.into_iter().map(|row| row.into_iter().collect()).collect()
}

/// Makes all attempts at the same time. Returns for each whether it was allowed. `last_port` is the last source port
/// in use.
///
/// # Panics
/// If a probe is neither answered nor dropped by a policy.
pub(crate) fn ask(
    hosts: &[Recorder],
    pods: &[&Prober],
    attempts: &[Attempt],
    last_port: &mut u16,
) -> Vec<bool> {
    let start = |attempt: &Attempt| {
        let Attempt { from, target, arrives, kind } = *attempt;
        *last_port = last_port.checked_add(1).expect("65,535 probes are enough");
        let socket = pods[from].namespace.run(|| socket(kind, *last_port, target));
        let socket = socket.expect("the namespace can be entered").expect("a socket");
        let flow = (pods[from].address(Family::of(arrives)), *last_port, arrives);
        Probe { kind, flow, target, socket, allowed: None }
    };
    let mut probes: Vec<_> = attempts.iter().map(start).collect();
    probes.iter().for_each(Probe::send);
    await_all(hosts, pods, &mut probes);
    probes.iter().map(|probe| probe.allowed == Some(true)).collect()
}

/// Checks that exactly the expected attempts were allowed.
#[track_caller]
pub(crate) fn assert_verdicts(got: &[bool], expected: &[bool], what: &str) {
    let leaks = got.iter().zip(expected).any(|(got, expected)| *got && !*expected);
    Promise::Isolation.check(|| assert!(!leaks, "{what}: {got:?} is not {expected:?}"));
    assert_eq!(got, expected, "{what}");
}

/// Waits until a [`matrix`] is as expected. The policies must be in force: no denied connection may succeed meanwhile.
#[track_caller]
pub(crate) fn await_matrix(
    what: &str,
    expected: &[String],
    mut measure: impl FnMut() -> Vec<String>,
) {
    eventually(what, PATIENCE, || {
        let got = measure();
        let difference = format!("{got:?} is not {expected:?}");
        let leaks = got.concat().chars().zip(expected.concat().chars()).any(|it| it == ('.', 'X'));
        Promise::Isolation.check(|| assert!(!leaks, "{what}: {difference}"));
        if got == expected { Ok(()) } else { Err(difference) }
    });
}

/// Waits until each probe has either got a reply or been dropped.
fn await_all(hosts: &[Recorder], pods: &[&Prober], probes: &mut [Probe]) {
    let deadline = Instant::now() + PATIENCE;
    let mut inits = BTreeSet::new();
    for turn in 1_u32.. {
        pods.iter().for_each(|pod| pod.serve(&mut inits));
        for probe in probes.iter_mut().filter(|probe| probe.allowed.is_none()) {
            probe.allowed = probe.answered(&inits).then_some(true);
        }
        // Replies take a moment to arrive. Ask the hosts only about probes that still have none.
        if turn.is_multiple_of(8) {
            for family in [Family::V4, Family::V6] {
                let of_family =
                    |probe: &Probe| probe.allowed.is_none() && Family::of(probe.flow.0) == family;
                if !probes.iter().any(of_family) {
                    continue;
                }
                let dropped: Vec<_> = hosts.iter().map(|host| host.dropped(family)).collect();
                for probe in probes.iter_mut().filter(|probe| of_family(probe)) {
                    if dropped.iter().any(|flows| flows.contains(&probe.flow)) {
                        probe.allowed = Some(false);
                    }
                }
            }
        }
        let undecided = || probes.iter().filter(|probe| probe.allowed.is_none());
        if undecided().next().is_none() {
            return;
        }
        if Instant::now() > deadline {
            let lost: Vec<_> = undecided().map(|probe| (probe.kind, probe.flow)).collect();
            panic!("neither answered nor dropped by a policy: {lost:?}");
        }
        if turn.is_multiple_of(64) {
            undecided().for_each(Probe::send);
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn socket(kind: Kind, source: u16, target: SocketAddr) -> std::io::Result<Socket> {
    let domain = Domain::for_address(target);
    let socket = match kind {
        Kind::Tcp => Socket::new(domain, Type::STREAM, None)?,
        Kind::Udp => Socket::new(domain, Type::DGRAM, None)?,
        Kind::Sctp => return raw_sctp(),
    };
    socket.set_nonblocking(true)?;
    let any: IpAddr = match target {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    socket.bind(&SocketAddr::new(any, source).into())?;
    match socket.connect(&target.into()) {
        Err(error) if error.raw_os_error() == Some(nix::errno::Errno::EINPROGRESS as i32) => {}
        other => other?,
    }
    Ok(socket)
}

fn raw_sctp() -> std::io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(132)))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Opens a network namespace of the lab.
pub(crate) fn open(namespace: &str) -> Netns {
    Netns::open(&Path::new("/run/netns").join(namespace)).expect("the lab has made it")
}

/// Waits until both nodes know this number of policies and have installed them in the kernel.
pub(crate) fn await_policies(lab: &Lab, policies: usize) {
    for host in [1, 2] {
        lab.await_status(host, "policies on both nodes", |status| {
            let policy = &status["policy"];
            policy["policies"] == policies && policy["enforcing"] == true
        });
    }
    lab.settle(1);
}
