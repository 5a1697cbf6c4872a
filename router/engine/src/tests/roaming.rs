//! Tests of peers whose address changes or is unknown.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use weft_forwarding::{Arrival, Path, ProbeKind};

use super::paths::{Mesh, Network, WORKING, initial_address};
use super::*;
use crate::link::virtual_address;

fn direct_address(mesh: &Mesh, from: usize, to: usize) -> Option<SocketAddr> {
    mesh.engines[from].mesh.paths().get(mesh.name(to)).unwrap().direct_address()
}

#[test]
fn new_address_of_a_peer_is_used_and_published() {
    let mut mesh = Mesh::new(3, Transport::Udp);
    mesh.run_for(WORKING, Duration::from_secs(5));
    let new: SocketAddr = "198.51.100.9:40000".parse().unwrap();
    mesh.addresses[1] = new;
    let started = mesh.now;
    mesh.run_until(WORKING, "direct paths to the new address", |mesh| {
        [0, 2]
            .iter()
            .all(|from| direct_address(mesh, *from, 1) == Some(new) && mesh.is_direct(*from, 1))
    });
    let took = mesh.now.since(started);
    assert!(took < Duration::from_secs(4), "{took:?}");
    mesh.run_for(WORKING, Duration::from_secs(2));
    let name = mesh.name(1);
    assert_eq!(mesh.engines[0].mesh.node.topology().addresses_of(name), BTreeSet::from([new]));
    // With traffic, the first packet reveals the new address.
    let newer: SocketAddr = "198.51.100.9:40001".parse().unwrap();
    mesh.addresses[1] = newer;
    let started = mesh.now;
    mesh.engines[0].mesh.handle_source_address(name, newer.into(), started);
    mesh.run_until(WORKING, "the newer address", |mesh| direct_address(mesh, 0, 1) == Some(newer));
    let took = mesh.now.since(started);
    assert!(took < Duration::from_secs(1), "{took:?}");
}

#[test]
fn forwarded_packets_do_not_change_the_peer_address() {
    let mut mesh = Mesh::new(2, Transport::Udp);
    mesh.run_for(WORKING, Duration::from_secs(5));
    let (peer, attacker) = (mesh.name(1), SocketAddr::from(([203, 0, 113, 66], 6783)).into());
    for _ in 0..100 {
        let now = mesh.now;
        mesh.engines[0].mesh.handle_source_address(peer, attacker, now);
        mesh.run_for(WORKING, Duration::from_millis(100));
        assert_eq!(direct_address(&mesh, 0, 1), Some(initial_address(1)));
        assert!(mesh.is_direct(0, 1));
        let paths = mesh.engines[0].mesh.paths().get(peer).unwrap();
        assert_eq!(paths.second_address(), None, "an address needs a reply to a probe");
    }
    // Packets come from a new address every 10 ms for ten seconds. Only one address is probed at a time.
    let before = mesh.probes;
    for n in 0..1_000_u16 {
        let now = mesh.now;
        mesh.engines[0].mesh.handle_source_address(
            peer,
            SocketAddr::from(([203, 0, 113, 7], n)).into(),
            now,
        );
        mesh.run_for(WORKING, Duration::from_millis(10));
    }
    assert!(mesh.is_direct(0, 1) && direct_address(&mesh, 0, 1) == Some(initial_address(1)));
    let probes = mesh.probes - before;
    assert!(probes < 150, "{probes} probes");
}

#[test]
fn candidate_path_does_not_replace_a_working_direct_path() {
    let mut mesh = Mesh::new(2, Transport::Udp);
    mesh.run_for(WORKING, Duration::from_secs(5));
    let (peer, attacker) = (mesh.name(1), SocketAddr::from(([203, 0, 113, 66], 6783)).into());
    let now = mesh.now;
    mesh.engines[0].mesh.handle_source_address(peer, attacker, now);
    for output in drain(&mut mesh.engines[0], &mut BTreeMap::new(), now) {
        if let Output::Probe { token, .. } = output {
            // All probes get replies, also those to the attacker.
            mesh.engines[0].mesh.handle_probe_reply(peer, token, now);
        }
    }
    assert_eq!(direct_address(&mesh, 0, 1), Some(initial_address(1)));
    mesh.run_for(WORKING, Duration::from_secs(10));
    assert_eq!(direct_address(&mesh, 0, 1), Some(initial_address(1)));
    assert!(mesh.is_direct(0, 1));
}

