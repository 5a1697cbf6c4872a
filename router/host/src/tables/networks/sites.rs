//! The rules that a gateway needs because there are others: to the same network, or to those of other sites.

use ipnet::IpNet;
use weft_desired::networks::{Detours, NetworkState, Sites};
use weft_layout::rules::{DIVERTED_MARK, INBOUND_MARK};

use super::{ALIASES, Builder, DIVERT, GUARD, OWN_DIVERT, SOURCES, divert, exits, mark_flow};

const DETOUR: &str = "detour";

fn mark_inbound() -> String {
    format!("meta mark set meta mark & 0xffffff00 | {INBOUND_MARK:#x}")
}

/// Marks the flows that come through the mesh from machines outside it. The host's own replies and ICMP errors to them take the
/// mesh as well, whatever their source address is. The sender's network may be unannounced by then, so only the mark counts.
pub(super) fn add_returns(table: &mut Builder, range: &IpNet, state: &NetworkState) {
    let ip = table.select(range);
    if !state.returns.is_empty() {
        let returns = table.prefixes("returns", state.returns.iter().copied());
        table.rule(DIVERT, format!("{ip} saddr {returns} {}", mark_flow()));
    }
    if let Some(sites) = &state.sites {
        let own = table.prefixes("own_sites", sites.own.iter().copied());
        table.rule(
            DIVERT,
            format!("{ip} saddr != {} {ip} daddr {own} {}", range.trunc(), mark_flow()),
        );
    }
    // Other software may save the mark of the daemon's own streams in their connections.
    let is_marked =
        format!("ct mark & 0xff == {DIVERTED_MARK:#x} meta mark & 0xff != {DIVERTED_MARK:#x}");
    let to_outside = format!("ct direction reply {ip} daddr != {}", range.trunc());
    table.rule(OWN_DIVERT, format!("{is_marked} {to_outside} {}", mark_inbound()));
}

/// Keeps a LAN's replies to the flows that [`add_returns`] marks off the uplink. They would take it if the sender's
/// network is no longer announced, or a routing rule is gone.
pub(super) fn guard_replies(table: &mut Builder, range: &IpNet, state: &NetworkState) {
    let Some(sites) = &state.sites else { return };
    let ip = table.select(range);
    let own = table.prefixes("own_sites", sites.own.iter().copied());
    // The host may have routes of its own to these.
    let nodes = state.nodes.iter().flat_map(|nodes| &nodes.others).copied().map(IpNet::from);
    let networks = state.old.iter().flat_map(|old| &old.ranges).chain(&sites.others).copied();
    let known = table.prefixes("known_senders", networks.chain(nodes));
    let is_reply = format!("ct mark & 0xff == {DIVERTED_MARK:#x} ct direction reply");
    let routed = table.prefixes("routed", state.routes.keys().copied());
    for sender in [routed, format!("!= {known}")] {
        table.rule(GUARD, format!("{is_reply} {ip} saddr {own} {ip} daddr {sender} counter drop"));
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
    let mark = mark_inbound();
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
    table.rule(DIVERT, format!("{local} {ip} daddr {prefixes} jump {DETOUR}"));
    if state.has_exits {
        let users = table.addresses("detour_users", &detours.exit_users);
        for condition in exits::conditions(table, state) {
            table.rule(DIVERT, format!("{ip} saddr {users} {condition} jump {DETOUR}"));
        }
    }
    table.rule(DIVERT, format!("{local} ct mark & {DIVERTED_MARK:#x} != 0 {}", divert()));
    if !table.table.chains.contains_key(DETOUR) {
        table.rule(DETOUR, format!("meta l4proto != tcp {} return", divert()));
        table.rule(DETOUR, format!("ct state new {}", mark_flow()));
    }
}

/// Admits and translates the connections from the networks of other gateways. This follows [`super::add_gateway`].
pub(super) fn add_sites(table: &mut Builder, bridge: &str, range: &IpNet, sites: &Sites) {
    let ip = table.select(range);
    let own = table.prefixes("own_sites", sites.own.iter().copied());
    let admitted =
        table.prefixes("admitted", sites.admitted.iter().copied().chain([range.trunc()]));
    let is_foreign = format!("{ip} saddr != {admitted} {ip} daddr {own}");
    table.rule(GUARD, format!("{is_foreign} jump unless_reply"));
    let to_lans = format!("to_lans_{ip}");
    if table.table.chains.contains_key(&to_lans) {
        let others = table.prefixes("other_sites", sites.others.iter().copied());
        let is_forwarded = format!("iifname \"{bridge}\" oifname != \"{bridge}\"");
        table.rule(SOURCES, format!("{is_forwarded} {ip} saddr {others} jump {to_lans}"));
    }
}
