//! The egress of a worker: moves frames from the TAP to peers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use weft_crypto::PeerName;
use weft_forwarding::Path;
use weft_netio::batch::{Buckets, Marks, SendBatch};
use weft_netio::tap::VNET_HEADER_LEN;

use super::errors::{seal_error_reason, send_error_reason};
use super::form::Form;
use super::relay;
use super::{Batch, DataEvent, QueuePair, Shared};
use crate::bucket::bucket;
use crate::frame::{MAX_FRAME, MAX_SEALED, reflect};
use crate::offload::{GsoState, VnetHeader, gso_state, split};
use crate::relay::RelayHeader;
use crate::too_big::{self, Notices};
use crate::{Action, Counters, DropReason, PeerPath, Tables, classify, ecn, kernel_probe};

/// The size of the send buffer, in bytes: enough for the packets of one more GSO frame. The buffer is filled and read all
/// the time, so it should stay in a core's cache.
const BATCH_LEN: usize =
    SEND_AT + MAX_SEALED + MAX_PACKETS * (MAX_HEADERS + weft_forwarding::FRAME_OVERHEAD);
/// The number of packets of one GSO frame, and the length of their headers, for which `BATCH_LEN` has room. More only
/// costs another system call.
const MAX_PACKETS: usize = 64;
const MAX_HEADERS: usize = 100;
/// The number of bytes after which packets are sent, although more frames may be waiting: two full GSO frames. The
/// packets of one do not fit into one message, and its last few would otherwise need a message of their own.
const SEND_AT: usize = 96 << 10;

/// The length of the longest frame that this node creates: an ICMP error for a packet that is too long.
const MAX_OWN_FRAME: usize = too_big::MAX_LEN;

/// The egress of a worker.
pub(super) struct Egress {
    out: Outbox,
    /// The current frame, behind its virtio-net header.
    frame: Vec<u8>,
    batch_len: usize,
}

/// The packets that wait to be sent, with the state that sending needs.
pub(super) struct Outbox {
    shared: Arc<Shared>,
    queue_pair: Arc<QueuePair>,
    batch: SendBatch,
    buckets: u8,
    /// The outer headers of the current frame.
    marks: Marks,
    /// The form of the current frame in its packets.
    form: Form,
    /// See [`Batch::flows`].
    flows: u64,
    /// A buffer for packets that are sealed a second time, for a relay.
    inner: Vec<u8>,
    notices: Notices,
    tally: Counters,
}

impl Egress {
    pub(super) fn new(shared: Arc<Shared>, queue_pair: Arc<QueuePair>, batch_len: usize) -> Self {
        Self { out: Outbox::new(shared, queue_pair), frame: vec![0; MAX_FRAME], batch_len }
    }

    /// Moves one batch. Fails if the TAP was deleted.
    pub(super) fn step(&mut self) -> io::Result<Batch> {
        let filled = self.fill();
        self.out.flush();
        let moved = self.out.tally.sent;
        self.out.shared.counters.absorb(&mut self.out.tally);
        Ok(Batch { moved, flows: std::mem::take(&mut self.out.flows), is_full: filled? })
    }

    /// Reads frames from the TAP until it is empty or the batch is full. Returns whether there may be more.
    fn fill(&mut self) -> io::Result<bool> {
        let (shared, queue_pair) = (Arc::clone(&self.out.shared), Arc::clone(&self.out.queue_pair));
        let tables = shared.tables.load();
        self.out.notices.next_batch();
        for _ in 0..self.batch_len {
            let len = match queue_pair.tap.recv(&mut self.frame) {
                Ok(len) => len,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            let with_header = self.frame.get_mut(..len).unwrap_or_default();
            self.out.handle(with_header, &tables);
            if self.out.batch.bytes() >= SEND_AT {
                break;
            }
        }
        Ok(true)
    }
}

impl Outbox {
    pub(super) fn new(shared: Arc<Shared>, queue_pair: Arc<QueuePair>) -> Self {
        let buckets = Buckets::new(&queue_pair.socket, shared.queue_pairs);
        let batch =
            SendBatch::new(BATCH_LEN, shared.local, shared.offload.udp.gso).with_buckets(buckets);
        let (notices, tally) = (Notices::default(), Counters::default());
        Self {
            shared,
            queue_pair,
            batch,
            buckets: buckets.count(),
            marks: Marks::default(),
            form: Form::Whole,
            flows: 0,
            inner: Vec::new(),
            notices,
            tally,
        }
    }

