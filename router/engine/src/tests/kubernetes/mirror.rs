//! Tests of the copies of the cluster's policies for a member outside the cluster.

use weft_api::peers::RemoveRequest;
use weft_gossip::ObjectKey;
use weft_policy::{Connection, Endpoint, Family, Traffic};

use super::*;

/// The index of the member outside the cluster. The two before it are Nodes.
const OUTSIDER: usize = 2;

fn with_port(name: &str, port: u16) -> Object {
    policy(name, json!({ "podSelector": {}, "ingress": [{ "ports": [{ "port": port }] }] }))
}

/// Returns a mesh whose cluster has the policy `a`.
fn start() -> ApiMesh {
    let mut mesh = ApiMesh::new(3);
    mesh.nodes.truncate(OUTSIDER);
    mesh.engines[OUTSIDER] = engine_with(3, Init::Observer, Restored::default(), |_| {});
    mesh.engines[OUTSIDER].set_clock(1_786_042_538_000, at(0));
    mesh.connect();
    mesh.run(1);
    for at in 0..OUTSIDER {
        handle_lists(&mut mesh.engines[at], vec![with_port("a", 80)], Vec::new());
    }
    for _ in 0..2 {
        (0..OUTSIDER).for_each(|at| mesh.list(at));
        mesh.run(15);
    }
    mesh
}

/// Sends an event to both Nodes, and lets a second pass.
fn announce(mesh: &mut ApiMesh, event: impl Fn() -> Event) {
    let now = mesh.now;
    mesh.engines[..OUTSIDER].iter_mut().for_each(|engine| handle(engine, event(), now));
    mesh.run(1);
}

/// Returns the shared objects of a member: each policy with its port, and each namespace with its stage.
fn shared(mesh: &ApiMesh, at: usize) -> Vec<String> {
    let objects = mesh.engines[at].mesh.node.objects(mesh.now).map(|it| {
        let value: Value = serde_json::from_slice(&it.body).unwrap();
        let paths = ["/spec/ingress/0/ports/0/port", "/metadata/labels/stage"];
        format!("{} {}", it.key.name, paths.iter().find_map(|it| value.pointer(it)).unwrap())
    });
    objects.collect::<BTreeSet<_>>().into_iter().collect()
}

#[test]
fn copies_follow_each_change_within_a_second() {
    let mut mesh = start();
    assert_eq!(shared(&mesh, OUTSIDER), ["kubernetes.a 80", "prod \"production\""]);
    announce(&mut mesh, || Event::Applied(Resource::NetworkPolicies, with_port("a", 81)));
    assert_eq!(shared(&mesh, OUTSIDER), ["kubernetes.a 81", "prod \"production\""]);
    let staged = || namespace("prod", json!({ "stage": "test" }));
    announce(&mut mesh, || Event::Applied(Resource::Namespaces, staged()));
    assert_eq!(shared(&mesh, OUTSIDER), ["kubernetes.a 81", "prod \"test\""]);
    announce(&mut mesh, || Event::Listed(Resource::NetworkPolicies, vec![with_port("b", 82)]));
    assert_eq!(shared(&mesh, OUTSIDER), ["kubernetes.b 82", "prod \"test\""]);
    announce(&mut mesh, || Event::Deleted(Resource::NetworkPolicies, id("prod", "b")));
    assert_eq!(shared(&mesh, OUTSIDER), ["prod \"test\""]);
}

#[test]
fn copies_go_when_the_last_outsider_is_removed() {
    let mut mesh = start();
    assert_eq!(shared(&mesh, 1).len(), 2);
    mesh.disconnect(OUTSIDER);
    mesh.run(120);
    assert_eq!(shared(&mesh, 1).len(), 2, "an absent member may return");
    let request = RemoveRequest { peers: vec![identity(3).name().to_string()], force: true };
    let removal = call(|caller| mesh.engines[0].remove(caller, &request, mesh.now));
    mesh.run(10);
    removal.reply().unwrap();
    assert!(shared(&mesh, 0).is_empty() && shared(&mesh, 1).is_empty(), "{:?}", shared(&mesh, 1));
}

