//! Tests of the confirmation that changes are in force.

use weft_api::networks::RoutesRequest;

use super::*;

fn confirm(engine: &mut Engine, scope: Scope) -> Call<()> {
    call(|caller| engine.confirm(caller, scope, at(9), at(1)))
}

/// Carries out the writes and the replies. Returns the tokens of the last orders for the host and for the rules.
fn orders(engine: &mut Engine, now: Time) -> (Option<u64>, Option<u64>) {
    let (mut host, mut rules) = (None, None);
    while let Some(output) = poll(engine, now) {
        match output {
            Output::Save { kind, token, .. } => engine.handle_saved(kind, token, now),
            Output::Host { token, .. } => host = Some(token),
            Output::Policy { token, .. } => rules = Some(token),
            Output::Reply(reply) => reply.send(),
            _ => {}
        }
    }
    (host, rules)
}

fn idle_engine() -> Engine {
    let mut engine =
        engine_with(1, Init::Founder, Restored::default(), |it| it.launch_peers.clear());
    drain(&mut engine, &mut BTreeMap::new(), at(0));
    engine
}

/// Changes the rules, and returns the token of their order.
fn change_rules(engine: &mut Engine, container: &str) -> u64 {
    attach(engine, request(container), at(1));
    orders(engine, at(1)).1.unwrap()
}

#[test]
fn confirmation_waits_for_earlier_rules_and_not_for_later_ones() {
    let mut engine = idle_engine();
    let earlier = change_rules(&mut engine, "a");
    let confirmed = confirm(&mut engine, Scope::Rules);
    change_rules(&mut engine, "b");
    let overdue = confirm(&mut engine, Scope::Rules);
    orders(&mut engine, at(8));
    assert!(confirmed.is_waiting());
    engine.policy.handle_event(enforced(earlier));
    orders(&mut engine, at(8));
    assert!(confirmed.reply().is_ok() && overdue.is_waiting());
    orders(&mut engine, at(9));
    assert_eq!(overdue.reply().unwrap_err().message, "the rules are not in the kernel yet");
}

#[test]
fn failure_of_rules_is_reported_but_not_to_the_change_that_repairs_them() {
    let mut engine = idle_engine();
    let token = change_rules(&mut engine, "a");
    let failed = confirm(&mut engine, Scope::Rules);
    engine.policy.handle_event(PolicyEvent::Done { token, result: Err("too large".into()) });
    let repair = change_rules(&mut engine, "b");
    assert_eq!(failed.reply().unwrap_err().message, "too large");
    let repaired = confirm(&mut engine, Scope::Rules);
    orders(&mut engine, at(1));
    engine.policy.handle_event(enforced(repair));
    orders(&mut engine, at(1));
    assert!(repaired.reply().is_ok());
}

#[test]
fn new_gateway_is_confirmed_after_its_address_and_the_rules_that_follow_from_it() {
    let mut engine = idle_engine();
    let routes = RoutesRequest { add: vec!["192.168.7.0/24".parse().unwrap()], remove: Vec::new() };
    let saved = call(|caller| {
        engine.networks.change_routes(caller, &routes, &mut engine.mesh, |_| true, at(1))
    });
    let (host, rules) = orders(&mut engine, at(1));
    saved.reply().unwrap();
    engine.policy.handle_event(enforced(rules.unwrap()));
    let confirmed = confirm(&mut engine, Scope::AddressAndRules);
    orders(&mut engine, at(1));
    engine.handle_host(HostEvent::Configured { token: host.unwrap(), result: Ok(()) }, at(1));
    let (_, rules) = orders(&mut engine, at(1));
    assert!(confirmed.is_waiting());
    engine.policy.handle_event(enforced(rules.unwrap()));
    orders(&mut engine, at(1));
    assert!(confirmed.reply().is_ok());
    assert_eq!(engine.networks.state().gateway_to, routes.add);
}
