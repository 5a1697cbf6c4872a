//! The imitation of what only a kernel decides: the bridge, routes, translations, and the rules that exist only as text for `nft`.
//!
//! It reads the state from which `weft-host` writes these. Only the lab checks what is written.

use weft_desired::networks::Departure;
use weft_histories::world::{MACHINE, Network};
use weft_layout::{ROUTER_MAC, mac_for};
use weft_policy::nft::Port;

use super::packet::{Origin, Packet};
use super::steps::prefix;
use super::*;

/// The place to which a kernel passes a packet.
#[derive(Debug, Clone, Copy)]
pub(super) enum Way {
    /// The Pod that has the destination.
    Pod,
    /// The host itself.
    Host,
    /// The data plane, in a frame with this destination.
    DataPlane(Mac),
    /// The host's LAN.
    Lan { network: IpNet, masquerades: bool },
    /// The Internet, with the host's address.
    Uplink,
}

fn is_in(prefixes: &[IpNet], address: IpAddr) -> bool {
    prefixes.iter().any(|prefix| prefix.contains(&address))
}

/// Returns whether routes or rules keep a packet from the default route.
pub(super) fn is_guarded(state: &NetworkState, [source, destination]: [IpAddr; 2]) -> bool {
    state.exit_elsewhere.contains(&source)
        || state.routes.keys().chain(&state.lans).any(|it| it.contains(&destination))
}

/// Returns whether a host's filters let a packet pass. The host's own packets skip the policies.
pub(super) fn admits(published: &Published, packet: Packet) -> bool {
    published.kernel.rules.as_ref().is_some_and(|state| match packet.origin {
        Origin::Host => true,
        Origin::Lan if !is_in(&state.gateway.exposed_to, packet.source) => false,
        _ => rules::allows(published, packet),
    })
}

/// A host that has rules.
pub(super) struct Machine<'a> {
    published: &'a Published,
    ports: &'a BTreeMap<String, Port>,
    networks: &'a NetworkState,
    settings: &'a Settings,
    lan: Option<u8>,
    /// Whether it is behind a NAT, which has no IPv6.
    is_behind_nat: bool,
}

impl Simulation {
    pub(super) fn machine(&self, host: Host) -> Option<Machine<'_>> {
        let published = &self.shell(host).published;
        let rules = published.kernel.rules.as_ref()?;
        Some(Machine {
            published,
            ports: &rules.ports,
            networks: &rules.networks,
            settings: &self.mesh.hosts[host - 1].engine.settings,
            lan: self.lans.get(&host).copied(),
            is_behind_nat: self.mesh.underlay.places[host - 1].nat.is_some(),
        })
    }
}

impl Machine<'_> {
    /// Returns the way of a packet that enters the mesh here, and its source in the mesh.
    pub(super) fn send(&self, packet: Packet) -> Option<(Way, IpAddr)> {
        let Packet { origin, source, destination, group } = packet;
        let mut publishers = self.published.kernel.host.published.iter().flatten();
        let is_closed = origin == Origin::Internet && publishers.all(|it| it.1 != destination);
        if is_closed || !admits(self.published, packet) {
            return None;
        }
        let state = self.networks;
        let way = if self.ports.values().any(|port| port.addresses.contains(&destination)) {
            Way::Pod
        } else if self.has_address(destination) {
            Way::Host
        } else if is_in(&self.settings.ranges, destination) {
            Way::DataPlane(group.map_or_else(|| mac_for(destination), group_mac))
        } else if origin != Origin::BridgedPod {
            self.route(packet)?
        } else if let Some((_, mac)) = state.served.iter().find(|it| it.0.contains(&destination)) {
            self.switch(*mac, packet)?
        } else if state.local_exit_users.contains(&source) && state.is_for_exit(source, destination)
        {
            self.route(packet)?
        } else {
            Way::DataPlane(ROUTER_MAC)
        };
        let has_alias =
            origin == Origin::Lan && state.gateway_to.iter().any(|it| it.alias.is_some());
        Some((
            way,
            if has_alias { Network::Alias.address(MACHINE, source.is_ipv6()) } else { source },
        ))
    }

    /// Returns the way of a packet that the data plane passes to the bridge in a frame with this destination.
    pub(super) fn receive(&self, mac: Mac, packet: Packet) -> Option<Way> {
        self.switch(mac, packet).filter(|_| admits(self.published, packet))
    }

    fn has_address(&self, address: IpAddr) -> bool {
        self.published.kernel.host.addresses.iter().any(|it| it.addr() == address)
    }

    fn switch(&self, mac: Mac, packet: Packet) -> Option<Way> {
        let to = packet.destination;
        if mac == self.settings.bridge_mac {
            return if self.has_address(to) { Some(Way::Host) } else { self.route(packet) };
        }
        let mut ports = self.ports.values().filter(|it| mac.is_group() || it.mac == mac.octets());
        let has_it = |port: &Port| {
            port.addresses.contains(&to) || port.prefixes.iter().any(|it| it.contains(&to))
        };
        ports.any(has_it).then_some(Way::Pod)
    }

    /// Routes a packet to an address outside the mesh.
    fn route(&self, Packet { origin, source, destination, .. }: Packet) -> Option<Way> {
        let (state, kernel, is_ipv6) = (self.networks, &self.published.kernel, source.is_ipv6());
        let real = state.gateway_to.iter().find_map(|it| it.real_address(destination));
        let to = real.unwrap_or(destination);
        let departure = state.departure(source, to);
        let routes = kernel.routes.routes.iter().filter(|(prefix, _)| prefix.contains(&to));
        let masquerades = match (departure, routes.max_by_key(|(prefix, _)| prefix.prefix_len())) {
            (Departure::Refused, _) => return None,
            (Departure::ExitElsewhere, _) | (_, Some((_, None))) => {
                return Some(Way::DataPlane(ROUTER_MAC));
            }
            (_, Some((_, Some(pod)))) => {
                let port = self.ports.values().find(|port| port.addresses.contains(pod))?;
                return port.prefixes.iter().any(|it| it.contains(&to)).then_some(Way::Pod);
            }
            (Departure::Lan { masquerades }, None) => masquerades,
            (Departure::ExitHere, None) => true,
            (Departure::Usual, None) if origin == Origin::RoutedPod && kernel.host.masquerade => {
                true
            }
            // No reply would come back.
            (Departure::Usual, None) => return None,
        };
        // The sender may be at another site, if that is admitted and translated.
        let is_welcome = is_in(&self.settings.ranges, source)
            || state
                .sites
                .iter()
                .any(|it| is_in(&it.admitted, source) && is_in(&it.others, source));
        match self.lan.map(|lan| prefix(Network::Lan(lan), is_ipv6)).filter(|it| it.contains(&to)) {
            Some(network) => is_welcome.then_some(Way::Lan { network, masquerades }),
            None if is_ipv6 && self.is_behind_nat => None,
            None => (to == Network::Internet.address(MACHINE, is_ipv6)).then_some(Way::Uplink),
        }
    }
}

/// Returns the MAC address of a multicast group (RFC 1112, section 6.4, and RFC 2464, section 7).
fn group_mac(group: IpAddr) -> Mac {
    Mac::new(match group {
        IpAddr::V4(group) => {
            let [_, a, b, c] = group.octets();
            [0x01, 0x00, 0x5e, a & 0x7f, b, c]
        }
        IpAddr::V6(group) => {
            let [.., a, b, c, d] = group.octets();
            [0x33, 0x33, a, b, c, d]
        }
    })
}
