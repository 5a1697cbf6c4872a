//! Tests of API mode without an API server.

mod api_mesh;
mod attach_queue;
mod deleted_nodes;
mod mirror;
mod origin;
mod policies;
mod ring;
mod tiers;
mod watches;

use serde_json::{Value, json};
use weft_desired::kubernetes::{Event, NodeInfo, Object, ObjectId, Resource, StatusUpdate};
use weft_desired::policy::PolicyState;
use weft_policy::Pod;

use self::api_mesh::ApiMesh;
use super::*;

/// The name of this node's Node in all tests.
const OWN: &str = "n1";

/// Creates a founder in API mode.
fn founder_in_api_mode(restored: Restored) -> Engine {
    in_api_mode(1, Init::Founder, restored)
}

fn in_api_mode(n: u8, init: Init, restored: Restored) -> Engine {
    let mut engine = engine_with(n, init, restored, |settings| {
        settings.launch_peers = BTreeSet::new();
        settings.kubernetes =
            Some(KubernetesSettings { node: format!("n{n}"), ..Default::default() });
    });
    engine.set_clock(1_786_042_538_000, at(0));
    engine
}

fn handle(engine: &mut Engine, event: Event, now: Time) {
    engine.handle_kubernetes([event], now);
}

fn node(n: u8, peer: Option<u8>) -> NodeInfo {
    NodeInfo {
        name: format!("n{n}"),
        uid: format!("uid-{n}"),
        addresses: vec![format!("10.0.0.{n}").parse().unwrap()],
        peer: peer.map(|peer| identity(peer).name().to_string()),
        external: Vec::new(),
        is_ready: false,
        labels: BTreeMap::new(),
    }
}

fn id(namespace: &str, name: &str) -> ObjectId {
    ObjectId { namespace: namespace.into(), name: name.into() }
}

fn namespace(name: &str, labels: Value) -> Object {
    let value = json!({
        "apiVersion": "v1", "kind": "Namespace",
        "metadata": { "name": name, "labels": labels, "uid": name, "resourceVersion": "7" },
    });
    Object { id: id("", name), uid: name.into(), value }
}

fn policy(name: &str, spec: Value) -> Object {
    let value = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "spec": spec,
        "metadata": {
            "name": name, "namespace": "prod", "uid": name, "managedFields": [{}],
            "creationTimestamp": "2026-08-06T18:55:38Z",
        },
    });
    Object { id: id("prod", name), uid: name.into(), value }
}

/// Creates a ClusterNetworkPolicy that keeps all Pods from these peers.
fn cluster_policy(name: &str, to: Value) -> Object {
    let value = json!({
        "apiVersion": "policy.networking.k8s.io/v1beta1", "kind": "ClusterNetworkPolicy", "metadata": { "name": name },
        "spec": { "tier": "Admin", "priority": 1, "subject": { "namespaces": {} }, "egress": [{ "action": "Deny", "to": to }] },
    });
    Object { id: id("", name), uid: name.into(), value }
}

/// Creates a Pod in the namespace `prod`. Its UID consists of its name and a number.
fn pod(name: &str, uid: u8, labels: Value, phase: &str) -> Object {
    let uid = format!("{name}-{uid}");
    let port = |name: &str, number: u16| json!({ "name": name, "containerPort": number });
    let value = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": name, "namespace": "prod", "uid": uid, "labels": labels },
        "spec": {
            "nodeName": OWN,
            "containers": [{ "name": "c", "ports": [port("web", 80)] }],
            "initContainers": [
                { "name": "once", "ports": [port("gone", 1)] },
                { "name": "sidecar", "restartPolicy": "Always", "ports": [port("side", 81)] },
            ],
        },
        "status": { "phase": phase },
    });
    Object { id: id("prod", name), uid, value }
}

/// Delivers the first lists of all resources that an attach needs.
fn handle_lists(engine: &mut Engine, policies: Vec<Object>, pods: Vec<Object>) {
    let namespaces = vec![namespace("prod", json!({ "stage": "production" }))];
    for (resource, objects) in [
        (Resource::Namespaces, namespaces),
        (Resource::NetworkPolicies, policies),
        (Resource::ClusterNetworkPolicies, Vec::new()),
        (Resource::Pods, pods),
    ] {
        handle(engine, Event::Listed(resource, objects), at(1));
    }
}

fn unreachable(resource: Resource) -> Event {
    Event::Failing { resource, why: "no route to 10.0.0.9".into(), answered: false }
}

fn forbidden(resource: Resource) -> Event {
    let why = format!("the service account may not list {}", resource.as_str());
    Event::Failing { resource, why, answered: true }
}

fn attach_request(container: &str, name: &str, uid: Option<&str>) -> AttachRequest {
    AttachRequest {
        namespace: Some("prod".into()),
        pod: Some(name.into()),
        uid: uid.map(str::to_owned),
        labels: BTreeMap::from([("from".to_owned(), "runtime".to_owned())]),
        ..request(container)
    }
}

