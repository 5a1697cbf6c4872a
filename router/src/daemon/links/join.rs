//! Joining a mesh with a token: the new node asks a member for a certificate.
//!
//! The new node dials the permit's sponsor, and sends the public part of the token's one-time key with a signature. The
//! sponsor admits it, writes that to disk, and replies with the certificate. Both parts end there; the new node then
//! dials like any other member.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::Connection;
use tracing::info;
use weft_crypto::{Certificate, Identity, JoinToken};
use weft_engine::CloseCode;
use weft_netio::udp::canonical;

use super::frame::{self, FrameType, MAX_BEFORE_ADMISSION};
use super::handshake::{Answer, HandshakeError, error_code};
use super::{EndpointError, dial_tag, endpoint, handshake};

/// The time after which an address that did not answer is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The time for which a new node tries to reach the members that its token names.
const PATIENCE: Duration = Duration::from_secs(60);

/// The reason why a node could not join.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The member refused the token.
    #[error("the mesh refused the join token: {0}")]
    Refused(String),
    /// No member answered.
    #[error(
        "no member answered at {peers}: {last}; check the address and the firewalls, or create a new token there"
    )]
    Unreachable {
        /// The addresses in the token.
        peers: String,
        /// The last error.
        last: String,
    },
    /// The local endpoint cannot be created.
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
}

/// Redeems a join token. Returns this node's certificate.
///
/// # Errors
/// See [`JoinError`].
pub(in crate::daemon) async fn redeem(
    identity: &Identity,
    token: &JoinToken,
) -> Result<Certificate, JoinError> {
    let authority = BTreeSet::from([token.authority]);
    let ids = Arc::new(move || dial_tag::connection_id(&authority));
    let endpoint = endpoint::client(identity, ids)?;
    let started = tokio::time::Instant::now();
    let mut last = "it has no address".to_owned();
    info!(peers = token.peers.join(", "), "joining with a token");
    while started.elapsed() < PATIENCE {
        for peer in &token.peers {
            let addresses = match tokio::net::lookup_host(peer.as_str()).await {
                Ok(addresses) => addresses.collect(),
                Err(error) => {
                    last = format!("cannot resolve {peer}: {error}");
                    Vec::new()
                }
            };
            for address in addresses {
                match ask(&endpoint, address, identity, token).await {
                    Ok(Ok(certificate)) => return Ok(certificate),
                    Ok(Err(why)) => return Err(JoinError::Refused(why)),
                    Err(error) => last = error.to_string(),
                }
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Err(JoinError::Unreachable { peers: token.peers.join(", "), last })
}

async fn ask(
    endpoint: &endpoint::Endpoint,
    address: SocketAddr,
    identity: &Identity,
    token: &JoinToken,
) -> Result<Answer, HandshakeError> {
    let exchange = async {
        let address = canonical(address);
        let connection = endpoint.connect(address).await?;
        let answer = exchange(&connection, identity, token).await;
        connection.close(error_code(CloseCode::Shutdown), b"");
        answer
    };
    match tokio::time::timeout(handshake::DEADLINE, exchange).await {
        Ok(answer) => answer,
        Err(_) => Err(HandshakeError::TimedOut),
    }
}

async fn exchange(
    connection: &Connection,
    identity: &Identity,
    token: &JoinToken,
) -> Result<Answer, HandshakeError> {
    let name = identity.name();
    let (mut send, mut recv) = connection.open_bi().await?;
    let mut request = token.key.public().as_bytes().to_vec();
    request.extend_from_slice(token.key.redeem(name).as_bytes());
    frame::write(&mut send, FrameType::Redeem, &request).await?;
    let (kind, body) = frame::read(&mut recv, MAX_BEFORE_ADMISSION).await?;
    match (kind, body.split_first()) {
        (FrameType::Certificates, Some((1, bytes))) => {
            let is_ours = |certificate: &Certificate| {
                certificate.verify(name).is_ok()
                    && certificate.permit().authority() == token.authority
            };
            let certificate = Certificate::decode(bytes).filter(is_ours);
            certificate.map(Ok).ok_or(HandshakeError::Protocol("an invalid certificate"))
        }
        (FrameType::Certificates, Some((0, why))) => {
            let why = String::from_utf8_lossy(why);
            Ok(Err(why.chars().filter(|c| !c.is_control()).collect()))
        }
        _ => Err(HandshakeError::Protocol("no answer to the join token")),
    }
}
