//! Weft's cryptography: node identities, admission to a mesh, session keys and packet encryption.
//!
//! The crate does no I/O and reads no clock. Callers pass in seeds and entropy; only the TLS library draws randomness
//! of its own. Normative text: `docs/dev/protocol/crypto.md`.
//!
//! The main types, in reading order:
//!
//! - [`Identity`] and [`PeerName`]: a node's key pair and its name.
//! - [`MeshSecret`]: the key of the mesh's [`Authority`], which makes nodes members by signing a [`Certificate`].
//! - [`client_config`] and [`server_config`]: TLS for control connections.
//! - [`negotiate`]: the choice of a [`Suite`] for data packets.
//! - [`SessionKeys`], [`Sealer`] and [`Opener`]: encryption of data packets. Each opened packet must also pass the
//!   [`ReplayWindow`].
//! - [`Epochs`]: the replacement of a session's keys while the session continues.
//!
//! ```
//! use weft_crypto::{
//!     HEADER_LEN, Offer, ReceiverIndex, Role, SessionKeys, SuitePolicy, TAG_LEN, negotiate,
//! };
//!
//! // Each peer sends the ciphers that it allows. Both choose the same one.
//! let ours = SuitePolicy::Auto.offer();
//! let theirs = Offer::decode(&SuitePolicy::Auto.offer().encode());
//! let suite = negotiate(ours, theirs)?;
//!
//! // Both sides export the same bytes from their TLS connection.
//! let exported = [7; 32];
//! let client = SessionKeys::derive(&exported, Role::Client);
//! let server = SessionKeys::derive(&exported, Role::Server);
//!
//! let mut packet = vec![0; HEADER_LEN + 5 + TAG_LEN];
//! packet[HEADER_LEN..HEADER_LEN + 5].copy_from_slice(b"hello");
//! let sealer = client.sealer(ReceiverIndex(42), suite);
//! sealer.seal(&mut packet)?;
//!
//! let opener = server.opener(suite);
//! let (counter, plaintext) = opener.open(&mut packet)?;
//! opener.replay().accept(counter)?;
//! assert_eq!(plaintext, b"hello");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod aead;
mod cpu;
mod exchange;
mod hex;
mod identity;
mod membership;
mod packet;
mod rekey;
mod replay;
mod rights;
mod secret;
mod session;
mod suite;
mod tls;
mod token;

pub use aead::{Aead, Backend, KEY_LEN, NONCE_LEN, OpenError};
pub use identity::{BadSignature, Identity, ParsePeerNameError, PeerName, Signature};
pub use membership::{Authority, AuthorityKey, Certificate, OneTimeKey, Permit, Terms};
pub use packet::{
    HEADER_LEN, Header, HeaderError, MAX_PACKET_LEN, MAX_PACKETS, ReceiverIndex, TAG_LEN,
};
pub use rekey::{EpochSeed, Epochs, KeysExpired, ReceiverIndices, RekeyError, RekeyTimes};
pub use replay::{REPLAY_WINDOW, ReplayWindow, Replayed};
pub use rights::Rights;
pub use secret::{MeshSecret, SecretError, Secrets, SecretsError};
pub use session::{
    DATA_EXPORTER_LABEL, EXPORTER_LEN, FirstExchange, Opener, Role, SealError, Sealer, SessionKeys,
};
pub use suite::{NoCommonSuite, Offer, Suite, SuitePolicy, Suites, UnknownSuite, negotiate};
pub use tls::{ALPN, SERVER_NAME, TlsError, client_config, peer_name, server_config};
pub use token::{JoinToken, TokenError};

/// Compiles only for types that erase their secrets when dropped.
#[cfg(test)]
fn assert_zeroized_on_drop<T: zeroize::ZeroizeOnDrop>() {}
