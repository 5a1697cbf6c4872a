//! The place to which this node passes the first packet of a connection to an address outside the mesh.
//!
//! The steps are those of the real packet: the bridge, the host's translations and routes, and the data plane.

use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::error::ErrorBody;
use weft_api::hop::{Hop, HopQuery, HopReply, HostRoute};
use weft_desired::network::{RouteLookup, RoutedTo, is_public};
use weft_desired::networks::Departure;
use weft_layout::Mac;
use weft_policy::{PortSpec, Protocol};

use super::explain::parse_port;
use crate::Engine;
use crate::naming::named;

/// The place at which a packet enters the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Entry {
    Host,
    /// From a Pod whose default gateway is the host.
    RoutedPod,
    /// From a Pod without a default gateway.
    BridgedPod,
    Peer,
    /// From another interface of the host.
    Outside,
}

fn dropped(reason: String) -> Hop {
    Hop::Dropped { reason }
}

fn unexposed(source: IpAddr) -> Hop {
    dropped(format!(
        "this gateway is not exposed to {source}: run `weft expose` there, or see expose-to"
    ))
}

fn is_in(prefixes: &[IpNet], address: IpAddr) -> bool {
    prefixes.iter().any(|prefix| prefix.contains(&address))
}

impl Engine {
    /// Returns the place to which this node passes a packet. `route` asks the kernel.
    ///
    /// # Errors
    /// The port is invalid.
    pub fn hop(
        &self,
        query: &HopQuery,
        route: impl FnOnce(RouteLookup) -> RoutedTo,
    ) -> Result<HopReply, ErrorBody> {
        let (to, port, addresses) = (query.to, parse_port(&query.port)?, self.addresses());
        let (entry, source) = self.entry(query);
        let reply = |next| Ok(HopReply { source, next, health: None });
        if source.is_some_and(|source| source.is_ipv4() != to.is_ipv4()) {
            return reply(dropped(format!("the source has no address in the family of {to}")));
        }
        if let Some(next) = self.hop_on_bridge(entry, source, to) {
            return reply(next);
        }
        let (state, real) = (self.networks.state(), addresses.seen_on(&addresses.own, to));
        if let (Some(source), Some(sites), Entry::Peer) = (source, &state.sites, entry)
            && is_in(&sites.own, real)
            && state.is_at_other_site(source)
            && !is_in(&sites.admitted, source)
        {
            return reply(unexposed(source));
        }
        if let Some((address, _)) = addresses.publisher(to, &port) {
            return reply(Hop::Pod { address });
        }
        if self.mesh.network().has_address(to) {
            return reply(Hop::Host);
        }
        if entry == Entry::Outside {
            return Ok(self.hop_from_outside(source, to));
        }
        if let Some(reply) = self.hop_to_node(entry, source, to, &port) {
            return Ok(reply);
        }
        if entry != Entry::Host && source.is_some_and(|source| state.takes_detour(source, to)) {
            return reply(self.hop_in_data_plane(source, to));
        }
        let departure = source.map_or(Departure::Usual, |source| state.departure(source, real));
        let is_gateway = matches!(departure, Departure::Lan { .. } | Departure::ExitHere);
        if departure == Departure::Refused {
            return reply(dropped(format!(
                "an exit does not lead to private networks such as that of {to}, unless --also-to names them"
            )));
        }
        let (is_forwarded, is_diverted) =
            (entry != Entry::Host, departure == Departure::ExitElsewhere);
        match route(RouteLookup { from: source, to: real, is_forwarded, is_diverted }) {
            RoutedTo::Host => reply(Hop::Host),
            RoutedTo::Nowhere => reply(dropped(format!(
                "the host has no working route to {real}: see `ip route get {real}`"
            ))),
            RoutedTo::Bridge => reply(match longest(state.routes.iter(), to) {
                Some((_, &Some(address))) => Hop::Pod { address },
                _ => self.hop_in_data_plane(source, to),
            }),
            RoutedTo::Interface { name, via, own_address, is_default, is_silent, lacks_return } => {
                let is_asked =
                    |source| self.pods.connected().any(|it| it.masqueraded.contains(&source));
                let is_masqueraded = match departure {
                    Departure::Lan { masquerades } => masquerades,
                    other => other == Departure::ExitHere || source.is_none_or(is_asked),
                };
                let is_guess = is_default && !is_public(real) && departure != Departure::ExitHere;
                Ok(HopReply {
                    health: self.networks.own_health(real).filter(|_| is_gateway),
                    source: if is_masqueraded { own_address } else { source },
                    next: Hop::Interface(HostRoute {
                        interface: name,
                        via,
                        is_guess,
                        is_silent,
                        lacks_return,
                    }),
                })
            }
        }
    }

