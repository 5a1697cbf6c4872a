//! Requests for addresses that wait for data from the Kubernetes API.
//!
//! | API server | policies | Pod | request |
//! |---|---|---|---|
//! | reachable | listed | known | proceeds |
//! | reachable | listed | unknown | waits, and fails after 30 s |
//! | reachable | not listed yet | | waits, and fails after 30 s |
//! | unreachable | known, from the API or from the disk | | proceeds; if the Pod is unknown, with the labels from the runtime |
//! | unreachable | never received | | fails at once |
//!
//! A repeated request for an attached interface does not wait.

use weft_api::attach::{AttachRequest, AttachmentQuery};
use weft_desired::kubernetes::Resource;
use weft_gossip::Time;

use super::ApiMode;
use crate::errors::not_ready;
use crate::pods::AttachCall;

/// The resources that must have been listed before a Pod can be attached.
const NEEDED: [Resource; 4] = [
    Resource::Namespaces,
    Resource::NetworkPolicies,
    Resource::ClusterNetworkPolicies,
    Resource::Pods,
];

/// The waiting requests.
#[derive(Debug, Default)]
pub(super) struct AttachQueue {
    pub(super) waiting: Vec<AttachCall>,
    /// The number of requests that proceeded without data about their Pod.
    pub(super) unknown_pods: u64,
}

impl AttachQueue {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.waiting.iter().map(|waiting| waiting.deadline).min()
    }
}

/// The decision about a request.
#[derive(Debug, PartialEq, Eq)]
enum AttachDecision {
    Proceed,
    /// The request proceeds without data about its Pod.
    ProceedWithoutPod,
    /// The request must wait, for this reason.
    Wait(String),
    Refuse(String),
}

impl ApiMode {
    fn decide(&self, request: &AttachRequest) -> AttachDecision {
        let unreachable = self.watches.is_unreachable(&NEEDED);
        if !self.knows_policies() {
            let why = self.not_known("the NetworkPolicies of this cluster");
            return if unreachable {
                AttachDecision::Refuse(why)
            } else {
                AttachDecision::Wait(why)
            };
        }
        if let Some(why) = self.why_unverified() {
            return AttachDecision::Wait(why.to_owned());
        }
        let listed = NEEDED.iter().all(|resource| self.watches.is_listed(*resource));
        if !listed && !unreachable {
            return AttachDecision::Wait(self.not_known("the Pods of this node"));
        }
        let (Some(namespace), Some(name)) = (&request.namespace, &request.pod) else {
            // The request is not for a Pod of the cluster.
            return AttachDecision::Proceed;
        };
        match self.pod(namespace, name, request.uid.as_deref()) {
            // Each resource has its own watch, so a Pod can arrive before its Namespace.
            Some(_) if !unreachable && self.cache.needs_labels_of(namespace) => {
                AttachDecision::Wait(
                    self.not_known(&format!("the labels of the namespace {namespace}")),
                )
            }
            Some(_) => AttachDecision::Proceed,
            None if unreachable => AttachDecision::ProceedWithoutPod,
            None => AttachDecision::Wait(format!(
                "the Kubernetes API has no Pod {namespace}/{name}{} on node {}: check \
                 --kubernetes-node",
                request.uid.as_ref().map(|uid| format!(" with uid {uid}")).unwrap_or_default(),
                self.settings.node
            )),
        }
    }

    /// Returns the message that `objects` have not been listed, with the errors of the watches.
    fn not_known(&self, objects: &str) -> String {
        let (.., detail) = self.watches.summary();
        let detail = detail.unwrap_or_else(|| "the list is being loaded".to_owned());
        format!("{objects} are not known yet: {detail}")
    }

    /// Returns a request for addresses if it can proceed now. Otherwise, queues it or replies with an error.
    pub(crate) fn check_attach(&mut self, call: AttachCall) -> Option<AttachCall> {
        match self.decide(&call.request) {
            AttachDecision::Proceed => return Some(call),
            AttachDecision::ProceedWithoutPod => {
                self.attach_queue.unknown_pods += 1;
                return Some(call);
            }
            AttachDecision::Wait(_) => self.attach_queue.waiting.push(call),
            AttachDecision::Refuse(message) => {
                self.outputs.push_back(call.refuse(not_ready(message)));
            }
        }
        None
    }

    /// Returns the waiting requests that can proceed now, and refuses those that have waited too long.
    pub(crate) fn retry_attaches(&mut self, now: Time) -> Vec<AttachCall> {
        let mut ready = Vec::new();
        for call in std::mem::take(&mut self.attach_queue.waiting) {
            if call.deadline <= now
                && let AttachDecision::Wait(why) = self.decide(&call.request)
            {
                let message = format!("{why} (gave up after 30 s)");
                self.outputs.push_back(call.refuse(not_ready(message)));
            } else {
                ready.extend(self.check_attach(call));
            }
        }
        ready
    }

    /// Cancels the waiting requests that the query selects.
    pub(crate) fn cancel_attaches(&mut self, query: &AttachmentQuery) {
        let waiting = &mut self.attach_queue.waiting;
        let cancelled = waiting.extract_if(.., |call| call.is_selected(query));
        self.outputs.extend(cancelled.map(AttachCall::cancel));
    }
}
