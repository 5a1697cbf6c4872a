//! Tests of shared objects, their enforcement and their writes to disk.

use serde_json::{Value, json};
use weft_api::policy::{ChangeReply, ObjectName, Outcome};
use weft_desired::policy::PolicyState;
use weft_gossip::{ObjectKey, ObjectView, Stamp};

use super::*;

fn key(name: &str) -> ObjectKey {
    ObjectKey { kind: "NetworkPolicy".into(), namespace: "prod".into(), name: name.into() }
}

fn policy(name: &str) -> (ObjectKey, Value) {
    let value = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": { "name": name, "namespace": "prod" },
        "spec": { "podSelector": {} },
    });
    (key(name), value)
}

fn apply(engine: &mut Engine, objects: Vec<(ObjectKey, Value)>) -> Call<ChangeReply> {
    let objects =
        objects.into_iter().map(|(key, value)| (key, value.to_string().into_bytes())).collect();
    call(|caller| engine.policy.apply(caller, objects, false, &mut engine.mesh.node, at(0)))
}

/// Returns the last state that was ordered to be enforced.
fn last_order(engine: &mut Engine, disk: &mut BTreeMap<Kind, Saved>) -> Option<PolicyState> {
    let mut ordered = None;
    let mut held_back = Vec::new();
    while let Some(output) = poll(engine, at(0)) {
        match output {
            Output::Policy { token, state } => {
                ordered = Some((*state).clone());
                engine.policy.handle_event(enforced(token));
            }
            Output::Save { kind: Kind::Gossip, token, what } => {
                disk.entry(Kind::Gossip).or_default().write(what);
                engine.handle_saved(Kind::Gossip, token, at(0));
            }
            other => held_back.push(other),
        }
    }
    engine.outputs.extend(held_back);
    ordered
}

#[test]
fn object_changes_are_enforced_after_the_write_and_survive_a_restart() {
    let mut engine = founder(1, Restored::default());
    let mut disk = BTreeMap::new();
    drain(&mut engine, &mut disk, at(0));
    engine.set_clock(1_800_000_000_000, at(0));
    let applied = apply(&mut engine, vec![policy("web"), policy("db")]);
    engine.settle(at(0));
    let outputs: Vec<Output> = std::iter::from_fn(|| engine.poll_output()).collect();
    let [Output::Save { kind: Kind::Gossip, token, what }] = &outputs[..] else {
        panic!("the first output must be a write: {outputs:?}")
    };
    disk.entry(Kind::Gossip).or_default().write(what.clone());
    engine.handle_saved(Kind::Gossip, *token, at(0));
    let state = last_order(&mut engine, &mut disk).expect("an enforcement order");
    let policies: Vec<_> = state.cluster.policies.keys().map(|(_, name)| name.as_str()).collect();
    assert_eq!(policies, ["db", "web"]);
    assert!(applied.is_waiting(), "the reply must be last");
    drain(&mut engine, &mut disk, at(0));
    let reply = applied.reply().unwrap();
    assert!(reply.objects.iter().all(|object| object.outcome == Outcome::Created));

    let mut again = founder(1, restored(&disk));
    let state = last_order(&mut again, &mut disk).expect("an enforcement order");
    assert_eq!(state.cluster.policies.len(), 2);
    let repeated = apply(&mut again, vec![policy("web")]);
    let web = ObjectName {
        kind: "NetworkPolicy".into(),
        namespace: Some("prod".into()),
        name: "web".into(),
    };
    let Engine { policy, mesh: Mesh { node, .. }, .. } = &mut again;
    let mut delete = |name| call(|caller| policy.delete(caller, &[name], false, node, at(0)));
    let missing = delete(ObjectName { name: "gone".into(), ..web.clone() });
    let deleted = delete(web);
    let state = last_order(&mut again, &mut disk).expect("an enforcement order");
    assert_eq!(state.cluster.policies.len(), 1);
    drain(&mut again, &mut disk, at(0));
    assert_eq!(repeated.reply().unwrap().objects[0].outcome, Outcome::Unchanged);
    assert!(missing.reply().unwrap_err().message.contains("not found: NetworkPolicy prod/gone"));
    assert_eq!(deleted.reply().unwrap().objects[0].outcome, Outcome::Deleted);
    assert_eq!(again.object_list(at(0)).len(), 1);
}

