//! The interfaces, routes and sockets of a node.

use std::{fs, io};

use futures_util::TryStreamExt;
use ipnet::IpNet;
use rtnetlink::packet_route::link::LinkMessage;
use rtnetlink::packet_route::route::{RouteHeader, RouteMessage, RouteProtocol};
use rtnetlink::{Handle, LinkUnspec};
use weft_layout::rules::ROUTES_TABLE;
use weft_wiring::messages::{controller_of, destination, device, name_of};

use crate::ranges;
use crate::task::{Network, ports_from};

/// The number of routes that fit an answer.
const MAX_ROUTES: usize = 64;

pub(super) struct Kernel {
    handle: Handle,
    links: Vec<LinkMessage>,
    routes: Vec<RouteMessage>,
}

impl Kernel {
    pub(super) async fn open() -> io::Result<Self> {
        let (connection, handle, _) = rtnetlink::new_connection()?;
        tokio::spawn(connection);
        let links = handle.link().get().execute().try_collect().await.map_err(io::Error::other)?;
        let routes = handle.route().get(RouteMessage::default()).execute().try_collect().await;
        Ok(Self { handle, links, routes: routes.map_err(io::Error::other)? })
    }

    fn name_at(&self, index: Option<u32>) -> &str {
        self.links
            .iter()
            .find(|link| Some(link.header.index) == index)
            .and_then(name_of)
            .unwrap_or_default()
    }

    /// Returns the networks to which other software has routes, and the ranges of Weave Net.
    pub(super) fn survey(&self, bridge: &str) -> (Vec<IpNet>, Vec<IpNet>) {
        let (mut routes, mut weave) = (Vec::new(), Vec::new());
        for route in &self.routes {
            // A VPN writes its default route as a few wide ones.
            let Some(to) = destination(route).filter(|to| to.prefix_len() >= 8) else { continue };
            let (name, protocol) = (self.name_at(device(route)), route.header.protocol);
            if name != bridge && !name.starts_with("weft") && protocol != ROUTES_TABLE.into() {
                routes.push(to);
            }
            if name == "weave"
                && protocol == RouteProtocol::Kernel
                && is_main(route)
                && to.addr().is_ipv4()
            {
                weave.push(to);
            }
        }
        (shortened(&routes), weave)
    }

    /// Deletes the routes to the old network, its bridge with the ports, and its other interfaces.
    pub(super) async fn remove(&self, network: Network, ranges: &[IpNet]) -> io::Result<()> {
        let is_old = |route: &&RouteMessage| {
            is_main(route) && destination(route).is_some_and(|to| ranges::cover(ranges, &to))
        };
        // The other routes go with their interfaces.
        let (bridge, others): (_, &[_]) = match network {
            Network::Weave => ("weave", &["datapath", "vxlan-6784"]),
            Network::Flannel => (
                "cni0",
                &[
                    "flannel.1",
                    "flannel-v6.1",
                    "flannel0",
                    "flannel.ipip",
                    "flannel-wg",
                    "flannel-wg-v6",
                ],
            ),
        };
        let goes = |name: &str| name == bridge || others.contains(&name);
        for route in
            self.routes.iter().filter(is_old).filter(|route| !goes(self.name_at(device(route))))
        {
            let deleted = self.handle.route().del(route.clone()).execute().await;
            deleted.map_err(|error| {
                io::Error::other(format!("cannot delete a route of {network}: {error}"))
            })?;
        }
        for link in self.links.iter().filter(|link| {
            name_of(link).is_some_and(goes) || self.name_at(controller_of(link)) == bridge
        }) {
            // The end of a veth goes with the other one, and only Open vSwitch's own protocol can delete Weave's datapath.
            if self.handle.link().del(link.header.index).execute().await.is_err() {
                let down = LinkUnspec::new_with_index(link.header.index).down().build();
                let _ = self.handle.link().change(down).execute().await;
            }
        }
        Ok(())
    }
}

fn is_main(route: &RouteMessage) -> bool {
    route.header.table == RouteHeader::RT_TABLE_MAIN
}

/// Returns at most [`MAX_ROUTES`] networks that cover some others. The smallest ones are widened first.
fn shortened(networks: &Vec<IpNet>) -> Vec<IpNet> {
    let mut networks = IpNet::aggregate(networks);
    let length = |network: &IpNet| {
        u16::from(network.prefix_len()) * 128 / u16::from(network.max_prefix_len())
    };
    while networks.len() > MAX_ROUTES {
        let longest = networks.iter().map(length).max();
        let widen = |network: &IpNet| {
            network.supernet().filter(|_| Some(length(network)) == longest).unwrap_or(*network)
        };
        networks = IpNet::aggregate(&networks.iter().map(widen).collect());
    }
    networks
}

/// Returns those of the [`ports_from`] a first one at which a socket of a protocol is bound.
pub(super) fn used_ports(protocol: &str, first: u16) -> Vec<u16> {
    // The kernel may lack IPv6.
    let tables = ["", "6"]
        .map(|family| {
            fs::read_to_string(format!("/proc/net/{protocol}{family}")).unwrap_or_default()
        })
        .concat();
    let port = |line: &str| {
        let mut columns = line.split_whitespace();
        let (local, state) = (columns.nth(1)?, columns.nth(1)?);
        u16::from_str_radix(local.split_once(':')?.1, 16)
            .ok()
            .filter(|_| protocol == "udp" || state == "0A")
    };
    let used = Vec::from_iter(tables.lines().filter_map(port));
    ports_from(first).filter(|port| used.contains(port)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_routes_fit_an_answer_and_stay_covered() {
        let all: Vec<IpNet> = (0..5000)
            .map(|n| format!("10.{}.{}.0/25", n / 250, n % 250).parse().unwrap())
            .collect();
        let few = shortened(&all);
        assert!(few.len() <= MAX_ROUTES && all.iter().all(|route| ranges::cover(&few, route)));
        assert!(!ranges::overlap(&few, &"10.32.0.0/12".parse().unwrap()));
    }
}
