//! Tests whether the connections of other Nodes to this host fare alike with and without the mesh.
//!
//! They keep their addresses there, but arrive on the bridge. So one probe enters at the bridge, and one at the card. That is done for
//! the ports at which the host listens and for real connections, and only if a rule looks at the interface at all.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use weft_api::diagnosis::{Diagnosis, few};
use weft_api::publish::PortProtocol;
use weft_api::trace::Tuple;
use weft_desired::networks::NodeRoutes;

use super::advice::Culprit;
use super::{Chain, legacy_program, nft};
use crate::netfilter::compare::generation;
use crate::netfilter::netlink::Netfilter;
use crate::trace::{Entry, Watch};

/// The least time between two readings of the rules and the sockets.
const READING_INTERVAL: Duration = Duration::from_secs(5);
/// The time for which a result holds if no rule changes, and the same if it is a warning. Sets and legacy rules change unnoticed.
const VALIDITY: [Duration; 2] = [Duration::from_secs(3600), Duration::from_secs(60)];
/// The time for which a real connection is remembered.
const REMEMBERED: Duration = Duration::from_secs(600);
/// The maximum number of tests, and the number of other Nodes from which each listening port is tested.
const MAX_TESTS: usize = 256;
const SOURCES: usize = 2;

/// Whether it is the way through the mesh that is closed, with the warning.
type Finding = (bool, Diagnosis);

/// A probe could not be sent or followed, so nothing is known.
#[derive(Debug)]
struct Unprobed;

#[derive(Debug, Default)]
struct Test {
    /// The time of the last real connection.
    used: Option<Instant>,
    probed: Option<Instant>,
    finding: Option<Finding>,
    /// The pause before the next attempt, if the last one had no result. It doubles, because some hosts never allow probes.
    retry: Option<Duration>,
}

impl Test {
    fn is_due(&self, now: Instant) -> bool {
        let pause = self.retry.unwrap_or(VALIDITY[usize::from(self.finding.is_some())]);
        self.probed.is_none_or(|time| now >= time + pause)
    }

    fn note_result(&mut self, result: Result<Option<Finding>, Unprobed>, now: Instant) {
        let pause = self.retry.map_or(READING_INTERVAL, |last| VALIDITY[0].min(2 * last));
        self.retry = result.is_err().then_some(pause);
        (self.probed, self.finding) = (Some(now), result.unwrap_or_default());
    }
}

/// The tests, by their connections without a source port.
#[derive(Debug, Default)]
pub(crate) struct NodePorts {
    tests: BTreeMap<Tuple, Test>,
    chains: Vec<Chain>,
    /// The generation of the nftables ruleset at which the chains were read.
    generation: Option<u32>,
    read: Option<Instant>,
}

impl NodePorts {
    /// Notes a real connection.
    pub(crate) fn note(&mut self, mut tuple: Tuple, nodes: &NodeRoutes) {
        tuple.source.set_port(0);
        if concerns(nodes, &tuple)
            && let Some(test) = self.test(tuple)
        {
            test.used = Some(Instant::now());
        }
    }

    /// Returns a test. To make room, one with a real connection goes, so that a port scan blocks no later tests.
    fn test(&mut self, tuple: Tuple) -> Option<&mut Test> {
        if self.tests.len() >= MAX_TESTS && !self.tests.contains_key(&tuple) {
            let used = self.tests.iter().filter(|(_, test)| test.used.is_some());
            let (&oldest, _) = used.min_by_key(|(_, test)| (test.finding.is_some(), test.used))?;
            self.tests.remove(&oldest);
        }
        Some(self.tests.entry(tuple).or_default())
    }

    fn may_differ(&self) -> bool {
        self.chains.iter().flat_map(|chain| &chain.rules).any(|rule| rule.reads_interface)
            || legacy_program(false).or(legacy_program(true)).is_some()
    }

