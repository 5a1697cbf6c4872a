//! Publishes the status of this node to the Kubernetes API: its mesh name, and whether Pods have a network here.
//!
//! The status is published only when this node knows a ring, because its mesh name on the Node tells other nodes that a
//! ring may exist. There is one exception. If the Node still has the name of a peer that ran on this host before, the
//! name is replaced at once. Otherwise other nodes would wait for that peer.

use weft_effects::kubernetes::StatusUpdate;
use weft_gossip::Node;

use super::ApiMode;
use crate::output::Output;

/// The last published status.
#[derive(Debug, Default)]
pub(super) struct NodeStatus(Option<StatusUpdate>);

impl ApiMode {
    /// Returns whether this node's Node has the name of another peer.
    fn node_names_other_peer(&self, own: &str) -> bool {
        let peer = self.own_node().and_then(|node| node.peer.as_deref());
        peer.is_some_and(|peer| peer != own)
    }

    /// Publishes the status if it has changed. `why_not_serving` is the reason for which this node cannot serve Pods.
    pub(crate) fn publish_node_status(&mut self, gossip: &Node, why_not_serving: Option<String>) {
        let name = self.node_settings.name.to_string();
        if !gossip.knows_ring() && !self.node_names_other_peer(&name) {
            return;
        }
        let update = StatusUpdate::Node {
            up: why_not_serving.is_none(),
            message: why_not_serving
                .unwrap_or_else(|| "Weft assigns addresses and enforces policies".to_owned()),
        };
        if self.node_status.0.as_ref() != Some(&update) {
            self.node_status.0 = Some(update.clone());
            self.outputs.push_back(Output::Kubernetes(update));
        }
    }
}
