//! The routes and routing rules that take packets for announced networks and for exits to the data plane, and that keep them
//! off the uplink when that fails.
//!
//! The routes are in tables of their own. The rules apply them to Pods, to a gateway's networks, and to the host's connections that have no source
//! address yet. They never apply to the daemon's own port and streams, or to replies from the host's other addresses. So no announcement
//! can cut the mesh, or a login on the host.
//!
//! A *guard* is a route that drops packets when the working route is missing. It needs neither the bridge, nor
//! nftables, nor the daemon.

mod numbers;
mod routes;
mod rules;

use std::net::Ipv6Addr;
use std::sync::Arc;

use ipnet::IpNet;
use netlink_packet_route::route::RouteHeader;
use netlink_packet_route::rule::RuleMessage;
use rtnetlink::Handle;
use weft_api::diagnosis::Diagnosis;
use weft_desired::networks::NetworkState;
use weft_layout::marks::Way;
use weft_layout::router_for;
use weft_layout::rules::{
    DIVERTED_TABLE, EXIT_TABLE, GUARD_TABLE, LAN_TABLE, NETWORKS_TABLE, NODES_TABLE,
};
use weft_wiring::messages::destination;

use crate::foreign_rules::{Placement, all_rules, contenders, place, priorities};
use crate::{Bridge, HostError};
use numbers::Numbers;
pub(crate) use numbers::is_candidate;
pub(crate) use routes::guard_range;
use routes::{Entry, Next};

/// The source address that a connection without one gets from [`Next::Discard`]. With an address of an uplink, it would skip the
/// guards as soon as the kernel looks up its route again.
const GUARD_SOURCE: Ipv6Addr = Ipv6Addr::LOCALHOST;

/// The desired routes and rules.
#[derive(Debug, Default)]
pub(crate) struct NetworkRoutes {
    /// The daemon's UDP port and the state. `None` before the first request: the routes of an earlier daemon stay until
    /// then.
    wanted: Option<(u16, Arc<NetworkState>)>,
    /// Whether the kernel is known to have no such routes.
    is_clean: bool,
    numbers: Numbers,
    conflicts: Vec<Diagnosis>,
}

impl NetworkRoutes {
    /// Sets the desired state. Returns whether it needs other routes or rules.
    pub(crate) fn set(&mut self, port: u16, state: Arc<NetworkState>) -> bool {
        let differs = |(_, old): (_, Arc<NetworkState>)| {
            let [old, new] = [&old, &state].map(|it| {
                let (exits, nodes) = ((&it.exit_elsewhere, &it.exit_unguarded), it.nodes.as_ref());
                let cluster = (nodes.map(|it| &it.others), it.old.as_ref().map(|it| &it.here));
                let sites =
                    (it.sites.as_ref().map(|it| &it.own), it.marks_for_routes(), &it.exit_prefixes);
                (&it.routes, &it.lans, exits, it.diverts(), it.host, cluster, sites)
            });
            old != new
        };
        self.wanted.replace((port, state.clone())).is_none_or(differs)
    }

    /// Returns the warnings about rules of other software that take Weft's packets.
    pub(crate) fn conflicts(&self) -> impl Iterator<Item = Diagnosis> {
        self.conflicts.iter().cloned()
    }

