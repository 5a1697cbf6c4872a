//! The paths of packets between two nodes, and their sizes.
//!
//! The engine selects paths and the data plane sends on them, so both need these types. The crate is pure.

mod groups;
mod kernel;
mod relay;
mod size;

use std::net::SocketAddr;
use std::sync::Arc;

pub use groups::{GroupReports, PeerGroups};
pub use kernel::{KernelPath, data_plane_mac, vxlan_port};
pub use relay::{MAX_RELAYS, RelayRoute, ShortId};
pub use size::{
    ETHERNET_LEN, FRAME_OVERHEAD, IPV4_LEN, IPV6_LEN, MIN_POD_MTU, SEAL_OVERHEAD, SURE_DATAGRAM,
    datagram_len, pod_mtu, pod_mtu_within, relay_header_len, relayed_within,
};

/// The path of sealed packets to a peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Path {
    /// Directly, at this address.
    Direct(SocketAddr),
    /// Through relays. Each packet is also sealed for the next relay.
    Relay(Arc<RelayRoute>),
    /// Inside the control connection to the peer.
    Tunnel,
    /// In frames that the kernel carries from bridge to bridge. The packets of Pods take this path without the data
    /// plane, so only probes are sealed for it.
    Kernel(KernelPath),
}

/// The path on which a probe from a peer arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Arrival {
    /// Directly, from this address.
    Direct(SocketAddr),
    /// Through relays.
    Relay,
    /// Inside the control connection.
    Tunnel,
    /// On a kernel path.
    Kernel(KernelPath),
}

impl From<&Path> for Arrival {
    fn from(path: &Path) -> Self {
        match path {
            Path::Direct(address) => {
                Self::Direct(SocketAddr::new(address.ip().to_canonical(), address.port()))
            }
            Path::Relay(_) => Self::Relay,
            Path::Tunnel => Self::Tunnel,
            Path::Kernel(path) => Self::Kernel(*path),
        }
    }
}

/// The purpose of a probe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProbeKind {
    /// Finds out whether the path works.
    Normal,
    /// Like `Normal`, and tells the peer that replies are missing here.
    Urgent,
    /// Finds out whether the path carries datagrams of this length, in bytes of UDP payload.
    Mtu(usize),
}

/// The transport for data packets that the operator has chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// Weft's own UDP packets, or QUIC datagrams while only QUIC works.
    Auto,
    /// Weft's own packets on the same UDP port as QUIC.
    Udp,
    /// QUIC datagrams inside the control connection, for networks that block everything else.
    Quic,
}