    /// Returns the way of a packet that arrives at another interface of the host. Its source may be an alias.
    fn hop_from_outside(&self, source: Option<IpAddr>, to: IpAddr) -> HopReply {
        let state = self.networks.state();
        let route = source
            .and_then(|it| state.gateway_to.iter().find(|route| route.prefix().contains(&it)));
        let real = route.and_then(|route| route.real_address(source?).or(source));
        if let Some(real) = real.filter(|it| !is_in(&self.pods.gateway().exposed_to, *it)) {
            return HopReply { source, next: unexposed(real), health: None };
        }
        // Docker and its like give the packets from their bridges the host's address.
        let is_guest = |source: IpAddr| {
            let host = self.mesh.network();
            let is_on_bridge =
                |network: &IpNet| network.contains(&source) && !host.lans.contains(network);
            route.is_none()
                && is_in(&state.guests, source)
                && host.networks.iter().any(is_on_bridge)
        };
        let own =
            self.pods.gateway().addresses.into_iter().find(|own| own.is_ipv4() == to.is_ipv4());
        let own = own.filter(|_| source.is_some_and(is_guest));
        let source = own.or(source);
        let next = match longest(state.routes.iter(), to)
            .filter(|_| route.is_some() || own.is_some())
        {
            Some((_, &Some(address))) => Hop::Pod { address },
            Some(_) => self.hop_in_data_plane(source, to),
            None if route.is_some() => dropped(format!("no other gateway announces {to}")),
            None => dropped(format!(
                "the mesh carries packets to {to} only from Pods, nodes and announced networks; name a machine behind --as by its address in the mesh"
            )),
        };
        HopReply { source, next, health: None }
    }

    /// Returns the way of a packet to the address of another Node of Kubernetes, if it takes the mesh.
    fn hop_to_node(
        &self,
        entry: Entry,
        source: Option<IpAddr>,
        to: IpAddr,
        port: &PortSpec,
    ) -> Option<HopReply> {
        let nodes = self.networks.state().nodes.as_ref()?;
        let is_in = |ports: &[u16]| matches!(port, PortSpec::Number(port, Protocol::Tcp) if ports.contains(port));
        let is_control =
            is_in(&nodes.control_ports) || matches!(entry, Entry::Host) && is_in(&nodes.boot_ports);
        let (diverted, is_translated) = match entry {
            Entry::Host => (&nodes.for_host, true),
            Entry::RoutedPod => (&nodes.for_pods, nodes.masquerades),
            Entry::BridgedPod | Entry::Peer | Entry::Outside => return None,
        };
        let peer = self.networks.node_at(to).filter(|_| !is_control && diverted.contains(&to))?;
        let own = nodes.own.iter().copied().find(|it| it.is_ipv4() == to.is_ipv4());
        let next = match self.mesh.is_alive(peer) {
            true => Hop::Gateway { node: named(&self.mesh.node, peer), network: to.into() },
            false => dropped(format!("{}, which has {to}, is unreachable", self.mesh.label(peer))),
        };
        Some(HopReply { source: if is_translated { own } else { source }, next, health: None })
    }

