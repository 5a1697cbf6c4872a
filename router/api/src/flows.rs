//! The recorded connections of Pods.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// A request for the flows of the mesh.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowsQuery {
    /// The length of the period up to now, in seconds. Without it, the whole record counts.
    pub since_s: Option<u32>,
}

/// Flows, as `weft flows --json` prints them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlowList {
    /// The flows, sorted by their ends.
    pub flows: Vec<Flow>,
    /// The running workloads, also those without flows.
    pub workloads: Vec<RunningWorkload>,
    /// The extent of the record.
    #[serde(flatten)]
    pub coverage: Coverage,
}

/// A workload that has Pods now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningWorkload {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// The number of its Pods.
    pub pods: usize,
    /// Their names.
    pub names: BTreeSet<String>,
    /// Their addresses.
    pub addresses: Vec<IpAddr>,
}

/// The extent of a record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// The length of the period up to now that it covers, in seconds.
    pub covers_s: u32,
    /// The nodes that did not answer.
    pub silent_nodes: Vec<String>,
    /// A sentence for each part that is missing, including those nodes. Empty if the record is complete.
    pub gaps: Vec<String>,
}

/// All connections with the same ends, port and outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    /// The end that opened them.
    pub from: End,
    /// The other end. For a Service or a published port, this is the Pod behind it.
    pub to: End,
    /// The protocol and the port at that end.
    #[serde(flatten)]
    pub port: Port,
    /// The outcome.
    pub outcome: Outcome,
    /// The rule that denied them, or in a dry run would do so.
    pub rule: Option<String>,
    /// The number of those that began in the period; 1 if all are older.
    pub connections: u64,
    /// The seconds since the last one began, or was seen to be open.
    pub age_s: u32,
}

/// An end of a flow.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct End {
    /// Its kind.
    pub kind: EndKind,
    /// The namespace of a workload.
    pub namespace: Option<String>,
    /// The name of the workload or node, the prefix of the network, the address, or `Internet`.
    pub name: String,
    /// The addresses of anything but a workload. Usually, this is a single one.
    pub addresses: Option<IpNet>,
}

/// The kind of an [`End`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EndKind {
    /// The Pods of a workload or of a Compose service, or a single Pod.
    Workload,
    /// The host of a node.
    Node,
    /// A machine in a network that a gateway announces.
    Network,
    /// Any other address.
    #[serde(other)]
    Address,
}

/// The outcome of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// A reply came back.
    Answered,
    /// A policy, or the isolation of a network, dropped it.
    Denied,
    /// No reply came back, or the port was closed.
    #[serde(other)]
    Unanswered,
}

/// A protocol with its destination port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Port {
    /// The protocol.
    pub protocol: Protocol,
    /// The port, if the protocol has ports.
    pub port: Option<u16>,
}

/// The protocol of a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
    /// ICMP of either family.
    Icmp,
    /// Any other protocol.
    #[serde(other)]
    Other,
}

/// A request for policies that allow what was seen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuggestQuery {
    /// The namespace.
    pub namespace: String,
    /// As in [`FlowsQuery`].
    pub since_s: Option<u32>,
}

/// Policies that allow what was seen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suggestion {
    /// The NetworkPolicies.
    pub yaml: String,
    /// A sentence for each way in which they allow more or less than was seen.
    pub notes: Vec<String>,
    /// The extent of the record.
    #[serde(flatten)]
    pub coverage: Coverage,
}

/// Returns a prefix for people, without the length if it is a single address.
pub fn addresses_text(addresses: IpNet) -> String {
    match addresses.prefix_len() {
        0 => "Internet".to_owned(),
        length if length == addresses.max_prefix_len() => addresses.addr().to_string(),
        _ => addresses.to_string(),
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, addresses) =
            (&self.name, self.addresses.map(addresses_text).unwrap_or_default());
        match self.kind {
            EndKind::Workload => {
                write!(f, "{}/{name}", self.namespace.as_deref().unwrap_or_default())
            }
            EndKind::Node => write!(f, "node {name} ({addresses})"),
            EndKind::Network => write!(f, "network {name} ({addresses})"),
            EndKind::Address => f.write_str(name),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

impl fmt::Display for Port {
    /// Writes `80/tcp`, or `icmp`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.port.iter().try_for_each(|number| write!(f, "{number}/"))?;
        f.write_str(&format!("{:?}", self.protocol).to_lowercase())
    }
}
