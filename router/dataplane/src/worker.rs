//! The worker threads, which move packets.

mod egress;
mod errors;
pub(crate) mod form;
pub(crate) mod fuzzing;
mod held;
mod ingress;
mod local_end;
mod pacing;
mod payload;
mod placement;
pub(crate) mod priority;
pub(crate) mod relay;
mod schedule;
mod shaper;
mod single;
mod sources;

use std::fmt;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::num::{NonZeroU8, NonZeroU64};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::JoinHandle;
use std::time::Instant;

use arc_swap::{ArcSwap, ArcSwapOption};
use weft_crypto::PeerName;
use weft_forwarding::{
    Arrival, GroupReports, Local, Pair, Path, ProbeKind, ShortId, Stream, StreamId, datagram_len,
};
use weft_netio::batch::MAX_BATCH;
use weft_netio::tap::{Tap, TapOffload, VNET_HEADER_LEN};
use weft_netio::udp::{UdpOffload, enable_offload, report_headers};
use weft_netio::wait::Waker;

use crate::counters::SharedCounters;
use crate::groups::{QUERIES, ReportQueue};
use crate::tunnel::TunnelQueue;
use crate::{Counters, DropReason, Tables, Traffic, Upkeep};
use egress::Outbox;
use held::HeldFrames;
use placement::SharedLoad;
use priority::Scheduling;
use relay::SharedFragments;
use schedule::Worker;
use shaper::Shaper;
pub use single::PairSender;
use sources::Sources;

/// The bytes around a datagram with one relay, over IPv4.
const RELAYED_HEADERS: usize =
    28 + weft_forwarding::SEAL_OVERHEAD + weft_forwarding::relay_header_len(0);

/// The configuration of a [`Dataplane`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DataplaneConfig {
    /// The maximum number of frames in a batch: 1 to [`MAX_BATCH`]. A worker loads the tables once for each batch, and
    /// sends it with one system call. Each frame may become many packets. A larger batch costs less per frame, but
    /// delays its first frame longer.
    pub batch: usize,
    /// Whether workers run with real-time priority while they keep up with their queues. This keeps the delay of
    /// packets short on a busy host. The process needs `CAP_SYS_NICE`. An overloaded worker returns to ordinary
    /// priority.
    pub realtime: bool,
    /// Whether the kernel may get packets to split, and may join datagrams.
    pub offload: bool,
    /// The longest datagram that is sent to a relay, in bytes of UDP payload. Longer ones are sent in fragments. The
    /// [`datagram_len`] of the Pods' MTU always fits the underlay.
    pub datagram: usize,
    /// The bytes per second that the uplink carries, if Pods must share them fairly.
    pub uplink_rate: Option<NonZeroU64>,
}

impl Default for DataplaneConfig {
    /// Returns a configuration with batches of 32 frames and real-time priority. With larger batches, a system call
    /// costs less than a twentieth of sealing the data that it sends.
    fn default() -> Self {
        Self {
            batch: 32,
            realtime: true,
            offload: true,
            datagram: datagram_len(weft_forwarding::MIN_POD_MTU),
            uplink_rate: None,
        }
    }
}

