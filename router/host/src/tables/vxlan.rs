//! The table that checks packets between nodes over VXLAN, `inet weft_vxlan`. There is one while the node trusts any
//! network.
//!
//! A VXLAN packet is neither encrypted nor authenticated. Its outer source address decides who sent it. Therefore each
//! node checks both directions:
//!
//! - It accepts packets only from current peers, and only with source addresses of the peer's own Pods. So a captured
//!   node gains nothing by VXLAN, unless it can forge the address of another node.
//! - Only its own VXLAN devices send such packets with its address. Otherwise a Pod whose packets are masqueraded, or a
//!   user of the host, could send packets in the name of any Pod of this node. The devices' packets have a priority
//!   that only root can set.
//!
//! In both directions, the packets must pass an interface that leads to a trusted network.
//!
//! The second check also covers plain routes ([`super::plain_routes()`]): no packet between addresses of the mesh leaves
//! through their network card by the host's own routing.
//!
//! The rules read the packet inside by its distance from the UDP header (`@th`, RFC 7348): the VXLAN header begins at
//! bit 64, the frame at 128, and the IP packet at 240. A rule writes the number of the peer that owns the inner source
//! address into the packet's priority. Then the pair of outer source address and priority must be known. `nft` 0.9.8
//! and later can read the rules.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use weft_layout::rules::{FamilyWords, VXLAN};
use weft_policy::nft::{Key, Table, Value};
use weft_policy::{Family, link_local};

use super::Card;

/// The priority of packets from the VXLAN devices. The table at the ports sets it. Unprivileged processes can set at
/// most 6. It has no meaning for queueing disciplines.
const SENT: &str = "1a7f:10";

/// The VXLAN network identifier: the number of Weft's UDP port.
pub(crate) const VXLAN_ID: u32 = 6783;

/// The VXLAN header of this network. The kernel drops packets with other flags.
const HEADER: u64 = 0x0800_0000 << 32 | (VXLAN_ID as u64) << 8;

/// The number for addresses that no peer may use. Those of peers are greater.
pub(crate) const NOBODY: u32 = 1;

/// The number for sources outside of the mesh's ranges. Every peer may send such packets, because a Pod can be a
/// gateway.
const OUTSIDE: u32 = 0;

/// The owner of all addresses from `start` to `end`, both included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NumberedRange {
    /// The first address.
    pub(crate) start: IpAddr,
    /// The last address, of the same family.
    pub(crate) end: IpAddr,
    /// The number of the peer, or [`NOBODY`].
    pub(crate) owner: u32,
}

/// A peer that may send packets over VXLAN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sender {
    /// Its address in the underlay.
    pub(crate) address: IpAddr,
    /// Its number, which is greater than [`NOBODY`].
    pub(crate) number: u32,
    /// Whether it has replied over VXLAN. Then it has this table as well. From other peers, only probes are accepted.
    pub(crate) is_confirmed: bool,
}

