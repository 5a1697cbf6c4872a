//! The mesh's ranges in kernel routing tables of their own, from which routing daemons announce them to other networks.
//!
//! Nothing is routed by these tables. Their routes lead to the TAP, so the kernel deletes them when the daemon ends, even if it
//! was killed. A routing daemon then stops announcing them, and other nodes take over.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::route::{RouteMessage, RouteProtocol, RouteScope};
use nix::errno::Errno;
use rtnetlink::RouteMessageBuilder;
use tracing::warn;
use weft_layout::rules::{OWN_ROUTES_TABLE, ROUTES_TABLE};
use weft_wiring::messages::ignoring;

use super::Bridge;

/// Sets the routes to the ranges for which the host has an address in the mesh, and deletes the others.
pub(super) async fn announce(bridge: &Bridge, ranges: &[IpNet], addresses: &[IpNet]) {
    let has_address = |range: &IpNet| addresses.iter().any(|it| range.contains(&it.addr()));
    let changes = ranges.iter().map(|range| (*range, has_address(range)));
    change(bridge, ROUTES_TABLE, changes.collect()).await;
}

/// Sets the routes to this node's own addresses, and deletes the `old` ones. New ones are added first, so that no address is
/// without a route.
pub(super) async fn announce_own(bridge: &Bridge, old: &BTreeSet<IpNet>, new: &BTreeSet<IpNet>) {
    let added = new.iter().map(|prefix| (*prefix, true));
    let changes = added.chain(old.difference(new).map(|prefix| (*prefix, false)));
    change(bridge, OWN_ROUTES_TABLE, changes.collect()).await;
}

/// Adds or deletes a route for each prefix. Pods do not need them, so an error is only logged.
async fn change(bridge: &Bridge, table: u8, changes: Vec<(IpNet, bool)>) {
    let routes = bridge.handle().route();
    for (range, is_wanted) in changes {
        let Some(message) = route(&range, table, bridge.tap()) else { continue };
        if is_wanted {
            // An existing route is not replaced: a kernel without further tables would use the main one.
            if let Err(error) = ignoring(&[Errno::EEXIST], routes.add(message).execute().await) {
                warn!(%error, %range, "cannot add a route for routing daemons");
            }
        } else {
            // Usually there is no such route.
            let _ = routes.del(message).execute().await;
        }
    }
}

fn route(range: &IpNet, table: u8, interface: u32) -> Option<RouteMessage> {
    let (network, length) = (range.network(), range.prefix_len());
    let route = RouteMessageBuilder::<IpAddr>::new().destination_prefix(network, length).ok()?;
    let scope = if network.is_ipv4() { RouteScope::Link } else { RouteScope::Universe };
    let route = route.output_interface(interface).table_id(table.into());
    Some(route.protocol(RouteProtocol::Static).scope(scope).build())
}
