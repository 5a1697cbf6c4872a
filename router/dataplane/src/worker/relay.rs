//! Relayed and fragmented datagrams, which travel inside packets to a neighbour. This module sends, forwards and
//! reassembles them.

mod fragments;
mod limit;

use std::net::UdpSocket;
use std::sync::atomic::Ordering;
use std::time::Duration;

use weft_crypto::{HEADER_LEN, PeerName, Sealer, TAG_LEN};
use weft_forwarding::{Pair, Path, RelayRoute, SEAL_OVERHEAD, ShortId, is_quic, relayed_within};
use weft_netio::batch::{Marks, SendBatch};

use super::local_end::source_of;
use super::payload::{Kind, PROBE_LEN};
use super::{Shared, errors};
use crate::reassembly::Fragment;
use crate::relay::RelayHeader;
use crate::tables::Session;
use crate::{Counters, DropReason, PeerPath, Tables};
pub(super) use fragments::SharedFragments;
use limit::OriginLimits;

/// A packet to a neighbour before it is sealed: a relay header and a datagram or a fragment of one.
pub(super) struct RelayPacket<'a> {
    header: RelayHeader,
    datagram: &'a [u8],
}

impl RelayPacket<'_> {
    pub(super) fn len(&self) -> usize {
        SEAL_OVERHEAD + self.header.len() + self.datagram.len()
    }

    /// Writes the contents to `packet`, which has [`RelayPacket::len`] bytes, and seals it.
    pub(super) fn seal(&self, packet: &mut [u8], sealer: &Sealer) -> Result<(), DropReason> {
        let end = packet.len().checked_sub(TAG_LEN).ok_or(DropReason::Malformed)?;
        let plaintext = packet.get_mut(HEADER_LEN..end).ok_or(DropReason::Malformed)?;
        let (kind, body) = plaintext.split_first_mut().ok_or(DropReason::Malformed)?;
        *kind = Kind::Relay as u8;
        let room = self.header.write(body).ok_or(DropReason::Malformed)?;
        if room.len() != self.datagram.len() {
            return Err(DropReason::Malformed);
        }
        room.copy_from_slice(self.datagram);
        sealer.seal(packet).map(|_| ()).map_err(errors::seal_error_reason)
    }

    /// Returns the sealed packet in a new buffer. This is for rare packets, or for those that are copied anyway.
    pub(super) fn sealed(&self, sealer: &Sealer) -> Result<Vec<u8>, DropReason> {
        let mut packet = vec![0; self.len()];
        self.seal(&mut packet, sealer)?;
        Ok(packet)
    }

    /// Seals the packet, and sends it to a neighbour outside of a batch.
    pub(super) fn send(
        &self,
        shared: &Shared,
        tables: &Tables,
        to: &PeerPath,
        is_control: bool,
    ) -> Result<(), DropReason> {
        shared.send(tables, &to.name, &to.path, &self.sealed(&to.sealer)?, is_control)
    }
}

/// Returns the packets that carry a datagram to a neighbour: one, or several with fragments of similar length if one
/// would be too long. Returns none if more than 255 fragments would be needed.
pub(super) fn relay_packets<'a>(
    shared: &Shared,
    neighbour: &PeerPath,
    header: RelayHeader,
    datagram: &'a [u8],
) -> impl Iterator<Item = RelayPacket<'a>> {
    let longest = shared.max_datagram.min(neighbour.size.limit);
    let room = longest.saturating_sub(SEAL_OVERHEAD + header.len()).max(1);
    let fragments = datagram.len().div_ceil(room).max(1);
    let each = datagram.len().div_ceil(fragments).max(1);
    let count = u8::try_from(fragments).unwrap_or(0);
    let id = if count == 1 { 0 } else { shared.next_fragmented.fetch_add(1, Ordering::Relaxed) };
    (0..count).zip(datagram.chunks(each)).map(move |(index, datagram)| RelayPacket {
        header: header.for_fragment(Fragment { index, count }, id),
        datagram,
    })
}

/// Adds a packet for a neighbour to a batch. The packet is already in the batch's free space.
pub(super) fn push(
    batch: &mut SendBatch,
    len: usize,
    pair: &Pair,
    neighbour: &PeerPath,
    marks: Marks,
) {
    let marks = Marks { from: source_of(pair), ..marks };
    if neighbour.size.is_limited() || neighbour.outer.loses_batches {
        batch.push_alone(len, pair.remote, Marks { bucket: 0, ..marks });
    } else {
        batch.push_marked(len, pair.remote, marks);
    }
}

/// Returns the length of the longest packet that is not fragmented on `route`.
pub(super) fn unfragmented_len(shared: &Shared, tables: &Tables, route: &RelayRoute) -> usize {
    let first = tables.peer_named(&route.first).map_or(usize::MAX, |first| first.size.limit);
    relayed_within(shared.max_datagram.min(first), route.then.len())
}

/// Returns the next hop `peer`, which must be a neighbour: a peer that is reached without relays.
pub(super) fn next_hop(peer: Option<&PeerPath>) -> Result<&PeerPath, DropReason> {
    let neighbour = peer.filter(|peer| !peer.path.is_relayed());
    neighbour.ok_or(DropReason::RelayNoRoute)
}

/// Returns the relay header for a datagram from this node to the neighbour `to`.
pub(super) fn direct_header(tables: &Tables, to: &PeerName) -> RelayHeader {
    RelayHeader::new(tables.us(), ShortId::from(to), std::iter::empty())
}

