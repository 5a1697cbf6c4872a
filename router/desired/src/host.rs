//! The desired state of the host's addresses and of the ports of its bridge, and the reports about the host.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::diagnosis::Diagnosis;
use weft_api::problem::Problem;
use weft_api::publish::PublishedPort;
use weft_crypto::PeerName;
use weft_layout::Mac;

use crate::kernel_paths::KernelFailures;

/// The desired configuration of the host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostState {
    /// The addresses of the bridge in the mesh's ranges. Any other address in these ranges is removed.
    pub addresses: Vec<IpNet>,
    /// Whether other networks may reach Pods through this host. Only then may routing daemons announce it.
    pub is_exposed: bool,
    /// Whether traffic that leaves the mesh is masqueraded.
    pub masquerade: bool,
    /// The addresses of Pods that are not masqueraded, sorted.
    pub exempt: Vec<IpAddr>,
    /// The published ports, each with an address of its Pod. `None` until the first one.
    pub published: Option<Vec<(PublishedPort, IpAddr)>>,
    /// The pairs of addresses of two interfaces of one container, of which the second has published ports.
    pub siblings: Vec<[IpAddr; 2]>,
    /// Whether the host's firewall must let Pods reach other networks, and let other networks reach published ports.
    pub opens_firewall: bool,
    /// Whether the DNS server answers at the host's addresses.
    pub serves_dns: bool,
    /// Whether the host is a node of Kubernetes, whose Services can lead from one of its interfaces to another.
    pub has_services: bool,
}

/// A port to disconnect from the bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DisconnectedPort {
    /// The name of the veth's host end, if Weft created the interface.
    pub ifname: String,
    /// The Pod's MAC address. It identifies ports that another CNI plugin created.
    pub mac: String,
}

/// The ports of the connected Pods whose interface is Weft's veth.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodPorts {
    /// The ports by their names.
    pub ports: BTreeMap<String, PodPort>,
    /// Whether a port that has left the bridge may be connected again. That is allowed only while the policies are in
    /// force.
    pub may_connect: bool,
}

/// The port of a Pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PodPort {
    /// The Pod's MAC address.
    pub mac: Mac,
    /// Whether the bridge may send the Pod's frames back to it, if that is known.
    pub hairpin: Option<bool>,
}

/// A change of a Pod's port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortNews {
    /// The interface exists.
    Present {
        /// Its hairpin mode, if its creator has set it up completely.
        hairpin: Option<bool>,
        /// Its MTU.
        mtu: Option<u32>,
    },
    /// The interface does not exist.
    Missing,
}

/// The problems with the host's interfaces, addresses and sysctls.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostProblems {
    /// The reason why the bridge, the TAP or the host's addresses could not be set up. The node is not ready then.
    pub failure: Option<Diagnosis>,
    /// Recent repairs, and ports of Pods that cannot be repaired.
    pub warnings: Vec<Problem>,
}

/// A report about the host.
#[derive(Debug)]
pub enum HostEvent {
    /// The request with a [`HostState`] and all earlier ones were carried out, or failed and will be tried again.
    Configured {
        /// The request's token.
        token: u64,
        /// An error message if it failed.
        result: Result<(), String>,
    },
    /// A request to disconnect ports was carried out, or failed and will be tried again.
    Disconnected {
        /// The request's token.
        token: u64,
        /// An error message if it failed.
        result: Result<(), String>,
    },
    /// Ports of Pods have appeared or disappeared, each given by its name.
    Ports(Vec<(String, PortNews)>),
    /// The flows to the [watched](crate::networks::NetworkState::watched) networks have changed.
    Flows(BTreeMap<IpNet, crate::evidence::Flows>),
    /// The results of checks that were requested together.
    Checked(Vec<crate::evidence::Checked>),
    /// The current problems.
    Problems(HostProblems),
    /// The warning about a route of the host that overlaps the mesh's ranges. `None` means that the conflict has ended.
    RouteConflict(Option<Diagnosis>),
    /// The result of a change of the kernel paths.
    KernelFailures(KernelFailures),
    /// The kernel has recently sent packets to the Pods of these peers.
    KernelUse(Vec<PeerName>),
}
