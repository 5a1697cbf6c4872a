//! Tests of founding a ring.

use super::*;

fn rings(world: &World) -> BTreeSet<RingId> {
    let ring = |host: &TestNode| host.ipam.own_ring.id();
    world.hosts.iter().filter_map(ring).collect()
}

fn total(world: &World) -> u64 {
    world.hosts.iter().map(|host| host.ipam.owned()).sum()
}

#[test]
fn founder_assigns_addresses_at_once() {
    for init in [Init::Founder, Init::Auto, Init::Consensus(Some(1))] {
        let mut world = World::new([config(0, &["10.32.0.0/24"], init.clone(), 0)]);
        let id = world.request_any(0, "a");
        assert!(matches!(world.answer(0, id), Some(Ok(_))), "{init:?}");
        assert!(world.hosts[0].ipam.ready());
    }
}

#[test]
fn other_modes_do_not_found_a_ring_alone() {
    for (init, text) in [
        (Init::Observer, "waiting for a peer that has a ring"),
        (Init::Auto, "awaiting consensus (quorum: 2, known: 1)"),
        (Init::Consensus(Some(5)), "awaiting consensus (quorum: 3, known: 1)"),
        (Init::Seed(vec![name(7)]), "waiting for a founder: 0808080808"),
    ] {
        let mut world = World::new([config(0, &["10.32.0.0/24"], init, 1)]);
        world.run(Duration::from_secs(100));
        let ipam = &world.hosts[0].ipam;
        assert_eq!((ipam.owned(), ipam.ready()), (0, false));
        assert_eq!(ipam.state(&|n| n.short()), text);
    }
}

#[test]
fn observer_requests_ranges_only_on_demand() {
    let mut world = World::new([
        config(0, &["10.32.0.0/24"], Init::Founder, 0),
        config(1, &["10.32.0.0/24"], Init::Observer, 1),
    ]);
    world.run(Duration::from_secs(10));
    let observer = &world.hosts[1].ipam;
    assert_eq!((observer.owned(), observer.ready()), (0, true));
    assert_eq!(observer.state(&|n| n.short()), "idle");
    let id = world.request_any(1, "a");
    world.sync_all();
    assert!(matches!(world.answer(1, id), Some(Ok(_))));
}

#[test]
fn vote_founds_one_ring_with_a_share_for_each_founder() {
    for count in 2..=5 {
        let init = |index| config(index, &["10.32.0.0/16"], Init::Auto, usize::from(count) - 1);
        let mut world = World::new((0..count).map(init));
        world.run(Duration::from_secs(2));
        assert_eq!(total(&world), 0, "an unknown ring may exist");
        world.run(Duration::from_secs(8));
        world.check();
        assert_eq!(rings(&world).len(), 1);
        assert_eq!(total(&world), 1 << 16);
        for index in 0..usize::from(count) {
            let id = world.request_any(index, "a");
            world.sync_all();
            assert!(matches!(world.answer(index, id), Some(Ok(_))), "{index} of {count}");
        }
    }
}

#[test]
fn existing_ring_is_joined_without_a_vote() {
    let mut world = World::founded(4, &["10.32.0.0/16"]);
    world.run(Duration::from_secs(20));
    assert_eq!(rings(&world).len(), 1);
    assert!(world.hosts.iter().all(|host| host.ipam.ready()));
}

#[test]
fn restarted_founder_keeps_its_share() {
    let init = |index| config(index, &["10.32.0.0/16"], Init::Consensus(None), 2);
    let mut world = World::new((0..3).map(init));
    world.sync_all();
    world.run(Duration::from_secs(10));
    let shares: Vec<u64> = world.hosts.iter().map(|host| host.ipam.owned()).collect();
    assert_eq!(shares.iter().sum::<u64>(), 1 << 16);
    (0..3).for_each(|index| world.crash(index));
    world.run(Duration::from_secs(10));
    let after: Vec<u64> = world.hosts.iter().map(|host| host.ipam.owned()).collect();
    assert_eq!(shares, after, "a share is claimed once");
    world.check();
}

#[test]
fn seeds_claim_even_shares_without_communication() {
    let list = vec![name(2), name(0), name(1)];
    let init = |index| config(index, &["10.32.0.0/16"], Init::Seed(list.clone()), 3);
    let mut world = World::new((0..4).map(init));
    assert_eq!(total(&world), 1 << 16);
    assert_eq!(world.hosts[3].ipam.owned(), 0);
    world.check();
    world.sync_all();
    assert_eq!(rings(&world).len(), 1);
    assert!(world.hosts.iter().all(|host| host.ipam.ready()));
    world.check();
}

#[test]
fn separate_rings_report_each_other() {
    let founder = |index| config(index, &["10.32.0.0/24"], Init::Founder, 0);
    let mut world = World::new([founder(0), founder(1)]);
    world.sync_all();
    for (mine, other) in [(0, 1), (1, 0)] {
        let ipam = &mut world.hosts[mine].ipam;
        assert_eq!(ipam.conflicts(), [Conflict::OtherRing { node: name(other) }]);
        assert_eq!(ipam.owner_of(ip("10.32.0.1")), Some(name(u8::try_from(mine).unwrap())));
        assert!(ipam.ready());
    }
}

