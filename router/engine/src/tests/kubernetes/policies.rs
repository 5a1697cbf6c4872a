//! Tests of policies and namespaces from the API.

use weft_api::error::ErrorCode;
use weft_api::policy::ObjectName;

use super::*;

pub(super) fn start(policies: Vec<Object>) -> (Engine, BTreeMap<Kind, Saved>, Outputs) {
    let mut engine = founder_in_api_mode(Restored::default());
    let mut disk = BTreeMap::new();
    collect(&mut engine, &mut disk, at(0));
    handle_lists(&mut engine, policies, Vec::new());
    let outputs = collect(&mut engine, &mut disk, at(1));
    (engine, disk, outputs)
}

#[test]
fn changes_of_policies_and_namespaces_are_enforced() {
    let (mut engine, mut disk, outputs) = start(vec![policy("a", json!({ "podSelector": {} }))]);
    assert_eq!(outputs.policies(), ["a"]);
    let state = outputs.state.as_ref().unwrap();
    assert_eq!(state.cluster.namespaces["prod"].labels["stage"], "production");
    let b = policy("b", json!({ "podSelector": {} }));
    handle(&mut engine, Event::Applied(Resource::NetworkPolicies, b), at(2));
    handle(&mut engine, Event::Deleted(Resource::NetworkPolicies, id("prod", "a")), at(2));
    assert_eq!(collect(&mut engine, &mut disk, at(2)).policies(), ["b"]);
    // A list replaces all previous objects.
    let c = policy("c", json!({ "podSelector": {} }));
    handle(&mut engine, Event::Listed(Resource::NetworkPolicies, vec![c]), at(3));
    assert_eq!(collect(&mut engine, &mut disk, at(3)).policies(), ["c"]);
    let rows = engine.object_list(at(3));
    let rows: Vec<_> =
        rows.iter().map(|r| (r.id.name.as_str(), r.written_ms, r.writer.as_str())).collect();
    assert_eq!(rows, [("prod", 0, "kubernetes"), ("c", 1_786_042_538_000, "kubernetes")]);
}

#[test]
fn policies_survive_a_restart_while_the_api_is_unreachable() {
    let (mut engine, mut disk, _) = start(vec![policy("a", json!({ "podSelector": {} }))]);
    let web = pod("web", 1, json!({ "app": "a" }), "Running");
    handle(&mut engine, Event::Applied(Resource::Pods, web), at(1));
    attach(&mut engine, attach_request("c1", "web", Some("web-1")), at(1));
    collect(&mut engine, &mut disk, at(1));
    assert!(!disk.contains_key(&Kind::Kubernetes), "changes are not written at once");
    pass(&mut engine, &mut disk, at(3));
    let written = disk[&Kind::Kubernetes].clone();

    let mut engine = founder_in_api_mode(restored(&disk));
    let first = collect(&mut engine, &mut disk, at(0));
    assert_eq!(first.policies(), ["a"]);
    assert_eq!(*first.pod("web").labels, BTreeMap::from([("app".into(), "a".into())]));
    for resource in Resource::ALL {
        handle(&mut engine, unreachable(resource), at(1));
    }
    let attached = attach(&mut engine, attach_request("c2", "new", Some("new-1")), at(1));
    let served = collect(&mut engine, &mut disk, at(1));
    assert!(attached.reply().is_ok() && served.policies() == ["a"]);
    assert!(engine.ready(at(1)));
    pass(&mut engine, &mut disk, at(100));
    assert!(disk[&Kind::Kubernetes] == written, "there were no changes");
    assert_eq!(engine.kubernetes.as_mut().unwrap().unsaved_state(), None);
}

#[test]
fn unsaved_state_is_written_at_the_end() {
    let (mut engine, _, _) = start(vec![policy("a", json!({ "podSelector": {} }))]);
    let bytes = engine.kubernetes.as_mut().unwrap().unsaved_state().expect("changes");
    assert!(String::from_utf8(bytes).unwrap().contains("\"name\":\"a\""));
    assert_eq!(engine.kubernetes.as_mut().unwrap().unsaved_state(), None);
}

#[test]
fn rules_stay_until_policies_are_known() {
    let (mut engine, mut disk, _) = start(vec![policy("a", json!({ "podSelector": {} }))]);
    let web = pod("web", 1, json!({}), "Running");
    handle(&mut engine, Event::Applied(Resource::Pods, web), at(1));
    attach(&mut engine, attach_request("c1", "web", Some("web-1")), at(1));
    collect(&mut engine, &mut disk, at(1));
    // The disk has the Pod, but has lost the policies.
    disk.remove(&Kind::Kubernetes);
    let mut engine = founder_in_api_mode(restored(&disk));
    assert!(collect(&mut engine, &mut disk, at(0)).state.is_none());
    handle(&mut engine, Event::Listed(Resource::Namespaces, Vec::new()), at(1));
    assert!(collect(&mut engine, &mut disk, at(1)).state.is_none());
    let a = policy("a", json!({ "podSelector": {} }));
    handle(&mut engine, Event::Listed(Resource::NetworkPolicies, vec![a]), at(1));
    assert!(collect(&mut engine, &mut disk, at(1)).state.is_none());
    handle(&mut engine, Event::Listed(Resource::ClusterNetworkPolicies, Vec::new()), at(1));
    assert_eq!(collect(&mut engine, &mut disk, at(1)).policies(), ["a"]);
}

