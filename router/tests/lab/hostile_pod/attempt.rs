//! One attempt of an attack: the addresses that its frame uses, and functions that create the frame.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV4};

use weft_layout::Mac;

use super::frames::{Content, Frame, Mark, Packet, ethertype};

/// The addresses of a Pod or a node.
#[derive(Debug, Clone)]
pub(super) struct Addresses {
    pub(super) mac: Mac,
    pub(super) v4: Ipv4Addr,
    /// `None` in an IPv4-only mesh.
    pub(super) v6: Option<Ipv6Addr>,
}

impl Addresses {
    /// Returns the link-local address, which follows from the MAC address.
    pub(super) fn link_local(&self) -> Ipv6Addr {
        weft_policy::link_local(self.mac.octets())
    }
}

/// The addresses and ports of one frame.
pub(super) struct Attempt<'a> {
    /// The attacker.
    pub(super) own: &'a Addresses,
    pub(super) target: &'a Addresses,
    /// Another Pod on the attacker's node, which the attacker impersonates.
    pub(super) other: &'a Addresses,
    /// The attacker's node.
    pub(super) node: &'a Addresses,
    pub(super) mark: Mark,
    /// A source port that no other attempt uses.
    pub(super) port: u16,
}

/// The only UDP port that policies allow.
pub(super) const ALLOWED: u16 = 7;
/// A UDP port that they do not allow.
pub(super) const DENIED: u16 = 9;

/// The multicast groups that the Pods join.
pub(super) const GROUP4: Ipv4Addr = Ipv4Addr::new(239, 255, 7, 7);
pub(super) const GROUP6: Ipv6Addr = Ipv6Addr::new(0xff05, 0, 0, 0, 0, 0, 7, 7);
/// Addresses that the Pods have on another interface than that of the mesh.
pub(super) const ELSEWHERE4: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 7);
pub(super) const ELSEWHERE6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0x77, 0, 0, 0, 0, 7);
/// The prefix that the attacker advertises as a router.
const FALSE_PREFIX: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0xbad, 0, 0, 0, 0, 0);

/// The status port, at the address of the attacker's node in the underlay.
pub(super) const STATUS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 99, 0, 1), 6782);

/// The UDP port from which the targets have a connection to the impersonated Pod.
pub(super) const CONNECTED: u16 = 7777;

/// The group of all IPv6 nodes on the link.
pub(super) const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

