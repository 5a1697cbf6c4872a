//! Asks the kernel how it routes packets to an address.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::{RouteAttribute, RouteFlags, RouteMessage, RouteType};
use netlink_packet_route::{AddressFamily, IpProtocol, RouteNetlinkMessage as Message};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::net::if_::{if_indextoname, if_nametoindex};
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_core::{NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use weft_desired::network::{Egress, HostNetwork, RouteLookup, RoutedTo};
use weft_layout::marks::Way;
use weft_wiring::messages::{LOOPBACK, device, gateway, preferred_source};

use crate::HostError;
use crate::routes::NETWORK_PREFIX;

/// The maximum number of remembered routes.
const MAX_CACHED: usize = 4096;

/// The host's routes to single addresses. The kernel answers at once, without its lock for changes.
#[derive(Debug)]
pub struct Routing {
    socket: Socket,
    port: u16,
    cache: BTreeMap<IpAddr, Option<(IpAddr, u32)>>,
    /// The interface for each address to which a working route other than a default route leads.
    particular: BTreeMap<IpAddr, Option<u32>>,
}

impl Routing {
    /// Opens the socket for route lookups. `port` is the daemon's.
    ///
    /// # Errors
    /// No netlink socket can be opened.
    pub fn new(port: u16) -> Result<Self, HostError> {
        let socket = Socket::new(NETLINK_ROUTE).map_err(HostError::Socket)?;
        socket.set_non_blocking(true).map_err(HostError::Socket)?;
        Ok(Self { socket, port, cache: BTreeMap::new(), particular: BTreeMap::new() })
    }

    /// Clears the cached routes, because routes may have changed.
    pub fn forget(&mut self) {
        self.cache.clear();
        self.particular.clear();
    }

    /// Returns the route of the daemon's packets to an address, if the host has one.
    pub fn egress(&mut self, to: IpAddr, host: &HostNetwork) -> Option<Egress> {
        if self.cache.len() >= MAX_CACHED {
            self.forget();
        }
        let (source, interface) = (*self.cache.entry(to).or_insert_with(|| {
            let route = ask(&self.socket, to, self.port, RouteFlags::empty())?;
            preferred_source(&route).zip(device(&route))
        }))?;
        Some(Egress { source, interface, is_inside: host.inside.contains(&interface) })
    }

    /// Returns whether a route other than a default route leads to an address, through an interface outside the mesh that has a
    /// carrier.
    pub fn has_particular_route(&mut self, to: IpAddr, host: &HostNetwork) -> bool {
        let interface = self.particular.entry(to).or_insert_with(|| {
            let route = ask(&self.socket, to, self.port, RouteFlags::FibMatch)?;
            let works = route.header.destination_prefix_length >= NETWORK_PREFIX
                && !route.header.flags.contains(RouteFlags::Linkdown);
            // A route with several next hops names no interface.
            works.then(|| device(&route).unwrap_or(0))
        });
        interface.is_some_and(|it| !host.inside.contains(&it))
    }

    /// Returns the present route of a Pod's or the host's packet.
    pub fn look_up(&self, lookup: RouteLookup, bridge: &str) -> RoutedTo {
        let (to, bridge) = (lookup.to, if_nametoindex(bridge).ok());
        let mut attributes =
            Vec::from_iter(lookup.from.map(|it| RouteAttribute::Source(it.into())));
        attributes.extend(bridge.filter(|_| lookup.is_forwarded).map(RouteAttribute::Iif));
        attributes.extend(lookup.is_diverted.then_some(RouteAttribute::Mark(Way::Diverted as u32)));
        // Only the first answer has the chosen next hop, and only the second has the matching prefix.
        let answers = [RouteFlags::empty(), RouteFlags::FibMatch]
            .map(|flags| get_route(&self.socket, to, flags, &attributes));
        let [Some(route), Some(entry)] = answers else { return RoutedTo::Nowhere };
        let interface = match (route.header.kind, device(&route)) {
            (RouteType::Local, _) => return RoutedTo::Host,
            (RouteType::Unicast, interface @ Some(_)) if interface == bridge => {
                return RoutedTo::Bridge;
            }
            // Weft's guards for IPv6 are routes to the loopback interface.
            (RouteType::Unicast | RouteType::Broadcast | RouteType::Multicast, Some(interface))
                if interface != LOOPBACK && !entry.header.flags.contains(RouteFlags::Linkdown) =>
            {
                interface
            }
            _ => return RoutedTo::Nowhere,
        };
        let via = gateway(&route);
        let own =
            get_route(&self.socket, to, RouteFlags::empty(), &[RouteAttribute::Oif(interface)]);
        let reply = [RouteAttribute::Source(to.into()), RouteAttribute::Iif(interface)];
        let reverse_path = |pod| {
            get_route(&self.socket, pod, RouteFlags::empty(), &reply).as_ref().and_then(device)
        };
        RoutedTo::Interface {
            lacks_return: lookup.is_forwarded
                && lookup.from.is_some_and(|pod| reverse_path(pod) != bridge),
            name: if_indextoname(interface).unwrap_or_default().to_string_lossy().into_owned(),
            via,
            own_address: own.as_ref().and_then(preferred_source),
            is_default: entry.header.destination_prefix_length < NETWORK_PREFIX,
            is_silent: is_silent(&self.socket, via.unwrap_or(to), interface),
        }
    }
}

/// Returns the route of a packet from the daemon's port.
fn ask(socket: &Socket, to: IpAddr, port: u16, flags: RouteFlags) -> Option<RouteMessage> {
    let attributes = [RouteAttribute::IpProto(IpProtocol::Udp.into()), RouteAttribute::Sport(port)];
    get_route(socket, to, flags, &attributes)
}

pub(crate) fn get_route(
    socket: &Socket,
    to: IpAddr,
    flags: RouteFlags,
    attributes: &[RouteAttribute],
) -> Option<RouteMessage> {
    let length = IpNet::from(to).prefix_len();
    let mut route =
        RouteMessageBuilder::<IpAddr>::new().destination_prefix(to, length).ok()?.build();
    route.header.flags |= flags;
    if attributes.iter().any(|it| matches!(it, RouteAttribute::Source(_))) {
        route.header.source_prefix_length = length;
    }
    route.attributes.extend_from_slice(attributes);
    let Message::NewRoute(route) = exchange(socket, Message::GetRoute(route))? else { return None };
    Some(route)
}

/// Returns whether the kernel is still trying to resolve a neighbour, or has given up.
pub(crate) fn is_silent(socket: &Socket, address: IpAddr, interface: u32) -> bool {
    let state = neighbour(socket, address, interface).map(|it| it.header.state);
    matches!(state, Some(NeighbourState::Incomplete | NeighbourState::Failed))
}

/// Returns the kernel's entry for a neighbour.
pub(crate) fn neighbour(
    socket: &Socket,
    address: IpAddr,
    interface: u32,
) -> Option<NeighbourMessage> {
    let reply = exchange(socket, Message::GetNeighbour(neighbour_request(address, interface)))?;
    let Message::NewNeighbour(entry) = reply else { return None };
    Some(entry)
}

pub(crate) fn neighbour_request(address: IpAddr, interface: u32) -> NeighbourMessage {
    let (family, address) = match address {
        IpAddr::V4(ip) => (AddressFamily::Inet, NeighbourAddress::Inet(ip)),
        IpAddr::V6(ip) => (AddressFamily::Inet6, NeighbourAddress::Inet6(ip)),
    };
    let mut request = NeighbourMessage::default();
    (request.header.family, request.header.ifindex) = (family, interface);
    request.attributes.push(NeighbourAttribute::Destination(address));
    request
}

/// Sends a request, and returns the reply unless it is an error.
pub(crate) fn exchange(socket: &Socket, request: Message) -> Option<Message> {
    socket.send(&crate::dump::encode(request, NLM_F_REQUEST), 0).ok()?;
    let reply = NetlinkMessage::deserialize(&socket.recv_from_full().ok()?.0).ok()?;
    let NetlinkPayload::InnerMessage(reply) = reply.payload else { return None };
    Some(reply)
}
