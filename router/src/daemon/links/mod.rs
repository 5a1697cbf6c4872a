//! Control connections: dialling, accepting, admission, and the transport of frames. A control connection becomes a
//! link when it is admitted. The engine decides which links to keep.
//!
//! Each link has one task that reads and one that writes, both with bounded queues. If a peer does not read, messages
//! to it are dropped, and anti-entropy repairs the loss. If a peer sends too much, QUIC's flow control slows it down.

mod accept;
mod dial;
mod dial_tag;
mod endpoint;
mod fragments;
mod frame;
mod fresh_port;
mod handshake;
mod hello;
mod join;
mod knock;
mod link;
mod query;
mod reach;
mod rekey;
mod slots;
mod socket;
mod socket_paths;
mod stream_ends;
mod stream_socket;
mod streams;
mod tunnel;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ipnet::IpNet;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tracing::debug;
use weft_config::{Config, ProxySetting};
use weft_crypto::{Identity, PeerName};
use weft_dataplane::{Dataplane, PathSize, TunnelReceiver};
use weft_engine::{CloseCode, LinkId, LinkInfo, PeerPaths, stream_at, virtual_address};
use weft_forwarding::{Local, Path, Stream, StreamId};
use weft_gossip::{DialError, Endpoint, Levels, Trust};
use weft_netio::udp::canonical;

pub use endpoint::EndpointError;
use frame::FrameType;
use fresh_port::FreshPort;
use handshake::{Admitted, error_code};
pub(super) use handshake::{Answer, LocalNode, Redemption};

pub(super) use join::{NO_MEMBER, UNKNOWN_TOKEN, redeem};
pub(super) use link::Link;
pub(super) use query::{Answer as QueryAnswer, Answerer, MAX_ANSWER, Query, QuerySender};
pub(super) use reach::{Channel, Reached, reach};
use socket::{PathSocket, Senders};
use socket_paths::{FRESH_PORT, Routes, SharedPaths};
pub(super) use stream_ends::{dial_for, on_streams};
use streams::{Receivers, Streams};

/// An admitted connection. The engine decides whether it is kept.
pub(super) struct NewLink {
    pub(super) info: LinkInfo,
    admitted: Box<Admitted>,
}

/// An event on a control connection.
pub(super) enum LinkEvent {
    /// A handshake succeeded.
    Admitted(NewLink),
    /// A dial failed.
    DialFailed { endpoint: Endpoint, error: DialError },
    /// The dial of a listener has ended: with the node that has answered on the new stream, or with an error.
    StreamDialled { url: String, result: Result<(PeerName, Stream), String> },
    /// A stream that a path uses has ended.
    StreamClosed { id: StreamId, why: String },
    /// A node with another secret dialled this one.
    WrongSecret { peer: PeerName, address: SocketAddr },
    /// A new node wants to redeem a join token.
    Redeem { redemption: Redemption },
    /// A member dialled this node, but the two have no cipher suite or feature level in common.
    Mismatch { peer: PeerName, address: SocketAddr, why: String },
    /// A gossip message arrived.
    Message { id: LinkId, bytes: Bytes },
    /// A rekey message arrived.
    Rekey { id: LinkId, bytes: Bytes },
    /// Another daemon with this node's identity is alive.
    Copy { boot_id: u64 },
    /// The peer starts hole punching and asks this node to do the same.
    Punch { id: LinkId },
    /// The peer wants to exchange gossip on this link, or no longer does.
    Neighbour { id: LinkId, wanted: bool },
    /// A frame was not acknowledged in time.
    Stalled { id: LinkId },
    /// A link ended.
    Closed { id: LinkId, reason: String, ending: Ending },
}

/// The consequences of a link's end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    /// There are none.
    Usual,
    /// The peer violated the framing.
    Broken,
    /// The peer has too many links.
    Full,
}