/// Returns the content of the table. `port` is that for VXLAN, and `ranges` covers the address ranges of the mesh.
/// `cards` has the names of the trusted interfaces. `routed` is the network card for plain routes, and the ranges that
/// they carry.
pub(crate) fn vxlan(
    bridge: &str,
    port: u16,
    cards: &[(&str, Family)],
    peers: &[Sender],
    ranges: &[NumberedRange],
    routed: Option<(&Card, &[IpNet])>,
) -> Table {
    let mut table = Table::new(&VXLAN);
    for (name, kind) in SETS {
        table.add_set(name, kind, []);
    }
    for (name, family) in cards {
        let set = if *family == Family::V4 { "cards4" } else { "cards6" };
        table.insert(set, Key::Interface((*name).to_owned()), None);
    }
    for Sender { address, number, is_confirmed } in peers {
        let (known, owners) = match address {
            IpAddr::V4(_) => ("peers4", "senders4"),
            IpAddr::V6(_) => ("peers6", "senders6"),
        };
        table.insert(known, Key::Address(*address), None);
        for number in [OUTSIDE, *number].into_iter().filter(|_| *is_confirmed) {
            table.insert(owners, Key::All(vec![Key::Address(*address), Key::Pod(number)]), None);
        }
    }
    for NumberedRange { start, end, owner } in ranges {
        let set = if start.is_ipv4() { "owners4" } else { "owners6" };
        table.insert(set, Key::RawRange(*start, *end), Some(Value::Pod(*owner)));
        if let (IpAddr::V4(start), IpAddr::V4(end)) = (start, end) {
            for (start, end) in link_local_ranges(*start, *end) {
                let key = Key::RawRange(start.into(), end.into());
                table.insert("owners6", key, Some(Value::Pod(*owner)));
            }
        }
    }
    let own = |action: &str| format!("udp dport {port} @th,96,24 {VXLAN_ID} {action}");
    let is_ipv6 =
        format!("meta priority {SENT} meta l4proto udp @th,224,16 0x86dd goto check_receiver");
    let is_owner =
        |ip, set| format!("{ip} daddr . meta priority @{set} meta priority set {SENT} accept");
    table.append("input", [own("goto check_card")]);
    table.append("prerouting", [own("notrack")]);
    table.append("output", [own("notrack"), is_ipv6]);
    // A compromised node can choose an IPv6 address that has the MAC address of another node's host. It must not get
    // the packets for that host.
    let check_receiver: [&str; 5] = [
        "meta priority set none",
        "meta priority set @th,432,128 map @owners6",
        &is_owner("ip", "senders4"),
        &is_owner("ip6", "senders6"),
        "counter drop",
    ];
    table.append("check_receiver", check_receiver);
    for (name, rules) in CHAINS {
        table.append(name, rules.iter().copied());
    }
    let mut sent = vec![
        format!("oifname \"{bridge}\" accept"),
        format!("meta priority {SENT} meta nfproto ipv4 oifname @cards4 accept"),
        format!("meta priority {SENT} meta nfproto ipv6 oifname @cards6 accept"),
        format!("meta l4proto udp @th,64,64 {HEADER:#018x} fib saddr type local counter drop"),
    ];
    if let Some((Card { name, .. }, ranges)) = routed {
        sent.extend(ranges.iter().map(IpNet::trunc).map(|range| {
            let ip = FamilyWords::of(range.addr()).ip;
            format!("oifname \"{name}\" {ip} saddr {range} {ip} daddr {range} counter drop")
        }));
    }
    table.append("postrouting", sent);
    table
}

/// Returns the link-local addresses of Pods with these IPv4 addresses. Between the first and the second byte of the
/// IPv4 address, a link-local one has two other bytes.
fn link_local_ranges(start: Ipv4Addr, end: Ipv4Addr) -> impl Iterator<Item = (Ipv6Addr, Ipv6Addr)> {
    let of = |address: u32| {
        let [a, b, c, d] = address.to_be_bytes();
        link_local([0x0a, 0x58, a, b, c, d])
    };
    let (start, end) = (u32::from(start), u32::from(end));
    (start >> 24..=end >> 24).map(move |first| {
        let (low, high) = (first << 24, first << 24 | 0x00ff_ffff);
        (of(start.max(low)), of(end.min(high)))
    })
}

const SETS: [(&str, &str); 8] = [
    ("cards4", "type ifname"),
    ("cards6", "type ifname"),
    ("peers4", "type ipv4_addr"),
    ("peers6", "type ipv6_addr"),
    ("senders4", "type ipv4_addr . classid"),
    ("senders6", "type ipv6_addr . classid"),
    ("owners4", "typeof @th,336,32 : meta priority; flags interval"),
    ("owners6", "typeof @th,304,128 : meta priority; flags interval"),
];

