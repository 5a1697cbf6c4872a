//! The ingress of a worker: moves packets from peers to the TAP.

mod delivery;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use weft_crypto::{Header, Replayed};
use weft_forwarding::Path;
use weft_netio::batch::RecvBatch;
use weft_netio::tap::VNET_HEADER_LEN;

use super::local_end::arrival;
use super::payload::Payload;
use super::relay::Relay;
use super::sources::SourceCache;
use super::{Batch, DataEvent, QueuePair, Shared};
use crate::frame::MAX_SEALED;
use crate::tables::Session;
use crate::{Counters, DropReason, Tables, Traffic, ecn};
pub(super) use delivery::check_frame;
use delivery::{Delivery, ReplyPath};

/// The number of receive errors in a row after which the socket counts as lost. A single error may be the result of an
/// earlier send, or of a temporary lack of memory. This is an arbitrary value.
const MAX_ERRORS: usize = 16;

/// The maximum number of messages for one system call. Each may be a GRO batch of many datagrams, and all of them
/// should stay in a core's cache.
const MAX_MESSAGES: usize = 16;

/// The ingress of a worker.
pub(super) struct Ingress {
    shared: Arc<Shared>,
    queue_pair: Arc<QueuePair>,
    /// The number of this worker among the ingress workers.
    number: u8,
    /// The number of packets whose session's previous packet was received by another worker, since the load was last
    /// measured.
    changes: u32,
    /// Whether this worker handles packets from inside control connections.
    tunnels: bool,
    batch: RecvBatch,
    batch_len: usize,
    source_cache: SourceCache,
    relay: Relay,
    /// The number of receive errors since the last success.
    errors: usize,
    tally: Counters,
}

impl Ingress {
    pub(super) fn new(
        shared: Arc<Shared>,
        queue_pair: Arc<QueuePair>,
        number: usize,
        batch_len: usize,
    ) -> Self {
        let batch_len = batch_len.min(MAX_MESSAGES);
        Self {
            tunnels: Arc::ptr_eq(&shared.queue_pair, &queue_pair),
            batch: RecvBatch::new(batch_len, MAX_SEALED),
            batch_len,
            number: u8::try_from(number).unwrap_or(u8::MAX),
            changes: 0,
            source_cache: SourceCache::default(),
            relay: Relay::new(&shared),
            errors: 0,
            tally: Counters::default(),
            shared,
            queue_pair,
        }
    }

    /// Returns whether this worker takes the packets that arrive in other ways than at its socket.
    pub(super) fn has_queue(&self) -> bool {
        self.tunnels
    }

    /// Returns the number of packets since the last call whose session came from another worker.
    pub(super) fn take_changes(&mut self) -> u32 {
        std::mem::take(&mut self.changes)
    }

