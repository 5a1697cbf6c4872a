//! Tells the dials of members from those of strangers before any handshake.
//!
//! The connection ID with which a client begins is any 8 to 20 bytes (RFC 9000, section 7.2). Members and new nodes with
//! a join token know the authority's public key, and use it to tag theirs:
//!
//! ```text
//!  0               8                       20
//! +---------------+-----------------------+
//! | random number | HMAC of it, truncated |
//! +---------------+-----------------------+
//! ```
//!
//! A tag proves nothing about membership. It only decides who goes first while many handshakes are in progress, and to whom a
//! listener on TCP shows what it is.

use std::collections::BTreeSet;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::hmac::{self, HMAC_SHA256};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use quinn::ConnectionId;
use weft_crypto::AuthorityKey;

use crate::daemon::random::random;

/// The length of the random number, in bytes.
const NUMBER: usize = 8;

/// The length of a tagged connection ID, in bytes. QUIC allows no longer ones.
const LENGTH: usize = 20;

/// Separates tags from every other use of the key.
const CONTEXT: &[u8] = b"weft dial v1";

/// Creates a connection ID for a dial. If two authorities are accepted, it chooses one at random, because the peer may
/// know only one of them.
pub(super) fn connection_id(authorities: &BTreeSet<AuthorityKey>) -> ConnectionId {
    let number: [u8; NUMBER] = random();
    let [choice, ..] = number;
    let authority = authorities.iter().cycle().nth(usize::from(choice % 2));
    match authority {
        Some(authority) => tagged(number, authority),
        None => ConnectionId::new(&number),
    }
}

/// Returns whether a connection ID has the tag of one of these authorities.
pub(super) fn is_valid(id: &ConnectionId, authorities: &BTreeSet<AuthorityKey>) -> bool {
    let Some(number) = id.first_chunk() else { return false };
    authorities.iter().any(|key| verify_slices_are_equal(id, &tagged(*number, key)).is_ok())
}

/// Returns the text with which a node asks a listener for a stream: a tagged ID for each authority, between dots.
pub(super) fn pass(authorities: &BTreeSet<AuthorityKey>) -> String {
    let ids = authorities
        .iter()
        .take(2)
        .map(|key| BASE64_URL_SAFE_NO_PAD.encode(&*tagged(random(), key)));
    ids.collect::<Vec<_>>().join(".")
}

/// Returns whether such a text has the tag of one of these authorities.
pub(super) fn is_pass(text: &str, authorities: &BTreeSet<AuthorityKey>) -> bool {
    let ids = text.split('.').take(2).filter_map(|it| BASE64_URL_SAFE_NO_PAD.decode(it).ok());
    ids.filter(|id| id.len() == LENGTH).any(|id| is_valid(&ConnectionId::new(&id), authorities))
}

fn tagged(number: [u8; NUMBER], authority: &AuthorityKey) -> ConnectionId {
    let key = hmac::Key::new(HMAC_SHA256, authority.0.as_bytes());
    let tag = hmac::sign(&key, &[CONTEXT, &number].concat());
    let tag: &[u8] = tag.as_ref();
    let bytes: Vec<u8> = number.iter().chain(tag).take(LENGTH).copied().collect();
    ConnectionId::new(&bytes)
}

#[cfg(test)]
mod tests {
    use weft_crypto::PeerName;

    use super::*;

    fn authorities(keys: &[u8]) -> BTreeSet<AuthorityKey> {
        keys.iter().map(|key| AuthorityKey(PeerName::from_bytes([*key; 32]))).collect()
    }

    #[test]
    fn tag_is_valid_only_with_the_same_authority() {
        for _ in 0..20 {
            let id = connection_id(&authorities(&[1, 2]));
            assert!(is_valid(&id, &authorities(&[1, 2, 3])));
            assert!(is_valid(&id, &authorities(&[1])) != is_valid(&id, &authorities(&[2])));
            assert!(!is_valid(&id, &authorities(&[3])));
            assert!(!is_valid(&ConnectionId::new(&id[..19]), &authorities(&[1, 2])));
        }
        assert!(!is_valid(&connection_id(&authorities(&[])), &authorities(&[1])));
        assert!(!is_valid(&ConnectionId::new(&[]), &authorities(&[1])));
    }

    #[test]
    fn encoding_is_unchanged() {
        let key = AuthorityKey(PeerName::from_bytes([1; 32]));
        let id = tagged([2; 8], &key);
        let hex = weft_api::hex::encode(&id);
        assert_eq!(hex, "0202020202020202bfe6cd1ad271d433384b542b");
    }
}
