//! Nodes that come and go: ephemeral ones, and a machine that replaces a hub.

use super::*;

const ABSENCE: u64 = 120;

/// Returns a mesh of three lasting nodes and four ephemeral ones.
fn scaled() -> LargeMesh {
    let mut mesh = LargeMesh::calm(3, Place::default());
    mesh.configure = |it| it.ephemeral = Some(Duration::from_secs(ABSENCE));
    (0..4).for_each(|_| _ = mesh.add(Place::default(), &[0]));
    mesh.await_that(60, LargeMesh::is_complete);
    mesh.run(30);
    mesh
}

fn owners(mesh: &LargeMesh, on: usize) -> Vec<usize> {
    let owners = mesh.hosts[on].engine.routes().into_iter().map(|it| mesh.names[&it.owner]);
    owners.collect::<BTreeSet<_>>().into_iter().collect()
}

#[test]
fn ephemeral_nodes_are_removed_after_their_absence_and_no_earlier() {
    let mut mesh = scaled();
    (3..7).for_each(|host| mesh.hosts[host].is_alive = false);
    mesh.run(ABSENCE - 1);
    assert_eq!(owners(&mesh, 0), [0, 1, 2, 3, 4, 5, 6]);
    mesh.await_that(60, |mesh| (0..3).all(|on| owners(mesh, on) == [0, 1, 2]));
    mesh.run(30);
    assert_eq!(mesh.hosts[0].engine.status(mesh.now).warnings, [""; 0]);
}

#[test]
fn lasting_node_and_one_that_returns_in_time_stay() {
    let mut mesh = scaled();
    mesh.hosts[2].is_alive = false;
    for _ in 0..3 {
        mesh.hosts[3].is_alive = false;
        mesh.run(ABSENCE - 30);
        mesh.restart(3);
        mesh.run(60);
    }
    assert_eq!(owners(&mesh, 0).len(), 7);
    assert!((2..7).all(|host| !mesh.hosts[0].engine.mesh.node.ipam().is_removed(mesh.name(host))));
}

#[test]
fn smaller_part_of_a_mesh_removes_nobody() {
    let mut mesh = scaled();
    [2, 3].into_iter().for_each(|host| mesh.underlay.places[host].site = 1);
    mesh.run(4 * ABSENCE);
    assert!((4..7).all(|host| !mesh.hosts[2].engine.mesh.node.ipam().is_removed(mesh.name(host))));
}

#[test]
fn machine_that_replaces_a_hub_joins_its_mesh_although_it_starts_a_pod_at_once() {
    for absence in [5, 45, 46, 47, 48, 49, 50, 51, 52, 53, 54, 55, 3600] {
        let mut mesh = LargeMesh::calm(2, Place { nat: Some(Nat::Symmetric), ..Place::default() });
        mesh.hosts[0].is_alive = false;
        mesh.run(absence);
        let engine = engine_of(999, Init::Auto, Restored::default(), mesh.now, |it| {
            (it.callers_time, it.launch_peers) = (Some(CALLERS_TIME), BTreeSet::new())
        });
        let node = mesh.node(engine, BTreeMap::new());
        mesh.install(0, Place::default(), node);
        let pod = mesh.command(0, |engine, now| attach(engine, request("new"), now));
        mesh.await_that(10, |_| !pod.is_waiting());
        let address = pod.reply().unwrap().attachment.ips[0].addr();
        mesh.run(1);
        assert_eq!(
            mesh.hosts[1].engine.mesh.node.owner_of(address),
            Some(mesh.name(0)),
            "after {absence} s"
        );
    }
}

#[test]
fn lasting_nodes_that_were_off_before_keep_no_ephemeral_one_from_its_removal() {
    let mut mesh = scaled();
    (1..3).for_each(|host| mesh.hosts[host].is_alive = false);
    mesh.run(60);
    mesh.hosts[3].is_alive = false;
    mesh.await_that(2 * ABSENCE, |mesh| owners(mesh, 0) == [0, 1, 2, 4, 5, 6]);
}
