//! Comparing an attachment with its plan.

use std::net::{Ipv4Addr, Ipv6Addr};

use futures_util::TryStreamExt;
use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::link::InfoBridgePort;
use netlink_packet_route::route::{RouteAttribute, RouteMessage, RouteMetric};
use rtnetlink::RouteMessageBuilder;

use super::messages::{
    address_of, controller_of, destination, device, gateway, has_entry, is_up, mac_of,
    port_options_of,
};
use super::netlink::{Netlink, refused};
use super::{InterfacePlan, NamespacePair, PodRoute, RouteSettings, WireError};

/// Checks that everything in `plan` exists: both ends are up, the Pod has its MAC address, IP
/// addresses and routes, and the bridge has the port and an entry for the Pod. Additional addresses
/// and routes are no error. Neither is a different MTU, because a later plugin in the chain may set
/// one.
///
/// # Errors
/// [`WireError::Missing`], naming the first thing that is missing or different.
pub async fn check(plan: &InterfacePlan) -> Result<(), WireError> {
    plan.validate()?;
    let NamespacePair { host, pod, .. } = NamespacePair::open(&plan.netns).await?;
    check_pod(plan, &pod).await?;
    check_host(plan, &host).await
}

async fn check_pod(plan: &InterfacePlan, pod: &Netlink) -> Result<(), WireError> {
    let (name, at) = (&plan.ifname, plan.netns.display());
    let Some(link) = pod.link(name).await? else {
        return missing(format!("interface \"{name}\" is missing in {at}"));
    };
    if !is_up(&link) {
        return missing(format!("interface \"{name}\" is down in {at}"));
    }
    let (index, mac) = (link.header.index, plan.mac);
    if mac_of(&link) != Some(mac) {
        let found = mac_of(&link).map_or_else(|| "none".into(), |mac| mac.to_string());
        return missing(format!("interface \"{name}\" has MAC address {found} instead of {mac}"));
    }
    let present = addresses(pod, index).await?;
    if let Some(ip) = plan.ips.iter().find(|ip| !present.contains(ip)) {
        return missing(format!("address {ip} is missing on interface \"{name}\" in {at}"));
    }
    let mut planned = Vec::from_iter(plan.multicast_route.then(PodRoute::multicast));
    planned.extend(plan.routes.iter().cloned());
    planned.extend(plan.default_via.iter().copied().map(PodRoute::default_via));
    let mut present = routes(pod, RouteMessageBuilder::<Ipv4Addr>::new().build()).await?;
    if planned.iter().any(|route| route.dst.addr().is_ipv6()) {
        present.extend(routes(pod, RouteMessageBuilder::<Ipv6Addr>::new().build()).await?);
    }
    let present: Vec<_> =
        present.iter().filter(|it| device(it) == Some(index)).filter_map(read_route).collect();
    match planned.iter().find(|route| !present.iter().any(|present| matches(present, route))) {
        Some(PodRoute { dst, .. }) => {
            missing(format!("the route to {dst} through interface \"{name}\" is missing in {at}"))
        }
        None => Ok(()),
    }
}

async fn check_host(plan: &InterfacePlan, host: &Netlink) -> Result<(), WireError> {
    let (name, bridge) = (&plan.host_ifname, &plan.bridge);
    let master = host.bridge(bridge).await?;
    let Some(port) = host.link(name).await? else {
        return missing(format!("interface \"{name}\" is missing on the host"));
    };
    if controller_of(&port) != Some(master.header.index) {
        return missing(format!("interface \"{name}\" is not a port of bridge \"{bridge}\""));
    }
    if !is_up(&port) {
        return missing(format!("interface \"{name}\" is down on the host"));
    }
    if port_options_of(&port).contains(&InfoBridgePort::HairpinMode(!plan.hairpin)) {
        let state = if plan.hairpin { "off" } else { "on" };
        return missing(format!("hairpin mode of interface \"{name}\" is {state}"));
    }
    let dump = host.handle.neighbours().get().set_address_family(AddressFamily::Bridge).execute();
    let table: Vec<_> =
        dump.try_collect().await.map_err(refused("read the forwarding tables of the bridges"))?;
    if !has_entry(&table, port.header.index, plan.mac) {
        return missing(format!("bridge \"{bridge}\" has no entry for {}", plan.mac));
    }
    Ok(())
}

/// Returns whether an existing route matches the planned one. Settings that the plan leaves open
/// may have any value.
fn matches(present: &PodRoute, wanted: &PodRoute) -> bool {
    let (existing, planned) = (&present.settings, &wanted.settings);
    let unset_or_equal =
        |existing: Option<u32>, planned: Option<u32>| planned.is_none() || planned == existing;
    present.dst == wanted.dst.trunc()
        && present.via == wanted.via
        && existing.table() == planned.table()
        && unset_or_equal(existing.mtu, planned.mtu)
        && unset_or_equal(existing.advmss, planned.advmss)
        // The kernel treats 0 as unset.
        && unset_or_equal(existing.priority, planned.priority.filter(|priority| *priority != 0))
        // IPv6 routes have no scope.
        && (planned.scope.is_none() || wanted.dst.addr().is_ipv6() || planned.scope == existing.scope)
}

pub(super) async fn addresses(pod: &Netlink, index: u32) -> Result<Vec<IpNet>, WireError> {
    let dump = pod.handle.address().get().set_link_index_filter(index).execute();
    let messages: Vec<_> = dump.try_collect().await.map_err(refused("read the Pod's addresses"))?;
    Ok(messages.iter().filter_map(address_of).collect())
}

async fn routes(pod: &Netlink, query: RouteMessage) -> Result<Vec<RouteMessage>, WireError> {
    let dump = pod.handle.route().get(query).execute();
    dump.try_collect().await.map_err(refused("read the Pod's routes"))
}

fn read_route(message: &RouteMessage) -> Option<PodRoute> {
    let mut settings = RouteSettings {
        table: Some(message.header.table.into()),
        scope: Some(message.header.scope.into()),
        ..RouteSettings::default()
    };
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Table(table) => settings.table = Some(*table),
            RouteAttribute::Priority(priority) => settings.priority = Some(*priority),
            RouteAttribute::Metrics(metrics) => {
                for metric in metrics {
                    match metric {
                        RouteMetric::Mtu(mtu) => settings.mtu = Some(*mtu),
                        RouteMetric::Advmss(advmss) => settings.advmss = Some(*advmss),
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
    Some(PodRoute { dst: destination(message)?, via: gateway(message), settings })
}

fn missing(text: String) -> Result<(), WireError> {
    Err(WireError::Missing(text))
}
