//! Short histories that only one seed in hundreds contains.

use weft_histories::world::Network;
use weft_histories::{Damage, End, Exit, Mesh, Mode, Namespace, Pod, Step};

use super::steps::prefix;
use super::*;

fn pod(host: Host, has_gateway: bool) -> Pod {
    let namespace = Namespace::Shop;
    Pod {
        host,
        namespace,
        app: 0,
        is_web: false,
        has_gateway,
        publishes: false,
        is_router: false,
        networks: 0,
    }
}

#[track_caller]
fn holds(mesh: Mesh, steps: &[Step]) -> Simulation {
    let history = History { mesh, steps: steps.into() };
    assert_eq!(history.changes().count(), steps.len(), "the model allows every step");
    simulate(&history).unwrap()
}

#[test]
fn host_does_not_take_the_address_that_is_kept_for_a_pod() {
    let (start, pause) = (Step::Attach(0, pod(1, false)), Step::Damage(1, Damage::Firewall));
    let end = [Step::Expose(1, true), Step::Move(0, pod(3, false))];
    holds(Mesh::default(), &[&[start, Step::Detach(0), pause.clone(), pause], &end[..]].concat());
}

#[test]
fn edge_without_ipv6_does_not_depend_on_its_first_peer() {
    let mesh = Mesh { nat: true, dual_stack: true, salt: 262_132_706, ..Mesh::default() };
    let steps = [
        Step::Join(0, pod(EDGE, false)),
        Step::Stop(1, End::PowerCut),
        Step::Restart(EDGE, End::Crash),
    ];
    holds(mesh, &steps);
    holds(Mesh { bystanders: Some(EDGE), ..mesh }, &steps);
}

#[test]
fn gateway_without_its_cable_keeps_its_lan_away_from_exits() {
    let steps = [
        Step::Join(0, pod(EDGE, false)),
        Step::Exit(1, Some(Exit { app: 0, namespace: None, via: vec![2] })),
        Step::Route(EDGE, Some(Mode::Alias)),
        Step::Cable(EDGE, false),
    ];
    let simulation = holds(Mesh::default(), &steps);
    let exit_bypass = &simulation.shell(EDGE).published.kernel.routes.exit_bypass;
    assert!(
        exit_bypass.iter().any(|it| it.contains(&prefix(Network::Lan(1), false))),
        "{exit_bypass:?}"
    );
}

#[test]
fn stopped_gateway_does_not_notice_that_its_lan_is_back() {
    let mesh = Mesh { salt: 1_602_496_014, ..Mesh::default() };
    let gateways = [2, 3].map(|host| Step::Route(host, Some(Mode::Masquerade)));
    let outage = [Step::Switch(3, false), Step::Stop(3, End::Clean), Step::Switch(3, true)];
    holds(mesh, &[&[Step::Attach(0, pod(3, true))], &gateways[..], &outage].concat());
}

#[test]
fn stopped_exit_node_does_not_notice_that_its_uplink_is_back() {
    let exit = Step::Exit(1, Some(Exit { app: 0, namespace: None, via: vec![3, 2] }));
    let outage = [Step::Internet(3, false), Step::Stop(3, End::Clean), Step::Internet(3, true)];
    let mesh = Mesh { targets: true, ..Mesh::default() };
    holds(mesh, &[&[Step::Attach(0, pod(3, true)), exit], &outage[..]].concat());
}

#[test]
fn returning_host_ignores_a_removal_that_is_already_undone() {
    let mesh = Mesh {
        dual_stack: true,
        ephemeral: true,
        nat: true,
        priority: true,
        slow_line: true,
        tcp_only: true,
        salt: 3_234_997_716,
        ..Mesh::default()
    };
    let (add, remove) = (Step::Route(EDGE, Some(Mode::Masquerade)), Step::Route(EDGE, None));
    let start = [
        Step::Join(0, Pod { app: 1, ..pod(EDGE, false) }),
        Step::Attach(6, Pod { app: 1, ..pod(2, true) }),
        add.clone(),
    ];
    let simulation =
        holds(mesh, &[&start[..], &[Step::Partition(2), remove, add, Step::Heal(2)]].concat());
    let lan = prefix(Network::Lan(1), false);
    let mut has_route: Vec<_> = simulation
        .shell(2)
        .log
        .iter()
        .map(|it| it.kernel.routes.routes.contains_key(&lan))
        .collect();
    has_route.dedup();
    assert!(!has_route.contains(&false), "{has_route:?}");
    assert!(simulation.shell(2).published.kernel.routes.routes.contains_key(&lan));
}

/// The edge has waited longer and longer for the first listener, which returns just before the second one is lost.
#[test]
fn edge_without_udp_dials_a_returned_listener_when_it_loses_the_other() {
    let mesh = Mesh { nat: true, tcp_only: true, locked: true, ..Mesh::default() };
    let pause = Step::Damage(2, Damage::Firewall);
    for (salt, loss) in
        [(1_722_458_421, Step::Partition(2)), (3_015_870_804, Step::Stop(2, End::Clean))]
    {
        let start = [Step::Join(0, pod(EDGE, false)), Step::Stop(1, End::Crash)];
        let steps = [&start[..], &vec![pause.clone(); 3], &[Step::Start(1), loss]].concat();
        holds(Mesh { salt, ..mesh }, &steps);
    }
}

#[test]
fn edge_without_udp_returns_to_a_listener_that_crashes_again_and_again() {
    let mesh =
        Mesh { nat: true, tcp_only: true, trusted: true, salt: 2_093_732_458, ..Mesh::default() };
    let crash = Step::Restart(2, End::Crash);
    let steps = [
        Step::Join(3, Pod { is_web: true, ..pod(EDGE, false) }),
        Step::Route(EDGE, Some(Mode::Masquerade)),
        crash.clone(),
        crash.clone(),
        Step::Stop(1, End::Clean),
        crash,
    ];
    holds(mesh, &steps);
}
