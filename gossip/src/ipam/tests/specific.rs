//! Tests of requests for specific addresses and subnets.

use super::*;

fn refused(world: &World, index: usize, id: RequestId) -> AllocateError {
    world.answer(index, id).cloned().unwrap().unwrap_err()
}

#[test]
fn address_from_a_subnet_is_assigned() {
    let mut world = World::founded(1, &["10.32.0.0/16", "fd00:77::/64"]);
    for (subnet, expected) in [
        ("10.32.7.0/24", "10.32.7.1/16"),
        ("10.32.7.0/24", "10.32.7.2/16"),
        ("10.32.7.9/32", "10.32.7.9/16"),
        ("10.32.8.0/31", "10.32.8.0/16"),
        ("10.32.0.0/24", "10.32.0.1/16"),
        ("10.32.255.252/30", "10.32.255.253/16"),
    ] {
        let key = format!("{subnet} {expected}");
        let id = world.request_within(0, &key, subnet);
        let got = world.got(0, id);
        assert_eq!(got[0], expected, "{subnet}");
        assert!(got[1].starts_with("fd00:77::"), "any address of the other family: {got:?}");
        let again = world.request_within(0, &key, subnet);
        assert_eq!(world.got(0, again), got);
    }
    let id = world.request_within(0, "six", "fd00:77::7:0/112");
    assert_eq!(world.got(0, id)[1], "fd00:77::7:1/64");
    let within = ["fd00:77::8:0/112", "10.32.9.0/24"].map(net);
    let id = world.request(0, "both", Request { within: within.to_vec(), ..Request::default() });
    assert_eq!(world.got(0, id), ["10.32.9.1/16", "fd00:77::8:1/64"]);
    let within = ["10.32.9.0/24", "10.32.10.0/24"].map(net);
    let id = world.request(0, "two", Request { within: within.to_vec(), ..Request::default() });
    assert_eq!(refused(&world, 0, id), AllocateError::TwoParts(net("10.32.10.0/24")));
    world.check();
}

#[test]
fn subnet_without_free_addresses_is_reported() {
    let mut world = World::founded(1, &["10.32.0.0/24"]);
    let id = world.request_within(0, "outside", "10.33.0.0/24");
    let (subnet, pools) = (net("10.33.0.0/24"), "10.32.0.0/24".into());
    assert_eq!(refused(&world, 0, id), AllocateError::SubnetOutside { subnet, pools });
    let id = world.request_within(0, "wider", "10.32.0.0/16");
    assert!(matches!(refused(&world, 0, id), AllocateError::SubnetOutside { .. }));
    let id = world.request_within(0, "reserved", "10.32.0.0/32");
    let (ip_, subnet) = (ip("10.32.0.0"), net("10.32.0.0/32"));
    assert_eq!(refused(&world, 0, id), AllocateError::NotWithin { ip: ip_, subnet });
    let wanted = vec![net("10.32.0.9/24")];
    let within = vec![net("10.32.0.16/28")];
    let id = world.request(0, "both", Request { wanted, within, ..Request::default() });
    assert!(matches!(refused(&world, 0, id), AllocateError::NotWithin { .. }));

    // All addresses of the subnet are in use. The error says so, and other requests are served meanwhile.
    world.request_within(0, "a", "10.32.0.16/30");
    world.request_within(0, "b", "10.32.0.16/30");
    let full = world.request_within(0, "c", "10.32.0.16/30");
    let other = world.request_any(0, "d");
    assert!(world.answer(0, other).is_some());
    assert_eq!(
        world.hosts[0].ipam.state(&|name| name.short()),
        "waiting for a free address of 10.32.0.16/30"
    );
    world.run(Duration::from_secs(30));
    let waiting = AllocatorStatus::Subnet(net("10.32.0.16/30"));
    assert_eq!(refused(&world, 0, full), AllocateError::Deadline { waiting });
    world.hosts[0].ipam.release("b", world.now);
    let other = world.request_within(0, "a", "10.32.0.20/30");
    assert!(matches!(refused(&world, 0, other), AllocateError::HeldOtherwise { .. }));
    world.check();
}

/// Returns the first address that `index` owns and could assign.
fn first_of(world: &World, index: usize) -> IpAddr {
    let me = world.hosts[index].config.name;
    let routes = world.hosts[index].ipam.routes();
    routes.iter().find(|route| route.owner == me).unwrap().start
}

#[test]
fn specific_address_is_requested_from_its_owner() {
    let mut world = World::founded(3, &["10.32.0.0/24", "fd00:77::/120"]);
    world.sync_all();
    let (v4, owner) = (first_of(&world, 1), name(1));
    let before = world.hosts[1].ipam.owned();
    let id = world.request_specific(2, "pod", &[&format!("{v4}/24"), "fd00:77::9/120"]);
    assert_eq!(world.answer(2, id), None);
    let state = world.hosts[2].ipam.state(&|name| name.short());
    assert_eq!(state, format!("waiting for {v4} from its owner {}", owner.short()));
    world.sync_all();
    assert_eq!(world.got(2, id), [format!("{v4}/24"), "fd00:77::9/120".into()]);
    assert_eq!(world.hosts[1].ipam.owned(), before - 1, "no more than that address");
    assert_eq!(world.hosts[0].ipam.owner_of(v4), Some(name(2)));
    assert_eq!(world.hosts[2].records.request, None, "a served request is withdrawn");
    world.check();
}

