//! Sessions: the keys with which two nodes encrypt their data packets, one for each direction.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::{ZeroizeOnDrop, Zeroizing};

use crate::aead::{self, Aead, KEY_LEN, OpenError, nonce};
use crate::exchange::{Ephemeral, PUBLIC_LEN};
use crate::packet::{HEADER_LEN, Header, MAX_PACKET_LEN, MAX_PACKETS, ReceiverIndex, TAG_LEN};
use crate::{HeaderError, ReplayWindow, Suite};

/// The TLS exporter label (RFC 8446, section 7.5) for the exporter output that [`SessionKeys::derive`] takes. The
/// exporter context is empty.
pub const DATA_EXPORTER_LABEL: &[u8] = b"EXPORTER-weft/1 data";

/// The length in bytes of that exporter output.
pub const EXPORTER_LEN: usize = 32;

/// The two sides of a control connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// The side that dialled.
    Client,
    /// The side that was dialled.
    Server,
}

const EXTRACT_SALT: &[u8] = b"weft/1 data keys";
const CLIENT_TO_SERVER: &[u8] = b"client to server";
const SERVER_TO_CLIENT: &[u8] = b"server to client";
const NEXT_EPOCH: &[u8] = b"next epoch";

/// The keys of one session. Erased from memory when dropped.
///
/// Derive them **once** for each connection. A second derivation from the same exporter output would restart the
/// counter under the same key. All sealers of one `SessionKeys` share one counter, so creating several is safe.
#[derive(ZeroizeOnDrop)]
pub struct SessionKeys {
    sending: Zeroizing<[u8; KEY_LEN]>,
    receiving: Zeroizing<[u8; KEY_LEN]>,
    /// The input for the next epoch's keys, together with a new key exchange.
    chain: Zeroizing<[u8; KEY_LEN]>,
    #[zeroize(skip)]
    counts: Arc<Counts>,
}

/// The packet counts of one key.
#[derive(Default)]
struct Counts {
    /// The next counter.
    next: AtomicU64,
    /// The number of counters used for probes and similar packets, which do not count as use of the keys.
    upkeep: AtomicU64,
}

impl SessionKeys {
    /// Derives the secrets of both directions from the exporter output under [`DATA_EXPORTER_LABEL`], with HKDF-SHA256
    /// (RFC 5869). `role` is this node's side of the connection.
    pub fn derive(exported: &[u8; 32], role: Role) -> Self {
        Self::expand(&Hkdf::new(Some(EXTRACT_SALT), exported), role)
    }

    /// Derives the keys of the next epoch from `chain`, which depends on all earlier epochs, and from `exchanged`, the
    /// output of a new key exchange. `role` is this node's side of the connection.
    pub(crate) fn next(chain: &Zeroizing<[u8; KEY_LEN]>, exchanged: &[u8], role: Role) -> Self {
        Self::expand(&Hkdf::new(Some(chain.as_slice()), exchanged), role)
    }

    /// Returns the chain secret for [`SessionKeys::next`].
    pub(crate) fn chain(&self) -> Zeroizing<[u8; KEY_LEN]> {
        self.chain.clone()
    }

    fn expand(keys: &Hkdf<Sha256>, role: Role) -> Self {
        let (sending, receiving) = match role {
            Role::Client => (CLIENT_TO_SERVER, SERVER_TO_CLIENT),
            Role::Server => (SERVER_TO_CLIENT, CLIENT_TO_SERVER),
        };
        Self {
            sending: expand(keys, sending),
            receiving: expand(keys, receiving),
            chain: expand(keys, NEXT_EPOCH),
            counts: Arc::default(),
        }
    }

    /// Returns a sealer for packets to the peer, which expects the index `to` in them.
    pub fn sealer(&self, to: ReceiverIndex, suite: Suite) -> Sealer {
        Sealer { aead: keyed(&self.sending, suite), to, counts: Arc::clone(&self.counts) }
    }