/// The collected outputs: status updates, and the last state that was ordered to be enforced.
#[derive(Debug, Default)]
struct Outputs {
    updates: Vec<StatusUpdate>,
    state: Option<PolicyState>,
}

impl Outputs {
    fn policies(&self) -> Vec<&str> {
        let state = self.state.as_ref().expect("an enforcement order");
        state.cluster.policies.keys().map(|(_, name)| name.as_str()).collect()
    }

    fn pod(&self, name: &str) -> &Pod {
        let state = self.state.as_ref().expect("an enforcement order");
        state
            .cluster
            .pods
            .iter()
            .find(|pod| pod.name == name)
            .expect("the Pod in the enforced state")
    }
}

fn collect(engine: &mut Engine, disk: &mut BTreeMap<Kind, Saved>, now: Time) -> Outputs {
    let mut outputs = Outputs::default();
    while let Some(output) = poll(engine, now) {
        match output {
            Output::Save { kind, token, what } => {
                disk.entry(kind).or_default().write(what);
                engine.handle_saved(kind, token, now);
            }
            Output::Policy { token, state } => {
                outputs.state = Some((*state).clone());
                engine.policy.handle_event(enforced(token));
            }
            Output::Host { token, .. } => engine.pods.handle_host(token, Ok(())),
            Output::Kubernetes(update) => outputs.updates.push(update),
            Output::Reply(reply) => reply.send(),
            _ => {}
        }
    }
    outputs
}

/// Lets time pass, and handles everything that is due.
fn pass(engine: &mut Engine, disk: &mut BTreeMap<Kind, Saved>, until: Time) -> Outputs {
    let mut all = Outputs::default();
    loop {
        let next = engine.poll_timeout().filter(|due| *due <= until).unwrap_or(until);
        engine.handle_timeout(next);
        let more = collect(engine, disk, next);
        all.updates.extend(more.updates);
        all.state = more.state.or(all.state);
        if next == until {
            return all;
        }
    }
}

fn warnings(engine: &Engine, now: Time) -> Vec<String> {
    engine.status(now).warnings
}

/// Returns the only warning that contains `words`.
fn warning(engine: &Engine, words: &str, now: Time) -> String {
    let all = warnings(engine, now);
    let found: Vec<_> = all.iter().filter(|text| text.contains(words)).collect();
    assert_eq!(found.len(), 1, "{words}: {all:?}");
    found[0].clone()
}

#[test]
fn events_are_ignored_outside_of_api_mode() {
    let mut engine = founder(1, Restored::default());
    let mut disk = BTreeMap::new();
    collect(&mut engine, &mut disk, at(0));
    handle(&mut engine, Event::Nodes(vec![node(2, None)]), at(1));
    assert_eq!(engine.status(at(1)).router.targets, ["h9:6783"]);
    assert_eq!(engine.status(at(1)).kubernetes, None);
    let attached = attach(&mut engine, request("c1"), at(1));
    collect(&mut engine, &mut disk, at(1));
    assert!(attached.reply().is_ok());
    assert!(!disk.contains_key(&Kind::Kubernetes));
}

#[test]
fn node_without_pods_has_its_address_before_it_is_ready() {
    let (mut engine, mut disk) = (founder_in_api_mode(Restored::default()), BTreeMap::new());
    collect(&mut engine, &mut disk, at(0));
    assert!(engine.pods.host_attachment().is_none(), "no rules protect an address yet");
    handle_lists(&mut engine, Vec::new(), Vec::new());
    while let Some(output) = poll(&mut engine, at(1)) {
        match output {
            Output::Save { kind, token, what } => {
                disk.entry(kind).or_default().write(what);
                engine.handle_saved(kind, token, at(1));
            }
            Output::Policy { token, .. } => engine.policy.handle_event(enforced(token)),
            Output::Host { token, .. } => engine.pods.handle_host(token, Err("busy".to_owned())),
            Output::Kubernetes(StatusUpdate::Node { up, .. }) => assert!(!up),
            _ => {}
        }
    }
    assert!(!engine.ready(at(1)));
    pass(&mut engine, &mut disk, at(3));
    assert!(engine.ready(at(3)));
    assert!(engine.pods.gateway().exposed_to.is_empty());
    call(|caller| engine.pods.expose(caller, &mut engine.mesh.node, at(3)));
    pass(&mut engine, &mut disk, at(3));
    assert!(!engine.pods.gateway().exposed_to.is_empty());
    let hidden = call(|caller| engine.pods.hide(caller, &mut engine.mesh.node, at(3)));
    pass(&mut engine, &mut disk, at(3));
    assert_eq!(hidden.reply().unwrap().detached, []);
    assert!(engine.pods.gateway().exposed_to.is_empty());
    assert_eq!(engine.pods.host_addresses().len(), 1);

    pass(&mut engine, &mut disk, at(10));
    let updates = collect(&mut founder_in_api_mode(restored(&disk)), &mut disk, at(0)).updates;
    assert!(matches!(updates[..], [StatusUpdate::Node { up: true, .. }]), "{updates:?}");
}
