//! The routing rules of other software, and the place of Weft's own among them.

use std::collections::BTreeSet;

use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage};
use rtnetlink::{Handle, IpVersion};
use weft_api::diagnosis::{Diagnosis, Fix};
use weft_api::networks::overlap;
use weft_desired::networks::NetworkState;
use weft_layout::ROUTE_PROTOCOL;
use weft_layout::rules::{FIRST_RULE, MAIN_RULE, RULE_SPAN};

use crate::routes::is_default;
use crate::{HostError, dump, list};

const MAIN_TABLE: u32 = 254;
const LOCAL_TABLE: u32 = 255;

/// Returns all routing rules.
pub(crate) async fn all_rules(handle: &Handle) -> Result<Vec<RuleMessage>, HostError> {
    let rules = |version| list("list the routing rules", || handle.rule().get(version).execute());
    let mut all = rules(IpVersion::V4).await?;
    // The kernel may lack IPv6.
    let six = rules(IpVersion::V6).await.unwrap_or_default();
    all.extend(six.into_iter().filter(|it| it.header.family == AddressFamily::Inet6));
    Ok(all)
}

pub(crate) fn is_own(rule: &RuleMessage) -> bool {
    rule.attributes.contains(&RuleAttribute::Protocol(ROUTE_PROTOCOL.into()))
}

/// Returns the rules of other software that can take packets of the mesh. One for certain marks, interfaces, users or ports counts
/// only if it leads to another uplink, as on a router with several. Others belong to proxies, or exempt a VPN's own packets.
pub(crate) async fn contenders(
    all: &[RuleMessage],
    bridge: &str,
) -> Result<Vec<ForeignRule>, HostError> {
    let (mut rules, mut uplinks) = (
        Vec::from_iter(all.iter().filter_map(|it| ForeignRule::read(it, bridge))),
        BTreeSet::new(),
    );
    let tables = rules.iter().filter(|it| it.is_selective).map(|it| it.table);
    for table in tables.filter(|it| ![0, MAIN_TABLE].contains(it)).collect::<BTreeSet<_>>() {
        let listing = dump::routes(dump::Filter::Table(table), |route| {
            uplinks.extend(
                is_default(&route)
                    .then_some((table, route.header.address_family == AddressFamily::Inet)),
            );
        });
        listing.await?;
    }
    rules.retain(|it| !it.is_selective || uplinks.contains(&(it.table, it.is_ipv4)));
    Ok(rules)
}

/// Returns the priorities of all rules of other software in the family of a range.
pub(crate) fn priorities(all: &[RuleMessage], range: IpNet) -> BTreeSet<u32> {
    let family = weft_wiring::messages::family_of(range.addr());
    let foreign = all.iter().filter(|rule| !is_own(rule) && rule.header.family == family);
    let priorities =
        foreign.flat_map(|rule| &rule.attributes).filter_map(|attribute| match attribute {
            RuleAttribute::Priority(priority) => Some(*priority),
            _ => None,
        });
    priorities.collect()
}

/// A rule of other software.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ForeignRule {
    is_ipv4: bool,
    priority: u32,
    from: Option<IpNet>,
    to: Option<IpNet>,
    /// The table; 0 if the rule refuses packets or skips other rules.
    table: u32,
    /// Whether it ignores the shortest routes of its table.
    suppresses: bool,
    /// Whether it may spare the packets of the host, or those of Pods.
    is_partial: bool,
    /// Whether it only applies to certain marks, users or ports, or to other interfaces than the bridge.
    is_selective: bool,
}

