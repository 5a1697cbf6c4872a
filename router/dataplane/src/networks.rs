//! The forwarding tables for addresses outside the mesh's ranges. Packets between Pods never touch them.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use weft_crypto::PeerName;
use weft_forwarding::{ETHERNET_LEN, IPV6_LEN};
use weft_layout::Mac;

use crate::arrivals::Phase;
use crate::frame::part;
use crate::ranges::PrefixMap;
use crate::{Arrivals, Hop, PeerSlot};

const TCP: u8 = 6;
const UDP: u8 = 17;

/// The protocol and the ports under which packets without ports are remembered.
const ANY_STREAM: Option<(u8, [[u8; 2]; 2])> = Some((UDP, [[0; 2]; 2]));

/// The offset of the flags in a TCP header, and some of them.
const TCP_FLAGS: usize = 13;
const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;

/// The nodes that lead to some addresses.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Gateways {
    /// The next hops, the best one first. A flow stays with the hop from which its packets arrive.
    pub hops: Vec<Hop>,
    /// The peers that may send packets from these addresses.
    pub senders: Vec<PeerSlot>,
    /// Whether this node announces the addresses too.
    pub is_shared: bool,
    /// The nodes that keep their flows, although they get no new ones.
    pub expected: Vec<Expected>,
}

/// A gateway that may be restarting, or may be wrong about its failure. Its connections would break at another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Expected {
    /// The node.
    pub node: PeerName,
    /// The next hop towards the node.
    pub hop: Hop,
    /// Whether it keeps UDP streams as well as TCP connections.
    pub keeps_udp: bool,
}

/// The contents of [`crate::TablesSpec::networks`].
#[derive(Clone, Default, Debug)]
pub struct NetworksSpec {
    /// The groups to which the next three fields refer by their indices.
    pub gateways: Vec<Gateways>,
    /// The announced prefixes. The longest one applies.
    pub routed: Vec<(IpNet, usize)>,
    /// The announced prefixes in which this host is itself. They apply only to packets that are sent to the data plane on purpose.
    pub adjacent: Vec<(IpNet, usize)>,
    /// The addresses of local Pods whose other packets go to an exit.
    pub exit_elsewhere: BTreeMap<IpAddr, usize>,
    /// The prefixes to which this node leads, with the MAC address of the host or of a Pod.
    pub served: Vec<(IpNet, Mac)>,
    /// The addresses of Pods for which this host is an exit.
    pub remote_exit_users: BTreeSet<IpAddr>,
    /// The networks from which other hosts let connections into the mesh.
    pub returns: Vec<IpNet>,
    /// The memory of flows, which outlasts a snapshot.
    pub arrivals: Arc<Arrivals>,
}

/// The two ends of packets between an outside address and the mesh.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flow {
    outside: IpAddr,
    inside: IpAddr,
    /// The protocol, and the ports in the same order, if the packet shows any.
    ports: Option<(u8, [[u8; 2]; 2])>,
    /// The packet's flags, if it is of TCP.
    flags: Option<u8>,
}

impl Flow {
    pub(crate) fn inbound(frame: &[u8], source: IpAddr, destination: IpAddr) -> Self {
        let header = transport(frame, source);
        let (ports, flags) = (header.and_then(ports), header.and_then(flags));
        Self { outside: source, inside: destination, ports, flags }
    }

    pub(crate) fn outbound(frame: &[u8], source: IpAddr, destination: IpAddr) -> Self {
        let header = transport(frame, source);
        let ports = header.and_then(ports).map(|(protocol, [from, to])| (protocol, [to, from]));
        Self { outside: destination, inside: source, ports, flags: header.and_then(flags) }
    }

    fn is_opening(self) -> bool {
        self.flags.is_some_and(|flags| flags & (SYN | ACK) == SYN)
    }

    fn phase(self) -> Phase {
        match self.flags {
            Some(flags) if flags & (FIN | RST) != 0 => Phase::Ended,
            Some(flags) if flags & (SYN | ACK) == SYN | ACK => Phase::Accepted,
            Some(flags) if flags & ACK != 0 => Phase::Open,
            Some(_) | None => Phase::Loose,
        }
    }

    /// Returns the keys for this connection, and for any packets between its addresses. Fragments have no ports, and count for
    /// every UDP stream.
    fn keys(self) -> [impl Hash; 2] {
        [self.ports.or(ANY_STREAM), None].map(|ports| (self.outside, self.inside, ports))
    }

    /// Returns the keys under which the way back is looked up, in order. A new UDP stream finds none, and takes the best gateway.
    fn wanted_keys(self) -> [impl Hash; 2] {
        let fallback = ANY_STREAM.filter(|_| matches!(self.ports, Some((UDP, _))));
        [self.ports, fallback].map(|ports| (self.outside, self.inside, ports))
    }
}

/// Returns the protocol and the payload of an unfragmented packet of TCP or UDP.
fn transport(frame: &[u8], source: IpAddr) -> Option<(u8, &[u8])> {
    let packet = frame.get(ETHERNET_LEN..)?;
    let (protocol, start) = if source.is_ipv4() {
        let is_whole = u16::from_be_bytes(part(packet, 6)?).trailing_zeros() >= 14;
        (packet.get(9).filter(|_| is_whole)?, usize::from(packet.first()? & 0x0f) * 4)
    } else {
        (packet.get(6)?, IPV6_LEN)
    };
    matches!(*protocol, TCP | UDP).then_some((*protocol, packet.get(start..)?))
}

/// Returns the protocol, and the source and destination ports.
fn ports((protocol, header): (u8, &[u8])) -> Option<(u8, [[u8; 2]; 2])> {
    Some((protocol, [part(header, 0)?, part(header, 2)?]))
}

