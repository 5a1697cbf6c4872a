//! Finds out with test packets whether the traffic of Pods passes this host. Decision 37 has the reasons.
//!
//! The packets enter the bridge through a port of their own. One check sends them, and the next one looks for their
//! arrival. The thread waits only for a packet that it follows after others were lost.

mod packet;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use tracing::{info, warn};
use weft_api::problem::Problem;
use weft_desired::evidence::Flows;
use weft_desired::networks::Watched;
use weft_desired::policy::PolicyState;
use weft_layout::rules::NAT;
use weft_layout::{CHECK_PORT, Mac, TAP_NAME};
use weft_netio::tap::{Tap, VNET_HEADER_LEN};
use weft_policy::nft::{ARRIVED, POLICIES};

use super::Firewall;
use super::advice::Culprit;
use super::traffic::PodTraffic;
use crate::netfilter::compare;
use crate::netfilter::netlink::Netfilter;
use crate::tables::OUTSIDE;
use crate::tables::evidence::{TEST_TOKEN, TESTS, tested};
use crate::trace::{self, LOCAL_TIME, PORTS, Watch};
use packet::{Packet, spare_addresses};

/// The number of packets in a row that must be lost before a kind of traffic counts as blocked.
const MISSES: u32 = 3;
/// The interval between the tests of a network whose flows get no replies.
const SUSPECT_INTERVAL: Duration = Duration::from_secs(1);
/// The time after which a lost packet is followed again, although no rule of nftables has changed.
const EXPLANATION_TIME: Duration = Duration::from_secs(50);
/// The port of the service "discard".
const DISCARD: u16 = 9;
/// The length of the test port's queue, in frames.
const QUEUE: usize = 1000;

/// The port for test packets, and their destinations.
#[derive(Debug)]
pub struct TestPort {
    /// The port. The reconciler keeps it at the bridge.
    pub tap: Tap,
    /// Whether the bridge has no room for the port.
    pub is_full: Arc<AtomicBool>,
    /// The MAC address at which the data plane reflects packets.
    pub data_plane: Mac,
    /// The bridge's MAC address.
    pub bridge: Mac,
    /// Whether Pods use the DNS server at the host's address.
    pub has_dns: bool,
}

/// The tests of one kind of traffic in one address family.
#[derive(Debug, Default)]
struct Test {
    /// The time of the next packet; `None` for at once.
    due: Option<Instant>,
    /// The number of arrivals before the packet in flight was sent.
    pending: Option<u64>,
    /// The number of lost packets since the last one that arrived.
    misses: u32,
    problem: Option<Problem>,
    /// The time at which a lost packet was last followed, unless rules have changed since.
    explained: Option<Instant>,
}

/// The results of the test packets, and the host's firewall, which may explain their loss.
#[derive(Debug)]
pub(crate) struct Passage {
    port: TestPort,
    ranges: Vec<IpNet>,
    netlink: Netfilter,
    firewall: Firewall,
    tests: BTreeMap<(PodTraffic, IpNet), Test>,
    /// The numbers of packets that the data plane has reflected, of IPv4 and of IPv6.
    reflected: [u64; 2],
    /// The number of frames for which the two TAPs had no room, when it was last read.
    overflows: u64,
    token: [u8; 8],
    /// Each packet takes the next port, so that it opens a connection.
    source_ports: std::iter::Cycle<Range<u16>>,
}

impl Passage {
    pub(crate) fn new(bridge: &str, ranges: &[IpNet], port: TestPort) -> Self {
        Self {
            port,
            ranges: ranges.to_vec(),
            netlink: Netfilter::default(),
            firewall: Firewall::new(bridge.to_owned()),
            tests: BTreeMap::new(),
            reflected: [0; 2],
            overflows: 0,
            token: trace::probe::datagram(trace::new_token()),
            source_ports: PORTS.cycle(),
        }
    }

