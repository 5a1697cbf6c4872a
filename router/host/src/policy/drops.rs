//! Reads the log of dropped packets from the kernel (NFLOG) and keeps the last entries.
//!
//! The rules limit the number of logged packets, so that a flood costs little. They count all packets.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwap;
use nix::net::if_::if_indextoname;
use weft_api::enforcement::DroppedPacket;
use weft_api::flows::Port;
use weft_api::flows::Protocol::{Icmp, Other};
use weft_desired::policy::PolicyState;
use weft_layout::Mac;
use weft_policy::nft::{LOG_GROUP, drop_reason, is_denial};
use weft_policy::{Cluster, Connection, Direction, Endpoint, Family, Pod, Protocol, Traffic};

use crate::firewall::dropped::{SAMPLE, Sample};
use crate::flows::{self, Recorder};
use crate::netfilter::listener::Listener;
use crate::netfilter::netlink::{ACK, Netfilter, Request, Subsystem, array, find, number, text};
use crate::trace::probe::{SIGNATURE, tuple_of};

/// The number of entries that are kept.
const KEPT: usize = 1000;
/// The number of bytes that the kernel copies from each packet.
const SNAP: u32 = 96;

/// Messages and attributes of `linux/netfilter/nfnetlink_log.h`.
const CONFIG: u8 = 1;
const CONFIG_COMMAND: u16 = 1;
const CONFIG_MODE: u16 = 2;
const BIND: u8 = 1;
const COPY_PACKET: u8 = 2;
const PACKET_HEADER: u16 = 1;
/// The numbers of two hooks in that header.
const PRE_ROUTING: u8 = 0;
const LOCAL_IN: u8 = 1;
/// The interface, and the port of the bridge, on which the packet has arrived.
const INTERFACE_IN: u16 = 4;
const PORT_IN: u16 = 6;
/// The port of the bridge that the packet would have left by.
const PORT_OUT: u16 = 7;
const PAYLOAD: u16 = 9;
const PREFIX: u16 = 10;
const LINK_HEADER: u16 = 16;

/// The last dropped packets.
#[derive(Debug, Default)]
pub(super) struct Log {
    kept: VecDeque<DroppedPacket>,
    last: u64,
}

impl Log {
    /// Returns the entries after one, oldest first.
    pub(super) fn after(&self, sequence: u64) -> Vec<DroppedPacket> {
        self.kept.iter().filter(|packet| packet.sequence > sequence).cloned().collect()
    }

    fn push(&mut self, mut packet: DroppedPacket) {
        self.last += 1;
        packet.sequence = self.last;
        if self.kept.len() == KEPT {
            self.kept.pop_front();
        }
        self.kept.push_back(packet);
    }
}

/// Starts the thread that reads the log. `state` is for the names of Pods. Only one socket can read the log group,
/// so the thread also passes the samples of new connections to `sampled`.
///
/// # Errors
/// The kernel does not support NFLOG, or another program reads the group.
pub(super) fn start(
    state: Arc<ArcSwap<PolicyState>>,
    log: Arc<Mutex<Log>>,
    recorder: Option<Arc<Recorder>>,
    sampled: impl Fn(Sample) + Send + 'static,
) -> io::Result<Listener> {
    let mut socket = Netfilter::default();
    let mut configure = |kind, value: &[u8]| {
        let request = Request::new(Subsystem::Log, CONFIG, ACK, 0, LOG_GROUP);
        socket.ask(&request.attribute(kind, value), |_| {})
    };
    configure(CONFIG_COMMAND, &[BIND, 0, 0, 0])?;
    let mut mode = SNAP.to_be_bytes().to_vec();
    mode.extend([COPY_PACKET, 0]);
    configure(CONFIG_MODE, &mode)?;
    Listener::start("weft-drops", socket, move |message| {
        let Some((_, message)) = message else {
            return recorder.iter().for_each(|recorder| recorder.note_unlogged());
        };
        if text(message, PREFIX) == SAMPLE {
            sample(message, &state.load()).into_iter().for_each(&sampled);
        } else if let Some(packet) = describe(message, &state.load(), now_ms()) {
            if let Some((recorder, ends)) =
                recorder.as_ref().zip(denied_connection(message, &packet))
            {
                recorder.note(ends, Some(packet.reason.clone()));
            }
            log.lock().unwrap_or_else(PoisonError::into_inner).push(packet);
        }
    })
}

