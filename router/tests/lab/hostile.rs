//! A member that knows the secret but violates the protocol. Its peers quarantine and report it, and the mesh keeps
//! working.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{ClientConfig, Connection, Endpoint, EndpointConfig, RecvStream, SendStream};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use weft_crypto::{Certificate, Identity, MeshSecret, Rights, SERVER_NAME};
use weft_gossip::Level;

use crate::harness::{Lab, PATIENCE, eventually};
use crate::paths::{assert_answered, name, pings};
use crate::probe::open;

/// Message types of the control connection.
const CERTIFICATES: u8 = 1;
const HELLO: u8 = 2;
const GOSSIP: u8 = 3;

/// The time limit for each reply of the daemon.
const DEADLINE: Duration = Duration::from_secs(20);

/// Runs a client in a host's network namespace.
pub(crate) fn on_host<T: Send>(lab: &Lab, host: usize, run: impl AsyncFnOnce() -> T + Send) -> T {
    open(&lab.namespace(host))
        .run(|| {
            // Threads inherit the namespace. The worker thread keeps QUIC running while the test waits for something
            // else.
            let mut runtime = tokio::runtime::Builder::new_multi_thread();
            let runtime = runtime.worker_threads(1).enable_all().build();
            runtime.expect("a runtime").block_on(run())
        })
        .expect("a thread in the host's namespace")
}

/// Returns a QUIC endpoint for a [`Caller`].
pub(crate) fn endpoint(identity: &Identity) -> Endpoint {
    endpoint_at(identity, Ipv4Addr::UNSPECIFIED)
}

/// Returns an endpoint with this source address.
pub(crate) fn endpoint_at(identity: &Identity, source: Ipv4Addr) -> Endpoint {
    let tls = weft_crypto::client_config(identity).expect("a TLS configuration");
    let tls = QuicClientConfig::try_from(tls).expect("a QUIC configuration");
    let mut config = EndpointConfig::default();
    config.grease_quic_bit(false);
    let socket = std::net::UdpSocket::bind((source, 0)).expect("a socket");
    let runtime = Arc::new(quinn::TokioRuntime);
    let mut endpoint = Endpoint::new(config, None, socket, runtime).expect("an endpoint");
    endpoint.set_default_client_config(ClientConfig::new(Arc::new(tls)));
    endpoint
}

/// A client with a control connection to a daemon.
pub(crate) struct Caller {
    pub(crate) connection: Connection,
    send: SendStream,
    /// `None` after [`Caller::take_gossip`].
    recv: Option<RecvStream>,
}

impl Caller {
    /// Connects, shows a certificate that it signed with the secret, and sends a HELLO. Returns `None` if the daemon refuses.
    pub(crate) async fn admitted(
        endpoint: &Endpoint,
        to: SocketAddr,
        identity: &Identity,
        secret: &MeshSecret,
    ) -> Option<Self> {
        let certificate = secret.authority().certify(identity.name(), Rights::ALL);
        Self::with_certificates(endpoint, to, &[certificate]).await
    }

    /// Like [`Self::admitted`], with these certificates.
    pub(crate) async fn with_certificates(
        endpoint: &Endpoint,
        to: SocketAddr,
        certificates: &[Certificate],
    ) -> Option<Self> {
        let connecting = endpoint.connect(to, SERVER_NAME).expect("it can be dialled");
        let connection = tokio::time::timeout(DEADLINE, connecting).await.ok()?.ok()?;
        let (send, recv) = connection.open_bi().await.ok()?;
        let mut caller = Self { connection, send, recv: Some(recv) };
        let certificates = weft_gossip::encode_certificates(certificates);
        caller.send_message(CERTIFICATES, &certificates).await?;
        caller.receive_message().await.filter(|(kind, _)| *kind == CERTIFICATES)?;
        // The boot ID, the dial number and the index; the ciphers; the supported and the used feature level.
        let offer = weft_crypto::SuitePolicy::Auto.offer().encode();
        let levels = [Level::LATEST, Level::FIRST].map(|level| level.0.to_le_bytes()).concat();
        caller.send_message(HELLO, &[&[1; 20], &offer[..], &levels].concat()).await?;
        caller.receive_message().await.filter(|(kind, _)| *kind == HELLO)?;
        Some(caller)
    }

