//! The routes of a Pod, including those by which it reaches announced networks without a gateway, and answers on each of several interfaces.

use std::net::IpAddr;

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

use super::netlink::{Netlink, collect, errno, refused};
use super::{InterfacePlan, PodRoute, RouteSettings, WireError, default_destination};

/// The metric of a route that every other one overrules, without the interface's index.
const LAST_RESORT: u32 = 0xffff_0000;

/// The number of an interface's own routing table, without its index.
const OWN_TABLE: u32 = 6_783_000;

/// The priority of the rule for that table: just before the main one.
const OWN_RULE: u32 = 32_700;

/// Adds the routes of an interface that has its addresses and its other routes.
pub(super) async fn complete(
    plan: &InterfacePlan,
    pod: &Netlink,
    index: u32,
) -> Result<(), WireError> {
    let dump = pod.handle.address().get().execute();
    let addresses = collect("read the Pod's addresses", dump).await?;
    let is_second = addresses
        .iter()
        .any(|it| it.header.index != index && it.header.scope == AddressScope::Universe);
    for ip in &plan.ips {
        let gateway =
            plan.default_via.iter().copied().find(|via| via.is_ipv4() == ip.addr().is_ipv4());
        let router = plan.reaches_networks.then(|| router_for(ip.addr()));
        if let Some(via) = router.filter(|_| gateway.is_none()) {
            let settings = RouteSettings {
                priority: Some(LAST_RESORT.saturating_add(index)),
                ..RouteSettings::default()
            };
            add(pod, index, PodRoute { dst: default_destination(via), via: Some(via), settings })
                .await?;
        }
        if is_second {
            match route_by_source(plan, pod, index, *ip, gateway.or(router)).await {
                // Without routing rules in the kernel, the Pod still answers on its first interface.
                Err(WireError::Kernel { source, .. }) if is_unsupported(&source) => {}
                outcome => outcome?,
            }
        }
    }
    Ok(())
}

fn is_unsupported(error: &std::io::Error) -> bool {
    [Errno::EOPNOTSUPP, Errno::EAFNOSUPPORT]
        .map(|it| Some(it as i32))
        .contains(&error.raw_os_error())
}

/// Sends the packets from an address through its own interface. The port of another one would drop them.
///
/// The routes disappear with the interface, and the rule then has no effect.
async fn route_by_source(
    plan: &InterfacePlan,
    pod: &Netlink,
    index: u32,
    ip: IpNet,
    gateway: Option<IpAddr>,
) -> Result<(), WireError> {
    let table = OWN_TABLE.saturating_add(index);
    let mut request = pod.handle.rule().add();
    let rule = request.message_mut();
    rule.header.family =
        if ip.addr().is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    (rule.header.action, rule.header.table, rule.header.src_len) =
        (RuleAction::ToTable, 0, ip.max_prefix_len());
    rule.attributes = vec![
        RuleAttribute::Priority(OWN_RULE),
        RuleAttribute::Source(ip.addr()),
        RuleAttribute::Table(table),
    ];
    match request.execute().await {
        Err(error) if errno(&error) != Some(Errno::EEXIST) => {
            return Err(refused(format!("add a routing rule for {}", ip.addr()), error));
        }
        _ => {}
    }
    let settings = RouteSettings { table: Some(table), ..RouteSettings::default() };
    let is_relevant = |it: &&PodRoute| {
        it.dst.addr().is_ipv4() == ip.addr().is_ipv4() && it.settings.table.is_none()
    };
    let configured = plan.routes.iter().filter(is_relevant);
    let configured = configured.map(|it| PodRoute {
        settings: RouteSettings { table: Some(table), ..it.settings },
        ..it.clone()
    });
    let default =
        gateway.map(|via| PodRoute { dst: default_destination(via), via: Some(via), settings });
    for wanted in [PodRoute { dst: ip.trunc(), via: None, settings }]
        .into_iter()
        .chain(configured)
        .chain(default)
    {
        add(pod, index, wanted).await?;
    }
    Ok(())
}

async fn add(pod: &Netlink, index: u32, wanted: PodRoute) -> Result<(), WireError> {
    let mut message = route(&wanted, index)?;
    if wanted.via.is_some_and(|via| via.is_ipv4()) {
        message.header.flags.insert(RouteFlags::Onlink);
    }
    match pod.handle.route().add(message).execute().await {
        Err(error) if errno(&error) != Some(Errno::EEXIST) => {
            Err(refused(format!("add the route to {}", wanted.dst), error))
        }
        _ => Ok(()),
    }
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
