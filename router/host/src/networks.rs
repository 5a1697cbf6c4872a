//! The routes and routing rules that take packets for announced networks and for exits to the data plane.
//!
//! The routes are in tables of their own. The rules apply them to Pods, and to the host's connections that have no source
//! address yet. They never apply to the daemon's own port and streams, or to replies from the host's other addresses. So no announcement
//! can cut the mesh, or a login on the host.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use futures_util::TryStreamExt;
use ipnet::IpNet;
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteProtocol};
use netlink_packet_route::rule::{
    RuleAction, RuleAttribute, RuleFlags, RuleMessage, RulePortRange,
};
use netlink_packet_route::{AddressFamily, IpProtocol};
use rtnetlink::{Handle, IpVersion, RouteMessageBuilder};
use weft_effects::networks::NetworkState;
use weft_names::{DIVERTED_MARK, DIVERTED_TABLE, NETWORKS_TABLE, router_for};

use crate::routes::{all_routes, destination, device};
use crate::{Bridge, HostError, LISTING};

/// The priority of the first rule. It is before those of `wg-quick`, whose VPN would take the packets.
const FIRST_RULE: u32 = 6780;

/// The protocol that marks Weft's rules. No routing daemon uses this number.
const PROTOCOL: u8 = 67;

/// The flag with which an IPv6 rule also matches the source address that its route would choose.
const FIND_SOURCE: u32 = 0x1_0000;

/// The desired routes and rules.
#[derive(Debug, Default)]
pub(crate) struct NetworkRoutes {
    /// The daemon's UDP port and the state. `None` before the first order: those of an earlier daemon stay until then.
    wanted: Option<(u16, Arc<NetworkState>)>,
    /// Whether the kernel is known to have none of them.
    is_clean: bool,
}

impl NetworkRoutes {
    /// Takes an order. Returns whether the kernel must follow it.
    pub(crate) fn set(&mut self, port: u16, state: Arc<NetworkState>) -> bool {
        let differs = |(_, old): (_, Arc<NetworkState>)| {
            (&old.routes, old.diverts(), old.host) != (&state.routes, state.diverts(), state.host)
        };
        self.wanted.replace((port, state.clone())).is_none_or(differs)
    }

    /// Makes the kernel's routes and rules as they should be.
    pub(crate) async fn reconcile(
        &mut self,
        bridge: &Bridge,
        ranges: &[IpNet],
    ) -> Result<(), HostError> {
        let Some((port, state)) = &self.wanted else { return Ok(()) };
        let (mut routes, mut rules) = (BTreeMap::new(), Vec::new());
        for range in ranges.iter().filter(|_| state.host.is_some()) {
            let router = router_for(range.addr());
            let of_family =
                state.routes.iter().filter(|(to, _)| to.addr().is_ipv4() == router.is_ipv4());
            let before = routes.len();
            routes
                .extend(of_family.map(|(to, pod)| ((NETWORKS_TABLE, *to), pod.unwrap_or(router))));
            if routes.len() > before {
                rules.extend(network_rules(range.trunc(), *port));
            }
            if state.diverts() {
                routes.extend(
                    IpNet::new(router, 0).map(|all| ((DIVERTED_TABLE, all.trunc()), router)),
                );
                let mark =
                    [RuleAttribute::FwMark(DIVERTED_MARK), RuleAttribute::FwMask(DIVERTED_MARK)];
                let mut diverted = rule(router, 0, Some(DIVERTED_TABLE), mark);
                diverted.attributes.push(RuleAttribute::Iifname(bridge.name().to_owned()));
                rules.push(diverted);
            }
        }
        if std::mem::replace(&mut self.is_clean, false) && routes.is_empty() {
            self.is_clean = true;
            return Ok(());
        }
        let is_empty = routes.is_empty();
        set_routes(bridge, routes).await?;
        match set_rules(bridge.handle(), rules).await {
            // A kernel without routing rules serves all meshes that need none.
            Err(_) if is_empty => {}
            outcome => outcome?,
        }
        self.is_clean = is_empty;
        Ok(())
    }
}

/// Deletes the rules, which would outlast the bridge. An earlier release does not know them.
pub(crate) async fn remove_rules(handle: &Handle) {
    if let Err(error) = set_rules(handle, Vec::new()).await {
        tracing::debug!(%error, "cannot delete the routing rules");
    }
}

