//! Tests of requests for addresses in API mode.

use super::*;
use crate::tests::objects::orders;

fn start() -> (Engine, BTreeMap<Kind, Saved>) {
    let mut engine = founder_in_api_mode(Restored::default());
    let mut disk = BTreeMap::new();
    collect(&mut engine, &mut disk, at(0));
    (engine, disk)
}

#[test]
fn attach_waits_for_the_lists_and_the_pod() {
    let (mut engine, mut disk) = start();
    let attached = attach(&mut engine, attach_request("c1", "web", Some("web-1")), at(0));
    collect(&mut engine, &mut disk, at(0));
    assert!(attached.is_waiting());
    handle_lists(&mut engine, Vec::new(), Vec::new());
    collect(&mut engine, &mut disk, at(1));
    // Another Pod with the same name does not count.
    let labels = json!({ "app": "web" });
    for uid in [2, 1] {
        assert!(attached.is_waiting());
        let event = Event::Applied(Resource::Pods, pod("web", uid, labels.clone(), "Pending"));
        handle(&mut engine, event, at(2));
        let outputs = collect(&mut engine, &mut disk, at(2));
        if uid == 1 {
            assert_eq!(*outputs.pod("web").labels, BTreeMap::from([("app".into(), "web".into())]));
        }
    }
    assert!(attached.reply().is_ok());
    // A repeated request does not wait, whatever the state of the API.
    handle(&mut engine, forbidden(Resource::Pods), at(3));
    let repeated = attach(&mut engine, attach_request("c1", "web", Some("web-1")), at(3));
    collect(&mut engine, &mut disk, at(3));
    assert!(repeated.reply().is_ok());
    assert_eq!(engine.kubernetes.as_ref().unwrap().metrics().unknown_pods, 0);
}

#[test]
fn attach_of_an_unknown_pod_fails_after_the_deadline() {
    let (mut engine, mut disk) = start();
    let refused = attach(&mut engine, attach_request("c1", "web", Some("web-1")), at(0));
    pass(&mut engine, &mut disk, at(29));
    assert!(refused.is_waiting());
    pass(&mut engine, &mut disk, at(30));
    assert_eq!(
        refused.reply().unwrap_err().message,
        "the NetworkPolicies of this cluster are not known yet: nodes, namespaces, networkpolicies, clusternetworkpolicies, pods: \
         no answer yet (gave up after 30 s)"
    );
    handle_lists(&mut engine, Vec::new(), Vec::new());
    let refused = attach(&mut engine, attach_request("c1", "web", Some("web-1")), at(40));
    pass(&mut engine, &mut disk, at(70));
    assert_eq!(
        refused.reply().unwrap_err().message,
        "the Kubernetes API has no Pod prod/web with uid web-1 on node n1: check --kubernetes-node (gave \
         up after 30 s)"
    );
    // A Pod that the API server refuses to list is not attached either.
    handle(&mut engine, forbidden(Resource::Pods), at(80));
    let refused = attach(&mut engine, attach_request("c1", "web", Some("web-1")), at(80));
    pass(&mut engine, &mut disk, at(109));
    assert!(refused.is_waiting());
    pass(&mut engine, &mut disk, at(110));
    assert!(refused.reply().unwrap_err().message.contains("prod/web"));
    assert_eq!(engine.status(at(110)).ipam.active, 1, "only the host has an address");
}

#[test]
fn pods_are_attached_with_known_data_while_the_api_is_unreachable() {
    let (mut engine, mut disk) = start();
    let closed = policy("closed", json!({ "podSelector": {} }));
    handle_lists(
        &mut engine,
        vec![closed],
        vec![pod("known", 1, json!({ "app": "a" }), "Pending")],
    );
    collect(&mut engine, &mut disk, at(1));
    let attached = attach(&mut engine, attach_request("c1", "web", Some("web-1")), at(2));
    collect(&mut engine, &mut disk, at(2));
    assert!(attached.is_waiting());
    handle(&mut engine, unreachable(Resource::Pods), at(3));
    let served = collect(&mut engine, &mut disk, at(3));
    assert!(attached.reply().is_ok());
    assert_eq!(served.pod("web").labels["from"], "runtime");
    assert_eq!(served.policies(), ["closed"]);
    attach(&mut engine, attach_request("c2", "known", Some("known-1")), at(4));
    let served = collect(&mut engine, &mut disk, at(4));
    assert_eq!(*served.pod("known").labels, BTreeMap::from([("app".into(), "a".into())]));
    assert_eq!(engine.kubernetes.as_ref().unwrap().metrics().unknown_pods, 1);
    // When the API is reachable again, its data takes effect at once.
    let web = pod("web", 1, json!({ "app": "web" }), "Running");
    handle(&mut engine, Event::Listed(Resource::Pods, vec![web]), at(9));
    let outputs = collect(&mut engine, &mut disk, at(9));
    assert_eq!(*outputs.pod("web").labels, BTreeMap::from([("app".into(), "web".into())]));
    assert_eq!(
        outputs.pod("known").labels["app"],
        "a",
        "a deleted Pod keeps its labels while it is attached"
    );
}

