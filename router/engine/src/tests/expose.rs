//! Tests of the host's own address, and of Pods that wait for it.

use weft_desired::host::HostState;

use super::*;

fn outbound(container: &str, masquerade: bool, exempt: &[&str]) -> AttachRequest {
    let exempt = exempt.iter().map(|range| range.parse().unwrap()).collect();
    let outbound = weft_api::attach::Outbound { masquerade, exempt };
    AttachRequest { outbound: Some(outbound), ..request(container) }
}

/// Carries out all outputs except orders to the host, and returns these orders.
fn without_host(engine: &mut Engine, now: Time) -> Vec<(u64, HostState)> {
    let mut orders = Vec::new();
    while let Some(output) = poll(engine, now) {
        match output {
            Output::Save { kind, token, .. } => engine.handle_saved(kind, token, now),
            Output::Host { token, state } => orders.push((token, state)),
            Output::Policy { token, .. } => engine.policy.handle_event(enforced(token)),
            Output::Reply(reply) => reply.send(),
            _ => {}
        }
    }
    orders
}

#[test]
fn pod_with_gateway_waits_for_the_host_address() {
    let mut engine = founder(1, Restored::default());
    drain(&mut engine, &mut BTreeMap::new(), at(0));
    let attached = [
        attach(&mut engine, outbound("c1", true, &[]), at(1)),
        attach(&mut engine, outbound("c2", true, &["10.32.0.0/12"]), at(1)),
    ];
    let orders = without_host(&mut engine, at(1));
    let [(token, state)] = &orders[..] else { panic!("{orders:?}") };
    assert_eq!(state.addresses, ["10.32.0.1/12".parse().unwrap()]);
    assert!(!state.masquerade, "no Pod has an address yet");

    engine.pods.handle_host(*token, Ok(()));
    let orders = without_host(&mut engine, at(2));
    assert!(attached.iter().all(Call::is_waiting), "masquerading is not configured yet");
    let (token, state) = orders.last().unwrap();
    assert!(state.masquerade);
    assert_eq!(state.exempt, ["10.32.0.3".parse::<std::net::IpAddr>().unwrap()]);
    engine.pods.handle_host(*token, Ok(()));
    without_host(&mut engine, at(2));
    for (attached, ip) in attached.into_iter().zip(["10.32.0.2/12", "10.32.0.3/12"]) {
        let attachment = attached.reply().unwrap().attachment;
        assert_eq!(attachment.ips, [ip.parse().unwrap()]);
        assert_eq!(attachment.gateways, ["10.32.0.1".parse::<std::net::IpAddr>().unwrap()]);
    }
    assert_eq!(engine.select(&AttachmentQuery::default())[0].container, "weft:expose");
}

#[test]
fn failed_host_configuration_is_retried_by_the_next_request() {
    let mut engine = founder(1, Restored::default());
    drain(&mut engine, &mut BTreeMap::new(), at(0));
    for attempt in [1, 2] {
        let refused = attach(&mut engine, outbound("c1", false, &[]), at(attempt));
        let orders = without_host(&mut engine, at(attempt));
        engine.pods.handle_host(orders[0].0, Err("no such device".to_owned()));
        without_host(&mut engine, at(attempt));
        assert_eq!(refused.reply().unwrap_err().message, "no such device");
        assert!(engine.status(at(attempt)).warnings.iter().any(|w| w.contains("no such device")));
    }
    let attached = attach(&mut engine, outbound("c1", false, &[]), at(3));
    drain(&mut engine, &mut BTreeMap::new(), at(3));
    assert!(attached.reply().is_ok());
    assert!(engine.status(at(3)).warnings.is_empty());
}