    /// Forwards frames that were held back.
    pub(super) fn send_all(mut self, frames: Vec<(PeerName, Vec<u8>)>, tables: &Tables) {
        for (peer, mut with_header) in frames {
            match with_header.split_first_chunk_mut() {
                // The other members of the group have had their copies.
                Some((header, frame))
                    if matches!(classify(frame, tables), Action::Multicast(_)) =>
                {
                    let sent = self.send_copies(
                        tables,
                        tables.peer_named(&peer).into_iter(),
                        *header,
                        frame,
                    );
                    sent.unwrap_or_else(|reason| self.tally.drops.count(reason));
                }
                _ => self.handle(&mut with_header, tables),
            }
        }
        self.flush();
        self.shared.counters.absorb(&mut self.tally);
    }

    /// Forwards or answers a frame behind its virtio-net header, or counts why it was dropped.
    fn handle(&mut self, with_header: &mut [u8], tables: &Tables) {
        let outcome = match with_header.split_first_chunk_mut() {
            Some((header, frame)) => self.forward(*header, frame, tables),
            None => Err(DropReason::Malformed),
        };
        if let Err(reason) = outcome {
            self.tally.drops.count(reason);
        }
    }

    /// Forwards or answers a frame from the TAP according to the tables.
    fn forward(
        &mut self,
        header: VnetHeader,
        frame: &mut [u8],
        tables: &Tables,
    ) -> Result<(), DropReason> {
        match classify(frame, tables) {
            Action::Send(slot) => {
                let peer = tables.peer(slot).ok_or(DropReason::Unreachable)?;
                let gso = gso_state(header, frame)?;
                let gso = self.fit(tables, peer, gso, frame);
                self.send(tables, peer, gso, frame);
            }
            Action::Hold(place) => {
                let peer = *tables.awaited(place).ok_or(DropReason::Unreachable)?;
                let now = self.shared.started.elapsed();
                self.request_session(peer, now);
                self.shared.held.push(peer, (&header, frame), now)?;
            }
            Action::Flood => self.send_copies(tables, tables.peers_with_pods(), header, frame)?,
            Action::Multicast(group) => self.send_to_group(tables, group, header, frame)?,
            Action::Membership => {
                if self.shared.reports.push(frame) {
                    (self.shared.events)(DataEvent::GroupsReported);
                }
                return Err(DropReason::Membership);
            }
            Action::AnswerArp(request) => {
                let answered = self.write_to_tap(&request.reply());
                self.tally.arp_answered += answered;
            }
            Action::AnswerNeighbour(solicitation) => {
                let answered = self.write_to_tap(&solicitation.reply());
                self.tally.nd_answered += answered;
            }
            Action::Open(path) => {
                let packet = kernel_probe::sealed(path, frame).to_vec();
                self.shared.tunnel_queue.push(packet, Path::Kernel(path))?;
            }
            Action::Reflect => {
                reflect(frame)?;
                self.write_to_tap(frame);
            }
            Action::Claim(pod, address) => {
                if self.notices.allow(|| self.shared.started.elapsed()) {
                    (self.shared.events)(DataEvent::AddressClaimed { pod, address });
                }
                return Err(DropReason::Gratuitous);
            }
            Action::Refuse => {
                if self.notices.allow(|| self.shared.started.elapsed())
                    && let Some(refusal) = too_big::refusal(frame, |v6| tables.gateway(v6))
                {
                    self.write_to_tap(&refusal);
                }
                return Err(DropReason::NoRoute);
            }
            Action::Drop(reason) => return Err(reason),
        }
        Ok(())
    }

    fn request_session(&self, peer: PeerName, now: Duration) {
        if self.shared.held.must_request(peer, now) {
            (self.shared.events)(DataEvent::SessionWanted { peer });
        }
    }

    /// Sends a frame to the members of a group, and holds it for those without a session.
    fn send_to_group(
        &mut self,
        tables: &Tables,
        group: std::net::IpAddr,
        header: VnetHeader,
        frame: &mut [u8],
    ) -> Result<(), DropReason> {
        let mut is_awaited = false;
        for peer in tables.awaited_listeners(group) {
            let now = self.shared.started.elapsed();
            self.request_session(*peer, now);
            let held = self.shared.held.push_copy(*peer, (&header, frame), now);
            held.unwrap_or_else(|reason| self.tally.drops.count(reason));
            is_awaited = true;
        }
        let is_ready = |peer: &&PeerPath| {
            !is_awaited || tables.awaited_listeners(group).all(|it| *it != peer.name)
        };
        let sent = match crate::groups::is_tracked(group) {
            true => {
                self.send_copies(tables, tables.listeners(group).filter(is_ready), header, frame)
            }
            false => {
                self.send_copies(tables, tables.peers_with_pods().filter(is_ready), header, frame)
            }
        };
        if is_awaited && sent == Err(DropReason::NoListener) { Ok(()) } else { sent }
    }

