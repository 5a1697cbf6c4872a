//! Changing targets, removing nodes from the address ring, and merging two rings.

use serde::{Deserialize, Serialize};

use crate::nodes::NamedNode;
use crate::status::Removal;

/// A request to add targets, or to replace all of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectRequest {
    /// The peers, each as `host`, `host:port` or `[v6]:port`.
    pub peers: Vec<String>,
    /// Whether these peers replace the current targets.
    #[serde(default)]
    pub replace: bool,
}

/// A request to remove targets. Peer discovery may create connections to the same peers again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForgetRequest {
    /// The targets as they were given to `launch` or `connect`.
    pub peers: Vec<String>,
}

/// The targets after the change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetsReply {
    /// All targets, sorted.
    pub targets: Vec<String>,
}

/// A request to remove nodes from the ring permanently. If one of them cannot be removed, none is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveRequest {
    /// Full names, short forms, or unique nicknames.
    pub peers: Vec<String>,
    /// Also removes the nodes whose acknowledgements the removals wait for, even if they are alive.
    #[serde(default)]
    pub force: bool,
}

/// The state of the removals.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveReply {
    /// The requested removals and, with `force`, the additional ones. All are on disk.
    pub removals: Vec<Removal>,
}

/// A request to merge the ring of another node with this node's ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeRequest {
    /// A node of the other ring: its full name, short form, or unique nickname.
    pub peer: String,
    /// Whether this node's ring moves, even if it is the larger one.
    #[serde(default)]
    pub join: bool,
    /// Whether to return only the effect, without merging.
    #[serde(default)]
    pub dry_run: bool,
}

/// The ring that remains after the merge. The decision is on disk. The nodes of the other ring
/// change over when gossip reaches them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeReply {
    /// The node that the request names.
    pub peer: NamedNode,
    /// Whether this node's ring joins the other one. Otherwise the other ring joins this node's.
    pub moves: bool,
    /// The nodes that change their ring.
    #[serde(default)]
    pub nodes: Vec<NamedNode>,
    /// The Pods that lose their addresses, because Pods in the remaining ring have the same ones.
    #[serde(default)]
    pub pods: Vec<MovedPod>,
    /// The policies, namespaces and exits that both meshes had with different content, as text for people.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<String>,
}

/// A Pod that loses its addresses in a merge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedPod {
    /// The node of the Pod.
    pub node: NamedNode,
    /// The namespace.
    pub namespace: String,
    /// The name.
    pub name: String,
}
