//! The rules for networks outside the mesh and for exits. They exist only while this host sends or forwards such traffic.
//!
//! Routes take the packets of Pods to the data plane. If a route is missing, a rule here drops the packet, so that it never
//! leaves unencrypted. These rules also stay while the daemon is down.

use ipnet::IpNet;
use weft_api::networks::LanRoute;
use weft_desired::networks::NetworkState;
use weft_layout::ROUTER_MAC;
use weft_layout::marks::{LASTING_WAY, THROUGH_MESH, WAY, Way};
use weft_layout::rules::{NAT, NETWORKS, PORTS};
use weft_policy::nft::{Key, Table, Value};

use builder::Builder;

mod builder;
mod cluster;
pub(crate) mod evidence;
mod exits;
mod sites;

pub(crate) const ALIASES: &str = "aliases";
const OWN_ALIASES: &str = "own_aliases";
const SOURCES: &str = "sources";
const CLAMP: &str = "clamp";
const DIVERT: &str = "divert";
const OWN_DIVERT: &str = "own_divert";
/// The parts of [`DIVERT`] for packets from the bridge: one for replies, and two for the others.
const BACK: &str = "back";
const ADMISSION: &str = "admission";
const FORTH: &str = "forth";
const LEAVING: &str = "leaving";
/// Its parts for packets to the bridge, for those to other interfaces, and for those of them from the bridge.
const INWARD: &str = "inward";
const OUTWARD: &str = "outward";
const GUARD: &str = "guard";

/// Returns the statement that sends a packet to the data plane.
fn divert() -> String {
    Way::Diverted.statement()
}

/// Returns the statement that sets the lowest byte in a connection's mark. The packet gets it too, because other software
/// may save the packet's mark in the connection.
fn mark_flow(value: u32) -> String {
    format!("ct mark set ct mark & 0xffffff00 | {value:#x} meta mark set meta mark | {value:#x}")
}

fn is_marked(value: u32) -> String {
    format!("ct mark & 0xff == {value:#x}")
}

/// Returns the content of [`NETWORKS`] and a part of [`NAT`], as far as the host needs them. With `rewrites`, rules may
/// change the bytes of a packet.
pub(crate) fn networks(
    bridge: &str,
    ranges: &[IpNet],
    state: &NetworkState,
    rewrites: bool,
) -> [Option<Table>; 2] {
    // Without an address in the mesh, the host forwards nothing.
    if state.host.is_none() {
        return [None, None];
    }
    let mut table = Builder::new();
    let marks = state.diverts() || state.marks_for_nodes() || state.marks_for_routes();
    if marks {
        // Other software may have copied the way of an earlier packet.
        [DIVERT, OWN_DIVERT].into_iter().for_each(|chain| table.rule(chain, Way::removal(WAY)));
        // Frames that another bridge only switches have no input interface here, and neither have the host's replies.
        for is_routed in ["meta iif != 0".to_owned(), is_marked(THROUGH_MESH)] {
            table.rule(
                OUTWARD,
                format!(
                    "meta mark & {WAY:#x} == {:#x} {is_routed} counter drop",
                    Way::Diverted as u32
                ),
            );
        }
    }
    cluster::add(&mut table, bridge, ranges, state);
    for range in ranges {
        let ip = table.select(range);
        if state.avoids_kernel_paths {
            sites::avoid_kernel_paths(&mut table, bridge, range, state);
        }
        if !state.routes.is_empty() || state.gateway_to.iter().any(|it| it.alias.is_some()) {
            let routed = table.prefixes("routed", state.routes.keys().copied());
            table.rule(GUARD, format!("{ip} daddr {routed} counter drop"));
            table.rule(
                OUTWARD,
                format!("{ip} saddr {} {ip} daddr {routed} counter drop", range.trunc()),
            );
            if range.addr().is_ipv6() {
                // The guards for IPv6 are routes to the loopback interface, which give the sender no error.
                let from_mesh = format!("oifname \"lo\" ip6 saddr {}", range.trunc());
                table.rule(OWN_DIVERT, format!("{from_mesh} ip6 daddr {routed} counter drop"));
            }
        }
        sites::add_guests(&mut table, bridge, range, state);
        if state.answers_outside() {
            sites::add_returns(&mut table, range, state);
        }
        state.detours.iter().for_each(|it| sites::add_detours(&mut table, range, state, it));
        sites::mark_inbound(&mut table, bridge, range, state);
        if !state.nodes_in_lans.is_empty() {
            let nodes = table.addresses("nodes_in_lans", &state.nodes_in_lans);
            table.rule(&format!("to_lans_{ip}"), format!("{ip} daddr {nodes} masquerade"));
        }
        add_gateway(&mut table, bridge, range.trunc(), &state.gateway_to, rewrites);
        sites::add_sites(&mut table, bridge, range, state);
        if state.has_exits {
            exits::add(&mut table, bridge, range, state);
        }
    }
    if let Some(mtu) = state.mtu.filter(|_| rewrites) {
        clamp(&mut table, mtu);
    }
    evidence::add(&mut table, bridge, ranges, state);
    if marks || !state.routes.is_empty() {
        call_parts(&mut table, bridge);
    }
    [&NETWORKS, &NAT].map(|id| table.part(id))
}

