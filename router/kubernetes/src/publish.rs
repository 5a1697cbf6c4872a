//! Publishes this node's annotation and condition, and Events on objects.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::jiff::Timestamp;
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, Patch, PatchParams, PostParams};
use serde_json::{Value, json};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tracing::instrument::WithSubscriber as _;
use weft_api::diagnosis::Diagnosis;
use weft_api::problem::Problem;
use weft_rate::Backoff;

use crate::access::Dial;
use crate::backoff::next_delay;
use crate::node::{
    CONDITION, Condition, OwnNode, PROBLEM_CONDITION, PROOF_ANNOTATION, RANGES_ANNOTATION,
};
use crate::objects::api_resource;
use crate::pending::{NodeStatus, ObjectWarning, PendingUpdates};
use crate::{Event, ObjectId, Resource, StatusUpdate};
use crate::{PEER_ANNOTATION, failure};

/// The time limit for a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The minimum time before the same node status is published again. If another controller keeps
/// setting the condition, this prevents a race. It also gives the watch time to deliver the node's
/// own update.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);

/// The name of the writer in managed fields and Events.
const COMPONENT: &str = "weft";

/// The maximum length of an Event's message in `events.k8s.io`.
const MAX_MESSAGE: usize = 1024;

/// The queue between [`crate::Kubernetes`] and the publishing task.
#[derive(Debug, Default)]
pub(crate) struct StatusQueue {
    pending: Mutex<PendingUpdates>,
    filled: Notify,
}

impl StatusQueue {
    pub(crate) fn put(&self, update: StatusUpdate) {
        self.with(|pending| pending.put(update));
        self.filled.notify_one();
    }

