//! Tests of leaving for good.

use super::*;

fn leave(world: &mut World, index: usize) {
    world.hosts[index].ipam.leave(world.now);
    world.drain(index);
}

fn leaving(world: &World, index: usize) -> LeaveProgress {
    world.hosts[index].ipam.leaving().unwrap()
}

fn check_whole(world: &World, side: &[usize], size: u64) {
    world.check();
    let total: u64 = side.iter().map(|index| world.hosts[*index].ipam.owned()).sum();
    assert_eq!(total, size, "the remaining nodes own everything");
}

#[test]
fn ranges_of_a_leaving_node_go_to_its_successor() {
    for leaver in 0..3 {
        let mut world = World::founded(3, &["10.32.0.0/24", "fd00:77::/120"]);
        world.sync_all();
        leave(&mut world, leaver);
        world.sync_all();
        let progress = leaving(&world, leaver);
        assert!(progress.done, "{leaver}: {progress:?}");
        let rest: Vec<usize> = (0..3).filter(|index| *index != leaver).collect();
        check_whole(&world, &rest, 256);
        let refused = world.request_any(leaver, "late");
        assert_eq!(world.answer(leaver, refused), Some(&Err(AllocateError::Leaving)));
        assert!(!world.hosts[leaver].ipam.ready());
        // The node remains gone after a restart from its disk.
        world.crash(leaver);
        world.run(Duration::from_secs(60));
        assert!(leaving(&world, leaver).done);
        check_whole(&world, &rest, 256);
        // Later removals do not need its acknowledgement.
        world.remove(rest[0], rest[1]);
        assert_eq!(world.hosts[rest[0]].ipam.owned(), 256);
    }
}

#[test]
fn node_with_pods_leaves_after_they_have_stopped() {
    let mut world = World::founded(3, &["10.32.0.0/24"]);
    world.sync_all();
    let pod = world.request_any(1, "pod");
    assert!(world.answer(1, pod).is_some());
    leave(&mut world, 1);
    world.sync_all();
    let progress = leaving(&world, 1);
    assert_eq!((progress.in_use, progress.done), (1, false));
    assert_eq!(
        world.hosts[1].ipam.state(&|name| name.short()),
        "leaving the ring: 1 addresses are in use; detach their Pods"
    );
    // Meanwhile it still grants free addresses.
    let free = world.hosts[1].ipam.local.owned().iter().next().unwrap();
    let wanted = format!("{}/32", address_space::address(free.end - 1));
    let id = world.request_specific(2, "other", &[&wanted]);
    world.sync_all();
    assert!(matches!(world.answer(2, id), Some(Ok(_))));

    world.crash(1);
    world.sync_all();
    assert_eq!(world.hosts[1].ipam.allocations().count(), 1, "a running pod keeps its address");
    world.hosts[1].ipam.release("pod", world.now);
    world.run(Duration::from_secs(29));
    assert!(!leaving(&world, 1).done, "it cools down");
    world.run(Duration::from_secs(2));
    assert!(leaving(&world, 1).done);
    check_whole(&world, &[0, 2], 256);
}

#[test]
fn disconnected_node_cannot_finish_leaving() {
    let mut world = World::founded(2, &["10.32.0.0/24"]);
    world.sync_all();
    world.sync_among(&[1]);
    leave(&mut world, 1);
    let progress = leaving(&world, 1);
    assert!(progress.no_receiver && !progress.done, "{progress:?}");
    world.sync_all();
    assert!(leaving(&world, 1).done);
    check_whole(&world, &[0], 256);
}

#[test]
fn last_node_leaves_at_once() {
    let mut world = World::founded(1, &["10.32.0.0/24"]);
    let id = world.request_any(0, "pod");
    assert!(world.answer(0, id).is_some());
    leave(&mut world, 0);
    assert!(!leaving(&world, 0).done);
    world.hosts[0].ipam.release("pod", world.now);
    world.run(Duration::from_secs(30));
    assert!(leaving(&world, 0).done);
    world.check();
}

#[test]
fn leaving_node_cannot_remove_others() {
    let mut world = World::founded(3, &["10.32.0.0/24"]);
    world.sync_all();
    leave(&mut world, 1);
    for force in [false, true] {
        let removed = world.hosts[1].ipam.removal_orders(name(2), force);
        assert_eq!(removed, Err(RemoveError::Leaving));
    }
}

#[test]
fn leaving_founder_hands_over_its_share() {
    let mut world = World::new(
        (0..3).map(|index| config(index, &["10.32.0.0/24"], Init::Consensus(Some(3)), 2)),
    );
    // All hosts promise, but host 2 does not learn of the decision.
    for index in 0..3 {
        let others = (0..3).filter(|other| *other != index).map(name).collect();
        world.hosts[usize::from(index)].ipam.handle_reachable(&others, world.now);
        world.drain(usize::from(index));
    }
    for (from, to) in [(2, 0), (0, 2), (2, 0), (0, 1), (1, 0)] {
        world.deliver(from, to);
    }
    leave(&mut world, 2);
    let progress = leaving(&world, 2);
    assert!(progress.vote && !progress.done, "{progress:?}");
    assert!(progress.describe(&|name| name.short()).ends_with("the vote on who founds the ring"));
    world.crash(2);
    world.sync_all();
    assert!(leaving(&world, 2).done);
    check_whole(&world, &[0, 1], 256);
}

#[test]
fn nodes_that_leave_together_do_not_succeed_each_other() {
    let mut world = World::founded(4, &["10.32.0.0/24"]);
    world.sync_all();
    (0..3).for_each(|index| leave(&mut world, index));
    world.sync_all();
    world.run(Duration::from_secs(10));
    assert!((0..3).all(|index| leaving(&world, index).done));
    check_whole(&world, &[3], 256);
}

#[test]
fn late_grant_to_a_left_node_goes_to_its_successor() {
    let mut world = World::founded(3, &["10.32.0.0/24"]);
    world.sync_all();
    // Host 0 does not know yet that host 1 leaves, and serves its last request.
    for n in 0..=world.hosts[1].ipam.owned() {
        world.request_any(1, &n.to_string());
    }
    let request = world.hosts[1].records.clone();
    let keys: Vec<String> =
        world.hosts[1].ipam.allocations().map(|(key, _)| key.to_owned()).collect();
    leave(&mut world, 1);
    for key in keys {
        world.hosts[1].ipam.release(&key, world.now);
    }
    world.now += Duration::from_secs(31);
    let now = world.now;
    world.hosts[1].ipam.handle_timeout(now);
    world.drain(1);
    world.sync_among(&[1, 2]);
    assert!(leaving(&world, 1).done);
    let before = world.hosts[0].ipam.owned();
    world.receive(1, 0, request);
    world.drain(0);
    assert!(world.hosts[0].ipam.owned() < before, "it granted a range to host 1");
    world.sync_all();
    check_whole(&world, &[0, 2], 256);
}

#[test]
fn node_that_never_owned_anything_leaves_at_once() {
    let mut world = World::new([
        config(0, &["10.32.0.0/24"], Init::Founder, 0),
        config(1, &["10.32.0.0/24"], Init::Observer, 1),
    ]);
    world.sync_all();
    leave(&mut world, 1);
    assert!(leaving(&world, 1).done);
    check_whole(&world, &[0], 256);
}