/// An event that the data plane reports to the engine.
#[derive(Debug)]
#[non_exhaustive]
pub enum DataEvent {
    /// An authenticated reply to a probe arrived: the path of the probe works in both directions.
    ProbeReply {
        /// The peer that replied.
        peer: PeerName,
        /// The token of the probe.
        token: u32,
        /// The number of packets under the same key that this node sealed before the probe, and that had not arrived.
        /// Probes and replies do not count.
        missing: u32,
    },
    /// A probe from a peer arrived, and was answered on the same path.
    ProbeRequest {
        /// The peer that sent the probe.
        peer: PeerName,
        /// The path on which the probe arrived.
        via: Arrival,
        /// Its purpose.
        kind: ProbeKind,
    },
    /// A relayed datagram of a control connection arrived.
    Datagram {
        /// The node that claims to have sent it.
        origin: ShortId,
        /// The QUIC datagram.
        datagram: Vec<u8>,
    },
    /// The source address of a session's authenticated packets changed, or its first packet arrived. This does not
    /// prove a path, because an attacker on the path can forward packets from another address.
    SourceChanged {
        /// The peer that sealed the packet.
        peer: PeerName,
        /// The addresses of the packet.
        via: Pair,
    },
    /// A Pod sends packets to a node without a session. They wait in the data plane. When the tables have a working path
    /// to the node, [`Dataplane::send_held`] sends them.
    SessionWanted {
        /// The node that has the destination.
        peer: PeerName,
    },
    /// A Pod has announced that it now has an outside address, which other Pods may have had before.
    AddressClaimed {
        /// The Pod's MAC address.
        pod: weft_layout::Mac,
        /// The address.
        address: std::net::IpAddr,
    },
    /// Pods reported multicast groups. [`Dataplane::take_group_reports`] returns them.
    GroupsReported,
    /// The TAP was deleted. Workers continue when it exists again ([`Tap::create_again`]), and repeat this until then.
    DeviceLost,
    /// A worker stopped for good because a system call failed. Other workers may continue.
    Failed {
        /// The error from the kernel.
        error: io::Error,
    },
}

/// The offloads that the kernel supports, detected at the start. Missing ones only cost speed.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Offload {
    /// The offloads of the TAP.
    pub tap: TapOffload,
    /// The offloads of the UDP socket.
    pub udp: UdpOffload,
}

/// Writes one line for the log: all offloads by their kernel names, with a minus for missing ones.
impl fmt::Display for Offload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = |on| if on { '+' } else { '-' };
        let Offload { tap: TapOffload { checksum, tcp, udp }, udp: UdpOffload { gso, gro } } =
            *self;
        let (checksum, tcp, udp) = (sign(checksum), sign(tcp), sign(udp));
        let (gso, gro) = (sign(gso), sign(gro));
        write!(f, "tap {checksum}csum {tcp}tso {udp}uso, udp {gso}gso {gro}gro")
    }
}

/// The function that receives events.
type Events = Box<dyn Fn(DataEvent) + Send + Sync>;

/// The function that queues a packet for a stream without blocking, and returns whether there was room. Its last argument is
/// whether the packet is control traffic, which overtakes that of Pods.
pub type StreamSender = Box<dyn Fn(StreamId, &[u8], bool) -> bool + Send + Sync>;

/// A queue pair: the TAP queue and the UDP socket between which one worker moves packets.
#[derive(Debug)]
pub struct QueuePair {
    /// A queue of the TAP.
    pub tap: Tap,
    /// A socket for data packets.
    pub socket: UdpSocket,
}

/// The result of one batch.
struct Batch {
    moved: Traffic,
    /// A bit for each flow of which frames were sent. Several flows may have the same one.
    flows: u64,
    /// Whether the queue may have more.
    is_full: bool,
}

/// The state that all workers and the handle share. It only changes atomically.
struct Shared {
    /// The first queue pair. It also sends the packets that no worker sends.
    queue_pair: Arc<QueuePair>,
    queue_pairs: NonZeroU8,
    load: SharedLoad,
    sources: Sources,
    local: SocketAddr,
    offload: Offload,
    scheduling: Scheduling,
    tables: Arc<ArcSwap<Tables>>,
    events: Events,
    counters: SharedCounters,
    waker: Waker,
    tunnel_queue: TunnelQueue,
    reassembly: SharedFragments,
    reports: ReportQueue,
    held: HeldFrames,
    shaper: Option<Shaper>,
    /// The socket for [`Local::FreshPort`].
    fresh_port: ArcSwapOption<UdpSocket>,
    streams: OnceLock<StreamSender>,
    upkeep: Arc<Upkeep>,
    /// The number of probes and replies that were sent on kernel paths.
    kernel_probes: AtomicU64,
    /// The number of probes that count as [`DropReason::SendFailed`].
    refused_probes: AtomicU64,
    stopping: AtomicBool,
    /// The maximum length of a packet to a relay.
    max_datagram: usize,
    /// The id of the next fragmented datagram.
    next_fragmented: AtomicU32,
    started: Instant,
}

