//! Lets the rules see whether a node of Kubernetes still has a daemon or a Pod. Decision 65 has the reasons.
//!
//! The TAP and each Pod's port have a route to [`MARKER`], which the kernel deletes with its interface. The bridge has one of
//! another type, which counts only when all those are gone. No packet takes these routes.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use netlink_packet_route::route::{RouteProtocol, RouteScope, RouteType};
use nix::libc::RT_TABLE_LOCAL;
use rtnetlink::RouteMessageBuilder;

use crate::Bridge;

const MARKER: Ipv4Addr = Ipv4Addr::new(127, 67, 83, 255);

/// Returns the rules that leave their chain on a deserted node. `fib` looks up only the packet's own addresses.
pub(crate) fn return_if_deserted() -> [String; 2] {
    const RESTORE: &str = "ip daddr set ct original ip daddr";
    [format!("ip daddr set {MARKER} fib daddr type anycast {RESTORE} return"), RESTORE.to_owned()]
}

/// The indices of the interfaces that have their route.
#[derive(Debug, Default)]
pub(crate) struct Presence(BTreeSet<u32>);

impl Presence {
    /// Adds the missing routes. An interface that refuses its route is gone or down, and its repair causes another round.
    pub(crate) async fn update(&mut self, bridge: &Bridge, ports: Vec<u32>) {
        let before = std::mem::take(&mut self.0);
        let present = ports
            .into_iter()
            .chain([bridge.tap()])
            .map(|index| (index, RouteType::Broadcast, index));
        for (index, kind, metric) in present.chain([(bridge.index(), RouteType::Anycast, u32::MAX)])
        {
            let route = RouteMessageBuilder::<Ipv4Addr>::new()
                .destination_prefix(MARKER, 32)
                .output_interface(index);
            // Network managers leave the kernel's routes alone.
            let route = route.table_id(RT_TABLE_LOCAL.into()).protocol(RouteProtocol::Kernel);
            let route = route.scope(RouteScope::Link).kind(kind).priority(metric).build();
            if before.contains(&index)
                || bridge.handle().route().add(route).replace().execute().await.is_ok()
            {
                self.0.insert(index);
            } else if index == bridge.tap() {
                return;
            }
        }
    }
}