/// Adds the chain that lowers the MSS in a handshake to what the mesh and the next link carry. Many machines never get the
/// ICMP errors that would tell them.
fn clamp(table: &mut Builder, mtu: u32) {
    const LOWER: &str = "tcp option maxseg size set";
    for (family, headers) in [("ipv4", 40), ("ipv6", 60)] {
        table.rule(CLAMP, format!("meta nfproto {family} {LOWER} {}", mtu.saturating_sub(headers)));
    }
    table.rule(CLAMP, format!("{LOWER} rt mtu"));
}

/// Completes the chains [`DIVERT`] and [`LEAVING`].
fn call_parts(table: &mut Builder, bridge: &str) {
    let from = format!("iifname \"{bridge}\"");
    // Packets come from the bridge and return to it, but the Pod must go on sending them to the host.
    table.rule(INWARD, "icmp type redirect drop");
    table.rule(INWARD, "icmpv6 type nd-redirect drop");
    // VXLAN would pass the way on to its own packet.
    table.rule(INWARD, Way::removal(LASTING_WAY));
    table.rule(OUTWARD, format!("{from} goto {GUARD}"));
    table.rule(LEAVING, format!("oifname \"{bridge}\" goto {INWARD}"));
    table.rule(LEAVING, format!("oifname != \"lo\" goto {OUTWARD}"));
    if table.has(DIVERT) {
        table.rule(DIVERT, format!("{from} ct direction reply goto {BACK}"));
        table.rule(DIVERT, format!("{from} jump {ADMISSION}"));
        table.rule(DIVERT, format!("{from} goto {FORTH}"));
    }
}

/// Adds the translations for the networks to which this host is the gateway.
fn add_gateway(
    table: &mut Builder,
    bridge: &str,
    range: IpNet,
    routes: &[LanRoute],
    rewrites: bool,
) {
    let mut routes: Vec<_> =
        routes.iter().filter(|it| table.is_selected(it.network.addr())).collect();
    routes.sort_by_key(|it| std::cmp::Reverse(it.network.prefix_len()));
    let ip = table.family.ip;
    for LanRoute { network, alias, keep_addresses, .. } in routes {
        if let Some(alias) = alias {
            // Unlike a map of prefixes, this works with every kernel.
            let (mask, [outside, inside]) = (network.hostmask(), [network, alias].map(IpNet::addr));
            let translate =
                format!("{ip} daddr {alias} dnat {ip} to {ip} daddr & {mask} | {outside}");
            table.rule(ALIASES, format!("iifname \"{bridge}\" {translate}"));
            // The host's longer routes are cut out of this set.
            table.rule(OWN_ALIASES, format!("{ip} daddr @routed_{ip} {translate}"));
            table.rule(SOURCES, format!("oifname \"{bridge}\" {ip} saddr {network} snat {ip} to {ip} saddr & {mask} | {inside}"));
            if *keep_addresses && rewrites {
                // The LAN may send the first reply of a TCP connection to another gateway than the request came from.
                let is_stray =
                    format!("oifname \"{bridge}\" {ip} saddr {network} ct state invalid");
                table.rule(
                    "untracked",
                    format!("{is_stray} {ip} saddr set {ip} saddr & {mask} | {inside}"),
                );
            }
        }
        // A translation to the same address keeps later chains from masquerading.
        let action = if *keep_addresses {
            format!("snat {ip} to {ip} saddr")
        } else {
            "masquerade".to_owned()
        };
        table.rule(&format!("to_lans_{ip}"), format!("{ip} daddr {network} {action}"));
    }
    if table.has(&format!("to_lans_{ip}")) {
        table
            .rule(SOURCES, format!("oifname != \"{bridge}\" {ip} saddr {range} jump to_lans_{ip}"));
    }
}

/// Returns the part of [`PORTS`] for the frames that Pods without a gateway send to the data plane, although their
/// destination is behind this bridge.
pub(crate) fn local_networks(ranges: &[IpNet], state: &NetworkState) -> Option<Table> {
    if state.served.is_empty() && state.local_exit_users.is_empty() {
        return None;
    }
    let mut table = Builder::new();
    table.rule("to_router", format!("ether daddr {ROUTER_MAC} iifname \"wv*\" goto local"));
    for range in ranges {
        let ip = table.select(range);
        let served = state.served.iter().filter(|(prefix, _)| table.is_selected(prefix.addr()));
        let served = served
            .map(|(prefix, mac)| (Key::Prefix(*prefix), Some(Value::Mac(mac.octets()))))
            .collect();
        let served = table.set("served", " : ether_addr; flags interval", served);
        table.rule("local", format!("ether daddr set {ip} daddr map {served}"));
        if let Some(host) = state.host {
            let pods = table.addresses("local_exit_users", &state.local_exit_users);
            for condition in exits::conditions(&mut table, state) {
                table
                    .rule("local", format!("{ip} saddr {pods} {condition} ether daddr set {host}"));
            }
        }
    }
    if let Some(host) = state.host {
        table.rule("local", format!("ether daddr {host} meta pkttype set host"));
    }
    table.part(&PORTS)
}
