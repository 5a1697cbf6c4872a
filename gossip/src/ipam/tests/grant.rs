//! Tests of grants between owners.

use super::*;

fn owned(world: &World, index: usize) -> u64 {
    world.hosts[index].ipam.owned()
}

#[test]
fn new_node_requests_a_range_in_advance() {
    let mut world = World::founded(3, &["10.32.0.0/12", "fd00:77::/48"]);
    world.sync_all();
    assert_eq!([owned(&world, 1), owned(&world, 2)], [256, 256]);
    for host in &world.hosts {
        assert_eq!(host.ipam.state(&|n| n.short()), "ready");
        assert!(host.ipam.ready());
        assert_eq!(host.records.request, None, "a served request is withdrawn");
        assert_eq!(host.ipam.routes(), world.hosts[0].ipam.routes());
        assert_eq!(host.ipam.conflicts(), []);
    }
    let id = world.request_any(1, "a");
    let nets = world.answer(1, id).unwrap().as_ref().unwrap();
    assert_eq!(world.hosts[2].ipam.owner_of(nets[0].addr()), Some(name(1)));
    assert_eq!(world.hosts[0].ipam.owner_of(nets[1].addr()), Some(name(1)));
    world.check();
}

#[test]
fn granted_blocks_double_in_size() {
    let mut world = World::founded(2, &["10.32.0.0/12"]);
    world.sync_all();
    let mut sizes = vec![owned(&world, 1)];
    for n in 0..1000 {
        let id = world.request_any(1, &n.to_string());
        world.sync_all();
        assert!(matches!(world.answer(1, id), Some(Ok(_))));
        if sizes.last() != Some(&owned(&world, 1)) {
            sizes.push(owned(&world, 1));
        }
    }
    assert_eq!(sizes, [256, 512, 1024, 2048][..sizes.len()]);
    assert_eq!(world.hosts[1].ipam.routes().len(), 2, "adjacent ranges are joined");
}

#[test]
fn tiny_pool_is_used_to_the_last_address() {
    for pools in [["10.32.0.0/28"], ["fd00:77::/124"]] {
        let mut world = World::founded(4, &pools);
        let mut ids = Vec::new();
        for n in 0..14 {
            ids.push((n % 4, world.request_any(n % 4, &n.to_string())));
            world.sync_all();
        }
        world.run(Duration::from_secs(20));
        for (host, id) in ids {
            assert!(matches!(world.answer(host, id), Some(Ok(_))), "{id:?}");
        }
        world.check();
        let one_more = world.request_any(3, "more");
        world.run(Duration::from_secs(31));
        let answer = world.answer(3, one_more).unwrap().clone();
        assert_eq!(answer, Err(AllocateError::Deadline { waiting: AllocatorStatus::Full }));
    }
}

#[test]
fn unresponsive_granter_is_skipped() {
    let mut world = World::founded(3, &["10.32.0.0/24"]);
    world.sync_all();
    // Host 2 needs more addresses. Host 0 has the most, but does not reply.
    let needs = owned(&world, 2);
    for n in 0..needs {
        world.request_any(2, &n.to_string());
    }
    let id = world.request_any(2, "more");
    assert_eq!(world.answer(2, id), None);
    let state = world.hosts[2].ipam.state(&|n| format!("{}(h)", n.short()));
    assert_eq!(state, format!("waiting for an address range from {}(h)", name(0).short()));
    let first = world.hosts[2].records.request.clone().unwrap();
    world.now += Duration::from_secs(2);
    let now = world.now;
    world.hosts[2].ipam.handle_timeout(now);
    world.drain(2);
    let second = world.hosts[2].records.request.clone().unwrap();
    assert_eq!((first.granter, second.granter), (raw(0), raw(1)));
    assert!(second.seq > first.seq);
    world.deliver(2, 1);
    world.deliver(1, 2);
    assert!(matches!(world.answer(2, id), Some(Ok(_))));
    world.sync_all();
    world.check();
}

#[test]
fn node_without_waiting_pods_repeats_its_request_rarely() {
    // No other owner answers for half a minute.
    let requests = |free: u64| {
        let mut world = World::founded(20, &["10.32.0.0/16"]);
        world.sync_all();
        for n in 0..=owned(&world, 19) - free {
            world.request_any(19, &n.to_string());
        }
        let sent = |world: &World| world.hosts[19].records.request.as_ref().map_or(0, |it| it.seq);
        let before = sent(&world);
        let end = world.now + Duration::from_secs(30);
        while world.now < end {
            world.now += Duration::from_secs(1);
            let now = world.now;
            world.hosts[19].ipam.handle_timeout(now);
            world.drain(19);
        }
        sent(&world) - before
    };
    assert_eq!(requests(0), 15, "a Pod waits");
    assert_eq!(requests(8), 2);
}

#[test]
fn repeated_request_is_served_once() {
    let mut world = World::founded(2, &["10.32.0.0/12"]);
    world.hosts[1].ipam.handle_reachable(&BTreeSet::from([name(0)]), world.now);
    world.deliver(0, 1);
    for _ in 0..5 {
        world.deliver(1, 0);
    }
    world.crash(0);
    world.deliver(1, 0);
    assert_eq!(world.hosts[0].ipam.ledgers.len(name(0)), 1);
}

