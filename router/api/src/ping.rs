//! Measuring the round trip to a node (`weft ping`).

use serde::{Deserialize, Serialize};

use crate::nodes::{NamedNode, NodeHealth};
use crate::status::Connection;

/// A request to measure the round trip to a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PingRequest {
    /// The node: its full name, short form, or unique nickname. A Pod as `NAMESPACE/NAME`, or an IP
    /// address, stands for its node.
    pub target: String,
}

/// The result of one measurement. The daemon returns it when the reply to its probe
/// arrives, or after a second.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PingReply {
    /// The node.
    pub node: NamedNode,
    /// Whether it is this node, so that there is no path to measure.
    pub local: bool,
    /// The Pod that the target names.
    pub pod: Option<PingedPod>,
    /// The connection to the node as in `weft status connections`, with its path and the reason if
    /// this is not the direct one; or the last attempt to connect.
    pub connection: Option<Connection>,
    /// The relay on the path.
    pub via: Option<NamedNode>,
    /// The round-trip time of the control connection in microseconds, averaged by QUIC.
    pub control_us: Option<u64>,
    /// The round-trip time of a probe on the path that carries packets, in microseconds; absent if
    /// there was no reply.
    pub tunnel_us: Option<u64>,
    /// Whether this host has an address in the mesh, so that it can reach Pods itself.
    pub exposed: bool,
    /// The health that the node has reported, if any.
    #[serde(default)]
    pub health: Option<NodeHealth>,
}

/// A Pod that a ping names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PingedPod {
    /// `NAMESPACE/NAME`; empty if unknown.
    pub name: String,
    /// Its address.
    pub address: std::net::IpAddr,
    /// The announced network with that address, if it is outside the mesh.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<ipnet::IpNet>,
}
