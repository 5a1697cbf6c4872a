//! The addresses that lead to a Pod or a host without being its own in the mesh, and the translations on each node.

use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::networks::LanRoute;
use weft_api::publish::PublishedPort;
use weft_flows::Places;
use weft_gossip::Behind;
use weft_policy::{Pod, PortSpec, link_local};

use crate::Engine;
use crate::policy::hosts::HostAddresses;

/// The addresses that this node knows. Nodes have their full names, as in [`Pod::node`].
#[derive(Debug, Default)]
pub(super) struct Addresses {
    /// This node.
    pub(super) own: String,
    /// Whether it has a DNS server.
    pub(super) serves_dns: bool,
    /// The hosts. Their outside addresses are those of their interfaces.
    pub(super) hosts: Vec<HostAddresses>,
    /// The announced prefixes, the best gateway first, each with the Pod that has it as further addresses.
    pub(super) prefixes: Vec<(IpNet, Option<IpAddr>)>,
    /// The routes with an alias, each with its gateway.
    pub(super) aliases: Vec<(String, LanRoute)>,
    /// The published ports of this node, each with an address of its Pod.
    pub(super) published: Vec<(PublishedPort, IpAddr)>,
}

impl Engine {
    /// Returns the names of hosts and networks, for the record of flows.
    pub fn places(&self) -> Places {
        let Addresses { own, hosts, prefixes, aliases, serves_dns, .. } = self.addresses();
        let networks = prefixes.iter().map(|(prefix, _)| *prefix).chain(
            aliases.iter().filter(|(gateway, _)| *gateway == own).map(|(_, route)| route.network),
        );
        let resolvers = if serves_dns { self.gateways() } else { Vec::new() };
        let mut places = Places { networks: networks.collect(), resolvers, ..Places::default() };
        for HostAddresses { node, outside, inside } in hosts.iter().chain(self.policy.hosts()) {
            let nickname =
                node.parse().ok().and_then(|name| self.mesh.node.nickname(name)).unwrap_or(node);
            for address in outside.iter().chain(inside) {
                places.nodes.entry(*address).or_insert_with(|| nickname.to_owned());
            }
        }
        places
            .own
            .extend(hosts.iter().take(1).flat_map(|own| own.outside.iter().chain(&own.inside)));
        places
    }

    pub(super) fn addresses(&self) -> Addresses {
        let (node, us) = (&self.mesh.node, self.name());
        let mut all = Addresses {
            own: us.to_string(),
            serves_dns: self.settings.dns_domain.is_some(),
            ..Addresses::default()
        };
        let bridge = link_local(self.settings.bridge_mac.octets()).into();
        let outside = self.mesh.network().addresses.iter().copied().chain([bridge]).collect();
        all.hosts.push(HostAddresses { node: us.to_string(), outside, inside: self.gateways() });
        for name in node.members().into_iter().map(|it| it.name).filter(|it| *it != us) {
            all.hosts.push(HostAddresses {
                node: name.to_string(),
                outside: node.announced_addresses(name).iter().map(|it| it.ip()).collect(),
                inside: node.host_addresses(name),
            });
        }
        for (gateway, announcement) in self.networks.working_announcements() {
            let prefix = announcement.prefix;
            match announcement.behind {
                Behind::Pod(pod) => all.prefixes.push((prefix, Some(pod))),
                Behind::Host { network, masquerades } => {
                    all.prefixes.push((prefix, None));
                    let network = IpNet::new(network, prefix.prefix_len()).unwrap_or(prefix);
                    let route = LanRoute {
                        network,
                        alias: Some(prefix),
                        keep_addresses: !masquerades,
                        priority: None,
                    };
                    all.aliases.extend((network != prefix).then(|| (gateway.to_string(), route)));
                }
            }
        }
        for pod in self.pods.connected() {
            let ports = |ip: IpAddr| pod.published.iter().map(move |port| (*port, ip));
            all.published.extend(pod.ips.iter().map(IpNet::addr).flat_map(ports));
        }
        all
    }
}

impl Addresses {
    /// Returns the host with an address. This one comes first, because many sites use the same private addresses.
    pub(super) fn host_at(&self, address: IpAddr) -> Option<&HostAddresses> {
        self.hosts.iter().find(|host| host.has(address))
    }

    /// Returns whether an address is one of the host on which a Pod runs.
    pub(super) fn is_host_of(&self, pod: &Pod, address: IpAddr) -> bool {
        self.hosts.iter().any(|host| pod.node.as_ref() == Some(&host.node) && host.has(address))
    }

    /// Returns all addresses of the DNS server of a Pod's node, if this address leads there.
    pub(super) fn resolvers_at(&self, pod: &Pod, address: IpAddr) -> Option<&[IpAddr]> {
        let host = self
            .hosts
            .iter()
            .find(|host| self.serves_dns && pod.node.as_ref() == Some(&host.node))?;
        (host.inside.contains(&address) || address == weft_layout::RESOLVER).then_some(&host.inside)
    }

    /// Returns the address of the Pod that has a further address.
    pub(super) fn pod_behind(&self, address: IpAddr) -> Option<IpAddr> {
        let around = self.prefixes.iter().filter(|(prefix, _)| prefix.contains(&address));
        around.min_by_key(|(prefix, _)| std::cmp::Reverse(prefix.prefix_len()))?.1
    }

    /// Returns the Pod and the port to which a published port of this host leads.
    pub(super) fn publisher(&self, to: IpAddr, port: &PortSpec) -> Option<(IpAddr, PortSpec)> {
        let &PortSpec::Number(number, protocol) = port else { return None };
        self.host_at(to).filter(|host| host.node == self.own)?;
        let (port, pod) = self.published.iter().find(|(port, pod)| {
            port.host_port == number
                && port.protocol.to_string().eq_ignore_ascii_case(protocol.as_str())
                && pod.is_ipv4() == to.is_ipv4()
                && port.host_ip.is_none_or(|ip| ip.is_unspecified() || ip == to)
        })?;
        Some((*pod, PortSpec::Number(port.port, protocol)))
    }

    /// Returns an address as the rules of a node see it. A gateway sees the real addresses of its networks, and not their aliases.
    pub(super) fn seen_on(&self, node: &str, address: IpAddr) -> IpAddr {
        let mut own = self.aliases.iter().filter(|(gateway, _)| gateway == node);
        own.find_map(|(_, route)| route.real_address(address)).unwrap_or(address)
    }
}
