//! Leads the host round a default IPv6 router that has died.
//!
//! A host moves to another router by itself (RFC 4861, 6.3.6), but Linux stops doing so when Weft enables forwarding. So Weft
//! adds a better default route through a spare router. That route expires, and so needs no removal.

use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use netlink_packet_route::route::{RouteAttribute, RouteFlags, RouteHeader, RouteMessage};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use rtnetlink::{Handle, RouteMessageBuilder};
use tracing::{debug, info};
use weft_layout::{ROUTE_PROTOCOL, ROUTER};
use weft_wiring::messages::{device, gateway};

use crate::evidence::solicit;
use crate::routes::{is_used, metric};
use crate::routing::{get_route, is_silent};
use crate::{HostError, dump};

/// The least time between two checks.
const INTERVAL: Duration = Duration::from_secs(2);

/// The lifetime of the route, in seconds.
const LIFETIME: u32 = 10;

/// An address that only the default route leads to. It is looked up, but gets no packet.
const ANYWHERE: Ipv6Addr = Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 1);

/// A router's address, and the index of its interface.
type Router = (Ipv6Addr, u32);

fn router_of(route: &RouteMessage) -> Option<Router> {
    let IpAddr::V6(address) = gateway(route)? else { return None };
    Some((address, device(route)?))
}

/// Returns whether one of Weft's routes is that through a spare router.
pub(crate) fn is_to_spare(route: &RouteMessage) -> bool {
    route.header.table == RouteHeader::RT_TABLE_MAIN
        && route.header.destination_prefix_length == 0
        && gateway(route).is_some_and(|via| !ROUTER.contains(&via))
}

/// The state between two checks.
#[derive(Debug, Default)]
pub(crate) struct SpareRouter {
    checked_at: Option<Instant>,
    /// The router that the kernel prefers, if it was silent at the last check.
    silent: Option<Router>,
    /// The router that replaces it.
    spare: Option<Router>,
}

impl SpareRouter {
    /// Adds or renews the route if the host needs it.
    pub(crate) async fn check(&mut self, handle: &Handle) {
        if self.checked_at.is_some_and(|at| at.elapsed() < INTERVAL) {
            return;
        }
        self.checked_at = Some(Instant::now());
        let Ok(socket) = Socket::new(NETLINK_ROUTE) else { return };
        let in_use = || router_of(&get_route(&socket, ANYWHERE.into(), RouteFlags::empty(), &[])?);
        let (earlier, earlier_spare) = (self.silent.take(), self.spare.take());
        self.silent = earlier_spare.and(earlier).or_else(in_use);
        self.silent
            .take_if(|(address, interface)| !is_silent(&socket, (*address).into(), *interface));
        // A router counts as dead at the second check, because its answer may still be on the way at the first.
        let Some(dead) = self.silent.filter(|it| earlier == Some(*it)) else { return };
        match go_round(handle, &socket, dead).await {
            Ok(spare) => self.spare = spare,
            Err(error) => debug!(%error, "cannot use another IPv6 router"),
        }
        if let Some((spare, _)) = self.spare.filter(|it| earlier_spare != Some(*it)) {
            info!("the IPv6 router {} does not answer, so this host uses {spare}", dead.0);
        }
    }
}

/// Sets the route through the best router that is not silent, if the host still has a route through the dead one. Returns that router.
async fn go_round(
    handle: &Handle,
    socket: &Socket,
    dead: Router,
) -> Result<Option<Router>, HostError> {
    let mut defaults = Vec::new();
    let listing = dump::routes(dump::Filter::Table(RouteHeader::RT_TABLE_MAIN.into()), |route| {
        let is_default = route.header.destination_prefix_length == 0
            && route.header.source_prefix_length == 0
            && route.header.address_family == netlink_packet_route::AddressFamily::Inet6;
        if is_default && is_used(&route) {
            defaults.push((metric(&route), router_of(&route)));
        }
    });
    listing.await?;
    defaults.sort_by_key(|(metric, _)| *metric);
    // To the kernel, the metric 0 means 1024.
    let Some(&(best @ 2.., _)) = defaults.first() else { return Ok(None) };
    if !defaults.contains(&(best, Some(dead))) {
        return Ok(None);
    }
    let mut routers = defaults.into_iter().filter_map(|(_, router)| router);
    let Some(spare) = routers.find(|(ip, interface)| !is_silent(socket, (*ip).into(), *interface))
    else {
        return Ok(None);
    };
    let route = RouteMessageBuilder::<Ipv6Addr>::new().gateway(spare.0).output_interface(spare.1);
    let mut route = route.priority(best - 1).protocol(ROUTE_PROTOCOL.into()).build();
    route.attributes.push(RouteAttribute::Expires(LIFETIME));
    let added = handle.route().add(route).replace().execute().await;
    added.map_err(HostError::during("add a default route"))?;
    // The dead router gets no more packets, so nothing else would notice its return.
    solicit(socket, dead.0.into(), dead.1);
    Ok(Some(spare))
}
