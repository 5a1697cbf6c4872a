//! Tests of connections that are refused or replaced, for example when `--conn-limit` is reached.

use super::super::mesh::Need;
use super::*;

/// Returns a new connection of a peer on another host.
fn from_host(id: u64, peer: u8, host: u8) -> LinkInfo {
    let address = SocketAddr::from(([192, 0, 2, host], 6783));
    LinkInfo { address, ..link(id, peer, false, 5, 1) }
}

#[test]
fn many_strangers_do_not_hide_a_host_with_another_secret() {
    let mut engine = founder(1, Restored::default());
    let warning = |engine: &Engine| engine.status(at(9)).warnings.concat();
    for number in 0..=200 {
        let address = ([192, 0, 2, number], 6783).into();
        engine.mesh.handle_wrong_secret(
            identity(number).name(),
            address,
            at(u64::from(number) / 50),
        );
    }
    assert!(warning(&engine).contains("hosts with a different secret cannot connect (192.0.2.1"));
    engine.mesh.handle_wrong_secret(identity(250).name(), ([10, 99, 0, 3], 6783).into(), at(5));
    assert!(warning(&engine).contains("(10.99.0.3,"), "{}", warning(&engine));
}

#[test]
fn only_the_probed_node_can_answer_a_ping() {
    let mut engine = founder(1, Restored::default());
    engine.mesh.handle_admitted(&link(1, 2, false, 5, 1), at(1));
    let (probed, other) = (identity(2).name(), identity(3).name());
    let reply = call(|caller| engine.ping(caller, &probed.to_string(), &|_| None, at(1)));
    let probes = std::iter::from_fn(|| poll(&mut engine, at(1)));
    let tokens = probes.filter_map(|output| match output {
        Output::Probe { token, .. } => Some(token),
        _ => None,
    });
    let tokens: Vec<u32> = tokens.collect();
    tokens.iter().for_each(|token| engine.mesh.handle_probe_reply(other, *token, at(1)));
    while poll(&mut engine, at(1)).is_some() {}
    assert!(!tokens.is_empty() && reply.is_waiting());
    tokens.iter().for_each(|token| engine.mesh.handle_probe_reply(probed, *token, at(1)));
    while let Some(output) = poll(&mut engine, at(1)) {
        if let Output::Reply(reply) = output {
            reply.send();
        }
    }
    assert!(reply.reply().is_ok_and(|reply| reply.tunnel_us.is_some()));
}

#[test]
fn host_with_most_connections_gives_one_to_another_host() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    drain(&mut engine, &mut disk, at(0));
    for (id, peer) in [(1, 2), (2, 3)] {
        let decision = engine.mesh.handle_admitted(&from_host(id, peer, 1), at(1));
        assert_eq!(decision, LinkDecision::Accept);
    }
    drain(&mut engine, &mut disk, at(1));
    assert_eq!(engine.mesh.handle_admitted(&from_host(3, 4, 2), at(2)), LinkDecision::Accept);
    assert_eq!(closes(&drain(&mut engine, &mut disk, at(2))).len(), 1);
    assert_eq!(engine.mesh.links().count(), 2);
    // Now both hosts have one.
    for (id, host) in [(4, 1), (5, 3)] {
        let refused = engine.mesh.handle_admitted(&from_host(id, 5, host), at(3));
        assert_eq!(refused, LinkDecision::Decline(CloseCode::Limit));
    }
    let over = engine.mesh.over_limit();
    assert_eq!((over.replaced, over.refused), (1, 2));
}

#[test]
fn unused_link_gives_way_even_to_a_host_that_has_as_many() {
    let mut engine = founder(1, Restored::default());
    drain(&mut engine, &mut BTreeMap::new(), at(0));
    for (id, peer) in [(1, 2), (2, 3)] {
        engine.mesh.handle_admitted(&from_host(id, peer, peer), at(1));
    }
    let gives_way = |other: Need| {
        let new = from_host(3, 4, 2);
        engine.mesh.peers.gives_way(&new, &BTreeSet::new(), Need::Required, |_, link| {
            if link.id == 1 { Need::Required } else { other }
        })
    };
    let age = Duration::from_secs(5);
    assert_eq!([Need::Idle(age), Need::Dead].map(gives_way), [Some(2); 2]);
    assert_eq!([Need::Busy, Need::Recent(age), Need::Replaceable].map(gives_way), [None; 3]);
}

#[test]
fn owner_of_addresses_replaces_a_node_without_any() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    drain(&mut engine, &mut disk, at(0));
    for (id, peer) in [(1, 2), (2, 3)] {
        engine.mesh.handle_admitted(&from_host(id, peer, peer), at(1));
    }
    let gives_way = |new: u8, owners: &[u8]| {
        let owners = owners.iter().map(|owner| identity(*owner).name()).collect();
        engine
            .mesh
            .peers
            .gives_way(&from_host(3, new, new), &owners, Need::Required, |_, _| Need::Required)
    };
    assert_eq!(gives_way(4, &[2, 4]), Some(2));
    assert_eq!(gives_way(4, &[2]), None);
    assert_eq!(gives_way(4, &[2, 3, 4]), None);
}

#[test]
fn higher_feature_level_ends_links_to_removed_nodes_that_lack_it() {
    let mut engine = founder(1, Restored::default());
    engine.mesh.handle_admitted(&link(1, 2, false, 5, 1), at(1));
    engine.mesh.node.remove(identity(2).name(), false, 0, at(1)).unwrap();
    assert!(engine.mesh.node.require(weft_gossip::Level::LATEST, at(1)));
    assert_eq!(closes(&drain(&mut engine, &mut BTreeMap::new(), at(1))), [1]);
    let decision = engine.mesh.handle_admitted(&link(2, 2, false, 5, 2), at(2));
    assert_eq!(decision, LinkDecision::Decline(CloseCode::Level));
}

#[test]
fn warning_about_a_member_that_cannot_connect_ends_with_its_attempts() {
    let mut engine = founder(1, Restored::default());
    let address = ([192, 0, 2, 7], 6783).into();
    engine.mesh.handle_mismatch(identity(2).name(), address, "too old", at(1));
    assert!(engine.status(at(9)).warnings.concat().contains("cannot connect: too old"));
    assert_eq!(engine.status(at(100)).warnings, [""; 0]);
}