/// Returns the connection that a logged packet was to open, if policies or networks have denied it.
fn denied_connection(message: &[u8], logged: &DroppedPacket) -> Option<flows::Ends> {
    let header = transport(find(message, PAYLOAD)?)?;
    if !is_denial(&text(message, PREFIX)) || header.get(14..16) == Some(&SIGNATURE.to_be_bytes()) {
        return None;
    }
    let known = Protocol::ALL.into_iter().find(|protocol| protocol.as_str() == logged.protocol);
    let (port, identifier) = match known.zip(logged.port) {
        Some((protocol, number)) => (weft_flows::port_of(protocol, number), header.get(..2)),
        None if logged.protocol.starts_with("ICMP") => {
            (Port { protocol: Icmp, port: None }, header.get(4..6))
        }
        None => (Port { protocol: Other, port: None }, None),
    };
    let source_port = identifier.and_then(|bytes| bytes.try_into().ok()).map(u16::from_be_bytes);
    Some(flows::Ends {
        source: logged.source.parse().ok()?,
        source_port,
        destination: logged.destination.parse().ok()?,
        host_port: None,
        is_masqueraded: false,
        port,
    })
}

/// Returns the part of a packet after its IP header.
fn transport(packet: &[u8]) -> Option<&[u8]> {
    let first = packet.first()?;
    packet.get(if first >> 4 == 4 { usize::from(first & 15) * 4 } else { 40 }..)
}

