//! Every node knows the health of all that it reaches.

use weft_api::problem::Code;

use super::*;

impl LargeMesh {
    /// Checks that each node's view of the health of each reachable node equals that node's own.
    pub(super) fn compare_health(&self) -> Result<(), String> {
        for SimulatedNode { engine: subject, .. } in self.living() {
            let own = Some(subject.own_health(self.now));
            for SimulatedNode { engine: viewer, .. } in self.living() {
                let seen = viewer.mesh.health_of(subject.name());
                if viewer.mesh.is_in_mesh(subject.name()) && seen != own {
                    let (subject, viewer) = (&subject.settings.nickname, &viewer.settings.nickname);
                    return Err(format!("{subject} has {own:?}, but {viewer} shows {seen:?}"));
                }
            }
        }
        Ok(())
    }
}

#[test]
fn health_spreads_within_ten_seconds_and_only_when_it_changes() {
    let mut mesh = LargeMesh::new(8, CONN_LIMIT);
    mesh.run(60);
    assert_eq!(mesh.compare_health(), Ok(()));
    mesh.command(3, |engine, _| engine.handle_data_failure("stopped".into()));
    assert!(mesh.compare_health().is_err());
    mesh.await_that(10, |mesh| mesh.compare_health().is_ok());
    let seen = |mesh: &LargeMesh| mesh.hosts[5].engine.mesh.health_of(mesh.name(3));
    assert!(seen(&mesh).is_some_and(|seen| !seen.ready && seen.problems == ["data-plane-stopped"]));
    let status = mesh.hosts[5].engine.status(mesh.now);
    assert!(status.ready && status.problems.is_empty(), "{status:?}");

    let records = mesh.hosts[5].engine.state_hash();
    mesh.command(3, |engine, _| engine.handle_data_failure("other words".into()));
    mesh.run(120);
    assert_eq!(mesh.hosts[5].engine.state_hash(), records);

    mesh.hosts[3].is_alive = false;
    mesh.await_that(60, |mesh| seen(mesh).is_none());
}

#[test]
fn full_hub_and_the_node_that_it_refuses_both_name_the_limit() {
    let mut mesh = LargeMesh::empty(6);
    let hub = mesh.add(Place::default(), &[]);
    let hidden = Place { nat: Some(Nat::Symmetric), ..Place::default() };
    for _ in 0..6 {
        mesh.add(hidden, &[hub]);
    }
    mesh.await_that(60, LargeMesh::is_complete);
    let says = |mesh: &LargeMesh, host: usize, text: &str| {
        let mut problems = mesh.hosts[host].engine.problems(mesh.now).into_iter();
        problems
            .any(|problem| problem.is(Code::ConnectionLimit) && problem.to_string().contains(text))
    };
    assert!(!says(&mesh, hub, ""));
    let late = mesh.add(hidden, &[hub]);
    mesh.await_that(60, |mesh| {
        says(mesh, hub, "conn-limit on this node")
            && (1..=late).any(|host| says(mesh, host, "conn-limit there"))
    });
    mesh.hosts[late].is_alive = false;
    mesh.await_that(150, |mesh| !(0..late).any(|host| says(mesh, host, "")));
}

/// Without the crashed node, the mesh is small enough to be complete.
#[test]
fn link_to_a_crashed_node_gives_way_before_those_that_work() {
    let mut mesh = LargeMesh::new(8, 6);
    mesh.run(120);
    mesh.hosts[0].is_alive = false;
    let (crashed, mut working) = (mesh.name(0), BTreeSet::new());
    for _ in 0..20 {
        let links = mesh.living().flat_map(|host| {
            let links = host.engine.mesh.links().filter(|(peer, _)| *peer != crashed);
            links.map(|(peer, _)| (host.engine.name(), peer))
        });
        let pairs: BTreeSet<_> = links.collect();
        assert_eq!(&working - &pairs, BTreeSet::new());
        working = pairs;
        mesh.run(1);
    }
    assert_eq!(working.len(), 7 * 6);
}
