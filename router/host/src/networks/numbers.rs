//! Chooses routing tables that no other software uses.

use std::collections::{BTreeMap, BTreeSet};

use netlink_packet_route::route::{RouteHeader, RouteMessage, RouteProtocol};
use netlink_packet_route::rule::{RuleAttribute, RuleMessage};
use tracing::info;
use weft_layout::rules::{NETWORKS_TABLE, NODES_TABLE};
use weft_layout::{ROUTE_PROTOCOL, ROUTER};
use weft_wiring::messages::{device, gateway};

use super::routes;
use crate::foreign_rules::is_own;
use crate::{HostError, dump};

/// The distance between the numbers that one table may take: 70, 6783070, 13566070 and so on.
const STEP: u32 = 6_783_000;

/// Returns whether Weft may have taken a table with this number.
pub(crate) fn is_candidate(table: u32) -> bool {
    (NETWORKS_TABLE.into()..=NODES_TABLE.into()).contains(&(table % STEP))
}

/// The numbers of Weft's tables in the kernel.
#[derive(Debug, Default)]
pub(super) struct Numbers {
    /// The number of each table, by its usual one.
    chosen: BTreeMap<u32, u32>,
    /// The tables that may have routes of Weft. `None` before the first survey.
    used: Option<BTreeSet<u32>>,
}

impl Numbers {
    /// Returns the number of the table with this usual one.
    pub(super) fn of(&self, usual: u32) -> u32 {
        self.chosen.get(&usual).copied().unwrap_or(usual)
    }

    /// Leads a rule for one of Weft's tables to its present number.
    pub(super) fn apply(&self, rule: &mut RuleMessage) {
        let (usual, table) = (u32::from(rule.header.table), self.of(rule.header.table.into()));
        // A rule for a table of other software names it.
        if table != usual && table_of(rule).is_none() {
            rule.header.table = nix::libc::RT_TABLE_COMPAT;
            rule.attributes.push(RuleAttribute::Table(table));
        }
    }

    /// Moves each table on while a rule or route of other software has its number. Returns Weft's routes.
    pub(super) async fn survey(
        &mut self,
        rules: &[RuleMessage],
        bridge: u32,
    ) -> Result<Vec<RouteMessage>, HostError> {
        let usual = || u32::from(NETWORKS_TABLE)..=NODES_TABLE.into();
        let mut former = match self.used.take() {
            Some(used) => used,
            None => routes::guards().await?.iter().map(dump::table_of).chain(usual()).collect(),
        };
        former.remove(&RouteHeader::RT_TABLE_MAIN.into());
        let named: BTreeSet<_> =
            rules.iter().filter(|rule| !is_own(rule)).filter_map(table_of).collect();
        let mut own = Vec::new();
        for usual in usual() {
            for table in (self.of(usual)..=u32::MAX)
                .step_by(STEP as usize)
                .filter(|table| !named.contains(table))
            {
                former.remove(&table);
                if list(table, bridge, &mut own).await? {
                    if self.chosen.insert(usual, table).unwrap_or(usual) != table {
                        info!(
                            usual,
                            table,
                            "moving a routing table to a number that other software leaves free"
                        );
                    }
                    break;
                }
            }
        }
        for table in former {
            list(table, bridge, &mut own).await?;
        }
        self.used =
            Some(own.iter().map(dump::table_of).chain(self.chosen.values().copied()).collect());
        Ok(own)
    }
}

fn table_of(rule: &RuleMessage) -> Option<u32> {
    rule.attributes.iter().find_map(|attribute| match attribute {
        RuleAttribute::Table(table) => Some(*table),
        _ => None,
    })
}

/// Collects Weft's routes in a table. Returns whether it has no others.
async fn list(table: u32, bridge: u32, own: &mut Vec<RouteMessage>) -> Result<bool, HostError> {
    let mut is_free = true;
    let sort = |route: RouteMessage| {
        // Up to release 0.4.0, the routes through the bridge were static ones.
        let is_old = route.header.protocol == RouteProtocol::Static
            && device(&route) == Some(bridge)
            && gateway(&route)
                .is_some_and(|via| ROUTER.contains(&via) || table == u32::from(NETWORKS_TABLE));
        // A kernel without further tables lists the main one.
        if dump::table_of(&route) != table {
            return;
        }
        if is_old || route.header.protocol == ROUTE_PROTOCOL.into() {
            own.push(route);
        } else {
            is_free = false;
        }
    };
    dump::routes(dump::Filter::Table(table), sort).await?;
    Ok(is_free)
}
