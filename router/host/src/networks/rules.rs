//! The routing rules. `first` is always the priority of the first one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use netlink_packet_route::IpProtocol;
use netlink_packet_route::route::RouteHeader;
use netlink_packet_route::rule::{
    RuleAction, RuleAttribute, RuleFlags, RuleMessage, RulePortRange,
};
use rtnetlink::Handle;
use weft_layout::ROUTE_PROTOCOL;
use weft_layout::marks::{FROM_OUTSIDE, OWN_STREAM, WAY, Way};
use weft_layout::rules::{
    DIVERTED_TABLE, EXIT_TABLE, GUARD_TABLE, LAN_TABLE, MAIN_RULE, NETWORKS_TABLE, NODES_TABLE,
};
use weft_wiring::messages::family_of;

use super::GUARD_SOURCE;
use crate::HostError;
use crate::foreign_rules::is_own;
use crate::routes::NETWORK_PREFIX;

/// The distances from the first rule: of the rule after those for announced networks, of the first rule for their guards, and of
/// the rule after these. The rules after others are only targets for jumps.
const AFTER_NETWORKS: u32 = 4;
const GUARDS: u32 = 5;
const AFTER_GUARDS: u32 = 9;

/// The flag with which an IPv6 rule also matches the source address that its route would choose.
const FIND_SOURCE: u32 = 0x1_0000;

/// Returns the rule for packets that nftables has marked.
pub(super) fn for_way(range: IpNet, first: u32, way: Way) -> RuleMessage {
    let table = match way {
        Way::Diverted => DIVERTED_TABLE,
        Way::Node => NODES_TABLE,
        Way::Announced => NETWORKS_TABLE,
    };
    rule(
        range.addr(),
        first,
        Some(table),
        [RuleAttribute::FwMark(way as u32), RuleAttribute::FwMask(WAY)],
    )
}

/// Returns the rule by which a strict `rp_filter` accepts the replies from an exit to a Pod's further addresses.
pub(super) fn for_way_back(prefix: IpNet, first: u32) -> RuleMessage {
    let mut rule = from(prefix, first + AFTER_GUARDS + 1, Some(DIVERTED_TABLE));
    rule.attributes
        .extend([RuleAttribute::FwMark(Way::Announced as u32), RuleAttribute::FwMask(WAY)]);
    rule
}

/// Returns the rules for announced networks and for their guards. Each exception comes before the rules that it skips.
pub(super) fn for_networks(range: IpNet, first: u32, port: u16) -> Vec<RuleMessage> {
    let family = range.addr();
    let mut rules = Vec::new();
    for (start, end) in
        [(first + 1, first + AFTER_NETWORKS), (first + GUARDS, first + AFTER_GUARDS)]
    {
        let own_port = [
            RuleAttribute::IpProtocol(IpProtocol::Udp),
            RuleAttribute::SourcePortRange(RulePortRange { start: port, end: port }),
        ];
        let own_streams = [
            RuleAttribute::Iifname("lo".to_owned()),
            RuleAttribute::FwMark(OWN_STREAM & 0xff),
            // Proxies mark their own sockets with 0xff. Other software may add higher bits to the daemon's mark.
            RuleAttribute::FwMask(0xff),
        ];
        rules.push(rule(family, end, None, []));
        rules.push(skip(rule(family, start, None, own_port), end));
        rules.push(skip(rule(family, start, None, own_streams), end));
    }
    let mut from_mesh = from(range, first + 2, Some(NETWORKS_TABLE));
    if family.is_ipv6() {
        from_mesh.header.flags = RuleFlags::from_bits_retain(FIND_SOURCE);
    }
    rules.extend([from_mesh, from(range, first + GUARDS + 1, Some(GUARD_TABLE))]);
    if family.is_ipv4() {
        let unbound = IpAddr::from(Ipv4Addr::UNSPECIFIED).into();
        rules.extend([
            from(unbound, first + 3, Some(NETWORKS_TABLE)),
            from(unbound, first + GUARDS + 3, Some(GUARD_TABLE)),
        ]);
    } else {
        rules.push(from(IpAddr::from(GUARD_SOURCE).into(), first + GUARDS + 1, Some(GUARD_TABLE)));
        // No IPv6 rule selects the connections without a source address, so all others skip the guards.
        let halves = [0, 1 << 127]
            .into_iter()
            .flat_map(|bits| IpNet::new(Ipv6Addr::from_bits(bits).into(), 1));
        rules.extend(
            halves.map(|half| skip(from(half, first + GUARDS + 2, None), first + AFTER_GUARDS)),
        );
        rules.push(rule(family, first + GUARDS + 3, Some(GUARD_TABLE), []));
    }
    rules
}

/// Returns the rules that apply those of [`for_networks`] to the machines in a network of this gateway, but not to the host.
pub(super) fn for_site(site: IpNet, first: u32) -> [RuleMessage; 4] {
    let own = |priority, end| {
        let mut rule = skip(from(site, priority, None), end);
        rule.attributes.push(RuleAttribute::Iifname("lo".to_owned()));
        rule
    };
    [
        own(first + 1, first + AFTER_NETWORKS),
        own(first + GUARDS, first + AFTER_GUARDS),
        from(site, first + 2, Some(NETWORKS_TABLE)),
        from(site, first + GUARDS + 1, Some(GUARD_TABLE)),
    ]
}

