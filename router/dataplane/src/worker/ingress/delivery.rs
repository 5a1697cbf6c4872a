//! The contents of received packets: frames for the TAP, probes, and packets inside packets.

use std::io::IoSlice;

use weft_crypto::PeerName;
use weft_forwarding::{Arrival, Path, ShortId};
use weft_netio::tap::VNET_HEADER_LEN;

use super::{Opened, open};
use crate::classify::admit;
use crate::fragment::divide;
use crate::offload::{Joiner, Written, complete_checksum, has_partial_checksum};
use crate::relay::RelayHeader;
use crate::tables::Session;
use crate::worker::errors::seal_error_reason;
use crate::worker::payload::{Kind, PROBE_LEN, Payload, Probe};
use crate::worker::relay::{Relay, RelayedBytes, RelayedDatagram};
use crate::worker::{DataEvent, QueuePair, RELAYED_HEADERS, Shared};
use crate::{Counters, DropReason, PeerSlot, Tables};

/// The path of a reply, which is the one on which the request arrived.
pub(super) enum ReplyPath {
    /// A path without relays, which is the same in both directions.
    Same(Path),
    /// Through relays. `relay` is the first one.
    Relay { relay: PeerName, header: RelayHeader },
}

impl ReplyPath {
    fn header_len(&self) -> usize {
        match self {
            Self::Same(path) => path.header_len(),
            Self::Relay { .. } => RELAYED_HEADERS,
        }
    }

    /// Returns whether it begins with the same relay as another path.
    fn shares_relay(&self, other: &Path) -> bool {
        matches!((self, other), (Self::Relay { relay, .. }, Path::Relay(route)) if route.first == *relay)
    }
}

/// Writes the frames of one batch to the TAP, and handles its other payloads.
pub(super) struct Delivery<'p, 'a> {
    shared: &'a Shared,
    queue_pair: &'a QueuePair,
    tables: &'a Tables,
    joiner: Joiner<'p>,
    pub(super) tally: &'a mut Counters,
    /// The position of the session from which the last frame arrived, and the length of its frames since another one.
    latest: (usize, u64),
    /// The last peer whose data was noted as a sign of life.
    noted: Option<PeerSlot>,
}

impl<'p, 'a> Delivery<'p, 'a> {
    pub(super) fn new(
        shared: &'a Shared,
        queue_pair: &'a QueuePair,
        tables: &'a Tables,
        tally: &'a mut Counters,
    ) -> Self {
        let joiner = Joiner::new(shared.offload.tap);
        Self { shared, queue_pair, tables, joiner, tally, latest: (0, 0), noted: None }
    }

    /// Checks a frame with its virtio-net header, and writes it to the TAP with [`Delivery::finish`] at the latest.
    /// Frames stay in the order of arrival.
    pub(super) fn pass(&mut self, place: usize, session: &Session, frame: &'p mut [u8]) {
        self.count_from(place, frame);
        let Err(frame) = self.joiner.extend(place, frame) else { return };
        self.flush();
        let checked = match check_frame(frame, session, self.tables) {
            Ok(checked) => checked,
            Err(reason) => return self.tally.drops.count(reason),
        };
        if self.write_divided(frame, checked) {
            return;
        }
        let frame = if checked.partial_checksum {
            match self.joiner.begin(place, frame, checked.destination) {
                Ok(()) => return,
                Err(frame) => frame,
            }
        } else {
            frame
        };
        self.write(frame);
    }

    /// Notes data of a peer as a sign of life, if it came on the path that packets to the peer take.
    #[inline]
    pub(super) fn note_arrival(&mut self, session: &Session, is_same: impl FnOnce(&Path) -> bool) {
        if self.noted != session.slot
            && let Some(peer) = session.slot.and_then(|slot| self.tables.peer(slot))
            && is_same(&peer.path)
        {
            self.noted = session.slot;
            peer.traffic.add_arrival();
        }
    }

    /// Sends the reply to a probe. Probes are rare, so each reply has its own system call.
    fn reply(&mut self, session: &Session, probe: Probe, path: &ReplyPath) {
        let (shared, tables) = (self.shared, self.tables);
        let Some(peer) = session.slot.and_then(|slot| tables.peer(slot)) else { return };
        if matches!(path, ReplyPath::Same(path) if peer.outer.avoided.covers(path, |_| None)) {
            return;
        }
        let mut packet = probe.reply(session.rx.opener.used()).packet(Kind::ProbeReply);
        let sealed = peer.sealer.seal_upkeep(&mut packet).map_err(seal_error_reason);
        shared.upkeep.add_sent(PROBE_LEN + path.header_len());
        let sent = sealed.and_then(|_| match path {
            ReplyPath::Same(path) => shared.send(tables, &peer.name, path, &packet, true),
            ReplyPath::Relay { relay, header } => {
                shared.send_relayed(tables, relay, *header, &packet)
            }
        });
        match sent {
            Ok(()) => self.tally.probes_answered += 1,
            Err(reason) => self.tally.drops.count(reason),
        }
    }