    /// Returns an opener for the peer's packets.
    pub fn opener(&self, suite: Suite) -> Opener {
        Opener {
            aead: keyed(&self.receiving, suite),
            replay: ReplayWindow::new(),
            used: AtomicU64::new(0),
        }
    }
}

impl fmt::Debug for SessionKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SessionKeys(..)")
    }
}

/// One side of the key exchange for epoch 0.
///
/// TLS keeps the secret of its exporter as long as the connection. So the first keys also depend on this exchange,
/// whose private key is erased when it ends.
pub struct FirstExchange(Ephemeral);

impl FirstExchange {
    /// Starts the exchange with 32 random bytes.
    pub fn new(secret: &Zeroizing<[u8; 32]>) -> Self {
        Self(Ephemeral::new(secret))
    }

    /// Returns the key share for the peer. The transport must authenticate it, and also its absence.
    pub fn share(&self) -> [u8; PUBLIC_LEN] {
        self.0.public()
    }

    /// Returns the keys of epoch 0, or `None` if the peer's share is invalid. Releases up to 0.4.0 send no share, and
    /// use the exporter output alone.
    pub fn finish(
        self,
        exported: &[u8; EXPORTER_LEN],
        theirs: Option<&[u8; PUBLIC_LEN]>,
        role: Role,
    ) -> Option<SessionKeys> {
        let of_tls = SessionKeys::derive(exported, role);
        let Some(theirs) = theirs else { return Some(of_tls) };
        Some(SessionKeys::next(&of_tls.chain, self.0.agree(theirs)?.as_slice(), role))
    }
}

impl fmt::Debug for FirstExchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FirstExchange(..)")
    }
}

/// Seals packets of one session in one direction. Several workers may share it, because each packet gets its own
/// counter.
pub struct Sealer {
    aead: Box<dyn Aead>,
    to: ReceiverIndex,
    /// Shared with every other sealer under the same key.
    counts: Arc<Counts>,
}

impl Sealer {
    /// Seals one packet in place and returns its counter.
    ///
    /// On entry, `packet` consists of [`HEADER_LEN`] bytes, the plaintext, and [`TAG_LEN`] bytes. The header and the
    /// tag are overwritten. On success, `packet` is ready to send.
    ///
    /// # Errors
    /// [`SealError`]; `packet` is then unchanged. Do not send it.
    pub fn seal(&self, packet: &mut [u8]) -> Result<u64, SealError> {
        let len = packet.len();
        if len > MAX_PACKET_LEN {
            return Err(SealError::TooLong { len });
        }
        let too_short = SealError::TooShort { len };
        let (header, rest) = packet.split_first_chunk_mut::<HEADER_LEN>().ok_or(too_short)?;
        let (buffer, tag) = rest.split_last_chunk_mut::<TAG_LEN>().ok_or(too_short)?;
        let counter = self.next_counter()?;
        *header = Header { receiver: self.to, counter }.encode();
        *tag = self.aead.seal(nonce(counter), header, buffer);
        Ok(counter)
    }

    /// Seals a packet that only maintains the session, such as a probe. Works like [`Self::seal`], but does not count
    /// as use of the keys.
    ///
    /// # Errors
    /// [`SealError`], as for [`Self::seal`].
    pub fn seal_upkeep(&self, packet: &mut [u8]) -> Result<u64, SealError> {
        let counter = self.seal(packet)?;
        self.counts.upkeep.fetch_add(1, Ordering::Relaxed);
        Ok(counter)
    }

    /// Returns the number of packets sealed under this key, which decides when to replace it.
    pub fn sealed(&self) -> u64 {
        self.counts.next.load(Ordering::Relaxed).min(MAX_PACKETS)
    }

    /// Returns the number of packets sealed other than by [`Self::seal_upkeep`].
    pub fn used(&self) -> u64 {
        self.sealed().saturating_sub(self.counts.upkeep.load(Ordering::Relaxed))
    }

