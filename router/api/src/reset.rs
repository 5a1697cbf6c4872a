//! Giving a node a new identity.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::nodes::NamedNode;

/// The advice for a host whose new identity cannot join its mesh again without a token.
pub const LEFT_MESH: &str = "this host has left the mesh: to join again, run `weft token new --secret-file FILE` on a member, and paste its output here";

/// The time that the daemon takes to give its ranges to other nodes before it reports what it waits
/// for. This is longer than the 30 s for which a released address is not reused, because until then
/// its range cannot be given away.
pub const RESET_TIMEOUT: Duration = Duration::from_secs(60);

/// A request to the node to leave the ring and start over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResetRequest {
    /// Disconnects the attached Pods, and abandons ranges that no other node accepts.
    #[serde(default)]
    pub force: bool,
}

/// The node's old and new identity. The daemon restarts after this reply, unless it needs a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResetReply {
    /// The node's previous name.
    pub former: NamedNode,
    /// The node's new full name.
    pub peer: String,
    /// The number of addresses that the previous identity still owns. They are frozen until another
    /// node removes that identity from the ring.
    pub left_behind: u64,
    /// The Pods that were disconnected, as text for people.
    pub cut_off: Vec<String>,
    /// Whether the new identity can join only with a token. Then the daemon ends.
    #[serde(default)]
    pub needs_token: bool,
    /// The policies, exits, routes and rights that are kept or lost, as lines for people.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}