/// Relays datagrams of control connections. Works as long as the data plane runs.
#[derive(Clone, Debug)]
pub struct RelaySender(Weak<Shared>);

impl RelaySender {
    /// Sends a datagram to a node along all its routes in the tables, so that no relay can keep it from arriving. QUIC
    /// ignores duplicates. A neighbour without a route gets the datagram in fragments that its path can carry.
    /// Datagrams that cannot be sent are dropped and counted.
    pub fn send(&self, to: &PeerName, datagram: &[u8]) {
        let Some(shared) = self.0.upgrade() else { return };
        let tables = shared.tables.load();
        let mut tally = Counters::default();
        let mut send = |first, header| {
            shared.upkeep.add_sent(datagram.len() + RELAYED_HEADERS);
            let sent = shared.send_relayed(&tables, first, header, datagram);
            sent.unwrap_or_else(|reason| tally.drops.count(reason));
        };
        let routes = tables.relays_to(to);
        for route in routes {
            send(&route.first, relay::header(&tables, to, route));
        }
        if routes.is_empty() {
            send(to, relay::direct_header(&tables, to));
        }
        shared.counters.absorb(&mut tally);
    }
}

/// Accepts sealed packets that arrived inside control connections. Works as long as the data plane runs.
#[derive(Clone, Debug)]
pub struct TunnelReceiver(Weak<Shared>);

impl TunnelReceiver {
    /// Passes a packet to the ingress worker, which checks it like one from the underlay. If the queue is full, the
    /// packet is dropped and counted.
    pub fn deliver(&self, packet: Vec<u8>) {
        self.push(packet, Path::Tunnel);
    }

    /// Does the same with a packet that arrived at the fresh port.
    pub fn deliver_fresh(&self, packet: Vec<u8>, remote: SocketAddr) {
        self.push(packet, Path::Direct(Pair { remote, local: Local::FreshPort }));
    }

    /// Does the same with the packets of one message on a stream.
    pub fn deliver_streamed<'a>(&self, packets: impl Iterator<Item = &'a [u8]>, stream: Stream) {
        let Some(shared) = self.0.upgrade() else { return };
        let mut tally = Counters::default();
        let packets = packets.map(<[u8]>::to_vec).collect();
        for _ in 0..shared.tunnel_queue.push_all(packets, &Path::Stream(stream)) {
            tally.drops.count(DropReason::TunnelFull);
        }
        shared.counters.absorb(&mut tally);
    }

    fn push(&self, packet: Vec<u8>, via: Path) {
        let Some(shared) = self.0.upgrade() else { return };
        if let Err(reason) = shared.tunnel_queue.push(packet, via) {
            let mut tally = Counters::default();
            tally.drops.count(reason);
            shared.counters.absorb(&mut tally);
        }
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("local", &self.local).finish_non_exhaustive()
    }
}

