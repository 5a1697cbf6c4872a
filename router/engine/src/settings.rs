//! The settings of the engine.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use weft_crypto::PeerName;

use weft_api::nodes::NamedNode;
use weft_api::problem::Problem;
use weft_forwarding::{Metered, Transport};
use weft_layout::Mac;

/// The daemon's [`Settings::callers_time`]. A node that misses its target sends to it at least every 4.3 s.
pub const CALLERS_TIME: Duration = Duration::from_secs(5);

/// The settings of an [`super::Engine`]. They do not change while it runs.
#[derive(Debug, Clone)]
pub struct Settings {
    /// This node's name.
    pub name: PeerName,
    /// This node's name for people.
    pub nickname: String,
    /// The UDP port.
    pub port: u16,
    /// The address ranges of the mesh.
    pub ranges: Vec<IpNet>,
    /// The name of the bridge.
    pub bridge: String,
    /// The bridge's MAC address. The host's own addresses use it.
    pub bridge_mac: Mac,
    /// The MTU of this node's Pods.
    pub mtu: u32,
    /// Whether this node dials nodes that are no targets.
    pub discovery: bool,
    /// The maximum number of connections.
    pub conn_limit: usize,
    /// The only networks that may reach Pods through this host. If there are none, `weft expose` decides.
    pub expose_to: Vec<IpNet>,
    /// The networks that all Pods reach through this node, besides those of `weft route add`.
    pub gateway_to: Vec<weft_api::networks::LanRoute>,
    /// The machines whose answers show that this node reaches a network or the Internet.
    pub health_targets: Vec<weft_api::networks::HealthTarget>,
    /// The absence after which other nodes remove this one.
    pub ephemeral: Option<Duration>,
    /// The time after the start for which a node without targets waits to be dialled, before it uses a ring of its own.
    pub callers_time: Option<Duration>,
    /// The networks from which Pods of Kubernetes may take further addresses.
    pub annotated_addresses: Vec<IpNet>,
    /// The networks on which packets need no encryption.
    pub trusted_subnets: Vec<IpNet>,
    /// Whether plain routes are tried there.
    pub plain_routes: bool,
    /// The addresses at which the operator says that others reach this node.
    pub announce: Vec<std::net::SocketAddr>,
    /// The interfaces and networks that paths should not use.
    pub avoid: Vec<weft_forwarding::Avoid>,
    /// The uplinks on which bytes cost money.
    pub metered: Metered,
    /// Whether the networks of containers are isolated unless they say otherwise.
    pub isolate_networks: bool,
    /// Whether datagrams get the DSCP of the packets in them.
    pub copy_dscp: bool,
    /// The cipher suites for data packets, as text for `weft status`.
    pub cipher: String,
    /// The transport for data packets.
    pub tunnel: Transport,
    /// The offloads that the kernel provides to the data plane, as text for `weft status`.
    pub offload: String,
    /// The scheduling of the data plane's threads, as text for `weft status`.
    pub scheduling: String,
    /// The number of data plane threads.
    pub workers: usize,
    /// The domain of the DNS server for Pods; `None` if there is none.
    pub dns_domain: Option<weft_dns::Domain>,
    /// The targets of the command line and of the join token.
    pub launch_peers: BTreeSet<String>,
    /// The place at which this node accepts streams, if it does.
    pub listening: Option<Listening>,
    /// Warnings about the configuration, for `weft status`.
    pub warnings: Vec<Problem>,
    /// The settings of API mode, in which policies and Pods come from the Kubernetes API; `None` outside of it.
    pub kubernetes: Option<KubernetesSettings>,
}

/// This node as a listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Listening {
    /// Others reach it at this port of its own addresses.
    Port(u16),
    /// Others reach it at this URL.
    Url(String),
}

impl Settings {
    /// Returns this node's full name and nickname.
    pub(super) fn own_name(&self) -> NamedNode {
        let nickname = self.nickname.clone();
        NamedNode { peer: self.name.to_string(), nickname }
    }
}

/// The settings of API mode.
#[derive(Debug, Clone, Default)]
pub struct KubernetesSettings {
    /// The name of this node's Node object.
    pub node: String,
    /// The address of the API server's Service, if the environment contains it.
    pub service: Option<IpAddr>,
    /// The daemon's own Pod, if it runs in one.
    pub pod: Option<String>,
    /// The connections to the addresses of other Nodes that take the mesh.
    pub node_traffic: NodeTraffic,
    /// The exits that the cluster's settings declare.
    pub exits: Vec<weft_api::networks::DeclaredExit>,
    /// The ranges of the network from which the cluster moves.
    pub old_ranges: Vec<IpNet>,
}

/// The connections to the addresses of other Nodes that take the mesh.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum NodeTraffic {
    /// Those of Pods, and those of the host to Nodes that it may not reach otherwise.
    #[default]
    Auto,
    /// All.
    All,
    /// None, and other nodes keep theirs to this one out of the mesh too.
    Off,
}
