//! The QUIC endpoint for all control connections, incoming and outgoing.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac::{HMAC_SHA256, Key};
use quinn::Runtime as _;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{
    AsyncUdpSocket, ClientConfig, Connection, ConnectionId, EndpointConfig, ServerConfig,
    TransportConfig,
};
use quinn_proto::HashedConnectionIdGenerator;
use weft_crypto::Identity;
use weft_netio::udp::bind_free_port;

use super::fragments::FragmentSocket;
use super::handshake::HandshakeError;
use super::socket::PathSocket;
use super::stream_socket::StreamSocket;

/// The time without an answer after which the path may be too narrow for the handshake.
const FRAGMENTS_AFTER: Duration = Duration::from_secs(2);

/// A QUIC endpoint.
#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) quic: quinn::Endpoint,
    pub(super) socket: Arc<FragmentSocket>,
}

impl Endpoint {
    fn new(
        config: EndpointConfig,
        (server, client): (Option<ServerConfig>, ClientConfig),
        socket: Arc<dyn AsyncUdpSocket>,
    ) -> std::io::Result<Self> {
        let (socket, runtime) =
            (Arc::new(FragmentSocket::new(socket)), Arc::new(quinn::TokioRuntime));
        let mut quic =
            quinn::Endpoint::new_with_abstract_socket(config, server, socket.clone(), runtime)?;
        quic.set_default_client_config(client);
        Ok(Self { quic, socket })
    }

    /// Opens a connection. The caller limits the time.
    pub(super) async fn connect(&self, address: SocketAddr) -> Result<Connection, HandshakeError> {
        let mut connecting = self.quic.connect(address, weft_crypto::SERVER_NAME)?;
        if let Ok(connected) = tokio::time::timeout(FRAGMENTS_AFTER, &mut connecting).await {
            return Ok(connected?);
        }
        self.socket.offer(address);
        Ok(connecting.await?)
    }
}

/// The QUIC endpoint could not be created.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    /// The TLS configuration is invalid.
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] weft_crypto::TlsError),
    /// The cipher suite of QUIC's Initial packets is missing.
    #[error("cannot set up QUIC: {0}")]
    Quic(#[from] quinn::crypto::rustls::NoInitialCipherSuite),
    /// The socket could not be registered with the runtime.
    #[error("cannot serve QUIC on the UDP socket: {0}")]
    Socket(#[from] std::io::Error),
}

/// A function that creates the connection ID for a dial.
pub(super) type DialIds = Arc<dyn Fn() -> ConnectionId + Send + Sync>;

/// Creates the endpoint on a bound socket. Must be called inside the runtime.
pub(super) fn bind(
    socket: PathSocket,
    identity: &Identity,
    ids: DialIds,
) -> Result<Endpoint, EndpointError> {
    let tls = QuicServerConfig::try_from(weft_crypto::server_config(identity)?)?;
    let mut server = ServerConfig::with_crypto(Arc::new(tls));
    server
        .transport_config(Arc::new(transport()))
        .max_incoming(MAX_INCOMING)
        .incoming_buffer_size(INCOMING_BYTES)
        .incoming_buffer_size_total(INCOMING_BYTES_TOTAL)
        // The data path detects changed addresses at both ends. QUIC supports only migration of the client (RFC 9000,
        // section 9).
        .migration(false);

    let client = client_config(identity, ids)?;

    // The keys for connection IDs and reset tokens do not change when the daemon restarts. A daemon that was killed
    // therefore answers packets of its former connections with a stateless reset (RFC 9000, section 10.3), so that its
    // peers notice at once.
    let reset_key = Key::new(HMAC_SHA256, identity.local_key(b"quic reset")[..].as_ref());
    let mut config = EndpointConfig::new(Arc::new(reset_key));
    let [a, b, c, d, e, f, g, h, ..] = *identity.local_key(b"quic connection id");
    let id_key = u64::from_le_bytes([a, b, c, d, e, f, g, h]);
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(id_key)));
    // The QUIC bit distinguishes QUIC from data packets on the shared port, so peers must not clear it (RFC 9287).
    config.grease_quic_bit(false);
    Ok(Endpoint::new(config, (Some(server), client), Arc::new(socket))?)
}

