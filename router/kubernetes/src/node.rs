//! Reading Node objects.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::Value;

use crate::{NodeInfo, Object, PEER_ANNOTATION};

/// The condition of a Node that tells the scheduler whether Pods have a network there.
pub(crate) const CONDITION: &str = "NetworkUnavailable";

/// The daemon's annotation and condition in this node's Node object. They are compared with the
/// published values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OwnNode {
    pub(crate) peer: Option<String>,
    pub(crate) condition: Option<Condition>,
}

/// The fields of a condition that the daemon sets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Condition {
    pub(crate) status: String,
    pub(crate) reason: String,
    pub(crate) message: String,
}

/// All Nodes, as last reported by the API server.
#[derive(Debug, Default)]
pub(crate) struct Nodes {
    known: BTreeMap<String, NodeInfo>,
}

impl Nodes {
    /// Updates a Node. Returns whether any relevant field changed; kubelets update their Nodes
    /// every five minutes.
    pub(crate) fn apply(&mut self, object: &Object) -> bool {
        let node = info(object);
        if self.known.get(&node.name) == Some(&node) {
            return false;
        }
        self.known.insert(node.name.clone(), node);
        true
    }

    /// Removes a Node. Returns whether it was known.
    pub(crate) fn remove(&mut self, name: &str) -> bool {
        self.known.remove(name).is_some()
    }

    /// Returns all Nodes, sorted by name.
    pub(crate) fn all(&self) -> Vec<NodeInfo> {
        self.known.values().cloned().collect()
    }
}

fn info(object: &Object) -> NodeInfo {
    let value = &object.value;
    let mut addresses = addresses(value, "InternalIP");
    if addresses.is_empty() {
        addresses = self::addresses(value, "ExternalIP");
    }
    NodeInfo { name: object.id.name.clone(), uid: object.uid.clone(), addresses, peer: peer(value) }
}

/// Returns the addresses of one type in the order of the Node, without invalid ones.
fn addresses(node: &Value, kind: &str) -> Vec<IpAddr> {
    let listed = node.pointer("/status/addresses").and_then(Value::as_array);
    let of_kind = listed.into_iter().flatten().filter(|entry| entry["type"] == kind);
    of_kind.filter_map(|entry| entry["address"].as_str()?.parse().ok()).collect()
}

fn peer(node: &Value) -> Option<String> {
    let annotations = node.pointer("/metadata/annotations")?;
    Some(annotations.get(PEER_ANNOTATION)?.as_str()?.to_owned())
}

/// Reads the daemon's annotation and condition.
pub(crate) fn own(node: &Value) -> OwnNode {
    let conditions = node.pointer("/status/conditions").and_then(Value::as_array);
    let condition = conditions.into_iter().flatten().find(|entry| entry["type"] == CONDITION);
    let text = |entry: &Value, key: &str| entry[key].as_str().unwrap_or_default().to_owned();
    OwnNode {
        peer: peer(node),
        condition: condition.map(|entry| Condition {
            status: text(entry, "status"),
            reason: text(entry, "reason"),
            message: text(entry, "message"),
        }),
    }
}

#[cfg(test)]
#[path = "node_tests.rs"]
mod tests;
