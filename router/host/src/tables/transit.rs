//! The part of `inet weft_nat` that drops the packets which the host forwards only because Weft has enabled forwarding.

use weft_layout::rules::FamilyWords;
use weft_policy::nft::{Key, Table};

use super::masquerade::leaving;
use crate::forwarding::Routers;

const TRANSIT: &str = "transit";

/// Adds the rules, if any address family needs them. With `has_services`, kube-proxy may lead connections to other nodes.
pub(super) fn add(table: &mut Table<String>, bridge: &str, routers: &Routers, has_services: bool) {
    if *routers == Routers::default() {
        return;
    }
    // The hook for forwarded packets may also get the frames that another bridge only switches. At postrouting, such frames
    // have no input interface, but the packets of tunnels do.
    let from_bridge = "meta iifkind \"bridge\"";
    table.append("forward", [format!("{from_bridge} return"), format!("jump {TRANSIT}")]);
    leaving(table, bridge).insert(1, format!("{from_bridge} jump {TRANSIT}"));
    table.append(TRANSIT, ["iifname", "oifname"].map(|key| format!("{key} \"{bridge}\" return")));
    // Multicast routing has its own switch. The host's own neighbour discovery has an input interface too, but no forwarded
    // packet has its hop limit.
    let others = ["ip daddr 224.0.0.0/4", "ip6 daddr ff00::/8", "ip6 hoplimit 255"];
    table.append(TRANSIT, others.map(|it| format!("{it} return")));
    table.append(TRANSIT, has_services.then_some("ct status dnat return"));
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
