//! The mesh secret: the signing key of the mesh's authority, as text.

use std::fmt;

use hkdf::Hkdf;
use sha2::{Digest as _, Sha256};
use zeroize::{Zeroize as _, ZeroizeOnDrop, Zeroizing};

use crate::{Authority, hex};

mod pair;

pub use pair::{Secrets, SecretsError};

/// The prefix of a generated secret.
const PREFIX: &str = "weft1-";
/// The number of random bytes in a generated secret.
const ENTROPY_LEN: usize = 32;
/// The length in bytes of the checksum at the end of a generated secret. It misses one typo in 2^32.
const CHECK_LEN: usize = 4;
/// The number of hex digits after the prefix.
const DIGITS: usize = 2 * (ENTROPY_LEN + CHECK_LEN);

const CHECK_LABEL: &[u8] = b"weft/1 secret check";
const AUTHORITY_LABEL: &[u8] = b"weft authority v1";

/// The secret of a mesh, which makes its holder the mesh's authority. Erased from memory when dropped.
#[derive(Clone, ZeroizeOnDrop)]
pub struct MeshSecret {
    entropy: [u8; ENTROPY_LEN],
}

impl MeshSecret {
    /// Creates a secret from 32 bytes of the operating system's random source.
    pub fn from_entropy(entropy: [u8; ENTROPY_LEN]) -> Self {
        Self { entropy }
    }

    /// Reads a secret that [`to_text`](Self::to_text) wrote. White space at both ends and the case of letters are
    /// ignored.
    ///
    /// # Errors
    /// [`SecretError`]. Its text says what to do and never contains the secret.
    pub fn parse(text: &str) -> Result<Self, SecretError> {
        let text = text.trim();
        if text.is_empty() {
            return Err(SecretError::Empty);
        }
        let digits = text
            .split_at_checked(PREFIX.len())
            .filter(|(prefix, _)| prefix.eq_ignore_ascii_case(PREFIX))
            .map(|(_, digits)| digits)
            .ok_or(SecretError::NotGenerated)?;
        let bytes = hex::decode::<{ ENTROPY_LEN + CHECK_LEN }>(digits).map(Zeroizing::new);
        let bytes = bytes.ok_or(SecretError::Checksum)?;
        let (entropy, check) =
            bytes.split_first_chunk::<ENTROPY_LEN>().ok_or(SecretError::Checksum)?;
        if check == check_value(entropy) {
            Ok(Self::from_entropy(*entropy))
        } else {
            Err(SecretError::Checksum)
        }
    }

    /// Returns the secret as text. Show it only to the operator, or write it to a file of mode 0600.
    pub fn to_text(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(String::with_capacity(PREFIX.len() + DIGITS));
        text.push_str(PREFIX);
        hex::HEX.encode_append(&self.entropy[..], &mut text);
        hex::HEX.encode_append(&check_value(&self.entropy), &mut text);
        text
    }

    /// Returns the authority of the mesh.
    pub fn authority(&self) -> Authority {
        let mut seed = [0; 32];
        Hkdf::<Sha256>::new(None, &self.entropy)
            .expand(AUTHORITY_LABEL, &mut seed)
            .expect("invariant: HKDF-SHA256 gives up to 8,160 bytes");
        let authority = Authority::new(seed);
        seed.zeroize();
        authority
    }
}

impl fmt::Debug for MeshSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MeshSecret(..)")
    }
}

/// The reason why a text was refused as a mesh secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SecretError {
    /// There is no text, or only white space.
    #[error("mesh secret is empty; generate one with `weft secret new`")]
    Empty,
    /// The text does not begin like a generated secret.
    #[error(
        "not a mesh secret: secrets begin with \"weft1-\" and are generated with `weft secret new`"
    )]
    NotGenerated,
    /// The text looks like a generated secret, but was altered or cut off.
    #[error(
        "mesh secret has a typo or is cut short (its checksum does not match); copy it again or generate one with `weft secret new`"
    )]
    Checksum,
}

fn check_value(entropy: &[u8; ENTROPY_LEN]) -> [u8; CHECK_LEN] {
    let digest = Sha256::new().chain_update(CHECK_LABEL).chain_update(entropy).finalize();
    let mut check = [0; CHECK_LEN];
    check.iter_mut().zip(digest).for_each(|(to, from)| *to = from);
    check
}

#[cfg(test)]
mod tests;