    /// Sends a gossip message. Returns `None` if the connection is closed.
    pub(crate) async fn send_gossip(&mut self, message: &[u8]) -> Option<()> {
        self.send_message(GOSSIP, message).await
    }

    /// Sends a message. Returns `None` if the connection is closed.
    async fn send_message(&mut self, kind: u8, body: &[u8]) -> Option<()> {
        let mut message = Vec::new();
        message.extend(u32::try_from(body.len() + 1).expect("it is short").to_le_bytes());
        message.push(kind);
        message.extend(body);
        self.send.write_all(&message).await.ok()
    }

    async fn receive_message(&mut self) -> Option<(u8, Vec<u8>)> {
        let recv = self.recv.as_mut()?;
        tokio::time::timeout(DEADLINE, receive_message(recv)).await.ok().flatten()
    }

    /// Returns a queue to which all further gossip messages are added as they arrive.
    pub(crate) fn take_gossip(&mut self) -> UnboundedReceiver<Vec<u8>> {
        let (sender, receiver) = unbounded_channel();
        let mut recv = self.recv.take().expect("this is the first call");
        tokio::spawn(async move {
            while let Some((kind, body)) = receive_message(&mut recv).await {
                if kind == GOSSIP && sender.send(body).is_err() {
                    return;
                }
            }
        });
        receiver
    }
}

async fn receive_message(stream: &mut RecvStream) -> Option<(u8, Vec<u8>)> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).await.ok()?;
    let length = usize::try_from(u32::from_le_bytes(length)).ok()?;
    let mut message = vec![0; length];
    stream.read_exact(&mut message).await.ok()?;
    Some((*message.first()?, message.split_off(1)))
}

/// Returns the lab's secret.
pub(crate) fn secret(lab: &Lab) -> MeshSecret {
    let text = std::fs::read_to_string(lab.dir().join("secret")).expect("the lab has a secret");
    MeshSecret::parse(text.trim()).expect("it is valid")
}

/// Creates two nodes with a Pod each, and a third host without a daemon. Also returns the address of the second Pod.
pub(crate) fn two_nodes_and_an_outsider(tag: &str) -> (Lab, String) {
    let lab = Lab::up(tag, 3);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1"]);
    lab.pod(1, "a");
    let two = lab.pod(2, "a");
    lab.await_ping(1, "a", &two);
    (lab, two)
}

