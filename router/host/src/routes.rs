//! Reads the host's routing table, for conflicts with the ranges and for MTUs.

use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::route::{
    RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteType,
};
use rtnetlink::Handle;
use weft_api::diagnosis::{Diagnosis, Fix};
use weft_layout::rules::{OWN_ROUTES_TABLE, ROUTES_TABLE};
use weft_layout::{ROUTE_PROTOCOL, ROUTER};
use weft_wiring::messages::{destination, device, gateway, mtu_of, name_of};

use super::{HostError, dump, link, link_at, links};

/// The shortest prefix of a route to a particular network. Shorter ones stand in for the default route, such as the two
/// halves of the address space with which a VPN overrides it.
pub(crate) const NETWORK_PREFIX: u8 = 8;

/// A route of the host that overlaps a range of the mesh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overlap {
    pub range: IpNet,
    destination: IpNet,
    /// The interface.
    device: Option<String>,
    table: u32,
    /// Whether the route belongs to an address of the host, so that it must not be deleted.
    is_own: bool,
    /// Whether the route discards packets, as those that Calico leaves behind do.
    discards: bool,
}

impl Overlap {
    /// Returns whether the route keeps a new node from starting, because it leads to a whole network. A route to a single
    /// address, or one that discards packets, is usually a leftover.
    pub fn is_fatal(&self) -> bool {
        !self.discards && self.destination.prefix_len() < self.destination.max_prefix_len()
    }

    /// Returns a description of the route: `10.32.4.0/24 on eth0`.
    pub fn route(&self) -> String {
        let device = self.device.as_ref().map(|device| format!(" on {device}"));
        format!("{}{}", self.destination, device.unwrap_or_default())
    }

    /// Returns the warning of a node that has started.
    pub fn diagnosis(&self) -> Diagnosis {
        let effect = match self.discards {
            true => "it discards this host's packets to the Pods at these addresses",
            false => "this host reaches either Pods or the other network at these addresses",
        };
        let (range, route) = (self.range, self.route());
        let cause = Diagnosis::new(format!(
            "the range {range} overlaps the host's route {route}: {effect}"
        ));
        let other_range = Fix::manual("give the mesh another ipalloc-range");
        let device = self.device.as_ref().map(|device| format!(" dev {device}"));
        let table = (self.table != u32::from(RouteHeader::RT_TABLE_MAIN))
            .then(|| format!(" table {}", self.table));
        let route = format!(
            "{}{}{}",
            self.destination,
            device.unwrap_or_default(),
            table.unwrap_or_default()
        );
        let delete = Fix::run([&format!("ip route delete {route}")]);
        match (self.is_own, self.is_fatal()) {
            _ if self.discards => {
                cause.fix(delete.only_if("no other container network uses it")).fix(other_range)
            }
            (true, _) => {
                cause.fix(other_range).fix(Fix::manual("change the addresses of this host"))
            }
            (false, true) => {
                cause.fix(other_range).fix(delete.only_if("this host does not need the route"))
            }
            (false, false) => cause.fix(delete).fix(other_range),
        }
    }
}

/// Returns the widest route of the host that overlaps one of the ranges. Routes through `bridge` are ignored.
///
/// # Errors
/// The kernel cannot list the routes.
pub async fn overlapping_route(
    handle: &Handle,
    ranges: &[IpNet],
    bridge: &str,
) -> Result<Option<Overlap>, HostError> {
    let ours = link(handle, bridge).await?.map(|link| link.header.index);
    let overlap = |route: &RouteMessage| {
        let (range, device) = (overlapped_range(route, ranges)?, device(route));
        let is_own = route.header.protocol == RouteProtocol::Kernel;
        let (destination, discards) = (destination(route)?, discards(route));
        let overlap = Overlap {
            range,
            destination,
            device: None,
            table: dump::table_of(route),
            is_own,
            discards,
        };
        (device.is_none() || device != ours).then_some((overlap, device))
    };
    let all = all_routes(overlap).await?.into_iter();
    let widest = all.min_by_key(|(it, _)| (it.discards, it.destination.prefix_len()));
    let Some((overlap, index)) = widest else { return Ok(None) };
    let link = match index {
        Some(index) => link_at(handle, index).await?,
        None => None,
    };
    let device = link.as_ref().and_then(name_of).map(str::to_owned);
    Ok(Some(Overlap { device, ..overlap }))
}