/// Returns the rule for the host's own packets from a network to its alias. An ICMP error about a translated packet is one, and
/// quotes that packet. After a flush of nftables, nothing translates it back.
pub(super) fn for_alias(network: IpNet, alias: IpNet, first: u32) -> RuleMessage {
    let mut rule = from(network, first, Some(NETWORKS_TABLE));
    rule.attributes.push(RuleAttribute::Destination(alias.addr()));
    rule.header.dst_len = alias.prefix_len();
    rule
}

/// Returns the rule for Pods that take an exit. It spares the packets that nftables has marked as replies.
pub(super) fn for_exit(pods: IpNet, first: u32, bridge: &str) -> RuleMessage {
    let mut rule = from(pods, first + AFTER_GUARDS + 1, Some(EXIT_TABLE));
    rule.attributes
        .extend([RuleAttribute::Iifname(bridge.to_owned()), RuleAttribute::FwMask(FROM_OUTSIDE)]);
    rule
}

/// Returns the rule that keeps the packets to the mesh from the rules of other software.
pub(super) fn for_range(range: IpNet, first: u32) -> RuleMessage {
    let to = [RuleAttribute::Destination(range.addr())];
    let mut rule =
        rule(range.addr(), first + AFTER_GUARDS + 2, Some(RouteHeader::RT_TABLE_MAIN), to);
    rule.header.dst_len = range.prefix_len();
    rule
}

/// Returns the rule that precedes [`for_range`]. It finds the routes to parts of the range in the table of other software.
pub(super) fn for_longer_routes(range: IpNet, first: u32, table: u32) -> RuleMessage {
    let conditions = [
        RuleAttribute::Destination(range.addr()),
        RuleAttribute::Table(table),
        RuleAttribute::SuppressPrefixLen(range.prefix_len().into()),
    ];
    let short = u8::try_from(table).unwrap_or(nix::libc::RT_TABLE_COMPAT);
    let mut rule = rule(range.addr(), first + AFTER_GUARDS + 1, Some(short), conditions);
    rule.header.dst_len = range.prefix_len();
    rule
}

/// Returns whether a rule is one of these two.
pub(super) fn is_for_range(rule: &RuleMessage) -> bool {
    is_own(rule) && rule.header.dst_len > 0 && rule.header.src_len == 0
}

/// Returns the rules that put the guards of LANs between the other routes of the main table and its default routes.
///
/// The range does not cover all packets from the bridge: those of other LANs and of further addresses come from there too.
pub(super) fn for_lans(range: IpNet, bridge: &str) -> [RuleMessage; 4] {
    let from_mesh = |priority, table| {
        let from_bridge = [RuleAttribute::Iifname(bridge.to_owned())];
        [from(range, priority, Some(table)), rule(range.addr(), priority, Some(table), from_bridge)]
    };
    let [one, other] = from_mesh(MAIN_RULE - 2, RouteHeader::RT_TABLE_MAIN).map(|mut rule| {
        rule.attributes.push(RuleAttribute::SuppressPrefixLen(u32::from(NETWORK_PREFIX) - 1));
        rule
    });
    let [third, fourth] = from_mesh(MAIN_RULE - 1, LAN_TABLE);
    [one, other, third, fourth]
}

fn from(source: IpNet, priority: u32, table: Option<u8>) -> RuleMessage {
    let mut rule = rule(source.addr(), priority, table, [RuleAttribute::Source(source.addr())]);
    rule.header.src_len = source.prefix_len();
    rule
}

/// Turns a rule into a jump to the rule with this priority.
fn skip(mut rule: RuleMessage, to: u32) -> RuleMessage {
    rule.header.action = RuleAction::Goto;
    rule.attributes.push(RuleAttribute::Goto(to));
    rule
}

/// Returns a rule for the family of an address. Without a table, it does nothing.
fn rule<const N: usize>(
    family: IpAddr,
    priority: u32,
    table: Option<u8>,
    conditions: [RuleAttribute; N],
) -> RuleMessage {
    let mut rule = RuleMessage::default();
    rule.header.family = family_of(family);
    rule.header.action = if table.is_some() { RuleAction::ToTable } else { RuleAction::Nop };
    rule.header.table = table.unwrap_or(0);
    rule.attributes =
        vec![RuleAttribute::Priority(priority), RuleAttribute::Protocol(ROUTE_PROTOCOL.into())];
    rule.attributes.extend(conditions);
    rule
}

/// Replaces Weft's routing rules among the `present` ones with the wanted ones. Returns whether any had to change.
pub(super) async fn set(
    handle: &Handle,
    mut present: Vec<RuleMessage>,
    wanted: Vec<RuleMessage>,
    keeps_old: bool,
) -> Result<bool, HostError> {
    present.retain(is_own);
    let is_same = |wanted: &RuleMessage, found: &RuleMessage| {
        let [one, other] =
            [wanted, found].map(|it| (it.header.family, it.header.src_len, it.header.table));
        one == other && wanted.attributes.iter().all(|it| found.attributes.contains(it))
    };
    let mut has_changed = false;
    for rule in wanted.iter().filter(|it| !present.iter().any(|found| is_same(it, found))) {
        has_changed = true;
        let mut request = handle.rule().add();
        request.message_mut().clone_from(rule);
        request.execute().await.map_err(HostError::during(
            "add a routing rule, which needs Linux with CONFIG_IP_MULTIPLE_TABLES",
        ))?;
    }
    // In reverse order, so that the exception for the daemon's port is deleted last.
    present.retain(|found| !keeps_old && !wanted.iter().any(|it| is_same(it, found)));
    for rule in present.into_iter().rev() {
        has_changed = true;
        let deleted = handle.rule().del(rule).execute().await;
        deleted.map_err(HostError::during("delete a routing rule"))?;
    }
    Ok(has_changed)
}
