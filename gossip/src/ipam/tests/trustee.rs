//! Tests of ephemeral nodes and their trustees.

use super::*;

/// Returns the trustee 0, the lasting node 1, and the wards 2 and 3.
fn with_wards() -> World {
    let mut world = World::founded(4, &["10.32.0.0/21"]);
    (2..4).for_each(|ward| world.hosts[ward].ipam.set_ephemeral(true));
    world.sync_all();
    assert_eq!([2, 3].map(|ward| world.hosts[1].ipam.trustee_of(name(ward))), [Some(name(0)); 2]);
    world
}

fn first_address_of(world: &World, host: u8) -> IpAddr {
    world.hosts[0].ipam.routes().into_iter().find(|it| it.owner == name(host)).unwrap().start
}

#[test]
fn removal_of_a_ward_waits_only_for_absent_nodes_that_it_could_give_to() {
    for (present, awaited) in
        [([0, 3], None), ([1, 3], Some(vec![name(0)])), ([0, 1], Some(vec![name(3)]))]
    {
        let mut world = with_wards();
        world.remove(present[0], 2);
        world.sync_among(&present);
        assert_eq!(world.hosts[present[0]].ipam.removals()[0].waits_for, awaited);
    }
}

#[test]
fn address_or_subnet_of_a_ward_reaches_others_through_its_trustee() {
    for is_subnet in [false, true] {
        let mut world = with_wards();
        let first = first_address_of(&world, 2);
        let id = match is_subnet {
            true => world.request_within(1, "a", &format!("{first}/29")),
            false => world.request_specific(1, "a", &[&format!("{first}/32")]),
        };
        world.sync_among(&[1, 2]);
        assert_eq!(world.hosts[2].ipam.ledger_len(), 0);
        world.sync_all();
        world.run(Duration::from_secs(6));
        assert_eq!(world.got(1, id).len(), 1);
        assert_eq!(world.hosts[0].ipam.ledgers.get(name(2)).unwrap().grants_to(name(1)).0, 0);
        world.check();
    }
}

#[test]
fn wards_serve_new_ones_while_their_trustee_is_absent() {
    let mut world = World::founded(3, &["10.32.0.0/21"]);
    (1..3).for_each(|ward| world.hosts[ward].ipam.set_ephemeral(true));
    world.sync_among(&[0, 1]);
    assert_eq!(world.hosts[1].ipam.owned(), 8);
    world.sync_among(&[1, 2]);
    assert_eq!(world.hosts[2].ipam.owned(), 4);
}

#[test]
fn ward_is_free_when_its_trustee_is_gone() {
    let mut world = with_wards();
    let wanted = format!("{}/32", first_address_of(&world, 2));
    world.remove(1, 0);
    let id = world.request_specific(1, "a", &[&wanted]);
    world.sync_among(&[1, 2, 3]);
    assert_eq!(world.got(1, id).len(), 1);
}

#[test]
fn node_that_has_failed_before_it_answers_is_no_trustee() {
    let mut world = World::founded(3, &["10.32.0.0/21"]);
    world.hosts[2].ipam.set_ephemeral(true);
    world.sync_among(&[0, 1]);
    world.hosts[2].ipam.handle_reachable(&[name(0)].into(), world.now);
    world.deliver(0, 2);
    assert_eq!(world.hosts[2].ipam.trustee_of(name(2)), Some(name(0)));
    world.sync_among(&[1, 2]);
    assert_eq!(world.hosts[1].ipam.trustee_of(name(2)), Some(name(1)));
}

#[test]
fn trustee_does_not_return_to_a_ward_what_that_has_passed_on() {
    for pods in 0..10 {
        let mut world = World::founded(3, &["10.32.0.0/28"]);
        world.hosts[2].ipam.set_ephemeral(true);
        world.sync_among(&[0, 1]);
        // Only the trustee has addresses for the ward.
        for (host, count) in [(0, pods), (1, world.hosts[1].ipam.free(0))] {
            (0..count).for_each(|pod| _ = world.request_any(host, &format!("any{pod}")));
        }
        world.sync_among(&[0, 2]);
        world.sync_all();
        let owned = world.hosts[2].ipam.owned();
        assert!(owned > 0);
        for pod in 0..owned {
            let wanted = format!("{}/32", first_address_of(&world, 2));
            let id = world.request_specific(1, &pod.to_string(), &[&wanted]);
            world.sync_all();
            assert_eq!(world.got(1, id).len(), 1);
        }
        assert_eq!(u64::from(world.hosts[2].ipam.ledger_len()), owned);
    }
}

#[test]
fn ward_is_asked_again_if_its_trustee_has_used_what_it_passed_on() {
    let mut world = World::founded(3, &["10.32.0.0/27"]);
    world.hosts[2].ipam.set_ephemeral(true);
    world.sync_among(&[0, 1]);
    world.sync_among(&[0, 2]);
    let fill = |world: &mut World, host: usize, key: &str| {
        let free = world.hosts[host].ipam.free(0);
        (0..free).for_each(|pod| _ = world.request_any(host, &format!("{key}{pod}")));
    };
    world.sync_all();
    (0..2).for_each(|host| fill(&mut world, host, "first"));
    let id = world.request_any(1, "a");
    world.deliver(0, 1);
    world.deliver(1, 2);
    world.deliver(2, 0);
    assert!(world.hosts[0].ipam.free(0) > 0, "the ward has passed addresses on");
    fill(&mut world, 0, "second");
    world.run(Duration::from_secs(10));
    assert_eq!(world.got(1, id).len(), 1);
}

#[test]
fn ward_is_asked_again_for_an_address_that_has_returned_to_it() {
    let mut world = with_wards();
    let wanted = format!("{}/32", first_address_of(&world, 2));
    let id = world.request_specific(1, "a", &[&wanted]);
    world.deliver(1, 2);
    let own = world.request_specific(2, "b", &[&wanted]);
    world.deliver(2, 0);
    world.hosts[2].ipam.cancel(own);
    world.deliver(0, 2);
    assert_eq!(world.hosts[2].ipam.ledger_len(), 1);
    world.deliver(2, 1);
    world.run(Duration::from_secs(10));
    assert_eq!(world.got(1, id).len(), 1);
}

#[test]
fn invented_trustee_is_not_inherited() {
    let mut world = World::founded(2, &["10.32.0.0/21"]);
    world.hosts[1].ipam.set_ephemeral(true);
    world.hosts[0].records.allocator.as_mut().unwrap().trustee = Trustee(Some(name(9)));
    world.hosts[1].ipam.handle_reachable(&[name(0)].into(), world.now);
    world.deliver(0, 1);
    assert_eq!(world.hosts[1].ipam.trustee_of(name(1)), Some(name(0)));
}