#[test]
fn address_in_use_elsewhere_is_refused_with_its_user() {
    let mut world = World::founded(2, &["10.32.0.0/24"]);
    world.sync_all();
    let taken = world.request_any(1, "pod of host 1");
    let address = world.got(1, taken)[0].clone();
    let id = world.request_specific(0, "pod", &[&address]);
    let other_request = world.request_any(0, "other");
    assert!(world.answer(0, other_request).is_some(), "other requests are served meanwhile");
    world.sync_all();
    let error = refused(&world, 0, id);
    let holder = "pod of host 1".into();
    let ip = net(&address).addr();
    assert_eq!(error, AllocateError::OwnedElsewhere { ip, owner: name(1), holder });
    let text = error.to_string();
    assert!(text.contains("pod of host 1") && text.contains(&name(1).short()), "{text}");
    assert_eq!(
        world.hosts[1].records.allocator.as_ref().unwrap().refused,
        [],
        "the refusal is withdrawn once it was handled"
    );
    // After the address was released, a new request ignores the old refusal, and waits only for the handover.
    world.hosts[1].ipam.release("pod of host 1", world.now);
    let id = world.request_specific(0, "pod", &[&address]);
    world.run(HANDOVER / 2);
    assert_eq!(world.answer(0, id), None);
    assert!(world.hosts[1].ipam.poll_timeout().unwrap() <= world.now + HANDOVER / 2);
    world.run(HANDOVER);
    assert_eq!(world.got(0, id), [address]);
    world.check();
}

#[test]
fn address_of_an_unreachable_owner_times_out() {
    let mut world = World::founded(3, &["10.32.0.0/24"]);
    world.sync_all();
    let address = first_of(&world, 2);
    world.sync_among(&[0, 1]);
    let id = world.request_specific(0, "pod", &[&format!("{address}/24")]);
    // Another request that can be served does not have to wait.
    let free = first_of(&world, 1);
    let other = world.request_specific(0, "other", &[&format!("{free}/24")]);
    world.sync_among(&[0, 1]);
    assert!(matches!(world.answer(0, other), Some(Ok(_))));
    world.now += Duration::from_secs(31);
    let now = world.now;
    world.hosts[0].ipam.handle_timeout(now);
    world.drain(0);
    let waiting = AllocatorStatus::OwnerUnreachable { ip: address, owner: name(2) };
    assert_eq!(refused(&world, 0, id), AllocateError::Deadline { waiting });
}

#[test]
fn observer_gets_a_specific_address() {
    let observer = config(1, &["10.32.0.0/24"], Init::Observer, 1);
    let mut world = World::new([config(0, &["10.32.0.0/24"], Init::Founder, 0), observer]);
    world.sync_all();
    let id = world.request_specific(1, "pod", &["10.32.0.77/24"]);
    world.sync_all();
    assert_eq!(world.got(1, id), ["10.32.0.77/24"]);
    world.check();
}

#[test]
fn subnet_owned_by_others_is_served() {
    let mut world = World::founded(3, &["10.32.0.0/16"]);
    world.sync_all();
    // All hosts in turn use the six addresses of a subnet.
    for n in 0..6 {
        let id = world.request_within(n % 3, &n.to_string(), "10.32.9.0/29");
        world.run(Duration::from_secs(20));
        let got = world.got(n % 3, id);
        assert!(net("10.32.9.0/29").contains(&net(&got[0]).addr()), "{got:?}");
    }
    world.check();
    let id = world.request_within(1, "more", "10.32.9.0/29");
    let other = world.request_any(1, "other");
    assert!(world.answer(1, other).is_some());
    world.run(Duration::from_secs(31));
    let waiting = AllocatorStatus::Subnet(net("10.32.9.0/29"));
    assert_eq!(refused(&world, 1, id), AllocateError::Deadline { waiting });
    // A released address goes to the waiting request, on whichever host that is.
    let late = world.request_within(2, "late", "10.32.9.0/29");
    world.hosts[0].ipam.release("0", world.now);
    world.run(Duration::from_secs(10));
    world.hosts[2].ipam.cancel(late);
    let late = world.request_within(2, "late", "10.32.9.0/29");
    world.run(Duration::from_secs(29));
    assert!(matches!(world.answer(2, late), Some(Ok(_))), "{:?}", world.answer(2, late));
    world.check();
}

#[test]
fn preferred_address_is_assigned_while_it_is_unused_and_avoided_ones_come_last() {
    let mut world = World::founded(1, &["10.32.0.0/29"]);
    let mut get = |key: &str, preferred: &[&str]| {
        let request = Request {
            preferred: preferred.iter().map(|it| ip(it)).collect(),
            avoided: ["10.32.0.1", "10.32.0.2", "10.32.0.4"].map(ip).into(),
            ..Request::default()
        };
        let id = world.request(0, key, request);
        let got = world.got(0, id).remove(0);
        if key == "released" {
            world.hosts[0].ipam.release(key, world.now);
        }
        got
    };
    assert_eq!(get("released", &[]), "10.32.0.3/29");
    assert_eq!(get("back while it cools down", &["10.32.0.3"]), "10.32.0.3/29");
    assert_eq!(get("in use", &["10.32.0.3"]), "10.32.0.5/29");
    assert_eq!(get("not usable", &["10.32.0.7", "10.33.0.1", "fd00::1"]), "10.32.0.6/29");
    assert_eq!(get("no other is left", &[]), "10.32.0.1/29");
    world.check();
}

#[test]
fn request_can_be_limited_to_one_pool_and_delayed() {
    let mut world = World::founded(1, &["10.32.0.0/24", "fd00:77::/64"]);
    let (within, not_before) = (vec![net("fd00:77::/64")], Some(world.now + HANDOVER));
    let id = world.request(
        0,
        "six",
        Request { within, only_within: true, not_before, ..Request::default() },
    );
    assert_eq!(world.answer(0, id), None);
    assert_eq!(world.hosts[0].ipam.poll_timeout(), not_before);
    world.run(HANDOVER * 2);
    assert_eq!(world.got(0, id), ["fd00:77::1/64"]);
    world.check();
}