#[test]
fn tentative_rings_merge_automatically() {
    let auto = |index| config(index, &["10.32.0.0/24"], Init::Auto, 0);
    for (count, user) in [(2, None), (3, None), (2, Some(0)), (2, Some(1))] {
        let mut world = World::new((0..count).map(auto));
        let id = user.map(|user| world.request_any(user, "a"));
        world.run(Duration::from_secs(1));
        assert_eq!(rings(&world).len(), 1, "{user:?}");
        assert!(world.hosts.iter().all(|host| host.ipam.ready()));
        assert_eq!(total(&world), 256);
        assert_eq!(world.hosts[0].ipam.conflicts(), []);
        world.check();
        if let (Some(user), Some(id)) = (user, id) {
            assert!(matches!(world.answer(user, id), Some(Ok(_))));
        }
        // A host that gave up its ring must not found another after a restart.
        (0..usize::from(count)).for_each(|index| world.crash(index));
        world.run(Duration::from_secs(1));
        assert_eq!(rings(&world).len(), 1, "{user:?}");
    }
}

#[test]
fn used_rings_are_not_given_up() {
    let auto = |index| config(index, &["10.32.0.0/24"], Init::Auto, 0);
    let mut world = World::new((0..2).map(auto));
    world.request_any(0, "a");
    world.request_any(1, "b");
    world.hosts[1].ipam.release("b", world.now);
    world.drain(1);
    world.run(Duration::from_secs(60));
    assert_eq!(rings(&world).len(), 2, "a used ring remains");
    assert_eq!(world.hosts[0].ipam.conflicts(), [Conflict::OtherRing { node: name(1) }]);
}

#[test]
fn node_with_another_address_space_is_reported_and_ignored() {
    let founder = config(0, &["10.32.0.0/24"], Init::Founder, 0);
    let stranger = config(1, &["10.99.0.0/24"], Init::Founder, 0);
    let world = World::new([founder, stranger]);
    let mut ipam = world.hosts[0].ipam.clone();
    let routes = ipam.routes();
    let record = world.hosts[1].records.allocator.clone();
    let result = ipam.handle_record(name(1), record.map(Into::into), Time::START);
    assert!(matches!(result, Err(InvalidRecord::OtherAddressSpace { .. })));
    assert_eq!(ipam.routes(), routes);
    let theirs = "10.99.0.0/24".into();
    assert_eq!(ipam.conflicts(), [Conflict::OtherAddressSpace { node: name(1), theirs }]);
}

/// Tells a host the number of other hosts.
fn set_targets(world: &mut World, index: usize, targets: Option<usize>) {
    let now = world.now;
    world.hosts[index].ipam.set_targets(targets, now);
    world.drain(index);
}

/// Creates hosts that wait until they know the number of voters.
fn waiting(count: u8) -> World {
    let init = |index| config(index, &["10.32.0.0/16"], Init::Auto, 1);
    let mut world = World::new((0..count).map(init));
    (0..usize::from(count)).for_each(|index| set_targets(&mut world, index, None));
    world
}

#[test]
fn vote_waits_until_the_voters_are_known() {
    let mut world = waiting(4);
    world.run(Duration::from_secs(20));
    assert_eq!(total(&world), 0);
    let state = world.hosts[0].ipam.state(&|n| n.short());
    assert_eq!(state, "waiting to learn which nodes there are");
    assert!(
        world.hosts.iter().all(|host| host
            .records
            .paxos
            .as_ref()
            .is_none_or(|p| p.promised.round == 0))
    );
    // Of four hosts, two are no majority, but three are.
    set_targets(&mut world, 0, Some(3));
    set_targets(&mut world, 1, Some(3));
    world.run(Duration::from_secs(20));
    assert_eq!(total(&world), 0, "a waiting node makes no promise");
    set_targets(&mut world, 2, Some(3));
    world.run(Duration::from_secs(20));
    assert_eq!((rings(&world).len(), total(&world)), (1, 1 << 16));
    // The waiting host joins the ring, and starts no vote later.
    assert!(world.hosts[3].ipam.ready());
    set_targets(&mut world, 3, Some(0));
    world.run(Duration::from_secs(20));
    world.check();
    assert_eq!((rings(&world).len(), total(&world)), (1, 1 << 16));
}

#[test]
fn node_without_peers_founds_a_ring_at_once() {
    let mut world = waiting(1);
    set_targets(&mut world, 0, Some(0));
    assert!(world.hosts[0].ipam.ready());
    // It must not do so if another host takes part in a vote.
    let mut world = waiting(2);
    set_targets(&mut world, 1, Some(1));
    world.sync_all();
    set_targets(&mut world, 0, Some(0));
    assert!(!world.hosts[0].ipam.ready());
    world.run(Duration::from_secs(20));
    assert_eq!((rings(&world).len(), total(&world)), (1, 1 << 16));
}

#[test]
fn number_of_voters_cannot_decrease_after_a_promise() {
    let mut world = waiting(3);
    // Before a promise, the number may also decrease, because some nodes may never have existed.
    for targets in [6, 2, 4] {
        (0..3).for_each(|index| set_targets(&mut world, index, Some(targets)));
        let electorate = world.hosts[0].records.paxos.as_ref().map(|paxos| paxos.electorate);
        assert_eq!(electorate, u32::try_from(targets + 1).ok());
    }
    // A ballot starts, and two of the three hosts reply.
    world.sync_among(&[0, 1, 2]);
    world.now += Duration::from_secs(4);
    let now = world.now;
    world.hosts[0].ipam.handle_timeout(now);
    world.drain(0);
    assert!(world.hosts[0].records.paxos.as_ref().is_some_and(|paxos| paxos.promised.round > 0));
    set_targets(&mut world, 0, Some(0));
    assert_eq!(world.hosts[0].records.paxos.as_ref().map(|paxos| paxos.electorate), Some(5));
    set_targets(&mut world, 0, Some(8));
    assert_eq!(world.hosts[0].records.paxos.as_ref().map(|paxos| paxos.electorate), Some(9));
}
