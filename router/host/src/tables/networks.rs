//! The tables for networks outside the mesh and for exits. They exist only while this host sends or forwards such
//! traffic.
//!
//! Routes take the packets of Pods to the data plane. If a route is missing, a rule here drops the packet, so that it never
//! leaves unencrypted. These rules also stay while the daemon is down.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::networks::LanRoute;
use weft_desired::networks::NetworkState;
use weft_layout::ROUTER_MAC;
use weft_layout::rules::{DIVERTED_MARK, FamilyWords, LOCAL_NETWORKS, NETWORKS, REPLY_MARK};
use weft_policy::nft::{Key, Set, Table, TableId, Value};

mod cluster;
pub(crate) mod evidence;
mod exits;
mod sites;

pub(crate) const ALIASES: &str = "aliases";
const OWN_ALIASES: &str = "own_aliases";
const DIVERT: &str = "divert";
const OWN_DIVERT: &str = "own_divert";
const GUARD: &str = "guard";
const FROM_HOST: &str = "from_host";
const SOURCES: &str = "sources";

/// Collects the sets and rules of one table, one address family at a time.
struct Builder {
    table: Table<String>,
    family: FamilyWords,
}

impl Builder {
    fn new(id: &'static TableId) -> Self {
        Self { table: Table::new(id), family: FamilyWords::V4 }
    }

    fn select(&mut self, range: &IpNet) -> &'static str {
        self.family = FamilyWords::of(range.addr());
        self.family.ip
    }

    fn is_selected(&self, address: IpAddr) -> bool {
        FamilyWords::of(address) == self.family
    }

    /// Adds a set or map, and returns the word that refers to it.
    fn set(&mut self, name: &str, rest: &str, elements: BTreeMap<Key, Option<Value>>) -> String {
        let (name, kind) = (format!("{name}_{}", self.family.ip), self.family.address_type);
        self.table.sets.insert(name.clone(), Set { kind: format!("type {kind}{rest}"), elements });
        format!("@{name}")
    }

    fn prefixes(&mut self, name: &str, prefixes: impl Iterator<Item = IpNet>) -> String {
        let prefixes =
            IpNet::aggregate(&prefixes.filter(|it| self.is_selected(it.addr())).collect());
        let elements = prefixes.into_iter().map(|it| (Key::Prefix(it), None));
        self.set(name, "; flags interval", elements.collect())
    }

    fn addresses(&mut self, name: &str, addresses: &BTreeSet<IpAddr>) -> String {
        let addresses = addresses.iter().filter(|it| self.is_selected(**it));
        self.set(name, "", addresses.map(|it| (Key::Address(*it), None)).collect())
    }

    fn rule(&mut self, chain: &str, rule: impl Into<String>) {
        self.table.append(chain, [rule]);
    }

    fn finish(self) -> Option<Table<String>> {
        Some(self.table).filter(|table| !table.chains.is_empty())
    }
}

/// Returns the statement that sends a packet to the data plane.
fn divert() -> String {
    format!("meta mark set meta mark | {DIVERTED_MARK:#x}")
}

/// Returns the statement that lets later packets of a flow find the data plane.
fn mark_flow() -> String {
    format!("ct mark set ct mark | {DIVERTED_MARK:#x}")
}

