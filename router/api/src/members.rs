//! Membership: who may join, and the statements of the mesh's authority.

use serde::{Deserialize, Serialize};

use crate::nodes::NamedNode;
use crate::peers::{MergeRequest, RemoveRequest};
use crate::policy::ObjectName;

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
    /// Whether only operators know the secret.
    #[serde(default)]
    pub locked: bool,
    /// The full names of the nodes whose membership was revoked.
    #[serde(default)]
    pub revoked: Vec<String>,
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
    pub confirmation: Option<String>,
    /// Whether the nodes read the secret from Kubernetes.
    #[serde(default)]
    pub on_kubernetes: bool,
    /// The signed orders about the address ring, in hex. A new authority must sign them again.
    #[serde(default)]
    pub orders: Vec<String>,
    /// The other members that could redeem a reusable token, the best ones first.
    #[serde(default)]
    pub sponsors: Vec<Sponsor>,
    /// The reusable tokens, also expired and cancelled ones.
    #[serde(default)]
    pub tokens: Vec<Token>,
}

/// A member that could redeem a reusable token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sponsor {
    /// The full name.
    pub peer: String,
    /// The addresses and URLs at which others reach it.
    pub addresses: Vec<String>,
    /// Whether it is chosen by default: it is lasting and unmetered, accepts dials, and has not joined with such a token itself.
    pub suitable: bool,
}

/// Requests orders about the address ring, which an operator then signs: a removal of nodes, or a merge.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrdersRequest {
    /// The nodes to remove.
    pub remove: Option<RemoveRequest>,
    /// The merge.
    pub merge: Option<MergeRequest>,
    /// A change of the membership, for which the reply has a plan.
    pub change: Option<MembershipChange>,
}

/// A change of the membership that an operator is about to sign.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MembershipChange {
    /// The full names of the nodes that lose their membership.
    pub revoked: Vec<String>,
    /// The full names of the members that lose the right to write policies.
    pub demoted: Vec<String>,
    /// The IDs of the reusable tokens to cancel.
    pub cancelled: Vec<String>,
    /// Whether a new secret replaces the present one.
    pub succession: bool,
}

/// The statements that go with a [`MembershipChange`], and their effects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// Whether the mesh can use the statements, and certificates with limits. Otherwise there are no statements.
    pub supported: bool,
    /// The members whose release keeps it from that.
    pub held_back_by: Vec<NamedNode>,
    /// The statements that keep policies in force and end the power of revoked sponsors, unsigned and in hex.
    pub statements: Vec<String>,
    /// The changes of policies and namespaces that the affected nodes made, and that are still in force.
    pub objects: Vec<KeptObject>,
    /// The members that a revoked node admitted, and that stay.
    pub staying: Vec<NamedNode>,
    /// The members that a revoked node admitted with a token that it used several times. They lose their membership.
    pub void: Vec<NamedNode>,
}

/// The last change of a policy or namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptObject {
    /// The object.
    #[serde(flatten)]
    pub id: ObjectName,
    /// The time of the change, in milliseconds since the Unix epoch by the writer's clock.
    pub written_ms: u64,
    /// Whether the change deleted it.
    pub deleted: bool,
}

/// Orders that the authority of the mesh has not signed yet, in hex.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrdersReply {
    /// The encoded orders.
    pub orders: Vec<String>,
    /// The plan for the change in the request.
    pub plan: Option<Plan>,
}

/// A member of the mesh.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The namespaces of its Pods; null allows all.
    pub namespaces: Option<Vec<String>>,
    /// Whether it may send packets from addresses outside the mesh.
    #[serde(default = "unlimited")]
    pub outside_sources: bool,
    /// The prefixes within which it may announce networks in a locked mesh.
    #[serde(default)]
    pub networks: Vec<ipnet::IpNet>,
    /// Whether its certificate prescribes the nickname.
    #[serde(default)]
    pub fixed_nickname: bool,
    /// The full name of the member that redeemed its join token, if it joined with one.
    pub sponsor: Option<String>,
    /// The ID of that token.
    pub token: Option<String>,
}

fn unlimited() -> bool {
    true
}

/// Lets this node admit a new one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitRequest {
    /// The signed permit, in hex.
    pub permit: String,
}

/// A join token. It contains nothing with which a host could join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The public part of its one-time key, in hex.
    pub id: String,
    /// The end of its validity, in seconds since the Unix epoch.
    pub expires: u64,
    /// The full name of the node that has joined with it.
    pub used_by: Option<String>,
    /// The nickname that it prescribes.
    pub nickname: Option<String>,
    /// Whether the new node may write policies.
    pub policies: bool,
    /// The namespaces of the new node's Pods; null allows all.
    pub namespaces: Option<Vec<String>>,
    /// Whether the new node may send packets from addresses outside the mesh.
    pub outside_sources: bool,
    /// The prefixes within which the new node may announce networks in a locked mesh.
    pub networks: Vec<ipnet::IpNet>,
    /// Set if it admits several nodes.
    pub reusable: Option<Reuse>,
}

/// The state of a reusable token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reuse {
    /// The number of its members that were not removed.
    pub nodes: usize,
    /// The number of these at which it admits no further one.
    pub max_nodes: u32,
    /// The full names of the members that redeem it.
    pub sponsors: Vec<String>,
    /// Whether it was cancelled.
    pub cancelled: bool,
}

/// Cancels unused tokens: all of them, or none if one is unknown or used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelTokensRequest {
    /// The IDs, or at least the first ten digits of each.
    pub ids: Vec<String>,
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

/// A statement of the authority, or a join by token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    /// The time at which an operator signed it, in seconds since the Unix epoch.
    pub time: u64,
    /// The operator, as `user@host`. For a join, the sponsor.
    pub by: String,
    /// The first bytes of the authority's public key, in hex.
    pub authority: String,
    /// The kind of statement: `revoke`, `remove`, `merge`, `confirm`, `admit`, `succeed`, `join`, `close-sponsor`,
    /// `token`, `close-token`, `require-proof`, `apply`, `delete`, or `unknown` for one of a newer release.
    pub action: String,
    /// The full name of the node, or the public key of the new authority.
    pub subject: String,
    /// The nickname of the node, if it is known.
    pub nickname: String,
    /// The rights of an admitted node, or the object that was applied or deleted; for people.
    #[serde(default)]
    pub detail: String,
}
