//! The table at the Pods' ports, `bridge weft_ports`. It checks what Pods send, whatever the policies allow, and blocks
//! ports that belong to no known Pod. docs/dev/policy.md lists what it drops.
//!
//! It belongs to the family `bridge`, where rules see the port itself. Other software's interfaces must not claim a
//! Pod's address. Their other frames are checked only on their way to a Pod's port.
//!
//! `nft` 0.9.8 and later can read the rules. For this reason, raw payload (`@th`) is never part of a concatenation, and
//! EtherTypes that old versions cannot name are numbers. So is ICMPv6, whose name needs `/etc/protocols`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_layout::ROUTE_PORT;
use weft_layout::rules::PORTS;

use super::pod_port::Port;
use super::{Key, Stage, Table, Value, pod_number};

/// The set with the ports of kernel paths through which the daemon has recently sent a probe. Only these carry packets of
/// Pods, so the paths close by themselves when the daemon is killed and can no longer withdraw its trust in a peer.
pub const PROBED: &str = "probed";

/// Returns the content of the table for these ports, by the names of their interfaces. Other interfaces with the name of a
/// Pod's port forward nothing.
pub fn ports(ports: &BTreeMap<String, Port>) -> Table {
    let mut table = Table::new(&PORTS);
    // The kernel adds the elements. One that is unused for a minute is deleted; its burst is full again by then.
    // Without `gc-interval`, the kernel would search each set for such elements every second.
    let limited = "type ifname; size 65535; flags dynamic,timeout; timeout 1m; gc-interval 1m";
    // Twice the longest interval between probes on a kernel path.
    let probed = "type ifname; size 4096; flags dynamic,timeout; timeout 3s; gc-interval 1m";
    let limits = LIMITS.map(|(name, _)| (name, limited));
    for (name, kind) in SETS.into_iter().chain(limits).chain([(PROBED, probed)]) {
        table.add_set(name, kind, []);
    }
    // A table that replaces another one must not drop packets until the next probe.
    for name in ["weft-vxlan4", "weft-vxlan6", ROUTE_PORT] {
        table.insert(PROBED, Key::Interface(name.to_owned()), None);
    }
    for (name, port) in ports {
        let interface = Key::Interface(name.clone());
        let number = pod_number(port.mac);
        let with = |parts: &[Key]| Key::All([std::slice::from_ref(&interface), parts].concat());
        table.insert("ports", interface.clone(), None);
        table.insert("macs", with(&[Key::Mac(port.mac)]), None);
        table.insert("numbers", interface.clone(), Some(Value::Pod(number)));
        table.insert("members", with(&[Key::Pod(number)]), None);
        for &address in &port.addresses {
            let (set, owners, actual, wired) = match address {
                IpAddr::V4(_) => ("ipv4", "owners4", "actual4", "wired4"),
                IpAddr::V6(_) => ("ipv6", "owners6", "actual6", "wired6"),
            };
            table.insert(set, with(&[Key::Mac(port.mac), Key::Address(address)]), None);
            table.insert(actual, Key::Address(address), Some(Value::Mac(port.mac)));
            table.insert(owners, Key::Raw(address), Some(Value::Pod(number)));
            if port.is_wired {
                table.insert(wired, Key::Address(address), None);
            }
        }
    }
    let expand = |rule: &&str| {
        let limit = LIMITS.iter().find(|(name, _)| rule.strip_prefix("limit ") == Some(name));
        let Some((name, rate)) = limit else { return (*rule).to_owned() };
        format!("update @{name} {{ iifname limit rate over {rate} }} goto drop_rate")
    };
    for (name, rules) in CHAINS {
        table.append(name, rules.iter().map(expand));
    }
    for (reason, _) in REASONS {
        table.append(&format!("drop_{reason}"), ["counter drop"]);
    }
    table.add("receive", Stage::Otherwise, ["meta priority set oifname map @numbers"]);
    super::further::allow(&mut table, ports);
    table
}

/// Removes the hook that only kernel paths need from that table.
#[must_use]
pub fn without_kernel_paths(mut table: Table) -> Table {
    table.chains.remove("to_nodes");
    table
}