/// Returns the flags of a packet of TCP.
fn flags((protocol, header): (u8, &[u8])) -> Option<u8> {
    header.get(TCP_FLAGS).copied().filter(|_| protocol == TCP)
}

/// The part of a snapshot for outside addresses.
#[derive(Debug)]
pub(crate) struct Networks {
    gateways: Vec<Gateways>,
    routed: PrefixMap<usize>,
    adjacent: PrefixMap<usize>,
    exit_elsewhere: BTreeMap<IpAddr, usize>,
    served: PrefixMap<Mac>,
    remote_exit_users: BTreeSet<IpAddr>,
    returns: Vec<IpNet>,
    arrivals: Arc<Arrivals>,
    /// The hash of the name of the peer in each slot.
    hashes: Vec<u64>,
}

impl Networks {
    pub(crate) fn new(spec: NetworksSpec, peers: impl Iterator<Item = PeerName>) -> Self {
        Self {
            routed: PrefixMap::new(&spec.routed),
            adjacent: PrefixMap::new(&spec.adjacent),
            served: PrefixMap::new(&spec.served),
            hashes: peers.map(|peer| spec.arrivals.hash_of_peer(&peer)).collect(),
            gateways: spec.gateways,
            exit_elsewhere: spec.exit_elsewhere,
            remote_exit_users: spec.remote_exit_users,
            returns: spec.returns,
            arrivals: spec.arrivals,
        }
    }

    /// Returns the nodes that announce an address.
    pub(crate) fn gateways_to(&self, address: IpAddr) -> Option<&Gateways> {
        self.gateways.get(self.routed.get(address)?)
    }

    /// Returns the nodes that announce an address in one of the host's own networks.
    pub(crate) fn adjacent(&self, address: IpAddr) -> Option<&Gateways> {
        self.gateways.get(self.adjacent.get(address)?)
    }

    /// Returns the exit nodes of a local Pod.
    pub(crate) fn exit_of(&self, pod: IpAddr) -> Option<&Gateways> {
        self.gateways.get(*self.exit_elsewhere.get(&pod)?)
    }

    /// Returns the MAC address of the host or the Pod that leads to an address.
    pub(crate) fn server_of(&self, address: IpAddr) -> Option<Mac> {
        self.served.get(address)
    }

    /// Returns whether this host is an exit for a Pod.
    pub(crate) fn is_exit_for(&self, pod: IpAddr) -> bool {
        self.remote_exit_users.contains(&pod)
    }

    /// Returns whether another host lets connections from this address into the mesh.
    pub(crate) fn returns_to(&self, address: IpAddr) -> bool {
        self.returns.iter().any(|network| network.contains(&address))
    }

    /// Remembers that a packet of a flow came from a peer.
    pub(crate) fn note(&self, flow: Flow, from: PeerSlot) {
        let Some(peer) = self.hashes.get(from.0) else { return };
        for (key, phase) in flow.keys().into_iter().zip([flow.phase(), Phase::Loose]) {
            self.arrivals.note(key, *peer, phase);
        }
    }

    /// Notes a packet to the outside, which may end its connection.
    pub(crate) fn note_sent(&self, flow: Flow) {
        if flow.phase() == Phase::Ended {
            let [key, _] = flow.keys();
            self.arrivals.note_end(key);
        }
    }

    /// Returns the peer from which the last packet of a flow came, or else the last one between its addresses.
    pub(crate) fn origin(&self, flow: Flow) -> Option<PeerSlot> {
        self.peer_by(flow.wanted_keys()).or_else(|| self.peer_by(flow.keys()))
    }

    fn peer_by(&self, keys: [impl Hash; 2]) -> Option<PeerSlot> {
        let mut peers = keys.into_iter().filter_map(|key| self.arrivals.peer_of(key));
        peers.find_map(|peer| self.hashes.iter().position(|hash| *hash == peer).map(PeerSlot))
    }

    /// Returns the next hop of a flow that waits for its gateway. A new flow never does.
    pub(crate) fn expected(&self, gateways: &Gateways, flow: Flow) -> Option<Hop> {
        let (protocol, _) = flow.ports.filter(|_| !gateways.expected.is_empty())?;
        let peer = self.arrivals.peer_of(flow.keys().first()?)?;
        let found =
            gateways.expected.iter().find(|it| self.arrivals.hash_of_peer(&it.node) == peer)?;
        (protocol == TCP || found.keeps_udp).then_some(found.hop)
    }

    /// Returns the next hop for a packet of a flow.
    pub(crate) fn choose(&self, gateways: &Gateways, flow: Flow) -> Hop {
        if let Some(hop) = self.expected(gateways, flow) {
            return hop;
        }
        match gateways.hops[..] {
            [] => Hop::Unreachable,
            [only] => only,
            [best, ..] if flow.is_opening() => best,
            [best, ..] => {
                let known = self.peer_by(flow.wanted_keys()).map(Hop::Peer);
                known.filter(|hop| gateways.hops.contains(hop)).unwrap_or(best)
            }
        }
    }

    /// Does the same among the nodes of an exit. A stream stays with another than the best one only while it gets replies.
    pub(crate) fn choose_exit(&self, nodes: &Gateways, flow: Flow) -> Hop {
        let hop = self.choose(nodes, flow);
        if matches!(flow.ports, Some((UDP, _)))
            && nodes.hops.iter().skip(1).any(|other| *other == hop)
        {
            flow.wanted_keys().into_iter().for_each(|key| self.arrivals.note_request(key));
        }
        hop
    }
}