const CHAINS: [(&str, &[&str]); 7] = [
    // On any other interface, the bridge included, anybody can send packets from the address of a peer.
    (
        "check_card",
        &[
            // All checks at once, for IPv4 in IPv4.
            "@th,224,16 0x0800 @th,128,8 & 0x01 == 0 iifname @cards4 meta priority set @th,336,32 map @owners4 \
             ip saddr . meta priority @senders4 meta priority set none accept",
            "meta nfproto ipv4 iifname @cards4 goto check",
            "meta nfproto ipv6 iifname @cards6 goto check",
            "counter drop",
        ],
    ),
    (
        "check",
        &[
            // The bridge would copy frames to groups to all Pods. They take the encrypted path.
            "@th,128,8 & 0x01 == 0x01 counter drop",
            "meta priority set none",
            "@th,224,16 0x0800 goto check_ipv4",
            "@th,224,16 0x86dd goto check_ipv6",
            "@th,224,16 0x0806 goto check_arp",
            // Sealed probes between the daemons.
            "@th,224,16 0x88b5 ip saddr @peers4 accept",
            "@th,224,16 0x88b5 ip6 saddr @peers6 accept",
            "counter drop",
        ],
    ),
    ("check_ipv4", &["meta priority set @th,336,32 map @owners4", "goto check_sender"]),
    ("check_arp", &["meta priority set @th,352,32 map @owners4", "goto check_sender"]),
    (
        "check_ipv6",
        &[
            // A neighbour advertisement claims an address (RFC 4861, 4.4).
            "@th,288,8 58 @th,560,8 136 goto check_advertisement",
            "meta priority set @th,304,128 map @owners6",
            "goto check_sender",
        ],
    ),
    ("check_advertisement", &["meta priority set @th,624,128 map @owners6", "goto check_sender"]),
    (
        "check_sender",
        &[
            "ip saddr . meta priority @senders4 meta priority set none accept",
            "ip6 saddr . meta priority @senders6 meta priority set none accept",
            "counter drop",
        ],
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_local_addresses_follow_those_of_the_pods() {
        let ranges = |start: &str, end: &str| {
            let ranges = link_local_ranges(start.parse().unwrap(), end.parse().unwrap());
            ranges.map(|(start, end)| format!("{start}-{end}")).collect::<Vec<_>>()
        };
        assert_eq!(
            ranges("10.32.0.0", "10.32.1.255"),
            ["fe80::858:aff:fe20:0-fe80::858:aff:fe20:1ff"]
        );
        assert_eq!(
            ranges("10.255.255.255", "11.0.0.1"),
            [
                "fe80::858:aff:feff:ffff-fe80::858:aff:feff:ffff",
                "fe80::858:bff:fe00:0-fe80::858:bff:fe00:1"
            ]
        );
    }

    #[test]
    fn each_peer_may_use_its_own_addresses_and_those_outside() {
        let ranges = [
            NumberedRange {
                start: [10, 32, 0, 0].into(),
                end: [10, 32, 0, 255].into(),
                owner: NOBODY,
            },
            NumberedRange { start: [10, 32, 1, 7].into(), end: [10, 32, 1, 7].into(), owner: 2 },
        ];
        let peers = [(1, true), (2, false)].map(|(last, is_confirmed)| Sender {
            address: [192, 0, 2, last].into(),
            number: 1 + u32::from(last),
            is_confirmed,
        });
        let script = vxlan("weft", 6784, &[("eth0", Family::V4)], &peers, &ranges, None)
            .transaction_from(None)
            .to_string();
        for expected in [
            "peers4 { 192.0.2.1, 192.0.2.2 }\n",
            "postrouting meta l4proto udp @th,64,64 0x08000000001a7f00 fib saddr type local counter drop\n",
            "owners4 { 0x0a200000-0x0a2000ff : 0:1, 0x0a200107 : 0:2 }\n",
            "senders4 { 192.0.2.1 . 0:0, 192.0.2.1 . 0:2 }\n",
            "input udp dport 6784 @th,96,24 6783 goto check_card\n",
            "cards4 { \"eth0\" }\n",
        ] {
            assert!(script.contains(expected), "{expected}: {script}");
        }
    }
}