/// Returns the content of [`NETWORKS`], if the host needs it.
pub(crate) fn networks(
    bridge: &str,
    ranges: &[IpNet],
    state: &NetworkState,
) -> Option<Table<String>> {
    // Without an address in the mesh, the host forwards nothing.
    state.host?;
    let mut table = Builder::new(&NETWORKS);
    let (from, to) = (format!("iifname \"{bridge}\""), format!("oifname \"{bridge}\""));
    let elsewhere = format!("oifname != \"{bridge}\"");
    cluster::add(&mut table, bridge, ranges, state);
    for range in ranges.iter().filter(|_| state.avoids_kernel_paths) {
        sites::avoid_kernel_paths(&mut table, bridge, range, state);
    }
    if state.diverts() {
        table.rule(DIVERT, format!("iifname != \"{bridge}\" return"));
        if !state.returns.is_empty() {
            let is_marked = format!("ct mark & {DIVERTED_MARK:#x} != 0");
            table.rule(DIVERT, format!("ct direction reply {is_marked} {}", divert()));
        }
        for range in ranges.iter().filter(|_| state.has_exits) {
            let (ip, exit_elsewhere) =
                (table.select(range), table.addresses("exit_elsewhere", &state.exit_elsewhere));
            table.rule(DIVERT, format!("ct direction reply {ip} saddr {exit_elsewhere} meta mark set meta mark | {REPLY_MARK:#x}"));
        }
        table.rule(DIVERT, "ct direction reply return");
        // VXLAN would pass the mark on to its own packet.
        let marks = DIVERTED_MARK | REPLY_MARK;
        let unmark = format!("meta mark set meta mark & {:#x}", !marks);
        table.rule(GUARD, format!("{from} meta mark & {marks:#x} != 0 {unmark}"));
    }
    if state.diverts() || !state.routes.is_empty() || state.sites.is_some() {
        table.rule(GUARD, format!("{to} return"));
        ranges.iter().for_each(|range| sites::guard_replies(&mut table, range, state));
        table.rule(GUARD, format!("iifname != \"{bridge}\" return"));
    }
    if state.diverts() || !state.routes.is_empty() || state.marks_for_nodes() {
        // These packets come from the bridge and return to it, but the Pod must go on sending them to the host.
        table.rule(FROM_HOST, format!("{to} icmp type redirect drop"));
        table.rule(FROM_HOST, format!("{to} icmpv6 type nd-redirect drop"));
    }
    for range in ranges {
        let ip = table.select(range);
        if !state.routes.is_empty() || state.gateway_to.iter().any(|it| it.alias.is_some()) {
            let routed = table.prefixes("routed", state.routes.keys().copied());
            table.rule(GUARD, format!("{ip} daddr {routed} counter drop"));
            let from_mesh = format!("{elsewhere} {ip} saddr {}", range.trunc());
            table.rule(FROM_HOST, format!("{from_mesh} {ip} daddr {routed} counter drop"));
        }
        if state.answers_outside() {
            sites::add_returns(&mut table, range, state);
        }
        state.detours.iter().for_each(|it| sites::add_detours(&mut table, range, state, it));
        add_gateway(&mut table, bridge, range.trunc(), &state.gateway_to);
        state.sites.iter().for_each(|it| sites::add_sites(&mut table, bridge, range, it));
        if state.has_exits {
            exits::add(&mut table, bridge, range, state);
        }
    }
    evidence::add(&mut table, bridge, ranges, state);
    if state.has_exits || state.sites.is_some() {
        // Replies from a published port leave by the interface on which the request arrived.
        table.rule("unless_reply", "ct direction reply return");
        table.rule("unless_reply", "counter drop");
    }
    table.finish()
}

/// Adds the translations for the networks to which this host is the gateway.
fn add_gateway(table: &mut Builder, bridge: &str, range: IpNet, routes: &[LanRoute]) {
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
            if *keep_addresses {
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
    if table.table.chains.contains_key(&format!("to_lans_{ip}")) {
        table
            .rule(SOURCES, format!("oifname != \"{bridge}\" {ip} saddr {range} jump to_lans_{ip}"));
    }
}

/// Returns the aliases in a listing of the chain [`ALIASES`].
pub(crate) fn aliases_in(listing: &str) -> impl Iterator<Item = IpNet> {
    listing.lines().filter_map(|rule| {
        let alias = rule.split_once(" dnat ")?.0.rsplit(' ').next()?;
        // `nft` prints a prefix of one address without its length.
        alias.parse().ok().or_else(|| alias.parse::<IpAddr>().ok().map(IpNet::from))
    })
}

/// Returns the content of [`LOCAL_NETWORKS`], if the host needs it.
pub(crate) fn local_networks(ranges: &[IpNet], state: &NetworkState) -> Option<Table<String>> {
    if state.served.is_empty() && state.local_exit_users.is_empty() {
        return None;
    }
    let mut table = Builder::new(&LOCAL_NETWORKS);
    table.rule("from_pods", format!("ether daddr {ROUTER_MAC} iifname \"wv*\" goto local"));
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
    table.finish()
}
