//! Converts between the local end of a path and that of a datagram on a socket.

use std::net::SocketAddr;

use weft_forwarding::{Local, Pair};
use weft_netio::batch::LocalEnd;

use crate::Tables;

/// Returns the address and interface that a pair prescribes.
pub(super) fn source_of(pair: &Pair) -> Option<LocalEnd> {
    let Local::Fixed { address, interface } = pair.local else { return None };
    Some(LocalEnd { address, interface })
}

/// Returns the pair on which a datagram has arrived. A reply leaves by the same interface only if that has a default route.
pub(super) fn arrival(from: SocketAddr, to: Option<LocalEnd>, tables: &Tables) -> Pair {
    let local = to.map_or(Local::Routed, |LocalEnd { address, interface }| Local::Fixed {
        address,
        interface: if tables.is_one_of_several_uplinks(interface) { interface } else { 0 },
    });
    Pair { remote: from, local }
}
