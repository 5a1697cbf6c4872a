//! The table that carries the packets of Pods over plain routes, `netdev weft_routes`. It is created when a peer is in
//! the same trusted subnet as this node.
//!
//! On the wire, such a packet is what a route would make of it: the Pod's own IP packet, in a frame from one host's
//! network card to the other's. But it does not pass the host's routing. A veth pair leads from the bridge to this table,
//! which exchanges the MAC addresses and forwards the frame. So policies and the host's firewall see a bridged packet, as
//! on every other path.
//!
//! A frame is neither encrypted nor authenticated. Its source MAC address decides who sent it, and its source IP address
//! must belong to that peer. [`super::vxlan()`] keeps everything else on a host from sending such packets.
//!
//! Plain routes carry only packets between addresses of the mesh. Other frames go to the TAP, and are encrypted.

use std::net::IpAddr;

use ipnet::IpNet;
use weft_layout::ROUTE_END;
use weft_layout::marks::PASSED;
use weft_layout::rules::{FamilyWords, INGRESS, PLAIN_ROUTES};
use weft_policy::nft::{Key, Table, Value};

/// The set with the MAC addresses of the peers to which Pods have sent packets within [`ROUTE_USE_SECONDS`].
pub(crate) const USED_ROUTES: &str = "recent";
/// See [`USED_ROUTES`].
pub(crate) const ROUTE_USE_SECONDS: u64 = 30;

/// The network card through which plain routes lead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Card {
    /// Its name. It must consist of letters, digits, `-`, `_` and `.`.
    pub(crate) name: String,
    /// Its MAC address.
    pub(crate) mac: [u8; 6],
}

/// The parts of this node that the table refers to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RouteEnds<'a> {
    /// The network card.
    pub(crate) card: &'a Card,
    /// The address ranges of the mesh.
    pub(crate) ranges: &'a [IpNet],
    /// The name of the TAP.
    pub(crate) tap: &'a str,
    /// The MAC address of the bridge.
    pub(crate) bridge: [u8; 6],
    /// The MAC address at which the data plane gets probes.
    pub(crate) data_plane: [u8; 6],
}

/// A peer in the subnet of the network card.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NextHop {
    /// The MAC address of its network card.
    pub(crate) mac: [u8; 6],
    /// The MAC address to which the data plane sends probes for it.
    pub(crate) probes: [u8; 6],
    /// The first and last addresses of its ranges. There are none until it has replied to a probe, which shows that it
    /// has this table as well.
    pub(crate) ranges: Vec<(IpAddr, IpAddr)>,
}

/// Returns the content of the table.
pub(crate) fn plain_routes(ends: RouteEnds<'_>, hops: &[NextHop]) -> Table {
    let used = format!(
        "type ether_addr; size 4096; flags dynamic,timeout; timeout {ROUTE_USE_SECONDS}s; gc-interval 1m"
    );
    let mut table = Table::new(&PLAIN_ROUTES);
    chains(ends).into_iter().for_each(|(chain, rules)| table.append(&chain, rules));
    for (name, kind) in SETS.into_iter().chain([(USED_ROUTES, used.as_str())]) {
        table.add_set(name, kind, []);
    }
    for NextHop { mac, probes, ranges } in hops {
        table.insert("probes", Key::Mac(*probes), Some(Value::Mac(*mac)));
        table.insert("peers", Key::All(vec![Key::Mac(*mac); 2]), None);
        for (first, last) in ranges {
            let set = if first.is_ipv4() { "owners4" } else { "owners6" };
            table.insert(set, Key::Range(*first, *last), Some(Value::Mac(*mac)));
        }
    }
    table
}

const SETS: [(&str, &str); 4] = [
    ("owners4", "type ipv4_addr : ether_addr; flags interval"),
    ("owners6", "type ipv6_addr : ether_addr; flags interval"),
    ("probes", "type ether_addr : ether_addr"),
    // Each MAC address twice. Rules cannot compare two fields of a packet, but they can look up the pair.
    ("peers", "type ether_addr . ether_addr"),
];