#[test]
fn invalid_policy_isolates_and_causes_one_event() {
    let strange =
        policy("odd", json!({ "podSelector": {}, "ingress": [{ "from": [{ "x": 1 }] }] }));
    let (mut engine, mut disk, first) = start(vec![strange.clone()]);
    assert_eq!(first.policies(), ["odd"]);
    let key = ("prod".to_owned(), "odd".to_owned());
    let policy = first.state.as_ref().unwrap().cluster.policies[&key].clone();
    assert!(policy.ingress.iter().flatten().all(|rule| !rule.usable));
    warning(&engine, "NetworkPolicy prod/odd from the Kubernetes API: ", at(1));
    assert!(first.updates.iter().all(|update| !matches!(update, StatusUpdate::Warning { .. })));
    let updates = pass(&mut engine, &mut disk, at(10)).updates;
    let [StatusUpdate::Warning { resource, id: of, uid, reason, message }] = &updates[..] else {
        panic!("there must be one Event: {updates:?}")
    };
    assert_eq!(
        (*resource, of, *reason),
        (Resource::NetworkPolicies, &id("prod", "odd"), "NotUnderstood")
    );
    assert_eq!(uid.as_deref(), Some("odd"));
    assert!(message.starts_with("weft: "), "{message}");
    handle(&mut engine, Event::Listed(Resource::NetworkPolicies, vec![strange]), at(11));
    assert!(pass(&mut engine, &mut disk, at(30)).updates.is_empty());
    handle(&mut engine, Event::Deleted(Resource::NetworkPolicies, id("prod", "odd")), at(31));
    collect(&mut engine, &mut disk, at(31));
    assert!(warnings(&engine, at(31)).iter().all(|text| !text.contains("odd")));
}

#[test]
fn object_changes_are_refused_in_api_mode() {
    let (mut engine, mut disk, _) = start(Vec::new());
    let key = weft_gossip::ObjectKey {
        kind: "NetworkPolicy".into(),
        namespace: "prod".into(),
        name: "web".into(),
    };
    let applied = call(|caller| {
        engine.policy.apply(
            caller,
            vec![(key, b"{}".to_vec())],
            false,
            &mut engine.mesh.node,
            at(2),
        );
    });
    let name = ObjectName { kind: "Namespace".into(), namespace: None, name: "prod".into() };
    let deleted =
        call(|caller| engine.policy.delete(caller, &[name], false, &mut engine.mesh.node, at(2)));
    collect(&mut engine, &mut disk, at(2));
    let refused = applied.reply().unwrap_err();
    assert_eq!(refused.code, ErrorCode::Conflict);
    assert_eq!(
        refused.message,
        "NetworkPolicy prod/web cannot be changed here, because this node takes policies and namespaces \
         from the Kubernetes API: use `kubectl apply`"
    );
    assert!(deleted.reply().unwrap_err().message.ends_with("use `kubectl delete`"));
}

#[test]
fn writes_follow_the_change_and_a_restart_has_it() {
    let numbered = |n: u32| policy(&format!("p{n}"), json!({ "podSelector": {} }));
    let (mut engine, mut disk, _) = start((0..200).map(numbered).collect());
    let web = |phase| Event::Applied(Resource::Pods, pod("web", 1, json!({ "app": "a" }), phase));
    handle(&mut engine, web("Pending"), at(1));
    pass(&mut engine, &mut disk, at(10));
    let whole = disk[&Kind::Kubernetes].clone();
    handle(&mut engine, web("Running"), at(11));
    pass(&mut engine, &mut disk, at(20));
    assert!(!disk.contains_key(&Kind::KubernetesChanges));

    handle(&mut engine, Event::Applied(Resource::NetworkPolicies, numbered(200)), at(21));
    handle(&mut engine, Event::Deleted(Resource::NetworkPolicies, numbered(0).id), at(21));
    pass(&mut engine, &mut disk, at(30));
    assert!(
        disk[&Kind::Kubernetes] == whole && disk[&Kind::KubernetesChanges].snapshot.len() < 1000
    );
    let after_restart = |disk: &BTreeMap<Kind, Saved>| {
        let collected = collect(&mut founder_in_api_mode(restored(disk)), &mut disk.clone(), at(0));
        ["p0", "p1", "p200"].map(|name| collected.policies().contains(&name))
    };
    assert_eq!(after_restart(&disk), [false, true, true]);

    // The changes do not apply to a later whole state.
    handle(&mut engine, Event::Applied(Resource::NetworkPolicies, numbered(0)), at(31));
    disk.get_mut(&Kind::Kubernetes).unwrap().snapshot =
        engine.kubernetes.as_mut().unwrap().unsaved_state().unwrap();
    assert_eq!(after_restart(&disk), [true; 3]);
}

#[test]
fn running_pod_of_another_network_causes_a_warning() {
    let (mut engine, ..) = start(Vec::new());
    for (address, phase, warns) in [
        ("10.244.0.5", "Running", true),
        ("10.244.0.5", "Failed", false),
        ("10.32.0.5", "Running", false),
    ] {
        let mut web = pod("web", 1, json!({}), phase);
        web.value["status"]["podIPs"] = json!([{ "ip": address }]);
        handle(&mut engine, Event::Applied(Resource::Pods, web), at(2));
        assert_eq!(
            warnings(&engine, at(2)).concat().contains("(prod/web at 10."),
            warns,
            "{address} {phase}"
        );
    }
}