fn network_rules(range: IpNet, port: u16) -> Vec<RuleMessage> {
    const END: u32 = 4;
    let family = range.addr();
    let from = |place, source: IpNet| {
        let mut rule =
            rule(family, place, Some(NETWORKS_TABLE), [RuleAttribute::Source(source.addr())]);
        rule.header.src_len = source.prefix_len();
        rule
    };
    let own_port = [
        RuleAttribute::IpProtocol(IpProtocol::Udp),
        RuleAttribute::SourcePortRange(RulePortRange { start: port, end: port }),
        RuleAttribute::Goto(FIRST_RULE + END),
    ];
    let (mut skip, mut from_mesh) = (rule(family, 1, None, own_port), from(2, range));
    skip.header.action = RuleAction::Goto;
    let unbound = family.is_ipv4().then(|| from(3, IpAddr::from(Ipv4Addr::UNSPECIFIED).into()));
    if family.is_ipv6() {
        from_mesh.header.flags = RuleFlags::from_bits_retain(FIND_SOURCE);
    }
    let own_streams = [
        RuleAttribute::Iifname("lo".to_owned()),
        RuleAttribute::FwMark(DIVERTED_MARK),
        RuleAttribute::FwMask(DIVERTED_MARK),
        RuleAttribute::Goto(FIRST_RULE + END),
    ];
    let mut skip_streams = rule(family, 1, None, own_streams);
    skip_streams.header.action = RuleAction::Goto;
    [rule(family, END, None, []), skip, skip_streams, from_mesh]
        .into_iter()
        .chain(unbound)
        .collect()
}

/// Returns a rule for the family of an address. Without a table, it does nothing.
fn rule<const N: usize>(
    family: IpAddr,
    place: u32,
    table: Option<u8>,
    conditions: [RuleAttribute; N],
) -> RuleMessage {
    let mut rule = RuleMessage::default();
    rule.header.family = if family.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    rule.header.action = if table.is_some() { RuleAction::ToTable } else { RuleAction::Nop };
    rule.header.table = table.unwrap_or(0);
    rule.attributes =
        vec![RuleAttribute::Priority(FIRST_RULE + place), RuleAttribute::Protocol(PROTOCOL.into())];
    rule.attributes.extend(conditions);
    rule
}

async fn set_rules(handle: &Handle, wanted: Vec<RuleMessage>) -> Result<(), HostError> {
    let mut present: Vec<RuleMessage> = Vec::new();
    for version in [IpVersion::V4, IpVersion::V6] {
        let _alone = LISTING.lock().await;
        match handle.rule().get(version.clone()).execute().try_collect::<Vec<_>>().await {
            // The kernel may lack IPv6.
            Err(_) if version == IpVersion::V6 => {}
            listed => present.extend(listed.map_err(HostError::during("list the routing rules"))?),
        }
    }
    present.retain(|rule| rule.attributes.contains(&RuleAttribute::Protocol(PROTOCOL.into())));
    let is_same = |wanted: &RuleMessage, found: &RuleMessage| {
        let [one, other] =
            [wanted, found].map(|it| (it.header.family, it.header.src_len, it.header.table));
        one == other && wanted.attributes.iter().all(|it| found.attributes.contains(it))
    };
    for rule in wanted.iter().filter(|it| !present.iter().any(|found| is_same(it, found))) {
        let mut request = handle.rule().add();
        request.message_mut().clone_from(rule);
        request.execute().await.map_err(HostError::during(
            "add a routing rule, which needs Linux with CONFIG_IP_MULTIPLE_TABLES",
        ))?;
    }
    // The exception for the daemon's port goes last.
    for rule in
        present.into_iter().rev().filter(|found| !wanted.iter().any(|it| is_same(it, found)))
    {
        handle
            .rule()
            .del(rule)
            .execute()
            .await
            .map_err(HostError::during("delete a routing rule"))?;
    }
    Ok(())
}

/// Sets the routes of both tables. Each has its table, its destination and its next hop.
async fn set_routes(
    bridge: &Bridge,
    mut wanted: BTreeMap<(u8, IpNet), IpAddr>,
) -> Result<(), HostError> {
    let handle = bridge.handle();
    let is_own = |route: &RouteMessage| {
        [NETWORKS_TABLE, DIVERTED_TABLE].contains(&route.header.table)
            && device(route) == Some(bridge.index())
    };
    let alone = LISTING.lock().await;
    let present = all_routes(handle, |route| is_own(route).then(|| route.clone())).await?;
    drop(alone);
    let mut stale = Vec::new();
    for route in present {
        let Some(key) = destination(&route).map(|to| (route.header.table, to)) else { continue };
        match wanted.get(&key) {
            Some(via)
                if route
                    .attributes
                    .contains(&RouteAttribute::Gateway(RouteAddress::from(*via))) =>
            {
                wanted.remove(&key);
            }
            Some(_) => {}
            None => stale.push(route),
        }
    }
    // New routes come first, so that no address is without one.
    for ((table, to), via) in wanted {
        let route =
            RouteMessageBuilder::<IpAddr>::new().destination_prefix(to.addr(), to.prefix_len());
        let Ok(route) = route.and_then(|route| route.gateway(via)) else { continue };
        let route = route
            .output_interface(bridge.index())
            .table_id(table.into())
            .protocol(RouteProtocol::Static);
        let route = if via.is_ipv4() { route.onlink() } else { route };
        let added = handle.route().add(route.build()).replace().execute().await;
        added.map_err(HostError::during(format!("add the route to {to}")))?;
    }
    for route in stale {
        handle.route().del(route).execute().await.map_err(HostError::during("delete a route"))?;
    }
    Ok(())
}
