//! Tests of watches with the fake API server ([`crate::fake`]), which can fail on request. The
//! clock is tokio's paused one, so waiting takes no time.

use std::time::Duration;

use serde_json::json;
use tokio::sync::mpsc::Receiver;

use crate::fake::{Fake, Response, bookmark, line, list, policy, refusal, status, watch};
use crate::{Event, ObjectId, Resource};

const POLICIES: Resource = Resource::NetworkPolicies;

/// Returns the next events, each as a short text.
async fn next_events(events: &mut Receiver<Event>, count: usize) -> Vec<String> {
    let mut texts = Vec::new();
    for _ in 0..count {
        let next = tokio::time::timeout(Duration::from_secs(600), events.recv()).await;
        let Ok(Some(event)) = next else { panic!("nothing more after {texts:?}") };
        texts.push(match event {
            Event::Listed(_, objects) => {
                let names: Vec<String> = objects.into_iter().map(|object| object.id.name).collect();
                format!("listed {}", names.join(" "))
            }
            Event::Applied(_, object) => format!("applied {}", object.id.name),
            Event::Deleted(_, ObjectId { name, .. }) => format!("deleted {name}"),
            Event::Watching(_) => "watching".to_owned(),
            Event::Failing { answered, why, .. } => format!("failing {answered} {why}"),
            Event::Nodes(nodes) => {
                let nodes: Vec<String> = nodes
                    .into_iter()
                    .map(|node| format!("{}={:?}", node.name, node.addresses))
                    .collect();
                format!("nodes {}", nodes.join(" "))
            }
            Event::Ranges(ranges) => format!("{ranges:?}"),
            Event::PublishError(why) => format!("problem_reported {why:?}"),
        });
    }
    texts
}

fn silence() -> Response {
    Response::LinesThenSilence(Vec::new())
}

