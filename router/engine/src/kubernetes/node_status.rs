//! Publishes the status of this node to the Kubernetes API: its mesh name, whether Pods have a network here, and its
//! warnings.
//!
//! The status is published only when this node knows a ring, because its mesh name on the Node tells other nodes that a
//! ring may exist. There is one exception. If the Node still has the name of a peer that ran on this host before, the
//! name is replaced at once. Otherwise other nodes would wait for that peer.

use std::time::Duration;

use weft_api::problem::{Code, Problem};
use weft_desired::kubernetes::{ObjectId, Resource, StatusUpdate};
use weft_gossip::{Node, Time};

use super::ApiMode;
use crate::health::NOT_READY;
use crate::output::Output;

/// The time after which changed texts are published although the codes are the same. Many contain a time or a count.
const TEXT_INTERVAL: Duration = Duration::from_secs(600);

/// The last published status.
#[derive(Debug, Default)]
pub(super) struct NodeStatus {
    update: Option<StatusUpdate>,
    /// The published codes, and the time.
    published: Option<(Vec<&'static str>, Time)>,
}

impl ApiMode {
    /// Returns whether this node's Node has the name of another peer.
    fn node_names_other_peer(&self, own: &str) -> bool {
        let peer = self.own_node().and_then(|node| node.peer.as_deref());
        peer.is_some_and(|peer| peer != own)
    }

    /// Publishes the status if it has changed. `why_not_serving` is the reason for which this node cannot serve Pods.
    pub(crate) fn publish_node_status(&mut self, gossip: &Node, why_not_serving: Option<String>) {
        let name = self.node_settings.name.to_string();
        if self.why_unverified().is_some()
            || !gossip.knows_ring() && !self.node_names_other_peer(&name)
        {
            return;
        }
        let update = StatusUpdate::Node {
            // During a move, the old network still serves the node.
            up: why_not_serving.is_none() || self.is_moving(),
            message: why_not_serving
                .unwrap_or_else(|| "Weft assigns addresses and enforces policies".to_owned()),
        };
        if self.node_status.update.as_ref() != Some(&update) {
            self.node_status.update = Some(update.clone());
            self.outputs.push_back(Output::Kubernetes(update));
        }
    }

    /// Publishes the first warning of each code as a condition and an Event of the Node.
    pub(crate) fn publish_problems(&mut self, problems: &[Problem], now: Time) {
        let first = |code| Some((code, problems.iter().find(|problem| problem.code == code)?));
        let known = Code::ALL.iter().map(|code| code.as_str()).chain([NOT_READY]);
        let found: Vec<_> = known.filter_map(first).collect();
        let codes: Vec<_> = found.iter().map(|(code, _)| *code).collect();
        let is_fresh =
            |(known, at): &(Vec<_>, Time)| *known == codes && now.since(*at) < TEXT_INTERVAL;
        let is_due = !self.node_status.published.as_ref().is_some_and(is_fresh);
        let Some(own) = self.own_node().filter(|_| is_due) else { return };
        let (name, uid) = (own.name.clone(), own.uid.clone());
        let events = found.iter().map(|(reason, problem)| StatusUpdate::Warning {
            resource: Resource::Nodes,
            id: ObjectId { namespace: String::new(), name: name.clone() },
            uid: Some(uid.clone()),
            reason,
            message: problem.to_string(),
        });
        let condition =
            StatusUpdate::Problems(found.iter().map(|(_, problem)| (*problem).clone()).collect());
        self.outputs.extend(events.chain([condition]).map(Output::Kubernetes));
        self.node_status.published = Some((codes, now));
    }
}
