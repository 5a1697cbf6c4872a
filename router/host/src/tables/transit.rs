//! The rules that drop the packets which the host forwards only because Weft has enabled forwarding.

use weft_layout::rules::{FamilyWords, NAT, POLICIES};
use weft_policy::nft::{BASE, Key, Ruleset, Stage, Table};

use super::masquerade::UNTRANSLATED;
use crate::forwarding::Routers;
use crate::netfilter::compare::counters;
use crate::netfilter::netlink::Netfilter;

const TRANSIT: &str = "transit";

/// The hook for forwarded packets may also get the frames that another bridge only switches. At postrouting, such frames
/// have no input interface, but the packets of tunnels do.
const FROM_BRIDGE: &str = "meta iifkind \"bridge\"";

/// Adds the rules for packets from other bridges, if any address family needs them. With `has_services`, kube-proxy may
/// lead connections to other nodes.
pub(super) fn add(table: &mut Table, bridge: &str, routers: &Routers, has_services: bool) {
    if *routers != Routers::default() {
        table.add(UNTRANSLATED, Stage::Origin, [format!("{FROM_BRIDGE} jump {TRANSIT}")]);
        add_chain(table, bridge, routers, has_services);
    }
}

/// Adds those for all other packets to the table of policies, which has a chain at their hook anyway.
pub(crate) fn add_transit(
    table: &mut Ruleset,
    bridge: &str,
    routers: &Routers,
    has_services: bool,
) {
    if *routers != Routers::default() {
        table.add(BASE, Stage::Origin, [format!("iifname != \"{bridge}\" jump {TRANSIT}")]);
        table.append(TRANSIT, [format!("{FROM_BRIDGE} return")]);
        add_chain(table, bridge, routers, has_services);
    }
}

fn add_chain(table: &mut Table, bridge: &str, routers: &Routers, has_services: bool) {
    table.append(TRANSIT, ["iifname", "oifname"].map(|key| format!("{key} \"{bridge}\" return")));
    // Multicast routing has its own switch. The host's own neighbour discovery has an input interface too, but no forwarded
    // packet has its hop limit.
    let others = ["ip daddr 224.0.0.0/4", "ip6 daddr ff00::/8", "ip6 hoplimit 255"];
    table.append(TRANSIT, others.map(|it| format!("{it} return")));
    table.append(TRANSIT, has_services.then(|| "ct status dnat return".to_owned()));
    for (FamilyWords { ip, nfproto, .. }, names) in
        [(FamilyWords::V4, &routers.ipv4), (FamilyWords::V6, &routers.ipv6)]
    {
        let Some(names) = names else { continue };
        table.add_set(
            &format!("routers_{ip}"),
            "type ifname",
            names.iter().cloned().map(Key::Interface),
        );
        table.append(
            TRANSIT,
            [format!("meta nfproto {nfproto} iifname != @routers_{ip} counter drop")],
        );
    }
}

/// Returns the number of IPv6 packets that were dropped. Call it only while Weft confines IPv6: then that rule is the last of each chain.
pub(crate) fn refused_ipv6_packets(netlink: &mut Netfilter) -> u64 {
    [POLICIES, NAT].iter().filter_map(|table| counters(netlink, table, TRANSIT).ok()?.pop()).sum()
}
