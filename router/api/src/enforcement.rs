//! The policies that a node enforces, and the packets that it dropped.

use serde::{Deserialize, Serialize};

use crate::states::PolicyVerdict;

/// A line of `weft status policy`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyStatus {
    /// Its namespace; empty for a ClusterNetworkPolicy.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// The tier of a ClusterNetworkPolicy: `Admin` or `Baseline`.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub tier: Option<String>,
    /// Its priority within that tier.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub priority: Option<u32>,
    /// The directions that it isolates, or has rules for: `ingress`, `egress` or both.
    pub directions: Vec<String>,
    /// The number of this node's Pods that it selects.
    pub local_pods: usize,
    /// The number of Pods in the mesh that it selects, as far as this node knows them.
    pub pods: usize,
    /// The number of packets that opened a connection under one of its rules on this node. Counted
    /// since its rules were last written to the kernel.
    pub allowed_packets: u64,
    /// The number of packets dropped at Pods of this node that it isolates, counted since the same
    /// time. A packet counts for every policy that isolates the Pod.
    pub denied_packets: u64,
}

/// A dropped packet, as `weft policy drops` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DroppedPacket {
    /// The number of the entry, counted from 1 since the daemon started.
    pub sequence: u64,
    /// The time in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The source address; for ARP the sender's.
    pub source: String,
    /// The Pod with the source address, as `namespace/name`.
    pub source_pod: Option<String>,
    /// The destination address, after a Service's translation; for ARP the target's.
    pub destination: String,
    /// The Pod with the destination address, as `namespace/name`.
    pub destination_pod: Option<String>,
    /// `TCP`, `UDP`, `SCTP`, `ICMP`, `ICMPv6`, `ARP`, or a number.
    pub protocol: String,
    /// The destination port, if the protocol has ports.
    pub port: Option<u16>,
    /// The reason for the drop.
    pub reason: String,
}

/// The number of frames and packets that the data plane dropped for one reason since the daemon started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropCount {
    /// The reason, as in the metric `weft_dataplane_drops_total`.
    pub reason: String,
    /// The number of frames and packets.
    pub packets: u64,
    /// The reason in plain words.
    pub meaning: String,
    /// Whether such frames occur in a healthy mesh, because they are not meant for other nodes.
    #[serde(default)]
    pub normal: bool,
}

/// A request for the entries after a known one, for `--follow`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropsQuery {
    /// The number of the last known entry; 0 for none.
    #[serde(default)]
    pub after: u64,
}

/// The connection that `weft policy explain` asks about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExplainQuery {
    /// The source: `namespace/name` of a Pod, or an address.
    pub from: String,
    /// The destination: `namespace/name` of a Pod, or an address.
    pub to: String,
    /// The destination port: `80/tcp`, or a name.
    pub port: String,
}

/// A request for the verdicts on one port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MatrixQuery {
    /// The destination port: `80/tcp`, or a name.
    pub port: String,
}

/// The verdicts for all pairs of Pods on one port, as `weft policy matrix --json` prints them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Matrix {
    /// The port: `TCP/80`.
    pub port: String,
    /// The Pods, as `namespace/name`.
    pub pods: Vec<String>,
    /// A text for each source, with a character for each destination: `.` if the connection is allowed, `I` if it is
    /// denied at ingress, `E` at egress, `X` at both, `?` if the destination has no port of this name.
    pub matrix: Vec<String>,
    /// The policies that decide, if there are ClusterNetworkPolicies.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub decisions: Vec<MatrixDecision>,
}

/// The decision of one end for all connections from some Pods to some others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MatrixDecision {
    /// The sources, as indices of [`Matrix::pods`].
    pub from: Vec<usize>,
    /// The destinations, likewise.
    pub to: Vec<usize>,
    /// `ingress` or `egress`.
    pub direction: String,
    /// The decision.
    #[serde(flatten)]
    pub decision: DirectionVerdict,
}

/// The verdict on a connection, as `weft policy explain --json` prints it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    /// The verdict.
    pub verdict: PolicyVerdict,
    /// The verdict of the policies for the source.
    pub egress: DirectionVerdict,
    /// The verdict of the policies for the destination.
    pub ingress: DirectionVerdict,
    /// The full name of the node that knows better: the destination is its host, which may publish the port.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub ask: Option<String>,
}

/// The verdict of the policies at one end of a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectionVerdict {
    /// The verdict.
    pub verdict: PolicyVerdict,
    /// The reason, as a sentence.
    pub reason: String,
    /// The tier of the ClusterNetworkPolicy whose rule decided: `Admin` or `Baseline`.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub tier: Option<String>,
    /// The policy whose rule decided, as `namespace/name`, or the name of a ClusterNetworkPolicy.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub policy: Option<String>,
    /// The index of that rule in the policy's list, from 0.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub rule: Option<usize>,
    /// The policies that isolate the Pod, if none of their rules allows the connection.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub isolated_by: Vec<String>,
}
