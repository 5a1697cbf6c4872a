//! The way of a real packet through the kernels of the mesh (`weft trace`). Decision 54 describes the method.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::enforcement::ExplainQuery;
use crate::nodes::NamedNode;
use crate::publish::PortProtocol;

/// A request to the node at which a packet enters the mesh. The client repeats it until the reply is not `null`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceRequest {
    /// A random number that identifies the repetitions.
    pub id: u32,
    /// The connection.
    #[serde(flatten)]
    pub query: ExplainQuery,
}

/// The observations of a packet and of its reply.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journey {
    /// The observations in their order. Only the last one can have another verdict than [`Verdict::Ok`].
    pub observations: Vec<Observation>,
    /// The endpoint that other software on the first node has chosen, if the destination is a Service.
    pub endpoint: Option<SocketAddr>,
    /// The interface outside the mesh by which the packet leaves the first node, if it does.
    pub leaves_by: Option<String>,
    /// Whether the last observation is of a loss on the way to its node, and not in it.
    pub is_lost_between: bool,
    /// The reason why the packet or its reply was not sent, although nothing has failed.
    pub omitted: Option<String>,
}

/// The fate of a packet on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    /// The node.
    pub node: NamedNode,
    /// Whether the packet is the reply.
    pub is_reply: bool,
    /// Whether the packet has passed.
    pub verdict: Verdict,
    /// The details, for people.
    pub reason: String,
    /// The rule that has dropped the packet.
    pub rule: Option<Rule>,
}

/// The result of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The packet passes.
    Ok,
    /// The packet ends here.
    Stopped,
    /// The node did not answer, or cannot verify the step.
    #[serde(other)]
    Unknown,
}

/// A rule of nftables, or the policy of a chain. Rules of `iptables-nft` are among them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// The family of the table.
    pub family: String,
    /// The table.
    pub table: String,
    /// The chain.
    pub chain: String,
    /// The rule's handle; `None` for the policy of the chain.
    pub handle: Option<u64>,
    /// The rule as `nft` lists it, without its counters.
    pub text: Option<String>,
}

impl Rule {
    /// Returns whether it is in one of Weft's tables.
    pub fn is_own(&self) -> bool {
        self.table.starts_with("weft_")
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "table {} {}, chain {}", self.family, self.table, self.chain)?;
        match (self.handle, &self.text) {
            (None, _) => f.write_str(", default policy"),
            (Some(handle), None) => write!(f, ", handle {handle}"),
            (Some(handle), Some(text)) => write!(f, ", handle {handle} [{text}]"),
        }
    }
}

/// The protocol and the ends of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Tuple {
    /// The protocol.
    pub protocol: PortProtocol,
    /// The source.
    pub source: SocketAddr,
    /// The destination.
    pub destination: SocketAddr,
}

impl Tuple {
    /// Returns the tuple of the reply.
    #[must_use]
    pub fn reversed(self) -> Self {
        Self { source: self.destination, destination: self.source, ..self }
    }
}

/// A request of the node that runs a trace to a node on the packet's way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchRequest {
    /// The number by which the packets of the trace are recognised.
    pub token: u32,
    /// A random number that only the leader and this node know. All nodes on the way know the token.
    pub key: u64,
    /// The action.
    pub order: Order,
}

/// An action of a node on the way of a trace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Order {
    /// Watch the packets, and hold each one where it would leave the node.
    Begin {
        /// Their protocol.
        protocol: PortProtocol,
    },
    /// Report whether the host is this machine.
    Identify(Machine),
    /// Report the next [`Leg`].
    Read,
    /// From now on, pass packets like the one that was last held.
    Release,
    /// Send the reply to the packet that has reached its destination here.
    Reply,
    /// Remove all remains of the trace.
    End,
}

/// A machine as its neighbour knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// Its IP address.
    pub address: IpAddr,
    /// Its MAC address, if the IP address alone does not identify it.
    pub mac: Option<[u8; 6]>,
}

/// The reply to a [`WatchRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum WatchReply {
    /// The order was carried out.
    Done,
    /// The order does not apply to this node.
    Declined {
        /// The cause.
        reason: String,
    },
    /// The kernel has seen a packet.
    Seen {
        /// Its way through the kernel.
        leg: Box<Leg>,
        /// The node that gets it next.
        next: Option<String>,
        /// The machine that this node must be, if the packet does not take the mesh.
        machine: Option<Machine>,
    },
    /// The kernel has seen no packet.
    Unseen {
        /// The reasons for which the data plane has dropped packets since the trace began.
        drops: Vec<String>,
    },
}

/// The way of a packet through one kernel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leg {
    /// The interface on which it has arrived; `None` if it is from the host.
    pub entry: Option<String>,
    /// The packet as it has arrived.
    pub first: Tuple,
    /// The packet as it was last seen.
    pub last: Tuple,
    /// Whether other software has translated its destination.
    pub is_for_service: bool,
    /// Its fate.
    pub end: LegEnd,
}

/// The fate of a packet in one kernel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum LegEnd {
    /// It has passed all rules, and the trace has held it.
    Held {
        /// The interface by which it would have left; `None` if it is for the host.
        interface: Option<String>,
    },
    /// It has left for another node.
    Released,
    /// A rule has dropped it.
    Dropped {
        /// The rule.
        rule: Rule,
    },
    /// It has disappeared.
    Lost {
        /// The place, for people.
        place: String,
        /// Whether it cannot have gone on unseen.
        is_certain: bool,
    },
}