    /// Corrects the kernel's routes and rules. Returns the destinations whose way may have changed.
    /// `ranges` are the mesh's, or none if the host has
    /// no address there. `is_strict` tells whether `rp_filter` is strict. With `keeps_old`, nothing is deleted, because
    /// the tables of an earlier release may set other marks.
    pub(crate) async fn reconcile(
        &mut self,
        bridge: &Bridge,
        ranges: &[IpNet],
        is_strict: bool,
        keeps_old: bool,
    ) -> Result<Vec<IpNet>, HostError> {
        let Some((port, state)) = &self.wanted else { return Ok(Vec::new()) };
        let present = all_rules(bridge.handle()).await;
        let all = present.as_deref().unwrap_or_default();
        let foreign = contenders(all, bridge.name()).await?;
        let mut wanted = RoutesAndRules::default();
        self.conflicts.clear();
        let mut has_rules_for_mesh = false;
        for range in ranges.iter().map(IpNet::trunc) {
            let Placement { first, is_contested, tables, conflict } =
                place(&foreign, &priorities(all, range), range, state);
            self.conflicts.extend(conflict);
            has_rules_for_mesh |= is_contested || !tables.is_empty();
            wanted
                .rules
                .extend(tables.into_iter().map(|it| rules::for_longer_routes(range, first, it)));
            wanted.rules.extend(is_contested.then(|| rules::for_range(range, first)));
            if state.host.is_some() {
                wanted.add_networks(range, first, state, bridge.name(), *port);
                wanted.add_exits(range, first, state, bridge.name(), is_strict);
            }
        }
        if is_strict && (state.marks_for_nodes() || state.marks_for_routes()) {
            bridge.validate_sources_by_mark().await?;
        }
        let is_empty = wanted.routes.is_empty();
        let all_routed = Vec::from_iter(wanted.routes.iter().map(|route| route.to));
        // New routes and rules are added before old ones are deleted, so that no address is ever unguarded.
        let (mut changed, stale) = match std::mem::replace(&mut self.is_clean, false) && is_empty {
            true => (Vec::new(), Vec::new()),
            false => {
                let own = self.numbers.survey(all, bridge.index()).await?;
                routes::add(bridge, wanted.routes, |table| self.numbers.of(table), own).await?
            }
        };
        wanted.rules.iter_mut().for_each(|rule| self.numbers.apply(rule));
        let has_changed_rules = match present {
            // A kernel without routing rules is no problem if this host needs none.
            Err(_) if is_empty => false,
            present => rules::set(bridge.handle(), present?, wanted.rules, keeps_old).await?,
        };
        let stale = if keeps_old { Vec::new() } else { stale };
        changed.extend(stale.iter().map(|route| destination(route).unwrap_or_default()));
        if has_changed_rules {
            // Rules lead to these routes, or past those of other software to the mesh.
            let is_about_mesh = has_rules_for_mesh || changed.is_empty();
            changed.extend(all_routed.into_iter().chain(is_about_mesh.then(IpNet::default)));
        }
        routes::delete(bridge.handle(), stale).await?;
        self.is_clean = is_empty && !keeps_old;
        Ok(changed)
    }
}

#[derive(Default)]
struct RoutesAndRules {
    routes: Vec<Entry>,
    rules: Vec<RuleMessage>,
}

impl RoutesAndRules {
    /// Adds those of the routes that have the family of a range. Returns whether there are any.
    fn add(
        &mut self,
        range: IpNet,
        table: u8,
        routes: impl IntoIterator<Item = (IpNet, Next)>,
    ) -> bool {
        let before = self.routes.len();
        let of_family =
            routes.into_iter().filter(|(to, _)| to.addr().is_ipv4() == range.addr().is_ipv4());
        self.routes.extend(of_family.map(|(to, next)| Entry { next, table: table.into(), to }));
        self.routes.len() > before
    }

