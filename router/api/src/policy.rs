//! Policies without a Kubernetes API: policies and Namespaces that the nodes share by
//! gossip.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The identifying fields of an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectName {
    /// `NetworkPolicy`, `ClusterNetworkPolicy` or `Namespace`.
    pub kind: String,
    /// The object's namespace; only a NetworkPolicy has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Its name.
    pub name: String,
}

impl ObjectName {
    /// Returns `NAMESPACE/NAME`, or only the name for an object without a namespace.
    pub fn full_name(&self) -> String {
        self.namespace.as_ref().map_or(self.name.clone(), |it| format!("{it}/{}", self.name))
    }
}

/// A request to write objects. If one of them is invalid, none is written.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ApplyRequest {
    /// The objects in Kubernetes' format, including `kind` and `apiVersion`.
    pub objects: Vec<Value>,
    /// Whether the caller has the secret of the mesh. If the node may not write objects, it then replies with statements.
    #[serde(default)]
    pub can_sign: bool,
}

/// A request to delete objects. If one of them does not exist, none is deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRequest {
    /// The objects.
    pub objects: Vec<ObjectName>,
    /// Whether the caller has the secret of the mesh. If the node may not write objects, it then replies with statements.
    #[serde(default)]
    pub can_sign: bool,
}

/// The result of a change to one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// The object is new.
    Created,
    /// The object replaced an older version.
    Configured,
    /// The same object already existed, so nothing was written.
    Unchanged,
    /// The object was deleted.
    Deleted,
    /// A value of a newer daemon.
    #[serde(other)]
    Unknown,
}

/// One object of a [`ChangeReply`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changed {
    /// The object.
    #[serde(flatten)]
    pub object: ObjectName,
    /// The result of the change.
    pub outcome: Outcome,
}

/// The changed objects in the order of the request. The changes are on this node's disk and are
/// being sent to the others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeReply {
    /// The result for each object.
    pub objects: Vec<Changed>,
    /// If there are any, nothing has changed yet: the caller must sign and publish these statements, which are in hex.
    #[serde(default)]
    pub statements: Vec<String>,
    /// Signs of a mistake, such as a policy that selects no Pod.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The effect that an [`ApplyRequest`] would have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preview {
    /// The result for each object.
    pub objects: Vec<Changed>,
    /// As in [`ChangeReply`].
    pub warnings: Vec<String>,
    /// The changes of connections between the present Pods.
    pub connections: Vec<ConnectionChange>,
    /// Whether there are more changes than these.
    pub is_truncated: bool,
    /// The recorded connections that would be denied. Releases up to 0.4.0 record none.
    #[serde(default)]
    pub seen: Option<crate::flows::FlowList>,
}

/// A change for all connections from some Pods to some others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionChange {
    /// The sources.
    pub from: PodSample,
    /// The destinations. Those of a ClusterNetworkPolicy can also be `own node`, `node NAME`, or a network.
    pub to: PodSample,
    /// Whether the traffic would be allowed. At present, the opposite holds.
    pub allowed: bool,
    /// The traffic, for people: `TCP/80, UDP`, or `everything but TCP/80 over IPv6`.
    pub traffic: String,
    /// The policies that would decide so, for people. They are named only where there are ClusterNetworkPolicies.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

/// Pods that no policy can tell apart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodSample {
    /// The first of them, as `NAMESPACE/NAME`.
    pub first: String,
    /// Their number.
    pub count: usize,
}

/// An object as this node has it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StoredObject {
    /// The object.
    #[serde(flatten)]
    pub id: ObjectName,
    /// The time of the last change, in milliseconds since the Unix epoch by the writer's clock.
    pub written_ms: u64,
    /// The full name of the node where it was written.
    pub writer: String,
    /// The writer's nickname; empty if unknown.
    pub nickname: String,
    /// The object in Kubernetes' format. If a faulty node wrote something that is not JSON, this is
    /// a string.
    pub object: Value,
}
