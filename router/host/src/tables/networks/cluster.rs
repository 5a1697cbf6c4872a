//! The rules for a cluster: for connections to the addresses of other Nodes (decision 50), to the Pods of the network from which
//! it moves (decision 51), and from members outside it to its Services.
//!
//! A connection gets its mark with its first packet, at both ends. So its replies take the same way, and all other connections
//! between the same addresses stay on the underlay.

use ipnet::IpNet;
use weft_desired::networks::{NetworkState, NodeRoutes, OldNetwork, ServiceGateway};
use weft_layout::marks::{BETWEEN_NODES, OWN_STREAM, Way};

use super::{Builder, DIVERT, LEAVING, OWN_DIVERT, SOURCES, is_marked, mark_flow};

const TO_NODES: &str = "to_nodes";

/// The chains for the first packet of a forwarded connection and of the host's own, and the chain that marks a connection.
const NEW: &str = "new_to_nodes";
const OWN_NEW: &str = "own_new_to_nodes";
const MARK: &str = "mark_for_node";

fn listed(ports: &[u16]) -> String {
    format!("{{ {} }}", Vec::from_iter(ports.iter().map(u16::to_string)).join(", "))
}

/// Returns the rule that sends the packets of marked connections on their way.
fn follow_mark() -> String {
    format!("{} {} return", is_marked(BETWEEN_NODES), Way::Node.statement())
}

/// Adds the rules. They must come before all others.
pub(super) fn add(table: &mut Builder, bridge: &str, ranges: &[IpNet], state: &NetworkState) {
    if state.marks_for_nodes() {
        table.rule(DIVERT, format!("ct state new jump {NEW}"));
        table.rule(MARK, mark_flow(BETWEEN_NODES));
        table.rule(LEAVING, format!("{} jump {TO_NODES}", Way::Node.condition()));
        state.old.iter().for_each(|it| add_old(table, bridge, ranges, it));
        table.rule(DIVERT, follow_mark());
    }
    state.nodes.iter().for_each(|it| add_nodes(table, bridge, ranges, it));
    state.services.iter().for_each(|it| add_services(table, bridge, ranges, it));
}

fn add_old(table: &mut Builder, bridge: &str, ranges: &[IpNet], old: &OldNetwork) {
    for new in ranges.iter().map(IpNet::trunc) {
        let ip = table.select(&new);
        let olds: Vec<_> = old.ranges.iter().filter(|it| table.is_selected(it.addr())).collect();
        let here = table.addresses("old_here", &old.here);
        let elsewhere = table.addresses("old_elsewhere", &old.elsewhere);
        let to_old = |pods: &str| format!("{ip} saddr {new} {ip} daddr {pods}");
        let from_old = olds.iter().map(|old| format!("{ip} saddr {old} {ip} daddr {new}"));
        for between in from_old.chain([to_old(&elsewhere)]) {
            table.rule(NEW, format!("iifname \"{bridge}\" {between} goto {MARK}"));
            // A translation to the same address keeps both networks from masquerading.
            table.rule(SOURCES, format!("{between} snat {ip} to {ip} saddr"));
        }
        table.rule(SOURCES, format!("{} snat {ip} to {ip} saddr", to_old(&here)));
    }
}

fn add_services(table: &mut Builder, bridge: &str, ranges: &[IpNet], services: &ServiceGateway) {
    for range in ranges.iter().map(IpNet::trunc) {
        let ip = table.select(&range);
        let networks = table.prefixes("services", services.networks.iter().copied());
        let local = table.addresses("local_pods", &services.local_pods);
        let from_other_node = format!("{ip} saddr {range} {ip} saddr != {local}");
        let to_service = format!("ct status dnat ct original {ip} daddr {networks}");
        table.rule(NEW, format!("{from_other_node} {ip} daddr {range} {to_service} goto {MARK}"));
        table.rule(
            SOURCES,
            format!("oifname \"{bridge}\" {from_other_node} {to_service} masquerade"),
        );
    }
}

fn add_nodes(table: &mut Builder, bridge: &str, ranges: &[IpNet], nodes: &NodeRoutes) {
    let (from, to) = (format!("iifname \"{bridge}\""), format!("oifname \"{bridge}\""));
    table.rule(OWN_DIVERT, format!("ct state new jump {OWN_NEW}"));
    table.rule(OWN_DIVERT, follow_mark());
    table.rule(OWN_NEW, format!("meta mark & 0xff == {:#x} return", OWN_STREAM & 0xff));
    for (port, end) in nodes.mesh_ports.iter().flat_map(|it| [(it, "sport"), (it, "dport")]) {
        table.rule(OWN_NEW, format!("udp {end} {port} return"));
    }
    for range in ranges.iter().map(IpNet::trunc) {
        let ip = table.select(&range);
        let Some(own) = nodes.own.iter().find(|it| table.is_selected(**it)) else { continue };
        let others = table.addresses("nodes", &nodes.others);
        let for_pods = table.addresses("nodes_for_pods", &nodes.for_pods);
        let for_host = table.addresses("nodes_for_host", &nodes.for_host);
        let to_own = format!("ct original {ip} daddr {own}");
        table.rule(NEW, format!("{from} {ip} saddr {others} {to_own} goto {MARK}"));
        // Without a range for Pods, kube-proxy leaves the Node's address on the connections of its host.
        table.rule(NEW, format!("{from} {ip} saddr {others} {ip} daddr {range} goto {MARK}"));
        for (chain, further) in [(NEW, &[][..]), (OWN_NEW, &nodes.boot_ports)] {
            let ports = listed(&[&nodes.control_ports, further].concat());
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
        table.rule(SOURCES, format!("{to} {} {translate}", is_marked(BETWEEN_NODES)));
    }
}
