//! The rules that take connections to the addresses of other Nodes through the mesh. Decision 50 has the reasons.
//!
//! A connection gets its mark with its first packet, at both ends. So its replies take the same way, and all other connections
//! between the same addresses stay on the underlay.

use ipnet::IpNet;
use weft_desired::networks::NodeRoutes;
use weft_layout::rules::{DIVERTED_MARK, NODE_MARK};

use super::{Builder, DIVERT, SOURCES};

const OWN_DIVERT: &str = "own_divert";
const TO_NODES: &str = "to_nodes";

/// The chains for the first packet of a forwarded connection and of the host's own, and the chain that marks a connection.
const NEW: &str = "new_to_nodes";
const OWN_NEW: &str = "own_new_to_nodes";
const MARK: &str = "mark_for_node";

fn listed(ports: &[u16]) -> String {
    format!("{{ {} }}", Vec::from_iter(ports.iter().map(u16::to_string)).join(", "))
}

/// Adds the rules. They must come before all others.
pub(super) fn add(table: &mut Builder, bridge: &str, ranges: &[IpNet], nodes: &NodeRoutes) {
    let is_marked = |kind| format!("{kind} mark & 0xff == {NODE_MARK:#x}");
    let mark = |kind| format!("{kind} mark set {kind} mark & 0xffffff00 | {NODE_MARK:#x}");
    let (from, to) = (format!("iifname \"{bridge}\""), format!("oifname \"{bridge}\""));
    for (base, new) in [(DIVERT, NEW), (OWN_DIVERT, OWN_NEW)] {
        table.rule(base, format!("ct state new jump {new}"));
        table.rule(base, format!("{} {} return", is_marked("ct"), mark("meta")));
    }
    table.rule(MARK, mark("ct"));
    table.rule(OWN_NEW, format!("meta mark & 0xff == {DIVERTED_MARK:#x} return"));
    for (port, end) in nodes.mesh_ports.iter().flat_map(|it| [(it, "sport"), (it, "dport")]) {
        table.rule(OWN_NEW, format!("udp {end} {port} return"));
    }
    table.rule(TO_NODES, format!("meta mark & 0xff != {NODE_MARK:#x} return"));
    // VXLAN would pass the mark on to its own packet.
    table.rule(TO_NODES, "meta mark set meta mark & 0xffffff00");
    for range in ranges.iter().map(IpNet::trunc) {
        let ip = table.select(&range);
        let Some(own) = nodes.own.iter().find(|it| table.is_selected(**it)) else { continue };
        let others = table.addresses("nodes", &nodes.others);
        let for_pods = table.addresses("nodes_for_pods", &nodes.for_pods);
        let for_host = table.addresses("nodes_for_host", &nodes.for_host);
        let to_own = format!("ct original {ip} daddr {own}");
        table.rule(NEW, format!("{from} {ip} saddr {others} {to_own} goto {MARK}"));
        for chain in [NEW, OWN_NEW] {
            let ports = listed(&nodes.control_ports);
            table.rule(chain, format!("{ip} daddr {others} tcp dport {ports} return"));
        }
        table.rule(NEW, format!("{from} {ip} saddr {range} {ip} daddr {for_pods} goto {MARK}"));
        table.rule(NEW, format!("ct status dnat {ip} daddr {for_host} goto {MARK}"));
        table.rule(OWN_NEW, format!("{ip} daddr {for_host} goto {MARK}"));
        let to_node = format!("{ip} daddr {others}");
        table.rule(TO_NODES, format!("{to_node} oifname != \"{bridge}\" counter drop"));
        // The host's sockets have taken their segment size from the route without the mark.
        let clamp = "tcp flags & syn == syn tcp option maxseg size set rt mtu";
        table.rule(TO_NODES, format!("{to_node} {clamp}"));
        let spared =
            if nodes.masquerades { String::new() } else { format!("{ip} saddr != {range} ") };
        let translate = format!("{spared}{to_node} snat {ip} to {own}");
        table.rule(SOURCES, format!("{to} {} {translate}", is_marked("ct")));
    }
}