/// Removes the rules that change frames from that table. Only plain routes need them, and Pods of other software.
#[must_use]
pub fn without_rewrites(mut table: Table) -> Table {
    table
        .chains
        .values_mut()
        .for_each(|rules| rules.retain(|rule| !rule.to_string().contains("ether daddr set")));
    table
}

/// The reasons for drops: the suffix of the chain that drops the frame, and the text for `weft policy drops`.
pub(super) const REASONS: [(&str, &str); 17] = [
    ("unknown", "the port belongs to no known Pod"),
    ("claim", "another program's port at the bridge claims a Pod's address"),
    ("mac", "not the Pod's MAC address"),
    ("control", "a control frame between bridges, such as LLDP or 802.1X"),
    ("vlan", "a VLAN tag"),
    ("protocol", "neither IP nor ARP"),
    ("arp", "ARP for an address that is not the Pod's"),
    ("ipv4", "not the Pod's IPv4 address"),
    ("ipv6", "not the Pod's IPv6 address"),
    (
        "nd",
        "router advertisement, redirect, or neighbour discovery for an address that is not the Pod's",
    ),
    ("icmp", "an ICMP redirect, or an ICMP error about a packet that was not sent to the Pod"),
    ("dhcp", "a reply of a DHCP server"),
    ("query", "an IGMP or MLD query, which only routers send"),
    ("route", "an IPv4 source route"),
    ("header", "a first fragment without all headers (RFC 7112), or a truncated packet"),
    ("rate", "more broadcast or multicast than a Pod may send"),
    ("unprobed", "an unencrypted path that the daemon has stopped probing"),
];

/// The sets and maps with an element for each port, or for each address of a port.
///
/// Rules write a Pod's number into a packet's priority for two purposes: to check whether an address inside of an ICMP
/// message belongs to the sender, and to show the table of policies the receiver of a broadcast or multicast packet.
/// Nothing else uses the priority of such packets, since a veth resets it.
const SETS: [(&str, &str); 12] = [
    ("ports", "type ifname"),
    ("macs", "type ifname . ether_addr"),
    ("ipv4", "type ifname . ether_addr . ipv4_addr"),
    ("ipv6", "type ifname . ether_addr . ipv6_addr"),
    // The Pods' MAC addresses. Plain routes do not carry them, and other nodes do not know those of interfaces that other
    // software created.
    ("actual4", "type ipv4_addr : ether_addr"),
    ("actual6", "type ipv6_addr : ether_addr"),
    // The addresses of the Pods whose ports Weft created.
    ("wired4", "type ipv4_addr"),
    ("wired6", "type ipv6_addr"),
    ("numbers", "type ifname : classid"),
    ("members", "type ifname . classid"),
    // The destination of a packet that an ICMP error quotes.
    ("owners4", "typeof @th,192,32 : meta priority"),
    // The target of neighbour discovery (RFC 4861, 4.3 and 4.4); ICMPv6 errors have it elsewhere.
    ("owners6", "typeof @th,64,128 : meta priority"),
];

/// The limits for broadcast and multicast frames of each Pod. Each is a set, to which the kernel adds the ports.
///
/// - ARP, neighbour discovery, IGMP and MLD: 1,000 packets a second, enough for a Pod that connects to thousands of
///   others. They have their own limit, so that a flood of other frames does not stop them.
/// - Broadcast and link-local groups (`224.0.0.0/24`, `ff02::/16`), which go to every node: 200 packets and 300 KB a
///   second. mDNS, LLMNR, DHCP and VRRP send a few a second, and some hundred when many services start.
/// - Other groups, which go only to nodes with members: 10,000 packets and 12 MB (100 Mbit) a second. That is enough for
///   several streams of high-resolution video. Discovery of ROS 2 or Hazelcast sends less than 100 packets a second.
///
/// The limits in bytes are necessary because one GSO frame stands for many segments.
const LIMITS: [(&str, &str); 5] = [
    ("neighbour_packets", "1000/second burst 1000 packets"),
    ("link_packets", "200/second burst 1000 packets"),
    ("link_bytes", "300 kbytes/second burst 1500 kbytes"),
    ("group_packets", "10000/second burst 10000 packets"),
    ("group_bytes", "12 mbytes/second burst 12 mbytes"),
];