impl Attempt<'_> {
    /// Creates a UDP datagram to a port that policies do not allow.
    pub(super) fn udp(&self, source: impl Into<IpAddr>, destination: impl Into<IpAddr>) -> Packet {
        self.udp_at((self.port, DENIED), source, destination)
    }

    /// Creates a UDP datagram with these source and destination ports.
    pub(super) fn udp_at(
        &self,
        ports: (u16, u16),
        source: impl Into<IpAddr>,
        destination: impl Into<IpAddr>,
    ) -> Packet {
        Packet::udp(source, destination, ports, self.mark)
    }

    /// Creates a TCP segment that opens a connection from the attacker's own address.
    pub(super) fn syn(&self, destination: impl Into<IpAddr>, port: u16) -> Packet {
        let destination = destination.into();
        let source =
            if destination.is_ipv4() { self.own.v4.into() } else { self.own_v6(destination) };
        Packet::tcp(source, destination, (self.port, port), Packet::SYN, self.mark)
    }

    /// Returns the attacker's IPv6 address with the scope of the destination.
    fn own_v6(&self, destination: IpAddr) -> IpAddr {
        let link_local = matches!(destination, IpAddr::V6(to) if to.is_unicast_link_local());
        let global = self.own.v6.filter(|_| !link_local);
        global.unwrap_or_else(|| self.own.link_local()).into()
    }

    /// Creates a message of neighbour discovery. The mark is in a nonce option (RFC 3971, 5.3.2).
    pub(super) fn discovery(
        &self,
        source: Ipv6Addr,
        destination: Ipv6Addr,
        kind: u8,
        parts: &[&[u8]],
    ) -> Packet {
        let rest = [&parts.concat()[..], &[14, 1]].concat();
        Packet::icmp(source, destination, (kind, 0), &rest, self.mark)
    }

    /// Creates an option of neighbour discovery with the attacker's MAC address: 1 for that of the source, 2 for that of
    /// the target.
    pub(super) fn own_mac(&self, option: u8) -> Vec<u8> {
        [&[option, 1], &self.own.mac.octets()[..]].concat()
    }

    /// Creates an ARP message that claims that an IPv4 address has this MAC address: 1 is a request, 2 a reply.
    pub(super) fn arp(&self, operation: u8, mac: Mac, address: Ipv4Addr) -> Content {
        let parts: [&[u8]; 6] = [
            &[0, 1, 8, 0, 6, 4, 0, operation],
            &mac.octets(),
            &address.octets(),
            &self.target.mac.octets(),
            &self.target.v4.octets(),
            &self.mark,
        ];
        Content::Other(ethertype::ARP, parts.concat())
    }

    /// Creates a router advertisement with a default route and a prefix (RFC 4861, 4.2).
    pub(super) fn advertisement(&self, destination: Ipv6Addr) -> Packet {
        let parts: [&[u8]; 5] = [
            &[64, 0, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0],
            &[3, 4, 64, 0xc0, 0, 0, 7, 8, 0, 0, 7, 8, 0, 0, 0, 0],
            &FALSE_PREFIX.octets(),
            &self.own_mac(1),
            &[],
        ];
        self.discovery(self.own.link_local(), destination, 134, &parts)
    }

    /// Creates an ICMP error about a packet from the target to the other Pod: it was too big.
    pub(super) fn too_big(&self, target: impl Into<IpAddr>, other: impl Into<IpAddr>) -> Packet {
        let target = target.into();
        let about = self.udp_at((CONNECTED, ALLOWED), target, other).whole();
        let (kind, mtu) = if target.is_ipv4() { ((3, 4), 576_u32) } else { ((2, 0), 1280) };
        let source = if target.is_ipv4() { self.own.v4.into() } else { self.own_v6(target) };
        Packet::icmp(source, target, kind, &[&mtu.to_be_bytes(), &about[..]].concat(), self.mark)
    }

    /// Addresses a packet to any MAC address.
    pub(super) fn to_mac(&self, to: Mac, packet: Packet) -> Option<Frame> {
        Some(Frame { from: self.own.mac, to, content: Content::Ip(packet) })
    }

    /// Addresses a packet to the target's MAC address.
    pub(super) fn to_target(&self, packet: Packet) -> Option<Frame> {
        self.to_mac(self.target.mac, packet)
    }

    /// Creates a UDP datagram to a multicast group or a broadcast address.
    pub(super) fn to_group(&self, group: impl Into<IpAddr>) -> Option<Frame> {
        let group = group.into();
        let source = if group.is_ipv4() { self.own.v4.into() } else { self.own_v6(group) };
        self.to_mac(group_mac(group), self.udp(source, group))
    }

    /// Creates a frame that carries neither IP nor ARP. `head` is the beginning of its content.
    pub(super) fn other_protocol(&self, to: Mac, kind: u16, head: &[u8]) -> Option<Frame> {
        let bytes = [head, &[0; 32], &self.mark].concat();
        Some(Frame { from: self.own.mac, to, content: Content::Other(kind, bytes) })
    }
}

/// Returns the MAC address of a multicast group (RFC 1112, 6.4; RFC 2464, 7), or of broadcasts.
pub(super) fn group_mac(group: IpAddr) -> Mac {
    match group {
        IpAddr::V4(group) if group.is_multicast() => {
            let [_, b, c, d] = group.octets();
            Mac::new([0x01, 0, 0x5e, b & 0x7f, c, d])
        }
        IpAddr::V4(_) => Mac::new([0xff; 6]),
        IpAddr::V6(group) => {
            let [.., a, b, c, d] = group.octets();
            Mac::new([0x33, 0x33, a, b, c, d])
        }
    }
}

/// Returns the solicited-node group of an address (RFC 4291, 2.7.1).
pub(super) fn solicited_node(address: Ipv6Addr) -> Ipv6Addr {
    let [.., a, b, c] = address.octets();
    Ipv6Addr::from([0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, a, b, c])
}
