//! Tests of merging two rings that were founded separately.

use proptest::prelude::*;

use super::*;

/// Creates two meshes of `sizes` hosts each, which have never met.
fn two_rings(sizes: [u8; 2], pools: &[&str]) -> (World, [Vec<usize>; 2]) {
    let sides = [0..sizes[0], sizes[0]..sizes[0] + sizes[1]];
    let mut world = World::new(sides.iter().flat_map(|side| {
        side.clone().map(|index| match index {
            founder if founder == side.start => config(index, pools, Init::Founder, 0),
            _ => config(index, pools, Init::Auto, 1),
        })
    }));
    let sides = sides.map(|side| side.map(usize::from).collect::<Vec<usize>>());
    sides.iter().for_each(|side| world.sync_among(side));
    (world, sides)
}

fn ring(world: &World, index: usize) -> Option<RingId> {
    world.hosts[index].ipam.own_ring.id()
}

/// Orders a merge. Returns whether the ring of host `on` moves.
fn merge(world: &mut World, on: usize, with: usize) -> Result<bool, MergeError> {
    let order = world.hosts[on].ipam.merge_order(world.hosts[with].config.name, false)?;
    let own = ring(world, on);
    let moves = matches!(order.kind, OrderKind::Merge { from, .. } if Some(from) == own);
    world.order(on, vec![order]);
    Ok(moves)
}

fn pods(world: &World, index: usize) -> BTreeMap<String, Vec<IpNet>> {
    let list = world.hosts[index].ipam.allocations();
    list.map(|(key, nets)| (key.to_owned(), nets)).collect()
}

fn revocations(world: &mut World, index: usize) -> Vec<Revocation> {
    std::iter::from_fn(|| world.hosts[index].ipam.poll_revocation()).collect()
}

/// Checks that all hosts are in one ring, which covers the address space once, and agree on it.
fn check_one_ring(world: &World, size: u64) {
    world.check();
    let first = &world.hosts[0].ipam;
    assert_eq!(world.hosts.iter().map(|host| host.ipam.owned()).sum::<u64>(), size);
    for host in &world.hosts {
        assert_eq!(host.ipam.own_ring.get(), first.own_ring.get());
        assert_eq!(host.ipam.routes(), first.routes());
        assert_eq!(host.ipam.conflicts(), []);
        assert_eq!(host.ipam.carried(), []);
        assert!(host.ipam.ready());
    }
}

#[test]
fn rings_merge_only_on_request() {
    let (mut world, sides) = two_rings([2, 2], &["10.32.0.0/24"]);
    let rings: Vec<_> = (0..4).map(|index| ring(&world, index)).collect();
    for index in 0..4 {
        world.request_any(index, &format!("before {index}"));
    }
    world.run(Duration::from_secs(60));
    for (index, before) in rings.iter().enumerate() {
        assert_eq!(ring(&world, index), *before);
        assert_eq!(pods(&world, index).len(), 1);
        let id = world.request_any(index, &format!("after {index}"));
        assert!(matches!(world.answer(index, id), Some(Ok(_))), "each serves its own pods");
        let other = world.hosts[sides[usize::from(index < 2)][0]].config.name;
        let conflicts = world.hosts[index].ipam.conflicts();
        assert!(conflicts.contains(&Conflict::OtherRing { node: other }), "{conflicts:?}");
    }
}

