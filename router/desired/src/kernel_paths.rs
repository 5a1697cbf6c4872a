//! The desired state of the kernel paths.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use weft_api::diagnosis::Diagnosis;
use weft_crypto::PeerName;
use weft_layout::Mac;

/// The interval between checks of the peers to which Pods send packets. It is a third of the time after which an idle
/// session is closed.
pub const KERNEL_USE_INTERVAL: Duration = Duration::from_secs(20);

/// A range of the address ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnedRange {
    /// The first address.
    pub start: IpAddr,
    /// The last address.
    pub end: IpAddr,
    /// The node that owns it.
    pub owner: PeerName,
}

/// The use of one kind of path to a peer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PathUse {
    /// Whether the peer has replied on it.
    pub is_confirmed: bool,
    /// Whether it is the path for the packets of Pods.
    pub carries_pods: bool,
    /// The destination MAC addresses of the frames that take this path: the one for probes, and those of the peer's
    /// Pods.
    pub macs: BTreeSet<Mac>,
}

/// A connected peer in a trusted network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrustedPeer {
    /// Its address, and its port for VXLAN.
    pub address: (IpAddr, u16),
    /// The use of VXLAN.
    pub vxlan: PathUse,
    /// The use of the plain route.
    pub route: PathUse,
}

/// The desired use of kernel paths.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KernelState {
    /// The peers from which packets are accepted.
    pub peers: BTreeMap<PeerName, TrustedPeer>,
    /// The owners of the mesh's addresses.
    pub routes: Vec<OwnedRange>,
    /// The addresses of this node that routing daemons may announce.
    pub announced: BTreeSet<IpNet>,
}

/// The warnings about kinds of path that cannot be used.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KernelFailures {
    /// The warning about VXLAN.
    pub vxlan: Option<Diagnosis>,
    /// The warning about plain routes.
    pub routes: Option<Diagnosis>,
}

impl KernelFailures {
    /// Returns all warnings.
    pub fn iter(&self) -> impl Iterator<Item = &Diagnosis> {
        self.vxlan.iter().chain(&self.routes)
    }
}
