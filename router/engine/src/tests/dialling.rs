//! Tests of the addresses that a node dials after a start, and after it has lost a peer.

use super::*;

#[test]
fn restarted_node_dials_saved_peers() {
    let mut disk = BTreeMap::new();
    let (peer, address) = (identity(2).name(), "192.0.2.7:6783".parse().unwrap());
    let saved = SavedPeers::from([(peer.to_string(), BTreeSet::from([address]))]);
    let mut engine = founder(1, Restored { peers: saved, ..Restored::default() });
    let mut dialled = Vec::new();
    for second in 0..10 {
        engine.handle_timeout(at(second));
        for output in drain(&mut engine, &mut disk, at(second)) {
            if let Output::Dial { endpoint, .. } = output {
                dialled.push(endpoint);
            }
        }
    }
    assert!(dialled.contains(&Endpoint::Address(address, peer)), "{dialled:?}");
}

#[test]
fn unexpected_peer_at_a_saved_address_is_accepted() {
    let mut disk = BTreeMap::new();
    let (expected_peer, address) = (identity(2).name(), "192.0.2.1:6783".parse().unwrap());
    let saved = SavedPeers::from([(expected_peer.to_string(), BTreeSet::from([address]))]);
    let mut engine = founder(1, Restored { peers: saved, ..Restored::default() });
    let mut now = 0;
    let dialled = loop {
        engine.handle_timeout(at(now));
        let outputs = drain(&mut engine, &mut disk, at(now));
        let dial = outputs.into_iter().find_map(|output| match output {
            Output::Dial { endpoint: endpoint @ Endpoint::Address(..), .. } => Some(endpoint),
            _ => None,
        });
        match dial {
            Some(endpoint) => break endpoint,
            None if now < 10 => now += 1,
            None => panic!("the saved peer is never dialled"),
        }
    };
    let new = LinkInfo { dialled: Some(dialled), ..link(1, 3, true, 5, 1) };
    assert_eq!(engine.mesh.handle_admitted(&new, at(now)), LinkDecision::Accept);
    let connections = engine.mesh.connections(&|_| None, at(now));
    let attempt = connections.iter().find(|c| c.peer == Some(expected_peer.to_string())).unwrap();
    assert_eq!(attempt.state, weft_api::status::ConnectionState::Failed);
}

#[test]
fn lost_peer_is_dialled_at_its_last_address() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    engine.mesh.handle_admitted(&link(1, 2, false, 5, 1), at(1));
    establish(&mut engine, &mut disk, 2, at(1));
    engine.mesh.handle_closed(1, "timed out", at(2));
    let mut dialled = Vec::new();
    for second in 2..10 {
        engine.handle_timeout(at(second));
        for output in drain(&mut engine, &mut disk, at(second)) {
            if let Output::Dial { endpoint: endpoint @ Endpoint::Address(..), .. } = output {
                dialled.push(endpoint);
            }
        }
    }
    let address = "192.0.2.1:6783".parse().unwrap();
    assert!(dialled.contains(&Endpoint::Address(address, identity(2).name())), "{dialled:?}");
}

/// Lets time pass, and returns the dialled endpoints.
fn dials(engine: &mut Engine, from: u64, until: u64) -> Vec<Endpoint> {
    let mut dialled = Vec::new();
    for second in from..until {
        engine.handle_timeout(at(second));
        for output in drain(engine, &mut BTreeMap::new(), at(second)) {
            if let Output::Dial { endpoint, .. } = output {
                dialled.push(endpoint);
            }
        }
    }
    dialled
}

#[test]
fn saved_peers_are_dialled_until_each_is_found() {
    let address = |n: u8| SocketAddr::from(([192, 0, 2, n], 6783));
    let saved = [2, 3].map(|n| (identity(n).name().to_string(), BTreeSet::from([address(n)])));
    let restored = Restored { peers: SavedPeers::from(saved), ..Restored::default() };
    let mut engine = founder(1, restored);
    let wanted = Endpoint::Address(address(3), identity(3).name());
    assert!(dials(&mut engine, 0, 5).contains(&wanted));
    engine.mesh.handle_admitted(&link(1, 2, false, 5, 1), at(5));
    establish(&mut engine, &mut BTreeMap::new(), 2, at(5));
    let error =
        weft_gossip::DialError { text: "no reply".to_owned(), retry: weft_gossip::Retry::Backoff };
    engine.mesh.handle_dial_failed(&wanted, error, at(6));
    assert!(dials(&mut engine, 6, 20).contains(&wanted), "the peer is not dialled again");
}

#[test]
fn quarantined_peer_is_dialled_again_later() {
    let mut engine = founder(1, Restored::default());
    engine.mesh.handle_admitted(&link(1, 2, false, 5, 1), at(0));
    establish(&mut engine, &mut BTreeMap::new(), 2, at(0));
    for _ in 0..100 {
        engine.mesh.handle_fault(1, Fault::Frame, "why", at(0));
    }
    engine.mesh.handle_closed(1, "invalid frame", at(0));
    let dialled = dials(&mut engine, 0, 10);
    let again = Endpoint::Address(link(1, 2, true, 5, 2).address, identity(2).name());
    assert!(dialled.contains(&again), "{dialled:?}");
    let refused = engine.mesh.handle_admitted(&link(2, 2, true, 5, 2), at(10));
    assert_eq!(refused, LinkDecision::Decline(CloseCode::Protocol));
    assert!(dials(&mut engine, 10, 120).contains(&again), "the peer is not dialled again");
}

#[test]
fn node_that_stops_right_after_its_first_handshake_is_not_missed() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    engine.mesh.handle_admitted(&link(1, 2, false, 5, 1), at(1));
    drain(&mut engine, &mut disk, at(1));
    engine.mesh.handle_closed(1, "the peer stopped", at(1));
    engine.handle_timeout(at(5));
    drain(&mut engine, &mut disk, at(5));
    let connections = engine.mesh.connections(&|_| None, at(5));
    assert!(connections.iter().all(|it| it.peer.is_none()), "{connections:?}");
}
