//! Tests of ClusterNetworkPolicies from the API.

use weft_policy::Tiers;

use super::policies::start;
use super::*;

const TIERS: Resource = Resource::ClusterNetworkPolicies;

fn tiers(outputs: Outputs) -> Tiers {
    outputs.state.expect("an order").cluster.tiers
}

#[test]
fn policy_that_names_nodes_waits_for_them_and_survives_a_restart() {
    let (mut engine, mut disk) = (founder_in_api_mode(Restored::default()), BTreeMap::new());
    handle_lists(&mut engine, Vec::new(), Vec::new());
    handle(
        &mut engine,
        Event::Applied(TIERS, cluster_policy("c", json!([{ "nodes": {} }]))),
        at(1),
    );
    assert!(collect(&mut engine, &mut disk, at(1)).state.is_none());
    let labels = BTreeMap::from([("role".to_owned(), "edge".to_owned())]);
    let edge = NodeInfo { labels, external: vec![[192, 0, 2, 2].into()], ..node(2, None) };
    handle(&mut engine, Event::Nodes(vec![node(1, None), edge.clone()]), at(1));
    let first = tiers(collect(&mut engine, &mut disk, at(1)));
    assert_eq!(first.hosts[0].node, engine.name().to_string(), "its Node does not name it yet");
    assert_eq!(first.hosts[1].labels, edge.labels);
    assert_eq!(first.hosts[1].addresses, [edge.addresses[0], edge.external[0]]);
    pass(&mut engine, &mut disk, at(10));
    let mut again = founder_in_api_mode(restored(&disk));
    let restored = tiers(collect(&mut again, &mut disk, at(0)));
    assert_eq!((restored.policies(), &restored.hosts[1]), (first.policies(), &first.hosts[1]));
    handle(&mut engine, Event::Listed(TIERS, Vec::new()), at(11));
    assert_eq!(tiers(collect(&mut engine, &mut disk, at(11))), Tiers::default());
}

#[test]
fn pod_waits_for_the_labels_of_its_namespace() {
    let (mut engine, mut disk, _) = start(Vec::new());
    let events = [
        Event::Applied(TIERS, cluster_policy("c", json!([{ "namespaces": {} }]))),
        Event::Deleted(Resource::Namespaces, id("", "prod")),
        Event::Applied(Resource::Pods, pod("web", 1, json!({}), "Pending")),
    ];
    engine.handle_kubernetes(events, at(1));
    let attached = attach(&mut engine, attach_request("c1", "web", Some("web-1")), at(1));
    collect(&mut engine, &mut disk, at(1));
    assert!(attached.is_waiting());
    handle(&mut engine, Event::Applied(Resource::Namespaces, namespace("prod", json!({}))), at(1));
    collect(&mut engine, &mut disk, at(1));
    attached.reply().unwrap();
}

#[test]
fn domain_names_cause_a_warning_and_an_event() {
    let (mut engine, mut disk, _) = start(Vec::new());
    let policy = cluster_policy("c", json!([{ "domainNames": ["a.example"] }]));
    handle(&mut engine, Event::Applied(TIERS, policy), at(1));
    assert!(!tiers(collect(&mut engine, &mut disk, at(1))).policies()[0].egress[0].matching.usable);
    warning(
        &engine,
        "ClusterNetworkPolicy c from the Kubernetes API: spec.egress[0].to[0].domainNames",
        at(1),
    );
    let updates = pass(&mut engine, &mut disk, at(10)).updates;
    assert!(matches!(updates[..], [StatusUpdate::Warning { resource: TIERS, .. }]), "{updates:?}");
}
