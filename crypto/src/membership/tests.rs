//! Tests of certificates, permits and their encodings.

use proptest::prelude::*;

use super::*;
use crate::MeshSecret;

const AT: Option<u64> = Some(1_799_999_000);

fn authority(n: u8) -> Authority {
    MeshSecret::from_entropy([n; 32]).authority()
}

fn node(n: u8) -> Identity {
    Identity::from_seed([n; 32])
}

/// Returns a permit of authority 1 for a node with the returned key. Node 2 is the sponsor.
fn permit() -> (Permit, OneTimeKey) {
    let key = OneTimeKey::from_seed([9; 32]);
    let terms = Terms {
        key: key.public(),
        rights: Rights {
            nickname: "web1".to_owned(),
            namespaces: Some(["edge".to_owned(), "shop".to_owned()].into()),
            ..Rights::NONE
        },
        sponsor: Some((node(2).name(), 1_800_000_000)),
        needs_proof: true,
    };
    (authority(1).permit(terms), key)
}

#[test]
fn certificate_of_the_authority_is_valid_for_one_node() {
    let certificate = authority(1).certify(node(3).name(), Rights::ALL);
    assert_eq!(certificate.verify(node(3).name()), Ok(()));
    assert_eq!(certificate.verify(node(4).name()), Err(BadSignature));
    assert_eq!(certificate.permit().authority(), authority(1).key());
    assert!(certificate.permit().terms().rights.policies);
}

#[test]
fn sponsor_admits_the_node_that_has_the_one_time_key() {
    let (permit, key) = permit();
    let certificate =
        permit.admit(&node(2), node(3).name(), &key.redeem(node(3).name()), AT).unwrap();
    assert_eq!(certificate.verify(node(3).name()), Ok(()));
    assert_eq!(certificate.verify(node(4).name()), Err(BadSignature));

    let other_key = OneTimeKey::from_seed([8; 32]).redeem(node(3).name());
    assert_eq!(permit.admit(&node(2), node(3).name(), &other_key, AT), Err(BadSignature));
    let for_another_node = key.redeem(node(4).name());
    assert_eq!(permit.admit(&node(2), node(3).name(), &for_another_node, AT), Err(BadSignature));
    let right = key.redeem(node(3).name());
    assert_eq!(permit.admit(&node(5), node(3).name(), &right, AT), Err(BadSignature));
}

#[test]
fn sponsor_cannot_admit_anybody_without_the_one_time_key() {
    let (permit, _) = permit();
    let name = node(3).name();
    for at in [None, AT] {
        assert_eq!(permit.forge(&node(2), name, at).verify(name), Err(BadSignature));
    }
    // The members that the first release admitted have no proof.
    let old = authority(1).permit(Terms { needs_proof: false, ..permit.terms });
    assert_eq!(old.forge(&node(2), name, None).verify(name), Ok(()));
    assert_eq!(old.forge(&node(2), name, AT).verify(name), Err(BadSignature));
}

#[test]
fn longest_rights_fit_into_a_certificate() {
    let (permit, key) = permit();
    let rights = Rights {
        nickname: "n".repeat(200),
        namespaces: Some((0..500).map(|n| format!("space-{n:03}")).collect()),
        networks: (0..=255).map(|n| format!("192.168.{n}.0/24").parse().unwrap()).collect(),
        ..Rights::NONE
    };
    let permit = authority(1).permit(Terms { rights, ..permit.terms });
    let name = node(3).name();
    let certificate = permit.admit(&node(2), name, &key.redeem(name), AT).unwrap();
    assert_eq!(certificate.encode().len(), Certificate::MAX_LEN);
    assert_eq!(Certificate::decode(&certificate.encode()), Some(certificate));
}

#[test]
fn certificate_allows_the_prefixes_within_its_networks() {
    let networks = ["10.0.0.0/9", "192.0.2.7/32", "2001:db8::/61"].map(|it| it.parse().unwrap());
    let rights = Rights { networks: networks.into(), ..Rights::ALL };
    let encoded = authority(1).certify(node(3).name(), rights.clone()).encode();
    assert_eq!(Certificate::decode(&encoded).unwrap().permit.terms.rights, rights);
    let allows = |prefix: &str| rights.allows_network(prefix.parse().unwrap());
    assert!(allows("10.127.0.0/16") && allows("192.0.2.7/32") && allows("2001:db8:0:7::/64"));
    assert!(!allows("10.0.0.0/8") && !allows("192.0.2.6/31") && !allows("2001:db8:0:8::/64"));
}

#[test]
fn permit_alone_makes_nobody_a_member() {
    let (permit, key) = permit();
    let certificate = Certificate { permit, admission: None };
    assert_eq!(certificate.verify(key.public()), Err(BadSignature));
    assert_eq!(certificate.verify(node(2).name()), Err(BadSignature));
}

#[test]
fn changed_bytes_are_refused() {
    let (permit, key) = permit();
    let sponsored =
        permit.admit(&node(2), node(3).name(), &key.redeem(node(3).name()), AT).unwrap();
    let direct = authority(1).certify(node(3).name(), Rights::ALL);
    for certificate in [sponsored, direct] {
        let bytes = certificate.encode();
        assert!(bytes.len() <= Certificate::MAX_LEN);
        assert_eq!(Certificate::decode(&bytes), Some(certificate));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            let accepted = Certificate::decode(&changed)
                .is_some_and(|certificate| certificate.verify(node(3).name()).is_ok());
            assert!(!accepted, "byte {at}");
            let cut = Certificate::decode(&bytes[..at]);
            assert!(cut.is_none_or(|cut| cut.verify(node(3).name()).is_err()), "{at} bytes");
        }
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
        let _ = Permit::decode(&bytes);
        let _ = Certificate::decode(&bytes).map(|certificate| certificate.verify(node(1).name()));
    }
}
