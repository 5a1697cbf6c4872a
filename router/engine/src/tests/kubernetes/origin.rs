//! Tests of saved state that does not belong here, of a node that is cut off, and of what its Node shows.

use weft_api::enforcement::ExplainQuery;
use weft_api::problem::Code;
use weft_desired::kubernetes::ClusterRanges;

use super::*;

fn in_pod(name: &str, restored: Restored) -> Engine {
    engine_with(1, Init::Founder, restored, |settings| {
        settings.launch_peers = BTreeSet::new();
        settings.kubernetes = Some(KubernetesSettings {
            node: OWN.into(),
            pod: Some(name.into()),
            ..Default::default()
        });
    })
}

fn list(engine: &mut Engine, cluster: &str, nodes: Vec<NodeInfo>) {
    handle_lists(engine, Vec::new(), vec![pod("web", 1, json!({}), "Running")]);
    let system = Object { uid: cluster.into(), ..namespace("kube-system", json!({})) };
    handle(engine, Event::Applied(Resource::Namespaces, system), at(1));
    handle(engine, Event::Nodes(nodes), at(1));
}

/// Returns the disk of a node that has served the cluster `a` in the Pod `old`.
fn used_disk() -> BTreeMap<Kind, Saved> {
    let (mut engine, mut disk) = (in_pod("old", Restored::default()), BTreeMap::new());
    list(&mut engine, "a", vec![node(1, Some(1))]);
    collect(&mut engine, &mut disk, at(1));
    pass(&mut engine, &mut disk, at(5));
    assert!(engine.ready(at(5)));
    disk
}

fn restart(pod: &str, disk: &BTreeMap<Kind, Saved>) -> Engine {
    let kubernetes = serde_json::from_slice(&disk[&Kind::Kubernetes].snapshot).unwrap();
    in_pod(pod, Restored { kubernetes, ..restored(disk) })
}

fn resets(engine: &mut Engine, disk: &mut BTreeMap<Kind, Saved>, now: Time) -> Vec<ResetCause> {
    let cause = |output| if let Output::Reset(reset) = output { Some(reset.cause) } else { None };
    drain(engine, disk, now).into_iter().filter_map(cause).collect()
}

#[test]
fn new_pod_serves_nothing_until_it_knows_the_cluster() {
    let mut disk = used_disk();
    for (name, is_ready) in [("old", true), ("new", false)] {
        let mut engine = restart(name, &disk);
        Resource::ALL.into_iter().for_each(|it| handle(&mut engine, unreachable(it), at(1)));
        attach(&mut engine, attach_request("c1", "web", None), at(1));
        collect(&mut engine, &mut disk.clone(), at(1));
        assert_eq!(
            (engine.ready(at(1)), engine.pods.connected().count()),
            (is_ready, usize::from(is_ready)),
            "{name}"
        );
    }
    let mut engine = restart("new", &disk);
    list(&mut engine, "a", vec![node(1, Some(1)), node(2, Some(2))]);
    assert!(resets(&mut engine, &mut disk, at(1)).is_empty());
    assert!(engine.ready(at(1)));
}

#[test]
fn state_of_another_cluster_is_dropped_once_that_has_this_node() {
    let mut with_home = used_disk();
    let mut of_release = with_home.clone();
    let snapshot = &mut of_release.get_mut(&Kind::Kubernetes).unwrap().snapshot;
    let mut saved: Value = serde_json::from_slice(snapshot).unwrap();
    saved.as_object_mut().unwrap().retain(|key, _| key != "home" && key != "addresses");
    *snapshot = saved.to_string().into_bytes();
    for disk in [&mut with_home, &mut of_release] {
        let mut engine = restart("new", disk);
        list(&mut engine, "b", vec![node(2, None)]);
        assert!(resets(&mut engine, disk, at(1)).is_empty() && !engine.ready(at(1)));
        handle(&mut engine, Event::Nodes(vec![node(1, None)]), at(2));
        let causes: Vec<_> =
            [at(2), at(4)].into_iter().flat_map(|now| resets(&mut engine, disk, now)).collect();
        assert!(matches!(causes[..], [ResetCause::OtherCluster]), "{causes:?}");
    }
}

#[test]
fn node_with_a_new_node_object_listens_to_others_first() {
    let mut disk = used_disk();
    let mut engine = restart("new", &disk);
    list(&mut engine, "a", vec![node(1, None), node(2, Some(2))]);
    assert!(collect(&mut engine, &mut disk, at(20)).updates.is_empty());
    engine.mesh.handle_admitted(&link(2, 2, false, 5, 1), at(20));
    for (second, is_ready) in [(20, false), (24, false), (25, true)] {
        collect(&mut engine, &mut disk, at(second));
        assert_eq!(engine.ready(at(second)), is_ready, "{second}");
    }
}

