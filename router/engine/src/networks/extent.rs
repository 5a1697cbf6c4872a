//! Determines how much of a network its gateway reaches.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::diagnosis::Diagnosis;
use weft_desired::network::HostNetwork;

use super::prefixes;

/// Returns whether the host reaches a network, or its own part of it.
pub(super) fn reaches(
    network: IpNet,
    host: &HostNetwork,
    has_route: &mut impl FnMut(IpAddr) -> bool,
) -> bool {
    samples(network, host).any(has_route)
}

/// Returns an address of another machine in each part of a network in which the host is, and then one in the whole network.
fn samples(network: IpNet, host: &HostNetwork) -> impl Iterator<Item = IpAddr> {
    let parts = host.networks.iter().copied().filter(move |own| network.contains(own));
    // The routes to the host's own address, and to the anycast address of IPv6 routers, work without a cable.
    let neighbour = |part: IpNet| {
        part.hosts().find(|it| *it != part.addr() && !host.has_address(*it)).unwrap_or(part.addr())
    };
    parts.chain([network]).map(neighbour)
}

/// Returns an address whose route stands for that to a network.
pub(super) fn sample_address(network: IpNet, host: &HostNetwork) -> IpAddr {
    samples(network, host).next().unwrap_or(network.addr())
}

/// Returns a network of the host that is a part of this one, if the host lacks a route to some of the rest. The kernel is
/// asked for the first and the last address of each prefix of the rest.
fn only_part(
    network: IpNet,
    host: &HostNetwork,
    has_route: &mut impl FnMut(IpAddr) -> bool,
) -> Option<IpNet> {
    let own: BTreeSet<IpNet> = host.networks.iter().copied().collect();
    let part = own.iter().find(|it| network.contains(*it))?;
    let rest = prefixes::without_longer(network, &own);
    let mut ends = rest.iter().flat_map(|piece| [piece.network(), piece.broadcast()]);
    (!prefixes::covers(&own, network) && !ends.all(has_route)).then_some(*part)
}

/// Returns the parts of a network that are on an uplink, as a subnet of a VPC is. Their router leads to the rest.
fn uplink_parts(network: IpNet, host: &HostNetwork) -> impl Iterator<Item = IpNet> {
    host.uplink_networks.iter().copied().filter(move |part| network.contains(part))
}

/// Returns the parts of a network whose packets must not take a default route.
pub(super) fn guarded_parts(network: IpNet, host: &HostNetwork) -> Vec<IpNet> {
    let parts = Vec::from_iter(uplink_parts(network, host));
    let is_inside =
        |own: &IpNet| own.addr().is_ipv4() != network.addr().is_ipv4() || network.contains(own);
    let has_lan = host
        .interfaces
        .iter()
        .any(|(ip, index)| network.contains(ip) && !host.uplinks.contains(index));
    // The default route does not lead to such a LAN, and with another uplink perhaps to no part at all.
    if !has_lan && !parts.is_empty() && host.uplink_networks.iter().all(is_inside) {
        parts
    } else {
        vec![network]
    }
}

/// Returns a warning if a network may be larger or smaller than the operator has meant.
pub(super) fn remark_on_extent(
    network: IpNet,
    host: &HostNetwork,
    has_route: &mut impl FnMut(IpAddr) -> bool,
) -> Option<String> {
    let mut wider = host.networks.iter().chain(&host.routed).filter(|lan| **lan != network);
    if let Some(lan) = wider.find(|lan| IpNet::from(lan.addr()) == network) {
        return Some(format!(
            "{network} is a single address: for the whole network, remove it and add {lan}"
        ));
    }
    let part = only_part(network, host, has_route)?;
    Some(match guarded_parts(network, host) == [network] {
        true => format!(
            "this host reaches only a part of {network}, and drops the packets to the rest: add {part} instead, or run \
             `ip route add {network} via ROUTER`"
        ),
        false => format!(
            "this host is in {part}, and sends the packets to the rest of {network} by its default route"
        ),
    })
}

pub(super) fn unreachable_network(network: IpNet) -> Diagnosis {
    Diagnosis::new(format!("this host does not reach {network}")).advise(format!(
        "check the interface and its cable. If the network is behind a router, run \
         `ip route add {network} via ROUTER`, because the default route may lead to the Internet"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_is_reached_only_in_part_if_there_is_a_hole_between_its_ends() {
        let all = |text: &str| {
            text.split_whitespace().map(|it| it.parse().unwrap()).collect::<Vec<IpNet>>()
        };
        for (own, routed, is_part) in [
            ("10.0.0.0/24", "", true),
            ("10.0.0.0/24 10.0.3.0/24", "", true),
            ("10.0.0.0/24 10.0.3.0/24", "10.0.1.0/24", true),
            ("10.0.0.0/24 10.0.3.0/24", "10.0.1.0/24 10.0.2.0/24", false),
            ("10.0.0.0/23 10.0.2.0/23", "", false),
            ("10.0.0.0/24 10.0.0.0/16", "", false),
        ] {
            let host =
                HostNetwork { networks: all(own).into_iter().collect(), ..HostNetwork::default() };
            let mut has_route = |to| all(routed).iter().any(|it| it.contains(&to));
            let part = only_part(all("10.0.0.0/22")[0], &host, &mut has_route);
            assert_eq!(part.is_some(), is_part, "{own}; {routed}");
        }
    }
}
