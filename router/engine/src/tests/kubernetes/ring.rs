//! Tests of Nodes as targets, and of the creation of a single ring.

use super::*;

#[test]
fn new_cluster_creates_one_ring_after_listing_nodes() {
    let mut mesh = ApiMesh::new(3);
    mesh.connect();
    mesh.run(20);
    assert_eq!(mesh.rings(), 0);
    assert_eq!(mesh.engines[0].mesh.node.ipam_state(), "waiting to learn which nodes there are");
    (0..3).for_each(|at| mesh.list(at));
    mesh.run(30);
    assert_eq!(mesh.rings(), 1);
    assert!(mesh.engines.iter().all(|engine| engine.mesh.node.ready()));
    assert!(mesh.nodes.iter().all(|node| node.peer.is_some()), "each node has published its name");
}

#[test]
fn ring_needs_a_majority_of_the_nodes() {
    let mut mesh = ApiMesh::new(1);
    mesh.list(0);
    assert_eq!(mesh.rings(), 1);

    let mut mesh = ApiMesh::new(5);
    mesh.disconnected = BTreeSet::from([2, 3, 4]);
    mesh.connect();
    mesh.list(0);
    mesh.list(1);
    mesh.run(30);
    assert_eq!(mesh.rings(), 0, "three of five nodes are needed");
    // The Nodes of hosts that never started are deleted.
    mesh.nodes.truncate(2);
    mesh.list(0);
    mesh.list(1);
    mesh.run(30);
    assert_eq!(mesh.rings(), 1);
}

#[test]
fn no_ring_is_created_while_a_named_peer_is_unreachable() {
    let mut mesh = ApiMesh::new(3);
    mesh.disconnected = BTreeSet::from([2]);
    mesh.nodes[2].peer = Some(identity(9).name().to_string());
    mesh.connect();
    mesh.list(0);
    mesh.list(1);
    mesh.run(30);
    assert_eq!(mesh.rings(), 0);
    let short = identity(9).name().short();
    warning(
        &mesh.engines[0],
        &format!("not creating a ring, because {short}, which Node n3 names"),
        mesh.now,
    );
    mesh.nodes.truncate(2);
    mesh.list(0);
    mesh.list(1);
    mesh.run(30);
    assert_eq!(mesh.rings(), 1);
    assert!(
        warnings(&mesh.engines[0], mesh.now)
            .iter()
            .all(|text| !text.contains("not creating a ring"))
    );
}

#[test]
fn nodes_that_all_lost_their_state_create_a_new_ring() {
    let mut mesh = ApiMesh::new(3);
    for (at, former) in [(0, 7), (1, 8), (2, 9)] {
        mesh.nodes[at].peer = Some(identity(former).name().to_string());
    }
    mesh.connect();
    // Each node finds the name of an old peer on its own Node, and replaces it.
    (0..3).for_each(|at| mesh.list(at));
    mesh.run(5);
    (0..3).for_each(|at| mesh.list(at));
    mesh.run(30);
    assert_eq!(mesh.rings(), 1);
}

#[test]
fn nodes_are_targets_in_addition_to_configured_ones() {
    let mut engine = engine_with(1, Init::Founder, Restored::default(), |settings| {
        settings.kubernetes = Some(KubernetesSettings { node: OWN.into(), ..Default::default() });
    });
    let mut disk = BTreeMap::new();
    collect(&mut engine, &mut disk, at(0));
    let mut dual = node(3, None);
    dual.addresses.push("fd00::3".parse().unwrap());
    handle(&mut engine, Event::Nodes(vec![node(1, Some(1)), node(2, None), dual]), at(1));
    let targets = |engine: &Engine| engine.status(at(1)).router.targets;
    assert_eq!(targets(&engine), ["10.0.0.2:6783", "10.0.0.3:6783", "[fd00::3]:6783", "h9:6783"]);
    assert_eq!(engine.mesh.target_list(at(1)).len(), 4);
    // Only the operator's targets are saved.
    call(|caller| engine.connect(caller, BTreeSet::from(["h8:6783".to_owned()]), true, at(1)));
    handle(&mut engine, Event::Nodes(vec![node(1, Some(1))]), at(2));
    assert_eq!(targets(&engine), ["h8:6783"]);
    collect(&mut engine, &mut disk, at(2));
    let saved: SavedTargets = serde_json::from_slice(&disk[&Kind::Targets].snapshot).unwrap();
    assert_eq!(saved.targets, BTreeSet::from(["h8:6783".to_owned()]));
}

#[test]
fn second_address_of_a_connected_node_is_neither_dialled_nor_blamed() {
    let mut mesh = ApiMesh::new(2);
    mesh.nodes = vec![node(1, Some(1)), node(2, Some(2))];
    mesh.nodes[1].addresses.push("fd00::2".parse().unwrap());
    mesh.connect();
    (0..2).for_each(|at| mesh.list(at));
    mesh.run(120);
    let targets = mesh.engines[0].mesh.target_list(mesh.now);
    let second = targets.iter().find(|it| it.target == "[fd00::2]:6783").unwrap();
    assert_eq!(second.peer, Some(identity(2).name().to_string()));
    assert_eq!(second.state, weft_api::status::ConnectionState::Established);
    let warnings = warnings(&mesh.engines[0], mesh.now);
    assert!(warnings.iter().all(|text| !text.contains("fd00::2")), "{warnings:?}");
}

#[test]
fn node_publishes_its_status_once_it_knows_a_ring() {
    let mut engine = in_api_mode(1, Init::Auto, Restored::default());
    let mut disk = BTreeMap::new();
    handle(&mut engine, Event::Nodes(vec![node(1, None), node(2, None)]), at(1));
    assert!(collect(&mut engine, &mut disk, at(1)).updates.is_empty());
    handle(&mut engine, Event::Nodes(vec![node(1, None)]), at(2));
    let updates = collect(&mut engine, &mut disk, at(2)).updates;
    let down = |message: &str| StatusUpdate::Node { up: false, message: message.into() };
    assert_eq!(updates, [down("the NetworkPolicies of this cluster are not known yet")]);
    handle_lists(&mut engine, Vec::new(), Vec::new());
    let updates = collect(&mut engine, &mut disk, at(3)).updates;
    let message = "Weft assigns addresses and enforces policies".to_owned();
    assert_eq!(
        updates,
        [down("the host has no address in the mesh yet"), StatusUpdate::Node { up: true, message }]
    );
    engine.handle_data_failure("the data plane has stopped".into());
    engine.handle_timeout(at(4));
    assert_eq!(
        collect(&mut engine, &mut disk, at(4)).updates,
        [down("the data plane has stopped")]
    );
}

#[test]
fn external_addresses_are_dialled_and_each_node_votes_once() {
    let mut mesh = ApiMesh::new(2);
    for (node, n) in mesh.nodes.iter_mut().zip(1..) {
        node.external = vec![[192, 0, 2, n].into()];
    }
    for engine in &mut mesh.engines {
        let peers = ["192.0.2.1:6783", "10.0.0.2:6783", "n1:6783", "n2:6783"].map(str::to_owned);
        call(|caller| engine.connect(caller, peers.into(), false, mesh.now));
    }
    mesh.connect();
    (0..2).for_each(|at| mesh.list(at));
    mesh.run(30);
    assert!(mesh.engines[0].status(mesh.now).router.targets.contains(&"192.0.2.2:6783".to_owned()));
    assert_eq!(mesh.rings(), 1);
}