    fn read(&mut self, netlink: &mut Netfilter, bridge: &str, nodes: &NodeRoutes) {
        // The kernel's notifications about changes can be lost.
        let generation = generation(netlink).ok().flatten();
        if (generation.is_none() || generation != self.generation)
            && let Ok(mut chains) = nft::chains_at(netlink, bridge, &[nft::PREROUTING, nft::INPUT])
        {
            // kube-proxy rewrites its chains all the time.
            chains
                .iter_mut()
                .for_each(|chain| chain.rules.retain(|rule| !rule.chain.starts_with("KUBE-")));
            chains.retain(|chain| !matches!(&chain.place, super::Place::Nft { table, .. } if table == "kube-proxy"));
            if chains != self.chains {
                self.tests.values_mut().for_each(|test| test.probed = None);
            }
            (self.chains, self.generation) = (chains, generation);
        }
        let listening = if self.may_differ() { listening(nodes) } else { BTreeSet::new() };
        self.tests.retain(|tuple, test| {
            listening.contains(tuple)
                || concerns(nodes, tuple)
                    && test.used.is_some_and(|time| time.elapsed() < REMEMBERED)
        });
        for tuple in listening.into_iter().take(MAX_TESTS * 3 / 4) {
            self.test(tuple);
        }
    }

    /// Runs a test if one is due. Returns a warning about the ports that the mesh closes, and one about those that it opens.
    pub(crate) fn check(
        &mut self,
        netlink: &mut Netfilter,
        bridge: &str,
        nodes: &NodeRoutes,
    ) -> Vec<Diagnosis> {
        if self.read.is_none_or(|time| time.elapsed() >= READING_INTERVAL) {
            self.read = Some(Instant::now());
            self.read(netlink, bridge, nodes);
        }
        if !self.may_differ() {
            self.tests.clear();
        }
        let now = Instant::now();
        let due = self.tests.iter_mut().filter(|(_, test)| test.is_due(now));
        if let Some((tuple, test)) =
            due.min_by_key(|(_, test)| (test.probed, test.finding.is_none(), test.used.is_none()))
        {
            test.note_result(compare(bridge, *tuple), now);
        }
        [true, false].into_iter().filter_map(|is_closed| self.warning(is_closed)).collect()
    }

    fn warning(&self, is_closed: bool) -> Option<Diagnosis> {
        let mut found = Vec::from_iter(self.tests.iter().filter_map(|(tuple, test)| {
            let (_, why) = test.finding.as_ref().filter(|(closed, _)| *closed == is_closed)?;
            Some((test.used.is_none(), tuple.destination.port(), why))
        }));
        found.sort_by_key(|(is_unused, ..)| *is_unused);
        let (_, first, why) = *found.first()?;
        let others = few(BTreeSet::from_iter(
            found.iter().map(|(_, port, _)| *port).filter(|port| *port != first),
        ));
        let others =
            if others.is_empty() { others } else { format!("; the same holds for port {others}") };
        Some(Diagnosis { cause: format!("{}{others}", why.cause), ..why.clone() })
    }
}

fn concerns(nodes: &NodeRoutes, Tuple { source, destination, .. }: &Tuple) -> bool {
    nodes.near.contains(&source.ip())
        && nodes.own.contains(&destination.ip())
        && !nodes.control_ports.contains(&destination.port())
}

/// Returns connections from other Nodes to each TCP port at which this one listens.
fn listening(nodes: &NodeRoutes) -> BTreeSet<Tuple> {
    let mut all = BTreeSet::new();
    for (socket, own) in itertools::iproduct!(listeners(), &nodes.own) {
        let is_for_own = socket.ip() == *own
            || socket.ip().is_unspecified() && (socket.is_ipv6() || own.is_ipv4());
        for source in nodes
            .near
            .iter()
            .filter(|other| is_for_own && other.is_ipv4() == own.is_ipv4())
            .take(SOURCES)
        {
            all.insert(Tuple {
                protocol: PortProtocol::Tcp,
                source: (*source, 0).into(),
                destination: (*own, socket.port()).into(),
            });
        }
    }
    all.retain(|tuple| concerns(nodes, tuple));
    all
}

