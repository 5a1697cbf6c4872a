//! New records spread along a tree.

use super::*;
use crate::{
    Groups,
    limits::{ANNOUNCE_DELAY, MAX_DIGEST_ENTRIES, MAX_OFFER_TIME, MAX_OFFERS, REQUEST_DELAY},
    message::DigestEntry,
};

/// The time in which announcements repair the tree at one place.
const REPAIR: Duration = ANNOUNCE_DELAY.saturating_add(REQUEST_DELAY);

/// Publishes a new record of each node, one after another. Each must reach all others in that time. Returns the number of
/// records that arrived in vain.
fn publish(mesh: &mut Mesh, round: u8, time: Duration) -> u64 {
    let repeated = |mesh: &Mesh| mesh.nodes.iter().map(|node| node.stats.records_stale).sum();
    let before: u64 = repeated(mesh);
    for at in 0..mesh.nodes.len() {
        let groups = Groups::Joined([[224, 0, 1, round].into()].into());
        mesh.nodes[at].set_groups(groups, mesh.now);
        mesh.pass(time);
        assert!(mesh.agree(), "a record of node {at} has not reached all others, round {round}");
    }
    repeated(mesh) - before
}

fn full_mesh(count: u8) -> Mesh {
    let mut mesh = Mesh::new(count);
    for a in 0..usize::from(count) {
        (0..a).for_each(|b| mesh.connect(a, b));
    }
    mesh.pass(Duration::from_secs(10));
    mesh
}

/// Returns a mesh of 40 nodes with four links each.
fn sparse_mesh() -> Mesh {
    let mut mesh = Mesh::new(40);
    for (node, step) in (0..40).flat_map(|node| [(node, 1), (node, 7)]) {
        mesh.connect(node, (node + step) % 40);
    }
    // Until then, the mesh is crowded.
    mesh.pass(Duration::from_secs(30));
    mesh
}

#[test]
fn each_record_arrives_at_once_and_about_once() {
    assert_eq!(publish(&mut full_mesh(12), 0, Duration::ZERO), 0);
    // A record enters the tree at each neighbour of its origin. Copies arrive where they meet.
    let repeated = publish(&mut sparse_mesh(), 0, Duration::ZERO);
    assert!(repeated * 10 < 40 * 39, "{repeated} records were not new");
}

#[test]
fn nodes_know_that_they_have_all_records_though_they_never_got_those_that_were_replaced() {
    let mut mesh = full_mesh(4);
    for group in 1..=3 {
        // Each replaces the record before it, which was not sent yet.
        mesh.nodes[0].set_groups(Groups::Joined([[224, 0, 2, group].into()].into()), mesh.now);
    }
    mesh.pass(REPAIR);
    let author = mesh.nodes[0].name;
    let known = |node: &Node| {
        let origin = node.store.origin(author).unwrap();
        (origin.watermark(), origin.newest())
    };
    let (watermark, newest) = known(&mesh.nodes[0]);
    assert_eq!(watermark, newest);
    let all: Vec<_> = mesh.nodes.iter().map(known).collect();
    assert_eq!(all, [(newest, newest); 4]);
}

#[test]
fn announcements_bridge_a_broken_tree_until_it_is_repaired() {
    let mut mesh = sparse_mesh();
    let root = mesh.nodes.iter().position(|node| node.spread.parent.is_none()).unwrap();
    let name = mesh.nodes[root].name;
    // The root withholds all records. Comparisons must not help.
    mesh.nodes[root].neighbours.values_mut().for_each(|neighbour| neighbour.is_child = false);
    mesh.nodes.iter_mut().for_each(|node| node.rounds.postpone(Duration::from_secs(3600)));
    publish(&mut mesh, 0, 5 * REPAIR);
    mesh.nodes.remove(root);
    mesh.nodes.iter_mut().for_each(|node| node.handle_disconnected(name, mesh.now));
    mesh.pass(10 * REPAIR);
    publish(&mut mesh, 1, Duration::ZERO);
}

