//! Whether this node is ready, and why not.

use weft_gossip::Time;

use super::{ApiMode, Engine};

impl Engine {
    /// Returns whether this node is ready: it can serve Pods, and in API mode it has lost neither the Kubernetes API nor all
    /// other nodes for long.
    pub fn ready(&self, now: Time) -> bool {
        self.why_not_ready(now).is_none()
    }

    /// Returns the reason why a rollout must not go on after this daemon. Unlike [`Engine::ready`], it also fails while
    /// the node catches up or waits for its first connection.
    pub fn why_unproven(&self, now: Time) -> Option<String> {
        let is_unproven = self.kubernetes.as_ref().is_some_and(ApiMode::is_unproven);
        self.why_not_ready(now)
            .or(self.catch_up.why_waiting().map(str::to_owned))
            .or_else(|| is_unproven.then(|| "no other node is connected yet".to_owned()))
    }

    pub(super) fn why_not_ready(&self, now: Time) -> Option<String> {
        self.why_not_serving().or_else(|| {
            let kubernetes = self.kubernetes.as_ref()?;
            let is_overdue = kubernetes.is_overdue(now);
            let isolation = kubernetes.isolation().map(|it| it.to_string());
            isolation.or_else(|| is_overdue.then(|| "the Kubernetes API is unavailable".to_owned()))
        })
    }

    /// Returns the first reason why this node cannot serve Pods, or `None` if it can.
    pub(super) fn why_not_serving(&self) -> Option<String> {
        self.why_not_assigning().or_else(|| {
            // Kubernetes requires that every node reaches every Pod, even a node that runs none.
            let is_missing = self.kubernetes.is_some() && self.pods.host_addresses().is_empty();
            is_missing.then(|| "the host has no address in the mesh yet".to_owned())
        })
    }

    /// Returns the first reason why this node cannot assign and protect an address.
    pub(super) fn why_not_assigning(&self) -> Option<String> {
        if !self.mesh.node.ready() {
            return Some(format!("ipam: {}", self.mesh.node.ipam_state()));
        }
        if self.kubernetes.as_ref().is_some_and(|kubernetes| !kubernetes.knows_policies()) {
            return Some("the NetworkPolicies of this cluster are not known yet".to_owned());
        }
        let unsaved = self.saving.failure();
        let failure = (self.data_failure.as_ref().or(unsaved.as_ref()))
            .or(self.host_problems.failure.as_ref())
            .or(self.policy.failure())
            .or(self.policy.blockage().map(|it| &it.diagnosis));
        if let Some(failure) = failure {
            return Some(failure.to_string());
        }
        // A restarted node delays new Pods only for a moment.
        self.catch_up
            .why_waiting()
            .filter(|_| self.mesh.node.is_joining())
            .or(self.copies.why_listening())
            .or(self.kubernetes.as_ref().and_then(ApiMode::why_unverified))
            .map(str::to_owned)
    }
}
