//! The output of `weft status --json` and of its tables.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::nodes::NamedNode;
use crate::problem::Problem;
use crate::states::{Carrier, PathKind, words};
use crate::upgrade::Upgrade;

/// `weft status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The daemon's version.
    pub version: String,
    /// Whether the daemon can serve Pods: it has a ring, a bridge and a data plane.
    pub ready: bool,
    /// The reason why it is not ready; absent before 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why_not_ready: Option<String>,
    /// The mesh, as this node sees it.
    pub router: Router,
    /// IP address management.
    pub ipam: Ipam,
    /// NetworkPolicy.
    pub policy: Policy,
    /// The networks outside the mesh, and the exits; absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub networks: Option<crate::networks::Summary>,
    /// The connection to the Kubernetes API; absent if this node does not use one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<Kubernetes>,
    /// The versions and features of the mesh; absent before 0.2.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Upgrade>,
    /// Problems that need the operator's attention, one line each.
    pub warnings: Vec<String>,
    /// The same problems with their codes; empty up to 0.2.0.
    #[serde(default)]
    pub problems: Vec<Problem>,
    /// Recent drops that the operator may have intended. They do not count as problems; empty up to 0.4.0.
    #[serde(default)]
    pub notes: Vec<Problem>,
}

/// The mesh, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Router {
    /// The node's full name: 64 hexadecimal digits.
    pub name: String,
    /// The nickname.
    pub nickname: String,
    /// The UDP port.
    pub port: u16,
    /// The URLs at which the node accepts connections over TCP.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub listeners: Vec<String>,
    /// Whether the operator has named that URL, with `tcp-announce`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_listener_named: bool,
    /// The addresses at which others probably reach the node, although its interfaces may lack them: those of the setting
    /// `announce`, and the one at which most nodes see it beyond a NAT.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outside_addresses: Vec<String>,
    /// Whether only operators know the secret of the mesh.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub locked: bool,
    /// Whether the daemon also dials the peers of its peers.
    pub discovery: bool,
    /// The addresses that the daemon dials, sorted.
    pub targets: Vec<String>,
    /// The number of known nodes, including this one.
    pub peers: usize,
    /// The number of this node's connections in each state.
    pub connections: ConnectionCounts,
    /// The number of established connections that all known nodes report. Each connection counts
    /// twice, once for each end.
    #[serde(default)]
    pub mesh_established: usize,
    /// The cipher suite of the data plane.
    #[serde(default)]
    pub cipher: String,
    /// The MTU of the overlay, in bytes of the IP packet.
    #[serde(default)]
    pub mtu: u32,
    /// The kernel's offloads for the data plane. Absent ones have a minus sign: `tap +csum +tso
    /// +uso, udp +gso -gro`.
    #[serde(default)]
    pub offload: String,
    /// The addresses at which other nodes see this one. Behind a NAT these are the NAT's.
    #[serde(default)]
    pub observed_addresses: Vec<ObservedAddress>,
    /// The scheduling of the data plane's threads: `real-time`, `ordinary`, or `ordinary: `
    /// followed by what is missing for real-time scheduling.
    #[serde(default)]
    pub scheduling: String,
    /// The number of data-plane threads, each for both directions; 0 if the daemon does not report it.
    #[serde(default)]
    pub workers: usize,
    /// The way to other networks.
    pub uplink: Option<Uplink>,
}

/// The way from this node to other networks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uplink {
    /// The interfaces that carry the packets to peers behind a router.
    pub interfaces: Vec<String>,
    /// Whether the node saves bytes, because they cost money there.
    pub metered: bool,
    /// The bytes that Weft has sent and received for itself, on any interface, since midnight (UTC) or its start.
    pub own_bytes_today: u64,
}

/// An address at which other nodes see this one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedAddress {
    /// `address:port`.
    pub address: String,
    /// The number of nodes that see this address.
    pub peers: usize,
}

/// The number of connections in each state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionCounts {
    /// The control connection and the data path work.
    pub established: usize,
    /// The control connection works, but the data path is not confirmed.
    pub pending: usize,
    /// Another attempt is in progress.
    pub retrying: usize,
    /// The last attempt failed, and the next one is scheduled.
    pub failed: usize,
    /// The first attempt is in progress.
    pub connecting: usize,
}

/// IP address management.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ipam {
    /// `ready`, or the reason that no addresses can be assigned yet.
    pub state: String,
    /// The configured ranges.
    pub ranges: Vec<String>,
    /// The number of addresses that this node owns.
    pub owned: u64,
    /// The number of addresses in use on this node.
    pub active: u64,
    /// The nodes that were removed from the ring or are being removed, sorted by name.
    #[serde(default)]
    pub removals: Vec<Removal>,
}

impl Ipam {
    /// Returns the reason that no addresses can be assigned yet, if there is one.
    pub fn why_not_ready(&self) -> Option<&str> {
        Some(self.state.as_str()).filter(|state| *state != "ready")
    }
}