impl ForeignRule {
    /// Reads a rule, unless it is Weft's or does nothing.
    pub(crate) fn read(rule: &RuleMessage, bridge: &str) -> Option<Self> {
        let header = &rule.header;
        let is_ipv4 = header.family == AddressFamily::Inet;
        let mut read = Self { is_ipv4, table: header.table.into(), ..Self::default() };
        let mut is_selective = header.tos != 0;
        for attribute in &rule.attributes {
            match attribute {
                RuleAttribute::Priority(priority) => read.priority = *priority,
                RuleAttribute::Table(table) => read.table = *table,
                RuleAttribute::Source(ip) => {
                    read.from = IpNet::new(*ip, header.src_len).ok().map(|it| it.trunc())
                }
                RuleAttribute::Destination(ip) => {
                    read.to = IpNet::new(*ip, header.dst_len).ok().map(|it| it.trunc())
                }
                RuleAttribute::SuppressPrefixLen(length) => read.suppresses = *length != u32::MAX,
                RuleAttribute::Iifname(name) => {
                    is_selective |= name != bridge && name != "lo";
                    read.is_partial = true;
                }
                RuleAttribute::Protocol(_)
                | RuleAttribute::FwMask(_)
                | RuleAttribute::Goto(_)
                | RuleAttribute::SuppressIfGroup(_)
                | RuleAttribute::Realm(_) => {}
                _ => is_selective = true,
            }
        }
        if header.flags.contains(RuleFlags::Invert) {
            // wg-quick spares only the packets with its own mark.
            let is_marked = rule.attributes.iter().any(|it| matches!(it, RuleAttribute::FwMark(_)));
            read.is_partial = !is_marked;
            (read.from, read.to, is_selective) = (None, None, false);
        }
        (!is_own(rule) && header.action != RuleAction::Nop).then_some(Self { is_selective, ..read })
    }

    /// Returns the destinations that this rule sends along a route, whatever their source is.
    pub(crate) fn applies(&self, table: u32, route: IpNet) -> Option<IpNet> {
        let is_general = self.table != LOCAL_TABLE
            && self.from.is_none()
            && !self.is_partial
            && !self.is_selective
            && self.priority <= MAIN_RULE;
        let is_used = is_general && self.table == table && self.is_ipv4 == route.addr().is_ipv4();
        let to = self.to.unwrap_or(route);
        (is_used && overlap(to, route)).then(|| std::cmp::max_by_key(to, route, IpNet::prefix_len))
    }

    /// Returns the rules of a kernel that has no others.
    pub(crate) fn defaults() -> Vec<Self> {
        let main =
            |is_ipv4| Self { is_ipv4, priority: MAIN_RULE, table: MAIN_TABLE, ..Self::default() };
        vec![main(true), main(false)]
    }
}

/// The place of Weft's rules for one address family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Placement {
    /// The priority of the first one.
    pub(crate) first: u32,
    /// Whether another rule could take the packets to the mesh's range before the main table gets them.
    pub(crate) is_contested: bool,
    /// The tables of the passed rules whose longer routes win against the range, as those of the main table do.
    pub(crate) tables: BTreeSet<u32>,
    /// The warning about a rule that takes Weft's packets all the same.
    pub(crate) conflict: Option<Diagnosis>,
}

/// Puts Weft's rules before those that would take its packets only because they take many more, as those of a VPN do.
/// They avoid the priorities in `taken`, because their jumps would skip those rules.
pub(crate) fn place(
    rules: &[ForeignRule],
    taken: &BTreeSet<u32>,
    range: IpNet,
    state: &NetworkState,
) -> Placement {
    let of_family = || {
        rules.iter().filter(|it| it.is_ipv4 == range.addr().is_ipv4() && it.priority < MAIN_RULE)
    };
    // Before the table `local`, an exit would get the packets for the host itself.
    let local = of_family().filter(|it| it.table == LOCAL_TABLE && it.priority < FIRST_RULE);
    let lowest = (local.map(|it| it.priority).max().unwrap_or(0) + 1).next_multiple_of(RULE_SPAN);
    let prefixes = || [range].into_iter().chain(state.routes.keys().copied());
    let is_harmless = |it: &ForeignRule| {
        it.table == LOCAL_TABLE
            || it.table == MAIN_TABLE && it.to.is_some_and(|to| range.contains(&to))
    };
    let takers = of_family().filter(|it| {
        !is_harmless(it)
            && it.to.is_none_or(|to| state.diverts() || prefixes().any(|own| overlap(own, to)))
    });
    // A rule for exactly these addresses is the operator's decision.
    let is_deliberate =
        |it: &ForeignRule| it.to.is_some_and(|to| prefixes().any(|own| own.contains(&to)));
    let (passed, others): (Vec<_>, Vec<_>) =
        takers.partition(|it| !is_deliberate(it) && it.priority >= lowest + RULE_SPAN);
    // The steps are as large as the span, so the old and the new rules never interleave.
    let first = passed
        .iter()
        .map(|it| (it.priority / RULE_SPAN - 1) * RULE_SPAN)
        .fold(FIRST_RULE, u32::min);
    let is_free = |first: &u32| taken.range(*first..first + RULE_SPAN).next().is_none();
    let first = (lowest..=first).rev().step_by(RULE_SPAN as usize).find(is_free).unwrap_or(first);
    let has_routes = state.diverts() || !state.routes.is_empty();
    let conflict = others.iter().find(|it| {
        let is_main = it.table == MAIN_TABLE && (!has_routes || it.suppresses && it.to.is_none());
        let comes_first = it.priority < first + RULE_SPAN
            || passed.is_empty() && it.to.is_some_and(|to| overlap(to, range));
        comes_first && !is_main && it.from.is_none_or(|from| overlap(from, range))
    });
    let conflict =
        conflict.map(|it| it.diagnosis((!is_deliberate(it)).then_some(lowest + RULE_SPAN)));
    let general = passed.iter().filter(|it| it.applies(it.table, range).is_some());
    let tables = general.map(|it| it.table).filter(|it| ![0, MAIN_TABLE].contains(it)).collect();
    Placement { first, is_contested: !passed.is_empty(), tables, conflict }
}

