//! The settings of the engine.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::status::NamedNode;
use weft_crypto::PeerName;
use weft_dataplane::Mac;

use crate::config::Tunnel;

/// The settings of an [`super::Engine`]. They do not change while it runs.
#[derive(Debug, Clone)]
pub(in crate::daemon) struct Settings {
    pub(in crate::daemon) name: PeerName,
    pub(in crate::daemon) nickname: String,
    pub(in crate::daemon) port: u16,
    pub(in crate::daemon) ranges: Vec<IpNet>,
    pub(in crate::daemon) bridge: String,
    pub(in crate::daemon) bridge_mac: Mac,
    pub(in crate::daemon) mtu: u32,
    pub(in crate::daemon) discovery: bool,
    pub(in crate::daemon) conn_limit: usize,
    /// The only networks that may reach Pods through this host. If there are none, `weft expose` decides.
    pub(in crate::daemon) expose_to: Vec<IpNet>,
    /// The networks on which packets need no encryption.
    pub(in crate::daemon) trusted_subnets: Vec<IpNet>,
    /// Whether plain routes are tried there.
    pub(in crate::daemon) plain_routes: bool,
    /// The cipher suites for data packets, as text for `weft status`.
    pub(in crate::daemon) cipher: String,
    /// The transport for data packets.
    pub(in crate::daemon) tunnel: Tunnel,
    /// The offloads that the kernel provides to the data plane, as text for `weft status`.
    pub(in crate::daemon) offload: String,
    /// The scheduling of the data plane's threads, as text for `weft status`.
    pub(in crate::daemon) scheduling: String,
    /// The number of data plane threads for each direction.
    pub(in crate::daemon) workers: usize,
    /// The domain of the DNS server for Pods; `None` if there is none.
    pub(in crate::daemon) dns_domain: Option<weft_dns::Domain>,
    pub(in crate::daemon) launch_peers: BTreeSet<String>,
    /// Warnings about the configuration, for `weft status`.
    pub(in crate::daemon) warnings: Vec<String>,
    /// The settings of API mode, in which policies and Pods come from the Kubernetes API; `None` outside of it.
    pub(in crate::daemon) kubernetes: Option<KubernetesSettings>,
}

impl Settings {
    /// Returns this node's full name and nickname.
    pub(super) fn own_name(&self) -> NamedNode {
        let nickname = self.nickname.clone();
        NamedNode { peer: self.name.to_string(), nickname }
    }
}

/// The settings of API mode.
#[derive(Debug, Clone)]
pub(in crate::daemon) struct KubernetesSettings {
    /// The name of this node's Node object.
    pub(in crate::daemon) node: String,
    /// The address of the API server's Service, if the environment contains it.
    pub(in crate::daemon) service: Option<IpAddr>,
}
