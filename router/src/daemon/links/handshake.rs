//! The handshake after that of QUIC: both nodes show that they are members, then they exchange hellos. TLS has proved
//! that each side holds the key that its certificates name.
//!
//! ```text
//! dialler                               answerer
//!    | -- Certificates ------------------> |  not a member: close(WRONG_SECRET)
//!    | <------------------ Certificates -- |
//!    | not a member: close(WRONG_SECRET)   |
//!    | -- Hello ------------------------> |
//!    | <----------------------- Hello --- |
//!    | <========= gossip frames =======> |
//! ```
//!
//! The answerer shows nothing to strangers. A new host with a join token sends `Redeem` instead of certificates, and
//! receives its own.

use std::net::SocketAddr;
use std::time::Duration;

use arc_swap::ArcSwap;
use quinn::{Connection, RecvStream, SendStream, VarInt};
use weft_crypto::{
    Certificate, DATA_EXPORTER_LABEL, EXPORTER_LEN, FirstExchange, NoCommonSuite, Offer, PeerName,
    ReceiverIndex, RekeyTimes, Role, SessionKeys, Signature, Suite, negotiate,
};
use weft_engine::{CloseCode, SharedSettings};
use weft_gossip::{
    Credentials, LevelMismatch, Levels, NotMember, Trust, decode_certificates, encode_certificates,
};
use zeroize::Zeroizing;

use super::frame::{self, FrameError, FrameType, MAX_BEFORE_ADMISSION};
use super::hello::Hello;
use crate::daemon::random::random;

/// The maximum duration of the whole handshake, including that of QUIC.
pub(super) const DEADLINE: Duration = Duration::from_secs(10);

/// The maximum time to deliver the last frame before a connection is closed.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the QUIC application error code for a reason.
pub(super) fn error_code(code: CloseCode) -> VarInt {
    VarInt::from_u32(code as u32)
}

/// The data of this node that every handshake uses.
pub(in crate::daemon) struct LocalNode {
    pub(in crate::daemon) name: PeerName,
    /// The number of this start. It is higher after each start.
    pub(in crate::daemon) boot_id: u64,
    /// The accepted authorities, and this node's certificates.
    pub(in crate::daemon) trust: ArcSwap<Trust>,
    /// This node's feature levels.
    pub(in crate::daemon) levels: ArcSwap<Levels>,
    /// The cipher suites for data packets.
    pub(in crate::daemon) offer: Offer,
    /// The settings that peers compare with theirs.
    pub(in crate::daemon) settings: SharedSettings,
    /// The times at which session keys are changed.
    pub(in crate::daemon) rekey: RekeyTimes,
}

/// A connection on which both nodes have shown that they are members.
pub(super) struct Admitted {
    pub(super) peer: PeerName,
    pub(super) address: SocketAddr,
    /// The peer's certificates. The trust may change before the connection is used, so the engine checks them again.
    pub(super) credentials: Credentials,
    pub(super) hello: Hello,
    pub(super) dial_number: u64,
    pub(super) receiver: ReceiverIndex,
    pub(super) role: Role,
    pub(super) suite: Suite,
    pub(super) keys: SessionKeys,
    pub(super) connection: Connection,
    pub(super) send: SendStream,
    pub(super) recv: RecvStream,
}

/// A new node's request for a certificate, as its sponsor sees it.
pub(in crate::daemon) struct Redemption {
    /// The new node.
    pub(in crate::daemon) node: PeerName,
    /// The one-time key of the permit.
    pub(in crate::daemon) key: PeerName,
    /// The signature with that key.
    pub(in crate::daemon) signature: Signature,
    send: SendStream,
    connection: Connection,
}

impl std::fmt::Debug for Redemption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Redemption").field("node", &self.node).finish_non_exhaustive()
    }
}

/// The sponsor's answer: a certificate, or the reason why there is none.
pub(in crate::daemon) type Answer = Result<Certificate, String>;

impl Redemption {
    fn decode(
        node: PeerName,
        body: &[u8],
        send: SendStream,
        connection: Connection,
    ) -> Option<Self> {
        let (key, signature) = body.split_first_chunk::<32>()?;
        let signature = Signature::from_bytes(signature.try_into().ok()?);
        Some(Self { node, key: PeerName::from_bytes(*key), signature, send, connection })
    }

    /// Sends the answer, and closes the connection when the new node has received it.
    pub(in crate::daemon) async fn answer(mut self, answer: Answer) {
        // An empty certificate is none, so the two cases cannot be confused.
        let body = match answer {
            Ok(certificate) => [&[1], certificate.encode().as_slice()].concat(),
            Err(why) => [&[0], why.as_bytes()].concat(),
        };
        let _ = frame::write(&mut self.send, FrameType::CERTIFICATES, &body).await;
        flush(&mut self.send).await;
        self.connection.close(error_code(CloseCode::Shutdown), b"");
    }
}