    /// Returns the place at which a packet enters, and its source in the family of its destination.
    fn entry(&self, query: &HopQuery) -> (Entry, Option<IpAddr>) {
        let Some(from) = query.from else { return (Entry::Host, None) };
        if query.from_peer {
            return (Entry::Peer, Some(from));
        }
        let is_of_family = |address: &IpAddr| address.is_ipv4() == query.to.is_ipv4();
        if self.mesh.network().has_address(from) {
            // The host chooses its address in the mesh only for packets into the mesh.
            return (Entry::Host, Some(from).filter(|it| !is_in(&self.settings.ranges, *it)));
        }
        for pod in self.pods.connected() {
            let own: Vec<_> = pod.ips.iter().map(IpNet::addr).collect();
            let entry = if pod.gateways.is_empty() { Entry::BridgedPod } else { Entry::RoutedPod };
            if own.contains(&from) {
                return (entry, own.into_iter().find(is_of_family).or(Some(from)));
            } else if is_in(&pod.allowed_addresses, from) {
                let state = self.networks.state();
                let pod = state.exit_user_of(from).filter(|pod| state.is_for_exit(*pod, query.to));
                return (entry, pod.or(Some(from)));
            }
        }
        (Entry::Outside, Some(from))
    }

    /// Returns the place of a frame that the bridge does not deliver to the host.
    fn hop_on_bridge(&self, entry: Entry, source: Option<IpAddr>, to: IpAddr) -> Option<Hop> {
        let (state, forwarding) = (self.networks.state(), self.networks.forwarding());
        let (served, has_exit_here) = match entry {
            Entry::Host | Entry::RoutedPod | Entry::Outside => return None,
            Entry::BridgedPod => (
                &state.served,
                state.local_exit_users.contains(&source?) && state.is_for_exit(source?, to),
            ),
            Entry::Peer => (&forwarding.served, forwarding.remote_exit_users.contains(&source?)),
        };
        let has_mac = |mac: Mac| self.policy.ports().values().find(|port| port.mac == mac.octets());
        match longest(served.iter().map(|(prefix, mac)| (prefix, *mac)), to) {
            Some((_, mac)) => Some(Hop::Pod { address: *has_mac(mac)?.addresses.first()? }),
            None if has_exit_here => None,
            None if entry == Entry::Peer => Some(dropped(format!(
                "this node does not lead to {to}: see `weft route list` there"
            ))),
            None => Some(self.hop_in_data_plane(source, to)),
        }
    }

    /// Returns the node to which the data plane sends a new flow.
    fn hop_in_data_plane(&self, source: Option<IpAddr>, to: IpAddr) -> Hop {
        let forwarding = self.networks.forwarding();
        let chosen = |place: &usize| {
            let first = forwarding.gateways.get(*place)?.chosen.first()?;
            self.mesh.is_alive(*first).then(|| named(&self.mesh.node, *first))
        };
        let adjacent =
            || longest(forwarding.adjacent.iter().map(|(prefix, place)| (prefix, place)), to);
        if let Some((&piece, place)) = longest(forwarding.routed.iter(), to).or_else(adjacent) {
            let network = self.networks.gateway_to(to).map_or(piece, |(_, prefix)| prefix);
            return chosen(place).map_or_else(
                || dropped(self.networks.why_down(network, &self.mesh)),
                |node| Hop::Gateway { node, network },
            );
        }
        let pod =
            self.policy.own_pods().find(|pod| source.is_some_and(|it| pod.addresses.contains(&it)));
        let exit = pod.and_then(|pod| self.networks.exit_of(pod));
        let source = source.filter(|it| self.networks.state().is_for_exit(*it, to));
        match (exit, source.and_then(|it| forwarding.exit_elsewhere.get(&it))) {
            (Some((name, _)), Some(place)) => chosen(place).map_or_else(
                || dropped(format!("no node of the exit {name} is reachable")),
                |node| Hop::Exit { node, name: name.clone() },
            ),
            _ => dropped(format!(
                "no node announces {to}, and the host is not the Pod's default gateway: run `weft route add` on a node that reaches it"
            )),
        }
    }
}

/// Returns the entry with the longest prefix that contains an address.
fn longest<'a, T>(
    entries: impl Iterator<Item = (&'a IpNet, T)>,
    address: IpAddr,
) -> Option<(&'a IpNet, T)> {
    entries
        .filter(|(prefix, _)| prefix.contains(&address))
        .max_by_key(|(prefix, _)| prefix.prefix_len())
}