#[test]
fn either_node_writes_the_copies_while_the_other_is_away() {
    for away in 0..OUTSIDER {
        let mut mesh = start();
        mesh.disconnect(away);
        announce(&mut mesh, || Event::Applied(Resource::NetworkPolicies, with_port("a", 81)));
        mesh.run(10);
        assert_eq!(shared(&mesh, OUTSIDER)[0], "kubernetes.a 81", "without {away}");
    }
}

#[test]
fn object_of_an_operator_is_kept_and_named() {
    let mut mesh = start();
    let key = ObjectKey {
        kind: "NetworkPolicy".into(),
        namespace: "prod".into(),
        name: "kubernetes.b".into(),
    };
    let body = with_port("kubernetes.b", 22).value.to_string().into_bytes();
    mesh.engines[OUTSIDER].mesh.node.write_objects(vec![(key, Some(body))], mesh.now).unwrap();
    mesh.run(1);
    announce(&mut mesh, || Event::Applied(Resource::NetworkPolicies, with_port("b", 82)));
    mesh.run(10);
    assert_eq!(shared(&mesh, OUTSIDER)[1], "kubernetes.b 22");
    let text = warning(&mesh.engines[0], "lack some of its policies", mesh.now);
    assert!(text.contains("kubernetes.b comes from `weft policy apply`"), "{text}");
}

#[test]
fn copy_of_a_cluster_policy_has_the_addresses_of_the_nodes_that_it_selects() {
    let mut mesh = start();
    mesh.nodes[1].labels.insert("role".into(), "edge".into());
    (0..OUTSIDER).for_each(|at| mesh.list(at));
    for (role, is_denied) in [("edge", [false, true]), ("none", [false, false])] {
        let policy =
            || cluster_policy("c", json!([{ "nodes": { "matchLabels": { "role": role } } }]));
        announce(&mut mesh, || Event::Applied(Resource::ClusterNetworkPolicies, policy()));
        let (outsider, pod) = (&mesh.engines[OUTSIDER], Pod::default());
        let cluster = &outsider.policy.state().cluster;
        assert_eq!(cluster.tiers.policies()[0].name, "kubernetes.c");
        let verdicts = [1, 2].map(|last| {
            let (from, to) = (Endpoint::Pod(&pod), Endpoint::Address([10, 0, 0, last].into()));
            !cluster
                .evaluate(&Connection::new(from, to, Family::V4, Traffic::Portless))
                .is_allowed()
        });
        assert_eq!(verdicts, is_denied, "{role}");
        assert!(
            !outsider.mesh.node.uses(weft_gossip::Feature::TIERS.level),
            "a rollback stays possible"
        );
    }
}

#[test]
fn invalid_policy_causes_an_event_whatever_name_the_outsider_has() {
    for (inside, outside) in [(0, 1), (1, 0)] {
        let mut mesh = ApiMesh::new(2);
        mesh.engines[usize::from(outside)] =
            engine_with(outside + 1, Init::Observer, Restored::default(), |_| {});
        mesh.connect();
        mesh.run(5);
        let odd =
            policy("odd", json!({ "podSelector": {}, "ingress": [{ "from": [{ "x": 1 }] }] }));
        let (engine, now) = (&mut mesh.engines[inside], mesh.now);
        handle(engine, Event::Nodes(vec![mesh.nodes[inside].clone()]), now);
        handle(engine, Event::Listed(Resource::NetworkPolicies, vec![odd]), now);
        let updates = pass(engine, &mut BTreeMap::new(), now + Duration::from_secs(9)).updates;
        assert!(
            updates
                .iter()
                .any(|it| matches!(it, StatusUpdate::Warning { reason: "NotUnderstood", .. }))
        );
    }
}
