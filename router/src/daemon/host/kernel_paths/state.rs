//! The orders to the task that configures kernel paths, and its reports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use weft_crypto::PeerName;
use weft_dataplane::Mac;
use weft_gossip::ipam::Route;

/// The settings of the kernel paths.
#[derive(Debug, Clone)]
pub(in crate::daemon) struct KernelSettings {
    /// The name of this node.
    pub(in crate::daemon) name: PeerName,
    /// The address ranges of the mesh.
    pub(in crate::daemon) ranges: Vec<IpNet>,
    /// The networks on which packets need no encryption.
    pub(in crate::daemon) trusted: Vec<IpNet>,
    /// This node's port for VXLAN.
    pub(in crate::daemon) port: u16,
    /// The MTU of the Pods' network.
    pub(in crate::daemon) mtu: u32,
    /// Whether network cards may compute the checksums of the packets inside VXLAN.
    pub(in crate::daemon) offload: bool,
    /// Whether plain routes are tried.
    pub(in crate::daemon) plain_routes: bool,
}

/// The use of one kind of path to a peer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::daemon) struct PathUse {
    /// Whether the peer has replied on it.
    pub(in crate::daemon) is_confirmed: bool,
    /// Whether it is the path for the packets of Pods.
    pub(in crate::daemon) carries_pods: bool,
    /// The MAC addresses whose frames take it: that for probes, and those of the peer's Pods.
    pub(in crate::daemon) macs: BTreeSet<Mac>,
}

/// A connected peer in a trusted network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::daemon) struct TrustedPeer {
    /// Its address, and its port for VXLAN.
    pub(in crate::daemon) address: (IpAddr, u16),
    pub(in crate::daemon) vxlan: PathUse,
    pub(in crate::daemon) route: PathUse,
}

/// The desired use of kernel paths.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::daemon) struct KernelState {
    /// The peers from which packets are accepted.
    pub(in crate::daemon) peers: BTreeMap<PeerName, TrustedPeer>,
    /// The owners of the mesh's addresses.
    pub(in crate::daemon) routes: Vec<Route>,
    /// The addresses of this node that routing daemons may announce.
    pub(in crate::daemon) announced: BTreeSet<IpNet>,
}

/// The warnings about kinds of path that cannot be used.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::daemon) struct KernelFailures {
    pub(in crate::daemon) vxlan: Option<String>,
    pub(in crate::daemon) routes: Option<String>,
}

impl KernelFailures {
    /// Returns all warnings.
    pub(in crate::daemon) fn iter(&self) -> impl Iterator<Item = &String> {
        self.vxlan.iter().chain(&self.routes)
    }
}

/// A report of the task.
#[derive(Debug)]
pub(in crate::daemon) enum KernelEvent {
    /// The result of a change.
    Failures(KernelFailures),
    /// The kernel has recently sent packets to the Pods of these peers.
    Used(Vec<PeerName>),
}
