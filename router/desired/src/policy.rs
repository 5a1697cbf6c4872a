//! The requests to the thread that enforces policies, and its reports.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_api::diagnosis::Diagnosis;
use weft_api::problem::Problem;
use weft_policy::Cluster;
use weft_policy::nft::{Gateway, Port};

use crate::networks::NetworkState;

/// The state that a node enforces.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PolicyState {
    /// The known Pods of all nodes, the namespaces, and the policies. Pods of this node have [`Self::node`] as
    /// their node.
    pub cluster: Cluster,
    /// The name of this node in [`weft_policy::Pod::node`].
    pub node: String,
    /// The ports of this node's Pods at the bridge, by the name of the interface. Other interfaces with the name of
    /// a Pod's port forward nothing.
    pub ports: BTreeMap<String, Port>,
    /// The host's addresses in the mesh, and the networks to which it is exposed.
    pub gateway: Gateway,
    /// The host's role in the traffic with networks outside the mesh.
    pub networks: Arc<NetworkState>,
    /// The source of this state's data about other nodes.
    pub basis: Basis,
}

/// The source of the data about other nodes in a [`PolicyState`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Basis {
    /// The data is from the disk, and current data is expected soon. If an earlier daemon has left its rules, they
    /// stay, and the request gets no result. If a flush has removed them, its latches stay closed.
    Provisional,
    /// The data is from the disk, and may be older than the rules of an earlier daemon. Connections that those rules
    /// allowed are not cut.
    Stored,
    /// The data is from the mesh, and up to date.
    #[default]
    Current,
}

/// An event from the thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PolicyEvent {
    /// A request and all earlier ones were carried out, or failed and will be tried again.
    Done {
        /// The request's token.
        token: u64,
        /// The rules in force, or an error message.
        result: Result<InForce, Diagnosis>,
    },
    /// The current warnings about other software.
    Watched(Warnings),
}

/// Warnings about other software.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Warnings {
    /// The reason why the rules could not be checked or repaired. The thread retries, and the node is not ready.
    pub failure: Option<Diagnosis>,
    /// The kinds of Pod traffic that the host drops.
    pub firewall: Vec<Problem>,
    /// The other warnings: repairs after other software changed Weft's tables, and nearly full connection tracking.
    pub others: Vec<Problem>,
    /// The connections that the policies have allowed and the host has dropped.
    pub notes: Vec<Problem>,
}

/// The rules in force.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct InForce {
    /// The number of Pods of this node that a policy isolates in either direction.
    pub isolated_pods: usize,
}