    /// Moves one batch. Fails if the socket is lost.
    pub(super) fn step(&mut self, is_overloaded: bool) -> io::Result<Batch> {
        self.relay.overloaded = is_overloaded;
        let mut moved = if self.tunnels { self.take_tunnelled() } else { Traffic::default() };
        let received = match self.batch.recv(&self.queue_pair.socket) {
            Ok(received) => received,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Ok(Batch { moved, flows: 0, is_full: false });
            }
            Err(error)
                if error.kind() == io::ErrorKind::Interrupted || self.errors < MAX_ERRORS =>
            {
                self.errors += usize::from(error.kind() != io::ErrorKind::Interrupted);
                return Ok(Batch { moved, flows: 0, is_full: true });
            }
            Err(error) => return Err(error),
        };
        self.errors = 0;
        let arrived = self.deliver();
        moved.packets += arrived.packets;
        moved.bytes += arrived.bytes;
        self.shared.counters.absorb(&mut self.tally);
        Ok(Batch { moved, flows: 0, is_full: received == self.batch_len })
    }

    /// Opens, checks and forwards the received packets. Returns their number and length, including those that were
    /// dropped.
    fn deliver(&mut self) -> Traffic {
        let (shared, queue_pair) = (&*self.shared, &*self.queue_pair);
        let tables = shared.tables.load();
        self.source_cache.follow(&tables);
        let mut delivery = Delivery::new(shared, queue_pair, &tables, &mut self.tally);
        let mut arrived = Traffic::default();
        for (envelope, packet) in self.batch.datagrams() {
            arrived.packets += 1;
            arrived.bytes += packet.as_ref().map_or(0, |packet| packet.len() as u64);
            let outcome = match packet {
                Some(packet) => open(packet, &tables),
                None => Err(DropReason::Oversized),
            };
            let Opened { session, place, payload } = match outcome {
                Ok(opened) => opened,
                Err(reason) => {
                    delivery.tally.drops.count(reason);
                    continue;
                }
            };
            if session.last_worker.load(Ordering::Relaxed) != self.number {
                session.last_worker.store(self.number, Ordering::Relaxed);
                self.changes += 1;
            }
            let via = || arrival(envelope.from, envelope.to, &tables);
            if self.source_cache.moved(&shared.sources, place, envelope.from) {
                (shared.events)(DataEvent::SourceChanged { peer: session.rx.peer, via: via() });
            }
            let is_from_there =
                |path: &Path| matches!(path, Path::Direct(pair) if pair.remote == envelope.from);
            match payload {
                Payload::Frame(frame) => {
                    delivery.note_arrival(session, is_from_there);
                    match ecn::inherit(
                        frame.get_mut(VNET_HEADER_LEN..).unwrap_or_default(),
                        envelope.tos,
                    ) {
                        Ok(()) => delivery.pass(place, session, frame),
                        Err(reason) => delivery.tally.drops.count(reason),
                    }
                }
                Payload::Relay(body) => {
                    delivery.note_arrival(session, is_from_there);
                    delivery.unpack(body, session, &mut self.relay);
                }
                payload => {
                    let opened = Opened { session, place, payload };
                    let answered = delivery.answer(opened, &ReplyPath::Same(Path::Direct(via())));
                    answered.unwrap_or_else(|reason| delivery.tally.drops.count(reason));
                }
            }
        }
        delivery.finish();
        self.relay.flush(&queue_pair.socket, &mut self.tally);
        arrived
    }

    /// Opens, checks and forwards the packets that arrived inside control connections, on streams or at the fresh port. On
    /// kernel paths, only probes arrive sealed.
    fn take_tunnelled(&mut self) -> Traffic {
        let (shared, queue_pair) = (&*self.shared, &*self.queue_pair);
        let mut packets = shared.tunnel_queue.take();
        let bytes = packets.iter().map(|(packet, _)| packet.len() as u64).sum();
        let arrived = Traffic { packets: packets.len() as u64, bytes };
        if packets.is_empty() {
            return arrived;
        }
        let tables = shared.tables.load();
        let mut delivery = Delivery::new(shared, queue_pair, &tables, &mut self.tally);
        for (packet, via) in &mut packets {
            let carries_data = !matches!(via, Path::Kernel(_) | Path::Relay(_));
            let outcome = open(packet, &tables).and_then(|opened| match opened {
                Opened { session, payload: Payload::Relay(body), .. } if carries_data => {
                    delivery.note_arrival(session, |path| path == via);
                    delivery.unpack(body, session, &mut self.relay);
                    Ok(())
                }
                Opened { session, place, payload: Payload::Frame(frame) } if carries_data => {
                    delivery.note_arrival(session, |path| path == via);
                    delivery.pass(place, session, frame);
                    Ok(())
                }
                opened => delivery.answer(opened, &ReplyPath::Same(via.clone())),
            });
            outcome.unwrap_or_else(|reason| delivery.tally.drops.count(reason));
        }
        delivery.finish();
        self.relay.flush(&queue_pair.socket, &mut self.tally);
        shared.counters.absorb(&mut self.tally);
        arrived
    }
}

/// An authenticated packet that was not received before.
pub(super) struct Opened<'p, 't> {
    session: &'t Session,
    /// The position of the session in the tables.
    place: usize,
    payload: Payload<'p>,
}

/// Opens a packet and adds its counter to the session's replay window. The contents are not used before they are
/// authenticated. A packet that fails does not change the window.
pub(super) fn open<'p, 't>(
    packet: &'p mut [u8],
    tables: &'t Tables,
) -> Result<Opened<'p, 't>, DropReason> {
    let header = Header::parse(packet).map_err(|_| DropReason::BadHeader)?;
    let (place, session) = tables.session(header.receiver).ok_or(DropReason::UnknownSession)?;
    let opener = &session.rx.opener;
    // Replays are detected before the costly step of opening them.
    opener.replay().check(header.counter)?;
    let (counter, _) = opener.open(packet).map_err(|_| DropReason::Forged)?;
    opener.replay().accept(counter)?;
    let payload = Payload::parse(packet)?;
    if let Payload::Frame(_) | Payload::Relay(_) = payload {
        opener.count_use();
    }
    Ok(Opened { session, place, payload })
}

impl From<Replayed> for DropReason {
    fn from(replayed: Replayed) -> Self {
        match replayed {
            Replayed::Duplicate => DropReason::Replayed,
            Replayed::TooOld => DropReason::TooOld,
        }
    }
}

#[cfg(test)]
mod tests;