fn chains(ends: RouteEnds<'_>) -> [(String, Vec<String>); 5] {
    let RouteEnds { card: Card { name: card, mac }, tap, .. } = ends;
    let [own, bridge, data_plane] = [*mac, ends.bridge, ends.data_plane].map(Key::Mac);
    let send = format!("ether saddr set {own} fwd to \"{card}\"");
    let deliver = |to: &Key| format!("ether daddr set {to} fwd to \"{ROUTE_END}\"");
    // In older kernels, the veth has cleared the mark that the latch of the TAP demands.
    let encrypt = format!("meta mark set {PASSED:#x} fwd to \"{tap}\"");
    // Each rule costs time for each packet, so the packets of Pods need only one in each direction.
    let [mut sending, mut receiving, mut other_sending, mut other_receiving] =
        [const { Vec::new() }; 4];
    let mut refusing = Vec::new();
    for range in ends.ranges {
        let (ip, digit) =
            (FamilyWords::of(range.addr()).ip, if range.addr().is_ipv4() { 4 } else { 6 });
        let (range, probe) = (range.trunc(), range.network());
        // With a VLAN tag, the EtherType is another one. Such a frame belongs to a network that may not be trusted.
        let of_pod = format!("ether type {ip} {ip} saddr {range} {ip} saddr != {probe}");
        let to_pod = format!("{ip} daddr {range} meta pkttype host");
        if digit == 6 {
            // MLD and neighbour discovery. The data plane checks and answers them.
            sending.push(format!("ether type ip6 icmpv6 type 130-143 {encrypt}"));
        }
        // If the set is full, the packet is encrypted.
        sending.push(format!(
            "{of_pod} ether daddr set {ip} daddr map @owners{digit} update @{USED_ROUTES} {{ ether daddr }} {send}"
        ));
        other_sending.push(format!("{ip} saddr {probe} goto send_probe"));
        // The table at the ports replaces the bridge's MAC address if the packet is for a Pod.
        receiving.push(format!(
            "{of_pod} {to_pod} ether daddr set {ip} saddr map @owners{digit} ether saddr . ether daddr @peers {}",
            deliver(&bridge)
        ));
        other_receiving
            .push(format!("ether type {ip} {ip} saddr {range} {to_pod} goto receive_other"));
        refusing.push(format!("{ip} saddr {probe} goto receive_probe"));
    }
    refusing.push("counter drop".to_owned());
    let send_probe = format!("ether daddr set ether daddr map @probes {send}");
    let receive_probe = format!("ether saddr . ether saddr @peers {}", deliver(&data_plane));
    [
        (format!("{INGRESS}{ROUTE_END}"), [sending, other_sending, vec![encrypt]].concat()),
        (format!("{INGRESS}{card}"), [receiving, other_receiving].concat()),
        ("receive_other".to_owned(), refusing),
        ("send_probe".to_owned(), vec![send_probe, "drop".to_owned()]),
        ("receive_probe".to_owned(), vec![receive_probe, "drop".to_owned()]),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_peer_changes_only_elements() {
        let card = Card { name: "eth0.7".to_owned(), mac: [2, 0, 0, 0, 0, 1] };
        let ranges = ["10.32.0.0/12".parse().unwrap()];
        let ends = RouteEnds {
            card: &card,
            ranges: &ranges,
            tap: "tap",
            bridge: [2; 6],
            data_plane: [4; 6],
        };
        let alone = plain_routes(ends, &[]);
        let script = alone.transaction_from(None).to_string();
        let hook = "ingress_eth0.7 { type filter hook ingress device \"eth0.7\" priority 0;";
        assert!(script.contains(hook) && !script.contains("ip6"), "{script}");

        let ranges = vec![([10, 32, 1, 0].into(), [10, 32, 1, 99].into())];
        let hop = NextHop { mac: [2, 0, 0, 0, 0, 2], probes: [6; 6], ranges };
        assert_eq!(
            plain_routes(ends, &[hop]).transaction_from(Some(&alone)).to_string(),
            "add element netdev weft_routes owners4 { 10.32.1.0-10.32.1.99 : 02:00:00:00:00:02 }\n\
             add element netdev weft_routes peers { 02:00:00:00:00:02 . 02:00:00:00:00:02 }\n\
             add element netdev weft_routes probes { 06:06:06:06:06:06 : 02:00:00:00:00:02 }\n"
        );
    }
}