#[test]
fn host_stays_exposed_until_it_is_hidden() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    attach(&mut engine, outbound("c1", false, &[]), at(1));
    drain(&mut engine, &mut disk, at(1));
    let own = engine.pods.host_attachment().cloned().unwrap();

    let mut engine = founder(1, restored(&disk));
    assert_eq!(engine.pods.host_attachment(), Some(&own));
    let orders = without_host(&mut engine, at(0));
    assert_eq!(orders[0].1.addresses, own.ips);
    engine.pods.handle_host(orders[0].0, Ok(()));

    let refused = call(|caller| engine.pods.hide(caller, &mut engine.mesh.node, at(2)));
    assert!(without_host(&mut engine, at(2)).is_empty());
    assert!(refused.reply().is_err(), "a Pod uses it as its gateway");
    // Detaching all Pods does not remove the host's address.
    detach(&mut engine, &AttachmentQuery::default(), at(3));
    drain(&mut engine, &mut disk, at(3));
    assert_eq!(engine.pods.host_attachment(), Some(&own));
    let hidden = call(|caller| engine.pods.hide(caller, &mut engine.mesh.node, at(4)));
    let orders = without_host(&mut engine, at(4));
    assert_eq!(orders[0].1, HostState::default());
    assert!(hidden.is_waiting(), "the bridge still has the address");
    engine.pods.handle_host(orders[0].0, Ok(()));
    without_host(&mut engine, at(4));
    assert!(hidden.reply().is_ok());
    assert_eq!(engine.status(at(4)).ipam.active, 0);
}

#[test]
fn changes_of_the_host_are_in_force_when_their_calls_return() {
    let mut engine = founder(1, Restored::default());
    attach(&mut engine, outbound("c1", true, &[]), at(1));
    attach(&mut engine, outbound("c2", false, &[]), at(1));
    drain(&mut engine, &mut BTreeMap::new(), at(1));
    let exposed = call(|caller| engine.pods.expose(caller, &mut engine.mesh.node, at(2)));
    let orders = without_host(&mut engine, at(2));
    assert!(exposed.is_waiting());
    engine.pods.handle_host(orders[0].0, Ok(()));
    without_host(&mut engine, at(2));
    assert!(exposed.reply().is_ok());

    let detached = detach(&mut engine, &query("c2"), at(3));
    let orders = without_host(&mut engine, at(3));
    assert!(detached.is_waiting());
    engine.pods.handle_host(orders[0].0, Err("no nft".to_owned()));
    without_host(&mut engine, at(3));
    assert!(detached.reply().is_ok(), "a runtime must be able to remove its Pods");
}

#[test]
fn host_that_only_takes_an_address_is_never_exposed() {
    let mut engine = founder(1, Restored::default());
    drain(&mut engine, &mut BTreeMap::new(), at(0));
    let taken = call(|caller| engine.take_address(caller, at(1)));
    while taken.is_waiting() {
        let [(token, state)] = &without_host(&mut engine, at(1))[..] else { break };
        assert!(!state.is_exposed);
        engine.pods.handle_host(*token, Ok(()));
    }
    assert_eq!(taken.reply().unwrap().attachment.ips, ["10.32.0.1/12".parse().unwrap()]);
    assert_eq!(engine.status(at(1)).policy.exposed_to, []);
}

#[test]
fn detach_cancels_a_request_that_waits_for_the_host_address() {
    let mut engine = founder(1, Restored::default());
    drain(&mut engine, &mut BTreeMap::new(), at(0));
    let attached = attach(&mut engine, outbound("c1", false, &[]), at(1));
    let orders = without_host(&mut engine, at(1));
    let detached = detach(&mut engine, &query("c1"), at(1));
    without_host(&mut engine, at(1));
    assert!(attached.reply().is_err() && detached.reply().is_ok());
    engine.pods.handle_host(orders[0].0, Ok(()));
    without_host(&mut engine, at(1));
    assert!(engine.select(&query("c1")).is_empty());
}

#[test]
fn address_that_the_first_release_stored_stays_exposed() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    attach(&mut engine, outbound("c1", false, &[]), at(1));
    drain(&mut engine, &mut disk, at(1));
    assert_eq!(engine.status(at(1)).policy.exposed_to, []);

    let mut stored = restored(&disk);
    stored.attachments.iter_mut().for_each(|attachment| attachment.exposed = None);
    let mut engine = founder(1, stored);
    drain(&mut engine, &mut disk, at(0));
    assert_eq!(engine.status(at(0)).policy.exposed_to, ["0.0.0.0/0".parse().unwrap()]);
    let closed = call(|caller| engine.pods.unexpose(caller));
    drain(&mut engine, &mut disk, at(1));
    assert_eq!(closed.reply().unwrap().attachment.exposed, Some(false));
    assert_eq!(engine.status(at(1)).policy.exposed_to, []);
}
