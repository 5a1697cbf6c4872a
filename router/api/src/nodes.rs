//! The output of `weft status nodes --json`.

use serde::{Deserialize, Serialize};

use crate::states::{Carrier, PathKind};

/// A node of the mesh, or an address that this node dials in vain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The full name; null for an address at which no node has answered yet.
    pub peer: Option<String>,
    /// The nickname; empty if unknown.
    pub nickname: String,
    /// The state.
    pub state: NodeState,
    /// The number of seconds since which the node is in this state.
    pub since_s: Option<u64>,
    /// The address that is dialled, if there is no connection.
    pub address: Option<String>,
    /// `direct` or `relay`; null without a connection.
    pub path: Option<PathKind>,
    /// The transport of the connection, or of its first hop; null without a connection.
    pub transport: Option<Carrier>,
    /// The relay's full name.
    pub via: Option<String>,
    /// The round-trip time in microseconds.
    pub rtt_us: Option<u64>,
    /// The percentage of the last 32 probes that were not answered.
    pub loss_percent: Option<u8>,
    /// The number of addresses in use on the node, as it reports them.
    pub active: u64,
    /// The version of its daemon.
    pub version: String,
    /// The reason why there is no connection, or no direct one, and what to do about it.
    pub detail: Option<String>,
    /// Its health; null if it is unreachable, has just started, or has a release before 0.5.0.
    #[serde(default)]
    pub health: Option<NodeHealth>,
}

/// The health of a node, as it reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHealth {
    /// Whether it can serve Pods.
    pub ready: bool,
    /// The codes of its problems, sorted.
    pub problems: Vec<String>,
}

impl NodeHealth {
    /// Returns whether the node is ready, and has no problem.
    pub fn is_good(&self) -> bool {
        self.ready && self.problems.is_empty()
    }
}

/// The state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// This node dials an address, but has never reached a member of the mesh there.
    Failing,
    /// Neither this node nor any node that it can reach is connected to it.
    Unreachable,
    /// This node itself.
    Own,
    /// It can be reached, if necessary through other nodes.
    Reachable,
    /// A value of a newer daemon.
    #[serde(other)]
    Unknown,
}

/// A node's full name and nickname.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedNode {
    /// The full name.
    pub peer: String,
    /// The nickname; empty if unknown.
    pub nickname: String,
}