#[test]
fn reply_from_before_a_failure_does_not_move_the_path() {
    let mut mesh = Mesh::new(3, Transport::Auto);
    mesh.run_for(WORKING, Duration::from_secs(5));
    let (peer, second) = (mesh.name(1), SocketAddr::from(([203, 0, 113, 2], 6783)));
    let now = mesh.now;
    mesh.engines[0].mesh.handle_source_address(peer, second.into(), now);
    for output in drain(&mut mesh.engines[0], &mut BTreeMap::new(), now) {
        if let Output::Probe { token, .. } = output {
            mesh.engines[0].mesh.handle_probe_reply(peer, token, now);
        }
    }
    mesh.run_for(WORKING, Duration::from_millis(100));
    let paths = mesh.engines[0].mesh.paths().get(peer).unwrap();
    assert_eq!(paths.second_address(), Some(second));

    let (now, via) = (mesh.now, Arrival::Direct(initial_address(1).into()));
    mesh.engines[0].mesh.handle_probe(peer, via, ProbeKind::Urgent, now);
    mesh.run_for(Network { data: |_, _| false, ..WORKING }, Duration::from_secs(2));
    assert_eq!(direct_address(&mesh, 0, 1), Some(initial_address(1)));
    assert_eq!(mesh.path(0, 1), Some(Path::Tunnel));
}

/// Creates three nodes. The link between the first two is relayed by the third.
fn mesh_with_relayed_link() -> Mesh {
    Mesh::linked(3, Transport::Udp, |from, to| match (from, to) {
        (0 | 1, 0 | 1) => virtual_address(&identity(u8::try_from(to + 1).unwrap()).name()),
        _ => initial_address(to),
    })
}

#[test]
fn hole_punching_connects_two_nodes_behind_nats() {
    let mut mesh = mesh_with_relayed_link();
    for index in [0, 1] {
        mesh.sent[index] = Some(BTreeSet::from([initial_address(2)]));
    }
    let took =
        mesh.run_until(WORKING, "direct path", |mesh| mesh.is_direct(0, 1) && mesh.is_direct(1, 0));
    assert!(took < Duration::from_secs(20), "{took:?}");
    assert_eq!(direct_address(&mesh, 0, 1), Some(initial_address(1)));
    // The NAT assigns a new port. The peer is found at the new address.
    let new: SocketAddr = "198.51.100.9:40000".parse().unwrap();
    mesh.addresses[1] = new;
    mesh.sent[1] = Some(BTreeSet::new());
    mesh.run_until(WORKING, "the new address", |mesh| {
        direct_address(mesh, 0, 1) == Some(new) && mesh.is_direct(0, 1) && mesh.is_direct(1, 0)
    });
}

#[test]
fn probe_reveals_an_unknown_address() {
    let mut mesh = mesh_with_relayed_link();
    // The second node's NAT uses different ports for the other two nodes. The first node's NAT accepts all packets.
    mesh.run_for(WORKING, Duration::ZERO);
    mesh.addresses[1] = "198.51.100.9:40000".parse().unwrap();
    let took =
        mesh.run_until(WORKING, "direct path", |mesh| mesh.is_direct(0, 1) && mesh.is_direct(1, 0));
    assert!(took < Duration::from_secs(20), "{took:?}");
    assert_eq!(direct_address(&mesh, 0, 1), Some(mesh.addresses[1]));
}

#[test]
fn unsuccessful_hole_punching_becomes_rare() {
    let never = Network { data: |a, b| !matches!((a, b), (0, 1) | (1, 0)), ..WORKING };
    let mut mesh = mesh_with_relayed_link();
    let between = |mesh: &mut Mesh, minutes: u64| {
        let before = mesh.probes;
        mesh.run_for(never, Duration::from_secs(60 * minutes));
        mesh.probes - before
    };
    let first = between(&mut mesh, 5);
    let later = between(&mut mesh, 20);
    assert!(first > 20, "{first}");
    assert!(!mesh.is_direct(0, 1));
    // The direct paths to the third node account for about one probe every two seconds each.
    assert!(later < 20 * 60 * 2, "{first}, then {later}");
}
