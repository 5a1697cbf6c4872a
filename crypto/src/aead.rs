//! AEADs behind one small trait. The fastest available library implements each one.

use std::fmt;

use zeroize::Zeroizing;

use crate::Suite;
use crate::packet::TAG_LEN;

mod aws_lc;
mod portable;

/// The length of a key in bytes, for every suite.
pub const KEY_LEN: usize = 32;

/// The length of a nonce in bytes, for every suite.
pub const NONCE_LEN: usize = 12;

/// Whether the C library implements ChaCha20-Poly1305 in assembly on this architecture.
const HAS_ASSEMBLY: bool = cfg!(any(target_arch = "x86_64", target_arch = "aarch64"));

/// An AEAD with its key.
///
/// Callers must never seal twice with the same nonce; [`Sealer`](crate::Sealer) guarantees that.
pub trait Aead: Send + Sync {
    /// Encrypts `buffer` in place, authenticates it together with `aad`, and returns the tag.
    ///
    /// `buffer` is at most [`MAX_PACKET_LEN`](crate::MAX_PACKET_LEN) bytes.
    fn seal(&self, nonce: [u8; NONCE_LEN], aad: &[u8], buffer: &mut [u8]) -> [u8; TAG_LEN];

    /// Authenticates `buffer` and `aad` against `tag`, then decrypts `buffer` in place.
    ///
    /// # Errors
    /// [`OpenError::Forged`]; the content of `buffer` is then undefined.
    fn open(
        &self,
        nonce: [u8; NONCE_LEN],
        aad: &[u8],
        buffer: &mut [u8],
        tag: &[u8; TAG_LEN],
    ) -> Result<(), OpenError>;
}

/// Returns `suite` with `key`, implemented by the library that [`Backend::for_suite`] chooses.
pub(crate) fn with_key(suite: Suite, key: &Zeroizing<[u8; KEY_LEN]>) -> Box<dyn Aead> {
    Backend::for_suite(suite)
        .with_key(suite, key)
        .unwrap_or_else(|| Box::new(aws_lc::Key::new(suite, key)))
}

/// A library that implements suites. All libraries produce the same bytes; they differ in speed and supported CPUs.
///
/// [`SessionKeys`](crate::SessionKeys) uses [`Self::for_suite`]. The other backend exists for benchmarks, and for tests
/// that compare them with each other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Backend {
    /// `chacha20poly1305`: pure Rust for any CPU, and the reference implementation. It has no AES-256-GCM.
    Portable,
    /// `aws-lc-rs`: assembly for x86-64 and AArch64.
    AwsLc,
}

impl Backend {
    /// All backends.
    pub const ALL: [Self; 2] = [Self::Portable, Self::AwsLc];

    /// Returns the backend that sealers and openers of `suite` use (`docs/dev/decisions/0004-aead-backends.md`).
    pub const fn for_suite(suite: Suite) -> Self {
        match suite {
            Suite::ChaCha20Poly1305 if !HAS_ASSEMBLY => Self::Portable,
            Suite::ChaCha20Poly1305 | Suite::Aes256Gcm => Self::AwsLc,
        }
    }

    /// Returns `suite` with `key` in this library, or `None` if the library does not implement the suite.
    pub fn with_key(self, suite: Suite, key: &Zeroizing<[u8; KEY_LEN]>) -> Option<Box<dyn Aead>> {
        Some(match (self, suite) {
            (Self::Portable, Suite::ChaCha20Poly1305) => {
                Box::new(portable::ChaCha20Poly1305::new(key))
            }
            (Self::Portable, Suite::Aes256Gcm) => return None,
            (Self::AwsLc, suite) => Box::new(aws_lc::Key::new(suite, key)),
        })
    }
}

/// Shows the name of the library's crate.
impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Portable => "chacha20poly1305",
            Self::AwsLc => "aws-lc-rs",
        })
    }
}

/// The reason why a packet did not open. Drop the packet and count it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The packet is not a data packet.
    #[error(transparent)]
    Header(#[from] crate::HeaderError),
    /// The packet was altered, or sealed under another key.
    #[error("packet does not authenticate")]
    Forged,
}

/// Returns a packet's nonce: four zero bytes, then the counter as a little-endian u64.
pub(crate) fn nonce(counter: u64) -> [u8; NONCE_LEN] {
    let [c0, c1, c2, c3, c4, c5, c6, c7] = counter.to_le_bytes();
    [0, 0, 0, 0, c0, c1, c2, c3, c4, c5, c6, c7]
}

#[cfg(test)]
mod tests;
