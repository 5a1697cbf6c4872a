//! Short histories, each about one promise.

use weft_histories::world::{EDGE, Host};
use weft_histories::{
    Action, Damage, End, Exit, Flow, History, Mesh, Mode, Namespace, Peer, Pod, Pods, Policy,
    Sender, Software, Step, Target, TierPeer, TierPolicy, Vpn,
};

use crate::harness::Promise;

fn holds(mesh: Mesh, steps: Vec<Step>) {
    holds_for(&[], mesh, steps);
}

/// Plays the steps with a salt at which the flows from Pod 0 to these targets are watched.
fn holds_for(targets: &[Target], mesh: Mesh, steps: Vec<Step>) {
    let mut history = History { mesh, steps };
    assert_eq!(history.changes().count(), history.steps.len(), "the model allows every step");
    let is_suitable = |salt| {
        history.mesh.salt = salt;
        let flows = history.changes().last().expect("a step").after.flows();
        targets.iter().all(|&to| flows.contains(&Flow { from: Sender::Pod(0), to, is_ipv6: false }))
    };
    assert!((0..10_000).any(is_suitable), "the flows exist");
    Promise::History.check(|| super::play(&history).expect("the history holds"));
}

#[test]
fn stream_between_lans_loses_an_alias_that_ends_while_the_other_lan_is_away() {
    let route = |host, mode| Step::Route(host, Some(mode));
    let steps = vec![
        Step::Join(0, Pod::on(EDGE)),
        Step::Expose(EDGE, true),
        Step::Expose(3, true),
        route(EDGE, Mode::Alias),
        route(3, Mode::Masquerade),
        Step::Route(3, None),
        route(EDGE, Mode::Masquerade),
        route(3, Mode::Masquerade),
    ];
    holds(Mesh::default(), steps);
}

#[test]
fn packets_between_lans_do_not_take_the_uplink_of_a_gateway_that_loses_its_cable() {
    let gateways = [EDGE, 3]
        .into_iter()
        .flat_map(|host| [Step::Expose(host, true), Step::Route(host, Some(Mode::Masquerade))]);
    let steps = [Step::Join(0, Pod::on(EDGE))].into_iter().chain(gateways);
    let steps = steps.chain([Step::Cable(3, false)]).collect();
    let mesh = Mesh { dual_stack: true, ..Mesh::default() };
    holds(mesh, steps);
}

#[test]
fn connections_stay_with_another_node_when_their_own_can_serve_them_again() {
    let exit =
        |via: &[Host]| Step::Exit(1, Some(Exit { app: 0, namespace: None, via: via.into() }));
    let gateways = [2, 3].map(|host| Step::Route(host, Some(Mode::Masquerade)));
    let changes = [Step::Cable(2, false), Step::Cable(2, true), exit(&[1]), exit(&[2, 1])];
    let steps =
        (0..3).map(|id| Step::Attach(id, Pod::on(2))).chain(gateways).chain(changes).collect();
    holds(Mesh::default(), steps);
}

#[test]
fn isolated_pod_stays_closed_after_a_flush() {
    let deny = Policy { app: Some(1), is_egress: false, allows: Peer::Nobody };
    let steps = vec![
        Step::Attach(0, Pod::on(2)),
        Step::Attach(1, Pod { app: 1, ..Pod::on(2) }),
        Step::Attach(2, Pod::on(2)),
        Step::Policy(1, Namespace::Shop, 0, Some(deny)),
        Step::Damage(2, Damage::Firewall),
        Step::Stop(2, End::Crash),
        Step::Damage(2, Damage::Firewall),
        Step::Start(2),
    ];
    holds_for(&[Target::Pod(1), Target::Pod(2)], Mesh::default(), steps);
}

#[test]
fn exit_holds_when_the_server_speaks_first() {
    let steps = vec![
        Step::Exit(1, Some(Exit { app: 0, namespace: None, via: vec![1] })),
        Step::Attach(0, Pod::on(2)),
        Step::Forget(1),
        Step::Forget(2),
        Step::Restart(2, End::PowerCut),
    ];
    holds(Mesh { partners: true, ..Mesh::default() }, steps);
}

#[test]
fn denial_holds_through_a_service_that_masquerades() {
    let deny = TierPolicy {
        is_baseline: false,
        priority: 0,
        subject: Pods(None, Some(1)),
        is_egress: false,
        rules: [(Action::Deny, TierPeer::Pods(Pods(None, Some(0)))); 2],
    };
    let steps = vec![
        Step::Attach(0, Pod::on(1)),
        Step::Attach(1, Pod { app: 1, ..Pod::on(2) }),
        Step::Forget(1),
        Step::Tier(1, 0, Some(deny)),
        Step::Tier(1, 0, Some(TierPolicy { is_baseline: true, ..deny })),
    ];
    let mesh = Mesh { services: true, tiers: true, ..Mesh::default() };
    holds_for(&[Target::Service(1), Target::NodePort(1)], mesh, steps);
}

