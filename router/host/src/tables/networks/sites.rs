//! The rules that a gateway needs because there are others: to the same network, or to those of other sites.

use ipnet::IpNet;
use weft_desired::networks::{Detours, NetworkState};
use weft_layout::marks::{FROM_OUTSIDE, LASTING_WAY, OWN_STREAM, THROUGH_MESH, Way};

use super::{
    ADMISSION, ALIASES, BACK, Builder, DIVERT, FORTH, OUTWARD, OWN_DIVERT, SOURCES, divert, exits,
    is_marked, mark_flow,
};

const DETOUR: &str = "detour";

/// Marks the flows that come through the mesh from machines outside it. The host's own replies and ICMP errors to them take the
/// mesh as well, whatever their source address is. The sender's network may be unannounced by then, so only the mark counts.
pub(super) fn add_returns(table: &mut Builder, range: &IpNet, state: &NetworkState) {
    let ip = table.select(range);
    let (mark, range) = (mark_flow(THROUGH_MESH), range.trunc());
    let to_outside = format!("{} {ip} daddr != {range}", is_marked(THROUGH_MESH));
    if !state.returns.is_empty() {
        let returns = table.prefixes("returns", state.returns.iter().copied());
        table.rule(FORTH, format!("{ip} saddr {returns} {mark}"));
        table.rule(BACK, format!("{to_outside} {}", divert()));
    }
    if let Some(sites) = &state.sites {
        let own = table.prefixes("own_sites", sites.own.iter().copied());
        table.rule(FORTH, format!("{ip} saddr != {range} {ip} daddr {own} {mark}"));
    }
    // Other software may save the mark of the daemon's own streams in their connections.
    let is_other = format!("meta mark & {LASTING_WAY:#x} != {:#x}", OWN_STREAM & LASTING_WAY);
    table.rule(OWN_DIVERT, format!("{to_outside} ct direction reply {is_other} {}", divert()));
}

/// Marks the streams that a LAN opens through this host. Those through another gateway may belong to a server instead.
pub(super) fn mark_inbound(table: &mut Builder, bridge: &str, range: &IpNet, state: &NetworkState) {
    if state.lans.is_empty() || state.served.is_empty() && state.sites.is_none() {
        return;
    }
    let (ip, range) = (table.select(range), range.trunc());
    let lans = table.prefixes("near_lans", state.lans.iter().copied());
    let is_inbound =
        format!("meta iif != 0 iifname != \"{bridge}\" {ip} saddr {lans} {ip} daddr {range}");
    let mark = format!("ct mark & 0xff == 0 ct mark set ct mark | {FROM_OUTSIDE:#x}");
    table.rule(SOURCES, format!("meta l4proto 17 {is_inbound} {mark}"));
}

/// Lets the containers and virtual machines on the host's other bridges reach the announced networks.
pub(super) fn add_guests(table: &mut Builder, bridge: &str, range: &IpNet, state: &NetworkState) {
    if state.guests.is_empty() {
        return;
    }
    let (ip, way) = (table.select(range), Way::Announced);
    let guests = table.prefixes("guests", state.guests.iter().copied());
    let from_guest =
        format!("iifname != \"{bridge}\" meta iifkind \"bridge\" ct direction original");
    let ends = format!("{ip} saddr {guests} {ip} daddr @routed_{ip}");
    table.rule(DIVERT, format!("{from_guest} {ends} {}", way.statement()));
    table.rule(OUTWARD, format!("{} meta iif != 0 {ends} counter drop", way.condition()));
    // A strict `rp_filter` looks for the way back.
    let to_guest = format!("{ip} daddr != {} {ip} saddr @routed_{ip}", range.trunc());
    table.rule(BACK, format!("{to_guest} {}", way.statement()));
}