#[test]
fn merge_revokes_only_clashing_addresses() {
    for on_remaining_ring in [false, true] {
        let (mut world, [remaining, moving]) =
            two_rings([4, 3], &["10.32.0.0/24", "fd00:77::/120"]);
        // Both founders assign the same addresses, except for one that is far up.
        for side in [&remaining, &moving] {
            world.request_any(side[0], &format!("clash {}", side[0]));
        }
        let apart = &["10.32.0.99/24", "fd00:77::99/120"];
        let far = world.request_specific(moving[0], "far", apart);
        world.sync_among(&moving);
        assert_eq!(world.got(moving[0], far), *apart);
        for index in [moving[1], moving[2], remaining[1]] {
            world.request_any(index, &format!("pod {index}"));
        }
        let before: Vec<_> = (0..7).map(|index| pods(&world, index)).collect();
        let used: BTreeSet<IpAddr> = remaining
            .iter()
            .flat_map(|index| before[*index].values().flatten().map(IpNet::addr))
            .collect();
        world.sync_all();
        let outcome = if on_remaining_ring {
            merge(&mut world, remaining[1], moving[1])
        } else {
            merge(&mut world, moving[2], remaining[2])
        };
        assert_eq!(outcome, Ok(!on_remaining_ring), "the smaller ring moves");
        world.sync_all();
        check_one_ring(&world, 256);
        for index in remaining {
            assert_eq!(
                pods(&world, index),
                before[index],
                "nodes of the remaining ring lose nothing"
            );
            assert_eq!(revocations(&mut world, index), []);
        }
        let mut lost = 0;
        for index in moving {
            let gone = revocations(&mut world, index);
            lost += gone.len();
            let now = pods(&world, index);
            for (key, nets) in &before[index] {
                let clashes = nets.iter().any(|net| used.contains(&net.addr()));
                assert_eq!(now.get(key), (!clashes).then_some(nets), "{key}: {nets:?}");
                let by = gone.iter().find(|revocations| revocations.key == *key);
                assert_eq!(by.is_some(), clashes);
                assert!(
                    by.is_none_or(|revocations| revocations.holder.is_some()),
                    "the other user is named"
                );
            }
        }
        assert!(lost >= 1);
        // All hosts can get addresses in the merged ring.
        for index in 0..7 {
            let id = world.request_any(index, &format!("after {index}"));
            world.sync_all();
            assert!(matches!(world.answer(index, id), Some(Ok(_))));
        }
        world.check();
    }
}

#[test]
fn new_node_joins_the_larger_ring() {
    let (world, sides) = two_rings([3, 2], &["10.32.0.0/24"]);
    let mut newcomer = start(config(9, &["10.32.0.0/24"], Init::Observer, 1));
    let now = world.now;
    for host in &world.hosts {
        let record = host.records.allocator.clone();
        newcomer.handle_record(host.config.name, record.map(Into::into), now).unwrap();
    }
    let names = |hosts: &[usize]| hosts.iter().map(|at| world.hosts[*at].config.name).collect();
    let chosen = |ipam: &Ipam| ipam.current_ring().map(|ring| ring.id);
    newcomer.handle_reachable(&names(&sides[1]), now);
    assert_eq!(chosen(&newcomer), ring(&world, sides[1][0]), "only that one can be reached");
    newcomer.handle_reachable(&names(&[0, 1, 2, 3, 4]), now);
    assert_eq!(chosen(&newcomer), ring(&world, sides[0][0]));
}

#[test]
fn node_can_leave_a_ring_that_ends() {
    let (mut world, [remaining, moving]) = two_rings([3, 2], &["10.32.0.0/24"]);
    let pod = world.request_any(moving[0], "pod");
    assert!(world.answer(moving[0], pod).is_some());
    for index in &moving {
        world.hosts[*index].ipam.leave(world.now);
        world.drain(*index);
    }
    world.sync_all();
    let done = |world: &World, index: usize| world.hosts[index].ipam.leaving().unwrap().done;
    assert!(!done(&world, moving[0]), "all nodes of its ring are leaving");
    merge(&mut world, remaining[0], moving[0]).unwrap();
    world.run(Duration::from_secs(5));
    assert!(!done(&world, moving[0]) && done(&world, moving[1]));
    assert_eq!(pods(&world, moving[0]).len(), 1, "a running pod keeps its address");
    world.hosts[moving[0]].ipam.release("pod", world.now);
    world.run(Duration::from_secs(40));
    assert!(done(&world, moving[0]));
    world.check();
    assert_eq!(remaining.iter().map(|index| world.hosts[*index].ipam.owned()).sum::<u64>(), 256);
}

