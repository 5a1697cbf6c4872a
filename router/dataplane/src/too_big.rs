//! ICMP errors for packets that are longer than the path MTU: "fragmentation needed" (RFC 792, RFC 1191) and "packet
//! too big" (RFC 4443 section 3.2). The same for packets to a network that no node leads to.
//!
//! An error about the length only saves work. The packet is sent in fragments anyway, so a Pod that ignores the error loses nothing.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use weft_forwarding::{ETHERNET_LEN, IPV4_LEN, IPV6_LEN};
use weft_rate::{Allowance, Rate};

use crate::frame::{Content, Frame, ICMPV6, ethertype, part};
use crate::offload::checksum::sum;

/// The smallest MTU that an error reports, in bytes. Shorter packets are fragmented without an error. Every host must
/// accept 576 bytes of IPv4 (RFC 791 section 3.1), and every link must carry 1,280 bytes of IPv6 (RFC 8200 section 5).
const MIN_MTU_V4: usize = 576;
const MIN_MTU_V6: usize = 1280;

/// The length of the header of either ICMP message, in bytes.
const ICMP_LEN: usize = 8;
/// The maximum length of the quoted packet, in bytes. It keeps the error within 576 bytes (RFC 1812 section 4.3.2.3).
const QUOTE: usize = 576 - IPV4_LEN - ICMP_LEN;
/// The length of the longest frame that [`notice`] returns, in bytes.
pub(crate) const MAX_LEN: usize = ETHERNET_LEN + IPV6_LEN + ICMP_LEN + QUOTE;

/// The IP protocol number of ICMP.
const ICMP: u8 = 1;
/// The ICMP types that are errors. An error must not cause another one (RFC 1122 section 3.2.2).
const ERRORS: [u8; 5] = [3, 4, 5, 11, 12];
/// The hop limit of the errors, and their type of service: network control (RFC 1812 section 4.3.2.5).
const HOPS: u8 = 64;
const CONTROL: u8 = 0xc0;

/// The rate of errors.
const RATE: Rate = Rate { per_second: 100, burst: 50 };

/// The errors that a worker has sent.
#[derive(Default)]
pub(crate) struct Notices {
    allowance: Allowance,
    /// The time of the current batch, if the clock was read for it.
    now: Option<Duration>,
}

impl Notices {
    /// Starts a new batch of frames.
    pub(crate) fn next_batch(&mut self) {
        self.now = None;
    }

    /// Returns whether one more error may be sent, and counts it. Calls `clock` at most once for each batch.
    pub(crate) fn allow(&mut self, clock: impl FnOnce() -> Duration) -> bool {
        self.allowance.try_take(RATE, 1, *self.now.get_or_insert_with(clock))
    }
}

/// Returns the frame with an error for the sender of `frame`. The longest frame that results from `frame` has `longest`
/// bytes, but the path carries only `room` bytes. Returns `None` if the sender does not need an error, or must not get
/// one.
///
/// The source of the error is the host's address at the bridge, or the packet's destination if the host has none.
/// `gateway` returns the host's address: IPv6 for `true`, IPv4 for `false`.
pub(crate) fn notice(
    frame: &[u8],
    longest: usize,
    room: usize,
    gateway: impl FnOnce(bool) -> Option<IpAddr>,
) -> Option<Vec<u8>> {
    let lengths = (longest.checked_sub(ETHERNET_LEN)?, room.saturating_sub(ETHERNET_LEN));
    error(frame, Some(lengths), gateway)
}

/// Returns the frame with the error "network unreachable" for the sender of `frame`, as [`notice`] does.
pub(crate) fn refusal(
    frame: &[u8],
    gateway: impl FnOnce(bool) -> Option<IpAddr>,
) -> Option<Vec<u8>> {
    error(frame, None, gateway)
}

