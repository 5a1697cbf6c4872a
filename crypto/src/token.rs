//! Join tokens: one line that a new host needs to become a member.

use std::fmt;

use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use crate::{AuthorityKey, OneTimeKey, PeerName, hex};

const PREFIX: &str = "weft1-join-";
const CHECK_LABEL: &[u8] = b"weft token check v1";
const CHECK_LEN: usize = 4;
/// The number of bytes that are written as hex digits: the one-time key's seed, the authority's key and the checksum.
const HEX_LEN: usize = 32 + 32 + CHECK_LEN;

/// A join token. It holds the one-time key of a [`Permit`](crate::Permit), the key of the mesh's authority, and the
/// addresses of members.
///
/// Its text is `weft1-join-`, hex digits, `@`, and the addresses with commas between them.
pub struct JoinToken {
    /// The one-time key.
    pub key: OneTimeKey,
    /// The authority of the mesh.
    pub authority: AuthorityKey,
    /// The addresses of members, as `host:port` or as the URL of a listener on TCP. The first one is that of the permit's sponsor.
    pub peers: Vec<String>,
}

impl JoinToken {
    /// Returns the token as text. Show it only to the operator.
    pub fn to_text(&self) -> Zeroizing<String> {
        let peers = self.peers.join(",");
        let check = check_value(self.key.seed(), self.authority, &peers);
        let mut text = Zeroizing::new(String::with_capacity(PREFIX.len() + 2 * HEX_LEN + 64));
        text.push_str(PREFIX);
        for part in [&self.key.seed()[..], self.authority.0.as_bytes(), &check] {
            hex::HEX.encode_append(part, &mut text);
        }
        text.push('@');
        text.push_str(&peers);
        text
    }

    /// Reads the text of a token. White space at both ends is ignored.
    ///
    /// # Errors
    /// [`TokenError`]. Its text never contains the token.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let text = text.trim().strip_prefix(PREFIX).ok_or(TokenError::NotAToken)?;
        let (digits, peers) = text.split_once('@').ok_or(TokenError::Damaged)?;
        let bytes =
            hex::decode::<HEX_LEN>(digits).map(Zeroizing::new).ok_or(TokenError::Damaged)?;
        let (seed, rest) = bytes.split_first_chunk::<32>().ok_or(TokenError::Damaged)?;
        let (authority, check) = rest.split_first_chunk::<32>().ok_or(TokenError::Damaged)?;
        let authority = AuthorityKey(PeerName::from_bytes(*authority));
        if *check != check_value(seed, authority, peers) || peers.is_empty() {
            return Err(TokenError::Damaged);
        }
        let peers = peers.split(',').map(str::to_owned).collect();
        Ok(Self { key: OneTimeKey::from_seed(*seed), authority, peers })
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken").field("peers", &self.peers).finish_non_exhaustive()
    }
}

/// The reason why a text is not a join token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text does not begin like a token.
    #[error(
        "not a join token: tokens begin with \"{PREFIX}\"; create one with `weft token new --secret-file FILE` on a member"
    )]
    NotAToken,
    /// The text was altered or cut off.
    #[error("the join token is incomplete or has a typo: copy the whole line again")]
    Damaged,
}

fn check_value(seed: &[u8; 32], authority: AuthorityKey, peers: &str) -> [u8; CHECK_LEN] {
    let digest = Sha256::new()
        .chain_update(CHECK_LABEL)
        .chain_update(seed)
        .chain_update(authority.0.as_bytes())
        .chain_update(peers)
        .finalize();
    let mut check = [0; CHECK_LEN];
    check.iter_mut().zip(digest).for_each(|(to, from)| *to = from);
    check
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MeshSecret;

    fn token() -> JoinToken {
        JoinToken {
            key: OneTimeKey::from_seed([7; 32]),
            authority: MeshSecret::from_entropy([1; 32]).authority().key(),
            peers: vec!["10.0.0.1:6783".to_owned(), "[fd00::1]:6783".to_owned()],
        }
    }

    #[test]
    fn token_round_trips_as_text() {
        let text = token().to_text();
        let read = JoinToken::parse(&format!(" {}\n", *text)).unwrap();
        assert_eq!(read.peers, token().peers);
        assert_eq!(read.authority, token().authority);
        assert_eq!(read.key.public(), token().key.public());
        assert!(!format!("{read:?}").contains("0707"));
    }

    #[test]
    fn damaged_tokens_are_refused_and_not_shown() {
        let text = token().to_text();
        for end in PREFIX.len()..text.len() {
            assert_eq!(JoinToken::parse(&text[..end]).unwrap_err(), TokenError::Damaged);
        }
        let typo = text.replacen("0707", "0708", 1);
        let error = JoinToken::parse(&typo).unwrap_err();
        assert_eq!(error, TokenError::Damaged);
        assert!(!error.to_string().contains("0708"));
        let secret = MeshSecret::from_entropy([1; 32]).to_text();
        assert_eq!(JoinToken::parse(&secret).unwrap_err(), TokenError::NotAToken);
    }
}
