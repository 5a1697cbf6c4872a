//! Connects the engine's paths with the host's routing.

use std::net::SocketAddr;

use weft_engine::{Engine, is_virtual};
use weft_forwarding::{Local, Pair};
use weft_gossip::Endpoint;
use weft_host::Routing;

/// Returns a pair in its simplest form: if routing selects the same source address and interface, the local end
/// becomes [`Local::Routed`].
pub(super) fn simplified(pair: Pair, routing: &mut Routing, engine: &Engine) -> Pair {
    let Local::Fixed { address, interface } = pair.local else { return pair };
    let egress = routing.egress(pair.remote.ip(), engine.mesh.network());
    let is_routed =
        egress.is_some_and(|it| it.source == address && [0, it.interface].contains(&interface));
    if is_routed { pair.remote.into() } else { pair }
}

/// Returns whether the host would send packets for an address through the mesh.
pub(super) fn is_inside(address: SocketAddr, routing: &mut Routing, engine: &Engine) -> bool {
    !is_virtual(&address)
        && routing.egress(address.ip(), engine.mesh.network()).is_some_and(|it| it.is_inside)
}

/// Returns whether the route to an announced network may apply to an endpoint. A host name is not resolved yet,
/// so any such route may apply to it.
pub(super) fn may_be_captured(endpoint: &Endpoint, engine: &Engine) -> bool {
    let address = match endpoint {
        Endpoint::Address(address, _) => Some(*address),
        Endpoint::Target(target) => target.parse::<SocketAddr>().ok(),
    };
    address
        .map_or(!engine.networks.state().routes.is_empty(), |it| engine.networks.captures(it.ip()))
}