#[test]
fn node_moves_only_if_it_reaches_the_other_ring() {
    let (mut world, [large, small]) = two_rings([3, 2], &["10.32.0.0/24"]);
    world.sync_all();
    assert_eq!(merge(&mut world, small[0], large[0]), Ok(true));
    let old = ring(&world, small[1]);
    world.hosts[small[1]].ipam.handle_reachable(&BTreeSet::new(), world.now);
    world.deliver(small[0], small[1]);
    assert_eq!(ring(&world, small[1]), old);
    let id = world.request_any(small[1], "alone");
    assert!(matches!(world.answer(small[1], id), Some(Ok(_))), "it serves its pods in its ring");
    // Later, it reaches only a node that has moved.
    world.sync_among(&small);
    assert_eq!(ring(&world, small[1]), ring(&world, large[0]));
    world.sync_all();
    check_one_ring(&world, 256);
}

#[test]
fn merges_in_both_directions_lead_to_one_ring() {
    let (mut world, [a, b]) = two_rings([2, 2], &["10.32.0.0/24"]);
    world.sync_all();
    // In each part, the nodes of the other ring seem to be fewer.
    world.sync_among(&a);
    world.sync_among(&b);
    let (into_a, into_b) = (ring(&world, a[0]).unwrap(), ring(&world, b[0]).unwrap());
    for (on, from, into) in [(a[0], into_b, into_a), (b[0], into_a, into_b)] {
        let order = world.hosts[on].ipam.content(OrderKind::Merge { from, into });
        world.order(on, vec![order]);
    }
    world.sync_all();
    check_one_ring(&world, 256);
}

#[test]
fn carried_address_waits_for_its_unreachable_owner() {
    let (mut world, [remaining, moving]) = two_rings([3, 2], &["10.32.0.0/24"]);
    let (owner, other, mover) = (remaining[0], remaining[1], moving[0]);
    let theirs = world.hosts[owner].ipam.local.owned().iter().next().unwrap();
    let address = address_space::address(theirs.start + 9).to_string();
    let id = world.request_specific(mover, "pod", &[&format!("{address}/24")]);
    world.sync_among(&moving);
    assert!(matches!(world.answer(mover, id), Some(Ok(_))));
    world.sync_all();
    merge(&mut world, mover, other).unwrap();
    world.sync_among(&[mover, other]);
    for crash in [false, true] {
        if crash {
            world.crash(mover);
            world.sync_among(&[mover, other]);
            // Gossip keeps the records of unreachable nodes.
            world.deliver(owner, mover);
        }
        let carried = world.hosts[mover].ipam.carried();
        assert_eq!(carried.len(), 1, "crash: {crash}");
        assert_eq!(carried[0].owners, [world.hosts[owner].config.name]);
        assert_eq!(pods(&world, mover).len(), 1, "the pod runs on");
        let state = world.hosts[mover].ipam.state(&|name| name.short());
        let name = world.hosts[owner].config.name.short();
        assert!(state.contains(&name) && state.starts_with("moving to another ring"), "{state}");
    }
    // In the meantime, new Pods get addresses of the new ring.
    let id = world.request_any(mover, "new");
    world.sync_among(&[mover, other]);
    assert!(matches!(world.answer(mover, id), Some(Ok(_))));
    world.sync_all();
    check_one_ring(&world, 256);
    assert!(pods(&world, mover).contains_key("pod"));
}

#[test]
fn carried_addresses_are_granted_only_after_a_merge() {
    let mut world = World::founded(2, &["10.32.0.0/24"]);
    world.sync_all();
    let before = world.hosts[0].ipam.owned();
    let mut record = world.hosts[1].records.allocator.clone().unwrap();
    record.carried = world.hosts[0].ipam.local.owned().iter().collect();
    world.hosts[0].ipam.handle_record(name(1), Some(record.into()), world.now).unwrap();
    assert_eq!(world.hosts[0].ipam.owned(), before);
}

