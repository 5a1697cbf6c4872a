//! One node's part of the path of a packet to an address outside the mesh (`weft trace`).

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::nodes::NamedNode;

/// The first packet of a connection, as it enters a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HopQuery {
    /// The source; `None` for the host itself. Any address of a local Pod stands for the one in the destination's family.
    pub from: Option<IpAddr>,
    /// The destination.
    pub to: IpAddr,
    /// The destination port: `80/tcp`, or a name.
    pub port: String,
    /// Whether the packet comes from another node, through the mesh.
    #[serde(default)]
    pub from_peer: bool,
}

/// The next hop to which a node passes a packet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HopReply {
    /// The packet's source address at that hop, if it is known.
    pub source: Option<IpAddr>,
    /// The next hop.
    pub next: Hop,
    /// The health of this node as the gateway or the exit for the packet, if it is one.
    #[serde(default)]
    pub health: Option<crate::networks::Health>,
}

/// The next hop of a packet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Hop {
    /// The host itself.
    Host,
    /// A Pod of this node, which publishes the port or has the destination as a further address.
    Pod {
        /// The Pod's own address.
        address: IpAddr,
    },
    /// The gateway of an announced network.
    Gateway {
        /// The node.
        node: NamedNode,
        /// The network.
        network: IpNet,
    },
    /// The node of an exit.
    Exit {
        /// The node.
        node: NamedNode,
        /// The exit's name.
        name: String,
    },
    /// An interface outside the mesh.
    Interface(HostRoute),
    /// None: the node drops the packet.
    Dropped {
        /// The cause.
        reason: String,
    },
    /// A kind that only a newer release knows.
    #[serde(other)]
    Unknown,
}

/// The kernel's route for a packet that leaves the host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRoute {
    /// The name of the interface.
    pub interface: String,
    /// The router, if the destination is not on the link.
    pub via: Option<IpAddr>,
    /// Whether only a default route leads to the destination, although that is a private address.
    pub is_guess: bool,
    /// Whether the router, or else the destination, has not answered the last ARP request or neighbour solicitation.
    pub is_silent: bool,
    /// Whether the host would not forward a reply from that interface into the mesh.
    pub lacks_return: bool,
}