    /// Lets packets between Pods pass the host's firewall, and continues the tests. `state` is the one in force: without
    /// Weft's rules, nothing can be tested. Returns a problem for each kind of traffic that is blocked.
    pub(crate) fn check(&mut self, state: Option<&PolicyState>, masquerades: bool) -> Vec<Problem> {
        let is_blocked =
            self.tests.iter().any(|((kind, _), it)| *kind == PodTraffic::Pods && it.misses > 1);
        let has_changed = self.firewall.open(&mut self.netlink, is_blocked);
        if self.port.is_full.load(Ordering::Relaxed) {
            self.tests.clear();
        } else if let Some(state) = state {
            let mut before = std::mem::take(&mut self.tests);
            for range in self.ranges.clone() {
                let has_gateway = gateway(state, range).is_some();
                let kinds = [
                    Some(PodTraffic::Pods),
                    (has_gateway && self.port.has_dns).then_some(PodTraffic::Dns),
                    (has_gateway && masquerades).then_some(PodTraffic::Outside),
                ];
                let is_testable =
                    |it: &&Watched| has_gateway && it.sample.is_ipv4() == range.addr().is_ipv4();
                let forwarded = tested(&state.networks).filter(is_testable).copied();
                for kind in kinds.into_iter().flatten().chain(forwarded.map(PodTraffic::Forwarded))
                {
                    let mut test = before.remove(&(kind, range)).unwrap_or_default();
                    self.judge(&mut test, kind, range, state);
                    test.explained.take_if(|_| has_changed);
                    if has_changed || test.due.is_none_or(|due| due <= Instant::now()) {
                        self.send(&mut test, kind, range, state);
                    }
                    self.tests.insert((kind, range), test);
                }
            }
        }
        let mut problems = Vec::new();
        for problem in self.tests.values().filter_map(|test| test.problem.as_ref()) {
            problems.extend((!problems.contains(problem)).then(|| problem.clone()));
        }
        problems
    }

    /// Returns the part of the flows to a watched network that test packets show.
    pub(crate) fn tested_flows(&self, network: IpNet) -> Flows {
        let is_about =
            |kind: &PodTraffic| matches!(kind, PodTraffic::Forwarded(it) if it.network == network);
        let test = self.tests.iter().find(|((kind, _), _)| is_about(kind)).map(|(_, test)| test);
        Flows {
            is_filtered: test.is_some_and(|it| it.misses >= MISSES),
            is_blocked: test.is_some_and(|it| it.problem.is_some()),
            ..Flows::default()
        }
    }

    /// Tests the way to a watched network again soon.
    pub(crate) fn suspect(&mut self, network: IpNet) {
        for ((kind, _), test) in &mut self.tests {
            if matches!(kind, PodTraffic::Forwarded(it) if it.network == network) {
                test.due = test.due.min(Some(Instant::now() + SUSPECT_INTERVAL));
            }
        }
    }

    /// Also lets packets between Pods and other networks pass the host's firewall from now on.
    pub(crate) fn open_to_outside(&mut self) {
        self.firewall.open_to_outside(&mut self.netlink);
    }

    /// Deletes Weft's rules in the host's firewall.
    pub(crate) fn close(&mut self) {
        self.firewall.restore(&mut self.netlink);
    }

    /// Checks whether the last packet has arrived, and updates the test's problem.
    fn judge(&mut self, test: &mut Test, kind: PodTraffic, range: IpNet, state: &PolicyState) {
        let Some(before) = test.pending.take() else { return };
        let arrivals = self.arrivals(kind, range, state);
        if arrivals.is_some_and(|arrivals| arrivals > before) {
            (test.misses, test.explained) = (0, None);
            if let Some(problem) = test.problem.take() {
                info!(code = problem.code, "test packets pass the host again");
            }
            return;
        }
        // The packet does not count as lost if the counter was replaced, or if a Pod has filled a TAP's queue.
        if arrivals == Some(before) && !(kind == PodTraffic::Pods && self.has_overflowed()) {
            test.misses = test.misses.saturating_add(1);
        }
        if test.misses < MISSES || kind == PodTraffic::Pods {
            test.due = None;
        }
        if test.misses >= MISSES
            && test.explained.is_none_or(|time| time.elapsed() > EXPLANATION_TIME)
        {
            test.explained = Some(Instant::now());
            let culprit = self.follow(kind, range, state);
            if self.arrivals(kind, range, state) > arrivals {
                (test.due, test.explained) = (None, None);
                return;
            }
            let why = self.firewall.explain(kind, range, culprit);
            let problem = why.map(|why| kind.code().with(why));
            if let Some(new) = problem.as_ref().filter(|_| problem != test.problem) {
                warn!("{new}");
            }
            test.problem = problem;
        }
    }

    /// Sends a test packet with the kernel's tracing, and returns the place at which it ends.
    fn follow(&mut self, kind: PodTraffic, range: IpNet, state: &PolicyState) -> Option<Culprit> {
        let packet = self.packet(kind, range, state)?;
        let token = u32::from_be_bytes(*packet.token.first_chunk()?);
        let mut watch = Watch::passive(&self.firewall.bridge, token).ok()?;
        self.port.tap.send(&packet.encode()?).ok()?;
        Culprit::of(watch.read(LOCAL_TIME).ok()??)
    }

