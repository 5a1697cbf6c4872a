//! TLS for control connections: version 1.3, raw Ed25519 public keys on both sides (RFC 7250), and a post-quantum
//! hybrid key exchange where possible. Session resumption and early data are off.
//!
//! TLS only proves that the peer holds the private key for its name, and accepts any key.
//! A [`Certificate`](crate::Certificate) shows whether the peer belongs to the mesh. Nothing else is read from it before.

use std::sync::Arc;

use ed25519_dalek::VerifyingKey;
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};
use zeroize::Zeroizing;

use crate::{Identity, PeerName};

mod verifier;

use verifier::RawKeyVerifier;

/// The application protocol that both sides must offer in the handshake. It never changes: the hello that follows says
/// which features a node has.
pub const ALPN: &[u8] = b"weft/5";

/// The server name for dialling. It is neither sent nor checked, because peers are identified by their keys.
pub const SERVER_NAME: &str = "weft.invalid";

/// The DER encoding of an Ed25519 SubjectPublicKeyInfo up to the 32 bytes of the key (RFC 8410, section 4).
const SPKI_PREFIX: [u8; 12] =
    [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// The DER encoding of an Ed25519 PKCS #8 key up to the 32 bytes of the seed (RFC 8410, section 7).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// Returns the TLS configuration for connections that this node dials.
///
/// # Errors
/// [`TlsError::Library`] if the TLS library refuses the key or the algorithms.
pub fn client_config(identity: &Identity) -> Result<ClientConfig, TlsError> {
    let provider = Arc::new(provider());
    let key = Arc::new(certified_key(identity)?);
    let verifier = Arc::new(RawKeyVerifier::new(&provider)?);
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(key)));
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    config.enable_sni = false;
    Ok(config)
}

/// Returns the TLS configuration for connections that this node accepts.
///
/// # Errors
/// [`TlsError::Library`] if the TLS library refuses the key or the algorithms.
pub fn server_config(identity: &Identity) -> Result<ServerConfig, TlsError> {
    let provider = Arc::new(provider());
    let key = Arc::new(certified_key(identity)?);
    let verifier = Arc::new(RawKeyVerifier::new(&provider)?);
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)));
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Ok(config)
}

/// Returns the name of the peer that presented `certs`, which must be one raw Ed25519 public key in DER.
///
/// # Errors
/// [`TlsError::KeyCount`], [`TlsError::NotEd25519`] or [`TlsError::UnusableKey`]. Close the connection.
pub fn peer_name(certs: &[CertificateDer<'_>]) -> Result<PeerName, TlsError> {
    let [key] = certs else {
        return Err(TlsError::KeyCount { count: certs.len() });
    };
    let key = key.as_ref().strip_prefix(SPKI_PREFIX.as_slice()).ok_or(TlsError::NotEd25519)?;
    let key: [u8; 32] = key.try_into().map_err(|_| TlsError::NotEd25519)?;
    // With a key of small order anyone can sign, so the name would prove nothing.
    let usable = VerifyingKey::from_bytes(&key).is_ok_and(|key| !key.is_weak());
    if usable { Ok(PeerName::from_bytes(key)) } else { Err(TlsError::UnusableKey) }
}

/// The reason why TLS cannot be set up or a peer's key cannot be used.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// The peer presented no key, or several.
    #[error("peer presented {count} public keys, expected one")]
    KeyCount {
        /// The number of keys.
        count: usize,
    },
    /// The peer's key is an X.509 certificate, or a key for another algorithm.
    #[error("peer's key is not a raw Ed25519 public key")]
    NotEd25519,
    /// The bytes are not a point on the curve, or a point of small order.
    #[error("peer's Ed25519 public key is unusable")]
    UnusableKey,
    /// The TLS library refused our own configuration.
    #[error("TLS cannot be set up: {0}")]
    Library(#[from] rustls::Error),
}

/// Returns the TLS library's provider, restricted to the TLS 1.3 suites and two key exchange groups.
fn provider() -> CryptoProvider {
    CryptoProvider {
        cipher_suites: vec![
            aws_lc_rs::cipher_suite::TLS13_AES_256_GCM_SHA384,
            aws_lc_rs::cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
            // QUIC protects its Initial packets with this suite (RFC 9001, section 5.2).
            aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256,
        ],
        kx_groups: vec![aws_lc_rs::kx_group::X25519MLKEM768, aws_lc_rs::kx_group::X25519],
        ..aws_lc_rs::default_provider()
    }
}

fn certified_key(identity: &Identity) -> Result<CertifiedKey, TlsError> {
    let mut private = Zeroizing::new([0; PKCS8_PREFIX.len() + 32]);
    let bytes = PKCS8_PREFIX.iter().chain(identity.seed());
    private.iter_mut().zip(bytes).for_each(|(to, from)| *to = *from);
    let key = aws_lc_rs::sign::any_eddsa_type(&PrivatePkcs8KeyDer::from(private.as_slice()))?;
    Ok(CertifiedKey::new(vec![CertificateDer::from(public_key_der(identity.name()))], key))
}

fn public_key_der(name: PeerName) -> Vec<u8> {
    [SPKI_PREFIX.as_slice(), name.as_bytes()].concat()
}

#[cfg(test)]
mod tests;
