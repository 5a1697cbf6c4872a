//! Tests of publishing with the fake API server ([`crate::fake`]), whose errors come in an order
//! that a real one does not produce.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::sync::{mpsc, watch};

use super::{Identity, StatusQueue, event, run};
use crate::fake::{Fake, Response, refusal};
use crate::node::{Condition, OwnNode};
use crate::pending::ObjectWarning;
use crate::{Event, ObjectId, PEER_ANNOTATION, Resource, StatusUpdate};

struct Fixture {
    fake: Fake,
    queue: Arc<StatusQueue>,
    own: watch::Sender<Option<OwnNode>>,
    events: mpsc::Receiver<Event>,
}

fn fixture() -> Fixture {
    let (fake, queue) = (Fake::default(), Arc::<StatusQueue>::default());
    let (own, seen) = watch::channel(None);
    let (sender, events) = mpsc::channel(64);
    let identity =
        Identity { node: "node-1".to_owned(), peer: "full-name".to_owned(), ranges: None };
    tokio::spawn(run(identity, fake.dial(), queue.clone(), seen, sender));
    Fixture { fake, queue, own, events }
}

fn node_status(up: bool, message: &str) -> StatusUpdate {
    StatusUpdate::Node { up, message: message.to_owned() }
}

fn accepted() -> Response {
    Response::Whole(
        200,
        json!({ "kind": "Node", "apiVersion": "v1", "metadata": { "name": "node-1" } }).to_string(),
    )
}

fn seen(status: &str, reason: &str, message: &str) -> Option<OwnNode> {
    let condition = Condition {
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
    };
    Some(OwnNode {
        peer: Some("full-name".to_owned()),
        condition: Some(condition),
        ..OwnNode::default()
    })
}

/// Waits until all tasks are idle. The clock is tokio's paused one, so this takes no time.
async fn settle() {
    tokio::time::sleep(Duration::from_secs(60)).await;
}

#[tokio::test(start_paused = true)]
async fn node_status_is_published_with_one_patch() {
    let fixture = fixture();
    fixture.fake.script("nodes", [accepted()]);
    fixture.queue.put(node_status(true, "ready"));
    settle().await;
    let requests = fixture.fake.requests();
    assert_eq!(requests.len(), 1, "{requests:?}");
    assert_eq!(requests[0].method, "PATCH");
    assert!(requests[0].target.contains("/api/v1/nodes/node-1/status?"), "{}", requests[0].target);
    assert_eq!(
        requests[0].body["metadata"],
        json!({ "annotations": { PEER_ANNOTATION: "full-name" } })
    );
    let conditions = requests[0].body["status"]["conditions"].as_array().unwrap();
    assert_eq!(conditions.len(), 1);
    assert_eq!(conditions[0]["type"], "NetworkUnavailable");
    assert_eq!(conditions[0]["status"], "False");
    assert_eq!(conditions[0]["reason"], "WeftIsUp");
    assert!(conditions[0]["lastTransitionTime"].is_string());
}

#[tokio::test(start_paused = true)]
async fn only_the_latest_node_status_is_published_after_a_failure() {
    let mut fixture = fixture();
    fixture.fake.script("nodes", [Response::Refused, Response::Refused, accepted()]);
    fixture.queue.put(node_status(true, "first"));
    let Some(Event::PublishError(Some(why))) = fixture.events.recv().await else {
        panic!("no event")
    };
    assert!(why.contains("refused the connection"), "{why}");
    fixture.queue.put(node_status(false, "second"));
    fixture.queue.put(node_status(true, "third"));
    assert_eq!(fixture.events.recv().await, Some(Event::PublishError(None)));
    settle().await;
    let requests = fixture.fake.requests();
    let published: Vec<&str> = requests
        .iter()
        .map(|request| request.body["status"]["conditions"][0]["message"].as_str().unwrap())
        .collect();
    assert_eq!(published, ["first", "third", "third"]);
}

