//! The host's addresses and routes on the underlay.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;

/// The host's addresses and uplinks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostNetwork {
    /// All addresses, except link-local ones.
    pub addresses: BTreeSet<IpAddr>,
    /// The addresses at which other hosts may reach this one, with their prefixes. Those of uplinks come first. Those of the mesh
    /// and of container bridges are left out.
    pub dialable: Vec<IpNet>,
    /// The networks of those addresses that are on a shared link, such as Ethernet. Tunnels and mobile links are none.
    pub lans: Vec<IpNet>,
    /// The networks of all its addresses outside the mesh, also those of container bridges.
    pub networks: BTreeSet<IpNet>,
    /// The subset of [`Self::networks`] that is on an interface with a default route.
    pub uplink_networks: BTreeSet<IpNet>,
    /// The networks to which it has a route other than a default route, in any table that applies to its ordinary packets.
    pub routed: BTreeSet<IpNet>,
    /// Those of them whose route delivers packets outside the mesh, each with its router.
    pub reached: BTreeMap<IpNet, Option<IpAddr>>,
    /// Whether [`Self::routed`] lacks the private networks, because there are too many.
    pub omits_private_routes: bool,
    /// Whether it lacks the public ones.
    pub omits_public_routes: bool,
    /// The indices of the interfaces with a default route, the preferred one first.
    pub uplinks: Vec<u32>,
    /// The indices of the interfaces that lead into the mesh: the bridge, and tunnels with an end in the mesh.
    pub inside: BTreeSet<u32>,
    /// The names of the interfaces with an address.
    pub names: BTreeMap<u32, String>,
    /// The index of the interface with each address.
    pub interfaces: BTreeMap<IpAddr, u32>,
}

/// Returns whether an address means the same host everywhere.
pub fn is_public(ip: IpAddr) -> bool {
    match ip {
        // The second range is that of carriers' NATs (RFC 6598).
        IpAddr::V4(ip) => {
            !(ip.is_private() || ip.is_link_local() || ip.to_bits() >> 22 == 0x6440_0000 >> 22)
        }
        IpAddr::V6(ip) => !(ip.is_unique_local() || ip.is_unicast_link_local()),
    }
}

impl HostNetwork {
    /// Returns whether [`Self::routed`] lacks the networks that are as private or public as this one.
    pub fn omits_routes_like(&self, network: IpNet) -> bool {
        if is_public(network.addr()) { self.omits_public_routes } else { self.omits_private_routes }
    }

    /// Returns whether the host has an address.
    pub fn has_address(&self, ip: IpAddr) -> bool {
        self.addresses.contains(&ip)
    }

    /// Returns whether an address is in one of the host's own networks.
    pub fn is_on_link(&self, ip: IpAddr) -> bool {
        self.dialable.iter().any(|net| net.contains(&ip))
    }

    /// Returns whether an address is that of another machine in one of the host's LANs.
    pub fn is_in_lan(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        !self.has_address(ip) && self.lans.iter().any(|lan| lan.contains(&ip))
    }

    /// Returns whether an interface with a default route has the family of an address.
    pub fn has_uplink_for(&self, ip: IpAddr) -> bool {
        self.uplink_networks.iter().any(|net| net.addr().is_ipv4() == ip.is_ipv4())
    }

    /// Returns whether packets to a private address would leave by an uplink that has only public ones. Hosters take that for a scan.
    pub fn would_leak(&self, ip: IpAddr) -> bool {
        let uplinks = self.uplink_networks.iter().map(IpNet::addr);
        !is_public(ip)
            && self.has_uplink_for(ip)
            && uplinks.filter(|own| own.is_ipv4() == ip.is_ipv4()).all(is_public)
            && !self.omits_private_routes
            && !self.routed.iter().chain(&self.networks).any(|network| network.contains(&ip))
    }

    /// Returns whether the host has a dialable IPv4 address.
    pub fn has_ipv4(&self) -> bool {
        self.dialable.iter().any(|net| net.addr().is_ipv4())
    }
}

/// The route by which the host sends packets to an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Egress {
    /// The source address of the packets.
    pub source: IpAddr,
    /// The index of the interface.
    pub interface: u32,
    /// Whether the packets would travel through the mesh.
    pub is_inside: bool,
}

/// A request to the kernel for the route of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RouteLookup {
    /// The source; `None` if the host chooses it.
    pub from: Option<IpAddr>,
    /// The destination.
    pub to: IpAddr,
    /// Whether the packet arrives on the bridge. Otherwise it is the host's own.
    pub is_forwarded: bool,
    /// Whether the rules have marked it for an exit.
    pub is_diverted: bool,
}

/// The kernel's answer to a [`RouteLookup`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RoutedTo {
    /// The destination is the host itself.
    Host,
    /// The packet goes into the mesh.
    Bridge,
    /// The packet leaves by another interface.
    Interface {
        /// The interface's name.
        name: String,
        /// The router, if the destination is not on the link.
        via: Option<IpAddr>,
        /// The host's address on that interface, with which it would masquerade the packet.
        own_address: Option<IpAddr>,
        /// Whether the route is a default route.
        is_default: bool,
        /// Whether the next hop has not answered the last ARP request or neighbour solicitation.
        is_silent: bool,
        /// Whether the host would not forward a reply from that interface to the bridge.
        lacks_return: bool,
    },
    /// There is no route, or its interface has no carrier.
    Nowhere,
}