/// A range moves to host 1 and back. Then host 1 restarts, and receives the first grant again.
#[test]
fn old_grant_does_not_return_a_range() {
    let mut world = World::founded(2, &["10.32.0.0/29"]);
    world.sync_all();
    let old = world.hosts[0].records.clone();
    let spare = world.hosts[1].ipam.local.owned().iter().next().unwrap();
    world.hosts[1].ipam.grant(name(0), spare.start, spare.end, Time::START);
    world.drain(1);
    // Otherwise it would send another request.
    world.hosts[1].ipam.handle_reachable(&BTreeSet::new(), world.now);
    world.deliver(1, 0);
    assert_eq!((owned(&world, 0), owned(&world, 1)), (8, 0));
    world.crash(1);
    world.receive(0, 1, old);
    assert_eq!((owned(&world, 0), owned(&world, 1)), (8, 0));
    world.check();
}

#[test]
fn used_and_cooling_addresses_are_not_granted() {
    let mut world = World::founded(2, &["10.32.0.0/28"]);
    for n in 0..14 {
        world.request_any(0, &n.to_string());
    }
    world.request_any(1, "early");
    world.sync_all();
    assert_eq!(owned(&world, 1), 0);
    world.hosts[0].ipam.release("7", world.now);
    world.drain(0);
    world.hosts[1].ipam.release("early", world.now);
    let id = world.request_any(1, "x");
    // An exhausted pool has the shortest cool-down.
    world.run(HANDOVER - Duration::from_millis(100));
    assert_eq!(owned(&world, 1), 0);
    world.run(Duration::from_secs(1));
    let expected = vec![net("10.32.0.8/28")];
    assert_eq!(world.answer(1, id), Some(&Ok(expected)));
    world.check();
}

#[test]
fn grant_of_foreign_addresses_has_no_effect() {
    let mut world = World::founded(4, &["10.32.0.0/24"]);
    world.sync_all();
    let routes = world.hosts[0].ipam.routes();
    let ring = world.hosts[0].ipam.own_ring.id().unwrap();
    let victim = world.hosts[1].ipam.local.owned().iter().next().unwrap();
    let next = world.hosts[2].ipam.ledgers.len(name(2)) + 1;
    for (number, to) in [(next, 2), (next + 1, 0), (next + 2, 3)] {
        let kind = TransferKind::Grant { to: raw(to), range: victim };
        for host in &mut world.hosts {
            host.ipam.handle_transfer(name(2), number, Transfer { ring, kind }, world.now).unwrap();
            assert_eq!(host.ipam.routes(), routes);
        }
    }
    world.check();
}

#[test]
fn second_grant_of_the_same_range_is_refused() {
    let mut world = World::founded(3, &["10.32.0.0/24"]);
    world.sync_all();
    let routes = world.hosts[1].ipam.routes();
    let known = world.hosts[0].records.transfers[&(name(0), 1)];
    let TransferKind::Grant { to, range } = known.kind else { panic!("a grant: {known:?}") };
    let other = if to == raw(1) { raw(2) } else { raw(1) };
    let forged = Transfer { kind: TransferKind::Grant { to: other, range }, ..known };
    let ipam = &mut world.hosts[1].ipam;
    let refused = ipam.handle_transfer(name(0), 1, forged, world.now);
    assert_eq!(refused, Err(InvalidRecord::Contradiction(name(0), 1)));
    assert_eq!(ipam.routes(), routes);
}

#[test]
fn changed_counts_are_published_together() {
    let mut world = World::founded(2, &["10.32.0.0/12"]);
    world.sync_all();
    let before = world.hosts[0].records.allocator.clone().unwrap();
    (0..50).for_each(|n| {
        world.request_any(0, &n.to_string());
    });
    assert_eq!(world.hosts[0].records.allocator.as_ref(), Some(&before));
    world.run(Duration::from_secs(10));
    assert_eq!(world.hosts[0].records.allocator.as_ref().unwrap().active, 50);
    assert_eq!(world.hosts[1].ipam.owners()[0].active, 50);
}

#[test]
fn restored_old_disk_learns_its_grants_from_others() {
    let mut world = World::founded(2, &["10.32.0.0/28"]);
    let old = world.hosts[0].disk.clone();
    world.sync_all();
    assert!(owned(&world, 1) > 0);
    world.hosts[0].disk = old;
    world.crash(0);
    (0..12).for_each(|n| {
        world.request_any(0, &n.to_string());
    });
    world.deliver(1, 0);
    assert!(world.hosts[0].ipam.poll_revocation().is_some(), "these addresses belong to host 1");
    world.check();
}

#[test]
fn silent_granter_is_asked_last() {
    let mut world = World::founded(3, &["10.32.0.0/24"]);
    world.sync_all();
    // Host 0 always reports the most free addresses, and never grants any.
    for round in 0..2 {
        for n in 0..=owned(&world, 2) {
            world.request_any(2, &format!("{round}/{n}"));
        }
        let asked = |world: &World| world.hosts[2].records.request.clone().unwrap().granter;
        assert_eq!(asked(&world), raw(if round == 0 { 0 } else { 1 }));
        if round == 0 {
            world.now += Duration::from_secs(2);
            let now = world.now;
            world.hosts[2].ipam.handle_timeout(now);
            world.drain(2);
        }
        world.deliver(2, 1);
        world.deliver(1, 2);
    }
    world.check();
}

#[test]
fn members_of_a_reusable_token_leave_a_quarter_to_others() {
    let (mut world, token) = (World::founded(4, &["10.32.0.0/26"]), name(99));
    for host in &mut world.hosts {
        host.ipam.set_reusable([token].into());
        (1..4).for_each(|member| host.ipam.add_token(name(member), token));
    }
    for pod in 0..64 {
        world.request_any(1 + pod % 3, &pod.to_string());
        world.sync_all();
    }
    world.run(Duration::from_secs(20));
    assert_eq!(world.hosts[0].ipam.owned(), 16);
}
