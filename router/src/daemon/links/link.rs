//! A link: an admitted control connection with its session keys, and the tasks that read and write its frames.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quinn::{Connection, ConnectionError, RecvStream, SendStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tracing::trace;
use weft_crypto::{Epochs, ReceiverIndices, Role};
use weft_dataplane::{PeerTraffic, Tunnel};
use weft_engine::{CloseCode, LinkId};
use weft_forwarding::Pair;

use super::frame::{self, FrameError, FrameType, MAX_FRAME, Throttle};
use super::handshake::{Admitted, application_code, error_code};
use super::query::{self, MAX_STREAMS, QuerySender};
use super::{Counters, Ending, LinkEvent, SharedState, tunnel};
use crate::daemon::random::random;

/// The maximum number of frames that wait to be written. A gossip round has only a few messages. Further ones are
/// dropped, and anti-entropy repairs the loss.
const QUEUE: usize = 256;

/// The time without an acknowledgement after which the path is checked, and that after which the connection ends. The latter
/// matters only if QUIC fails while probes get through.
const STALLED_AFTER: Duration = Duration::from_millis(500);
const SILENT_AFTER: Duration = Duration::from_secs(45);

/// The interval between keep-alives for a peer that ends idle connections. Only the node that dialled sends them.
const KEEP_ALIVE: Duration = Duration::from_secs(20);

/// An active link. If it is dropped, the connection ends.
pub(in crate::daemon) struct Link {
    connection: Connection,
    queue: mpsc::Sender<(FrameType, Bytes)>,
    gossip_enabled: Arc<AtomicBool>,
    /// The session keys.
    pub(in crate::daemon) epochs: Epochs,
    /// Carries data packets inside the connection.
    pub(in crate::daemon) tunnel: Tunnel,
    /// Set when a long datagram is sent to the peer.
    pub(in crate::daemon) size_used: Arc<AtomicBool>,
    /// The traffic of Pods with the peer.
    pub(in crate::daemon) traffic: Arc<PeerTraffic>,
    /// The ends of the direct path. They outlast the engine's link, which ends before the connection is closed.
    pub(super) direct: Option<Pair>,
}

impl Link {
    /// Starts the tasks of the link. They report its end with one [`LinkEvent::Closed`], unless this node closes it.
    pub(super) fn start(
        id: LinkId,
        admitted: Admitted,
        shared: &Arc<SharedState>,
        now: Duration,
    ) -> Self {
        let Admitted { hello, receiver, role, suite, keys, connection, send, recv, .. } = admitted;
        let indices = ReceiverIndices { ours: receiver, theirs: hello.receiver };
        let jitter = u16::from_le_bytes(random());
        let epochs = Epochs::new(&keys, role, suite, indices, shared.local.rekey, jitter, now);
        let (queue, messages) = mpsc::channel(QUEUE);
        let keeps_alive = role == Role::Client && !hello.settings.knows_uplinks;
        tokio::spawn(write(id, (send, connection.clone()), messages, shared.clone(), keeps_alive));
        let tunnel = tunnel::start(&connection, shared.receiver.clone());
        let gossip_enabled = Arc::new(AtomicBool::new(true));
        connection.set_max_concurrent_bi_streams(MAX_STREAMS.into());
        let answerer = shared.answerer.clone();
        tokio::spawn(query::serve(
            admitted.peer,
            connection.clone(),
            gossip_enabled.clone(),
            answerer,
        ));
        tokio::spawn(read(id, recv, connection.clone(), shared.clone(), gossip_enabled.clone()));
        let (size_used, traffic) = Default::default();
        Self { connection, queue, gossip_enabled, epochs, tunnel, size_used, traffic, direct: None }
    }

    pub(super) fn send(&self, kind: FrameType, bytes: Bytes, counters: &Counters) {
        if self.queue.try_send((kind, bytes)).is_err() {
            Counters::add(&counters.queue_drops, 1);
        }
    }

    /// Returns the number of acknowledgements that the connection has received.
    pub(in crate::daemon) fn acks(&self) -> u64 {
        self.connection.stats().frame_rx.acks
    }

    /// Sets whether gossip messages are processed or ignored, and queries answered.
    pub(super) fn set_gossip_enabled(&self, enabled: bool) {
        self.gossip_enabled.store(enabled, Ordering::Relaxed);
    }

    pub(super) fn close(self, code: CloseCode) {
        self.connection.close(error_code(code), b"");
    }

    /// Returns the remote address as QUIC sees it.
    pub(super) fn remote(&self) -> SocketAddr {
        self.connection.remote_address()
    }

    /// Returns a sender of queries to the peer.
    pub(in crate::daemon) fn queries(&self) -> QuerySender {
        QuerySender(self.connection.clone())
    }

    pub(super) fn rtt(&self) -> Duration {
        self.connection.rtt()
    }
}

