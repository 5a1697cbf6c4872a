//! The paths on which the kernel carries the packets of Pods (`docs/dev/protocol/data.md`, section 5.5).

use ipnet::IpNet;
use weft_crypto::PeerName;
use weft_layout::Mac;

use crate::size::{IPV4_LEN, IPV6_LEN};

/// The first two bytes of [`data_plane_mac`].
const DATA_PLANE_PREFIX: [u8; 2] = [0x0a, 0x5a];

/// The first two bytes of the address for which the bridge passes probes to the plain route to a node. It never leaves the
/// host.
const ROUTE_PROBE_PREFIX: [u8; 2] = [0x0a, 0x5b];

/// A path on which the kernel carries the packets of Pods without encryption.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum KernelPath {
    /// VXLAN, for all frames.
    Vxlan,
    /// A plain route to a host in the same subnet, for the IPv4 packets of Pods.
    Route4,
    /// The same for their IPv6 packets. A network can block one family alone, so each has probes of its own.
    Route6,
}

impl KernelPath {
    /// Returns the plain route for the packets of this address range.
    pub fn route_for(range: &IpNet) -> Self {
        if range.addr().is_ipv4() { Self::Route4 } else { Self::Route6 }
    }

    /// Returns whether this is a plain route.
    pub fn is_route(self) -> bool {
        self != Self::Vxlan
    }

    /// Returns the length of the header between the Ethernet header and a sealed probe, in bytes.
    pub fn header_len(self) -> usize {
        match self {
            Self::Vxlan => 0,
            Self::Route4 => IPV4_LEN,
            Self::Route6 => IPV6_LEN,
        }
    }

    /// Returns the MAC address to which the data plane sends probes for a peer. It selects the bridge's port.
    pub fn probe_mac(self, peer: &PeerName) -> Mac {
        node_mac(if self.is_route() { ROUTE_PROBE_PREFIX } else { DATA_PLANE_PREFIX }, peer)
    }
}

/// Returns the address to which probes go that the kernel carries to a node. No interface has it, so the node's bridge
/// passes them to the data plane.
pub fn data_plane_mac(node: &PeerName) -> Mac {
    node_mac(DATA_PLANE_PREFIX, node)
}

fn node_mac([p0, p1]: [u8; 2], node: &PeerName) -> Mac {
    let [a, b, c, d, ..] = *node.as_bytes();
    Mac::new([p0, p1, a, b, c, d])
}

/// Returns the port for VXLAN of a node with this port for everything else. Weave Net used the same two ports.
pub fn vxlan_port(port: u16) -> Option<u16> {
    port.checked_add(1)
}