    /// Handles the body of a packet from a neighbour that contains a datagram or a fragment of one.
    pub(super) fn unpack(&mut self, body: &'p mut [u8], session: &Session, relay: &mut Relay) {
        let neighbour = session.rx.peer;
        let outcome = match self.handle(body, session, relay) {
            Ok(None) => return,
            Ok(Some(RelayedDatagram { origin, reply_header, datagram })) => {
                let reply_path = ReplyPath::Relay { relay: neighbour, header: reply_header };
                // A neighbour sends this node its own packets in this form if they are too long for the path. They can
                // be of any kind.
                let direct = origin == ShortId::from(&neighbour);
                match datagram {
                    RelayedBytes::Received(datagram) => {
                        self.handle_datagram(origin, datagram, &reply_path, direct.then_some(relay))
                    }
                    RelayedBytes::Reassembled(mut datagram) => self.handle_detached_datagram(
                        origin,
                        &mut datagram,
                        &reply_path,
                        direct.then_some(relay),
                    ),
                }
            }
            Err(reason) => Err(reason),
        };
        outcome.unwrap_or_else(|reason| self.tally.drops.count(reason));
    }

    fn handle<'b>(
        &mut self,
        body: &'b mut [u8],
        session: &Session,
        relay: &mut Relay,
    ) -> Result<Option<RelayedDatagram<'b>>, DropReason> {
        relay.handle(body, session, self.tables, self.shared, &self.queue_pair.socket, self.tally)
    }

    /// Handles a datagram at its destination. `relay` is set if the datagram may contain another relayed one.
    fn handle_datagram(
        &mut self,
        origin: ShortId,
        datagram: &'p mut [u8],
        reply_path: &ReplyPath,
        relay: Option<&mut Relay>,
    ) -> Result<(), DropReason> {
        match (self.open_datagram(origin, datagram)?, relay) {
            (None, _) => Ok(()),
            (Some(Opened { session, payload: Payload::Relay(body), .. }), Some(relay)) => {
                self.unpack_inner(body, session, reply_path, relay)
            }
            (Some(Opened { session, place, payload: Payload::Frame(frame) }), _) => {
                self.note_arrival(session, |path| reply_path.shares_relay(path));
                self.pass(place, session, frame);
                Ok(())
            }
            (Some(opened), _) => self.answer(opened, reply_path),
        }
    }

    /// Handles a datagram at its destination that is not in the receive buffer. No segments can be joined to a frame in
    /// it.
    fn handle_detached_datagram(
        &mut self,
        origin: ShortId,
        datagram: &mut [u8],
        reply_path: &ReplyPath,
        relay: Option<&mut Relay>,
    ) -> Result<(), DropReason> {
        match (self.open_datagram(origin, datagram)?, relay) {
            (None, _) => Ok(()),
            (Some(Opened { session, payload: Payload::Relay(body), .. }), Some(relay)) => {
                self.unpack_inner(body, session, reply_path, relay)
            }
            (Some(Opened { session, place, payload: Payload::Frame(frame) }), _) => {
                self.note_arrival(session, |path| reply_path.shares_relay(path));
                self.count_from(place, frame);
                // The pending frames arrived earlier.
                self.flush();
                let checked = check_frame(frame, session, self.tables)?;
                if !self.write_divided(frame, checked) {
                    self.write(frame);
                }
                Ok(())
            }
            (Some(opened), _) => self.answer(opened, reply_path),
        }
    }

    /// Opens a datagram at its destination. Reports a datagram of a control connection, and returns `None` for it.
    fn open_datagram<'b>(
        &self,
        origin: ShortId,
        datagram: &'b mut [u8],
    ) -> Result<Option<Opened<'b, 'a>>, DropReason> {
        if weft_forwarding::is_quic(datagram) {
            self.shared.upkeep.add_received(datagram.len() + RELAYED_HEADERS);
            let datagram = datagram.to_vec();
            (self.shared.events)(DataEvent::Datagram { origin, datagram });
            return Ok(None);
        }
        open(datagram, self.tables).map(Some)
    }

    /// Handles the body of a relayed packet that was too long for the path from the neighbour.
    fn unpack_inner(
        &mut self,
        body: &mut [u8],
        session: &Session,
        outer: &ReplyPath,
        relay: &mut Relay,
    ) -> Result<(), DropReason> {
        let arrived = self.handle(body, session, relay)?;
        let Some(RelayedDatagram { origin, reply_header: header, datagram }) = arrived else {
            return Ok(());
        };
        let reply_path = match outer {
            ReplyPath::Same(path) => ReplyPath::Same(path.clone()),
            ReplyPath::Relay { relay, .. } => ReplyPath::Relay { relay: *relay, header },
        };
        match datagram {
            RelayedBytes::Received(datagram) => {
                self.handle_detached_datagram(origin, datagram, &reply_path, None)
            }
            RelayedBytes::Reassembled(mut datagram) => {
                self.handle_detached_datagram(origin, &mut datagram, &reply_path, None)
            }
        }
    }

    /// Answers a probe, or reports a reply.
    pub(super) fn answer(
        &mut self,
        opened: Opened<'_, '_>,
        path: &ReplyPath,
    ) -> Result<(), DropReason> {
        let Opened { session, payload, .. } = opened;
        let peer = session.rx.peer;
        let via = match path {
            ReplyPath::Same(path) => Arrival::from(path),
            ReplyPath::Relay { .. } => Arrival::Relay,
        };
        let len = if let Payload::MtuProbe(_, len) = payload { len } else { PROBE_LEN };
        self.shared.upkeep.add_received(len + path.header_len());
        match payload {
            Payload::ProbeRequest { probe, kind } => {
                self.reply(session, probe, path);
                (self.shared.events)(DataEvent::ProbeRequest { peer, via, kind });
            }
            Payload::ProbeReply(Probe { token, packets: missing }) => {
                self.tally.probes_confirmed += 1;
                (self.shared.events)(DataEvent::ProbeReply { peer, token, missing });
            }
            // MTU probes are sent only where no relay or connection limits the length of packets itself.
            Payload::MtuProbe(probe, _)
                if matches!(via, Arrival::Direct(_) | Arrival::Kernel(_)) =>
            {
                self.reply(session, probe, path);
            }
            // No node puts a relayed packet into another one. Callers handle frames, because they know the lifetime of
            // the buffer.
            Payload::Frame(_) | Payload::Relay(_) | Payload::MtuProbe(..) => {
                return Err(DropReason::Malformed);
            }
        }
        Ok(())
    }

    fn write(&mut self, frame: &[u8]) {
        let bytes = frame.len().saturating_sub(VNET_HEADER_LEN) as u64;
        let taken = self.queue_pair.tap.send(frame).is_ok();
        self.count(Written { frames: 1, bytes, taken });
    }

    /// Writes a frame in fragments if it is too long for its receiver. Returns whether it is.
    #[inline]
    fn write_divided(&mut self, with_header: &mut [u8], checked: Checked) -> bool {
        let Some((header, frame)) = with_header.split_first_chunk_mut() else { return false };
        let Some(mtu) = self.tables.exceeded_mtu(frame) else { return false };
        if checked.partial_checksum {
            complete_checksum(*header, frame);
        }
        let mut taken = true;
        let divided = divide(frame, mtu, |headers, payload| {
            let parts = [&[0; VNET_HEADER_LEN], headers, payload].map(IoSlice::new);
            taken &= self.queue_pair.tap.send_parts(&parts).is_ok();
        });
        match divided {
            Some(()) => self.count(Written { frames: 1, bytes: frame.len() as u64, taken }),
            None => self.tally.drops.count(DropReason::TooBig),
        }
        true
    }

    /// Writes the pending frames, and completes the counters.
    pub(super) fn finish(mut self) {
        self.flush();
        self.add_latest();
    }

    /// Counts a frame for the peer that sent it.
    fn count_from(&mut self, place: usize, with_header: &[u8]) {
        if self.latest.0 != place {
            self.add_latest();
            self.latest = (place, 0);
        }
        self.latest.1 += with_header.len().saturating_sub(VNET_HEADER_LEN) as u64;
    }

    fn add_latest(&self) {
        let (place, bytes) = self.latest;
        let slot = self.tables.sessions().get(place).and_then(|session| session.slot);
        if let Some(peer) = slot.and_then(|slot| self.tables.peer(slot)) {
            peer.traffic.add_received(bytes);
        }
    }

    /// Writes the pending frames.
    fn flush(&mut self) {
        if let Some(written) = self.joiner.flush(|parts| self.queue_pair.tap.send_parts(parts)) {
            self.count(written);
        }
    }

    fn count(&mut self, written: Written) {
        let Written { frames, bytes, taken } = written;
        if taken {
            self.tally.received.packets += frames;
            self.tally.received.bytes += bytes;
        } else {
            self.tally.drops.add(DropReason::TapFailed, frames);
        }
    }
}

/// The result of checking a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::worker) struct Checked {
    /// Whether its transport checksum is partial.
    pub(in crate::worker) partial_checksum: bool,
    /// The destination MAC address with which it arrived.
    pub(in crate::worker) destination: [u8; 6],
}

/// Checks a frame with its virtio-net header. Replaces its destination MAC address if the actual one is known.
pub(in crate::worker) fn check_frame(
    with_header: &mut [u8],
    session: &Session,
    tables: &Tables,
) -> Result<Checked, DropReason> {
    let (header, frame) =
        with_header.split_first_chunk_mut::<VNET_HEADER_LEN>().ok_or(DropReason::Malformed)?;
    let mac = admit(frame, session.slot, tables)?;
    let partial_checksum = has_partial_checksum(*header, frame)?;
    let place = frame.first_chunk_mut::<6>().ok_or(DropReason::Malformed)?;
    let destination = *place;
    if let Some(mac) = mac {
        *place = mac.octets();
    }
    Ok(Checked { partial_checksum, destination })
}