#[test]
fn member_that_violates_the_protocol_is_quarantined() {
    let (lab, two) = two_nodes_and_an_outsider("nonsense");
    let (secret, identity) = (secret(&lab), Identity::from_seed([77; 32]));
    let to = SocketAddr::from(([203, 0, 113, 1], 6783));
    let member = identity.name().to_string();
    let pings = pings(&lab, 1, "a", &two);
    on_host(&lab, 3, async || {
        let endpoint = endpoint(&identity);
        let mut caller =
            Caller::admitted(&endpoint, to, &identity, &secret).await.expect("a member is let in");
        // Send the first received message back, each time with another bit flipped. Some of these messages contain
        // records with wrong signatures.
        let received = loop {
            let message = caller.receive_message().await.expect("a member receives gossip");
            if message.0 == GOSSIP {
                break message.1;
            }
        };
        for at in (0..received.len()).step_by(received.len().div_ceil(100).max(1)) {
            let mut corrupt = received.clone();
            corrupt[at] ^= 0x10;
            caller.send_message(GOSSIP, &corrupt).await.expect("the connection stays open");
        }
        for n in 0..5_000_u32 {
            let nonsense: Vec<u8> = n.to_le_bytes().repeat(1 + usize::from(n.to_le_bytes()[0]));
            caller.send_message(GOSSIP, &nonsense).await.expect("the connection stays open");
        }
        let row = eventually("the quarantine in the status", PATIENCE, || {
            let table = lab.json(1, &["status", "connections", "--json"])?;
            let mut rows = table.as_array().into_iter().flatten();
            let row = rows.find(|row| row["peer"] == member.as_str());
            let row = row.ok_or("it is not in the table")?.clone();
            if row["quarantine_s"].is_u64() { Ok(row) } else { Err(row.to_string()) }
        });
        let faults = row["faults"].as_object().expect("an object");
        let sum: u64 = faults.values().filter_map(serde_json::Value::as_u64).sum();
        assert!(sum > 8, "{row}");
        let text = lab.weft(1, &["status", "connections"]).stdout;
        assert!(text.contains("ignoring its gossip for another"), "{text}");
        let warnings = lab.status(1).expect("the daemon answers")["warnings"].to_string();
        assert!(warnings.contains("violated the protocol"), "{warnings}");
        lab.await_metric(1, "weft_gossip_ignored_total", 1000.0);
        assert!(caller.connection.close_reason().is_none(), "the connection stays open");
    });
    assert_eq!(lab.metric(1, "weft_peers_quarantined"), Some(1.0));
    assert_eq!(lab.metric(2, "weft_peers_quarantined"), Some(0.0));

    // A member that breaks the framing loses its connection. After several attempts, it is no longer admitted.
    let to = SocketAddr::from(([203, 0, 113, 2], 6783));
    on_host(&lab, 3, async || {
        let endpoint = endpoint(&identity);
        let mut refused = false;
        for _ in 0..40 {
            let Some(mut caller) = Caller::admitted(&endpoint, to, &identity, &secret).await else {
                refused = true;
                break;
            };
            // The connection may be closed already.
            let _ = caller.send.write_all(&u32::MAX.to_le_bytes()).await;
            caller.connection.closed().await;
        }
        let quarantined = lab.metric(2, "weft_peers_quarantined") == Some(1.0);
        assert!(refused || quarantined, "the member is admitted every time");
    });
    assert!(lab.metric(2, "weft_peer_faults_total{kind=\"frame\"}") > Some(8.0));

    // The attacks may be over before the background ping has the replies that it needs.
    let after = lab.podexec(1, "a", &["ping", "-n", "-c", "12", "-i", "0.1", "-w", "30", &two]);
    assert_eq!(after.code, 0, "{}", after.stdout);
    assert_answered(pings);
    lab.assert_stayed_connected([1, 2]);
    for host in [1, 2] {
        lab.assert_short_log(host);
    }
    // The two nodes still work together.
    lab.pod(2, "b");
    assert_eq!(name(&lab, 1).len(), 64);
}

#[test]
fn peer_with_an_incompatible_version_is_named() {
    let lab = Lab::up("version", 2);
    lab.launch(1, &["--ipalloc-init", "founder", "203.0.113.2"]);
    on_host(&lab, 2, async || {
        let mut tls = weft_crypto::server_config(&Identity::from_seed([5; 32])).expect("valid");
        tls.alpn_protocols = vec![b"weft/1".to_vec()];
        let tls = QuicServerConfig::try_from(tls).expect("a QUIC configuration");
        let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 6783));
        let config = quinn::ServerConfig::with_crypto(Arc::new(tls));
        let server = Endpoint::server(config, address).expect("the port is free");
        let serve = tokio::spawn(async move {
            while let Some(incoming) = server.accept().await {
                // Its end of the handshake fails as well.
                let _ = incoming.await;
            }
        });
        eventually("the cause in the status", PATIENCE, || {
            let text = lab.weft(1, &["status", "connections"]).stdout;
            let named = text.contains("runs an incompatible version of Weft");
            if named { Ok(()) } else { Err(text) }
        });
        serve.abort();
    });
}