#[test]
fn impossible_merges_are_refused() {
    let (mut world, [a, b]) = two_rings([2, 2], &["10.32.0.0/24"]);
    assert_eq!(merge(&mut world, a[0], b[0]), Err(MergeError::Unknown(name(2))));
    assert_eq!(merge(&mut world, a[0], a[1]), Err(MergeError::SameRing(name(1))));
    world.sync_all();
    merge(&mut world, a[0], b[0]).unwrap();
    assert_eq!(merge(&mut world, a[0], b[0]), Err(MergeError::SameRing(name(2))));
    world.sync_all();
    assert_eq!(merge(&mut world, a[0], b[0]), Err(MergeError::SameRing(name(2))));
    check_one_ring(&world, 256);
}

#[test]
fn node_does_not_order_its_move_to_a_ring_that_has_removed_it() {
    let (mut world, [a, b]) = two_rings([1, 3], &["10.32.0.0/24"]);
    world.remove(b[0], a[0]);
    world.sync_all();
    assert_eq!(merge(&mut world, a[0], b[0]), Err(MergeError::RemovedThere(name(1))));
    assert_eq!(merge(&mut world, b[0], a[0]), Ok(false));
}

#[derive(Clone, Debug)]
enum MergeOp {
    /// `to` receives older records of `from`.
    Receive {
        from: usize,
        to: usize,
        back: usize,
    },
    Allocate {
        host: usize,
        key: u8,
    },
    AllocateSpecific {
        host: usize,
        key: u8,
        number: u8,
    },
    Release {
        host: usize,
        key: u8,
    },
    Wait {
        seconds: u64,
    },
    SetReachable {
        host: usize,
        mask: u8,
    },
    MergeOrder {
        host: usize,
        peer: usize,
    },
    Crash {
        host: usize,
    },
}

fn op() -> impl Strategy<Value = MergeOp> {
    let (host, key) = (0..4_usize, 0..4_u8);
    prop_oneof![
        10 => (host.clone(), host.clone(), 0..4_usize)
            .prop_map(|(from, to, back)| MergeOp::Receive { from, to, back }),
        4 => (host.clone(), key.clone()).prop_map(|(host, key)| MergeOp::Allocate { host, key }),
        2 => (host.clone(), key.clone(), 1..31_u8)
            .prop_map(|(host, key, number)| MergeOp::AllocateSpecific { host, key, number }),
        2 => (host.clone(), key).prop_map(|(host, key)| MergeOp::Release { host, key }),
        1 => (0..20_u64).prop_map(|seconds| MergeOp::Wait { seconds }),
        2 => (host.clone(), any::<u8>()).prop_map(|(host, mask)| MergeOp::SetReachable { host, mask }),
        2 => (host.clone(), host.clone()).prop_map(|(host, peer)| MergeOp::MergeOrder { host, peer }),
        1 => host.prop_map(|host| MergeOp::Crash { host }),
    ]
}

/// Checks that within each ring no address is owned or in use twice.
fn check_each_ring(world: &World) {
    let mut owned: Vec<(Option<RingId>, u128, u128, usize)> = Vec::new();
    let mut used: BTreeMap<(Option<RingId>, IpAddr), usize> = BTreeMap::new();
    for (index, host) in world.hosts.iter().enumerate() {
        host.ipam.check_invariants();
        let ring = ring(world, index);
        owned.extend(
            host.ipam.local.owned().iter().map(|range| (ring, range.start, range.end, index)),
        );
        for net in host.ipam.allocations().flat_map(|(_, nets)| nets) {
            if !host.ipam.local.carried().contains(&address_space::number(net.addr())) {
                let other = used.insert((ring, net.addr()), index);
                assert_eq!(other, None, "{} is in use twice in one ring", net.addr());
            }
        }
    }
    owned.sort_unstable();
    for (a, b) in owned.iter().zip(owned.iter().skip(1)) {
        assert!(a.0 != b.0 || a.2 < b.1, "owned twice: {a:?} {b:?}");
    }
}

