//! Finds the tracked flows whose address translation differs from the one that the rules would give them now.
//!
//! The kernel translates a flow as the rules said at its first packet. A UDP stream that is older than a rule, or that has begun
//! while the rule was missing, would stay broken for as long as it sends.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use weft_api::publish::{PortProtocol, PublishedPort};
use weft_desired::host::HostState;
use weft_desired::networks::{Departure, NetworkState};
use weft_desired::policy::PolicyState;
use weft_layout::marks::{FROM_OUTSIDE, THROUGH_MESH};
use weft_layout::rules::{NAT, NETWORKS};
use weft_policy::Protocol;
use weft_policy::nft::{Payload, TableId};

use crate::netfilter::conntrack::{Ending, Flow};
use crate::netfilter::content::entries;
use crate::netfilter::netlink::{Netfilter, ip_from};
use crate::netfilter::objects::{rules_of, translated_prefix};
use crate::tables::{ALIASES, port_maps, protocol};

/// The translations that were in force since the last check. A flow with any other translation may have got it from other
/// software.
#[derive(Debug, Clone, Default)]
pub(super) struct Former {
    aliases: Vec<IpNet>,
    host: HostState,
    networks: Arc<NetworkState>,
}

impl Former {
    pub(super) fn new(host: &HostState, networks: &Arc<NetworkState>) -> Self {
        let aliases = networks.gateway_to.iter().filter_map(|it| it.alias).collect();
        Self { aliases, host: host.clone(), networks: networks.clone() }
    }

    /// Adds the translations of a table in the kernel. A firewall may have restored an old copy of it.
    pub(super) fn add_found(&mut self, netlink: &mut Netfilter, table: &TableId) {
        // Up to release 0.4.0, the aliases were in the table for networks.
        if [NAT, NETWORKS].contains(table) {
            // This fails if the table is missing.
            let _ = rules_of(netlink, table, ALIASES, |rule| {
                self.aliases.extend(translated_prefix(rule))
            });
        }
        if *table == NAT {
            self.add_found_ports(netlink);
        }
    }

    /// Leaves out TCP, whose connections keep their translation.
    fn add_found_ports(&mut self, netlink: &mut Netfilter) {
        for protocol in [PortProtocol::Udp, PortProtocol::Sctp] {
            // A kernel without NAT has no such maps.
            let found = port_maps(protocol).flat_map(|map| entries(netlink, &NAT, &map)).flatten();
            let ports = found.filter_map(|(key, value)| {
                let ((host_ip, host_port), (pod, port)) = (socket(&key)?, socket(&value)?);
                Some((PublishedPort { host_ip, host_port, port, protocol }, pod?))
            });
            self.host.published.get_or_insert_default().extend(ports);
        }
    }
}

/// The translations in force.
pub(super) struct Translations<'a> {
    pub(super) ranges: &'a [IpNet],
    pub(super) host: &'a HostState,
    pub(super) networks: &'a NetworkState,
    pub(super) former: &'a Former,
    /// All addresses of the host.
    pub(super) own: &'a BTreeSet<IpAddr>,
}

/// Decodes a port, and the address before it if there is one. After an address, the kernel pads the port to four bytes.
fn socket(bytes: &[u8]) -> Option<(Option<IpAddr>, u16)> {
    let (address, port) = bytes.split_at_checked(bytes.len().saturating_sub(4))?;
    Some((ip_from(address), u16::from_be_bytes(*port.first_chunk()?)))
}

fn is_in(prefixes: &[IpNet], address: IpAddr) -> bool {
    prefixes.iter().any(|prefix| prefix.contains(&address))
}

fn is_routed(NetworkState { routes, .. }: &NetworkState, address: IpAddr) -> bool {
    let mut prefixes = std::iter::successors(Some(IpNet::from(address)), IpNet::supernet);
    !routes.is_empty() && prefixes.any(|prefix| routes.contains_key(&prefix))
}

/// Returns whether a Pod without a gateway reaches one of the host's LANs through another node.
fn is_bridged(state: &NetworkState, source: IpAddr, destination: IpAddr) -> bool {
    state.without_gateway.contains(&source)
        && state.lans.iter().any(|lan| lan.contains(&destination))
}

/// Returns whether a machine outside the mesh has opened a UDP stream through this host, which is no longer exposed to it.
/// Its dropped packets would keep the entry alive, so a Pod could never open the stream from its side.
pub(super) fn is_unexposed(state: &PolicyState, ranges: &[IpNet], flow: &Flow) -> bool {
    let NetworkState { gateway_to, old, .. } = &*state.networks;
    // Without the mark, a stream to a local Pod may have come through another host.
    let is_in_transit = || {
        gateway_to.iter().any(|route| route.network.contains(&flow.source))
            && !state.gateway.addresses.contains(&flow.asked)
            && !state.ports.values().any(|port| port.addresses.contains(&flow.asked))
    };
    matches!(flow.payload, Payload::Port(Protocol::Udp, _))
        && !flow.is_hold()
        && flow.asked == flow.destination
        && is_in(ranges, flow.asked)
        && !is_in(&state.gateway.exposed_to, flow.source)
        && !old.iter().any(|old| is_in(&old.ranges, flow.source))
        && !is_routed(&state.networks, flow.source)
        && (flow.mark & 0xff == FROM_OUTSIDE || is_in_transit())
}

