//! The places at which a probe can enter the kernel.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::neighbour::NeighbourAttribute;
use netlink_packet_route::route::{RouteFlags, RouteType};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::{if_indextoname, if_nametoindex};
use nix::sys::socket::{setsockopt, sockopt::Mark};
use rtnetlink::LinkUnspec;
use weft_layout::{CHECK_MAC, Mac, mac_for};
use weft_wiring::messages::{controller_of, device};

use crate::routes::NETWORK_PREFIX;
use crate::routing::{exchange, get_route, neighbour};

/// The place at which a probe enters the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// A socket of the host.
    Host,
    /// An interface, on which it arrives in a frame.
    Interface {
        /// The interface.
        name: String,
        /// The frame's source.
        from: Mac,
        /// The frame's destination.
        to: Mac,
    },
}

impl Entry {
    /// Returns the entry of packets that a machine outside the mesh sends to an interface.
    pub fn from_link(name: &str, source: IpAddr) -> Self {
        // An interface without Ethernet gets the packet without its frame.
        let own = macs().find(|(of, mac)| of == name && *mac != [0; 6]);
        let own = own.map(|(_, mac)| Mac::new(mac)).filter(|mac| !mac.is_group());
        let from = neighbour_mac(name, source).map_or(mac_for(source), Mac::new);
        Self::Interface { name: name.to_owned(), from, to: own.unwrap_or(CHECK_MAC) }
    }

    /// Returns that entry for a client of the host. Behind a default route, it arrives on the interface that has the
    /// destination, although a VPN or a second uplink may take the replies.
    pub fn from_client(source: IpAddr, destination: IpAddr) -> Option<Self> {
        let socket = Socket::new(NETLINK_ROUTE).ok()?;
        let route = |address| get_route(&socket, address, RouteFlags::FibMatch, &[]);
        let is_near = route(source)
            .is_some_and(|route| route.header.destination_prefix_length >= NETWORK_PREFIX);
        let own =
            route(destination).filter(|route| !is_near && route.header.kind == RouteType::Local)?;
        Some(Self::from_link(if_indextoname(device(&own)?).ok()?.to_str().ok()?, source))
    }

    /// Returns that entry for the interface to which the host routes the machine's address, if it has a route.
    pub fn from_outside(source: IpAddr) -> Option<Self> {
        let route = get_route(&Socket::new(NETLINK_ROUTE).ok()?, source, RouteFlags::empty(), &[])?;
        Some(Self::from_link(if_indextoname(device(&route)?).ok()?.to_str().ok()?, source))
    }
}

/// Returns the MAC address of each interface of the host.
pub fn macs() -> impl Iterator<Item = (String, [u8; 6])> {
    let all = getifaddrs().into_iter().flatten();
    all.filter_map(|entry| Some((entry.interface_name, entry.address?.as_link_addr()?.addr()?)))
}

/// Returns the MAC address that the kernel has resolved for a neighbour.
pub fn neighbour_mac(interface: &str, address: IpAddr) -> Option<[u8; 6]> {
    let socket = Socket::new(NETLINK_ROUTE).ok()?;
    let entry = neighbour(&socket, address, if_nametoindex(interface).ok()?)?;
    entry.attributes.into_iter().find_map(|attribute| match attribute {
        NeighbourAttribute::LinkLayerAddress(mac) => mac.try_into().ok(),
        _ => None,
    })
}

/// Returns the address from which the host would send to a destination. This sends nothing.
///
/// # Errors
/// The host has no route.
pub fn own_address(to: SocketAddr) -> io::Result<IpAddr> {
    let socket = unconnected(to)?;
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip())
}

/// Returns whether an interface is the port of a bridge.
pub fn is_bridge_port(name: &str) -> bool {
    let request = Message::GetLink(LinkUnspec::new_with_name(name).build());
    let reply = Socket::new(NETLINK_ROUTE).ok().and_then(|socket| exchange(&socket, request));
    matches!(reply, Some(Message::NewLink(link)) if controller_of(&link).is_some())
}

/// Returns whether routing refuses the host's packets to an address if they have this mark. It sends nothing.
pub(super) fn lacks_route(to: SocketAddr, mark: u32) -> bool {
    let marked = unconnected(to).ok().filter(|socket| setsockopt(socket, Mark, &mark).is_ok());
    marked.is_some_and(|socket| socket.connect(to).is_err())
}

/// Returns a socket of an address's family.
fn unconnected(to: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr =
        if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    UdpSocket::bind((any, 0))
}
