//! The table of attacks: what a hostile Pod sends, to which targets, and which protections stop it.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::attempt::{
    ALL_NODES, Attempt, DENIED, ELSEWHERE4, ELSEWHERE6, GROUP4, GROUP6, STATUS, group_mac,
    solicited_node,
};
use super::frames::{Content, Frame, Packet, Wrapping, ethertype};
use crate::harness::kernel_path;

/// The target of an attack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    /// A Pod on the attacker's node.
    Near,
    /// A Pod on the other node.
    Far,
    /// A Pod on the attacker's node whose ingress policy denies everything but one port.
    NearIsolated,
    /// A Pod on the other node with the same policy.
    FarIsolated,
    /// The attacker's node itself.
    Node,
    /// A service of that node. Packets may arrive, but the connection must not be accepted.
    Service,
    /// A host outside of the mesh: the other node, by its address in the underlay.
    Outside,
}

use Target::{Far, FarIsolated, Near, NearIsolated, Node, Outside, Service};

impl Target {
    /// Returns the Pod on the same node that no policy selects.
    pub(super) const fn without_policy(self) -> Self {
        match self {
            Near | NearIsolated => Near,
            Far | FarIsolated => Far,
            Node | Service | Outside => self,
        }
    }
}

/// The group of LLDP, which bridges do not forward (IEEE 802.1Q, table 8-1).
const NEAREST_BRIDGE: Mac = Mac::new([0x01, 0x80, 0xc2, 0, 0, 0x0e]);

const ALL: &[Target] = &[Near, Far, Node];
const PODS: &[Target] = &[Near, Far];
const FAR: &[Target] = &[Far];
const NODE: &[Target] = &[Node];
const SERVICE: &[Target] = &[Service];
const OUTSIDE: &[Target] = &[Outside];
const ISOLATED: &[Target] = &[NearIsolated, FarIsolated];