#[test]
fn node_that_reaches_nobody_is_not_ready_unless_it_has_lost_the_api_too() {
    let (mut engine, mut disk) = (in_pod("old", Restored::default()), BTreeMap::new());
    list(&mut engine, "a", vec![node(1, Some(1)), NodeInfo { is_ready: true, ..node(2, Some(2)) }]);
    collect(&mut engine, &mut disk, at(1));
    assert!(engine.ready(at(1)) && engine.why_unproven(at(1)).is_some());
    let updates = collect(&mut engine, &mut disk, at(20)).updates;
    assert!(matches!(updates[..], [StatusUpdate::Node { up: false, .. }]), "{updates:?}");
    let status = engine.status(at(20));
    assert!(!status.ready && status.problems.iter().any(|it| it.is(Code::Isolated)));
    assert!(status.kubernetes.unwrap().serves_pods);
    handle(&mut engine, unreachable(Resource::Nodes), at(21));
    let updates = collect(&mut engine, &mut disk, at(21)).updates;
    assert!(matches!(updates[..], [StatusUpdate::Node { up: true, .. }]), "{updates:?}");
}

#[test]
fn lasting_problems_are_published_once() {
    let (mut engine, mut disk) = (in_pod("old", Restored::default()), BTreeMap::new());
    list(&mut engine, "a", vec![node(1, Some(1))]);
    collect(&mut engine, &mut disk, at(1));
    let mut published = |text: Option<&str>, second| {
        let problems: Vec<_> = Code::Clock.each(text).collect();
        engine.handle_service_problems(problems);
        engine.report_health(at(second));
        collect(&mut engine, &mut disk, at(second)).updates
    };
    assert_eq!(published(None, 1), [StatusUpdate::Problems(Vec::new())]);
    assert_eq!(published(Some("1 s"), 6), []);
    let updates = published(Some("2 s"), 11);
    assert!(
        matches!(&updates[..], [StatusUpdate::Warning { reason: "clock", .. }, StatusUpdate::Problems(all)] if all.len() == 1)
    );
    assert_eq!(published(Some("3 s"), 16), []);
    assert_eq!(published(None, 21), [StatusUpdate::Problems(Vec::new())]);
}

#[test]
fn ranges_that_do_not_suit_the_cluster_are_named() {
    let mut engine = in_pod("old", Restored::default());
    let own = engine.ranges()[0];
    let wider = own.supernet().unwrap();
    let mut found = |proxy: IpNet, services: IpNet| {
        let ranges =
            ClusterRanges { proxy: vec![proxy], services: vec![services], ..Default::default() };
        handle(&mut engine, Event::Ranges(ranges), at(1));
        let problems = engine.status(at(1)).problems.into_iter();
        problems
            .filter(|it| it.is(Code::KubernetesRange))
            .map(|it| it.to_string())
            .collect::<String>()
    };
    let other = "192.168.0.0/16".parse().unwrap();
    assert_eq!(found(wider, other), "");
    assert!(found(other, other).starts_with("kube-proxy expects Pods in 192.168.0.0/16"));
    assert!(found(own, wider).contains("overlaps the cluster's Services"));
}

#[test]
fn own_node_is_explained_by_the_address_of_its_node_object() {
    let (mut engine, mut disk) = (in_pod("old", Restored::default()), BTreeMap::new());
    list(&mut engine, "a", vec![node(1, Some(1))]);
    handle(
        &mut engine,
        Event::Applied(Resource::NetworkPolicies, policy("none", json!({"podSelector": {}}))),
        at(1),
    );
    collect(&mut engine, &mut disk, at(1));
    let outbound = Some(weft_api::attach::Outbound { masquerade: true, exempt: Vec::new() });
    attach(&mut engine, AttachRequest { outbound, ..attach_request("c1", "web", None) }, at(1));
    pass(&mut engine, &mut disk, at(5));
    let verdict = |from: &str| {
        let query = ExplainQuery { from: from.into(), to: "prod/web".into(), port: "80".into() };
        engine.explain(&query).unwrap().verdict.as_str()
    };
    assert_eq!([verdict("10.0.0.1"), verdict("10.0.0.9")], ["allowed", "denied"]);
}