fn apply(world: &mut World, history: &[Vec<Records>], op: &MergeOp) {
    let now = world.now;
    match *op {
        MergeOp::Receive { from, to, back } if from != to => {
            let past = &history[from];
            let records = past[past.len().saturating_sub(1 + back)].clone();
            let orders: Vec<Order> = world.hosts[from].ipam.orders.all().cloned().collect();
            world.hosts[to].ipam.add_orders(orders, now);
            world.receive(from, to, records);
        }
        MergeOp::Receive { .. } => {}
        MergeOp::Allocate { host, key } => {
            world.request_any(host, &format!("{host}/{key}"));
        }
        MergeOp::AllocateSpecific { host, key, number } => {
            world.request_specific(
                host,
                &format!("{host}/{key}"),
                &[&format!("10.32.0.{number}/27")],
            );
        }
        MergeOp::Release { host, key } => {
            world.hosts[host].ipam.release(&format!("{host}/{key}"), now);
        }
        MergeOp::Wait { seconds } => {
            world.now = now + Duration::from_secs(seconds);
            for host in &mut world.hosts {
                host.ipam.handle_timeout(world.now);
            }
        }
        MergeOp::SetReachable { host, mask } => {
            let me = world.hosts[host].config.name;
            let all = (0..4_u8).filter(|bit| mask >> bit & 1 == 1).map(name);
            let others: BTreeSet<PeerName> = all.filter(|name| *name != me).collect();
            world.hosts[host].ipam.handle_reachable(&others, now);
        }
        // The call fails if both are in one ring or do not know each other.
        MergeOp::MergeOrder { host, peer } => drop(merge(world, host, peer)),
        MergeOp::Crash { host } => world.crash(host),
    }
}

#[test]
fn carried_addresses_are_decided_if_all_nodes_follow_the_losing_one_of_two_merges() {
    let (mut world, _) = two_rings([2, 2], &["10.32.0.0/27"]);
    for op in [
        MergeOp::Receive { from: 0, to: 3, back: 0 },
        MergeOp::Receive { from: 1, to: 2, back: 0 },
        MergeOp::MergeOrder { host: 3, peer: 0 },
        MergeOp::Receive { from: 0, to: 2, back: 0 },
        MergeOp::MergeOrder { host: 2, peer: 0 },
        MergeOp::Crash { host: 2 },
        MergeOp::Receive { from: 3, to: 0, back: 0 },
        MergeOp::AllocateSpecific { host: 0, key: 0, number: 1 },
    ] {
        let latest: Vec<_> = world.records().into_iter().map(|records| vec![records]).collect();
        apply(&mut world, &latest, &op);
    }
    world.run(Duration::from_secs(40));
    check_one_ring(&world, 32);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn rings_merge_in_any_order_of_events(
        ops in prop::collection::vec((op(), prop::bool::weighted(0.8)), 0..100),
    ) {
        let (mut world, sides) = two_rings([2, 2], &["10.32.0.0/27"]);
        let mut history: Vec<Vec<Records>> =
            world.records().into_iter().map(|records| vec![records]).collect();
        for (op, drain) in &ops {
            apply(&mut world, &history, op);
            if *drain {
                (0..4).for_each(|index| world.drain(index));
            }
            for (past, records) in history.iter_mut().zip(world.records()) {
                if past.last() != Some(&records) {
                    past.push(records);
                }
            }
            check_each_ring(&world);
        }
        // Finally all hosts are connected, and an operator merges the rings if none did before.
        (0..4).for_each(|index| world.drain(index));
        world.run(Duration::from_secs(1));
        let _ = merge(&mut world, sides[0][0], sides[1][0]);
        world.run(Duration::from_secs(40));
        check_one_ring(&world, 32);
    }
}
