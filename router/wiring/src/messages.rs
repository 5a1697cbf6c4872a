//! Reads the messages of rtnetlink, and makes the requests that the daemon and the plugins have in common.

use std::net::IpAddr;

use futures_util::TryStreamExt;
use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use netlink_packet_route::link::{
    AfSpecInet6, AfSpecUnspec, In6AddrGenMode, InfoBridgePort, InfoPortData, LinkAttribute,
    LinkFlags, LinkInfo, LinkMessage,
};
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourMessage};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage};
use nix::errno::Errno;
use rtnetlink::{Error, Handle, LinkGetRequest};
use weft_layout::Mac;

/// The index of the loopback interface in every network namespace.
pub const LOOPBACK: u32 = 1;

/// Returns the error number with which the kernel refused a request.
pub fn errno(error: &Error) -> Option<Errno> {
    let Error::NetlinkError(message) = error else { return None };
    message.to_io().raw_os_error().map(Errno::from_raw)
}

/// Returns the result of a request, in which the `harmless` errors count as success.
pub fn ignoring(harmless: &[Errno], result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(error) if errno(&error).is_some_and(|it| harmless.contains(&it)) => Ok(()),
        result => result,
    }
}

/// Executes a request for one interface. Returns `None` if the interface does not exist.
pub async fn find_link(request: LinkGetRequest) -> Result<Option<LinkMessage>, Error> {
    match request.execute().try_next().await {
        Err(error) if errno(&error) == Some(Errno::ENODEV) => Ok(None),
        found => found,
    }
}

/// Adds an address to the interface with this index.
pub async fn add_address(handle: &Handle, index: u32, address: IpNet) -> Result<(), Error> {
    let mut request = handle.address().add(index, address.addr(), address.prefix_len());
    if address.addr().is_ipv6() {
        // The allocator assigns each address once, so duplicate address detection would only cause a delay.
        request.message_mut().header.flags = AddressHeaderFlags::Nodad;
    }
    request.execute().await
}

/// Returns the attribute that keeps an interface from getting an IPv6 link-local address.
pub fn no_link_local() -> LinkAttribute {
    let mode = AfSpecInet6::AddrGenMode(In6AddrGenMode::None);
    LinkAttribute::AfSpecUnspec(vec![AfSpecUnspec::Inet6(vec![mode])])
}

/// Returns the family of an address.
pub fn family_of(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

/// Returns whether an interface is administratively up.
pub fn is_up(link: &LinkMessage) -> bool {
    link.header.flags.contains(LinkFlags::Up)
}

/// Returns the name of an interface.
pub fn name_of(link: &LinkMessage) -> Option<&str> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::IfName(name) => Some(name.as_str()),
        _ => None,
    })
}

/// Returns the MAC address of an interface.
pub fn mac_of(link: &LinkMessage) -> Option<Mac> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Address(bytes) => bytes.as_slice().try_into().ok().map(Mac::new),
        _ => None,
    })
}

/// Returns the MTU of an interface, in bytes.
pub fn mtu_of(link: &LinkMessage) -> Option<u32> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Mtu(mtu) => Some(*mtu),
        _ => None,
    })
}

/// Returns the index of the bridge that an interface is a port of.
pub fn controller_of(link: &LinkMessage) -> Option<u32> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Controller(index) => Some(*index),
        _ => None,
    })
}

/// Returns the kind of an interface, and the settings that belong to that kind.
pub fn infos_of(link: &LinkMessage) -> impl Iterator<Item = &LinkInfo> {
    link.attributes.iter().flat_map(|attribute| match attribute {
        LinkAttribute::LinkInfo(infos) => &infos[..],
        _ => &[],
    })
}

/// Returns the options of a bridge's port. Other interfaces have none.
pub fn port_options_of(link: &LinkMessage) -> &[InfoBridgePort] {
    let options = infos_of(link).find_map(|info| match info {
        LinkInfo::PortData(InfoPortData::BridgePort(options)) => Some(&options[..]),
        _ => None,
    });
    options.unwrap_or_default()
}

/// Returns an interface's address with its prefix length.
pub fn address_of(message: &AddressMessage) -> Option<IpNet> {
    message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Address(address) => IpNet::new(*address, message.header.prefix_len).ok(),
        _ => None,
    })
}

/// Returns the MAC address in an entry of a neighbour table or a forwarding table.
pub fn entry_mac(entry: &NeighbourMessage) -> Option<Mac> {
    entry.attributes.iter().find_map(|attribute| match attribute {
        NeighbourAttribute::LinkLayerAddress(bytes) => bytes[..].try_into().ok().map(Mac::new),
        _ => None,
    })
}

/// Returns whether a forwarding table has a MAC address behind the port with this index.
pub fn has_entry(entries: &[NeighbourMessage], port: u32, mac: Mac) -> bool {
    entries.iter().any(|entry| entry.header.ifindex == port && entry_mac(entry) == Some(mac))
}

/// Returns the destination of a route. That of a default route has length 0.
pub fn destination(route: &RouteMessage) -> Option<IpNet> {
    let unspecified = match route.header.address_family {
        AddressFamily::Inet => IpAddr::from([0; 4]),
        AddressFamily::Inet6 => IpAddr::from([0; 16]),
        _ => return None,
    };
    let address = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(address) => route_ip(address),
        _ => None,
    });
    IpNet::new(address.unwrap_or(unspecified), route.header.destination_prefix_length).ok()
}

/// Returns the index of the interface by which a route leaves.
pub fn device(route: &RouteMessage) -> Option<u32> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(*index),
        _ => None,
    })
}

/// Returns the next hop of a route.
pub fn gateway(route: &RouteMessage) -> Option<IpAddr> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Gateway(address) => route_ip(address),
        _ => None,
    })
}

/// Returns the source address that a route gives to the host's own packets.
pub fn preferred_source(route: &RouteMessage) -> Option<IpAddr> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::PrefSource(address) => route_ip(address),
        _ => None,
    })
}

fn route_ip(address: &RouteAddress) -> Option<IpAddr> {
    match *address {
        RouteAddress::Inet(ip) => Some(ip.into()),
        RouteAddress::Inet6(ip) => Some(ip.into()),
        _ => None,
    }
}
