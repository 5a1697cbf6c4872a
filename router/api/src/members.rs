//! Membership: who may join, and the statements of the mesh's authority.

use serde::{Deserialize, Serialize};

use crate::peers::{MergeRequest, RemoveRequest};

/// The data that an operator's command needs to sign statements.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The full name of this node.
    pub name: String,
    /// The UDP port of this node.
    pub port: u16,
    /// The public keys of the authorities that this node accepts, in hex.
    pub authorities: Vec<String>,
    /// Whether this node knows the secret of the mesh. Then every node can admit others.
    pub knows_secret: bool,
    /// The file with the secret, if this node read it from one.
    pub secret_file: Option<String>,
    /// The number for the next statement.
    pub next_statement: u64,
    /// All members, this node included.
    pub members: Vec<Member>,
    /// The full names of nodes that once owned addresses, and are no members any more. A new authority must revoke them.
    #[serde(default)]
    pub former: Vec<String>,
    /// Whether the mesh has an address ring.
    #[serde(default)]
    pub has_ring: bool,
    /// The order that confirms this ring, in hex, if no operator has given it yet.
    #[serde(default)]
    pub confirmation: Option<String>,
    /// Whether the nodes read the secret from Kubernetes.
    #[serde(default)]
    pub on_kubernetes: bool,
    /// The signed orders about the address ring, in hex. A new authority must sign them again.
    #[serde(default)]
    pub orders: Vec<String>,
}

/// Requests orders about the address ring, which an operator then signs: a removal of nodes, or a merge.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrdersRequest {
    /// The nodes to remove.
    #[serde(default)]
    pub remove: Option<RemoveRequest>,
    /// The merge.
    #[serde(default)]
    pub merge: Option<MergeRequest>,
}

/// Orders that the authority of the mesh has not signed yet, in hex.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrdersReply {
    /// The encoded orders.
    pub orders: Vec<String>,
}

/// A member of the mesh.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The full name.
    pub peer: String,
    /// The nickname.
    pub nickname: String,
    /// Whether the node may write policies.
    pub policies: bool,
    /// Whether the node has left the address ring or was removed from it.
    #[serde(default)]
    pub gone: bool,
}

/// Lets this node admit a new one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitRequest {
    /// The signed permit, in hex.
    pub permit: String,
}

/// Publishes statements of the authority, in this order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatementsRequest {
    /// The signed statements, in hex.
    pub statements: Vec<String>,
}

/// The result of a call that returns nothing else.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accepted {}

/// A statement of the authority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    /// The time at which an operator signed it, in seconds since the Unix epoch.
    pub time: u64,
    /// The operator, as `user@host`.
    pub by: String,
    /// The first bytes of the authority's public key, in hex.
    pub authority: String,
    /// The kind of statement: `revoke`, `remove`, `merge`, `confirm`, `admit`, `succeed`, or `unknown` for one of a
    /// newer release.
    pub action: String,
    /// The full name of the node, or the public key of the new authority.
    pub subject: String,
    /// The nickname of the node, if it is known.
    pub nickname: String,
}
