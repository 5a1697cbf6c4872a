//! Tests of the announcement of multicast groups, and of the addresses of hosts.

use std::net::IpAddr;

use super::*;
use crate::{Groups, limits::MAX_GROUPS};

fn joined(count: usize) -> Groups {
    let group = |n: usize| {
        let [.., a, b] = n.to_be_bytes();
        IpAddr::from([239, 1, a, b])
    };
    Groups::Joined((0..count).map(group).collect())
}

#[test]
fn joined_groups_reach_every_node_and_those_that_come_later() {
    let mut mesh = Mesh::new(4);
    mesh.connect(0, 1);
    mesh.connect(1, 2);
    mesh.pass(Duration::from_secs(1));
    let name = mesh.nodes[0].name;
    assert_eq!(mesh.nodes[2].groups(name), &Groups::All, "nothing is announced yet");

    let now = mesh.now;
    mesh.nodes[0].set_groups(joined(3), now);
    // Pushed: no time passes.
    mesh.settle();
    assert_eq!(mesh.nodes[2].groups(name), &joined(3));
    assert!(mesh.events[2].contains(&Event::GroupsChanged));

    mesh.connect(2, 3);
    mesh.pass(Duration::from_secs(1));
    assert_eq!(mesh.nodes[3].groups(name), &joined(3));

    let sent = mesh.nodes[0].stats.messages_sent;
    let now = mesh.now;
    mesh.nodes[0].set_groups(joined(3), now);
    mesh.settle();
    assert_eq!(
        mesh.nodes[0].stats.messages_sent, sent,
        "an unchanged announcement is not repeated"
    );
}

#[test]
fn a_node_that_claims_too_many_groups_counts_as_receiving_everything() {
    let (mut node, peer) = connected();
    let value = |groups: &Groups| Some(codec::encode(groups));
    let record = |version, groups: &Groups| {
        Record::sign(&identity(2), Key::of(Kind::GROUPS), version, value(groups))
    };
    push(&mut node, peer, &[&record(1, &joined(1))], Time::START).unwrap();
    assert_eq!(node.groups(peer), &joined(1));
    push(&mut node, peer, &[&record(2, &joined(MAX_GROUPS + 1))], Time::START).unwrap();
    assert_eq!(node.groups(peer), &Groups::All);
    assert_eq!(node.stats.records_quarantined, 1);

    // A node whose Pods joined too many groups announces that it receives everything.
    node.set_groups(joined(MAX_GROUPS + 1), Time::START);
    while let Some(persist) = node.poll_persist() {
        node.persisted(persist.token, Time::START);
    }
    assert_eq!(node.groups(node.name), &Groups::All);
    assert_eq!(node.stats.records_quarantined, 1);
}

#[test]
fn host_addresses_count_only_if_their_node_owns_them() {
    let mut mesh = Mesh::new(2);
    mesh.nodes = vec![start(1, Init::Founder, None), start(2, Init::Auto, None)];
    mesh.connect(0, 1);
    mesh.pass(Duration::from_secs(10));
    let (name, routes) = (mesh.nodes[0].name, mesh.nodes[0].routes());
    let [own, foreign] = [true, false]
        .map(|is_own| routes.iter().find(|it| (it.owner == name) == is_own).unwrap().end);
    for (claimed, believed) in
        [(&[own, foreign][..], &[own][..]), (&[own; 3], &[]), (&[own], &[own]), (&[], &[])]
    {
        mesh.nodes[0].set_host_addresses(claimed, mesh.now);
        mesh.settle();
        assert_eq!(mesh.nodes[1].host_addresses(name), believed);
    }
}
