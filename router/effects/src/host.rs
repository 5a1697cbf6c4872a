//! The orders for the host's addresses and for the ports of its bridge.

use std::net::IpAddr;

use ipnet::IpNet;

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
}

/// A port to disconnect from the bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DisconnectedPort {
    /// The name of the veth's host end, if Weft created the interface.
    pub ifname: String,
    /// The Pod's MAC address. It identifies ports that another CNI plugin created.
    pub mac: String,
}