    /// Runs `act` under the lock. `act` must not panic.
    fn with<T>(&self, act: impl FnOnce(&mut PendingUpdates) -> T) -> T {
        act(&mut self.pending.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Publishes updates until the receiver of `events` is dropped.
pub(crate) async fn run(
    identity: Identity,
    dial: Dial,
    queue: Arc<StatusQueue>,
    mut own: watch::Receiver<Option<OwnNode>>,
    events: mpsc::Sender<Event>,
) {
    let mut publisher = Publisher { identity, dial, client: None, published: None };
    let mut backoff = Backoff::default();
    let mut problem_reported = None;
    loop {
        let seen = own.borrow_and_update().clone();
        let result = publisher.publish_all(&queue, seen.as_ref()).await;
        let (problem, wait) = match result {
            Ok(wait) => {
                backoff.reset();
                (None, wait)
            }
            Err(why) => {
                // The next client reads renewed credentials.
                publisher.client = None;
                (Some(why.to_string()), Some(next_delay(&mut backoff)))
            }
        };
        let failed = problem.is_some();
        if problem != problem_reported {
            match &problem {
                Some(why) => tracing::warn!(
                    reason = why,
                    "cannot publish this node's status to the Kubernetes API"
                ),
                None => tracing::info!("publishing to the Kubernetes API works again"),
            }
            problem_reported.clone_from(&problem);
            if events.send(Event::PublishError(problem)).await.is_err() {
                return;
            }
        }
        let pause = async {
            match wait {
                Some(wait) => tokio::time::sleep(wait).await,
                None => std::future::pending().await,
            }
        };
        // After a failure the full delay applies, even if there are new updates.
        tokio::select! {
            () = events.closed() => return,
            () = pause => {}
            () = queue.filled.notified(), if !failed => {}
            Ok(()) = own.changed(), if !failed => {}
        }
    }
}

/// Shows on a Node that its daemon has ended with a problem: as an Event, and in the conditions unless another daemon still runs.
pub(crate) async fn failure(
    dial: Dial,
    node: &Value,
    problem: Problem,
    is_alone: bool,
) -> Result<(), Diagnosis> {
    let text = |key: &str| node["metadata"][key].as_str().unwrap_or_default().to_owned();
    let identity = Identity { node: text("name"), peer: String::new(), ranges: None };
    let mut publisher = Publisher { identity, dial, client: None, published: None };
    let warning = ObjectWarning {
        resource: Resource::Nodes,
        id: ObjectId { namespace: String::new(), name: text("name") },
        uid: Some(text("uid")),
        reason: weft_api::problem::Code::CannotStart.as_str(),
        message: problem.to_string(),
    };
    if is_alone {
        let seen = crate::node::own(node);
        let status = NodeStatus { up: false, message: problem.to_string() };
        let wanted = OwnNode {
            // Where Weft has never run, another network may serve the Pods.
            condition: seen.peer.is_some().then(|| network_condition(&status)),
            problems: Some(problem_condition(&[problem])),
            proof: Some(String::new()),
            ..OwnNode::default()
        };
        publisher.patch(wanted, Some(&seen)).await?;
    }
    publisher.publish_warning(&warning).await
}

/// The node whose status is published.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) node: String,
    pub(crate) peer: String,
    pub(crate) ranges: Option<String>,
}

struct Publisher {
    identity: Identity,
    dial: Dial,
    client: Option<Client>,
    /// The last accepted node status, and the time.
    published: Option<(OwnNode, Instant)>,
}

impl Publisher {
    /// Publishes all waiting updates. Returns the delay before the next check, if one is needed, or
    /// the reason of the failure.
    async fn publish_all(
        &mut self,
        queue: &StatusQueue,
        seen: Option<&OwnNode>,
    ) -> Result<Option<Duration>, Diagnosis> {
        // Both are tried, because the permission may be missing for only one of them.
        let next_check = self.publish_node_status(queue, seen).await;
        let warned = self.publish_warnings(queue).await;
        let next_check = next_check?;
        warned.map(|()| next_check)
    }

    async fn publish_node_status(
        &mut self,
        queue: &StatusQueue,
        seen: Option<&OwnNode>,
    ) -> Result<Option<Duration>, Diagnosis> {
        let wanted = queue.with(|pending| self.wanted(pending));
        if wanted == OwnNode::default() {
            return Ok(None);
        }
        let due = self.due(&wanted, seen);
        if due != Some(Duration::ZERO) {
            return Ok(due);
        }
        self.patch(wanted, seen).await.map(|()| None)
    }

    async fn publish_warnings(&mut self, queue: &StatusQueue) -> Result<(), Diagnosis> {
        while let Some(warning) = queue.with(|pending| pending.warning().cloned()) {
            if let Err(why) = self.publish_warning(&warning).await {
                queue.with(|pending| pending.postpone(&warning));
                return Err(why);
            }
            queue.with(|pending| pending.done(&warning));
        }
        Ok(())
    }

    /// Returns the delay after which `wanted` must be published, or `None` if it is up to date.
    fn due(&self, wanted: &OwnNode, seen: Option<&OwnNode>) -> Option<Duration> {
        match &self.published {
            Some((published, at)) if published == wanted => {
                // If the watch of Nodes does not work, changes by others are unknown.
                let differs = seen.is_some_and(|seen| !seen.includes(wanted));
                differs.then(|| (*at + REPEAT_INTERVAL).saturating_duration_since(Instant::now()))
            }
            _ => Some(Duration::ZERO),
        }
    }

    fn wanted(&self, pending: &PendingUpdates) -> OwnNode {
        let node_status = pending.node_status.as_ref();
        OwnNode {
            peer: node_status.map(|_| self.identity.peer.clone()),
            ranges: node_status.and_then(|_| self.identity.ranges.clone()),
            proof: pending.proof.clone(),
            condition: node_status.map(network_condition),
            problems: pending.problems.as_deref().map(problem_condition),
        }
    }

    async fn patch(&mut self, wanted: OwnNode, seen: Option<&OwnNode>) -> Result<(), Diagnosis> {
        let kind = api_resource(Resource::Nodes);
        let api: Api<DynamicObject> = Api::all_with(self.client()?, &kind);
        let patch = Patch::Strategic(node_status_patch(&wanted, seen, Timestamp::now()));
        let parameters =
            PatchParams { field_manager: Some(COMPONENT.to_owned()), ..PatchParams::default() };
        let node = self.identity.node.clone();
        let request = api.patch_status(&node, &parameters, &patch);
        match send(request).await? {
            Ok(_) => {
                self.published = Some((wanted, Instant::now()));
                Ok(())
            }

            Err(kube::Error::Api(status)) if status.code == 404 => {
                Err(Diagnosis::new(format!("Node {node} does not exist"))
                    .advise("set --kubernetes-node to the name of this node's Node object")
                    .advise("restart its kubelet, which creates the object"))
            }
            Err(error) => Err(failure::from_request(&error, "patch", "nodes/status").diagnosis),
        }
    }

    /// Publishes an Event. Also succeeds if the Event can never be published.
    async fn publish_warning(&mut self, warning: &ObjectWarning) -> Result<(), Diagnosis> {
        let kind = ApiResource::erase::<core::Event>(&());
        let event = event(warning, &self.identity.node, Timestamp::now());
        let event: DynamicObject = serde_json::from_value(event)
            .map_err(|error| format!("cannot encode an Event: {error}"))?;
        let namespace = event.metadata.namespace.clone().unwrap_or_default();
        let api: Api<DynamicObject> = Api::namespaced_with(self.client()?, &namespace, &kind);
        match send(api.create(&PostParams::default(), &event)).await? {
            Ok(_) => Ok(()),

            Err(kube::Error::Api(status)) if needs_no_retry(&status) => {
                tracing::debug!(object = warning.id.name, reason = status.message, "Event dropped");
                Ok(())
            }
            Err(error) => Err(failure::from_request(&error, "create", "events").diagnosis),
        }
    }

    fn client(&mut self) -> Result<Client, Diagnosis> {
        let client = self.client.take().map_or_else(&*self.dial, Ok)?;
        Ok(self.client.insert(client).clone())
    }
}

/// Returns whether an Event already exists, because another node published it, or can never be
/// published, because its namespace is being deleted or it is malformed.
fn needs_no_retry(status: &kube::core::Status) -> bool {
    let causes = status.details.iter().flat_map(|details| &details.causes);
    let terminating = causes.into_iter().any(|cause| cause.reason == "NamespaceTerminating");
    terminating || matches!(status.code, 400 | 404 | 409 | 413 | 422)
}

/// Sends a request without kube's log messages. The outer error is a timeout.
pub(crate) async fn send<T>(
    request: impl Future<Output = kube::Result<T>>,
) -> Result<kube::Result<T>, Diagnosis> {
    let request = request.with_subscriber(tracing::Dispatch::none());
    tokio::time::timeout(REQUEST_TIMEOUT, request).await.map_err(|_| failure::no_response())
}

/// Creates a strategic merge patch. It merges conditions by type, so it does not touch other
/// conditions.
fn node_status_patch(wanted: &OwnNode, seen: Option<&OwnNode>, now: Timestamp) -> Value {
    let now = now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let seen = seen.cloned().unwrap_or_default();
    let conditions = [
        (CONDITION, &wanted.condition, seen.condition),
        (PROBLEM_CONDITION, &wanted.problems, seen.problems),
    ];
    let conditions = conditions.into_iter().filter_map(|(kind, wanted, before)| {
        let Condition { status, reason, message } = wanted.as_ref()?;
        let mut entry = json!({"type": kind, "status": status, "reason": reason, "message": message, "lastHeartbeatTime": now});
        // Keeps the time of the last transition if the status did not change.
        if before.is_none_or(|before| before.status != *status) {
            entry["lastTransitionTime"] = json!(now);
        }
        Some(entry)
    });
    let mut patch = json!({ "status": { "conditions": conditions.collect::<Vec<_>>() } });
    let annotations = [
        (PEER_ANNOTATION, &wanted.peer),
        (RANGES_ANNOTATION, &wanted.ranges),
        (PROOF_ANNOTATION, &wanted.proof),
    ];
    for (key, value) in annotations {
        if let Some(value) = value {
            patch["metadata"]["annotations"][key] = json!(value);
        }
    }
    patch
}

fn network_condition(node_status: &NodeStatus) -> Condition {
    let (status, reason) =
        if node_status.up { ("False", "WeftIsUp") } else { ("True", "WeftIsNotReady") };
    let message = node_status.message.clone();
    Condition { status: status.to_owned(), reason: reason.to_owned(), message }
}

/// Returns a condition whose reason is the codes of the problems.
fn problem_condition(problems: &[Problem]) -> Condition {
    if problems.is_empty() {
        let message = "`weft status` has no warnings".to_owned();
        return Condition { status: "False".to_owned(), reason: "NoProblems".to_owned(), message };
    }
    let codes: Vec<_> = problems.iter().map(|problem| problem.code.as_str()).collect();
    let texts: Vec<_> = problems.iter().map(|it| format!("{}: {it}", it.code)).collect();
    let message = texts.join("; ").chars().take(MAX_MESSAGE).collect();
    Condition { status: "True".to_owned(), reason: codes.join(","), message }
}

/// Creates an Event. Its name is a hash of its content, so a thousand nodes with the same warning
/// create only one Event.
fn event(warning: &ObjectWarning, node: &str, now: Timestamp) -> Value {
    let now = now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let (kind, id) = (api_resource(warning.resource), &warning.id);
    let uid = warning.uid.as_deref().unwrap_or_default();
    let digest = fnv(&[&kind.kind, &id.namespace, &id.name, uid, warning.reason, &warning.message]);
    // With the digest, the name stays below 253 characters. A shortened name must end with a valid
    // character.
    let stem: String = id.name.chars().take(230).collect();
    let stem = stem.trim_end_matches(['.', '-']);
    // Events on objects without a namespace belong to the namespace `default`.
    let namespace = if id.namespace.is_empty() { "default" } else { &id.namespace };
    let mut regarding =
        json!({ "apiVersion": kind.api_version, "kind": kind.kind, "name": id.name });
    if !id.namespace.is_empty() {
        regarding["namespace"] = json!(id.namespace);
    }
    if let Some(uid) = &warning.uid {
        regarding["uid"] = json!(uid);
    }
    json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": { "name": format!("{stem}.{digest:016x}"), "namespace": namespace },
        "involvedObject": regarding,
        "type": "Warning",
        "reason": warning.reason,
        "message": warning.message.chars().take(MAX_MESSAGE).collect::<String>(),
        "source": { "component": COMPONENT, "host": node },
        "reportingComponent": COMPONENT,
        "reportingInstance": node,
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
    })
}

/// Returns the FNV-1a hash, which is the same on every node and in every build. It is not used for
/// security: a client that may create Events needs no collision.
fn fnv(parts: &[&str]) -> u64 {
    let bytes = parts.iter().flat_map(|part| part.bytes().chain([0]));
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    })
}

#[cfg(test)]
#[path = "publish_tests.rs"]
mod tests;