    fn add_networks(
        &mut self,
        range: IpNet,
        first: u32,
        state: &NetworkState,
        bridge: &str,
        port: u16,
    ) {
        let via = |pod: &Option<_>| Next::Via(pod.unwrap_or(router_for(range.addr())));
        let routes = state.routes.iter().map(|(to, pod)| (*to, via(pod)));
        if self.add(range, NETWORKS_TABLE, routes) {
            let guard = if range.addr().is_ipv4() { Next::Unreachable } else { Next::Discard };
            self.add(range, GUARD_TABLE, state.routes.keys().map(|to| (*to, guard)));
            self.rules.extend(rules::for_networks(range, first, port));
            self.rules.extend(
                state.marks_for_routes().then(|| rules::for_way(range, first, Way::Announced)),
            );
            let sites = state.sites.iter().flat_map(|it| &it.own);
            let sites = sites.filter(|it| it.addr().is_ipv4() == range.addr().is_ipv4());
            self.rules.extend(sites.flat_map(|site| rules::for_site(*site, first)));
            let aliases = state.gateway_to.iter().filter_map(|it| Some((it.network, it.alias?)));
            let aliases = aliases.filter(|(it, _)| it.addr().is_ipv4() == range.addr().is_ipv4());
            self.rules
                .extend(aliases.map(|(network, alias)| rules::for_alias(network, alias, first)));
        }
        let nodes = state.nodes.iter().flat_map(|it| &it.others).map(|it| IpNet::from(*it));
        let old = state.old.iter().flat_map(|it| &it.ranges).copied();
        if self.add(range, NODES_TABLE, nodes.chain(old).map(|to| (to, via(&None)))) {
            self.rules.push(rules::for_way(range, first, Way::Node));
        }
        let here = state.old.iter().flat_map(|it| &it.here);
        self.add(range, NODES_TABLE, here.map(|to| (IpNet::from(*to), Next::Throw)));
        if self.add(range, LAN_TABLE, state.lans.iter().map(|to| (*to, Next::Unreachable))) {
            self.rules.extend(rules::for_lans(range, bridge));
        }
    }

    fn add_exits(
        &mut self,
        range: IpNet,
        first: u32,
        state: &NetworkState,
        bridge: &str,
        is_strict: bool,
    ) {
        let everywhere = IpNet::new(range.addr(), 0).unwrap_or(range).trunc();
        let to_data_plane = (everywhere, Next::Via(router_for(range.addr())));
        if state.diverts() {
            self.add(range, DIVERTED_TABLE, [to_data_plane]);
            self.rules.push(rules::for_way(range, first, Way::Diverted));
        }
        let pods = state.exit_elsewhere.iter().filter(|it| range.contains(*it));
        let further = state
            .exit_prefixes
            .iter()
            .filter(|(_, pod)| range.contains(*pod) && state.exit_elsewhere.contains(pod));
        self.rules.extend(further.clone().map(|(prefix, _)| rules::for_way_back(*prefix, first)));
        let pods = pods.copied().map(IpNet::from).chain(further.map(|(prefix, _)| *prefix));
        let pods = IpNet::aggregate(&pods.collect());
        // A strict filter would apply the rule to the reverse path of each request to a published port, and drop the
        // request. The bridge's latch guards these Pods instead.
        if pods.is_empty() || is_strict && range.addr().is_ipv4() {
            return;
        }
        self.add(range, EXIT_TABLE, [to_data_plane, (everywhere, Next::Unreachable)]);
        self.add(range, EXIT_TABLE, state.exit_unguarded.iter().map(|to| (*to, Next::Throw)));
        self.rules.extend(pods.into_iter().map(|pods| rules::for_exit(pods, first, bridge)));
    }
}

/// Deletes the rules, which would outlast the bridge. An earlier release does not know them. With `keeps_range`, those stay that
/// keep the packets to the mesh from a VPN.
pub(crate) async fn remove_rules(handle: &Handle, keeps_range: bool) {
    let removal = async {
        let mut present = all_rules(handle).await?;
        present.retain(|it| !(keeps_range && rules::is_for_range(it)));
        rules::set(handle, present, Vec::new(), false).await
    };
    if let Err(error) = removal.await {
        tracing::debug!(%error, "cannot delete the routing rules");
    }
}

/// Deletes the routes that would outlast the bridge.
pub(crate) async fn remove_guards(handle: &Handle) -> Result<(), HostError> {
    routes::delete(handle, routes::guards().await?).await
}

/// Returns the mesh's ranges, as far as the host has had an address in them.
pub(crate) async fn guarded_ranges() -> Result<Vec<IpNet>, HostError> {
    let guards = routes::guards().await?;
    Ok(guards
        .iter()
        .filter(|it| it.header.table == RouteHeader::RT_TABLE_MAIN)
        .filter_map(destination)
        .collect())
}