#[test]
fn invalid_policy_isolates_its_namespace() {
    use super::super::policy::parse::{Parsed, PolicyObject, read_object};
    let view = |kind: &str, body: &str| ObjectView {
        key: ObjectKey { kind: kind.into(), ..key("web") },
        body: body.as_bytes().into(),
        stamp: Stamp::default(),
        writer: identity(9).name(),
    };
    let other_name = policy("other").1.to_string();
    for garbage in ["", "{", "[]", "{\"kind\":\"Pod\"}", &other_name, "\u{0}"] {
        let Parsed { object, fault } = read_object(&view("NetworkPolicy", garbage));
        let Some(PolicyObject::Policy(policy)) = object else { panic!("{garbage} allows traffic") };
        assert_eq!((policy.namespace.as_str(), policy.name.as_str()), ("prod", "web"));
        assert_eq!((&policy.ingress, &policy.egress), (&Some(vec![]), &Some(vec![])));
        assert!(fault.is_some_and(|fault| fault.cause.contains("all Pods in prod are isolated")));
    }
    let Parsed { object, fault } =
        read_object(&view("NetworkPolicy", &policy("web").1.to_string()));
    assert!(object.is_some() && fault.is_none());
    let Parsed { object, fault } = read_object(&view("Namespace", "{}"));
    let Some(PolicyObject::Namespace(namespace)) = object else {
        panic!("the namespace must remain")
    };
    assert_eq!((namespace.name.as_str(), namespace.labels.len()), ("web", 1));
    assert!(fault.is_some());
    assert!(
        matches!(read_object(&view("ConfigMap", "{}")), Parsed { object: None, fault: None }),
        "unknown kinds are ignored"
    );
}

#[test]
fn pod_that_cannot_be_published_is_refused() {
    let mut engine = founder(1, Restored::default());
    let mut disk = BTreeMap::new();
    drain(&mut engine, &mut disk, at(0));
    let mut long = request("c1");
    long.pod = Some("web".into());
    long.labels.insert("app".into(), "x".repeat(1000));
    let refused = attach(&mut engine, long, at(0));
    drain(&mut engine, &mut disk, at(0));
    let body = refused.reply().unwrap_err();
    assert_eq!(body.code, ErrorCode::Invalid);
    assert_eq!(body.message, "Pod web: text too long in its names, labels or ports");
}

/// Carries out all outputs, and returns the states that were ordered to be enforced.
pub(super) fn orders(
    engine: &mut Engine,
    disk: &mut BTreeMap<Kind, Saved>,
) -> Vec<Arc<PolicyState>> {
    let mut orders = Vec::new();
    while let Some(output) = poll(engine, at(0)) {
        match output {
            Output::Policy { token, state } => {
                orders.push(state);
                engine.policy.handle_event(enforced(token));
            }
            Output::Save { kind, token, what } => {
                disk.entry(kind).or_default().write(what);
                engine.handle_saved(kind, token, at(0));
            }
            _ => {}
        }
    }
    orders
}

#[test]
fn each_pod_change_causes_one_enforcement_order() {
    let mut engine = founder(1, Restored::default());
    let mut disk = BTreeMap::new();
    orders(&mut engine, &mut disk);
    apply(&mut engine, vec![policy("web")]);
    let first = orders(&mut engine, &mut disk).pop().expect("a policy");
    // Pods are attached in the reverse order of their names.
    for container in ["c3", "c2", "c1"] {
        attach(&mut engine, request(container), at(0));
        let ordered = orders(&mut engine, &mut disk);
        assert_eq!(ordered.len(), 1, "{container}");
        assert!(Arc::ptr_eq(&ordered[0].cluster.policies, &first.cluster.policies));
    }
    assert_eq!(engine.mesh.node.pods().count(), 3);
    detach(&mut engine, &query("c2"), at(0));
    assert_eq!(orders(&mut engine, &mut disk).len(), 1);
    assert_eq!(engine.mesh.node.pods().count(), 2);
    attach(&mut engine, request("c1"), at(0));
    assert_eq!(orders(&mut engine, &mut disk).len(), 0, "the Pod is already attached");
}

#[test]
fn policies_know_the_name_of_the_own_host_before_its_record_is_saved() {
    let engine = engine(1, Init::Founder, Restored::default());
    assert_eq!(engine.mesh.node.nickname(engine.name()), None);
    assert_eq!(engine.policy.cluster_for_preview(&engine.mesh).tiers.hosts[0].name, "h1");
}