    /// Sends a copy of a frame to each of `peers`.
    fn send_copies<'t>(
        &mut self,
        tables: &'t Tables,
        peers: impl Iterator<Item = &'t PeerPath>,
        header: VnetHeader,
        frame: &mut [u8],
    ) -> Result<(), DropReason> {
        let mut peers = peers.peekable();
        peers.peek().ok_or(DropReason::NoListener)?;
        let gso = gso_state(header, frame)?;
        self.tally.flooded += 1;
        for peer in peers {
            let gso = self.fit(tables, peer, gso, frame);
            self.send(tables, peer, gso, frame);
        }
        Ok(())
    }

    /// Checks whether the packets that result from a frame fit the path. If they do not, the sender gets an ICMP error,
    /// and a TCP GSO frame is divided into shorter segments. Other packets are sent in fragments.
    fn fit(&mut self, tables: &Tables, peer: &PeerPath, gso: GsoState, frame: &[u8]) -> GsoState {
        let longest = gso.longest_frame(frame);
        peer.size.note(weft_forwarding::FRAME_OVERHEAD + longest);
        let room = peer.size.limit.saturating_sub(weft_forwarding::FRAME_OVERHEAD);
        if longest <= room {
            // A relay header needs room too. TCP gets shorter segments for it, so that not every segment becomes two
            // fragments.
            let Path::Relay(route) = &peer.path else { return gso };
            let unfragmented = relay::unfragmented_len(&self.shared, tables, route);
            return gso
                .with_max_frame(unfragmented.saturating_sub(weft_forwarding::FRAME_OVERHEAD));
        }
        if peer.size.known
            && self.notices.allow(|| self.shared.started.elapsed())
            && let Some(notice) = too_big::notice(frame, longest, room, |v6| tables.gateway(v6))
        {
            self.tally.too_big_told += self.write_to_tap(&notice);
        }
        gso.with_max_frame(room)
    }

    /// Sends a frame, or all its segments, to a peer.
    fn send(&mut self, tables: &Tables, peer: &PeerPath, gso: GsoState, frame: &[u8]) {
        let Some(shaper) = self.shared.shaper.as_ref().filter(|_| peer.outer.uses_uplink) else {
            return self.send_now(tables, peer, gso, frame);
        };
        let mut push = |with_header: Option<Vec<u8>>| {
            let queued =
                with_header.ok_or(DropReason::Offload).and_then(|it| shaper.push((peer.name, it)));
            queued.unwrap_or_else(|reason| self.tally.drops.count(reason));
        };
        match gso {
            GsoState::Single(header) => push(Some([&header, frame].concat())),
            GsoState::Segments(size) => split(frame, size).for_each(|segment| {
                let mut place = vec![0; segment.len()];
                push(segment.write(&mut place).map(|header| [&header[..], &place].concat()));
            }),
        }
    }

    /// Sends a frame that has waited for the uplink. Returns the length of its sealed packet.
    pub(super) fn send_queued(
        &mut self,
        tables: &Tables,
        peer: &PeerName,
        with_header: &[u8],
    ) -> usize {
        match tables.peer_named(peer).zip(with_header.split_first_chunk()) {
            Some((peer, (header, frame))) => {
                self.send_now(tables, peer, GsoState::Single(*header), frame)
            }
            None => self.tally.drops.count(DropReason::Unreachable),
        }
        self.flush();
        self.shared.counters.absorb(&mut self.tally);
        self.form.packet_len(with_header.len().saturating_sub(VNET_HEADER_LEN))
    }

    fn send_now(&mut self, tables: &Tables, peer: &PeerPath, gso: GsoState, frame: &[u8]) {
        let before = self.tally.sent.bytes;
        self.marks.bucket = bucket(frame, self.buckets);
        self.flows |= 1 << bucket(frame, 64);
        self.form = if peer.outer.is_compact { Form::shortest(frame) } else { Form::Whole };
        self.marks.tos = ecn::tos(frame) & peer.outer.copied_bits;
        match gso {
            GsoState::Single(header) => self.seal(tables, peer, frame.len(), |place| {
                place.copy_from_slice(frame);
                Some(header)
            }),
            GsoState::Segments(size) => {
                for segment in split(frame, size) {
                    self.seal(tables, peer, segment.len(), |place| segment.write(place));
                }
            }
        }
        peer.traffic.add_sent(self.tally.sent.bytes - before);
    }