/// Lets a neighbour announce invented origins.
fn announce(node: &mut Node, from: PeerName, origins: std::ops::Range<usize>, now: Time) {
    let entry = |n: usize| DigestEntry {
        origin: [n.to_le_bytes(); 4].concat().try_into().unwrap(),
        watermark: 9,
        newest: 9,
        fingerprint: 9,
    };
    deliver(node, from, Message::Announcement(origins.map(entry).collect()), now).unwrap();
}

/// Returns the neighbour for each origin that a node requests at this time.
fn asked(node: &mut Node, now: Time) -> Vec<PeerName> {
    node.handle_timeout(now);
    let sent = std::iter::from_fn(|| node.poll_transmit());
    let requests = sent.flat_map(|it| match Message::decode(&it.bytes) {
        Ok(Message::Request(wanted)) => vec![it.to; wanted.len()],
        _ => Vec::new(),
    });
    requests.collect()
}

/// Returns a node and two of its neighbours.
fn with_two_neighbours() -> (Node, [PeerName; 2]) {
    let mut node = start(1, Init::Observer, None);
    let names = [2, 3].map(|n| identity(n).name());
    names.iter().for_each(|name| node.handle_connected(*name, address(1), true, Time::START));
    (node, names)
}

#[test]
fn invented_announcements_cause_few_requests() {
    let (mut node, [liar, _]) = with_two_neighbours();
    for part in 0..5 {
        announce(
            &mut node,
            liar,
            part * MAX_DIGEST_ENTRIES..(part + 1) * MAX_DIGEST_ENTRIES,
            Time::START,
        );
    }
    assert_eq!(asked(&mut node, Time::START + MAX_OFFER_TIME).len(), MAX_OFFERS);
    assert!(node.fetches.poll_timeout().is_none(), "each is requested once");
}

#[test]
fn record_that_a_neighbour_withholds_is_requested_from_the_next_one() {
    let (mut node, [liar, honest]) = with_two_neighbours();
    for neighbour in [liar, honest] {
        announce(&mut node, neighbour, 0..1, Time::START);
    }
    let asked = [1, 2, 3, 9].map(|turn| asked(&mut node, Time::START + turn * REQUEST_DELAY));
    assert_eq!(asked, [vec![liar], vec![], vec![honest], vec![]]);
}

#[test]
fn repeated_offers_of_a_liar_delay_a_record_only_for_a_while() {
    let (mut node, [liar, honest]) = with_two_neighbours();
    for neighbour in [liar; 100].into_iter().chain([honest]) {
        announce(&mut node, neighbour, 0..1, Time::START);
    }
    let times = (1..).map(|turn| turn * REQUEST_DELAY).take_while(|time| *time <= MAX_OFFER_TIME);
    assert!(times.flat_map(|time| asked(&mut node, Time::START + time)).any(|to| to == honest));
}

#[test]
fn nodes_agree_about_a_dead_node_although_none_has_all_its_records() {
    let dead = identity(9);
    let record = |kind, version| Record::sign(&dead, Key::of(Kind(kind)), version, Some(vec![1]));
    let [first, replaced, rare, last] =
        [(1001, 1), (1002, 2), (1003, 5), (1002, 7)].map(|(kind, version)| record(kind, version));
    let mut mesh = Mesh::new(2);
    // The node with the higher watermark lacks a record, and the other one can never reach that watermark.
    for (at, records) in
        [[&first, &replaced, &last], [&first, &rare, &last]].into_iter().enumerate()
    {
        let (other, now) = (mesh.nodes[1 - at].name, mesh.now);
        mesh.nodes[at].handle_connected(other, address(1 - at), false, now);
        for record in records {
            deliver(&mut mesh.nodes[at], other, delta(record.version() - 1, &[record]), now)
                .unwrap();
        }
        mesh.nodes[at].handle_disconnected(other, now);
    }
    let watermark = |node: &Node| node.store.entry(dead.name()).watermark;
    assert_eq!(mesh.nodes.iter().map(watermark).collect::<Vec<_>>(), [2, 1]);
    mesh.connect(0, 1);
    mesh.pass(Duration::from_secs(10));
    assert!(mesh.agree());
}

