//! The versions and features of the mesh: `upgrade` in the output of `weft status --json`.

use serde::{Deserialize, Serialize};

use crate::nodes::NamedNode;

/// The versions and features of the mesh, as one node sees them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The versions that the nodes run, or ran when they were last reachable.
    pub versions: Vec<VersionCount>,
    /// The highest feature level that a node uses.
    pub feature_level: u16,
    /// The features that this daemon has, by level.
    pub features: Vec<FeatureStatus>,
    /// The oldest release to which this node can be rolled back; null if there is none.
    pub rollback_to: Option<String>,
    /// The reason why a locked mesh does not follow all rules for tokens and revocations, for people; null if it does.
    pub pending: Option<String>,
}

/// The number of nodes with one version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionCount {
    /// The version; empty if it is not known yet.
    pub version: String,
    /// The number of nodes.
    pub nodes: usize,
}

/// A change of formats that needs the support of every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeatureStatus {
    /// The name.
    pub name: String,
    /// The feature level that includes it.
    pub level: u16,
    /// The first release that has it.
    pub release: String,
    /// Whether this node uses it.
    pub in_use: bool,
    /// The nodes that lack it, or whose `--feature-level` is lower.
    pub held_back_by: Vec<NamedNode>,
}
