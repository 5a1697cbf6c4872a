//! Tests of the checks of membership at the admission of a connection, and afterwards.

use weft_crypto::{Authority, PeerName, Rights};
use weft_gossip::{Credentials, LogEntry, Statement};

use super::*;
use crate::naming::resolve;

pub(super) fn authority() -> Authority {
    MeshSecret::from_entropy([0; 32]).authority()
}

/// Returns what a member of the tests' mesh shows when it connects.
pub(super) fn credentials(node: PeerName) -> Credentials {
    Credentials::check(node, [&authority().certify(node, Rights::ALL)])
}

pub(super) fn publish(engine: &mut Engine, statement: &Statement) -> Vec<Output> {
    let node = &mut engine.mesh.node;
    let signed = LogEntry::sign(&authority(), node.next_statement(), 1, "operator", statement);
    node.publish_statements(&[signed], at(0)).unwrap();
    drain(engine, &mut BTreeMap::new(), at(0))
}

#[test]
fn node_that_was_revoked_during_its_handshake_is_declined() {
    let mut engine = founder(1, Restored::default());
    let handshake = link(1, 2, false, 5, 1);
    publish(&mut engine, &Statement::Revoke(handshake.peer));
    let decision = engine.mesh.handle_admitted(&handshake, at(0));
    assert_eq!(decision, LinkDecision::Decline(CloseCode::Revoked));
    assert_eq!(engine.mesh.handle_admitted(&link(2, 3, false, 5, 1), at(0)), LinkDecision::Accept);
}

#[test]
fn peer_that_withholds_its_record_loses_its_link_with_the_secret() {
    let mut engine = founder(1, Restored::default());
    assert_eq!(engine.mesh.handle_admitted(&link(7, 2, false, 5, 1), at(0)), LinkDecision::Accept);
    // A change of the trust that concerns others leaves the link alone.
    assert_eq!(closes(&publish(&mut engine, &Statement::Revoke(identity(3).name()))), [0; 0]);
    let other = Trust::from_secrets(&MeshSecret::from_entropy([1; 32]).into(), identity(1).name());
    engine.set_trust(other, at(0));
    assert_eq!(closes(&drain(&mut engine, &mut BTreeMap::new(), at(0))), [7]);
}

#[test]
fn key_wins_over_a_nickname() {
    let mut engine = founder(1, Restored::default());
    let (us, other) = (identity(1).name(), identity(2).name());
    engine.mesh.handle_admitted(&link(1, 2, false, 5, 1), at(0));
    let rights = Rights { nickname: other.short(), ..Rights::ALL };
    publish(&mut engine, &Statement::Admit(us, Box::new(authority().certify(us, rights))));
    let node = &engine.mesh.node;
    assert_eq!(node.nickname(us), Some(other.short().as_str()));
    assert_eq!(resolve(node, &other.short()), Ok(other));
}
