//! Tests of the bounds on what one member, or one host with invented members, can take from others.

use super::*;
use crate::limits::{
    CHANGES, MAX_CACHE_WRITE, MAX_ORIGIN_BYTES, MAX_ORIGINS, MAX_STORE_BYTES, REPLIES,
};

/// The length of the values in these tests, in bytes. One record fits into a message.
const LONG: usize = 56_000;

/// Returns the identity of an invented member.
fn invented(n: u32) -> Identity {
    let mut seed = [0xee; 32];
    seed[..4].copy_from_slice(&n.to_le_bytes());
    Identity::from_seed(seed)
}

/// Passes records to a node. Returns how many it stored.
fn store(node: &mut Node, from: PeerName, records: &[Record], now: Time) -> u64 {
    let before = node.stats.records_merged;
    for record in records {
        // Refused records are part of the tests.
        let _ = push(node, from, &[record], now);
    }
    node.stats.records_merged - before
}

/// Returns `count` records of an origin with long values.
fn long(origin: &Identity, count: u16) -> Vec<Record> {
    let record = |n: u16| {
        Record::sign(origin, Key::of(Kind(1000 + n)), u64::from(n) + 1, Some(vec![7; LONG]))
    };
    (0..count).map(record).collect()
}

fn records_of(node: &Node, origin: &Identity) -> usize {
    node.store.origin(origin.name()).map_or(0, |origin| origin.records().count())
}

#[test]
fn host_with_many_members_gives_way_to_others() {
    let (mut node, peer) = connected();
    let now = Time::START;
    // The largest honest member has half of its share.
    let honest = identity(9);
    node.handle_connected(honest.name(), address(2), false, now);
    assert_eq!(store(&mut node, peer, &long(&honest, 37), now), 37);
    // Another host connects 20 members, and fills the share of each.
    let share = u16::try_from(MAX_ORIGIN_BYTES / (LONG + 100)).unwrap();
    for n in 0..20 {
        let member = invented(n);
        node.handle_connected(member.name(), address(3), false, now);
        store(&mut node, peer, &long(&member, share), now);
        assert!(node.store.bytes() <= MAX_STORE_BYTES);
    }
    node.check_invariants();
    assert!(node.stats.origins_dropped > 0);
    assert!(node.concerns().iter().any(|(concern, _)| *concern == Concern::Full));
    assert_eq!(records_of(&node, &honest), 37);
    // There is room for a new node, and for this node's own records.
    let newcomer = identity(8);
    node.handle_connected(newcomer.name(), address(4), false, now);
    assert_eq!(store(&mut node, peer, &long(&newcomer, 37), now), 37);
    node.allocate("pod", Request::default(), now, now);
    while let Some(persist) = node.poll_persist() {
        node.persisted(persist.token, now);
    }
    assert!(node.store.get(node.name, &Key::of(Kind::NODE)).is_some());
    assert_eq!(node.stats.records_no_room, 0);
}

#[test]
fn invented_members_displace_neither_neighbours_nor_absent_owners() {
    let mut mesh = Mesh::new(2);
    mesh.nodes[0] = start(1, Init::Founder, None);
    mesh.connect(0, 1);
    mesh.nodes[1].allocate("pod", Request::default(), mesh.now + Duration::from_secs(60), mesh.now);
    mesh.pass(Duration::from_secs(10));
    assert!(mesh.nodes[1].ready());
    mesh.disconnect(0, 1);
    let (now, node) = (mesh.now, &mut mesh.nodes[0]);
    // A writer that has left, and one that is connected.
    let (gone, neighbour) = (identity(9), identity(8));
    let peer = neighbour.name();
    node.handle_connected(peer, address(2), false, now);
    assert_eq!(store(node, peer, &long(&gone, 9), now), 9);
    assert_eq!(store(node, peer, &long(&neighbour, 9), now), 9);
    // Small records reach the limit of origins first.
    for n in 0..u32::try_from(MAX_ORIGINS).unwrap() + 500 {
        let member = invented(n);
        node.rights.set(member.name(), Some(Rights::ALL));
        let record = Record::sign(&member, Key::of(Kind(1000)), 1, None);
        push(node, peer, &[&record], now).unwrap();
    }
    assert!(node.stats.origins_dropped > 0);
    node.check_invariants();
    assert_eq!([records_of(node, &gone), records_of(node, &neighbour)], [9, 9]);
    assert!(records_of(node, &identity(2)) > 0, "the owner of addresses is still known");
}