/// A running data plane. Each queue pair has one thread for both directions.
///
/// A flow stays with one queue pair in each direction, which keeps its packets in order: the kernel puts its frames
/// into one queue of the TAP, and all packets of a session and a bucket into one socket. Under light load, each real-time
/// worker keeps to the processors of its queue pair, and the kernel chooses the socket by the processor that receives
/// the packet. Only packets that are received on one processor then stay in order. Packets from control connections go
/// to the first queue pair.
///
/// Dropping this value stops the threads and removes the TAP, as [`Dataplane::shutdown`] does.
pub struct Dataplane {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Dataplane {
    /// Starts the workers of all `queue_pairs`. They use the snapshot that `tables` holds at the time. The TAPs must be
    /// queues of one device, and the sockets must have the same address.
    ///
    /// Workers use a new snapshot from their next batch on, and release the old one before they sleep. `events` is
    /// called on worker threads and must not block.
    ///
    /// # Errors
    /// Fails if the system has no more threads or descriptors, or if there are no queue pairs or more than 255. No
    /// worker runs then.
    pub fn start(
        queue_pairs: Vec<QueuePair>,
        tables: Arc<ArcSwap<Tables>>,
        events: Events,
        config: DataplaneConfig,
    ) -> io::Result<Self> {
        let queue_pairs: Vec<_> = queue_pairs.into_iter().map(Arc::new).collect();
        let first = queue_pairs.first().cloned();
        let count = u8::try_from(queue_pairs.len()).ok().and_then(NonZeroU8::new);
        let (Some(queue_pair), Some(count)) = (first, count) else {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "the data plane needs 1 to 255 queue pairs",
            ));
        };
        let local = queue_pair.socket.local_addr()?;
        let mut offload =
            Offload { tap: queue_pair.tap.offload(), udp: UdpOffload { gso: false, gro: false } };
        if config.offload {
            // The kernel supports the same offloads for all sockets.
            queue_pairs.iter().for_each(|pair| offload.udp = enable_offload(&pair.socket));
        } else {
            (offload.tap.tcp, offload.tap.udp) = (false, false);
        }
        queue_pairs.iter().try_for_each(|pair| report_headers(&pair.socket))?;
        let scheduling = Scheduling::detect(config.realtime);
        let shared = Arc::new(Shared {
            queue_pair,
            queue_pairs: count,
            load: SharedLoad::new(),
            sources: Sources::default(),
            local,
            offload,
            scheduling,
            tables,
            events,
            counters: SharedCounters::default(),
            waker: Waker::new()?,
            tunnel_queue: TunnelQueue::new()?,
            reassembly: SharedFragments::default(),
            reports: ReportQueue::default(),
            held: HeldFrames::default(),
            shaper: config.uplink_rate.map(Shaper::new),
            fresh_port: ArcSwapOption::empty(),
            streams: OnceLock::new(),
            upkeep: Arc::default(),
            kernel_probes: AtomicU64::new(0),
            refused_probes: AtomicU64::new(0),
            stopping: AtomicBool::new(false),
            max_datagram: config.datagram,
            next_fragmented: AtomicU32::new(0),
            started: Instant::now(),
        });
        let batch = config.batch.clamp(1, MAX_BATCH);
        let mut dataplane = Self { shared: Arc::clone(&shared), threads: Vec::new() };
        for (place, queue_pair) in queue_pairs.into_iter().enumerate() {
            let worker = Worker::new(Arc::clone(&shared), queue_pair, place, batch);
            dataplane.spawn("weft-worker", place, move || worker.run())?;
        }
        if shared.shaper.is_some() {
            dataplane.spawn("weft-uplink", 0, move || shaper::run(&shared))?;
        }
        Ok(dataplane)
    }

    fn spawn(
        &mut self,
        name: &str,
        place: usize,
        run: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        let name = if place == 0 { name.to_owned() } else { format!("{name}-{place}") };
        self.threads.push(std::thread::Builder::new().name(name).spawn(run)?);
        Ok(())
    }

    /// Sends a sealed probe request to a peer along `path`, which need not be the path of its data packets. The reply
    /// is reported as [`DataEvent::ProbeReply`] with the same token. Returns whether the request was sent.
    pub fn probe(&self, to: PeerName, path: &Path, token: u32, kind: ProbeKind) -> bool {
        let tables = self.shared.tables.load();
        let Some(peer) = tables.peer_named(&to) else { return false };
        let mut tally = Counters::default();
        let sent = self.shared.probe(&tables, peer, path, token, kind);
        match sent {
            Ok(()) => tally.probes_sent += 1,
            // An interface with a smaller MTU rejects the probe, which is an answer too.
            Err(_) if matches!(kind, ProbeKind::Mtu(_)) => {}
            Err(reason) => tally.drops.count(reason),
        }
        let refused = tally.drops.get(DropReason::SendFailed);
        self.shared.refused_probes.fetch_add(refused, Ordering::Relaxed);
        self.shared.counters.absorb(&mut tally);
        sent.is_ok()
    }

    /// Asks the Pods at the bridge for their multicast groups. They report them within one second, which causes
    /// [`DataEvent::GroupsReported`].
    pub fn query_groups(&self) {
        for query in QUERIES {
            let frame = [&[0; VNET_HEADER_LEN], query].concat();
            // Lost queries are repeated, and the worker reports a lost device.
            let _ = self.shared.queue_pair.tap.send(&frame);
        }
    }

    /// Sends the packets that waited for a session and can be sent now. Call this after each change of the tables, and
    /// regularly, because packets that have waited too long are dropped here.
    pub fn send_held(&self) {
        let tables = self.shared.tables.load();
        let mut tally = Counters::default();
        let now = self.shared.started.elapsed();
        let frames = self.shared.held.take(&tables, now, &mut tally.drops);
        self.shared.counters.absorb(&mut tally);
        if !frames.is_empty() {
            let queue_pair = Arc::clone(&self.shared.queue_pair);
            Outbox::new(Arc::clone(&self.shared), queue_pair).send_all(frames, &tables);
        }
    }

    /// Returns the multicast groups that Pods reported since the last call.
    pub fn take_group_reports(&self) -> GroupReports {
        self.shared.reports.take()
    }

    /// Returns a sender that relays datagrams of control connections.
    pub fn relay_sender(&self) -> RelaySender {
        RelaySender(Arc::downgrade(&self.shared))
    }

    /// Returns a sender for datagrams of control connections that do not leave by the usual address and port.
    pub fn pair_sender(&self) -> PairSender {
        PairSender(Arc::downgrade(&self.shared))
    }

    /// Sets the sender for [`Path::Stream`]. Only the first call has an effect.
    pub fn set_stream_sender(&self, sender: StreamSender) {
        let _ = self.shared.streams.set(sender);
    }

    /// Returns the counters of Weft's own traffic. Control connections add theirs.
    pub fn upkeep(&self) -> &Arc<Upkeep> {
        &self.shared.upkeep
    }

    /// Returns a receiver for packets from inside control connections.
    pub fn tunnel_receiver(&self) -> TunnelReceiver {
        TunnelReceiver(Arc::downgrade(&self.shared))
    }

    /// Returns the number of probes that count as [`DropReason::SendFailed`].
    pub fn refused_probes(&self) -> u64 {
        self.shared.refused_probes.load(Ordering::Relaxed)
    }

    /// Returns the number of probes and replies that were sent on kernel paths.
    pub fn kernel_probes(&self) -> u64 {
        self.shared.kernel_probes.load(Ordering::Relaxed)
    }

    /// Returns the offloads that the kernel supports.
    pub fn offload(&self) -> Offload {
        self.shared.offload
    }

    /// Returns the number of queue pairs. Each has one worker.
    pub fn queue_pairs(&self) -> NonZeroU8 {
        self.shared.queue_pairs
    }

    /// Returns the scheduling of the workers.
    pub fn scheduling(&self) -> &Scheduling {
        &self.shared.scheduling
    }

    /// Returns the current counters. Workers add to them after each batch.
    pub fn counters(&self) -> Counters {
        let mut tally = Counters::default();
        self.shared.reassembly.expire(self.shared.started.elapsed(), &mut tally.drops);
        self.shared.counters.absorb(&mut tally);
        self.shared.counters.read()
    }

    /// Stops the threads, waits for them to end, and removes the TAP.
    pub fn shutdown(self) {
        drop(self);
    }
}

impl Drop for Dataplane {
    fn drop(&mut self) {
        self.shared.stopping.store(true, Ordering::Relaxed);
        self.shared.waker.raise();
        self.shared.shaper.iter().for_each(Shaper::wake);
        for thread in self.threads.drain(..) {
            // The panic hook has already reported a worker that panicked.
            let _ = thread.join();
        }
    }
}

impl fmt::Debug for Dataplane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = f.debug_struct("Dataplane");
        out.field("tap", &self.shared.queue_pair.tap)
            .field("queue_pairs", &self.shared.queue_pairs)
            .field("local", &self.shared.local)
            .finish_non_exhaustive()
    }
}

impl Shared {
    fn stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }
}
