//! Tests of a captured sponsor that abuses its permits.

use weft_crypto::{Authority, Certificate, OneTimeKey, Permit, Terms};

use super::*;
use crate::{LogEntry, MembershipChange, Plan, Statement, fuzzing};

fn authority() -> Authority {
    MeshSecret::from_entropy([0; 32]).authority()
}

/// Returns a permit for node 2, with the key of its token.
fn permit(number: u8, needs_proof: bool) -> (Permit, OneTimeKey) {
    let key = OneTimeKey::from_seed([100 + number; 32]);
    let sponsor = Some((identity(2).name(), 5));
    let terms = Terms { key: key.public(), rights: Rights::default(), sponsor, needs_proof };
    (authority().permit(terms), key)
}

fn admit((permit, key): &(Permit, OneTimeKey), n: u8) -> Certificate {
    let name = identity(n).name();
    permit.admit(&identity(2), name, &key.redeem(name), Some(1)).unwrap()
}

impl Mesh {
    /// Returns a locked mesh of two nodes.
    fn with_sponsor() -> Self {
        let mut mesh = Self::new(2);
        mesh.nodes[0] = start(1, Init::Founder, None);
        mesh.connect(0, 1);
        let name = identity(1).name();
        mesh.sign(&[Statement::Admit(name, Box::new(authority().certify(name, Rights::ALL)))]);
        mesh.pass(Duration::from_secs(10));
        mesh
    }

    fn sign(&mut self, statements: &[Statement]) {
        let sign = |(number, it)| LogEntry::sign(&authority(), number, 9, "operator", it);
        let signed: Vec<_> = (self.nodes[0].next_statement()..).zip(statements).map(sign).collect();
        self.nodes[0].publish_statements(&signed, self.now).unwrap();
    }

    /// Offers the first node the record of a node with this certificate. Returns whether that is a member afterwards.
    fn offer(&mut self, n: u8, certificate: &Certificate) -> bool {
        let record = fuzzing::member(&identity(n), 1, certificate);
        let _ = self.nodes[0].merge_record(record.signed().clone(), None, self.now);
        self.nodes[0].is_member(identity(n).name())
    }

    fn revoke(&mut self, n: u8) -> Plan {
        let name = identity(n).name();
        let change = MembershipChange { revoked: [name].into(), ..MembershipChange::default() };
        let plan = self.nodes[0].plan(&change, self.now);
        self.sign(&[vec![Statement::Revoke(name)], plan.statements.clone()].concat());
        plan
    }
}

#[test]
fn second_use_of_a_token_is_reported_and_ends_with_its_sponsor() {
    let mut mesh = Mesh::with_sponsor();
    assert!(mesh.nodes[0].require(crate::Level::LATEST, mesh.now));
    let (honest, abused) = (permit(1, true), permit(2, true));
    assert!(mesh.offer(3, &admit(&honest, 3)) && mesh.offer(4, &admit(&abused, 4)));
    let is_reported = |mesh: &Mesh| mesh.nodes[0].warnings().concat().contains("one join token");
    assert!(!is_reported(&mesh));
    assert!(mesh.offer(5, &admit(&abused, 5)) && is_reported(&mesh));

    let plan = mesh.revoke(2);
    assert_eq!((plan.staying, plan.void.len()), (vec![identity(3).name()], 2));
    assert_eq!(
        [3, 4, 5].map(|n| mesh.nodes[0].is_member(identity(n).name())),
        [true, false, false]
    );
    // Its later certificates are void, although they claim to be older than the revocation.
    assert!(!mesh.offer(6, &admit(&permit(3, true), 6)) && !is_reported(&mesh));
}

#[test]
fn token_of_a_revoked_node_admits_no_other() {
    let mut mesh = Mesh::with_sponsor();
    assert!(mesh.nodes[0].require(crate::Level::LATEST, mesh.now));
    let token = permit(1, true);
    assert!(mesh.offer(3, &admit(&token, 3)));
    mesh.revoke(3);
    assert!(!mesh.offer(4, &admit(&token, 4)));
    assert!(mesh.offer(5, &admit(&permit(2, true), 5)));
}

#[test]
fn old_permits_need_a_proof_once_an_operator_has_confirmed_the_members() {
    let mut mesh = Mesh::with_sponsor();
    assert!(mesh.nodes[0].require(crate::Level::LATEST, mesh.now));
    let (used, open) = (permit(1, false), permit(2, false));
    let without_proof = |permit: &Permit, n| permit.forge(&identity(2), identity(n).name(), None);
    assert!(mesh.offer(3, &without_proof(&used.0, 3)));
    assert!(mesh.nodes[0].pending_rules().is_some());

    mesh.sign(&mesh.nodes[0].plan(&MembershipChange::default(), mesh.now).statements);
    assert_eq!(mesh.nodes[0].pending_rules(), None);
    assert!(mesh.nodes[0].is_member(identity(3).name()));
    assert!(
        !mesh.offer(4, &without_proof(&used.0, 4)) && !mesh.offer(5, &without_proof(&open.0, 5))
    );
    assert!(mesh.offer(6, &admit(&open, 6)));
}
