//! Node identities: an Ed25519 key pair, the name that is its public key, and signatures.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use ed25519_dalek::{Signer as _, SigningKey, VerifyingKey};
use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::ZeroizeOnDrop;

/// The number of bytes that a name's short form shows.
const SHORT_BYTES: usize = 5;

/// Separates the output of [`Identity::local_key`] from every other use of HKDF.
const LOCAL_KEY_SALT: &[u8] = b"weft local key v1";

/// The name of a node: its Ed25519 public key.
///
/// A name can be any 32 bytes. Only the verification of a signature shows whether they are a usable key. Names sort by
/// their bytes, so the order is the same on every node.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct PeerName([u8; 32]);

impl Ord for PeerName {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        // Names are the keys of most maps. The first bytes nearly always decide, without a call of `memcmp`.
        let start = |name: &Self| name.0.first_chunk().copied().map(u64::from_be_bytes);
        start(self).cmp(&start(other)).then_with(|| self.0.cmp(&other.0))
    }
}

impl PartialOrd for PeerName {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PeerName {
    /// Wraps 32 bytes without checking that they are a usable key.
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Returns the public key's bytes.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Returns the form for people: the first five bytes as ten hex digits. It is not unique, so never base a decision
    /// on it.
    pub fn short(&self) -> String {
        crate::hex::HEX.encode(&self.0[..SHORT_BYTES])
    }

    /// Verifies that the holder of this name signed `message` under `context`.
    ///
    /// Uses ed25519-dalek's `verify_strict`, which rejects non-canonical encodings and keys of small order. Every node
    /// therefore reaches the same result.
    ///
    /// # Errors
    /// [`BadSignature`] if the signature does not match, or this name is not a usable Ed25519 key.
    pub fn verify(
        &self,
        context: &'static [u8],
        message: &[u8],
        signature: &Signature,
    ) -> Result<(), BadSignature> {
        let key = VerifyingKey::from_bytes(&self.0).map_err(|_| BadSignature)?;
        let signature = ed25519_dalek::Signature::from_bytes(&signature.0);
        key.verify_strict(&framed(context, message), &signature).map_err(|_| BadSignature)
    }
}

impl fmt::Display for PeerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        crate::hex::HEX.encode_write(&self.0, f)
    }
}

impl fmt::Debug for PeerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.short())
    }
}

impl FromStr for PeerName {
    type Err = ParsePeerNameError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        crate::hex::decode::<32>(text).map(Self).ok_or(ParsePeerNameError)
    }
}

/// An Ed25519 signature (RFC 8032).
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Signature([u8; 64]);

impl Signature {
    /// Wraps 64 received bytes. [`PeerName::verify`] checks them.
    pub const fn from_bytes(bytes: [u8; 64]) -> Self {
        Self(bytes)
    }

    /// Returns the signature's bytes.
    pub const fn as_bytes(&self) -> &[u8; 64] {
        &self.0
    }
}

impl fmt::Debug for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Signature(")?;
        crate::hex::HEX.encode_write(&self.0[..8], f)?;
        f.write_str("..)")
    }
}

/// A node's own key pair. Erased from memory when dropped; `Debug` shows only the name.
#[derive(Clone, ZeroizeOnDrop)]
pub struct Identity {
    // `SigningKey` erases itself when dropped.
    key: SigningKey,
}

impl Identity {
    /// Derives the key pair from a 32-byte seed (RFC 8032's private key).
    pub fn from_seed(seed: [u8; 32]) -> Self {
        let seed = zeroize::Zeroizing::new(seed);
        Self { key: SigningKey::from_bytes(&seed) }
    }

    /// Returns the seed. Write it only to the data directory.
    pub fn seed(&self) -> &[u8; 32] {
        self.key.as_bytes()
    }

    /// Returns this node's name.
    pub fn name(&self) -> PeerName {
        PeerName(self.key.verifying_key().to_bytes())
    }

    /// Signs `message` under `context`. The signature does not verify under any other context.
    pub fn sign(&self, context: &'static [u8], message: &[u8]) -> Signature {
        Signature(self.key.sign(&framed(context, message)).to_bytes())
    }

    /// Derives a secret key that only this node can derive, and that is the same after a restart: HKDF-SHA256 over the
    /// seed (RFC 5869). Keys with different labels reveal nothing about each other or about the seed.
    pub fn local_key(&self, label: &'static [u8]) -> zeroize::Zeroizing<[u8; 32]> {
        let mut key = zeroize::Zeroizing::new([0; 32]);
        Hkdf::<Sha256>::new(Some(LOCAL_KEY_SALT), self.key.as_bytes())
            .expand(label, key.as_mut_slice())
            .expect("invariant: HKDF-SHA256 gives up to 8,160 bytes");
        key
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("name", &self.name()).finish_non_exhaustive()
    }
}

/// A signature does not match the name, the context and the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("signature does not verify")]
pub struct BadSignature;

/// A text is not a peer's full name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a peer name: expected 64 hex digits")]
pub struct ParsePeerNameError;

/// Returns the bytes to sign: the context's length as a little-endian u64, the context, the message.
///
/// The length marks where the context ends, so no other pair of context and message gives the same bytes. It also
/// separates these signatures from those of TLS, which uses the same key: TLS signs content that starts with 64 spaces
/// (RFC 8446, section 4.4.3), which would mean a context of 2^61 bytes.
fn framed(context: &'static [u8], message: &[u8]) -> Vec<u8> {
    let length = u64::try_from(context.len()).expect("invariant: a usize fits in 64 bits");
    let mut framed = Vec::with_capacity(8 + context.len() + message.len());
    framed.extend_from_slice(&length.to_le_bytes());
    framed.extend_from_slice(context);
    framed.extend_from_slice(message);
    framed
}

#[cfg(test)]
mod tests;