/// Returns an error. `lengths` has that of the longest packet and the MTU, if the error is about them.
fn error(
    frame: &[u8],
    lengths: Option<(usize, usize)>,
    gateway: impl FnOnce(bool) -> Option<IpAddr>,
) -> Option<Vec<u8>> {
    let parsed = Frame::parse(frame).ok()?;
    if parsed.destination.is_group() {
        return None;
    }
    let packet = frame.get(ETHERNET_LEN..)?;
    let quote = packet.get(..QUOTE.min(packet.len()))?;
    let fits = |least| lengths.is_some_and(|(longest, _)| longest <= least);
    let mtu = |least: usize| lengths.map(|(_, mtu)| mtu.max(least));
    let mut out = Vec::with_capacity(MAX_LEN);
    out.extend(parsed.source.octets());
    out.extend(parsed.destination.octets());
    match parsed.content {
        Content::Ipv4 { source, destination } => {
            let may_split =
                lengths.is_some() && packet.get(6).is_none_or(|flags| flags & 0x40 == 0);
            if fits(MIN_MTU_V4) || may_split || !needs_error_v4(packet, source, destination) {
                return None;
            }
            let from = match gateway(false) {
                Some(IpAddr::V4(gateway)) => gateway,
                _ => destination,
            };
            out.extend(ethertype::IPV4.to_be_bytes());
            ipv4(&mut out, from, source, mtu(MIN_MTU_V4), quote)?;
        }
        Content::Ipv6 { source, destination, icmp, .. } => {
            let unicast = |ip: Ipv6Addr| !ip.is_multicast() && !ip.is_unspecified();
            // RFC 4443 section 2.1: types below 128 are errors.
            let error = icmp.is_some_and(|icmp| icmp.kind < 128);
            if fits(MIN_MTU_V6) || error || !unicast(source) || !unicast(destination) {
                return None;
            }
            let from = match gateway(true) {
                Some(IpAddr::V6(gateway)) => gateway,
                _ => destination,
            };
            out.extend(ethertype::IPV6.to_be_bytes());
            ipv6(&mut out, from, source, mtu(MIN_MTU_V6), quote)?;
        }
        Content::Arp(_) | Content::Sealed | Content::Vlan | Content::Other => return None,
    }
    Some(out)
}

/// Returns whether the sender of an IPv4 packet gets an error. The packet must not be a
/// later fragment, and must have a unicast source address.
fn needs_error_v4(packet: &[u8], source: Ipv4Addr, destination: Ipv4Addr) -> bool {
    let Some(header) = packet.first_chunk::<IPV4_LEN>() else { return false };
    let flags = u16::from_be_bytes([header[6], header[7]]);
    let offset = flags & 0x1fff;
    let kind = packet.get(usize::from(header[0] & 0x0f) * 4);
    let error = header[9] == ICMP && kind.is_none_or(|kind| ERRORS.contains(kind));
    let group = |ip: Ipv4Addr| ip.is_multicast() || ip.is_broadcast() || ip.is_unspecified();
    offset == 0 && !error && !group(source) && !group(destination)
}

fn ipv4(
    out: &mut Vec<u8>,
    from: Ipv4Addr,
    to: Ipv4Addr,
    mtu: Option<usize>,
    quote: &[u8],
) -> Option<()> {
    let len = u16::try_from(IPV4_LEN + ICMP_LEN + quote.len()).ok()?.to_be_bytes();
    let mut header = [0x45, CONTROL, len[0], len[1], 0, 0, 0x40, 0, HOPS, ICMP]
        .into_iter()
        .chain([0, 0])
        .chain(from.octets())
        .chain(to.octets())
        .collect::<Vec<u8>>();
    put_sum(&mut header, 10, 0)?;
    out.extend(header);
    let code = if mtu.is_some() { 4 } else { 0 };
    let mtu = u16::try_from(mtu.unwrap_or(0)).unwrap_or(u16::MAX).to_be_bytes();
    let mut message = vec![3, code, 0, 0, 0, 0, mtu[0], mtu[1]];
    message.extend(quote);
    put_sum(&mut message, 2, 0)?;
    out.extend(message);
    Some(())
}

fn ipv6(
    out: &mut Vec<u8>,
    from: Ipv6Addr,
    to: Ipv6Addr,
    mtu: Option<usize>,
    quote: &[u8],
) -> Option<()> {
    let len = u16::try_from(ICMP_LEN + quote.len()).ok()?.to_be_bytes();
    out.extend([0x60, 0, 0, 0, len[0], len[1], ICMPV6, HOPS]);
    out.extend(from.octets());
    out.extend(to.octets());
    let mut message = vec![if mtu.is_some() { 2 } else { 1 }, 0, 0, 0];
    message.extend(u32::try_from(mtu.unwrap_or(0)).ok()?.to_be_bytes());
    message.extend(quote);
    // RFC 8200 section 8.1.
    let pseudo = [&from.octets()[..], &to.octets(), &[0, 0, len[0], len[1], 0, 0, 0, ICMPV6]];
    let start = pseudo.iter().fold(0, |start, bytes| sum(bytes, start));
    put_sum(&mut message, 2, start)?;
    out.extend(message);
    Some(())
}

/// Writes the checksum of `bytes` to offset `at`, where `bytes` are zero. `start` is the sum of a pseudo-header.
fn put_sum(bytes: &mut [u8], at: usize, start: u16) -> Option<()> {
    let sum = !sum(bytes, start);
    part::<2>(bytes, at)?;
    bytes.get_mut(at..)?.first_chunk_mut().map(|place| *place = sum.to_be_bytes())
}

#[cfg(test)]
mod tests;
