//! The payload of a sealed packet (`docs/dev/protocol/data.md`).

use weft_crypto::{HEADER_LEN, TAG_LEN};
use weft_forwarding::{FRAME_OVERHEAD, ProbeKind, SEAL_OVERHEAD};
use weft_netio::tap::VNET_HEADER_LEN;

use super::form;
use crate::DropReason;

/// The start of the plaintext. Its first byte is the kind of payload.
const KIND_AT: usize = HEADER_LEN;
/// The length of a probe's contents, in bytes: a token, and a number of packets.
const PROBE_BODY_LEN: usize = 8;
/// The length of a sealed probe, in bytes.
pub(super) const PROBE_LEN: usize = SEAL_OVERHEAD + PROBE_BODY_LEN;

const _: () = assert!(FRAME_OVERHEAD == SEAL_OVERHEAD + VNET_HEADER_LEN);

/// The kinds of payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(super) enum Kind {
    Frame = form::WHOLE,
    ProbeRequest = 0x02,
    ProbeReply = 0x03,
    UrgentRequest = 0x04,
    Relay = 0x05,
    MtuProbe = 0x06,
    ChosenRequest = 0x07,
}

/// A parsed payload.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Payload<'a> {
    /// A virtio-net header and the frame behind it.
    Frame(&'a mut [u8]),
    ProbeRequest {
        probe: Probe,
        kind: ProbeKind,
    },
    ProbeReply(Probe),
    /// An MTU probe: the peer replies if a packet of this length arrives.
    MtuProbe(Probe, usize),
    /// A relay header and the datagram behind it.
    Relay(&'a mut [u8]),
}

impl<'a> Payload<'a> {
    /// Parses an opened packet, whose header and tag may be overwritten.
    pub(super) fn parse(packet: &'a mut [u8]) -> Result<Self, DropReason> {
        let place = KIND_AT..packet.len().saturating_sub(TAG_LEN);
        if packet.get(place.clone()).and_then(<[u8]>::first).copied().is_some_and(form::is_compact)
        {
            return form::restore(packet).map(Payload::Frame);
        }
        let plaintext = packet.get_mut(place).unwrap_or_default();
        let (kind, body) = plaintext.split_first_mut().ok_or(DropReason::UnknownKind)?;
        match *kind {
            kind if kind == Kind::Frame as u8 => Ok(Payload::Frame(body)),
            kind if kind == Kind::ProbeRequest as u8 => Self::request(body, ProbeKind::Normal),
            kind if kind == Kind::UrgentRequest as u8 => Self::request(body, ProbeKind::Urgent),
            kind if kind == Kind::ChosenRequest as u8 => Self::request(body, ProbeKind::Chosen),
            kind if kind == Kind::Relay as u8 => Ok(Payload::Relay(body)),
            kind if kind == Kind::MtuProbe as u8 => {
                let probe = body.get(..PROBE_BODY_LEN).unwrap_or_default();
                Probe::parse(probe)
                    .map(|probe| Payload::MtuProbe(probe, SEAL_OVERHEAD + body.len()))
            }
            kind if kind == Kind::ProbeReply as u8 => Probe::parse(body).map(Payload::ProbeReply),
            _ => Err(DropReason::UnknownKind),
        }
    }

    fn request(body: &[u8], kind: ProbeKind) -> Result<Self, DropReason> {
        Probe::parse(body).map(|probe| Payload::ProbeRequest { probe, kind })
    }
}

/// The contents of a probe or a reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Probe {
    /// Identifies the reply to a request.
    pub(super) token: u32,
    /// In a request: the number of packets sealed before it under the same key, without probes and replies, modulo
    /// 2^32. In a reply: the number of those that have not arrived.
    pub(super) packets: u32,
}

impl Probe {
    /// Returns a request. `sent` is the number of packets sealed before it.
    pub(super) fn request(token: u32, sent: u64) -> Self {
        Self { token, packets: low_half(sent) }
    }

    /// Returns the reply to this request. `received` is the number of packets that have arrived. It can be higher than
    /// the number in the request, because packets may overtake each other.
    pub(super) fn reply(self, received: u64) -> Self {
        let missing = self.packets.wrapping_sub(low_half(received));
        let packets = if missing > u32::MAX / 2 { 0 } else { missing };
        Self { packets, ..self }
    }

    fn parse(body: &[u8]) -> Result<Self, DropReason> {
        let body: [u8; PROBE_BODY_LEN] = body.try_into().map_err(|_| DropReason::Malformed)?;
        let [a, b, c, d, packets @ ..] = body;
        let token = u32::from_le_bytes([a, b, c, d]);
        Ok(Self { token, packets: u32::from_le_bytes(packets) })
    }

    /// Returns a packet of this kind that is ready to be sealed.
    pub(super) fn packet(self, kind: Kind) -> [u8; PROBE_LEN] {
        let mut packet = [0; PROBE_LEN];
        let body = self.token.to_le_bytes().into_iter().chain(self.packets.to_le_bytes());
        let plaintext = std::iter::once(kind as u8).chain(body);
        for (place, byte) in packet.iter_mut().skip(KIND_AT).zip(plaintext) {
            *place = byte;
        }
        packet
    }

    /// Returns an MTU probe of `len` bytes, or of the length of an ordinary probe if that is longer. It is ready to be
    /// sealed.
    pub(super) fn mtu_packet(self, len: usize) -> Vec<u8> {
        let mut packet = self.packet(Kind::MtuProbe).to_vec();
        packet.resize(len.max(PROBE_LEN), 0);
        packet
    }
}

/// Returns a number modulo 2^32.
fn low_half(number: u64) -> u32 {
    let [a, b, c, d, ..] = number.to_le_bytes();
    u32::from_le_bytes([a, b, c, d])
}