    fn next_counter(&self) -> Result<u64, SealError> {
        // Relaxed: no other memory depends on this number, and each addition yields a different one.
        let counter = self.counts.next.fetch_add(1, Ordering::Relaxed);
        if counter < MAX_PACKETS {
            return Ok(counter);
        }
        // Keeps repeated refusals from wrapping the counter round to zero.
        self.counts.next.store(MAX_PACKETS, Ordering::Relaxed);
        Err(SealError::Exhausted)
    }
}

impl fmt::Debug for Sealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sealer").field("to", &self.to).finish_non_exhaustive()
    }
}

/// Opens packets of one session in one direction.
pub struct Opener {
    aead: Box<dyn Aead>,
    replay: ReplayWindow,
    /// See [`Opener::count_use`].
    used: AtomicU64,
}

impl Opener {
    /// Authenticates and decrypts one packet in place. Returns its counter and its plaintext, which is a part of
    /// `packet`.
    ///
    /// This does not check for replays. Pass the counter to [`ReplayWindow::accept`] of [`Self::replay`] before you use
    /// the plaintext.
    ///
    /// # Errors
    /// [`OpenError`]; the content of `packet` is then undefined.
    pub fn open<'a>(&self, packet: &'a mut [u8]) -> Result<(u64, &'a mut [u8]), OpenError> {
        let too_short = HeaderError::TooShort { len: packet.len() };
        let (header, rest) = packet.split_first_chunk_mut::<HEADER_LEN>().ok_or(too_short)?;
        let (buffer, tag) = rest.split_last_chunk_mut::<TAG_LEN>().ok_or(too_short)?;
        let Header { receiver: _, counter } = Header::decode(header)?;
        self.aead.open(nonce(counter), header, buffer, tag)?;
        Ok((counter, buffer))
    }

    /// Returns the replay window of this key.
    pub fn replay(&self) -> &ReplayWindow {
        &self.replay
    }

    /// Counts an accepted packet that the peer did not seal with [`Sealer::seal_upkeep`].
    pub fn count_use(&self) {
        self.used.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of packets counted by [`Self::count_use`]. The difference to the peer's [`Sealer::used`] was
    /// lost, or is on its way.
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for Opener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Opener(..)")
    }
}

/// The reason why a packet was not sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SealError {
    /// The buffer has no room for a header, the plaintext and a tag.
    #[error("buffer of {len} bytes has no room for a header, the plaintext and a tag")]
    TooShort {
        /// The buffer's length in bytes.
        len: usize,
    },
    /// The packet would be longer than [`MAX_PACKET_LEN`].
    #[error("packet of {len} bytes is longer than a datagram can be")]
    TooLong {
        /// The buffer's length in bytes.
        len: usize,
    },
    /// The key has sealed 2^60 packets. The session needs new keys.
    #[error("session key is used up")]
    Exhausted,
}

/// Returns the cipher for one direction, implemented by the fastest library.
fn keyed(secret: &Zeroizing<[u8; KEY_LEN]>, suite: Suite) -> Box<dyn Aead> {
    aead::with_key(suite, &suite_key(secret, suite))
}

/// Derives the key for one direction and one suite, so that no key is ever used with two algorithms.
fn suite_key(secret: &Zeroizing<[u8; KEY_LEN]>, suite: Suite) -> Zeroizing<[u8; KEY_LEN]> {
    let keys = Hkdf::<Sha256>::from_prk(secret.as_slice())
        .expect("invariant: the secret is as long as a SHA-256 output");
    expand(&keys, suite.name().as_bytes())
}

fn expand(keys: &Hkdf<Sha256>, info: &[u8]) -> Zeroizing<[u8; KEY_LEN]> {
    let mut key = Zeroizing::new([0; KEY_LEN]);
    keys.expand(info, key.as_mut_slice())
        .expect("invariant: a key is shorter than 255 SHA-256 outputs");
    key
}

#[cfg(test)]
mod tests;