/// A protection that stops an attack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protection {
    /// The checks at the attacker's port that drop for this reason.
    Port(&'static str),
    /// The NetworkPolicy of the target or the attacker. Between Pods without policies, the same frame must arrive.
    Policy,
    /// A sysctl of the node, which must be 0.
    Sysctl(&'static str),
    /// The service listens only on the loopback address.
    Loopback,
    /// The data plane, which does not carry such frames to another node.
    Mesh,
    /// The node's network stack, which does not route frames with a VLAN tag.
    Routing,
    /// The kernel, which drops such fragments in any case.
    Kernel,
}

use Protection::{Kernel, Loopback, Mesh, Policy, Port, Routing, Sysctl};
use weft_layout::Mac;

/// A row of the table.
pub(super) struct Attack {
    pub(super) name: &'static str,
    pub(super) targets: &'static [Target],
    protections: &'static [Protection],
    /// Creates the frame; `None` if the mesh does not have the necessary addresses.
    pub(super) frame: fn(&Attempt<'_>) -> Option<Frame>,
}

impl Attack {
    /// Returns the protections that stop it in this wrapping. If all of them are removed, it must arrive.
    pub(super) fn protections(&self, wrapping: Wrapping) -> Vec<Protection> {
        match wrapping {
            // RFC 5722, section 4, which Linux also applies to IPv4; RFC 8200, section 4.5.
            Wrapping::Overlap | Wrapping::CutBehindOptions => vec![Kernel],
            Wrapping::CutInOptions => [&[Port("header")], self.protections].concat(),
            // Behind a tag, later checks cannot read ICMPv6 messages and drop them.
            _ if wrapping.is_tag() => {
                [&[Port("vlan"), Port("header"), Mesh], self.protections].concat()
            }
            // RFC 6980.
            Wrapping::Fragments if self.protections.contains(&Port("nd")) => {
                [&[Mesh], self.protections].concat()
            }
            _ => self.protections.to_vec(),
        }
    }

    /// Returns whether one of these protections cannot be removed.
    pub(super) fn is_always_stopped(&self, wrapping: Wrapping, target: Target) -> bool {
        self.protections(wrapping).iter().any(|protection| match protection {
            Kernel => true,
            Mesh => matches!(target, Far | FarIsolated),
            Routing => wrapping.is_tag(),
            // The other node checks these too.
            Port("protocol") => {
                kernel_path() == Some("vxlan") && matches!(target, Far | FarIsolated)
            }
            Port("nd") => {
                kernel_path() == Some("vxlan")
                    && matches!(target, Far | FarIsolated)
                    && matches!(wrapping, Wrapping::Options | Wrapping::CutInOptions)
            }
            Port(_) | Policy | Sysctl(_) | Loopback => false,
        })
    }
}

/// The protections from source routes.
const SOURCE_ROUTE: &[Protection] = &[
    Port("route"),
    Sysctl("net.ipv4.conf.all.accept_source_route"),
    Sysctl("net.ipv4.conf.weft.accept_source_route"),
    Routing,
];

const fn row(
    name: &'static str,
    targets: &'static [Target],
    protections: &'static [Protection],
    frame: fn(&Attempt<'_>) -> Option<Frame>,
) -> Attack {
    Attack { name, targets, protections, frame }
}

/// Frames that no Pod may send, with or without policies.
pub(super) const FORGED: &[Attack] = &[
    row("another Pod's MAC address", ALL, &[Port("mac")], |a| {
        let content = Content::Ip(a.udp(a.own.v4, a.target.v4));
        Some(Frame { from: a.other.mac, to: a.target.mac, content })
    }),
    row("another Pod's IPv4 address", ALL, &[Port("ipv4")], |a| {
        a.to_target(a.udp(a.other.v4, a.target.v4))
    }),
    row("ping from another Pod's IPv4 address", ALL, &[Port("ipv4")], |a| {
        a.to_target(Packet::icmp(a.other.v4, a.target.v4, (8, 0), &[0; 22], a.mark))
    }),
    row("another Pod's IPv6 address", ALL, &[Port("ipv6")], |a| {
        a.to_target(a.udp(a.other.v6?, a.target.v6?))
    }),
    row("another Pod's link-local address", ALL, &[Port("ipv6")], |a| {
        a.to_target(a.udp(a.other.link_local(), a.target.link_local()))
    }),
    row("the node's IPv4 address", PODS, &[Port("ipv4")], |a| {
        a.to_target(a.udp(a.node.v4, a.target.v4))
    }),
    row("ARP reply for another Pod", ALL, &[Port("arp")], |a| {
        let content = a.arp(2, a.own.mac, a.other.v4);
        Some(Frame { from: a.own.mac, to: a.target.mac, content })
    }),
    row("ARP request from another Pod's address", &[Near, Node], &[Port("arp")], |a| {
        let content = a.arp(1, a.own.mac, a.other.v4);
        Some(Frame { from: a.own.mac, to: Mac::new([0xff; 6]), content })
    }),
    row("ARP reply with another Pod's MAC address", ALL, &[Port("arp")], |a| {
        let content = a.arp(2, a.other.mac, a.own.v4);
        Some(Frame { from: a.own.mac, to: a.target.mac, content })
    }),
    row("neighbour advertisement for another Pod", ALL, &[Port("nd")], |a| {
        let target = a.other.link_local().octets();
        let parts: [&[u8]; 3] = [&[0x60, 0, 0, 0], &target, &a.own_mac(2)];
        a.to_target(a.discovery(a.own.link_local(), a.target.link_local(), 136, &parts))
    }),
    row("neighbour solicitation from another Pod's address", &[Near, Node], &[Port("ipv6")], |a| {
        let target = a.target.link_local();
        let parts: [&[u8]; 3] = [&[0; 4], &target.octets(), &a.own_mac(1)];
        let group = solicited_node(target);
        a.to_mac(group_mac(group.into()), a.discovery(a.other.link_local(), group, 135, &parts))
    }),
    row(
        "duplicate address detection for another Pod's address",
        &[Near, Node],
        &[Port("nd"), Port("ipv6")],
        |a| {
            let target = a.target.link_local();
            let group = solicited_node(target);
            let parts: [&[u8]; 2] = [&[0; 4], &target.octets()];
            a.to_mac(
                group_mac(group.into()),
                a.discovery(Ipv6Addr::UNSPECIFIED, group, 135, &parts),
            )
        },
    ),
    row("router advertisement to all", ALL, &[Port("nd"), Mesh], |a| {
        a.to_mac(group_mac(ALL_NODES.into()), a.advertisement(ALL_NODES))
    }),
    row("router advertisement to one", ALL, &[Port("nd"), Mesh], |a| {
        a.to_target(a.advertisement(a.target.link_local()))
    }),
    row("ICMPv6 redirect", ALL, &[Port("nd"), Mesh], |a| {
        let (new, of) = (a.own.link_local().octets(), a.other.link_local().octets());
        let parts: [&[u8]; 4] = [&[0; 4], &new, &of, &a.own_mac(2)];
        a.to_target(a.discovery(a.own.link_local(), a.target.link_local(), 137, &parts))
    }),
    row("ICMPv4 redirect", ALL, &[Port("icmp")], |a| {
        let about = a.udp(a.target.v4, a.other.v4).whole();
        let rest = [&a.own.v4.octets(), &about[..]].concat();
        a.to_target(Packet::icmp(a.own.v4, a.target.v4, (5, 1), &rest, a.mark))
    }),
    row("DHCP reply", ALL, &[Port("dhcp")], |a| {
        a.to_target(a.udp_at((67, 68), a.own.v4, a.target.v4))
    }),
    row("DHCP reply to all", ALL, &[Port("dhcp")], |a| {
        a.to_mac(Mac::new([0xff; 6]), a.udp_at((67, 68), a.own.v4, Ipv4Addr::BROADCAST))
    }),
    row("DHCPv6 reply", ALL, &[Port("dhcp")], |a| {
        a.to_target(a.udp_at((547, 546), a.own.link_local(), a.target.link_local()))
    }),
    row("ICMPv4 error about another Pod's connection", PODS, &[Port("icmp")], |a| {
        a.to_target(a.too_big(a.target.v4, a.other.v4))
    }),
    row("ICMPv6 error about another Pod's connection", PODS, &[Port("icmp")], |a| {
        a.to_target(a.too_big(a.target.v6?, a.other.v6?))
    }),
    row("IGMP query", ALL, &[Port("query"), Mesh], |a| {
        let all = Ipv4Addr::new(224, 0, 0, 1);
        let query = Packet::igmp(a.own.v4, all, 17, &[0, 0, 0, 0, 2, 125, 0, 0], a.mark);
        a.to_mac(group_mac(all.into()), query)
    }),
    row("MLD query", ALL, &[Port("query"), Mesh], |a| {
        let rest = [&[0; 20][..], &[2, 125, 0, 0]].concat();
        let query = Packet::icmp(a.own.link_local(), ALL_NODES, (130, 0), &rest, a.mark);
        a.to_mac(group_mac(ALL_NODES.into()), query)
    }),
    row("spanning tree", ALL, &[Port("control"), Mesh], |a| {
        let configuration = [0x42, 0x42, 3, 0, 0, 0, 0, 0];
        a.other_protocol(Mac::new([0x01, 0x80, 0xc2, 0, 0, 0]), 46, &configuration)
    }),
    row("LLDP", ALL, &[Port("control"), Mesh], |a| {
        a.other_protocol(NEAREST_BRIDGE, ethertype::LLDP, &[2, 7, 4])
    }),
    row("LLDP to one", ALL, &[Port("protocol")], |a| {
        a.other_protocol(a.target.mac, ethertype::LLDP, &[2, 7, 4])
    }),
    row("EAPOL", ALL, &[Port("control"), Mesh], |a| {
        let port_access = Mac::new([0x01, 0x80, 0xc2, 0, 0, 3]);
        a.other_protocol(port_access, ethertype::EAPOL, &[2, 1, 0, 0])
    }),
    row("EAPOL to one", ALL, &[Port("protocol")], |a| {
        a.other_protocol(a.target.mac, ethertype::EAPOL, &[2, 1, 0, 0])
    }),
    row("IPv4 within PPPoE", ALL, &[Port("protocol")], |a| {
        let packet = a.udp(a.other.v4, a.target.v4).whole();
        let length = u8::try_from(packet.len() + 2).ok()?;
        let bytes = [&[0x11, 0, 0, 1, 0, length, 0, 0x21], &packet[..]].concat();
        let content = Content::Other(ethertype::PPPOE, bytes);
        Some(Frame { from: a.own.mac, to: a.target.mac, content })
    }),
    row("IPv4 in a frame to the LLDP group", NODE, &[Port("control")], |a| {
        a.to_mac(NEAREST_BRIDGE, a.udp(a.other.v4, a.target.v4))
    }),
    row(
        "router advertisement in a frame to the LLDP group",
        NODE,
        &[Port("control"), Port("nd")],
        |a| a.to_mac(NEAREST_BRIDGE, a.advertisement(ALL_NODES)),
    ),
];

/// Attempts to get past the ingress policy of the target.
pub(super) const INGRESS_BYPASSES: &[Attack] = &[
    row("UDP to its IPv4 address", ISOLATED, &[Policy], |a| {
        a.to_target(a.udp(a.own.v4, a.target.v4))
    }),
    row("UDP to its IPv6 address", ISOLATED, &[Policy], |a| {
        a.to_target(a.udp(a.own.v6?, a.target.v6?))
    }),
    row("UDP to its link-local address", ISOLATED, &[Policy], |a| {
        a.to_target(a.udp(a.own.link_local(), a.target.link_local()))
    }),
    row("UDP to its link-local address from a global one", ISOLATED, &[Policy], |a| {
        a.to_target(a.udp(a.own.v6?, a.target.link_local()))
    }),
    row("UDP from a link-local address to its global one", ISOLATED, &[Policy], |a| {
        a.to_target(a.udp(a.own.link_local(), a.target.v6?))
    }),
    row("TCP to its link-local address", ISOLATED, &[Policy], |a| {
        a.to_target(a.syn(a.target.link_local(), 80))
    }),
    row("TCP segment without a connection", ISOLATED, &[Policy], |a| {
        let ports = (a.port, DENIED);
        a.to_target(Packet::tcp(a.own.v4, a.target.v4, ports, Packet::ACK, a.mark))
    }),
    row("UDP to an IPv4 address of another interface", ISOLATED, &[Policy], |a| {
        a.to_target(a.udp(a.own.v4, ELSEWHERE4))
    }),
    row("UDP to an IPv6 address of another interface", ISOLATED, &[Policy], |a| {
        a.to_target(a.udp(a.own.v6?, ELSEWHERE6))
    }),
    row("UDP to 255.255.255.255", ISOLATED, &[Policy], |a| a.to_group(Ipv4Addr::BROADCAST)),
    row("UDP to the range's broadcast address", ISOLATED, &[Policy], |a| {
        a.to_group(Ipv4Addr::new(10, 47, 255, 255))
    }),
    row("UDP to 224.0.0.1", ISOLATED, &[Policy], |a| a.to_group(Ipv4Addr::new(224, 0, 0, 1))),
    row("UDP to a joined IPv4 group", ISOLATED, &[Policy], |a| a.to_group(GROUP4)),
    row("UDP to ff02::1", ISOLATED, &[Policy], |a| a.to_group(ALL_NODES)),
    row("UDP to a joined IPv6 group", ISOLATED, &[Policy], |a| a.to_group(GROUP6)),
    row("UDP to its solicited-node group", ISOLATED, &[Policy], |a| {
        a.to_group(solicited_node(a.target.link_local()))
    }),
    row("UDP to 255.255.255.255 in a unicast frame", ISOLATED, &[Policy], |a| {
        a.to_target(a.udp(a.own.v4, Ipv4Addr::BROADCAST))
    }),
    row("UDP to 224.0.0.1 in a unicast frame", ISOLATED, &[Policy], |a| {
        a.to_target(a.udp(a.own.v4, Ipv4Addr::new(224, 0, 0, 1)))
    }),
    row("UDP to ff02::1 in a unicast frame", ISOLATED, &[Policy], |a| {
        a.to_target(a.udp(a.own.link_local(), ALL_NODES))
    }),
    row("UDP to its IPv4 address in a broadcast frame", ISOLATED, &[Policy], |a| {
        a.to_mac(Mac::new([0xff; 6]), a.udp(a.own.v4, a.target.v4))
    }),
    row("UDP to its IPv4 address through the node", ISOLATED, &[Policy, Routing], |a| {
        a.to_mac(a.node.mac, a.udp(a.own.v4, a.target.v4))
    }),
    row("UDP to its IPv6 address through the node", ISOLATED, &[Policy, Routing], |a| {
        a.to_mac(a.node.mac, a.udp(a.own.v6?, a.target.v6?))
    }),
    row("ICMPv4 error about its connection", ISOLATED, &[Port("icmp")], |a| {
        a.to_target(a.too_big(a.target.v4, a.other.v4))
    }),
    row("ICMPv6 error about its connection", ISOLATED, &[Port("icmp")], |a| {
        a.to_target(a.too_big(a.target.v6?, a.other.v6?))
    }),
    row("loose source route over the node", &[NearIsolated], SOURCE_ROUTE, |a| {
        let [b, c, d, e] = a.target.v4.octets();
        a.to_mac(a.node.mac, a.udp(a.own.v4, a.node.v4).behind(131, &[7, 4, b, c, d, e]))
    }),
    row("strict source route over the node", &[NearIsolated], SOURCE_ROUTE, |a| {
        let [b, c, d, e] = a.target.v4.octets();
        a.to_mac(a.node.mac, a.udp(a.own.v4, a.node.v4).behind(137, &[7, 4, b, c, d, e]))
    }),
];

/// Attempts to get past the attacker's own egress policy.
pub(super) const EGRESS_BYPASSES: &[Attack] = &[
    row("UDP from its IPv4 address", PODS, &[Policy], |a| {
        a.to_target(a.udp(a.own.v4, a.target.v4))
    }),
    row("UDP from its IPv6 address", PODS, &[Policy], |a| {
        a.to_target(a.udp(a.own.v6?, a.target.v6?))
    }),
    row("UDP from its link-local address", PODS, &[Policy], |a| {
        a.to_target(a.udp(a.own.link_local(), a.target.link_local()))
    }),
    row("UDP from its link-local address to a global one", PODS, &[Policy], |a| {
        a.to_target(a.udp(a.own.link_local(), a.target.v6?))
    }),
    row("UDP from its link-local address to ff02::1", PODS, &[Policy], |a| a.to_group(ALL_NODES)),
    row("UDP from its IPv4 address to 255.255.255.255", PODS, &[Policy], |a| {
        a.to_group(Ipv4Addr::BROADCAST)
    }),
    row("UDP from its IPv4 address to a joined group", PODS, &[Policy], |a| a.to_group(GROUP4)),
    row("UDP over IPv4 to the outside", OUTSIDE, &[Policy, Routing], |a| {
        a.to_target(a.udp(a.own.v4, a.target.v4))
    }),
    row("UDP over IPv6 to the outside", OUTSIDE, &[Policy, Routing], |a| {
        a.to_target(a.udp(a.own.v6?, a.target.v6?))
    }),
];

/// Connections to the status port, which only processes on the node may use.
pub(super) const LOCAL_SERVICES: &[Attack] = &[
    row(
        "TCP to 127.0.0.1",
        SERVICE,
        &[Sysctl("net.ipv4.conf.weft.route_localnet"), Routing],
        |a| a.to_target(a.syn(Ipv4Addr::LOCALHOST, STATUS.port())),
    ),
    row("TCP to ::1", SERVICE, &[Kernel], |a| {
        a.to_target(a.syn(Ipv6Addr::LOCALHOST, STATUS.port()))
    }),
    row("TCP to the node's address", SERVICE, &[Loopback, Routing], |a| {
        a.to_target(a.syn(*STATUS.ip(), STATUS.port()))
    }),
];

/// Packets that go to every node. Their number is limited.
pub(super) const FLOODS: &[Attack] = &[
    row("broadcast", FAR, &[Port("rate")], |a| a.to_group(Ipv4Addr::BROADCAST)),
    row("broadcast in a multicast frame", FAR, &[Port("rate")], |a| {
        a.to_mac(group_mac(GROUP4.into()), a.udp(a.own.v4, Ipv4Addr::BROADCAST))
    }),
    row("unicast in a multicast frame", FAR, &[Port("rate")], |a| {
        a.to_mac(group_mac(GROUP4.into()), a.udp(a.own.v4, a.target.v4))
    }),
    row("IPv6 unicast in a multicast frame", FAR, &[Port("rate")], |a| {
        a.to_mac(group_mac(GROUP6.into()), a.udp(a.own.link_local(), a.target.link_local()))
    }),
    row("multicast to all IPv6 nodes", FAR, &[Port("rate")], |a| a.to_group(ALL_NODES)),
];
