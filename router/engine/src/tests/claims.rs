//! Tests of what limited members say about themselves.

use std::net::SocketAddr;

use weft_crypto::{PeerName, Rights};
use weft_gossip::{Key, Statement, fuzzing};

use super::rights::{authority, publish};
use super::*;

fn limited() -> Rights {
    Rights { outside_sources: false, ..Rights::default() }
}

/// Returns node 1 of a locked mesh, with a working link to the first of two limited members. Both have one nickname.
fn locked(members: [u8; 2]) -> Engine {
    let mut engine = founder(1, Restored::default());
    engine.mesh.handle_admitted(&link(1, members[0], true, 1, 1), at(0));
    establish(&mut engine, &mut BTreeMap::new(), members[0], at(0));
    for n in members {
        let certificate = authority().certify(name(n), limited());
        deliver(&mut engine, &fuzzing::push_all(&[fuzzing::member(&identity(n), 1, &certificate)]));
    }
    let own = authority().certify(name(1), Rights::ALL);
    publish(&mut engine, &Statement::Admit(name(1), Box::new(own)));
    engine
}

fn name(n: u8) -> PeerName {
    identity(n).name()
}

fn deliver(engine: &mut Engine, message: &[u8]) {
    let (neighbour, link) = engine.mesh.links().next().unwrap();
    let address = link.address;
    engine.mesh.node.handle_connected(neighbour, address, true, at(0));
    engine.mesh.node.handle_message(neighbour, message, at(0)).unwrap();
}

fn announce(engine: &mut Engine, n: u8, kind: weft_gossip::Kind, value: Vec<u8>) {
    deliver(engine, &fuzzing::push(&identity(n), Key::of(kind), 2, Some(value)));
}

#[test]
fn certified_nickname_does_not_resolve_to_another_member() {
    let mut engine = locked([2, 3]);
    let nickname = engine.mesh.node.nickname(name(2)).unwrap().to_owned();
    let wanted = format!("{nickname}.node");
    let has_name = |engine: &Engine| engine.directory().nodes[&name(2)].names.contains(&wanted);
    assert!(has_name(&engine));
    let certificate = authority().certify(name(3), Rights { nickname, ..Rights::default() });
    publish(&mut engine, &Statement::Admit(name(3), Box::new(certificate)));
    assert!(!has_name(&engine));
}

#[test]
fn listener_is_dialled_although_a_connected_member_announces_its_url() {
    for members in [[2, 3], [3, 2]] {
        let mut engine = locked(members);
        for n in members {
            let urls = fuzzing::encode(&vec!["https://hub.example"]);
            announce(&mut engine, n, weft_gossip::Kind::LISTENER, urls);
        }
        // Only the streams learn of the time, so the link keeps working.
        for now in [at(0), at(2)] {
            engine.mesh.set_targets(BTreeSet::new(), now);
        }
        let mut outputs = std::iter::from_fn(|| engine.mesh.poll_output());
        assert!(outputs.any(|output| matches!(output, Output::DialStream { .. })), "{members:?}");
    }
}

#[test]
fn limited_member_does_not_replace_the_prefix_for_nat64() {
    let (mut engine, mut underlay) = (locked([2, 3]), mesh::Underlay::default());
    let address = |text: &str| text.parse::<SocketAddr>().unwrap();
    for n in [2, 3] {
        let uplink = fuzzing::encode(&(vec![address(&format!("192.0.2.{n}:1"))], false));
        announce(&mut engine, n, weft_gossip::Kind::UPLINK, uplink);
        underlay.learn_nat64(
            &engine.mesh.node,
            name(n),
            address(&format!("[2001:db8:{n}::192.0.2.{n}]:1")),
        );
    }
    assert_eq!(underlay.translated(address("192.0.2.9:1")), address("[2001:db8:2::192.0.2.9]:1"));
}

#[test]
fn tokens_of_probes_depend_on_the_seed_and_do_not_count_up() {
    let tokens = [1, 4].map(|us| {
        let mut engine = founder(us, Restored::default());
        [2, 3].map(|peer| {
            engine.mesh.handle_admitted(&link(peer.into(), peer, true, 1, 1), at(0));
            probes(&drain(&mut engine, &mut BTreeMap::new(), at(0)))[0]
        })
    });
    let upper_halves: BTreeSet<_> = tokens.as_flattened().iter().map(|token| token >> 16).collect();
    assert_eq!(upper_halves.len(), 4, "{tokens:?}");
}