/// Returns the Pods that publish the port of the host to which a flow was opened.
fn publishers(host: &HostState, flow: &Flow) -> impl Iterator<Item = IpAddr> {
    let ports = host.published.iter().flatten().filter(|(port, pod)| {
        matches!(flow.payload, Payload::Port(carrier, _) if carrier == protocol(port.protocol))
            && flow.asked_port == Some(port.host_port)
            && pod.is_ipv4() == flow.asked.is_ipv4()
            && port.host_ip.is_none_or(|ip| ip.is_unspecified() || ip == flow.asked)
    });
    ports.map(|(_, pod)| *pod)
}

impl Translations<'_> {
    /// Returns how to end a flow, if its translation is outdated.
    pub(super) fn judge(&self, flow: &Flow) -> Option<Ending> {
        if flow.is_hold() {
            // The server's packets are no strays if the stream has returned to their way.
            let is_needed = self.needs_translation(flow.source, flow.asked)
                || self.needs_translation(flow.asked, flow.source);
            return (!is_needed).then_some(Ending::Delete);
        }
        // A TCP connection cannot survive a change of its translation. If it breaks, its program opens a new one.
        let is_connection = matches!(flow.payload, Payload::Port(Protocol::Tcp, _));
        if is_connection && flow.is_answered() || !self.is_stale(flow) {
            return None;
        }
        let is_untranslated = (flow.source, flow.asked) == (flow.answered, flow.destination);
        Some(if self.own.contains(&flow.destination) {
            Ending::Delete
        } else if is_untranslated && self.needs_translation(flow.source, flow.asked) {
            Ending::Hold
        } else if is_untranslated
            && self.needs_translation(flow.asked, flow.source)
            && (self.has_lost_exit(flow) || self.has_left_mesh(flow))
        {
            Ending::Reverse
        } else {
            Ending::Drain
        })
    }

    fn needs_translation(&self, client: IpAddr, server: IpAddr) -> bool {
        is_in(self.ranges, client)
            && (self.is_alias(client, server) || self.masquerades(client, server) == Some(true))
    }

    /// Returns whether this host translates the address of a server.
    fn is_alias(&self, client: IpAddr, server: IpAddr) -> bool {
        let mut aliases = self.networks.gateway_to.iter().filter_map(|route| route.alias);
        aliases.any(|alias| alias.contains(&server)) && !self.networks.takes_detour(client, server)
    }

    /// Returns whether an inbound TCP connection is older than its Pod's exit. No handshake comes in through an exit.
    pub(super) fn predates_exit(&self, flow: &Flow) -> bool {
        matches!(flow.payload, Payload::Port(Protocol::Tcp, _))
            && !flow.lacks_start
            && flow.mark & (FROM_OUTSIDE | THROUGH_MESH) == 0
            && flow.asked == flow.destination
            && self.networks.exit_elsewhere.contains(&flow.destination)
            && self.networks.is_for_exit(flow.destination, flow.source)
    }

    fn is_stale(&self, flow: &Flow) -> bool {
        if self.own.contains(&flow.asked) {
            let leads_there = |host| publishers(host, flow).any(|pod| pod == flow.destination);
            let is_published = publishers(self.host, flow).next().is_some();
            return !leads_there(self.host) && (is_published || leads_there(&self.former.host));
        }
        let routes = || self.networks.gateway_to.iter();
        let (is_redirected, has_other_source) =
            (flow.asked != flow.destination, flow.source != flow.answered);
        if let Some(pod) = self
            .networks
            .exit_user_of(flow.source)
            .filter(|pod| self.networks.is_for_exit(*pod, flow.destination))
        {
            return !has_other_source
                || self.networks.exit_elsewhere.contains(&pod) != (flow.answered == pod);
        }
        let mut is_inside = [flow.source, flow.asked].map(|it| is_in(self.ranges, it));
        if is_inside == [false; 2] {
            let is_here = |address| routes().any(|it| is_in(&[it.network, it.prefix()], address));
            let is_between = |one, other| self.networks.is_at_other_site(one) && is_here(other);
            is_inside = [is_between(flow.source, flow.asked), is_between(flow.asked, flow.source)];
        }
        match is_inside {
            [true, false] if has_other_source && self.is_of_former_user(flow) => true,
            [true, false] => {
                let is_alias = self.is_alias(flow.source, flow.asked);
                if is_alias != is_redirected {
                    return is_alias || is_in(&self.former.aliases, flow.asked);
                }
                self.masquerades(flow.source, flow.destination)
                    .is_some_and(|it| it != has_other_source)
            }
            [false, true] if self.has_lost_exit(flow) || self.has_left_mesh(flow) => true,
            [false, true] => match routes()
                .find_map(|it| it.alias.filter(|_| it.network.contains(&flow.source)))
            {
                Some(alias) => !alias.contains(&flow.answered),
                None => has_other_source && is_in(&self.former.aliases, flow.answered),
            },
            // The other site is not announced now. End the flow anyway, because the next check no longer knows the old alias.
            [false, false] => {
                let is_withdrawn = |address| {
                    is_in(&self.former.aliases, address)
                        && !routes().filter_map(|it| it.alias).any(|it| it.contains(&address))
                };
                has_other_source && is_withdrawn(flow.answered)
                    || is_redirected && is_withdrawn(flow.asked)
            }
            [true, true] => false,
        }
    }

    /// Returns whether a flow belongs to a Pod whose exit this host no longer is. The server's packets would keep the
    /// Pod's own host from translating it.
    fn is_of_former_user(&self, flow: &Flow) -> bool {
        self.former.networks.remote_exit_users.contains(&flow.source)
            && !self.networks.remote_exit_users.contains(&flow.source)
            && self.networks.departure(flow.source, flow.destination) == Departure::Usual
    }

    /// Returns whether a server has spoken first through an exit that the Pod no longer takes. The Pod's packets count as
    /// replies, so they would leave without masquerading.
    fn has_lost_exit(&self, flow: &Flow) -> bool {
        let NetworkState { exit_elsewhere, returns, routes, .. } = self.networks;
        flow.mark & 0xff == THROUGH_MESH
            && !exit_elsewhere.contains(&flow.destination)
            && !self.networks.takes_detour(flow.destination, flow.source)
            && !returns.iter().chain(routes.keys()).any(|prefix| prefix.contains(&flow.source))
    }

    /// Returns the same for a stream that has come through another gateway, from a LAN which this host now reaches itself.
    fn has_left_mesh(&self, flow: &Flow) -> bool {
        let (pod, server) = (flow.asked, flow.source);
        let takes_mesh = |state: &NetworkState| {
            let is_gateway = || matches!(state.departure(pod, server), Departure::Lan { .. });
            state.takes_detour(pod, server)
                || is_routed(state, server)
                || is_bridged(state, pod, server) && !is_gateway()
        };
        matches!(flow.payload, Payload::Port(Protocol::Udp, _))
            && flow.mark & FROM_OUTSIDE == 0
            && self.networks.lans.iter().any(|lan| lan.contains(&server))
            && !self.own.contains(&server)
            && takes_mesh(&self.former.networks)
            && !takes_mesh(self.networks)
            && self.needs_translation(pod, server)
    }

    /// Returns whether a flow out of the mesh gets the host's address; `None` if Weft has no rule for it.
    fn masquerades(&self, source: IpAddr, destination: IpAddr) -> Option<bool> {
        let is_on_link = match destination {
            IpAddr::V4(ip) => ip.is_broadcast(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        if is_on_link || destination.is_multicast() || is_routed(self.networks, destination) {
            return None;
        }
        match self.networks.departure(source, destination) {
            Departure::Lan { masquerades } => Some(masquerades),
            // The kernel itself ends a masqueraded flow when it takes another interface.
            Departure::ExitElsewhere => None,
            Departure::ExitHere => Some(true),
            Departure::Refused | Departure::Usual => (self.host.masquerade
                && self.host.exempt.binary_search(&source).is_err()
                && !is_bridged(self.networks, source, destination))
            .then_some(true),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flow_to_a_port_ends_with_its_publication_but_those_of_other_software_stay() {
        let [client, own, pod] =
            ["198.51.100.7", "192.0.2.1", "10.32.0.5"].map(|it| it.parse().unwrap());
        let published = Some(vec![("53:53/udp".parse().unwrap(), pod)]);
        let (with, without) =
            (HostState { published, ..HostState::default() }, HostState::default());
        let judge = |before: &HostState, host: &HostState, destination| {
            let networks = &Arc::<NetworkState>::default();
            let (ranges, former) =
                (&["10.32.0.0/12".parse().unwrap()], &Former::new(before, networks));
            let translations = Translations { ranges, host, networks, former, own: &[own].into() };
            translations.judge(&Flow::udp([client, own, destination], 53))
        };
        assert_eq!(judge(&without, &with, own), Some(Ending::Delete));
        assert_eq!(judge(&with, &with, pod), None);
        assert_eq!(judge(&with, &without, pod), Some(Ending::Drain));
        assert_eq!(judge(&without, &without, pod), None);
    }
}