/// Writes the frames, and watches whether the peer acknowledges them.
async fn write(
    id: LinkId,
    (mut stream, connection): (SendStream, Connection),
    mut messages: mpsc::Receiver<(FrameType, Bytes)>,
    shared: Arc<SharedState>,
    keeps_alive: bool,
) {
    let acks = || connection.stats().frame_rx.acks;
    // The acknowledgements before the first frame that lacks one, the time to look again, and whether that is the last time.
    let mut unanswered: Option<(u64, Instant, bool)> = None;
    let mut written = Instant::now();
    loop {
        let due = unanswered.map_or(written + KEEP_ALIVE, |(_, at, _)| at);
        let (kind, message) = tokio::select! {
            message = messages.recv() => match message {
                Some(message) => message,
                None => break,
            },
            () = sleep_until(due), if keeps_alive || unanswered.is_some() => match unanswered.take() {
                None => (FrameType::PING, Bytes::new()),
                Some((before, ..)) if before != acks() => continue,
                Some((_, _, true)) => break,
                Some((before, at, false)) => {
                    unanswered = Some((before, at + SILENT_AFTER, true));
                    // Probes follow in any case if the event is lost.
                    let _ = shared.events.try_send(LinkEvent::Stalled { id });
                    continue;
                }
            },
        };
        let before = acks();
        written = Instant::now();
        unanswered = unanswered
            .filter(|(known, ..)| *known == before)
            .or_else(|| Some((before, written + STALLED_AFTER + 2 * connection.rtt(), false)));
        // The task that reads reports the end of the connection.
        if frame::write(&mut stream, kind, &message).await.is_err() {
            return;
        }
        if kind == FrameType::GOSSIP {
            Counters::add(&shared.counters.messages_out, 1);
            Counters::add(&shared.counters.bytes_out, message.len());
        }
    }
    // This has no effect on a connection that was closed for another reason.
    connection.close(error_code(CloseCode::Silent), b"");
}

async fn read(
    id: LinkId,
    mut stream: RecvStream,
    connection: Connection,
    shared: Arc<SharedState>,
    gossip_enabled: Arc<AtomicBool>,
) {
    let mut limit = Throttle::default();
    let (reason, ending) = loop {
        let frame = frame::read(&mut stream, MAX_FRAME).await;
        if let Ok((_, bytes)) = &frame {
            limit.wait_for(bytes.len()).await;
        }
        let event = match frame {
            Ok((FrameType::GOSSIP, _)) if !gossip_enabled.load(Ordering::Relaxed) => {
                Counters::add(&shared.counters.messages_ignored, 1);
                continue;
            }
            Ok((FrameType::GOSSIP, bytes)) => {
                Counters::add(&shared.counters.messages_in, 1);
                Counters::add(&shared.counters.bytes_in, bytes.len());
                LinkEvent::Message { id, bytes }
            }
            Ok((FrameType::REKEY, bytes)) => LinkEvent::Rekey { id, bytes },
            Ok((FrameType::PUNCH, _)) => LinkEvent::Punch { id },
            Ok((FrameType::NEIGHBOUR, body)) => {
                LinkEvent::Neighbour { id, wanted: body.first().is_some_and(|byte| *byte != 0) }
            }
            Ok((FrameType::PING, _)) => continue,
            Ok((FrameType::CERTIFICATES | FrameType::HELLO | FrameType::REDEEM, _)) => {
                connection.close(error_code(CloseCode::Protocol), b"");
                break ("the peer repeated the handshake".to_owned(), Ending::Broken);
            }
            Ok((FrameType(kind), _)) => {
                trace!(kind, "frame of an unknown type");
                Counters::add(&shared.counters.unknown_frames, 1);
                continue;
            }
            Err(e) => {
                connection.close(error_code(CloseCode::Protocol), b"");
                let ending = match &e {
                    FrameError::Length { .. } => Ending::Broken,
                    _ if close_code(&e) == Some(CloseCode::Limit) => Ending::Full,
                    _ => Ending::Usual,
                };
                break (describe(&e), ending);
            }
        };
        if shared.events.send(event).await.is_err() {
            return;
        }
    };
    shared.report(LinkEvent::Closed { id, reason, ending }).await;
}

fn connection_error(error: &FrameError) -> Option<&ConnectionError> {
    let FrameError::Read(quinn::ReadError::ConnectionLost(error)) = error else { return None };
    Some(error)
}

/// Returns the reason that the peer gave.
fn close_code(error: &FrameError) -> Option<CloseCode> {
    connection_error(error).and_then(application_code)
}

fn describe(error: &FrameError) -> String {
    match close_code(error) {
        Some(CloseCode::Shutdown) => "the peer stopped".into(),
        Some(CloseCode::Duplicate) => "the peer has a better connection to this node".into(),
        Some(CloseCode::Forgotten) => "the peer's operator closed the connection".into(),
        Some(CloseCode::Revoked) => "the membership of this node was revoked".into(),
        Some(CloseCode::Expired) => "the peer could not renew the session keys".into(),
        Some(CloseCode::Limit) => "the peer has reached its --conn-limit".into(),
        Some(CloseCode::Silent) => "the packets of this node did not reach the peer".into(),
        Some(CloseCode::Idle) => "no Pod has used it for a while".into(),
        Some(CloseCode::Level) => "the peer uses a feature level that this node lacks".into(),
        _ if connection_error(error) == Some(&ConnectionError::LocallyClosed) => {
            "connection lost: the peer acknowledges nothing".into()
        }
        _ => error.to_string(),
    }
}
