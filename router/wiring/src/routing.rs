//! The routes of a Pod. They include the last-resort route to announced networks for a Pod without a gateway, and
//! source routing for a Pod with several interfaces.

use std::net::IpAddr;

use futures_util::TryStreamExt;
use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::AddressScope;
use netlink_packet_route::route::{
    RouteAttribute, RouteFlags, RouteMessage, RouteMetric, RouteScope,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute};
use nix::errno::Errno;
use rtnetlink::RouteMessageBuilder;
use weft_layout::router_for;

use super::messages::{family_of, ignoring};
use super::netlink::{Netlink, refused};
use super::{InterfacePlan, PodRoute, WireError, default_destination};

/// The metric of a route that every other one overrules. The interface's index is added to it.
const LAST_RESORT: u32 = 0xffff_0000;

/// The number of an interface's own routing table. The interface's index is added to it.
const OWN_TABLE: u32 = 6_783_000;

/// The table with the routes to a container's partners. No interface has the index 0.
pub(super) const PARTNER_TABLE: u32 = OWN_TABLE;

/// The priority of the rule for that table: just before the main one.
pub(super) const OWN_RULE: u32 = 32_700;

/// Adds the last-resort route and the source routing. The interface must have its addresses and its planned routes.
pub(super) async fn complete(
    plan: &InterfacePlan,
    pod: &Netlink,
    index: u32,
) -> Result<(), WireError> {
    let dump = pod.handle.address().get().execute();
    let addresses: Vec<_> =
        dump.try_collect().await.map_err(refused("read the Pod's addresses"))?;
    let is_second = addresses
        .iter()
        .any(|it| it.header.index != index && it.header.scope == AddressScope::Universe);
    for ip in &plan.ips {
        let gateway =
            plan.default_via.iter().copied().find(|via| via.is_ipv4() == ip.addr().is_ipv4());
        let router = plan.reaches_networks.then(|| router_for(ip.addr()));
        if let Some(via) = router.filter(|_| gateway.is_none()) {
            let priority = LAST_RESORT.saturating_add(index);
            add(pod, index, PodRoute::default_via(via).with_priority(priority)).await?;
        }
        if is_second {
            match route_by_source(&plan.routes, pod, index, *ip, gateway.or(router)).await {
                // Without routing rules in the kernel, the Pod still answers on its first interface.
                Err(WireError::Kernel { source, .. }) if is_unsupported(&source) => {}
                outcome => outcome?,
            }
        }
    }
    Ok(())
}

fn is_unsupported(error: &std::io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw);
    matches!(errno, Some(Errno::EOPNOTSUPP | Errno::EAFNOSUPPORT))
}

/// Sends the packets from an address through its own interface. The port of another one would drop them.
///
/// The routes disappear with the interface, and the rule then has no effect.
pub(super) async fn route_by_source(
    planned: &[PodRoute],
    pod: &Netlink,
    index: u32,
    ip: IpNet,
    gateway: Option<IpAddr>,
) -> Result<(), WireError> {
    let table = own_table(index);
    let attributes = vec![RuleAttribute::Priority(OWN_RULE), RuleAttribute::Table(table)];
    add_rule(pod, ip.addr().into(), default_destination(ip.addr()), attributes).await?;
    let is_relevant = |it: &&PodRoute| {
        it.dst.addr().is_ipv4() == ip.addr().is_ipv4() && it.settings.table.is_none()
    };
    let mut routes = vec![PodRoute { dst: ip.trunc(), ..PodRoute::default() }];
    routes.extend(planned.iter().filter(is_relevant).cloned());
    routes.extend(gateway.map(PodRoute::default_via));
    for mut wanted in routes {
        wanted.settings.table = Some(table);
        add(pod, index, wanted).await?;
    }
    Ok(())
}

pub(super) fn own_table(index: u32) -> u32 {
    OWN_TABLE.saturating_add(index)
}

/// Adds a rule for the packets from one prefix to another.
pub(super) async fn add_rule(
    pod: &Netlink,
    from: IpNet,
    to: IpNet,
    attributes: Vec<RuleAttribute>,
) -> Result<(), WireError> {
    let mut request = pod.handle.rule().add();
    let rule = request.message_mut();
    let header = &mut rule.header;
    (header.family, header.action, header.table) = (family_of(to.addr()), RuleAction::ToTable, 0);
    (header.src_len, header.dst_len) = (from.prefix_len(), to.prefix_len());
    let ends = vec![RuleAttribute::Source(from.addr()), RuleAttribute::Destination(to.addr())];
    rule.attributes = [attributes, ends].concat();
    ignoring(&[Errno::EEXIST], request.execute().await)
        .map_err(refused(format!("add a routing rule from {from} to {to}")))
}

pub(super) async fn add(pod: &Netlink, index: u32, wanted: PodRoute) -> Result<(), WireError> {
    let mut message = route(&wanted, index)?;
    if wanted.via.is_some_and(|via| via.is_ipv4()) {
        message.header.flags.insert(RouteFlags::Onlink);
    }
    ignoring(&[Errno::EEXIST], pod.handle.route().add(message).execute().await)
        .map_err(refused(format!("add the route to {}", wanted.dst)))
}

/// Returns the netlink message for a route through an interface.
pub(super) fn route(wanted: &PodRoute, index: u32) -> Result<RouteMessage, WireError> {
    let invalid = |error| WireError::Invalid(format!("the route to {}: {error}", wanted.dst));
    let (dst, settings) = (wanted.dst.trunc(), &wanted.settings);
    let mut builder = RouteMessageBuilder::<IpAddr>::new()
        .destination_prefix(dst.addr(), dst.prefix_len())
        .map_err(invalid)?
        .output_interface(index)
        .table_id(settings.table());
    if let Some(via) = wanted.via {
        builder = builder.gateway(via).map_err(invalid)?;
    }
    // IPv6 routes have no scope.
    if dst.addr().is_ipv4() {
        let usual = if wanted.via.is_some() { RouteScope::Universe } else { RouteScope::Link };
        builder = builder.scope(settings.scope.map_or(usual, RouteScope::from));
    }
    if let Some(priority) = settings.priority {
        builder = builder.priority(priority);
    }
    let mut message = builder.build();
    let metrics = settings.mtu.map(RouteMetric::Mtu).into_iter();
    let metrics: Vec<_> = metrics.chain(settings.advmss.map(RouteMetric::Advmss)).collect();
    if !metrics.is_empty() {
        message.attributes.push(RouteAttribute::Metrics(metrics));
    }
    debug_assert!(message.header.address_family != AddressFamily::Unspec);
    Ok(message)
}