#[test]
fn transfers_of_owners_outlast_those_of_invented_members() {
    let mut mesh = Mesh::new(2);
    mesh.nodes[0] = start(1, Init::Founder, None);
    mesh.connect(0, 1);
    mesh.nodes[1].allocate("pod", Request::default(), mesh.now + Duration::from_secs(60), mesh.now);
    mesh.pass(Duration::from_secs(10));
    // Another node knows the grant. Both owners have left.
    let (mut node, peer) = (start(5, Init::Observer, None), identity(7).name());
    node.handle_connected(peer, address(1), false, mesh.now);
    let founder = mesh.nodes[0].store.origin(mesh.nodes[0].name).unwrap();
    for record in founder.records() {
        push(&mut node, peer, &[record], mesh.now).unwrap();
    }
    let routes = node.routes();
    assert_eq!(routes, mesh.nodes[0].routes());
    assert!(routes.iter().any(|route| route.owner == mesh.nodes[1].name));
    let kept = node.store.get(mesh.nodes[0].name, &Key::transfer(1)).cloned();
    assert!(kept.is_some());
    // Invented members write ledgers about addresses that they do not own.
    let transfer = kept.clone().unwrap().value().unwrap().to_vec();
    for n in 0..20 {
        let member = invented(n);
        node.rights.set(member.name(), Some(Rights::ALL));
        let record = Record::sign(&member, Key::transfer(1), 100, Some(transfer.clone()));
        push(&mut node, peer, &[&record], mesh.now).unwrap();
        store(&mut node, peer, &long(&member, 70), mesh.now);
    }
    assert!(node.stats.origins_dropped > 0);
    node.check_invariants();
    assert_eq!(node.store.get(mesh.nodes[0].name, &Key::transfer(1)).cloned(), kept);
    assert_eq!(node.routes(), routes);
}

#[test]
fn dropped_records_are_not_sent_again_while_there_is_no_room() {
    let mut mesh = Mesh::new(2);
    let (author, now) = (identity(9), mesh.now);
    let helper = identity(7).name();
    mesh.nodes[1].handle_connected(helper, address(6), false, now);
    assert_eq!(store(&mut mesh.nodes[1], helper, &long(&author, 5), now), 5);
    mesh.nodes[1].handle_disconnected(helper, now);
    while mesh.nodes[1].poll_transmit().is_some() {}
    mesh.nodes[0].store.decline(author.name());
    let sent = mesh.nodes[1].stats.bytes_sent;
    mesh.connect(0, 1);
    mesh.settle();
    assert_eq!(records_of(&mesh.nodes[0], &author), 0);
    assert!(mesh.nodes[1].stats.bytes_sent - sent < 10_000);
    // Now there is room.
    mesh.pass(Duration::from_secs(10));
    assert_eq!(records_of(&mesh.nodes[0], &author), 5);
    assert!(mesh.agree());
}

#[test]
fn restarted_node_returns_although_its_neighbour_knows_thousands_of_others() {
    let mut mesh = Mesh::new(2);
    mesh.connect(0, 1);
    mesh.pass(Duration::from_secs(5));
    mesh.disconnect(0, 1);
    mesh.nodes[0] = start(1, Init::Observer, Some(&mesh.disks[0]));
    for n in 0..10_000_u32 {
        let mut name = [0xee; 32];
        name[..4].copy_from_slice(&n.wrapping_mul(2_654_435_761).to_le_bytes());
        mesh.nodes[1].store.decline(PeerName::from_bytes(name));
    }
    mesh.connect(0, 1);
    mesh.settle();
    assert!(mesh.nodes[0].own.is_reconciled(mesh.nodes[1].name));
}

#[test]
fn constant_changes_of_one_origin_are_accepted_at_a_limited_rate() {
    let (mut node, peer) = connected();
    let author = identity(9);
    let mut version = 0;
    let mut change = |node: &mut Node, now| {
        let mut accepted = 0;
        for _ in 0..400 {
            version += 1;
            let key = Key::of(Kind(1000));
            let record = Record::sign(&author, key, version, Some(vec![7; LONG]));
            accepted += store(node, peer, &[record], now);
        }
        accepted * LONG as u64
    };
    let burst = change(&mut node, Time::START);
    assert!(burst.abs_diff(CHANGES.burst) < 2 * LONG as u64, "{burst}");
    let after = change(&mut node, Time::START + Duration::from_secs(60));
    assert!(after.abs_diff(60 * CHANGES.per_second) < 2 * LONG as u64, "{after}");
    assert!(node.warnings()[0].contains("writes more than its share"), "{:?}", node.warnings());
    // It has kept to its share since.
    node.handle_timeout(Time::START + Duration::from_secs(900));
    assert_eq!(node.warnings(), Vec::<String>::new());
    // Others are not affected.
    let other = identity(8);
    node.rights.set(other.name(), Some(Rights::ALL));
    assert_eq!(store(&mut node, peer, &long(&other, 2), Time::START + Duration::from_secs(60)), 2);
}