/// Returns the relay header for a datagram from this node to `to` along `route`.
pub(super) fn header(tables: &Tables, to: &PeerName, route: &RelayRoute) -> RelayHeader {
    let then = route.then.iter().map(ShortId::from);
    RelayHeader::new(tables.us(), ShortId::from(to), then)
}

impl Shared {
    /// Sends a datagram through the relay `first`, or in fragments if that is its destination. Each packet costs a
    /// system call, so this is for rare datagrams only.
    pub(super) fn send_relayed(
        &self,
        tables: &Tables,
        first: &PeerName,
        header: RelayHeader,
        datagram: &[u8],
    ) -> Result<(), DropReason> {
        let relay = next_hop(tables.peer_named(first))?;
        for outer in relay_packets(self, relay, header, datagram) {
            outer.send(self, tables, relay, true)?;
        }
        Ok(())
    }
}

/// The state with which an ingress worker relays datagrams.
pub(super) struct Relay {
    out: SendBatch,
    limits: OriginLimits,
    /// The time since the start. It is read once for each batch: when the first packet to relay or the first fragment
    /// arrives.
    now: Option<Duration>,
    /// Whether the worker is overloaded. Each origin is then limited to its share.
    pub(super) overloaded: bool,
}

/// A complete relayed datagram.
pub(super) enum RelayedBytes<'a> {
    /// The datagram arrived in one packet, and is still in the receive buffer.
    Received(&'a mut [u8]),
    /// The datagram was reassembled from fragments.
    Reassembled(Vec<u8>),
}

/// A relayed datagram at its destination, with the header for a reply.
pub(super) struct RelayedDatagram<'a> {
    pub(super) origin: ShortId,
    pub(super) reply_header: RelayHeader,
    pub(super) datagram: RelayedBytes<'a>,
}

impl Relay {
    pub(super) fn new(shared: &Shared) -> Self {
        let out =
            SendBatch::new(4 * crate::frame::MAX_SEALED, shared.local, shared.offload.udp.gso);
        Self { out, limits: OriginLimits::default(), now: None, overloaded: false }
    }

    /// Handles the body of a relayed packet that arrived in `session`. Forwards the datagram, or returns it if this
    /// node is its destination and it is complete.
    pub(super) fn handle<'a>(
        &mut self,
        body: &'a mut [u8],
        session: &Session,
        tables: &Tables,
        shared: &Shared,
        socket: &UdpSocket,
        tally: &mut Counters,
    ) -> Result<Option<RelayedDatagram<'a>>, DropReason> {
        let (header, datagram) = RelayHeader::parse(body).ok_or(DropReason::Malformed)?;
        if header.destination == tables.us() {
            let (origin, reply_header) = (header.origin, header.for_reply());
            let datagram = if header.fragment == Fragment::ONLY {
                RelayedBytes::Received(datagram)
            } else {
                let (neighbour, now) = (ShortId::from(&session.rx.peer), self.now(shared));
                let reassembly = &shared.reassembly;
                match reassembly.join(neighbour, &header, datagram, now, &mut tally.drops) {
                    Some(datagram) => RelayedBytes::Reassembled(datagram),
                    None => return Ok(None),
                }
            };
            return Ok(Some(RelayedDatagram { origin, reply_header, datagram }));
        }
        if tables.is_metered {
            return Err(DropReason::RelayNoRoute);
        }
        // Otherwise a neighbour could use up another node's share.
        if header.is_at_first_relay() && header.origin != ShortId::from(&session.rx.peer) {
            return Err(DropReason::Spoofed);
        }
        let now = self.now(shared);
        if !self.limits.allow(header.origin, datagram.len(), now, self.overloaded) {
            return Err(DropReason::RelayLimit);
        }
        let (header, next) = header.forward_from(tables.us());
        let next = next_hop(tables.peer_short(next))?;
        let outer = RelayPacket { header, datagram };
        next.size.note(outer.len());
        match (&next.path, next.path.batch_ends()) {
            (Path::Direct(_), _) if outer.len() > next.size.limit => {
                let packet = outer.sealed(&next.sealer)?;
                let direct = direct_header(tables, &next.name);
                shared.send_relayed(tables, &next.name, direct, &packet)?;
            }
            (_, Some(pair)) => {
                let len = outer.len();
                if self.out.room(len).is_none() {
                    self.flush(socket, tally);
                }
                let packet = self.out.room(len).ok_or(DropReason::TooBig)?;
                outer.seal(packet, &next.sealer)?;
                push(&mut self.out, len, pair, next, Marks::default());
            }
            (_, None) => {
                let is_control = datagram.len() == PROBE_LEN
                    || header.fragment == Fragment::ONLY && is_quic(datagram);
                outer.send(shared, tables, next, is_control)?;
            }
        }
        tally.relayed.packets += 1;
        tally.relayed.bytes += datagram.len() as u64;
        Ok(None)
    }

    fn now(&mut self, shared: &Shared) -> Duration {
        *self.now.get_or_insert_with(|| shared.started.elapsed())
    }

    /// Sends the packets to relay, and forgets the time.
    pub(super) fn flush(&mut self, socket: &UdpSocket, tally: &mut Counters) {
        self.now = None;
        if !self.out.is_empty() {
            let drops = &mut tally.drops;
            self.out.send(socket, |error| drops.count(errors::send_error_reason(&error)));
        }
    }
}