impl ForeignRule {
    /// Returns the warning. `better` is the lowest priority at which Weft could put its own rules first.
    fn diagnosis(&self, better: Option<u32>) -> Diagnosis {
        let (ip, priority) = (if self.is_ipv4 { "ip" } else { "ip -6" }, self.priority);
        let packets = self.to.map_or("the packets of the mesh".to_owned(), |to| {
            format!("the mesh's packets to {to}")
        });
        let mut diagnosis = Diagnosis::new(format!(
            "the routing rule {priority} in `{ip} rule` comes first, and can take {packets}"
        ));
        if let Some(better) = better {
            diagnosis = diagnosis.advise(format!("give it a priority of {better} or more"));
        }
        diagnosis.fix(
            Fix::run([&format!("{ip} rule delete priority {priority}")])
                .only_if("this host does not need it"),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_rules_pass_wide_rules_and_name_the_others() {
        let state = NetworkState {
            routes: [("192.168.1.0/24".parse().unwrap(), None)].into(),
            ..NetworkState::default()
        };
        let rule = |priority, table, to: &str| ForeignRule {
            is_ipv4: true,
            priority,
            table,
            to: to.parse().ok(),
            ..ForeignRule::default()
        };
        for (rules, expected) in [
            (vec![rule(0, LOCAL_TABLE, ""), rule(MAIN_RULE, MAIN_TABLE, "")], (6780, false, false)),
            (vec![rule(20_000, 52, "")], (6780, true, false)),
            (vec![rule(6779, 52, ""), rule(6778, MAIN_TABLE, "")], (6756, true, false)),
            (vec![rule(6783, 52, "172.16.0.0/12")], (6768, false, false)),
            (vec![rule(5270, 52, "")], (5256, true, false)),
            (vec![rule(100, 52, "10.0.0.0/8")], (84, true, false)),
            (vec![rule(100, 52, "172.16.0.0/12")], (6780, false, false)),
            (vec![rule(100, MAIN_TABLE, "10.32.0.0/12")], (6780, false, false)),
            (vec![rule(100, MAIN_TABLE, "192.168.1.0/24")], (6780, false, true)),
            (vec![rule(20_000, 52, "192.168.1.0/24")], (6780, false, false)),
            (vec![rule(20_000, 52, "10.32.0.0/12")], (6780, false, true)),
            (vec![rule(24, 52, "")], (12, true, false)),
            (vec![rule(23, 52, "")], (6780, false, true)),
            (vec![rule(100, LOCAL_TABLE, ""), rule(110, 52, "")], (6780, false, true)),
            (vec![ForeignRule { is_ipv4: false, ..rule(5, 52, "") }], (6780, false, false)),
        ] {
            let taken = rules.iter().map(|rule| rule.priority).collect();
            let found = place(&rules, &taken, "10.32.0.0/12".parse().unwrap(), &state);
            assert_eq!(
                (found.first, found.is_contested, found.conflict.is_some()),
                expected,
                "{rules:?}"
            );
        }
    }
}