/// Counters of control connections since the start, for `/metrics`.
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) messages_in: AtomicU64,
    pub(super) messages_out: AtomicU64,
    pub(super) bytes_in: AtomicU64,
    pub(super) bytes_out: AtomicU64,
    pub(super) queue_drops: AtomicU64,
    pub(super) unknown_frames: AtomicU64,
    pub(super) messages_ignored: AtomicU64,
    pub(super) admission_failures: AtomicU64,
    pub(super) refused_all: AtomicU64,
    pub(super) refused_host: AtomicU64,
    pub(super) refused_strangers: AtomicU64,
    pub(super) handshakes_validated: AtomicU64,
    pub(super) handshakes_failed: AtomicU64,
    pub(super) rekeys: AtomicU64,
    pub(super) rekeys_refused: AtomicU64,
    pub(super) sessions_expired: AtomicU64,
}

impl Counters {
    fn add(counter: &AtomicU64, value: usize) {
        counter.fetch_add(u64::try_from(value).unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}

/// All control connections of this node.
pub(super) struct ControlLinks {
    endpoint: endpoint::Endpoint,
    fresh_port: FreshPort,
    shared: Arc<SharedState>,
    links: BTreeMap<LinkId, Link>,
    paths: SharedPaths,
    /// The number of dials since the start.
    dials: u64,
    accept: JoinHandle<()>,
    /// The task that accepts streams.
    listener: Option<JoinHandle<()>>,
}

/// The state that the tasks of the connections share.
struct SharedState {
    local: LocalNode,
    events: mpsc::Sender<LinkEvent>,
    counters: Counters,
    receiver: TunnelReceiver,
    streams: Arc<Streams>,
    receivers: Receivers,
    proxy: ProxySetting,
    /// The address ranges of the mesh. A stream must not lead through the mesh.
    ranges: Vec<IpNet>,
    answerer: Answerer,
    next_id: AtomicU64,
    /// The remote address of the connection to each peer, as QUIC sees it.
    remotes: Mutex<BTreeMap<PeerName, SocketAddr>>,
}

impl SharedState {
    fn remotes(&self) -> MutexGuard<'_, BTreeMap<PeerName, SocketAddr>> {
        // The map is only ever replaced as a whole, so a panic cannot leave it half changed.
        self.remotes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends an event to the event loop.
    async fn report(&self, event: LinkEvent) {
        // The receiver is gone only when the daemon stops.
        let _ = self.events.send(event).await;
    }

    fn new_link(&self, admitted: Admitted, dialled: Option<Endpoint>) -> NewLink {
        let info = LinkInfo {
            id: self.next_id.fetch_add(1, Ordering::Relaxed),
            peer: admitted.peer,
            address: admitted.address,
            local: match admitted.connection.local_ip() {
                None => Local::Routed,
                Some(FRESH_PORT) => Local::FreshPort,
                Some(address) => Local::Fixed { address: address.to_canonical(), interface: 0 },
            },
            stream: stream_at(&admitted.address).and_then(|id| self.streams.get(id)),
            dialled,
            boot_id: admitted.hello.boot_id,
            dial_number: admitted.dial_number,
            suite: admitted.suite,
            levels: admitted.hello.levels,
            settings: admitted.hello.settings.clone(),
            credentials: admitted.credentials.clone(),
            carries_packets: admitted.connection.max_datagram_size().is_some(),
        };
        NewLink { info, admitted: Box::new(admitted) }
    }
}

impl ControlLinks {
    /// Starts to accept connections on the socket. Must be called inside the runtime.
    pub(super) fn start(
        (socket, listener): (std::net::UdpSocket, Option<weft_stream::Listener>),
        config: &Config,
        identity: &Identity,
        local: LocalNode,
        dataplane: &Dataplane,
        answerer: Answerer,
        events: mpsc::Sender<LinkEvent>,
    ) -> Result<Self, EndpointError> {
        let (paths, receiver) = (SharedPaths::default(), dataplane.tunnel_receiver());
        let senders = Senders {
            streams: Arc::default(),
            relay: dataplane.relay_sender(),
            pair: dataplane.pair_sender(),
            upkeep: dataplane.upkeep().clone(),
        };
        let streams = senders.streams.clone();
        dataplane.set_stream_sender(Box::new(move |id, packet, is_control| {
            streams.send(id, packet, is_control)
        }));
        let fresh_port = FreshPort::new(senders.pair.clone(), receiver.clone(), paths.clone());
        let shared = Arc::new(SharedState {
            local,
            streams: senders.streams.clone(),
            receivers: Receivers {
                control: paths.clone(),
                data: receiver.clone(),
                upkeep: senders.upkeep.clone(),
                events: events.clone(),
            },
            proxy: config.proxy.clone(),
            ranges: config.ipalloc_range.clone(),
            events,
            counters: Counters::default(),
            receiver,
            answerer,
            next_id: AtomicU64::new(1),
            remotes: Mutex::default(),
        });
        let dialler = shared.clone();
        let ids =
            Arc::new(move || dial_tag::connection_id(&dialler.local.trust.load().authorities));
        let endpoint =
            endpoint::bind(PathSocket::new(socket, paths.clone(), senders)?, identity, ids)?;
        let accept = tokio::spawn(accept::run(endpoint.quic.clone(), shared.clone()));
        let listener = listener.map(|it| stream_ends::serve(it, &shared)).transpose()?;
        let links = BTreeMap::new();
        Ok(Self { endpoint, fresh_port, shared, links, paths, dials: 0, accept, listener })
    }

    pub(super) fn counters(&self) -> &Counters {
        &self.shared.counters
    }

    /// Keeps an admitted connection as a link.
    pub(super) fn open(&mut self, new: NewLink, now: Duration) {
        let id = new.info.id;
        self.links.insert(id, Link::start(id, *new.admitted, &self.shared, now));
    }

    /// Closes an admitted connection.
    pub(super) fn decline(&self, new: NewLink, code: CloseCode) {
        debug!(peer = new.info.peer.short(), "declining a connection");
        new.admitted.connection.close(error_code(code), b"");
    }

    /// Returns the function that answers queries to this node.
    pub(super) fn answerer(&self) -> Answerer {
        self.shared.answerer.clone()
    }

    /// Returns a link, unless it has ended.
    pub(super) fn get(&self, id: LinkId) -> Option<&Link> {
        self.links.get(&id)
    }

    /// Queues a frame. Drops and counts it if the queue is full.
    fn send_frame(&self, id: LinkId, kind: FrameType, body: Vec<u8>) {
        if let Some(link) = self.links.get(&id) {
            link.send(kind, body.into(), &self.shared.counters);
        }
    }

    /// Sends a gossip message.
    pub(super) fn send(&self, id: LinkId, bytes: Vec<u8>) {
        self.send_frame(id, FrameType::GOSSIP, bytes);
    }

    /// Sends a frame that the peer must acknowledge.
    pub(super) fn send_ping(&self, id: LinkId) {
        self.send_frame(id, FrameType::PING, Vec::new());
    }

    /// Sets whether gossip messages of a link are processed or ignored.
    pub(super) fn set_gossip_enabled(&self, id: LinkId, enabled: bool) {
        if let Some(link) = self.links.get(&id) {
            link.set_gossip_enabled(enabled);
        }
    }

    /// Tells the peer whether this node wants to exchange gossip.
    pub(super) fn send_neighbour(&self, id: LinkId, wanted: bool) {
        self.send_frame(id, FrameType::NEIGHBOUR, vec![wanted.into()]);
    }

    /// Asks the peer to start hole punching now.
    pub(super) fn send_punch(&self, id: LinkId) {
        self.send_frame(id, FrameType::PUNCH, Vec::new());
    }

    /// Closes a link without an event.
    pub(super) fn close(&mut self, id: LinkId, code: CloseCode) {
        if let Some(link) = self.links.remove(&id) {
            self.paths.set_closing(canonical(link.remote()), link.direct, Instant::now());
            link.close(code);
        }
    }

    /// Removes a link that has ended.
    pub(super) fn remove(&mut self, id: LinkId) {
        self.links.remove(&id);
    }

    /// Sets the path of control connections to each peer. `linked` contains the peers with a link, their paths with the
    /// length in bytes above which a datagram is sent in fragments, and the state of all their paths. The peers in `relayed`
    /// have no link yet, and are reached through relays. `streams` are those of the peers, whether or not they are their paths.
    /// All other streams are closed. Returns those of `streams` that have ended.
    pub(super) fn set_paths<'a>(
        &mut self,
        linked: impl Iterator<
            Item = (PeerName, LinkId, Option<(&'a Path, usize)>, Option<&'a PeerPaths>),
        >,
        relayed: impl Iterator<Item = &'a PeerName>,
        streams: impl Iterator<Item = (PeerName, StreamId)>,
    ) -> BTreeSet<StreamId> {
        let relayed = relayed.map(|peer| (virtual_address(peer), *peer)).collect();
        let (mut routes, mut remotes) = (Routes { relayed, ..Routes::default() }, BTreeMap::new());
        for (peer, id, path, paths) in linked {
            let Some(link) = self.links.get_mut(&id) else { continue };
            link.direct = match path {
                Some((Path::Direct(pair), _)) => Some(*pair),
                _ => None,
            };
            remotes.insert(peer, link.remote());
            let remote = canonical(link.remote());
            if let Some((Path::Relay(_), _)) = path {
                routes.relayed.insert(remote, peer);
                continue;
            }
            if let Some((Path::Stream(stream), _)) = path {
                routes.streamed.insert(remote, stream.id);
                continue;
            }
            routes.direct.extend(paths.and_then(PeerPaths::pair).map(|pair| (remote, pair)));
            routes.second.extend(paths.and_then(PeerPaths::second_address).map(|it| (remote, it)));
            if let Some((Path::Direct(_), limit)) = path {
                let size = PathSize { limit, known: true, used: Arc::clone(&link.size_used) };
                routes.sizes.insert(remote, (peer, size));
            }
        }
        routes.senders =
            streams.filter_map(|(peer, id)| Some((id, canonical(*remotes.get(&peer)?)))).collect();
        let used = routes.senders.keys().copied().collect();
        *self.shared.remotes() = remotes;
        self.paths.set(routes);
        self.shared.streams.set_used(used)
    }

    /// Passes a datagram from `peer` that was relayed to this node on to QUIC.
    pub(super) fn deliver(&self, peer: &PeerName, datagram: Vec<u8>) {
        let from = self.shared.remotes().get(peer).copied();
        let from = from.unwrap_or_else(|| virtual_address(peer));
        self.paths.deliver(from, datagram);
    }

    /// Sets the authorities that new handshakes accept, and this node's certificates.
    pub(super) fn set_trust(&self, trust: Trust) {
        self.shared.local.trust.store(Arc::new(trust));
    }

    /// Sets the feature levels for new handshakes.
    pub(super) fn set_levels(&self, levels: Levels) {
        if **self.shared.local.levels.load() != levels {
            self.shared.local.levels.store(Arc::new(levels));
        }
    }

    /// Returns the round-trip time of a link.
    pub(super) fn rtt(&self, id: LinkId) -> Option<Duration> {
        self.links.get(&id).map(Link::rtt)
    }

    /// Closes all connections. Waits until the peers have been notified, for at most a second.
    pub(super) async fn shutdown(self) {
        self.accept.abort();
        self.listener.iter().for_each(JoinHandle::abort);
        self.endpoint.quic.close(error_code(CloseCode::Shutdown), b"");
        // QUIC sends its close frames at once. Traffic pauses from here on, so this skips the three round trips in which QUIC
        // would repeat them.
        let _ =
            tokio::time::timeout(Duration::from_millis(20), self.endpoint.quic.wait_idle()).await;
        self.shared.streams.close_all();
    }
}
