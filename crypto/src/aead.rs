//! AEADs behind one small trait. The fastest available library implements each one.

use std::fmt;

use zeroize::Zeroizing;

use crate::Suite;
use crate::cpu::AesUnit;
use crate::packet::TAG_LEN;

mod aws_lc;
mod portable;
mod ring;

/// The length of a key in bytes, for every suite.
pub const KEY_LEN: usize = 32;

/// The length of a nonce in bytes, for every suite.
pub const NONCE_LEN: usize = 12;

/// Whether the C libraries implement ChaCha20-Poly1305 in assembly on this architecture.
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
/// [`SessionKeys`](crate::SessionKeys) uses [`Self::for_suite`]. The other backends exist for benchmarks, and for tests
/// that compare them with each other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Backend {
    /// `chacha20poly1305`: pure Rust for any CPU, and the reference implementation. It has no AES-256-GCM.
    Portable,
    /// `ring`: assembly for x86-64, AArch64 and 32-bit Arm.
    Ring,
    /// `aws-lc-rs`: assembly for x86-64 and AArch64.
    AwsLc,
}

impl Backend {
    /// All backends.
    pub const ALL: [Self; 3] = [Self::Portable, Self::Ring, Self::AwsLc];

    /// Returns the backend that sealers and openers of `suite` use on this CPU. It never changes while the process
    /// runs.
    ///
    /// The preference is fixed, after the measurements in `docs/dev/decisions/0004-aead-backends.md`. There is no benchmark
    /// at start, because two starts on one machine could then choose differently.
    pub fn for_suite(suite: Suite) -> Self {
        Self::choose(suite, AesUnit::detect())
    }

    const fn choose(suite: Suite, aes: AesUnit) -> Self {
        match (suite, aes) {
            // With assembly, all backends are equally fast, and `aws-lc-rs` erases its keys.
            (Suite::ChaCha20Poly1305, _) if HAS_ASSEMBLY => Self::AwsLc,
            (Suite::ChaCha20Poly1305, _) => Self::Portable,
            // The only case in which `aws-lc-rs` is slower: it has no AVX2 code for VAES.
            (Suite::Aes256Gcm, AesUnit::Wide256) => Self::Ring,
            (Suite::Aes256Gcm, AesUnit::Software | AesUnit::Single | AesUnit::Wide512) => {
                Self::AwsLc
            }
        }
    }

    /// Returns `suite` with `key` in this library, or `None` if the library does not implement the suite.
    pub fn with_key(self, suite: Suite, key: &Zeroizing<[u8; KEY_LEN]>) -> Option<Box<dyn Aead>> {
        Some(match (self, suite) {
            (Self::Portable, Suite::ChaCha20Poly1305) => {
                Box::new(portable::ChaCha20Poly1305::new(key))
            }
            (Self::Portable, Suite::Aes256Gcm) => return None,
            (Self::Ring, suite) => Box::new(ring::Key::new(suite, key)),
            (Self::AwsLc, suite) => Box::new(aws_lc::Key::new(suite, key)),
        })
    }
}

/// Shows the name of the library's crate.
impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Portable => "chacha20poly1305",
            Self::Ring => "ring",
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