/// A node that was removed from the ring or is being removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// The removed node.
    #[serde(flatten)]
    pub node: NamedNode,
    /// The node on which an operator requested the removal.
    pub by: NamedNode,
    /// The time of the request, in seconds since the Unix epoch by that node's clock.
    pub at: u64,
    /// Whether the node was removed only because another removal with `--force` waited for it.
    pub forced: bool,
    /// Whether other nodes own the removed node's ranges now. Until then the ranges are frozen.
    pub complete: bool,
    /// The nodes whose acknowledgements are missing.
    pub waits_for: Vec<NamedNode>,
}

/// NetworkPolicy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The number of known policies.
    pub policies: usize,
    /// The number of this node's Pods that a policy isolates.
    pub isolated_pods: usize,
    /// Whether policies are enforced on this node.
    pub enforcing: bool,
    /// The packets of Pods that the host's own firewall drops, one text for each reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped_by_host: Vec<String>,
    /// The networks outside the mesh that may open connections to Pods through this host.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exposed_to: Vec<ipnet::IpNet>,
}

/// The connection to the Kubernetes API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kubernetes {
    /// Whether new Pods get a network, even if the node is not ready because it has lost the API server or its peers.
    #[serde(default)]
    pub serves_pods: bool,
    /// The name of this node's Node object.
    pub node: String,
    /// The state of the connection.
    pub state: KubernetesState,
    /// The time since which it has been in this state: `2026-08-06 18:55:38 UTC`.
    pub since: String,
    /// The reason for a state other than `watching`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// The state of the connection to the Kubernetes API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KubernetesState {
    /// All watches are working.
    Watching,
    /// No API server answers, or none has answered yet.
    Away,
    /// The API server answers, but with errors.
    Failing,
    /// A value of a newer daemon.
    #[serde(other)]
    Unknown,
}

words! {
    /// The side that dialled.
    Direction {
        /// This node dialled.
        Out = "out",
        /// The peer dialled.
        In = "in",
    }
}

words! {
    /// The state of a connection.
    ConnectionState {
        /// Both the control connection and the data path work.
        Established = "established",
        /// The control connection works, but the data path is not confirmed.
        Pending = "pending",
        /// Another attempt is in progress.
        Retrying = "retrying",
        /// The last attempt failed, and the next one is scheduled.
        Failed = "failed",
        /// The first attempt is in progress.
        Connecting = "connecting",
    }
}

/// A line of `weft status connections`. Unknown values are absent; for example, an attempt that
/// never succeeded has no peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    /// The side that dialled.
    pub direction: Direction,
    /// `address:port` of the other side, or the target as it was given while it is not resolved.
    pub address: String,
    /// The state.
    pub state: ConnectionState,
    /// The peer's full name.
    pub peer: Option<String>,
    /// The peer's nickname.
    pub nickname: Option<String>,
    /// The protocol of the path.
    pub transport: Option<Carrier>,
    /// The kind of the path.
    pub path: Option<PathKind>,
    /// The relay's full name.
    pub via: Option<String>,
    /// The cipher suite.
    pub cipher: Option<String>,
    /// The MTU of the overlay over this connection, in bytes.
    pub mtu: Option<u32>,
    /// The kernel's offloads for the data plane, as in [`Router::offload`].
    pub offload: Option<String>,
    /// The round-trip time in microseconds.
    pub rtt_us: Option<u64>,
    /// The percentage of the last 32 probes that were not answered.
    pub loss_percent: Option<u8>,
    /// The last error and the time of the next attempt, or other information.
    pub detail: Option<String>,
    /// The peer's protocol violations by kind, counted since this daemon started.
    #[serde(default)]
    pub faults: BTreeMap<String, u64>,
    /// The remaining seconds for which the peer's gossip is ignored because of protocol violations.
    pub quarantine_s: Option<u64>,
}

/// A line of `weft status topology`, also for this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The full name.
    pub peer: String,
    /// The nickname.
    pub nickname: String,
    /// Whether this node can reach it over the mesh's connections.
    pub reachable: bool,
    /// The version of its daemon.
    pub version: String,
    /// The multicast groups that its Pods joined; null if it receives all of them.
    pub groups: Option<Vec<String>>,
    /// Its connections as it reports them, sorted by peer.
    pub connections: Vec<PeerConnection>,
}

/// A connection as one of its ends reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerConnection {
    /// The other end's full name.
    pub peer: String,
    /// The other end's nickname.
    pub nickname: String,
    /// The other end's address.
    pub address: String,
    /// The end that dialled.
    pub direction: Direction,
    /// Whether the data path is confirmed.
    pub established: bool,
}

/// A line of `weft status targets`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// `host:port`; always includes the port.
    pub target: String,
    /// The state of the connection to this target; `established` if any connection to it works.
    pub state: ConnectionState,
    /// The peer's full name, if it is known.
    pub peer: Option<String>,
}

/// A line of `weft status ipam`: an owner of addresses.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct IpamOwner {
    /// The owner's full name.
    pub peer: String,
    /// Its nickname.
    pub nickname: String,
    /// The number of addresses that it owns.
    pub addresses: u64,
    /// Its share of all addresses, from 0 to 1.
    pub share: f64,
    /// The number of addresses in use, as the owner reports it.
    pub active: u64,
    /// Whether this node can reach it over the mesh's connections.
    pub reachable: bool,
    /// Its removal, if one is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removal: Option<Removal>,
}
