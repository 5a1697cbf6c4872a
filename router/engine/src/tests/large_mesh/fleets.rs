//! Fleets in which some hosts are off. `WEFT_MESH_NODES=1000` gives the sizes in `docs/dev/decisions`.

use weft_forwarding::Metered;

use super::*;

const BEHIND_NAT: Option<Nat> = Some(Nat::Symmetric);

fn small_range(settings: &mut Settings) {
    settings.ranges = vec!["10.32.0.0/21".parse().unwrap()];
}

impl LargeMesh {
    /// Runs for a time, and returns the bytes that each host has sent and received in it, in MB a day.
    fn daily_of_all(&mut self, seconds: u32) -> Vec<f64> {
        let before = self.underlay.bytes.clone();
        self.run(seconds.into());
        let bytes = self.underlay.bytes.iter().zip(before).map(|(after, before)| after - before);
        bytes.map(|bytes| bytes as f64 / f64::from(seconds) * 0.0864).collect()
    }

    fn add_metered(&mut self, targets: &[usize]) -> usize {
        self.metered = Metered::Always;
        let host = self.add(Place { nat: BEHIND_NAT, ..Place::default() }, targets);
        self.metered = Metered::Never;
        self.run(600);
        host
    }
}

#[test]
fn hosts_come_and_go_in_a_small_range_while_a_lasting_one_is_off() {
    const LASTING: usize = 10;
    let mut mesh = LargeMesh::empty(CONN_LIMIT);
    mesh.configure = small_range;
    (0..LASTING).for_each(|_| _ = mesh.add(Place::default(), &[0]));
    mesh.await_that(120, LargeMesh::is_complete);
    let off = (2..LASTING).max_by_key(|host| mesh.hosts[*host].engine.mesh.node.owned()).unwrap();
    mesh.hosts[off].is_alive = false;
    for wave in 0..setting("WEFT_MESH_NODES", 100_u16) / 10 {
        let pods = (0..10).map(|number| {
            let engine = engine_of(
                5000 + 10 * wave + number,
                Init::Auto,
                Restored::default(),
                mesh.now,
                |it| {
                    small_range(it);
                    (it.ephemeral, it.conn_limit) = (Some(weft_gossip::MIN_ABSENCE), CONN_LIMIT);
                    it.launch_peers = [address(0).to_string()].into();
                },
            );
            let (host, node) =
                (LASTING + usize::from(wave % 4 * 10 + number), mesh.node(engine, BTreeMap::new()));
            mesh.install(host, Place::default(), node);
            mesh.command(host, |engine, now| attach(engine, request("job"), now))
        });
        let pods = Vec::from_iter(pods);
        mesh.await_that(30, |_| pods.iter().all(|pod| !pod.is_waiting()));
        assert!(pods.into_iter().all(|pod| pod.reply().is_ok()), "wave {wave}");
        mesh.run(5);
        mesh.hosts.iter_mut().skip(LASTING).for_each(|host| host.is_alive = false);
        mesh.run(25);
    }
    mesh.run(200);
    assert!(
        mesh.all(|engine| engine.routes().iter().all(|route| mesh.names[&route.owner] < LASTING))
    );
    mesh.restart(off);
    mesh.await_that(60, LargeMesh::is_complete);
}

#[test]
fn absent_third_keeps_the_budgets_of_the_others_and_of_its_own_lines() {
    let nodes = setting("WEFT_MESH_NODES", 15);
    let (mut mesh, on) = (LargeMesh::new(nodes, CONN_LIMIT), nodes - nodes / 3);
    (mesh.underlay.loss, mesh.has_disks) = (0.0, false);
    mesh.await_that(600, LargeMesh::is_complete);
    let metered = mesh.add_metered(&[0, nodes - 1]);
    let mean = |all: &[f64]| all.iter().sum::<f64>() / all.len() as f64;
    let before = mean(&mesh.daily_of_all(200)[..on]);
    mesh.hosts[on..nodes].iter_mut().for_each(|host| host.is_alive = false);
    mesh.run(600);
    let all = mesh.daily_of_all(600);
    let (after, lines) = (mean(&all[..on]), mean(&all[on..nodes]));
    println!(
        "MB a day: {before:.1}, then {after:.1}; {:.2} if metered; {lines:.1} for an absent node",
        all[metered]
    );
    assert!(after < 1.5 * before && all[metered] < 2.0 && lines < 5.0);
}

#[test]
fn hub_that_returns_after_hours_is_found_soon() {
    let mut mesh = LargeMesh::calm(4, Place { nat: BEHIND_NAT, ..Place::default() });
    let metered = mesh.add_metered(&[0]);
    mesh.hosts[0].is_alive = false;
    mesh.run(900);
    let daily = mesh.daily_of_all(7200);
    assert!(daily[1] < 5.0 && daily[metered] < 2.0, "{daily:?}");
    mesh.restart(0);
    let has_hub = |mesh: &LargeMesh, host: usize| {
        mesh.hosts[host].engine.mesh.link_to(mesh.name(0)).is_some()
    };
    mesh.await_that(5, |mesh| (1..4).all(|host| has_hub(mesh, host)));
    mesh.await_that(55, |mesh| has_hub(mesh, metered));
}

#[test]
fn full_hub_keeps_the_nodes_that_depend_on_it() {
    let (mut mesh, edge) = (LargeMesh::empty(8), Place { nat: BEHIND_NAT, ..Place::default() });
    (0..9).for_each(|host| _ = mesh.add(if host == 0 { Place::default() } else { edge }, &[0]));
    mesh.run(120);
    (0..3).for_each(|_| _ = mesh.add(edge, &[0]));
    mesh.run(120);
    let over_limit = mesh.hosts[0].engine.mesh.over_limit();
    assert!(over_limit.replaced == 0 && over_limit.refused > 0, "{over_limit:?}");
}