    /// Seals a frame of `len` bytes. `write` writes the frame to its place in the packet and returns its virtio-net
    /// header.
    fn seal(
        &mut self,
        tables: &Tables,
        peer: &PeerPath,
        len: usize,
        write: impl FnOnce(&mut [u8]) -> Option<VnetHeader>,
    ) {
        let packet_len = self.form.packet_len(len);
        let pair = match peer.path.batch_ends() {
            Some(pair) if packet_len <= peer.size.limit => pair,
            _ => {
                let outcome = self.seal_apart(peer, len, write, |out, packet| match &peer.path {
                    Path::Direct(_) if packet_len > peer.size.limit => {
                        let header = relay::direct_header(tables, &peer.name);
                        out.push_relayed(tables, &peer.name, header, packet)
                    }
                    Path::Relay(route) => {
                        let header = relay::header(tables, &peer.name, route);
                        out.push_relayed(tables, &route.first, header, packet)
                    }
                    path => out.shared.send(tables, &peer.name, path, packet, false),
                });
                return outcome.unwrap_or_else(|reason| self.tally.drops.count(reason));
            }
        };
        if self.batch.room(packet_len).is_none() {
            self.flush();
        }
        let Some(packet) = self.batch.room(packet_len) else {
            return self.tally.drops.count(DropReason::TooBig);
        };
        if self.form.write(packet, len, write).is_none() {
            return self.tally.drops.count(DropReason::Offload);
        }
        if let Err(error) = peer.sealer.seal(packet) {
            return self.tally.drops.count(seal_error_reason(error));
        }
        relay::push(&mut self.batch, packet_len, pair, peer, self.marks);
        self.tally.sent.packets += 1;
        self.tally.sent.bytes += len as u64;
    }

    /// Seals a frame outside the batch, and passes the packet to `send`.
    fn seal_apart(
        &mut self,
        peer: &PeerPath,
        len: usize,
        write: impl FnOnce(&mut [u8]) -> Option<VnetHeader>,
        send: impl FnOnce(&mut Self, &[u8]) -> Result<(), DropReason>,
    ) -> Result<(), DropReason> {
        let mut inner = std::mem::take(&mut self.inner);
        // The old contents are overwritten.
        inner.resize(self.form.packet_len(len), 0);
        let sealed = self
            .form
            .write(&mut inner, len, write)
            .ok_or(DropReason::Offload)
            .and_then(|()| peer.sealer.seal(&mut inner).map_err(seal_error_reason))
            .and_then(|_| send(self, &inner));
        self.inner = inner;
        sealed?;
        self.tally.sent.packets += 1;
        self.tally.sent.bytes += len as u64;
        Ok(())
    }

    /// Sends a packet inside packets to the neighbour `first`, in fragments if it is too long for one.
    fn push_relayed(
        &mut self,
        tables: &Tables,
        first: &PeerName,
        header: RelayHeader,
        inner: &[u8],
    ) -> Result<(), DropReason> {
        // A relay shares its processors fairly among senders only within one worker. A mark of congestion would not reach
        // the frame.
        let marks = Marks { tos: self.marks.tos & !ecn::ECN_BITS, ..Marks::default() };
        let first = relay::next_hop(tables.peer_named(first))?;
        first.size.note(inner.len());
        let shared = Arc::clone(&self.shared);
        for outer in relay::relay_packets(&shared, first, header, inner) {
            let Some(pair) = first.path.batch_ends() else {
                outer.send(&shared, tables, first, false)?;
                continue;
            };
            let len = outer.len();
            if self.batch.room(len).is_none() {
                self.flush();
            }
            outer.seal(self.batch.room(len).ok_or(DropReason::TooBig)?, &first.sealer)?;
            relay::push(&mut self.batch, len, pair, first, marks);
        }
        Ok(())
    }

    /// Writes a frame that this node created to the TAP. Returns the number of frames that the TAP accepted: 0 or 1.
    fn write_to_tap(&mut self, frame: &[u8]) -> u64 {
        let mut buffer = [0; VNET_HEADER_LEN + MAX_OWN_FRAME];
        let len = VNET_HEADER_LEN + frame.len();
        let Some(with_header) = buffer.get_mut(..len) else { return 0 };
        if let Some(room) = with_header.get_mut(VNET_HEADER_LEN..) {
            room.copy_from_slice(frame);
        }
        match self.queue_pair.tap.send(with_header) {
            Ok(_) => 1,
            Err(_) => {
                self.tally.drops.count(DropReason::TapFailed);
                0
            }
        }
    }

    fn flush(&mut self) {
        let drops = &mut self.tally.drops;
        self.batch.send(&self.queue_pair.socket, |error| drops.count(send_error_reason(&error)));
    }
}