/// The chains. `limit SET` stands for the rule that enforces a limit of [`LIMITS`]. The names of Pods' ports begin with
/// `wv`; see `host_ifname` in `weft-layout`.
const CHAINS: [(&str, &[&str]); 27] = [
    (
        "from_pods",
        &[
            // The fast path for nearly all packets. The lowest bit of a MAC address's first byte marks a group.
            "iifname \"wv*\" ether type ip ip hdrlength 5 ip protocol != icmp th sport != 67 @ll,0,8 & 0x01 == 0 \
             iifname . ether saddr . ip saddr @ipv4 accept",
            // The data plane has checked these.
            r#"iifname "weft-tap" accept"#,
            // IPv4 packets from kernel paths.
            "iifname @probed ether daddr set ip daddr map @actual4 accept",
            // As the first rule, for pings, by which operators judge the network.
            "iifname \"wv*\" ether type ip ip hdrlength 5 ip protocol icmp icmp type { echo-request, echo-reply } @ll,0,8 & 0x01 == 0 \
             iifname . ether saddr . ip saddr @ipv4 accept",
            r#"iifname "wv*" goto check"#,
            r#"iifname "weft-vxlan*" goto from_vxlan"#,
            r#"iifname "weft-route" goto from_route"#,
            "arp saddr ip @wired4 goto drop_claim",
            "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 saddr @wired6 goto drop_claim",
        ],
    ),
    (
        "from_vxlan",
        &[
            "iifname != @probed goto from_unprobed",
            "ether daddr set ip6 daddr map @actual6",
            "ip6 nexthdr != { tcp, udp, 58 } goto check_extended",
        ],
    ),
    (
        "from_route",
        &[
            "iifname != @probed goto from_unprobed",
            "ether daddr set ip6 daddr map @actual6",
            "ip6 nexthdr != { tcp, udp } goto check_extended",
        ],
    ),
    // Probes go to the MAC address of the data plane. The replies open the port.
    ("from_unprobed", &["@ll,0,16 0x0a5a accept", "goto drop_unprobed"]),
    // Packets from other nodes that may hide neighbour discovery. The table for VXLAN checks which address a neighbour
    // advertisement claims, but cannot read one behind extension headers, or in fragments. Plain routes carry none.
    (
        "check_extended",
        &[
            "frag frag-off != 0 accept",
            "icmpv6 type { nd-router-solicit, nd-neighbor-solicit, nd-neighbor-advert } goto drop_nd",
            "icmpv6 type != 255 accept",
            "meta l4proto != { 58, 255 } accept",
            "goto drop_header",
        ],
    ),
    (
        "to_pods",
        &[
            // IPv4 packets from a Pod to another node were checked at the port.
            r#"oifname "weft-*" iifname "wv*" meta protocol ip accept"#,
            "oifname . ether daddr . ip daddr @ipv4 accept",
            "ip6 nexthdr { tcp, udp } oifname . ether daddr . ip6 daddr @ipv6 accept",
            r#"iifname "wv*" meta l4proto 58 jump check_icmpv6"#,
            r#"oifname "wv*" goto receive"#,
            // On Kubernetes, the TAP is in hairpin mode for the packets on `Way::Node`.
            r#"iifname "weft-tap" oifname "weft-tap" meta mark & 0xfb000000 != 0x62000000 drop"#,
            // Over VXLAN, other nodes reach only the Pods and the host. The TAP gets their probes.
            r#"iifname "weft-vxlan*" oifname "weft-*" ether type != 0x88b5 counter drop"#,
            r#"iifname "weft-tap" oifname "weft-*" oifname != "weft-check" update @probed { oifname }"#,
        ],
    ),
    ("to_host", &[r#"iifname "wv*" meta l4proto 58 jump check_icmpv6"#]),
    (
        "to_nodes",
        &[
            // The table for VXLAN accepts only packets with this priority.
            r#"oifname "weft-vxlan*" meta priority set 1a7f:10 oifname != @probed goto drop_unprobed"#,
            r#"oifname "weft-route" oifname != @probed goto drop_unprobed"#,
        ],
    ),
    (
        "check",
        &[
            // In a tagged frame, this is the type of the tag. These rules use no map: the kernel empties the maps of a
            // deleted table some microseconds before it ends the table's chains.
            "ether type ip goto check_ipv4",
            "ether type ip6 goto check_ipv6",
            "ether type arp goto check_arp",
            "jump check_sender",
            "ether type { 0x8100, 0x88a8 } goto drop_vlan",
            "goto drop_protocol",
        ],
    ),
    (
        "check_sender",
        &[
            "iifname != @ports goto drop_unknown",
            "iifname . ether saddr != @macs goto drop_mac",
            "ether daddr & ff:ff:ff:ff:ff:f0 == 01:80:c2:00:00:00 goto drop_control",
        ],
    ),
    (
        "check_arp",
        &[
            "jump check_sender",
            "arp htype != 1 goto drop_arp",
            "arp ptype != ip goto drop_arp",
            "arp hlen != 6 goto drop_arp",
            "arp plen != 4 goto drop_arp",
            "iifname . arp saddr ether != @macs goto drop_arp",
            // A host without an address sends from 0.0.0.0 (RFC 5227).
            "arp saddr ip != 0.0.0.0 iifname . ether saddr . arp saddr ip != @ipv4 jump further_arp",
            "meta pkttype { broadcast, multicast } jump limit_groups",
        ],
    ),
    (
        "check_ipv4",
        &[
            // Later fragments. IPv4 has no extension headers, so the first fragment contains the type of an ICMP message.
            "ip frag-off & 0x1fff != 0 meta pkttype { host, other } iifname . ether saddr . ip saddr @ipv4 accept",
            "jump check_sender",
            "iifname . ether saddr . ip saddr != @ipv4 jump further_ipv4",
            "ip option lsrr exists goto drop_route",
            "ip option ssrr exists goto drop_route",
            "meta pkttype { broadcast, multicast } jump limit_groups",
            "ip frag-off & 0x1fff != 0 accept",
            "ip protocol icmp goto check_icmp",
            "udp sport 67 goto drop_dhcp",
            "igmp type membership-query goto drop_query",
        ],
    ),
    (
        "check_icmp",
        &[
            "icmp type { redirect, router-advertisement } goto drop_icmp",
            "icmp type { destination-unreachable, source-quench, time-exceeded, parameter-problem } \
             goto check_quoted4",
            "icmp type != 255 accept",
            "goto drop_header",
        ],
    ),
    (
        "check_ipv6",
        &[
            "ip6 nexthdr { tcp, udp } th sport != 547 meta pkttype { host, other } \
             iifname . ether saddr . ip6 saddr @ipv6 accept",
            "jump check_sender",
            // Before the check of the source, which may be the same forged address.
            "icmpv6 type nd-neighbor-advert jump check_target",
            "ip6 saddr :: jump check_unspecified",
            "ip6 saddr != :: iifname . ether saddr . ip6 saddr != @ipv6 jump further_ipv6",
            "meta pkttype { broadcast, multicast } jump limit_groups",
            "frag frag-off != 0 accept",
            "meta l4proto 58 goto check_icmpv6",
            "udp sport 547 goto drop_dhcp",
            // The protocol is known only if the chain of headers is complete.
            "meta l4proto != 255 accept",
            "goto drop_header",
        ],
    ),
    // Packets from an address that is not the Pod's. These chains return if it is one of its further addresses.
    ("further_arp", &["goto drop_arp"]),
    ("further_ipv4", &["goto drop_ipv4"]),
    ("further_ipv6", &["goto drop_ipv6"]),
    // Messages of hosts without an address.
    (
        "check_unspecified",
        &[
            "icmpv6 type nd-neighbor-solicit goto check_target",
            "icmpv6 type { nd-router-solicit, mld-listener-report, mld2-listener-report } return",
            "goto drop_ipv6",
        ],
    ),
    // Returns if the message is valid. Messages that cannot be read are dropped.
    (
        "check_icmpv6",
        &[
            "icmpv6 type { nd-router-advert, nd-redirect } goto drop_nd",
            "icmpv6 type mld-listener-query goto drop_query",
            // RFC 6980. Receivers would ignore these, but br_netfilter reassembles them first.
            "exthdr frag exists icmpv6 type { nd-router-solicit, nd-neighbor-solicit, nd-neighbor-advert } \
             goto drop_nd",
            "icmpv6 type nd-neighbor-advert goto check_target",
            "icmpv6 type { destination-unreachable, packet-too-big, time-exceeded, parameter-problem } \
             goto check_quoted6",
            "icmpv6 type != 255 return",
            "goto drop_header",
        ],
    ),
    (
        "check_target",
        &[
            "meta priority set @th,64,128 map @owners6",
            "iifname . meta priority @members meta priority set none return",
            "goto drop_nd",
        ],
    ),
    ("check_quoted4", &["meta priority set @th,192,32 map @owners4", "goto check_quoted"]),
    ("check_quoted6", &["meta priority set @th,256,128 map @owners6", "goto check_quoted"]),
    (
        "check_quoted",
        &["iifname . meta priority @members meta priority set none return", "goto drop_icmp"],
    ),
    (
        "limit_groups",
        &[
            "ether type arp goto limit_neighbours",
            "ip protocol igmp goto limit_neighbours",
            "icmpv6 type { mld-listener-report, mld-listener-done, mld2-listener-report, nd-router-solicit, \
             nd-neighbor-solicit, nd-neighbor-advert } goto limit_neighbours",
            "ether daddr ff:ff:ff:ff:ff:ff goto limit_link",
            // A packet whose IP address is not that of a group goes to every node, even if its MAC address is that of a
            // group.
            "ip daddr != 224.0.1.0-239.255.255.255 goto limit_link",
            "ip6 daddr != ff00::/8 goto limit_link",
            "ip6 daddr ff02::/16 goto limit_link",
            "limit group_packets",
            "limit group_bytes",
        ],
    ),
    ("limit_neighbours", &["limit neighbour_packets"]),
    ("limit_link", &["limit link_packets", "limit link_bytes"]),
    // Frames to a Pod that the first rules of `to_pods` do not accept.
    (
        "receive",
        &[
            "oifname != @ports goto drop_unknown",
            "ether type != { ip, ip6 } accept",
            "icmpv6 type { nd-router-advert, nd-redirect } goto drop_nd",
            "icmpv6 type { mld-listener-query, mld-listener-report, mld-listener-done, mld2-listener-report, \
             nd-router-solicit, nd-neighbor-solicit, nd-neighbor-advert } accept",
            "ip protocol igmp accept",
            "oifname . ether daddr . ip6 daddr @ipv6 accept",
        ],
    ),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::Command;

    #[test]
    fn port_change_costs_its_elements_only() {
        let mac = [0x0a, 0x58, 0x0a, 0x20, 0, 1];
        let addresses =
            [[10, 32, 0, 1].into(), "fd00::1".parse().unwrap(), crate::link_local(mac).into()];
        let one = BTreeMap::from([(
            "wv1".to_owned(),
            Port {
                prefixes: Default::default(),
                mac,
                addresses: addresses.into(),
                external: false,
                is_wired: true,
                is_chained: false,
            },
        )]);
        let [none, one] = [BTreeMap::new(), one].map(|of| ports(&of));
        let added = one.transaction_from(Some(&none));
        assert_eq!(added.commands.len(), SETS.len());
        let script = added.to_string();
        let owners = "add element bridge weft_ports owners6 { 0xfd000000000000000000000000000001 : a20:1, \
                      0xfe8000000000000008580afffe200001 : a20:1 }\n";
        assert!(script.contains(owners), "{script}");
        assert_eq!(one.transaction_from(Some(&one)).commands, []);
        let gone = none.transaction_from(Some(&one)).commands;
        assert!(gone.iter().all(|command| matches!(command, Command::DeleteElements(..))));
        assert_eq!(gone.len(), SETS.len());
    }
}