#[test]
fn gap_is_filled_by_a_neighbour_with_a_lower_watermark() {
    let mut mesh = full_mesh(3);
    let ([origin, neighbour], now) = ([0, 1].map(|at| mesh.nodes[at].name), mesh.now);
    let node = &mut mesh.nodes[2];
    let complete = node.store.entry(origin).watermark;
    let late = Record::sign(&identity(1), Key::of(Kind(1001)), complete + 2, Some(vec![1]));
    deliver(node, origin, delta(complete + 1, &[&late]), now).unwrap();
    let ours = node.store.entry(origin);
    assert_eq!((ours.watermark, ours.newest), (complete, complete + 2));
    let theirs = DigestEntry { watermark: complete - 1, fingerprint: !ours.fingerprint, ..ours };
    deliver(node, neighbour, Message::Announcement(vec![theirs]), now).unwrap();
    assert_eq!(asked(node, now + REQUEST_DELAY), [neighbour]);
}

#[test]
fn metered_node_ends_its_pause_for_a_gap_but_not_for_other_records() {
    let mut mesh = full_mesh(2);
    mesh.nodes[0].set_uplink(Vec::new(), &[], true, mesh.now);
    mesh.pass(Duration::from_secs(1000));
    let rounds = mesh.nodes[1].stats.rounds_equal;
    publish(&mut mesh, 0, Duration::from_secs(10));
    assert_eq!(mesh.nodes[1].stats.rounds_equal, rounds);

    // The first of two records is lost, and so is each offer of it.
    mesh.nodes[1].set_groups(Groups::Joined([[224, 0, 2, 1].into()].into()), mesh.now);
    while mesh.nodes[1].poll_transmit().is_some() {}
    mesh.nodes[1].set_uplink(vec![address(1)], &[], false, mesh.now);
    mesh.settle();
    let (until, step) = (mesh.now + 5 * REPAIR, Duration::from_millis(100));
    while mesh.now < until {
        mesh.now += step;
        mesh.nodes[1].handle_timeout(mesh.now);
        while mesh.nodes[1].poll_transmit().is_some() {}
    }
    assert!(!mesh.agree());
    mesh.pass(Duration::from_secs(10));
    assert!(mesh.agree());
}

#[test]
fn crowded_mesh_collects_records_about_nodes_but_no_objects() {
    let mut mesh = sparse_mesh();
    for round in 0..3 {
        let groups = Groups::Joined([[224, 0, 1, round].into()].into());
        mesh.nodes.iter_mut().for_each(|node| node.set_groups(groups.clone(), mesh.now));
        mesh.pass(Duration::ZERO);
    }
    mesh.pass(Duration::from_secs(6));
    mesh.nodes[0].set_groups(Groups::All, mesh.now);
    mesh.pass(REPAIR);
    assert!(mesh.nodes[0].is_crowded(mesh.now) && !mesh.agree());
    objects::write(&mut mesh.nodes[0], "a", Some("1"), mesh.now);
    mesh.pass(REPAIR);
    mesh.everyone("a", Some("1"));
}

#[test]
fn new_link_in_a_crowded_mesh_counts_as_published_when_all_nodes_know_it() {
    let mut mesh = sparse_mesh();
    let (us, peer) = (mesh.nodes[0].name(), mesh.nodes[20].name());
    let is_published = (0..30).any(|round| {
        let groups = Groups::Joined([[224, 0, 1, round].into()].into());
        mesh.nodes.iter_mut().for_each(|node| node.set_groups(groups.clone(), mesh.now));
        mesh.pass(Duration::from_secs(1));
        if round == 5 {
            mesh.connect(0, 20);
            for (at, other) in [(0, peer), (20, us)] {
                mesh.nodes[at].handle_link_state(other, LinkState::Direct(0), mesh.now);
            }
        }
        mesh.nodes[0].has_published_link(peer, mesh.now)
    });
    assert!(is_published && mesh.nodes[0].is_crowded(mesh.now));
    assert!(mesh.nodes.iter().all(|node| node.topology().link(us, peer).is_some()));
}
