//! Finds out whether a peer answers this host (`weft check --peer`).
//!
//! The handshake ends when both nodes have shown that they are members. So the peer neither admits this node nor closes
//! a connection for it, and a daemon on this host keeps its own.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::Connection;
use tokio::time::timeout;
use weft_crypto::{Identity, PeerName};
use weft_engine::CloseCode;
use weft_gossip::{Trust, encode_certificates};
use weft_netio::udp::canonical;

use super::frame::{self, FrameType, MAX_BEFORE_ADMISSION};
use super::handshake::{self, HandshakeError, error_code};
use super::{dial_tag, endpoint};

/// The maximum time to close the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// A peer that answered.
#[derive(Debug, Clone, Copy)]
pub(in crate::daemon) struct Reached {
    pub(in crate::daemon) peer: PeerName,
    pub(in crate::daemon) rtt: Duration,
}

/// The reason why a peer cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(in crate::daemon) struct Unreached {
    text: String,
    /// Whether the peer answered, but does not accept this node as a member.
    pub(in crate::daemon) is_stranger: bool,
}

/// The UDP address or the TCP connection for a handshake with a peer.
pub(in crate::daemon) enum Channel {
    Udp(SocketAddr),
    Stream(Box<weft_stream::Connection>),
}

/// Connects to a peer. A node without certificates only checks that the peer answers.
pub(in crate::daemon) async fn reach(
    identity: &Identity,
    trust: &Trust,
    channel: Channel,
) -> Result<Reached, Unreached> {
    let failed = |error: HandshakeError| Unreached {
        text: error.to_string(),
        is_stranger: matches!(
            error,
            HandshakeError::WrongSecret { .. }
                | HandshakeError::Revoked { .. }
                | HandshakeError::WeAreRevoked
        ),
    };
    let authorities = trust.authorities.clone();
    let ids = Arc::new(move || dial_tag::connection_id(&authorities));
    let opened = match channel {
        Channel::Udp(address) => endpoint::client(identity, ids).map(|it| (it, canonical(address))),
        Channel::Stream(stream) => endpoint::client_on(*stream, identity, ids),
    };
    let (endpoint, address) =
        opened.map_err(|error| Unreached { text: error.to_string(), is_stranger: false })?;
    let connect = async {
        let connection = endpoint.connect(address).await.map_err(|error| error.explain(None))?;
        let peer = handshake::peer_of(&connection)?;
        if !trust.certificates.is_empty() {
            let shown = show_certificates(&connection, trust, peer).await;
            shown.map_err(|error| error.explain(Some(peer)))?;
        }
        Ok((connection, peer))
    };
    let (connection, peer) = handshake::within_deadline(connect).await.map_err(failed)?;
    let rtt = connection.rtt();
    connection.close(error_code(CloseCode::Shutdown), b"");
    // The peer should learn of the end. QUIC keeps the connection for longer.
    let _ = timeout(CLOSE_TIMEOUT, endpoint.quic.wait_idle()).await;
    Ok(Reached { peer, rtt })
}

async fn show_certificates(
    connection: &Connection,
    trust: &Trust,
    peer: PeerName,
) -> Result<(), HandshakeError> {
    let (mut send, mut recv) = connection.open_bi().await?;
    let ours = encode_certificates(&trust.certificates);
    frame::write(&mut send, FrameType::CERTIFICATES, &ours).await?;
    let (kind, body) = frame::read(&mut recv, MAX_BEFORE_ADMISSION).await?;
    handshake::check_member(kind, &body, trust, peer).map(drop)
}