fn watches(fake: &Fake) -> Vec<String> {
    fake.requests()
        .into_iter()
        .map(|request| request.target)
        .filter(|target| target.contains("watch=true"))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn ended_watch_resumes_from_the_last_version() {
    let fake = Fake::default();
    let changes = vec![line("ADDED", policy("b", "7")), bookmark("9")];
    fake.script("networkpolicies", [list("5", &[policy("a", "3")]), Response::Lines(changes)]);
    let more = vec![line("DELETED", policy("a", "11"))];
    fake.script("networkpolicies", [Response::LinesThenBreak(more), silence()]);
    fake.script(
        "networkpolicies",
        [Response::LinesThenSilence(vec![line("MODIFIED", policy("b", "12"))])],
    );
    let mut events = watch(&fake, POLICIES);
    assert_eq!(
        next_events(&mut events, 5).await,
        ["listed a", "watching", "applied b", "deleted a", "applied b"]
    );
    let versions: Vec<bool> = watches(&fake)
        .iter()
        .zip(["=5", "=9", "=11", "=11"])
        .map(|(target, version)| target.contains(&format!("resourceVersion{version}")))
        .collect();
    assert_eq!(versions, [true; 4], "{:?}", watches(&fake));
}

#[tokio::test(start_paused = true)]
async fn expired_version_causes_a_new_list() {
    let fake = Fake::default();
    let gone = line("ERROR", status(410, "Expired", "too old resource version: 5 (8)"));
    fake.script("networkpolicies", [list("5", &[policy("a", "3")]), Response::Lines(vec![gone])]);
    fake.script(
        "networkpolicies",
        [list("9", &[policy("b", "8")]), refusal(410, "Expired", "too old resource version")],
    );
    fake.script("networkpolicies", [list("12", &[policy("c", "10")]), silence()]);
    let mut events = watch(&fake, POLICIES);
    assert_eq!(next_events(&mut events, 4).await, ["listed a", "watching", "listed b", "listed c"]);
}

#[tokio::test(start_paused = true)]
async fn malformed_change_causes_a_new_list() {
    let fake = Fake::default();
    let garbage = vec![
        "{\"type\":\"ADDED\",\"object\":{\"metadata\":7}}".to_owned(),
        line("ADDED", policy("z", "8")),
    ];
    fake.script("networkpolicies", [list("5", &[]), Response::Lines(garbage)]);
    fake.script("networkpolicies", [list("9", &[policy("b", "6")]), silence()]);
    let mut events = watch(&fake, POLICIES);
    let texts = next_events(&mut events, 5).await;
    assert!(
        texts[2].starts_with("failing true the response for networkpolicies is not valid"),
        "{texts:?}"
    );
    assert_eq!(
        [&texts[0], &texts[1], &texts[3], &texts[4]],
        ["listed ", "watching", "listed b", "watching"]
    );
}

#[tokio::test(start_paused = true)]
async fn malformed_list_is_reported_once_and_retried() {
    let fake = Fake::default();
    let garbage = Response::Whole(200, "<html>welcome</html>".to_owned());
    fake.script("networkpolicies", vec![garbage; 5]);
    fake.script("networkpolicies", [list("1", &[]), silence()]);
    let mut events = watch(&fake, POLICIES);
    let texts = next_events(&mut events, 3).await;
    assert!(texts[0].starts_with("failing true the response"), "{texts:?}");
    assert_eq!(texts[1..], ["listed ", "watching"]);
}

#[tokio::test(start_paused = true)]
async fn broken_connection_is_reported_only_after_a_second_failure() {
    let fake = Fake::default();
    fake.script("networkpolicies", [list("5", &[]), Response::LinesThenBreak(Vec::new())]);
    fake.script("networkpolicies", vec![Response::Refused; 8]);
    fake.script(
        "networkpolicies",
        [Response::LinesThenSilence(vec![line("ADDED", policy("b", "7"))])],
    );
    let mut events = watch(&fake, POLICIES);
    let texts = next_events(&mut events, 5).await;
    assert_eq!(
        texts,
        [
            "listed ",
            "watching",
            "failing false the API server refused the connection: check that it runs and that its \
             address is correct",
            "watching",
            "applied b"
        ]
    );
    let requests = fake.requests();
    let longest = requests.windows(2).map(|pair| pair[1].at - pair[0].at).max().unwrap();
    assert!(longest <= Duration::from_secs(5), "{longest:?}");
}

#[tokio::test(start_paused = true)]
async fn failure_is_reported_again_only_if_the_reason_changes() {
    let fake = Fake::default();
    let forbidden = refusal(
        403,
        "Forbidden",
        "networkpolicies.networking.k8s.io is forbidden: User \
         \"system:serviceaccount:kube-system:weft\" cannot list resource \"networkpolicies\" in \
         API group \"networking.k8s.io\" at the cluster scope",
    );
    fake.script("networkpolicies", vec![forbidden; 3]);
    fake.script("networkpolicies", vec![refusal(401, "Unauthorized", "Unauthorized"); 3]);
    fake.script(
        "networkpolicies",
        vec![refusal(503, "ServiceUnavailable", "apiserver is shutting down"); 2],
    );
    fake.script("networkpolicies", [list("1", &[]), silence()]);
    let mut events = watch(&fake, POLICIES);
    assert_eq!(
        next_events(&mut events, 5).await,
        [
            "failing true the service account system:serviceaccount:kube-system:weft is not \
             allowed to list networkpolicies: grant the permission as in \
             deploy/kubernetes/weft.yaml",
            "failing true the API server rejected the credentials (Unauthorized): renew the token \
             or certificate of the service account or kubeconfig",
            "failing false the API server is temporarily unable to list networkpolicies (503: \
             apiserver is shutting down): check the API server and its etcd",
            "listed ",
            "watching",
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn silent_watch_is_replaced_within_a_minute() {
    let fake = Fake::default();
    fake.script("networkpolicies", [list("5", &[]), silence(), silence(), silence()]);
    let mut events = watch(&fake, POLICIES);
    assert_eq!(next_events(&mut events, 2).await, ["listed ", "watching"]);
    tokio::time::sleep(Duration::from_secs(180)).await;
    let times: Vec<_> = fake.requests().into_iter().skip(1).map(|request| request.at).collect();
    assert!(times.len() >= 4, "{times:?}");
    assert!(times.windows(2).all(|pair| pair[1] - pair[0] <= Duration::from_secs(60)), "{times:?}");
}

#[tokio::test(start_paused = true)]
async fn watches_that_end_at_once_are_rate_limited() {
    let fake = Fake::default();
    fake.script("networkpolicies", [list("5", &[])]);
    fake.script("networkpolicies", vec![Response::Lines(Vec::new()); 1000]);
    let _events = watch(&fake, POLICIES);
    tokio::time::sleep(Duration::from_secs(60)).await;
    let count = watches(&fake).len();
    assert!((30..=61).contains(&count), "{count}");
}

#[tokio::test(start_paused = true)]
async fn full_queue_loses_no_events_and_closed_queue_ends_the_watch() {
    let fake = Fake::default();
    let many: Vec<String> =
        (0..500).map(|i| line("ADDED", policy(&format!("p{i}"), &format!("{}", 6 + i)))).collect();
    fake.script("networkpolicies", [list("5", &[]), Response::LinesThenSilence(many)]);
    let (sender, mut events) = tokio::sync::mpsc::channel(1);
    let (own, _) = tokio::sync::watch::channel(None);
    let task = tokio::spawn(crate::watch::run(
        POLICIES,
        "node-1".to_owned(),
        false,
        fake.dial(),
        sender,
        own,
    ));
    tokio::time::sleep(Duration::from_secs(1)).await;
    let texts = next_events(&mut events, 502).await;
    let expected: Vec<String> = (0..500).map(|i| format!("applied p{i}")).collect();
    assert_eq!(texts[2..], expected);
    drop(events);
    tokio::time::timeout(Duration::from_secs(60), task).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn nodes_are_reported_only_if_a_relevant_field_changes() {
    let fake = Fake::default();
    let node = |name: &str, version: &str, address: &str| {
        json!({ "kind": "Node", "apiVersion": "v1", "metadata": { "name": name, "uid": name, "resourceVersion": version },
            "status": { "addresses": [{ "type": "InternalIP", "address": address }], "conditions": [{ "type": "Ready", "lastHeartbeatTime": version }] } })
    };
    let changes = vec![
        line("MODIFIED", node("node-1", "6", "192.0.2.1")),
        line("MODIFIED", node("node-1", "7", "192.0.2.9")),
        line("MODIFIED", node("node-1", "8", "192.0.2.9")),
        line("DELETED", node("node-2", "9", "192.0.2.2")),
    ];
    fake.script(
        "nodes",
        [
            list("5", &[node("node-1", "1", "192.0.2.1"), node("node-2", "2", "192.0.2.2")]),
            Response::LinesThenSilence(changes),
        ],
    );
    let mut events = watch(&fake, Resource::Nodes);
    assert_eq!(
        next_events(&mut events, 4).await,
        [
            "nodes node-1=[192.0.2.1] node-2=[192.0.2.2]",
            "watching",
            "nodes node-1=[192.0.2.9] node-2=[192.0.2.2]",
            "nodes node-1=[192.0.2.9]"
        ]
    );
}

const TIERS: Resource = Resource::ClusterNetworkPolicies;
const DEFINITIONS: &str = "customresourcedefinitions";

fn not_found() -> Response {
    Response::Whole(404, "404 page not found".to_owned())
}

fn definition() -> serde_json::Value {
    json!({"metadata": {"name": crate::definition::NAME, "resourceVersion": "2"}})
}

#[tokio::test(start_paused = true)]
async fn definition_that_comes_and_goes_is_no_failure() {
    let fake = Fake::default();
    let missing = || [not_found(), not_found()];
    fake.script(TIERS.as_str(), missing());
    fake.script(
        DEFINITIONS,
        [list("1", &[]), Response::LinesThenSilence(vec![line("ADDED", definition())])],
    );
    // It is not served at once, and then only in the older version.
    fake.script(TIERS.as_str(), missing());
    fake.script(DEFINITIONS, [list("2", &[definition()])]);
    fake.script(TIERS.as_str(), [not_found(), list("3", &[]), list("3", &[policy("a", "3")])]);
    fake.script(TIERS.as_str(), [Response::Lines(Vec::new()), not_found()]);
    fake.script(TIERS.as_str(), missing());
    fake.script(DEFINITIONS, [list("4", &[]), silence()]);
    let texts = next_events(&mut watch(&fake, TIERS), 4).await;
    assert_eq!(texts, ["listed ", "watching", "listed a", "listed "]);
    assert!(watches(&fake).iter().any(|it| it.contains("/v1alpha2/clusternetworkpolicies")));
}

#[tokio::test(start_paused = true)]
async fn policies_stay_while_their_definition_exists() {
    let fake = Fake::default();
    fake.script(TIERS.as_str(), vec![not_found(); 40]);
    fake.script(DEFINITIONS, vec![list("2", &[definition()]); 20]);
    let texts = next_events(&mut watch(&fake, TIERS), 1).await;
    assert!(
        texts[0].starts_with("failing true the definition of ClusterNetworkPolicy serves neither"),
        "{texts:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn role_without_the_permissions_fails_only_once_the_definition_exists() {
    let fake = Fake::default();
    let forbidden = || refusal(403, "Forbidden", "forbidden");
    let found = json!({"groupVersion": "g/v", "resources": [
        {"name": TIERS.as_str(), "singularName": "", "namespaced": false, "kind": "k", "verbs": []},
    ]});
    fake.script(TIERS.as_str(), vec![forbidden(); 3]);
    fake.script(DEFINITIONS, [forbidden()]);
    fake.script("v1alpha2", [not_found()]);
    fake.script("v1beta1", [not_found(), Response::Whole(200, found.to_string())]);
    let texts = next_events(&mut watch(&fake, TIERS), 3).await;
    assert_eq!(texts[..2], ["listed ", "watching"]);
    assert!(texts[2].contains("is not allowed to list clusternetworkpolicies"), "{texts:?}");
}