/// The reason for a failed handshake. `weft status connections` shows its text.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error("this address belongs to this node itself")]
    Ourselves,
    #[error("another host uses the identity of this node: its data directory was copied")]
    Copy { boot_id: u64 },
    #[error(
        "{peer} has a different secret: one of the two hosts lacks the current secret of the mesh; if that was \
         changed, give the new one to the host that missed the change, and run `weft secret reload` there"
    )]
    WrongSecret { peer: String },
    #[error("the membership of {peer} was revoked")]
    Revoked { peer: String },
    #[error(
        "this node's membership was revoked: to join again, it needs a new token and a new identity (weft reset)"
    )]
    WeAreRevoked,
    /// A new node with a join token wants a certificate. This is not an error.
    #[error("a node wants to redeem its join token")]
    Redemption(Box<Redemption>),
    #[error("{peer} has reached its --conn-limit")]
    Limit { peer: String },
    #[error("{peer} runs an incompatible version of Weft: install the same version on both hosts")]
    Version { peer: String },
    #[error("the peer has a better connection to this node")]
    Duplicate,
    #[error("the peer violated the protocol: {0}")]
    Protocol(&'static str),
    #[error(transparent)]
    Suite(#[from] NoCommonSuite),
    #[error(transparent)]
    Level(#[from] LevelMismatch),
    #[error("invalid identity: {0}")]
    Identity(weft_crypto::TlsError),
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Connection(#[from] quinn::ConnectionError),
    #[error("{0}")]
    Write(#[from] quinn::WriteError),
    #[error("no answer within {} s: check the address and the firewalls", DEADLINE.as_secs())]
    TimedOut,
    #[error("cannot resolve {target}: {source}")]
    Resolve { target: String, source: std::io::Error },
    #[error("the host name has no address")]
    NoAddress,
    #[error("cannot dial: {0}")]
    Dial(#[from] quinn::ConnectError),
}

impl HandshakeError {
    /// Converts the error of a connection that the peer closed with a [`CloseCode`] to the error that the code stands
    /// for.
    pub(super) fn explain(self, peer: Option<PeerName>) -> Self {
        let code = match &self {
            Self::Connection(e)
            | Self::Frame(FrameError::Read(quinn::ReadError::ConnectionLost(e)))
            | Self::Write(quinn::WriteError::ConnectionLost(e)) => application_code(e),
            _ => None,
        };
        let name = || peer.map_or_else(|| "the peer".to_owned(), |p| p.short());
        if matches!(&self, Self::Connection(e) if speaks_another_protocol(e)) {
            return Self::Version { peer: name() };
        }
        match code {
            Some(CloseCode::WrongSecret) => Self::WrongSecret { peer: name() },
            Some(CloseCode::Revoked) => Self::WeAreRevoked,
            Some(CloseCode::Limit) => Self::Limit { peer: name() },
            Some(CloseCode::Duplicate) => Self::Duplicate,
            _ => self,
        }
    }
}

/// Returns whether both sides support no common protocol. Builds from before the first release offer other names in the
/// TLS handshake.
fn speaks_another_protocol(error: &quinn::ConnectionError) -> bool {
    /// The TLS alert `no_application_protocol` (RFC 7301).
    const ALERT: u8 = 120;
    let alert = quinn::TransportErrorCode::crypto(ALERT);
    match error {
        quinn::ConnectionError::TransportError(error) => error.code == alert,
        quinn::ConnectionError::ConnectionClosed(close) => close.error_code == alert,
        _ => false,
    }
}

/// Returns the code with which the peer closed the connection, if it did.
pub(super) fn application_code(error: &quinn::ConnectionError) -> Option<CloseCode> {
    let quinn::ConnectionError::ApplicationClosed(close) = error else { return None };
    CloseCode::ALL.into_iter().find(|code| error_code(*code) == close.error_code)
}

/// Returns the name of the peer, which is its TLS key.
pub(super) fn peer_of(connection: &Connection) -> Result<PeerName, HandshakeError> {
    use rustls::pki_types::CertificateDer;
    let certificates = connection
        .peer_identity()
        .and_then(|identity| identity.downcast::<Vec<CertificateDer<'static>>>().ok())
        .ok_or(HandshakeError::Protocol("no key presented"))?;
    weft_crypto::peer_name(&certificates).map_err(HandshakeError::Identity)
}

/// Limits the steps of a handshake to [`DEADLINE`].
pub(super) async fn within_deadline<T>(
    steps: impl Future<Output = Result<T, HandshakeError>>,
) -> Result<T, HandshakeError> {
    tokio::time::timeout(DEADLINE, steps).await.unwrap_or(Err(HandshakeError::TimedOut))
}

/// Executes the handshake. If it fails, closes the connection with the matching code.
pub(super) async fn run(
    connection: Connection,
    role: Role,
    dial_number: u64,
    local: &LocalNode,
) -> Result<Admitted, HandshakeError> {
    let result = admit(&connection, role, dial_number, local).await;
    if let Err(e) = &result {
        let code = match e {
            // The reply is still to come.
            HandshakeError::Redemption(_) => return result,
            HandshakeError::WrongSecret { .. } => CloseCode::WrongSecret,
            HandshakeError::Revoked { .. } => CloseCode::Revoked,
            HandshakeError::Level(_) => CloseCode::Level,
            _ => CloseCode::Protocol,
        };
        connection.close(error_code(code), b"");
    }
    result
}

async fn admit(
    connection: &Connection,
    role: Role,
    dial_number: u64,
    local: &LocalNode,
) -> Result<Admitted, HandshakeError> {
    let peer = peer_of(connection)?;
    let ours = encode_certificates(&local.trust.load().certificates);
    let (credentials, (mut send, mut recv)) = match role {
        Role::Client => {
            let (mut send, mut recv) = connection.open_bi().await?;
            frame::write(&mut send, FrameType::CERTIFICATES, &ours).await?;
            let (kind, body) = frame::read(&mut recv, MAX_BEFORE_ADMISSION).await?;
            (check_member(kind, &body, &local.trust.load(), peer)?, (send, recv))
        }
        Role::Server => {
            let (mut send, mut recv) = connection.accept_bi().await?;
            let (kind, body) = frame::read(&mut recv, MAX_BEFORE_ADMISSION).await?;
            if kind == FrameType::REDEEM {
                let redemption = Redemption::decode(peer, &body, send, connection.clone())
                    .ok_or(HandshakeError::Protocol("a malformed request for a certificate"))?;
                return Err(HandshakeError::Redemption(Box::new(redemption)));
            }
            let credentials = check_member(kind, &body, &local.trust.load(), peer)?;
            frame::write(&mut send, FrameType::CERTIFICATES, &ours).await?;
            (credentials, (send, recv))
        }
    };

    // Both nodes are members, so they exchange hellos.
    let receiver = ReceiverIndex(u32::from_le_bytes(random()));
    let levels = **local.levels.load();
    let exchange = FirstExchange::new(&Zeroizing::new(random()));
    let own_hello = Hello {
        boot_id: local.boot_id,
        dial_number,
        receiver,
        offer: local.offer,
        levels,
        settings: local.settings.clone(),
        key_share: Some(exchange.share()),
    };
    frame::write(&mut send, FrameType::HELLO, &own_hello.encode()).await?;
    let (kind, body) = frame::read(&mut recv, MAX_BEFORE_ADMISSION).await?;
    let hello = match (kind, Hello::decode(&body)) {
        (FrameType::HELLO, Some(hello)) => hello,
        _ => return Err(HandshakeError::Protocol("no hello after the certificates")),
    };
    if peer == local.name {
        flush(&mut send).await;
        return Err(if hello.boot_id == local.boot_id {
            HandshakeError::Ourselves
        } else {
            HandshakeError::Copy { boot_id: hello.boot_id }
        });
    }
    let agree = || {
        levels.check(hello.levels)?;
        Ok(negotiate(local.offer, hello.offer)?)
    };
    let suite = match agree() {
        Ok(suite) => suite,
        Err(error) => {
            flush(&mut send).await;
            return Err(error);
        }
    };
    let keys = exchange
        .finish(&*export(connection, DATA_EXPORTER_LABEL)?, hello.key_share.as_ref(), role)
        .ok_or(HandshakeError::Protocol("an invalid key share"))?;
    // Both nodes use the number of the one that dialled.
    let dial_number = if role == Role::Client { dial_number } else { hello.dial_number };
    Ok(Admitted {
        peer,
        address: super::canonical(connection.remote_address()),
        credentials,
        hello,
        dial_number,
        receiver,
        role,
        suite,
        keys,
        connection: connection.clone(),
        send,
        recv,
    })
}

/// Checks that a frame contains certificates that make the peer a member.
pub(super) fn check_member(
    kind: FrameType,
    body: &[u8],
    trust: &Trust,
    peer: PeerName,
) -> Result<Credentials, HandshakeError> {
    if kind != FrameType::CERTIFICATES {
        return Err(HandshakeError::Protocol("a frame before the certificates"));
    }
    let certificates =
        decode_certificates(body).ok_or(HandshakeError::Protocol("malformed certificates"))?;
    trust.admit(peer, &certificates).map_err(|why| match why {
        NotMember::Revoked => HandshakeError::Revoked { peer: peer.short() },
        _ => HandshakeError::WrongSecret { peer: peer.short() },
    })
}

/// Waits until the peer has received all frames, because closing the connection would discard them. A refused peer
/// needs this node's hello to find the same error.
async fn flush(send: &mut SendStream) {
    let _ = send.finish();
    let _ = tokio::time::timeout(FLUSH_TIMEOUT, send.stopped()).await;
}

fn export(
    connection: &Connection,
    label: &[u8],
) -> Result<Zeroizing<[u8; EXPORTER_LEN]>, HandshakeError> {
    let mut bytes = Zeroizing::new([0; EXPORTER_LEN]);
    connection
        .export_keying_material(bytes.as_mut_slice(), label, b"")
        .map_err(|_| HandshakeError::Protocol("TLS exports no keys"))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests;
