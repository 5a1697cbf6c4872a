//! Reading Node objects.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::Value;

use crate::{NodeInfo, Object, PEER_ANNOTATION};

/// The condition of a Node that tells the scheduler whether Pods have a network there.
pub(crate) const CONDITION: &str = "NetworkUnavailable";

/// The condition of a Node that has the warnings of `weft status`.
pub(crate) const PROBLEM_CONDITION: &str = "WeftProblem";

/// The annotation of a Node that contains the ranges of its daemon.
pub const RANGES_ANNOTATION: &str = "weft.network/ranges";

/// The annotation of a Node that names the Pod whose daemon has shown that it works there.
pub(crate) const PROOF_ANNOTATION: &str = "weft.network/proven";

/// The daemon's annotations and conditions in this node's Node object. They are compared with the
/// published values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OwnNode {
    pub(crate) peer: Option<String>,
    pub(crate) ranges: Option<String>,
    pub(crate) proof: Option<String>,
    pub(crate) condition: Option<Condition>,
    pub(crate) problems: Option<Condition>,
}

impl OwnNode {
    /// Returns whether this has every part that `wanted` has.
    pub(crate) fn includes(&self, wanted: &Self) -> bool {
        fn has<T: PartialEq>(found: &Option<T>, wanted: &Option<T>) -> bool {
            wanted.is_none() || found == wanted
        }
        has(&self.peer, &wanted.peer)
            && has(&self.ranges, &wanted.ranges)
            && has(&self.proof, &wanted.proof)
            && has(&self.condition, &wanted.condition)
            && has(&self.problems, &wanted.problems)
    }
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
    let [internal, external] = ["InternalIP", "ExternalIP"].map(|kind| addresses(value, kind));
    NodeInfo {
        name: object.id.name.clone(),
        uid: object.uid.clone(),
        addresses: if internal.is_empty() { external.clone() } else { internal },
        external,
        peer: annotation(value, PEER_ANNOTATION),
        is_ready: condition(value, "Ready").is_some_and(|it| it.status == "True"),
        labels: labels(value),
    }
}

/// Returns whether the runtime has a network, or else the kubelet's message. A Node is not Ready while its runtime restarts either.
pub(crate) fn has_network(node: &Value) -> Result<bool, String> {
    match condition(node, "Ready").unwrap_or_default() {
        ready if ready.status == "True" => Ok(true),
        ready if ready.message.contains("NetworkReady=false") => Ok(false),
        ready => Err(ready.message),
    }
}

pub(crate) fn labels(node: &Value) -> BTreeMap<String, String> {
    serde_json::from_value(node["metadata"]["labels"].clone()).unwrap_or_default()
}

/// Returns the addresses of one type in the order of the Node, without invalid ones.
fn addresses(node: &Value, kind: &str) -> Vec<IpAddr> {
    let listed = node.pointer("/status/addresses").and_then(Value::as_array);
    let of_kind = listed.into_iter().flatten().filter(|entry| entry["type"] == kind);
    of_kind.filter_map(|entry| entry["address"].as_str()?.parse().ok()).collect()
}

pub(crate) fn annotation(node: &Value, key: &str) -> Option<String> {
    Some(node["metadata"]["annotations"][key].as_str()?.to_owned())
}

fn condition(node: &Value, kind: &str) -> Option<Condition> {
    let entry =
        node["status"]["conditions"].as_array()?.iter().find(|entry| entry["type"] == kind)?;
    let text = |key: &str| entry[key].as_str().unwrap_or_default().to_owned();
    Some(Condition { status: text("status"), reason: text("reason"), message: text("message") })
}

/// Reads the daemon's annotations and conditions.
pub(crate) fn own(node: &Value) -> OwnNode {
    OwnNode {
        peer: annotation(node, PEER_ANNOTATION),
        ranges: annotation(node, RANGES_ANNOTATION),
        proof: annotation(node, PROOF_ANNOTATION),
        condition: condition(node, CONDITION),
        problems: condition(node, PROBLEM_CONDITION),
    }
}

#[cfg(test)]
#[path = "node_tests.rs"]
mod tests;
