//! Status, warnings and metrics of API mode.

use weft_api::diagnosis::{Diagnosis, Fix};
use weft_api::problem::{Code, Problem};
use weft_api::status::{Kubernetes as View, KubernetesState};
use weft_api::utc::utc;
use weft_desired::kubernetes::PEER_ANNOTATION;
use weft_gossip::{Node, Time};

use super::ApiMode;

/// The metrics of API mode.
#[derive(Debug, Default)]
pub struct KubernetesMetrics {
    /// For each watch: its resource, whether it works, and how often it started to fail.
    pub watches: Vec<(&'static str, bool, u64)>,
    /// The number of requests for addresses that wait for the API.
    pub waiting: u64,
    /// The number of requests that were served without data about the Pod from the API.
    pub unknown_pods: u64,
}

impl ApiMode {
    /// Returns the part of `weft status` about the Kubernetes API.
    pub(crate) fn status(&self, serves_pods: bool) -> View {
        let (state, since, detail) = self.watches.summary();
        View { serves_pods, node: self.settings.node.clone(), state, since: utc(since), detail }
    }

    /// Returns warnings for the operator.
    pub(crate) fn warnings(&self, gossip: &Node) -> Vec<Problem> {
        let (health, since, detail) = self.watches.summary();
        let mut warnings = Vec::new();
        if let Some(detail) = detail {
            let is_failing = health == KubernetesState::Failing;
            let state = if is_failing { "has returned errors" } else { "has been unreachable" };
            let known = if self.knows_policies() {
                "the last known Pods and policies stay in force"
            } else {
                "new Pods wait until the policies are known"
            };
            let since = utc(since);
            let text = format!("the Kubernetes API {state} since {since}: {detail}; {known}");
            warnings.push(Code::KubernetesApi.with(text));
        }
        warnings.extend(Code::Isolated.each(self.isolation()));
        warnings.extend(Code::KubernetesNode.each(self.why_unverified()));
        warnings.extend(Code::KubernetesNode.each(self.missing_node_warning()));
        for (peer, node) in &self.nodes.unreachable_peers {
            let cause = Diagnosis::new(format!(
                "not creating a ring, because {}, which Node {node} names, may have one and is unreachable",
                gossip.label(*peer)
            ));
            let delete =
                Fix::manual(format!("delete the Node or its annotation {PEER_ANNOTATION}"));
            let diagnosis =
                cause.advise("start weft there").fix(delete.only_if("it is gone for good"));
            warnings.push(Code::KubernetesNode.with(diagnosis));
        }
        warnings.extend(Code::KubernetesNode.each(self.deleted_node_warnings(gossip)));
        warnings.extend(Code::KubernetesRange.each(self.overlaps()));
        warnings.extend(Code::KubernetesRange.each(self.foreign_pods()));
        warnings.extend(Code::InvalidPolicy.each(self.faults()));
        warnings.extend(Code::KubernetesApi.each(self.publish_error.clone()));
        warnings
    }

    /// Returns a warning if the list of Nodes lacks this node's own.
    fn missing_node_warning(&self) -> Option<Diagnosis> {
        let node = &self.settings.node;
        let nodes = self.nodes.listed.as_ref().filter(|nodes| !nodes.contains_key(node))?;
        let effect = "so no node is removed from the ring";
        Some(if nodes.is_empty() {
            Diagnosis::new(format!("the Kubernetes API has no Nodes, {effect}"))
                .advise("check whether it lost its data")
        } else {
            Diagnosis::new(format!("the Kubernetes API has no Node {node} for this node, {effect}"))
                .advise("restart the kubelet to register it")
                .advise("correct --kubernetes-node")
        })
    }

    /// Returns whether any watch has failed for too long for this node to be ready.
    pub(crate) fn is_overdue(&self, now: Time) -> bool {
        self.watches.is_overdue(now)
    }

    /// Returns the metrics.
    pub fn metrics(&self) -> KubernetesMetrics {
        KubernetesMetrics {
            watches: self.watches.metrics().collect(),
            waiting: self.attach_queue.waiting.len() as u64,
            unknown_pods: self.attach_queue.unknown_pods,
        }
    }
}