    /// See [`Firewall::skip`].
    pub(crate) fn skip(&mut self, generation: u32) {
        self.firewall.skip(generation);
    }

    fn send(&mut self, test: &mut Test, kind: PodTraffic, range: IpNet, state: &PolicyState) {
        test.due = Some(Instant::now() + kind.interval());
        let Some(packet) = self.packet(kind, range, state) else {
            (test.misses, test.problem) = (0, None);
            return;
        };
        test.pending = self.arrivals(kind, range, state);
        // It fails while the port is down. The packet is lost then, as that of a Pod might be.
        let _ = test.pending.and(packet.encode()).map(|frame| self.port.tap.send(&frame));
    }

    /// Returns the test packet for a kind of traffic, unless the host lacks an address or a route for it.
    fn packet(&mut self, kind: PodTraffic, range: IpNet, state: &PolicyState) -> Option<Packet> {
        let gateway = gateway(state, range);
        let local = state.ports.values().flat_map(|port| &port.addresses);
        let local: BTreeSet<IpAddr> = local.filter(|it| range.contains(*it)).copied().collect();
        let [source, other] = spare_addresses(range, gateway, &local)?;
        // If Weft's rule is missing, the hop limit ends the packet at the next router at the latest.
        let (next_hop, destination, hop_limit) = match kind {
            PodTraffic::Pods => (self.port.data_plane, (other, DISCARD).into(), 64),
            PodTraffic::Dns => (self.port.bridge, (gateway?, 53).into(), 1),
            PodTraffic::Outside => {
                let outside = OUTSIDE.into_iter().find(|it| it.is_ipv6() == source.is_ipv6());
                (self.port.bridge, outside.filter(|it| has_route(*it))?, 2)
            }
            PodTraffic::Forwarded(Watched { sample, .. }) => {
                (self.port.bridge, Some((sample, DISCARD).into()).filter(|it| has_route(*it))?, 2)
            }
        };
        let token = if matches!(kind, PodTraffic::Forwarded(_)) { TEST_TOKEN } else { self.token };
        let source = (source, self.source_ports.next()?).into();
        Some(Packet { next_hop, source, destination, hop_limit, token })
    }

    /// Returns the number of test packets of this kind that have arrived.
    fn arrivals(&mut self, kind: PodTraffic, range: IpNet, state: &PolicyState) -> Option<u64> {
        let family = usize::from(range.addr().is_ipv6());
        let table = match kind {
            PodTraffic::Pods => {
                self.count_reflected();
                return self.reflected.get(family).copied();
            }
            PodTraffic::Dns => &POLICIES,
            PodTraffic::Outside => &NAT,
            PodTraffic::Forwarded(watched) => {
                let place = tested(&state.networks).position(|it| *it == watched)?;
                return compare::counters(&mut self.netlink, &NAT, TESTS).ok()?.get(place).copied();
            }
        };
        compare::counters(&mut self.netlink, table, ARRIVED).ok()?.get(family).copied()
    }

    fn count_reflected(&mut self) {
        /// The place of the EtherType's first byte.
        const KIND: usize = VNET_HEADER_LEN + 12;
        let mut buffer = [0; 128];
        for _ in 0..QUEUE {
            let Ok(len) = self.port.tap.recv(&mut buffer) else { return };
            if buffer.get(..len).is_some_and(|frame| frame.ends_with(&self.token)) {
                let [ipv4, ipv6] = &mut self.reflected;
                *if buffer[KIND] == 0x86 { ipv6 } else { ipv4 } += 1;
            }
        }
    }

    /// Returns whether one of the two TAPs has dropped frames since the last call, because its queue was full.
    fn has_overflowed(&mut self) -> bool {
        /// The column with the dropped frames of the direction towards the daemon.
        const DROPPED: usize = 11;
        let devices = std::fs::read_to_string("/proc/thread-self/net/dev").unwrap_or_default();
        let rows = devices.lines().filter_map(|row| row.trim_start().split_once(':'));
        let rows = rows.filter(|(name, _)| [TAP_NAME, CHECK_PORT].contains(name));
        let dropped =
            |(_, row): (_, &str)| row.split_whitespace().nth(DROPPED)?.parse::<u64>().ok();
        let overflows = rows.filter_map(dropped).sum();
        std::mem::replace(&mut self.overflows, overflows) < overflows
    }
}

fn gateway(state: &PolicyState, range: IpNet) -> Option<IpAddr> {
    state.gateway.addresses.iter().copied().find(|address| range.contains(address))
}

/// Returns whether the host has a route to an address. This sends nothing.
fn has_route(to: SocketAddr) -> bool {
    trace::own_address(to).is_ok()
}
