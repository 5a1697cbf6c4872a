//! The choices that decide how packets are forwarded to peers: paths with their sizes, multicast groups, and metered uplinks.
//!
//! The engine makes these choices and the data plane follows them, so both need the types. The crate is pure.

mod avoided;
mod groups;
mod kernel;
mod pair;
mod relay;
mod size;
mod stream;

use std::sync::Arc;

pub use avoided::{Avoid, Avoided};
pub use groups::{GroupReports, PeerGroups};
pub use kernel::{KernelPath, data_plane_mac, vxlan_port};
pub use pair::{Local, Pair};
pub use relay::{MAX_RELAYS, RelayRoute, ShortId};
pub use size::{
    ETHERNET_LEN, FRAME_OVERHEAD, IPV4_LEN, IPV6_LEN, MIN_POD_MTU, SEAL_OVERHEAD, SURE_DATAGRAM,
    datagram_len, pod_mtu, pod_mtu_within, relay_header_len, relayed_within, udp_header_len,
};
pub use stream::{Stream, StreamId, is_quic};

/// The path of sealed packets to a peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Path {
    /// Directly, between these addresses.
    Direct(Pair),
    /// Through relays. Each packet is also sealed for the next relay.
    Relay(Arc<RelayRoute>),
    /// Inside the control connection to the peer.
    Tunnel,
    /// In a TCP connection to the peer.
    Stream(Stream),
    /// In frames that the kernel carries from bridge to bridge. The packets of Pods take this path without the data
    /// plane, so only probes are sealed for it.
    Kernel(KernelPath),
}

impl Path {
    /// Returns the bytes that a sealed packet needs in addition on the first link of this path, from the IP header on.
    pub fn header_len(&self) -> usize {
        match self {
            Self::Direct(pair) => udp_header_len(pair.remote.ip()),
            Self::Relay(route) => IPV4_LEN + 8 + SEAL_OVERHEAD + relay_header_len(route.then.len()),
            Self::Stream(_) => Stream::HEADER_LEN,
            // The headers of QUIC and VXLAN are about as long.
            Self::Tunnel | Self::Kernel(_) => IPV4_LEN + 8 + SEAL_OVERHEAD,
        }
    }

    /// Returns the ends of the path if its packets leave by the node's usual UDP socket, so that they can be sent in batches.
    #[inline]
    pub fn batch_ends(&self) -> Option<&Pair> {
        match self {
            Self::Direct(pair) if pair.local != Local::FreshPort => Some(pair),
            _ => None,
        }
    }

    /// Returns whether the packets pass other nodes.
    #[inline]
    pub fn is_relayed(&self) -> bool {
        matches!(self, Self::Relay(_))
    }
}

/// The path on which a probe from a peer arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Arrival {
    /// Directly, between these addresses.
    Direct(Pair),
    /// Through relays.
    Relay,
    /// Inside the control connection.
    Tunnel,
    /// In a TCP connection.
    Stream(Stream),
    /// On a kernel path.
    Kernel(KernelPath),
}

impl From<&Path> for Arrival {
    fn from(path: &Path) -> Self {
        match path {
            Path::Direct(pair) => Self::Direct(*pair),
            Path::Relay(_) => Self::Relay,
            Path::Tunnel => Self::Tunnel,
            Path::Stream(stream) => Self::Stream(*stream),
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
    /// Like `Normal`, and asks the peer to use this path too, even if its present one works.
    Chosen,
    /// Finds out whether the path carries datagrams of this length, in bytes of UDP payload.
    Mtu(usize),
    /// Finds out whether the path carries two such datagrams that the kernel gets as one message.
    Batch(usize),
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
    /// Streams to listeners, for networks that throttle UDP.
    Tcp,
}

/// The uplinks on which bytes cost money.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Metered {
    /// None.
    #[default]
    Never,
    /// All.
    Always,
    /// The interfaces with these names.
    On(Vec<String>),
}
