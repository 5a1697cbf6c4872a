//! Reads the host's routing table, for conflicts with the ranges and for MTUs.

use std::fmt;
use std::net::IpAddr;

use futures_util::TryStreamExt;
use ipnet::IpNet;
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteType,
};
use rtnetlink::{Handle, RouteMessageBuilder};
use weft_names::{OWN_ROUTES_TABLE, ROUTES_TABLE};

use super::{HostError, link, links, mtu_of, name_of};

/// A route of the host that overlaps a range of the mesh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overlap {
    pub range: IpNet,
    destination: IpNet,
    /// The interface.
    device: Option<String>,
    /// Whether the route belongs to an address of the host, so that it must not be deleted.
    is_own: bool,
}

impl Overlap {
    /// Returns a description of the route: `10.32.4.0/24 on eth0`.
    pub fn route(&self) -> String {
        let device = self.device.as_ref().map(|device| format!(" on {device}"));
        format!("{}{}", self.destination, device.unwrap_or_default())
    }
}

/// The warning of a node that has started.
impl fmt::Display for Overlap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (range, route) = (self.range, self.route());
        write!(
            f,
            "the range {range} overlaps the host's route {route}: this host reaches either Pods or the other network at \
             these addresses: "
        )?;
        if self.is_own {
            return f.write_str("change the range of the mesh, or the addresses of this host");
        }
        let device = self.device.as_ref().map(|device| format!(" dev {device}"));
        let route = format!("{}{}", self.destination, device.unwrap_or_default());
        write!(f, "run `ip route delete {route}`, or change the range of the mesh")
    }
}

/// Returns a route of the host that overlaps one of the ranges.
///
/// Default routes and routes through `bridge` are ignored.
pub async fn overlapping_route(
    handle: &Handle,
    ranges: &[IpNet],
    bridge: &str,
) -> Result<Option<Overlap>, HostError> {
    let ours = link(handle, bridge).await?.map(|l| l.header.index);
    let names = links(handle).await?;
    for route in routes(handle).await? {
        let Some(destination) = destination(&route) else { continue };
        let device = device(&route);
        if destination.prefix_len() == 0 || (device.is_some() && device == ours) {
            continue;
        }
        let Some(range) = ranges
            .iter()
            .find(|range| range.contains(&destination) || destination.contains(*range))
        else {
            continue;
        };
        let link = names.iter().find(|l| Some(l.header.index) == device);
        return Ok(Some(Overlap {
            range: *range,
            destination,
            device: link.and_then(name_of).map(str::to_owned),
            is_own: route.header.protocol == RouteProtocol::Kernel,
        }));
    }
    Ok(None)
}

/// Returns the MTU of the underlay, bytes: the smallest of the interfaces that lead to `peers`. Without peers it is that of
/// the interface with the default route, or 1500.
pub async fn underlay_mtu(handle: &Handle, peers: &[IpAddr]) -> Result<u32, HostError> {
    const ETHERNET_MTU: u32 = 1500;
    let routes = routes(handle).await?;
    let mut devices: Vec<u32> = Vec::new();
    for peer in peers {
        let best = routes
            .iter()
            .filter_map(|r| Some((destination(r)?, device(r)?)))
            .filter(|(net, _)| net.contains(peer))
            .max_by_key(|(net, _)| net.prefix_len());
        devices.extend(best.map(|(_, device)| device));
    }
    if devices.is_empty() {
        devices.extend(
            routes
                .iter()
                .filter(|r| destination(r).is_some_and(|net| net.prefix_len() == 0))
                .filter_map(device),
        );
    }
    let links = links(handle).await?;
    let smallest = links
        .iter()
        .filter(|l| devices.contains(&l.header.index))
        .filter_map(mtu_of)
        .min()
        .unwrap_or(ETHERNET_MTU);
    // A loopback interface has 65536, but no tunnel over it needs more than a jumbo frame.
    Ok(smallest.min(9216))
}

async fn routes(handle: &Handle) -> Result<Vec<RouteMessage>, HostError> {
    let _alone = super::LISTING.lock().await;
    let mut all = Vec::new();
    let v4 = RouteMessageBuilder::<std::net::Ipv4Addr>::new().build();
    let v6 = RouteMessageBuilder::<std::net::Ipv6Addr>::new().build();
    for message in [v4, v6] {
        let found: Result<Vec<RouteMessage>, _> =
            handle.route().get(message).execute().try_collect().await;
        all.extend(found.map_err(HostError::during("list the routes"))?);
    }
    // Weft's own tables route nothing.
    let is_route = |header: &RouteHeader| {
        header.kind == RouteType::Unicast
            && ![ROUTES_TABLE, OWN_ROUTES_TABLE].contains(&header.table)
    };
    all.retain(|route| is_route(&route.header));
    Ok(all)
}

/// Returns the destination. That of a default route has length 0.
fn destination(route: &RouteMessage) -> Option<IpNet> {
    let length = route.header.destination_prefix_length;
    let address = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(a)) => Some(IpAddr::V4(*a)),
        RouteAttribute::Destination(RouteAddress::Inet6(a)) => Some(IpAddr::V6(*a)),
        _ => None,
    });
    let address = address.or_else(|| match route.header.address_family {
        netlink_packet_route::AddressFamily::Inet => Some(IpAddr::from([0u8; 4])),
        netlink_packet_route::AddressFamily::Inet6 => Some(IpAddr::from([0u8; 16])),
        _ => None,
    })?;
    IpNet::new(address, length).ok()
}

fn device(route: &RouteMessage) -> Option<u32> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(*index),
        _ => None,
    })
}