#[test]
fn thousand_policies_and_250_pods_fit_at_once() {
    let (mut node, peer) = connected();
    let author = identity(9);
    let policy = |n: u16| crate::fuzzing::object(&author, u64::from(n) + 1, n, vec![7; 1500]);
    let pod = |n: u16| {
        let key = Key::numbered(Kind::POD, n);
        Record::sign(&author, key, 2000 + u64::from(n), Some(vec![7; 400]))
    };
    let records: Vec<Record> = (0..1000).map(policy).chain((0..250).map(pod)).collect();
    // All of them change three times within a minute.
    for round in 0..3_u64 {
        let again = records.iter().map(|record| {
            let value = record.value().map(<[u8]>::to_vec);
            Record::sign(&author, record.key().clone(), record.version() + round * 10_000, value)
        });
        let again: Vec<Record> = again.collect();
        let now = Time::START + Duration::from_secs(20 * round);
        assert_eq!(store(&mut node, peer, &again, now), 1250, "round {round}");
    }
}

#[test]
fn neighbour_that_requests_everything_again_gets_little() {
    let (mut node, peer) = connected();
    let author = identity(9);
    let records = long(&author, 70);
    let held = store(&mut node, peer, &records, Time::START);
    let request = |node: &mut Node, now| {
        let sent = node.stats.bytes_sent;
        let all = |(name, _): (PeerName, _)| crate::message::Version {
            origin: *name.as_bytes(),
            version: 0,
        };
        let wanted = node.fingerprints().into_iter().map(all).collect();
        deliver(node, peer, Message::Request(wanted), now).unwrap();
        while node.poll_transmit().is_some() {}
        node.stats.bytes_sent - sent
    };
    let whole = held * LONG as u64;
    let all: u64 = (0..30).map(|_| request(&mut node, Time::START)).sum();
    assert!(all.abs_diff(REPLIES.burst) < whole, "{all}");
    assert!(request(&mut node, Time::START + Duration::from_secs(1)) < 2 * REPLIES.per_second);
    assert!(node.stats.replies_shortened > 0);
}

#[test]
fn small_change_causes_a_small_write() {
    let (mut node, peer) = connected();
    let author = identity(9);
    let mut now = Time::START;
    let mut parts: Vec<Vec<u8>> = Vec::new();
    let object = |version, slot| crate::fuzzing::object(&author, version, slot, vec![7; 30_000]);
    let objects: Vec<Record> = (0..60).map(|n| object(u64::from(n) + 1, n)).collect();
    assert_eq!(store(&mut node, peer, &objects, now), 60);
    let write = |node: &mut Node, now: &mut Time| {
        let mut parts = Vec::new();
        for _ in 0..20 {
            *now += Duration::from_secs(1);
            node.handle_timeout(*now);
            parts.extend(node.poll_peer_records(*now));
        }
        parts
    };
    parts.extend(write(&mut node, &mut now));
    assert!(parts.len() > 5 && parts.iter().all(|part| part.len() < MAX_CACHE_WRITE + 40_000));
    let before = parts.len();
    store(&mut node, peer, &[crate::fuzzing::object(&author, 100, 7, vec![8])], now);
    parts.extend(write(&mut node, &mut now));
    assert_eq!(parts.len(), before + 1);
    assert!(parts[before].len() < 500, "{} bytes", parts[before].len());

    let mut again = start(1, Init::Observer, None);
    again.restore_peer_records(&parts, Time::START).unwrap();
    assert_eq!(again.objects(Time::START).count(), 60);
    assert_eq!(again.peer_records(), node.peer_records());
}

#[test]
fn queue_for_a_stuck_disk_is_bounded() {
    let (mut node, peer) = connected();
    let mut now = Time::START;
    for round in 0..5000_u32 {
        now += Duration::from_secs(1);
        node.handle_address(peer, address(round as usize % 2), now);
        node.handle_timeout(now);
        while node.poll_transmit().is_some() {}
    }
    assert!(node.own_queue() <= MAX_STAGED + 1, "{}", node.own_queue());
    while let Some(persist) = node.poll_persist() {
        node.persisted(persist.token, now);
    }
    assert_eq!(node.own_queue(), 0);
    assert!(node.store.get(node.name, &Key::of(Kind::LINKS)).is_some());
}