#[test]
fn closed_gateway_keeps_another_lan_from_its_own_programs() {
    let routes = [EDGE, 3].map(|host| Step::Route(host, Some(Mode::Masquerade)));
    holds(
        Mesh::default(),
        [[Step::Join(0, Pod::on(EDGE)), Step::Expose(EDGE, true)], routes].concat(),
    );
}

#[test]
fn stream_with_a_partner_leaves_its_former_exit() {
    let exit =
        |via: &[Host]| Step::Exit(1, Some(Exit { app: 0, namespace: None, via: via.into() }));
    let steps = vec![
        exit(&[1]),
        Step::Attach(0, Pod::on(2)),
        exit(&[2, 1]),
        exit(&[1]),
        Step::Exit(1, None),
    ];
    holds(Mesh { partners: true, ..Mesh::default() }, steps);
}

#[test]
fn stream_that_a_partner_has_reopened_takes_a_detour_and_leaves_it() {
    let gateways = [2, 3].map(|host| Step::Route(host, Some(Mode::Masquerade)));
    let changes = [
        Step::Attach(0, Pod::on(2)),
        Step::Switch(2, false),
        Step::Forget(2),
        Step::Switch(2, true),
        Step::Route(3, None),
    ];
    let mesh = Mesh { partners: true, ..Mesh::default() };
    holds_for(&[Target::Device(0)], mesh, gateways.into_iter().chain(changes).collect());
}

#[test]
fn stream_that_a_partner_has_reopened_moves_to_the_own_host() {
    let route = |host| Step::Route(host, Some(Mode::Masquerade));
    let bridged = Step::Attach(0, Pod { has_gateway: false, ..Pod::on(3) });
    let steps = vec![route(2), bridged, Step::Forget(3), Step::Expose(3, true), route(3)];
    holds_for(&[Target::Device(0)], Mesh { partners: true, ..Mesh::default() }, steps);
}

#[test]
fn stream_that_a_partner_has_reopened_outlasts_the_exposure_of_its_gateway() {
    let steps = vec![
        Step::Join(0, Pod::on(EDGE)),
        Step::Attach(1, Pod::on(1)),
        Step::Route(EDGE, Some(Mode::Keep)),
        Step::Expose(EDGE, true),
        Step::Forget(EDGE),
        Step::Expose(EDGE, false),
    ];
    holds_for(&[Target::Device(1)], Mesh { partners: true, ..Mesh::default() }, steps);
}

#[test]
fn further_address_of_an_open_pod_keeps_its_connections_when_tracking_is_lost() {
    let steps = vec![
        Step::Attach(0, Pod::on(2)),
        Step::Attach(1, Pod { is_router: true, ..Pod::on(1) }),
        Step::Attach(2, Pod { networks: 1, ..Pod::on(1) }),
        Step::Forget(1),
    ];
    holds_for(&[Target::Further(1)], Mesh { networks: true, ..Mesh::default() }, steps);
}

#[test]
fn connection_to_a_node_port_survives_the_start_of_a_vpn() {
    let vpn = |kind| Step::Software(2, Software::Vpn(kind));
    let pods = [Step::Attach(0, Pod::on(2)), Step::Attach(1, Pod::on(1))];
    let steps = pods.into_iter().chain([Some(Vpn::WgQuick), None, Some(Vpn::Tailscale)].map(vpn));
    holds_for(
        &[Target::NodePort(1)],
        Mesh { services: true, bystanders: Some(2), ..Mesh::default() },
        steps.collect(),
    );
}

#[test]
fn stream_that_a_partner_has_reopened_outlasts_the_start_of_masquerading() {
    let steps = vec![
        Step::Join(1, Pod::on(EDGE)),
        Step::Attach(0, Pod::on(2)),
        Step::Route(EDGE, Some(Mode::Keep)),
        Step::Expose(EDGE, true),
        Step::Forget(EDGE),
        Step::Route(EDGE, Some(Mode::Masquerade)),
    ];
    holds_for(&[Target::Device(1)], Mesh { partners: true, ..Mesh::default() }, steps);
}

#[test]
fn successor_of_a_pod_answers_a_partner_that_has_kept_sending() {
    let steps = vec![
        Step::Join(0, Pod::on(EDGE)),
        Step::Route(EDGE, Some(Mode::Keep)),
        Step::Expose(EDGE, true),
        Step::Detach(0),
        Step::Route(EDGE, Some(Mode::Masquerade)),
        Step::Move(0, Pod::on(3)),
    ];
    holds_for(&[Target::Device(1)], Mesh { partners: true, ..Mesh::default() }, steps);
}