/// Returns the listening sockets. The kernel lists them first, with each address as words in the host's byte order.
fn listeners() -> Vec<SocketAddr> {
    use std::io::{BufRead, BufReader};
    let socket = |line: String| {
        let mut columns = line.split_whitespace();
        let (address, port) =
            columns.nth(1).filter(|_| columns.nth(1) == Some("0A"))?.split_once(':')?;
        let words = (0..4).map_while(|place| {
            u32::from_str_radix(address.get(place * 8..place * 8 + 8)?, 16).ok()
        });
        let bytes = Vec::from_iter(words.flat_map(u32::to_ne_bytes));
        let address = <[u8; 4]>::try_from(&bytes[..])
            .map(IpAddr::from)
            .or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from));
        Some(SocketAddr::new(address.ok()?.to_canonical(), u16::from_str_radix(port, 16).ok()?))
    };
    let files = ["tcp", "tcp6"]
        .into_iter()
        .flat_map(|name| std::fs::File::open(format!("/proc/thread-self/net/{name}")));
    files
        .flat_map(|file| BufReader::new(file).lines().skip(1).map_while(|line| socket(line.ok()?)))
        .collect()
}

/// Returns a finding if exactly one of the two probes is dropped.
fn compare(bridge: &str, tuple: Tuple) -> Result<Option<Finding>, Unprobed> {
    let (from, port) =
        (tuple.source.ip(), format!("{}/{}", tuple.destination.port(), tuple.protocol));
    let direct = Entry::from_outside(from).ok_or(Unprobed)?;
    let Entry::Interface { name: card, .. } = &direct else { return Ok(None) };
    let follow = |entry: &Entry| {
        Watch::once(bridge, tuple, entry).ok().flatten().map(Culprit::of).ok_or(Unprobed)
    };
    let (is_closed, culprit) = match (follow(&Entry::from_link(bridge, from))?, follow(&direct)?) {
        (Some(culprit), None) => (true, culprit),
        (None, Some(culprit)) => (false, culprit),
        _ => return Ok(None),
    };
    let (fate, [closed, open]) =
        if is_closed { ("do not reach", [bridge, card]) } else { ("reach", [card, bridge]) };
    let cause = format!(
        "the Pods of the node {from} {fate} port {port} of this host, because they arrive on {bridge}, and its firewall closes \
         the port on {closed} ({culprit}) but not on {open}"
    );
    let Some(owner) = culprit.owner_or_legacy("INPUT", from.is_ipv6()) else { return Ok(None) };
    let fix = owner.decide_for_node(bridge, tuple, is_closed);
    let diagnosis = Diagnosis::new(cause)
        .advise("write the rules for other nodes by source instead of by interface")
        .fix(fix);
    Ok(Some((is_closed, diagnosis)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_probe_does_not_count_as_an_open_port() {
        let (mut test, start) = (Test::default(), Instant::now());
        let mut attempts = Vec::new();
        for second in 0..4000 {
            let now = start + Duration::from_secs(second);
            if test.is_due(now) {
                attempts.push(second);
                test.note_result(if second < 30 { Err(Unprobed) } else { Ok(None) }, now);
            }
        }
        assert_eq!(attempts, [0, 5, 15, 35, 3635]);
    }

    #[test]
    fn port_scan_leaves_room_for_later_tests() {
        let to = |port| Tuple {
            protocol: PortProtocol::Tcp,
            source: ([192, 0, 2, 1], 0).into(),
            destination: ([192, 0, 2, 2], port).into(),
        };
        let mut ports = NodePorts::default();
        ports.test(to(22));
        for port in 100..1000 {
            ports.test(to(port)).unwrap().used = Some(Instant::now());
        }
        assert!(ports.test(to(10_250)).is_some() && ports.tests.contains_key(&to(22)));
        assert_eq!(ports.tests.len(), MAX_TESTS);
    }
}