/// Creates an endpoint that only dials, on a port of its own. Must be called inside the runtime.
pub(super) fn client(identity: &Identity, ids: DialIds) -> Result<Endpoint, EndpointError> {
    let socket =
        quinn::TokioRuntime.wrap_udp_socket(bind_free_port().map_err(std::io::Error::other)?)?;
    Ok(Endpoint::new(EndpointConfig::default(), (None, client_config(identity, ids)?), socket)?)
}

/// Creates an endpoint that only dials, on a stream. Returns it with the address of the other end.
pub(super) fn client_on(
    stream: weft_stream::Connection,
    identity: &Identity,
    ids: DialIds,
) -> Result<(Endpoint, SocketAddr), EndpointError> {
    let (socket, config) = (Arc::new(StreamSocket::start(stream)), client_config(identity, ids)?);
    Ok((Endpoint::new(EndpointConfig::default(), (None, config), socket)?, StreamSocket::remote()))
}

fn client_config(identity: &Identity, ids: DialIds) -> Result<ClientConfig, EndpointError> {
    let tls = QuicClientConfig::try_from(weft_crypto::client_config(identity)?)?;
    let mut client = ClientConfig::new(Arc::new(tls));
    client.transport_config(Arc::new(transport())).initial_dst_cid_provider(ids);
    Ok(client)
}

/// The maximum number of incoming connections that wait to be accepted. This takes microseconds, so only a flood
/// reaches the limit.
const MAX_INCOMING: usize = 1024;

/// The maximum length of buffered packets of one incoming connection that waits to be accepted, in bytes.
const INCOMING_BYTES: u64 = 16 << 10;

/// The maximum length of buffered packets of all these connections, in bytes.
const INCOMING_BYTES_TOTAL: u64 = 4 << 20;

/// The length of received datagrams that a connection buffers, in bytes. When the buffer is full, the oldest are
/// dropped.
const DATAGRAMS_IN: usize = 256 << 10;

/// The length of outgoing datagrams that a connection buffers, in bytes. Further ones wait in a queue outside of QUIC.
/// The buffer is small, so that the stream is not delayed much.
const DATAGRAMS_OUT: usize = 64 << 10;

fn transport() -> TransportConfig {
    let mut transport = TransportConfig::default();
    transport
        // Probes show whether the peer lives, and `link` ends a connection whose frames are not acknowledged.
        .max_idle_timeout(None)
        // One stream carries all frames.
        .max_concurrent_bidi_streams(1u8.into())
        .max_concurrent_uni_streams(0u8.into())
        .datagram_receive_buffer_size(Some(DATAGRAMS_IN))
        .datagram_send_buffer_size(DATAGRAMS_OUT);
    transport
}

#[cfg(test)]
mod tests {
    use weft_engine::Knock;

    use super::*;

    #[tokio::test]
    async fn small_knock_needs_this_release_and_a_large_one_only_quic() {
        let identity = Identity::from_seed([1; 32]);
        let [ours, new] =
            [(); 2].map(|()| client(&identity, Arc::new(|| ConnectionId::new(&[1; 8]))).unwrap());
        let tls =
            QuicServerConfig::try_from(weft_crypto::server_config(&identity).unwrap()).unwrap();
        let config = EndpointConfig::new(Arc::new(Key::new(HMAC_SHA256, &[2; 32])));
        let (server, socket) =
            (ServerConfig::with_crypto(Arc::new(tls)), bind_free_port().unwrap());
        let old = quinn::Endpoint::new(config, Some(server), socket, Arc::new(quinn::TokioRuntime))
            .unwrap();
        for (end, count, is_large, answers) in
            [(&old, 1, false, false), (&old, 9, true, true), (&new.quic, 9, false, true)]
        {
            let to = SocketAddr::from(([127, 0, 0, 1], end.local_addr().unwrap().port()));
            assert_eq!(ours.socket.knock(to, Knock { count, is_large }).await, answers);
        }
    }
}
