//! The routes in Weft's tables for networks, and the guards.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::route::{RouteAttribute, RouteHeader, RouteMessage, RouteType};
use nix::errno::Errno;
use rtnetlink::{Handle, RouteMessageBuilder};
use weft_layout::ROUTE_PROTOCOL;
use weft_layout::rules::{GUARD_TABLE, NETWORKS_TABLE};
use weft_wiring::messages::{LOOPBACK, destination, device, gateway, ignoring};

use super::GUARD_SOURCE;
use crate::spare_router::is_to_spare;
use crate::{Bridge, HostError, dump};

/// The metric of guards. Every other route to the same destination overrules them.
const LAST_RESORT: u32 = 0xffff_0000;

/// The metric of the other routes. With the default one, other software could not add its own route to the same table.
const METRIC: u32 = 67;

/// The action of a route, in the order in which routes are added.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Next {
    /// The lookup continues with the next routing rule.
    Throw,
    Unreachable,
    /// The loopback interface, which drops IPv6 packets for other hosts. After `unreachable`, the kernel would give an IPv6
    /// connection any source address, and look for another route with that (`ip6_dst_lookup_tail`).
    Discard,
    /// The next hop on the bridge.
    Via(IpAddr),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    pub(super) next: Next,
    pub(super) table: u32,
    pub(super) to: IpNet,
}

impl Entry {
    fn read(route: &RouteMessage) -> Option<Self> {
        let next = match route.header.kind {
            RouteType::Throw => Next::Throw,
            RouteType::Unreachable => Next::Unreachable,
            _ if device(route) == Some(LOOPBACK) => Next::Discard,
            _ => Next::Via(gateway(route)?),
        };
        Some(Self { next, table: dump::table_of(route), to: destination(route)? })
    }

    fn message(self, bridge: &Bridge) -> Option<RouteMessage> {
        let route = RouteMessageBuilder::<IpAddr>::new()
            .destination_prefix(self.to.addr(), self.to.prefix_len());
        let route = route.ok()?.table_id(self.table).protocol(ROUTE_PROTOCOL.into());
        let route = match self.next {
            Next::Throw => route.kind(RouteType::Throw),
            Next::Unreachable => route.kind(RouteType::Unreachable).priority(LAST_RESORT),
            Next::Discard => {
                let route = route.output_interface(LOOPBACK).pref_source(GUARD_SOURCE.into());
                route.ok()?.priority(LAST_RESORT)
            }
            Next::Via(via) => {
                let route = route.gateway(via).ok()?.output_interface(bridge.index());
                let route = route.priority(METRIC);
                if via.is_ipv4() { route.onlink() } else { route }
            }
        };
        Some(route.build())
    }
}

/// Returns all routes with Weft's protocol, except that through a spare router.
pub(super) async fn guards() -> Result<Vec<RouteMessage>, HostError> {
    let (filter, mut found) = (dump::Filter::Protocol(ROUTE_PROTOCOL), Vec::new());
    dump::routes(filter, |route| {
        found.extend(
            Some(route)
                .filter(|it| it.header.protocol == ROUTE_PROTOCOL.into() && !is_to_spare(it)),
        )
    })
    .await?;
    Ok(found)
}

/// Adds the routes that are missing. Returns their destinations, and those of the present routes that are no
/// longer wanted. `number_of` returns the number that a table has on this host.
pub(super) async fn add(
    bridge: &Bridge,
    wanted: Vec<Entry>,
    number_of: impl Fn(u32) -> u32,
    mut stale: Vec<RouteMessage>,
) -> Result<(Vec<IpNet>, Vec<RouteMessage>), HostError> {
    let place = |entry: Entry| Entry { table: number_of(entry.table), ..entry };
    let mut missing = BTreeSet::from_iter(wanted.into_iter().map(place));
    stale.retain(|route| {
        let is_current = route.header.protocol == ROUTE_PROTOCOL.into();
        !(is_current && Entry::read(route).is_some_and(|entry| missing.remove(&entry)))
    });
    let [networks, guards] = [NETWORKS_TABLE, GUARD_TABLE].map(|table| number_of(table.into()));
    // An IPv6 socket that has taken a guard keeps it until the guard itself changes, so each is renewed after its route.
    let restored = missing.iter().filter(|it| it.table == networks && it.to.addr().is_ipv6());
    let renewed = restored.map(|it| Entry { next: Next::Discard, table: guards, to: it.to });
    let all: Vec<_> = missing.iter().copied().chain(renewed).collect();
    for (to, mut route) in all.into_iter().filter_map(|it| Some((it.to, it.message(bridge)?))) {
        let add = |route| bridge.handle().route().add(route).replace().execute();
        let mut added = add(route.clone()).await;
        let is_source = |it: &mut RouteAttribute| matches!(it, RouteAttribute::PrefSource(_));
        // IPv6 may be disabled on the loopback interface, so that it lacks its address.
        if added.is_err() && route.attributes.extract_if(.., is_source).count() > 0 {
            added = add(route).await;
        }
        added.map_err(HostError::during(format!("add the route to {to}")))?;
    }
    Ok((missing.iter().map(|route| route.to).collect(), stale))
}

/// Deletes routes. A new one may have replaced some of them.
pub(super) async fn delete(handle: &Handle, routes: Vec<RouteMessage>) -> Result<(), HostError> {
    for route in routes {
        ignoring(&[Errno::ESRCH], handle.route().del(route).execute().await)
            .map_err(HostError::during("delete a route"))?;
    }
    Ok(())
}

/// Adds or deletes the guard of one of the mesh's ranges. It applies when the bridge or the host's address is gone.
pub(crate) async fn guard_range(
    bridge: &Bridge,
    range: IpNet,
    is_wanted: bool,
) -> Result<(), HostError> {
    let guard = Entry {
        next: Next::Unreachable,
        table: RouteHeader::RT_TABLE_MAIN.into(),
        to: range.trunc(),
    };
    let Some(route) = guard.message(bridge) else { return Ok(()) };
    if !is_wanted {
        // The kernel may lack IPv6.
        return delete(bridge.handle(), vec![route]).await.or(Ok(()));
    }
    let added = bridge.handle().route().add(route).execute().await;
    ignoring(&[Errno::EEXIST], added)
        .map_err(HostError::during(format!("add the unreachable route to {range}")))
}
