//! The promised time in which traffic leaves a gateway, an exit or a relay that has died silently.

use weft_api::networks::{Exit, ExitRequest, RoutesRequest};
use weft_forwarding::Path;

use super::*;

/// The promise, in seconds.
const FAILOVER: u64 = 3;

/// The times of the death after the traffic has begun. They fall at different places between two probes.
const DEATHS: [Duration; 4] = {
    let ms = Duration::from_millis;
    [ms(5000), ms(5350), ms(5700), ms(6050)]
};

/// Kills the node of 1 and 2 to which node 3 sends, and checks that the other one takes its place in time. `group` returns the
/// place of the two in the forwarding table.
fn assert_failover(set_up: impl Fn(&mut LargeMesh), group: fn(&Forwarding) -> Option<&usize>) {
    let chosen = |mesh: &LargeMesh| -> Vec<usize> {
        let forwarding = mesh.hosts[3].engine.networks.forwarding();
        let nodes =
            group(forwarding).into_iter().flat_map(|place| &forwarding.gateways[*place].chosen);
        nodes.map(|name| mesh.names[name]).collect()
    };
    for death in DEATHS {
        let mut mesh = LargeMesh::calm(5, Place::default());
        set_up(&mut mesh);
        mesh.await_that(10, |mesh| chosen(mesh).len() == 2);
        let [active, standby] = chosen(&mesh).try_into().unwrap();
        mesh.start_talking(3, active);
        mesh.run_until(mesh.now + death);
        mesh.hosts[active].is_alive = false;
        mesh.run(FAILOVER);
        // Neither a relayed path nor a new session may bring the dead node back.
        for _ in 0..300 {
            assert_eq!(chosen(&mesh), [standby], "at {:?}, with a death after {death:?}", mesh.now);
            assert!(mesh.passes(3, standby));
            mesh.run_until(mesh.now + Duration::from_millis(100));
        }
    }
}

#[test]
fn standby_gateway_takes_over_within_three_seconds() {
    let request =
        RoutesRequest { add: vec!["192.168.7.0/24".parse().unwrap()], remove: Vec::new() };
    let announce = |engine: &mut Engine, now| {
        call(|caller| {
            engine.networks.change_routes(caller, &request, &mut engine.mesh, |_| true, now)
        })
    };
    assert_failover(
        |mesh| drop([1, 2].map(|host| mesh.command(host, announce))),
        |it| it.routed.values().next(),
    );
}

#[test]
fn second_node_of_an_exit_takes_over_within_three_seconds() {
    let exit = Exit {
        namespace: Some("default".into()),
        via: vec!["h1".into(), "h2".into()],
        ..Exit::default()
    };
    let add = ExitRequest { name: "out".into(), exit: Some(exit), can_sign: false };
    let set_up = |engine: &mut Engine, now| {
        attach(engine, request("client"), now);
        call(|caller| engine.change_exit(caller, &add, now));
    };
    assert_failover(|mesh| mesh.command(3, set_up), |it| it.exit_elsewhere.values().next());
}

#[test]
fn second_relay_takes_over_within_three_seconds() {
    for death in DEATHS {
        let mut mesh = LargeMesh::calm(2, Place::default());
        let hidden = Place { nat: Some(Nat::Symmetric), ..Place::default() };
        let [one, other] = [(); 2].map(|()| mesh.add(hidden, &[0]));
        mesh.run(60);
        mesh.start_talking(one, other);
        mesh.run_until(mesh.now + death);
        let Some(Path::Relay(route)) = mesh.selected(one, other) else { panic!("no relay") };
        mesh.hosts[mesh.names[&route.first]].is_alive = false;
        let gap = mesh.gap(one, other, 30);
        assert!(!gap.is_zero() && gap <= Duration::from_secs(FAILOVER), "{gap:?} after {death:?}");
    }
}