/// Returns the range that a route overlaps, if it leads to a particular network or discards the packets to a part of the range.
pub(crate) fn overlapped_range(route: &RouteMessage, ranges: &[IpNet]) -> Option<IpNet> {
    let to = destination(route).filter(|to| to.prefix_len() >= NETWORK_PREFIX)?;
    ranges.iter().copied().find(|range| match discards(route) {
        // The route to the bridge wins over a wider one.
        true => range.contains(&to) && *range != to,
        false => is_used(route) && (range.contains(&to) || to.contains(range)),
    })
}

/// Returns whether a route of other software in the main table discards packets.
fn discards(route: &RouteMessage) -> bool {
    matches!(route.header.kind, RouteType::BlackHole | RouteType::Unreachable | RouteType::Prohibit)
        && route.header.table == RouteHeader::RT_TABLE_MAIN
        && !is_announcement(route)
}

/// Returns whether a route is one of Weft's own, also of an earlier release.
pub(crate) fn is_announcement(route: &RouteMessage) -> bool {
    let is_for_daemons = [ROUTES_TABLE, OWN_ROUTES_TABLE].contains(&route.header.table)
        && route.header.protocol == RouteProtocol::Static;
    gateway(route).map_or(is_for_daemons, |via| ROUTER.contains(&via))
        || route.header.protocol == ROUTE_PROTOCOL.into()
}

/// Returns whether a route of other software leads packets to all destinations, or to a half of them, out of the host.
pub(crate) fn is_default(route: &RouteMessage) -> bool {
    is_used(route) && route.header.destination_prefix_length < NETWORK_PREFIX
}

pub(crate) fn metric(route: &RouteMessage) -> u32 {
    let metric = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Priority(metric) => Some(*metric),
        _ => None,
    });
    metric.unwrap_or(0)
}

pub(crate) fn is_used(route: &RouteMessage) -> bool {
    route.header.kind == RouteType::Unicast && !is_announcement(route)
}

/// Returns the MTU of the underlay, bytes: the smallest of the interfaces that lead to `peers`. Without peers it is that of
/// the interface with the default route, or 1500.
pub async fn underlay_mtu(handle: &Handle, peers: &[IpAddr]) -> Result<u32, HostError> {
    const ETHERNET_MTU: u32 = 1500;
    let is_relevant =
        |to: &IpNet| to.prefix_len() == 0 || peers.iter().any(|peer| to.contains(peer));
    let select = |route: &RouteMessage| destination(route).filter(is_relevant).zip(device(route));
    let routes = all_routes(|route| select(route).filter(|_| is_used(route))).await?;
    let best = |peer: &IpAddr| {
        routes.iter().filter(|(to, _)| to.contains(peer)).max_by_key(|(to, _)| to.prefix_len())
    };
    let mut chosen: Vec<_> = peers.iter().filter_map(best).collect();
    if chosen.is_empty() {
        chosen.extend(routes.iter().filter(|(to, _)| to.prefix_len() == 0));
    }
    let mut links = links(handle).await?;
    links.retain(|link| chosen.iter().any(|(_, device)| *device == link.header.index));
    let smallest = links.iter().filter_map(mtu_of).min().unwrap_or(ETHERNET_MTU);
    // A loopback interface has 65536, but no tunnel over it needs more than a jumbo frame.
    Ok(smallest.min(9216))
}

/// Lists the routes, and returns what `select` makes of them. A router has too many to keep all.
async fn all_routes<T>(select: impl Fn(&RouteMessage) -> Option<T>) -> Result<Vec<T>, HostError> {
    let mut selected = Vec::new();
    dump::routes(dump::Filter::All, |route| selected.extend(select(&route))).await?;
    Ok(selected)
}
