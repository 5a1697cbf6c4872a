//! The state of a node for `weft wait`, and the output of that command.

use serde::{Deserialize, Serialize};

use crate::nodes::NamedNode;

/// The records that a node has, and whether they are in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// A hash of the records and of the reachable nodes. It is equal on nodes that agree.
    pub digest: String,
    /// The work that the node has not finished; null if all these records are in force.
    pub pending: Option<String>,
}

/// The output of `weft wait --json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agreement {
    /// The nodes that agree, including the one that ran the command.
    pub agreed: Vec<NamedNode>,
    /// The reachable nodes that did not agree in time.
    pub pending: Vec<PendingNode>,
    /// The members that cannot be reached. They follow when they return.
    pub unreachable: Vec<NamedNode>,
    /// The reachable nodes that are not ready or have problems, whether or not they agree.
    #[serde(default)]
    pub unhealthy: Vec<NamedNode>,
}

/// A node that does not agree yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingNode {
    /// The node.
    #[serde(flatten)]
    pub node: NamedNode,
    /// The reason, for people.
    pub detail: String,
}