/// Reads the sample of a new connection.
fn sample(message: &[u8], state: &PolicyState) -> Option<Sample> {
    let (packet, [.., hook]) = (find(message, PAYLOAD)?, array::<3>(message, PACKET_HEADER)?);
    let tuple = tuple_of(packet, transport(packet)?)?;
    let name = |attribute| if_indextoname(number(message, attribute)?).ok()?.into_string().ok();
    let port =
        name(PORT_IN).filter(|port| state.ports.contains_key(port) || crate::is_own_port(port));
    let is_from_outside_to_host = port.is_none() && hook == PRE_ROUTING;
    let (interface, macs) = match port {
        Some(name) => {
            let (to, rest) = find(message, LINK_HEADER)?.split_first_chunk()?;
            let to = Some(Mac::new(*to)).filter(|mac| !mac.is_group())?;
            (Some(name), Some([Mac::new(*rest.first_chunk()?), to]))
        }
        None if i32::from(hook) == nix::libc::NF_INET_LOCAL_OUT => (None, None),
        None => (Some(name(INTERFACE_IN)?), None),
    };
    Some(Sample { tuple, interface, macs, is_from_outside_to_host })
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Creates an entry from a message of the log.
fn describe(message: &[u8], state: &PolicyState, time_ms: u64) -> Option<DroppedPacket> {
    let [high, low, hook] = array(message, PACKET_HEADER)?;
    let ether_type = u16::from_be_bytes([high, low]);
    let packet = find(message, PAYLOAD)?;
    let prefix = find(message, PREFIX).unwrap_or_default();
    let prefix = String::from_utf8_lossy(prefix).trim_end_matches('\0').to_owned();
    let (source, destination, protocol, port) = match ether_type {
        0x0800 => ipv4(packet)?,
        0x86dd => ipv6(packet)?,
        0x0806 => {
            let address = |at: usize| Some(IpAddr::from(*packet.get(at..)?.first_chunk::<4>()?));
            (address(14)?, address(24)?, "ARP".to_owned(), None)
        }
        _ => return None,
    };
    let named = |address: IpAddr| {
        let mut pods = state.cluster.all_pods().filter(|pod| pod.is_selectable());
        pods.find(|pod| pod.all_addresses().any(|known| known == address))
    };
    // Each receiver gets its own copy of a broadcast or multicast packet. Its port identifies it.
    let receiver = || {
        let port = if_indextoname(number(message, PORT_OUT)?).ok()?;
        named(*state.ports.get(port.to_str().ok()?)?.addresses.first()?)
    };
    let (from, to) = (named(source), named(destination).or_else(receiver));
    // The policies of a Pod apply to its further addresses too.
    let owner = |address| {
        let mut ports = state.ports.values();
        named(
            *ports
                .find(|it| it.prefixes.iter().any(|it| it.contains(&address)))?
                .addresses
                .first()?,
        )
    };
    let end = |pod: Option<_>, address| {
        pod.map_or(Endpoint::Address(address), |pod| Endpoint::PodAt(pod, address))
    };
    let known = Protocol::ALL.into_iter().find(|it| it.as_str() == protocol);
    let traffic = known.zip(port).map_or(Traffic::Portless, |(it, port)| Traffic::Port(it, port));
    let asked = |from, to| Connection::new(from, to, Family::of(source), traffic);
    let reason = match prefix.as_str() {
        "ingress" => {
            let to = end(to.or_else(|| owner(destination)), destination);
            denial(&state.cluster, &asked(end(from, source), to), Direction::Ingress)
        }
        "egress" => {
            let to = match hook {
                LOCAL_IN => Endpoint::OwnNode(destination),
                _ => end(named(destination), destination),
            };
            let from = end(from.or_else(|| owner(source)), source);
            denial(&state.cluster, &asked(from, to), Direction::Egress)
        }
        other => drop_reason(other).unwrap_or(other).to_owned(),
    };
    Some(DroppedPacket {
        sequence: 0,
        time_ms,
        source: source.to_string(),
        source_pod: from.map(Pod::full_name),
        destination: destination.to_string(),
        destination_pod: to.map(Pod::full_name),
        protocol,
        port,
        reason,
    })
}

/// Returns a text with the rule that denies a connection, or else with the policies that isolate its Pod.
fn denial(cluster: &Cluster, connection: &Connection<'_>, direction: Direction) -> String {
    let (word, verdict) = (direction.as_str(), cluster.evaluate(connection));
    let (decision, subject) = match direction {
        Direction::Ingress => (verdict.ingress, connection.destination),
        Direction::Egress => (verdict.egress, connection.source),
    };
    if !decision.allowed && decision.is_by_tier() {
        return format!("denied for {word}: {decision}");
    }
    let isolating = subject.pod().into_iter().flat_map(|pod| cluster.isolating(pod, direction));
    let names: Vec<_> = isolating.map(|it| format!("{}/{}", it.namespace, it.name)).collect();
    if names.is_empty() {
        return format!("isolated for {word}");
    }
    format!("isolated for {word} by {}", names.join(", "))
}

type Ends = (IpAddr, IpAddr, String, Option<u16>);

fn ipv4(packet: &[u8]) -> Option<Ends> {
    let length = usize::from(packet.first()? & 15) * 4;
    let address = |at: usize| Some(IpAddr::from(*packet.get(at..)?.first_chunk::<4>()?));
    let (protocol, port) = carried(*packet.get(9)?, packet.get(length..).unwrap_or_default());
    Some((address(12)?, address(16)?, protocol, port))
}

fn ipv6(packet: &[u8]) -> Option<Ends> {
    let address = |at: usize| Some(IpAddr::from(*packet.get(at..)?.first_chunk::<16>()?));
    let (protocol, port) = carried(*packet.get(6)?, packet.get(40..).unwrap_or_default());
    Some((address(8)?, address(24)?, protocol, port))
}

/// Returns the name of a protocol and the destination port.
fn carried(number: u8, header: &[u8]) -> (String, Option<u16>) {
    let port = header.get(2..).and_then(|rest| rest.first_chunk()).copied();
    let port = port.map(u16::from_be_bytes);
    match Protocol::ALL.into_iter().find(|protocol| protocol.number() == number) {
        Some(protocol) => (protocol.to_string(), port),
        None if number == 1 => ("ICMP".to_owned(), None),
        None if number == 58 => ("ICMPv6".to_owned(), None),
        None => (number.to_string(), None),
    }
}