#[tokio::test(start_paused = true)]
async fn foreign_changes_are_reverted_at_a_limited_rate() {
    let fixture = fixture();
    fixture.fake.script("nodes", vec![accepted(); 100]);
    fixture.queue.put(node_status(true, "ready"));
    settle().await;
    fixture.own.send_replace(seen("False", "WeftIsUp", "ready"));
    settle().await;
    assert_eq!(fixture.fake.requests().len(), 1, "an unchanged status is not published again");
    // Another controller changes the condition again and again.
    for _ in 0..100 {
        fixture.own.send_replace(seen("True", "NoRouteCreated", "x"));
        tokio::time::sleep(Duration::from_millis(100)).await;
        fixture.own.send_replace(seen("False", "WeftIsUp", "ready"));
        tokio::time::sleep(Duration::from_millis(100)).await;
        fixture.own.send_replace(seen("True", "NoRouteCreated", "y"));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let count = fixture.fake.requests().len();
    assert!((3..=8).contains(&count), "{count} patches in 30 s");
}

#[tokio::test(start_paused = true)]
async fn unresponsive_api_server_is_reported() {
    let mut fixture = fixture();
    fixture.queue.put(node_status(true, "ready"));
    let Some(Event::PublishError(Some(why))) = fixture.events.recv().await else {
        panic!("no event")
    };
    assert!(why.starts_with("the API server did not respond in time"), "{why}");
}

fn warning(name: &str) -> ObjectWarning {
    ObjectWarning {
        resource: Resource::NetworkPolicies,
        id: ObjectId { namespace: "shop".to_owned(), name: name.to_owned() },
        uid: None,
        reason: "PolicyNotEnforced",
        message: "x".repeat(5000),
    }
}

fn publish(fixture: &Fixture, name: &str) {
    let ObjectWarning { resource, id, uid, reason, message } = warning(name);
    fixture.queue.put(StatusUpdate::Warning { resource, id, uid, reason, message });
}

#[tokio::test(start_paused = true)]
async fn impossible_events_are_dropped_and_others_are_retried() {
    let mut fixture = fixture();
    let terminating = json!({ "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "code": 403, "reason": "Forbidden",
        "message": "events \"a\" is forbidden: unable to create new content in namespace shop because it is being terminated",
        "details": { "causes": [{ "reason": "NamespaceTerminating", "message": "namespace shop is being terminated", "field": "metadata.namespace" }] } });
    fixture.fake.script("events", [
        Response::Whole(403, terminating.to_string()),
        refusal(409, "AlreadyExists", "exists"),
        refusal(403, "Forbidden", "events is forbidden: User \"weft\" cannot create resource \"events\" in API group \"\" in the namespace \"shop\""),
        accepted(),
    ]);
    for name in ["terminating", "exists", "waits"] {
        publish(&fixture, name);
    }
    let why = Some(Event::PublishError(Some(
        "the user weft is not allowed to create events: grant the permission as in deploy/kubernetes/weft.yaml"
            .to_owned(),
    )));
    assert_eq!(fixture.events.recv().await, why);
    assert_eq!(fixture.events.recv().await, Some(Event::PublishError(None)));
    publish(&fixture, "waits");
    settle().await;
    let about: Vec<String> = fixture
        .fake
        .requests()
        .iter()
        .map(|request| request.body["involvedObject"]["name"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(about, ["terminating", "exists", "waits", "waits"]);
}

#[test]
fn event_names_are_valid_and_equal_on_all_nodes() {
    let now = k8s_openapi::jiff::Timestamp::UNIX_EPOCH;
    let one = event(&warning("p"), "node-1", now);
    assert_eq!(one["metadata"]["name"], event(&warning("p"), "node-2", now)["metadata"]["name"]);
    assert_eq!(one["message"].as_str().unwrap().len(), 1024);
    let mut other = warning("p");
    other.message.push('y');
    assert_ne!(one["metadata"]["name"], event(&other, "node-1", now)["metadata"]["name"]);
    let long = format!("{}.{}", "a".repeat(229), "b".repeat(23));
    let name =
        event(&warning(&long), "node-1", now)["metadata"]["name"].as_str().unwrap().to_owned();
    assert!(
        name.len() <= 253 && name.starts_with(&"a".repeat(229)) && !name.contains(".."),
        "{name}"
    );
}
