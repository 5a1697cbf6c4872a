//! The positions of the headers and the payload in a TCP or UDP frame.

use weft_forwarding::{ETHERNET_LEN, IPV6_LEN};

use super::checksum;
use crate::frame::{ethertype, part};

/// IP protocol numbers.
const TCP: u8 = 6;
const UDP: u8 = 17;
/// The maximum number of IPv6 extension headers that are read, as for the forwarding decision.
const MAX_EXTENSIONS: usize = 8;

/// A transport protocol that supports checksum and segmentation offload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Protocol {
    Tcp,
    Udp,
}

impl Protocol {
    /// Returns its number in the IP header.
    pub(super) const fn number(self) -> u8 {
        match self {
            Protocol::Tcp => TCP,
            Protocol::Udp => UDP,
        }
    }

    /// Returns the offset of the checksum in the transport header.
    pub(super) const fn checksum_at(self) -> usize {
        match self {
            Protocol::Tcp => 16,
            Protocol::Udp => 6,
        }
    }
}

/// The layout of a frame with one unfragmented TCP or UDP packet. All positions are offsets from the start of the
/// frame.
///
/// Invariant: `ETHERNET_LEN < l4 < payload <= end <= 65,549`. The parsed frame has at least `end` bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Layout {
    pub(super) v6: bool,
    pub(super) transport: Protocol,
    /// The start of the transport header.
    pub(super) l4: usize,
    /// The start of the transport payload.
    pub(super) payload: usize,
    /// The end of the IP packet. Padding may follow.
    pub(super) end: usize,
}

impl Layout {
    /// Parses the headers. Returns `None` unless the frame has one unfragmented TCP or UDP packet.
    pub(super) fn parse(frame: &[u8]) -> Option<Self> {
        let kind = u16::from_be_bytes(part(frame, 12)?);
        let (v6, protocol, l4, end) = match kind {
            ethertype::IPV4 => {
                let (protocol, l4, end) = ipv4(frame)?;
                (false, protocol, l4, end)
            }
            ethertype::IPV6 => {
                let (protocol, l4, end) = ipv6(frame)?;
                (true, protocol, l4, end)
            }
            _ => return None,
        };
        let (transport, header_len) = match protocol {
            TCP => (Protocol::Tcp, usize::from(*frame.get(l4 + 12)? >> 4) * 4),
            UDP => (Protocol::Udp, 8),
            _ => return None,
        };
        let payload = l4 + header_len;
        let shortest = match transport {
            Protocol::Tcp => 20,
            Protocol::Udp => 8,
        };
        let fits = header_len >= shortest && payload <= end && end <= frame.len();
        fits.then_some(Self { v6, transport, l4, payload, end })
    }

    /// Returns the position of the transport checksum.
    pub(super) const fn checksum(&self) -> usize {
        self.l4 + self.transport.checksum_at()
    }

    /// Returns whether the frame ends with the packet, and the packet's inner lengths and its IPv4 header checksum are
    /// correct. Headers can then be derived from each other.
    pub(super) fn is_regular(&self, frame: &[u8]) -> bool {
        let udp_len_correct = match self.transport {
            Protocol::Tcp => true,
            Protocol::Udp => {
                part(frame, self.l4 + 4).map(u16::from_be_bytes).map(usize::from)
                    == Some(self.end - self.l4)
            }
        };
        self.end == frame.len() && udp_len_correct && (self.v6 || header_sum_right(frame, self.l4))
    }
}

/// Returns whether the checksum of the IPv4 header that ends at `l4` is correct.
pub(super) fn header_sum_right(frame: &[u8], l4: usize) -> bool {
    frame.get(ETHERNET_LEN..l4).is_some_and(|header| checksum::sum(header, 0) == 0xffff)
}

/// Returns the protocol, the start of the transport header and the end of an IPv4 packet (RFC 791 section 3.1).
fn ipv4(frame: &[u8]) -> Option<(u8, usize, usize)> {
    let header: [u8; 20] = part(frame, ETHERNET_LEN)?;
    let header_len = usize::from(header[0] & 0x0f) * 4;
    let total = usize::from(u16::from_be_bytes([header[2], header[3]]));
    let fragment = u16::from_be_bytes([header[6], header[7]]) & 0x3fff != 0;
    let valid = header[0] >> 4 == 4 && header_len >= 20 && !fragment;
    valid.then_some((header[9], ETHERNET_LEN + header_len, ETHERNET_LEN + total))
}

/// Returns the protocol, the start of the transport header and the end of an IPv6 packet (RFC 8200 sections 3 and 4).
fn ipv6(frame: &[u8]) -> Option<(u8, usize, usize)> {
    let header: [u8; 8] = part(frame, ETHERNET_LEN)?;
    if header[0] >> 4 != 6 {
        return None;
    }
    let payload_len = usize::from(u16::from_be_bytes([header[4], header[5]]));
    let start = ETHERNET_LEN + IPV6_LEN;
    let (mut next, mut at) = (header[6], start);
    for _ in 0..MAX_EXTENSIONS {
        // Hop-by-hop options, routing, destination options.
        if !matches!(next, 0 | 43 | 60) {
            break;
        }
        let [following, len] = part(frame, at)?;
        next = following;
        at += (usize::from(len) + 1) * 8;
    }
    Some((next, at, start + payload_len))
}
