//! The events from the API server, and the updates that are published there.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::problem::Problem;

/// The annotation of a Node that contains the full mesh name of its daemon.
pub const PEER_ANNOTATION: &str = "weft.network/peer";

/// A watched resource. Each has its own watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Resource {
    /// All Nodes.
    Nodes,
    /// All Namespaces.
    Namespaces,
    /// All NetworkPolicies.
    NetworkPolicies,
    /// All ClusterNetworkPolicies. There are none while the cluster lacks their definition.
    ClusterNetworkPolicies,
    /// The Pods on this node.
    Pods,
}

impl Resource {
    /// All watched resources.
    pub const ALL: [Self; 5] = [
        Self::Nodes,
        Self::Namespaces,
        Self::NetworkPolicies,
        Self::ClusterNetworkPolicies,
        Self::Pods,
    ];

    /// Returns the name in the API server's access rules, for example `networkpolicies`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Nodes => "nodes",
            Self::Namespaces => "namespaces",
            Self::NetworkPolicies => "networkpolicies",
            Self::ClusterNetworkPolicies => "clusternetworkpolicies",
            Self::Pods => "pods",
        }
    }
}

/// The identity of an object within its kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectId {
    /// The object's namespace; empty if its kind has none.
    pub namespace: String,
    /// The object's name.
    pub name: String,
}

/// A Namespace, a policy or a Pod, as the API server sent it.
#[derive(Clone, Debug, PartialEq)]
pub struct Object {
    /// The namespace and name.
    pub id: ObjectId,
    /// The object's `metadata.uid`. It distinguishes objects that had the same name one after the
    /// other.
    pub uid: String,
    /// The whole object with `apiVersion` and `kind`. For a Namespace only the metadata.
    pub value: serde_json::Value,
}

/// The fields of a Node that matter to the mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeInfo {
    /// The Node's name.
    pub name: String,
    /// The Node's `metadata.uid`.
    pub uid: String,
    /// The Node's addresses of type `InternalIP`, or if there are none, those of type `ExternalIP`.
    pub addresses: Vec<IpAddr>,
    /// Its addresses of type `ExternalIP`.
    pub external: Vec<IpAddr>,
    /// The full mesh name of the node's daemon, if it has published one ([`StatusUpdate::Node`]).
    pub peer: Option<String>,
    /// Whether its condition `Ready` is true.
    pub is_ready: bool,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
}

impl NodeInfo {
    /// Returns its addresses of both types, each once.
    pub fn all_addresses(&self) -> impl Iterator<Item = &IpAddr> {
        self.addresses.iter().chain(self.external.iter().filter(|it| !self.addresses.contains(it)))
    }
}

/// Returns whether a Node with these labels has all those of a selector.
pub fn selects(selector: &BTreeMap<String, String>, labels: &BTreeMap<String, String>) -> bool {
    selector.iter().all(|(key, value)| labels.get(key) == Some(value))
}

/// The address ranges with which the cluster was configured. A list is empty if the API does not tell.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterRanges {
    /// The ranges that kubeadm was given for Pods.
    pub pods: Vec<IpNet>,
    /// The ranges by which kube-proxy recognises Pods. It replaces all other source addresses.
    pub proxy: Vec<IpNet>,
    /// The ranges of the Services.
    pub services: Vec<IpNet>,
    /// The ports at which the API servers listen.
    pub api_ports: Vec<u16>,
    /// The further ports by which this distribution starts and repairs a node.
    pub boot_ports: Vec<u16>,
    /// Whether the Nodes have parts of a range for Pods that only kube-proxy knows, and it does not answer.
    pub awaits_proxy: bool,
}

/// An event from the API server.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// All existing Nodes. Sent after the first list, after each list that replaces a broken watch,
    /// and whenever a field of [`NodeInfo`] changes.
    Nodes(Vec<NodeInfo>),
    /// All existing objects of a resource, sent after a list. Never sent for [`Resource::Nodes`].
    Listed(Resource, Vec<Object>),
    /// An object was created or changed.
    Applied(Resource, Object),
    /// An object was deleted.
    Deleted(Resource, ObjectId),
    /// The cluster's ranges, at the start and whenever they have changed.
    Ranges(ClusterRanges),
    /// The watch of a resource works, for the first time or again.
    Watching(Resource),
    /// The watch of a resource failed and is being retried. Sent again only if the reason changes.
    Failing {
        /// The resource.
        resource: Resource,
        /// The problem and what to do, as text for the operator.
        why: String,
        /// Whether the API server answered. If it did, waiting alone does not help. This is `false`
        /// for an API server that answers that it is temporarily unavailable (429 or 5xx).
        answered: bool,
    },
    /// A [`StatusUpdate`] could not be published yet; the reason is text for the operator. `None`
    /// means that everything has been published.
    PublishError(Option<String>),
}

/// An update to publish to the API server. Only the latest one of each kind is kept; for
/// [`StatusUpdate::Warning`], of each object and reason. A failed update is retried until it
/// succeeds or is replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StatusUpdate {
    /// The mesh name of this node and whether Pods have a network here. They are published as the
    /// annotation that [`NodeInfo::peer`] is read from, and as the condition `NetworkUnavailable`.
    /// Published again if other software changes them.
    Node {
        /// Whether the node can serve Pods.
        up: bool,
        /// Text for people; if the node cannot serve Pods, the reason.
        message: String,
    },
    /// The name of the daemon's Pod once the daemon has shown that it works, and otherwise an empty text. The next Pod of a
    /// rollout waits for it.
    Proof(String),
    /// The warnings of `weft status`, as the Node's condition `WeftProblem`.
    Problems(Vec<Problem>),
    /// An Event of type `Warning` on an object. It is published once, until its text changes.
    Warning {
        /// The kind of the object.
        resource: Resource,
        /// The object.
        id: ObjectId,
        /// The object's `metadata.uid`, if known.
        uid: Option<String>,
        /// The reason, for programs.
        reason: &'static str,
        /// Text for people.
        message: String,
    },
}