#[test]
fn attach_fails_at_once_without_policies_or_api() {
    let (mut engine, mut disk) = start();
    for resource in Resource::ALL {
        handle(&mut engine, unreachable(resource), at(1));
    }
    let refused = [
        attach(&mut engine, attach_request("c1", "web", Some("web-1")), at(1)),
        attach(&mut engine, request("c2"), at(1)),
    ];
    let outputs = collect(&mut engine, &mut disk, at(1));
    let why = "the NetworkPolicies of this cluster are not known yet: nodes, namespaces, networkpolicies, clusternetworkpolicies, \
               pods: no route to 10.0.0.9";
    assert_eq!(refused.map(|refused| refused.reply().unwrap_err().message), [why, why]);
    assert!(outputs.state.is_none(), "the rules in the kernel stay");
    assert!(!engine.ready(at(1)));
}

#[test]
fn detach_cancels_a_waiting_attach() {
    let (mut engine, mut disk) = start();
    let attached = attach(&mut engine, attach_request("c1", "web", Some("web-1")), at(0));
    detach(&mut engine, &query("c1"), at(1));
    collect(&mut engine, &mut disk, at(1));
    let message = attached.reply().unwrap_err().message;
    assert!(message.contains("was detached during the request"), "{message}");
    handle_lists(&mut engine, Vec::new(), vec![pod("web", 1, json!({}), "Running")]);
    assert_eq!(engine.status(at(1)).ipam.active, 0);
}

#[test]
fn pod_data_from_the_api_is_enforced_and_published() {
    let (mut engine, mut disk) = start();
    handle_lists(&mut engine, Vec::new(), vec![pod("web", 1, json!({ "app": "a" }), "Running")]);
    attach(&mut engine, attach_request("c1", "web", Some("web-1")), at(1));
    let outputs = collect(&mut engine, &mut disk, at(1));
    let ports: Vec<_> =
        outputs.pod("web").ports.iter().map(|port| (port.name.as_str(), port.number)).collect();
    assert_eq!(ports, [("web", 80), ("side", 81)]);
    let published_labels = |engine: &Engine| {
        let labels = |(_, pod): (_, weft_gossip::PodInfo)| pod.labels;
        engine
            .mesh
            .node
            .pods()
            .flat_map(labels)
            .map(|(key, value)| key + "=" + &value)
            .collect::<Vec<_>>()
    };
    assert_eq!(published_labels(&engine), ["app=a"]);
    assert_eq!(engine.select(&query("c1"))[0].labels["app"], "a");

    let event = Event::Applied(Resource::Pods, pod("web", 1, json!({ "app": "b" }), "Running"));
    handle(&mut engine, event, at(2));
    let ordered = orders(&mut engine, &mut disk);
    let [state] = &ordered[..] else { panic!("{} orders", ordered.len()) };
    assert_eq!(state.cluster.pods[0].labels["app"], "b");
    let before = outputs.state.unwrap();
    assert!(Arc::ptr_eq(&state.cluster.policies, &before.cluster.policies));
    assert_eq!(published_labels(&engine), ["app=b"]);

    let event = Event::Applied(Resource::Pods, pod("web", 1, json!({ "app": "b" }), "Failed"));
    handle(&mut engine, event, at(3));
    let outputs = collect(&mut engine, &mut disk, at(3));
    assert!(outputs.pod("web").finished);
    assert!(published_labels(&engine).is_empty());
}

#[test]
fn deleted_pod_keeps_its_labels_until_detached() {
    let (mut engine, mut disk) = start();
    handle_lists(&mut engine, Vec::new(), vec![pod("web", 1, json!({ "app": "a" }), "Running")]);
    attach(&mut engine, attach_request("c1", "web", Some("web-1")), at(1));
    collect(&mut engine, &mut disk, at(1));
    handle(&mut engine, Event::Deleted(Resource::Pods, id("prod", "web")), at(2));
    // This is the next Pod of a StatefulSet, with the same name.
    let next = pod("web", 2, json!({ "app": "b" }), "Pending");
    handle(&mut engine, Event::Applied(Resource::Pods, next), at(2));
    attach(&mut engine, attach_request("c2", "web", Some("web-2")), at(2));
    let outputs = collect(&mut engine, &mut disk, at(2)).state.unwrap();
    let labels: Vec<_> =
        outputs.cluster.pods.iter().map(|pod| pod.labels["app"].as_str()).collect();
    assert_eq!(labels, ["a", "b"]);
    detach(&mut engine, &query("c1"), at(3));
    handle(&mut engine, Event::Listed(Resource::Pods, Vec::new()), at(3));
    collect(&mut engine, &mut disk, at(3));
    pass(&mut engine, &mut disk, at(9));
    let saved = String::from_utf8(disk[&Kind::Kubernetes].snapshot.clone()).unwrap();
    assert!(saved.contains("web-2") && !saved.contains("web-1"), "{saved}");
}

#[test]
fn static_pod_is_found_by_its_runtime_uid() {
    let (mut engine, mut disk) = start();
    let mut mirror = pod("proxy", 1, json!({ "app": "proxy" }), "Running");
    mirror.value["metadata"]["annotations"] = json!({ "kubernetes.io/config.hash": "of-the-file" });
    handle_lists(&mut engine, Vec::new(), vec![mirror]);
    attach(&mut engine, attach_request("c1", "proxy", Some("of-the-file")), at(1));
    let outputs = collect(&mut engine, &mut disk, at(1));
    assert_eq!(outputs.pod("proxy").labels["app"], "proxy");
}