/// Keeps a LAN's replies to the flows that [`add_returns`] marks off the uplink. They would take it if the sender's
/// network is no longer announced, or a routing rule is gone.
fn guard_replies(table: &mut Builder, range: &IpNet, state: &NetworkState) {
    let Some(sites) = &state.sites else { return };
    let ip = table.select(range);
    let own = table.prefixes("own_sites", sites.own.iter().copied());
    // The host may have routes of its own to these.
    let nodes = state.nodes.iter().flat_map(|nodes| &nodes.others).copied().map(IpNet::from);
    let networks = state.old.iter().flat_map(|old| &old.ranges).chain(&sites.others).copied();
    let known = table.prefixes("known_senders", networks.chain(nodes));
    let is_reply = format!("{} ct direction reply", is_marked(THROUGH_MESH));
    let routed = table.prefixes("routed", state.routes.keys().copied());
    for sender in [routed, format!("!= {known}")] {
        table
            .rule(OUTWARD, format!("{is_reply} {ip} saddr {own} {ip} daddr {sender} counter drop"));
    }
}

/// Sends the packets for other nodes' Pods from this host's networks, and the replies to the users of its exit, to the data plane.
pub(super) fn avoid_kernel_paths(
    table: &mut Builder,
    bridge: &str,
    range: &IpNet,
    state: &NetworkState,
) {
    let ip = table.select(range);
    let local = table.addresses("local", &state.local);
    let networks = table.prefixes("own_networks", state.gateway_to.iter().map(|it| it.network));
    let from_network =
        format!("{ip} saddr {networks} {ip} daddr {} {ip} daddr != {local}", range.trunc());
    let users = table.addresses("remote_exit_users", &state.remote_exit_users);
    let mark = divert();
    for condition in [from_network, format!("{ip} daddr {users} ct direction reply")] {
        table.rule(DIVERT, format!("iifname != \"{bridge}\" {condition} {mark}"));
    }
}

/// Leads the packets of local Pods to another gateway or exit. A TCP connection keeps the way of its first packet.
pub(super) fn add_detours(
    table: &mut Builder,
    range: &IpNet,
    state: &NetworkState,
    detours: &Detours,
) {
    let ip = table.select(range);
    let local = format!("{ip} saddr {}", table.addresses("local", &state.local));
    let prefixes = table.prefixes("detours", detours.prefixes.iter().copied());
    // The other gateway translates the alias.
    table.rule(ALIASES, format!("{local} {ip} daddr {prefixes} return"));
    table.rule(FORTH, format!("{local} {ip} daddr {prefixes} jump {DETOUR}"));
    // A server may have opened the stream, through the other gateway. The status bit is `IPS_DST_NAT`.
    let is_from_mesh =
        format!("meta l4proto 17 ct mark & {FROM_OUTSIDE:#x} == 0 ct status & 0x20 == 0");
    table.rule(BACK, format!("{ip} daddr {prefixes} {local} {is_from_mesh} {}", divert()));
    if state.has_exits {
        let users = table.addresses("detour_users", &detours.exit_users);
        for condition in exits::conditions(table, state) {
            table.rule(FORTH, format!("{ip} saddr {users} {condition} jump {DETOUR}"));
        }
    }
    table.rule(FORTH, format!("{local} {} {}", is_marked(THROUGH_MESH), divert()));
    if !table.has(DETOUR) {
        table.rule(DETOUR, format!("meta l4proto != tcp {} return", divert()));
        table.rule(DETOUR, format!("ct state new {}", mark_flow(THROUGH_MESH)));
    }
}

/// Admits and translates the connections from the networks of other gateways. This follows [`super::add_gateway`].
pub(super) fn add_sites(table: &mut Builder, bridge: &str, range: &IpNet, state: &NetworkState) {
    let Some(sites) = &state.sites else { return };
    guard_replies(table, range, state);
    let ip = table.select(range);
    let own = table.prefixes("own_sites", sites.own.iter().copied());
    let admitted =
        table.prefixes("admitted", sites.admitted.iter().copied().chain([range.trunc()]));
    // This also covers the host's own programs and published ports. A Pod may have further addresses in the network.
    for to in [
        format!("{ip} daddr {own} {ip} daddr != @routed_{ip}"),
        format!("ct status dnat ct original {ip} daddr {own}"),
    ] {
        table.rule(ADMISSION, format!("{ip} saddr != {admitted} {to} counter drop"));
    }
    let to_lans = format!("to_lans_{ip}");
    if table.has(&to_lans) {
        let others = table.prefixes("other_sites", sites.others.iter().copied());
        let is_forwarded = format!("iifname \"{bridge}\" oifname != \"{bridge}\"");
        table.rule(SOURCES, format!("{is_forwarded} {ip} saddr {others} jump {to_lans}"));
    }
}
