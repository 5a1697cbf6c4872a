//! Divides IP packets that are longer than the MTU of the Pod that receives them. The bridge would drop them silently.
//!
//! Nodes can have different MTUs. The receiving node does what the sender would have done with the smaller one, also for
//! IPv6 and for packets that forbid it. So the first packet arrives, and no firewall can swallow an ICMP error.

use std::sync::atomic::{AtomicU32, Ordering};

use weft_forwarding::{ETHERNET_LEN, IPV4_LEN, IPV6_LEN};

use crate::frame::{ethertype, part};
use crate::offload::checksum::sum;

/// The length of the longest headers of a fragment: Ethernet, and IPv4 with all options.
const MAX_HEADERS: usize = ETHERNET_LEN + 60;
/// The type and the length of IPv6's fragment header (RFC 8200 section 4.5).
const FRAGMENT: u8 = 44;
const FRAGMENT_LEN: usize = 8;
/// The extension headers that each fragment would have to repeat: hop-by-hop options, and routing.
const UNFRAGMENTABLE: [u8; 2] = [0, 43];
/// The flags of IPv4, and the bits of its offset (RFC 791 section 3.1).
const DONT_FRAGMENT: u16 = 0x4000;
const MORE_FRAGMENTS: u16 = 0x2000;
const OFFSET: u16 = 0x1fff;

/// The next identification for a packet that has none. Workers share it, because they may handle the same addresses.
static IDENTIFICATION: AtomicU32 = AtomicU32::new(1);

/// Passes the headers and the payload of each fragment of a frame to `write`. No fragment has more than `mtu` bytes after its
/// Ethernet header. The frame's checksums must be complete. Returns `None` if it cannot be divided.
pub(crate) fn divide(frame: &[u8], mtu: usize, mut write: impl FnMut(&[u8], &[u8])) -> Option<()> {
    let mut buffer = [0; MAX_HEADERS];
    let whole = match u16::from_be_bytes(part(frame, ETHERNET_LEN - 2)?) {
        ethertype::IPV4 => ipv4(frame, &mut buffer)?,
        ethertype::IPV6 => ipv6(frame, &mut buffer)?,
        _ => return None,
    };
    // Offsets count in units of 8 bytes.
    let room = Some(mtu.checked_sub(whole.header_len)? & !7).filter(|room| *room > 0)?;
    let end = u16::try_from(whole.offset + whole.payload.len()).ok()?;
    let headers = buffer.get_mut(..ETHERNET_LEN + whole.header_len)?;
    for (offset, payload) in (whole.offset..).step_by(room).zip(whole.payload.chunks(room)) {
        let has_more = whole.has_more || offset + payload.len() < end.into();
        let offset = u16::try_from(offset).ok()?;
        let header = headers.get_mut(ETHERNET_LEN..)?;
        if whole.is_ipv6 {
            put(header, 4, u16::try_from(FRAGMENT_LEN + payload.len()).ok()?)?;
            put(header, IPV6_LEN + 2, offset | u16::from(has_more))?;
        } else {
            put(header, 2, u16::try_from(whole.header_len + payload.len()).ok()?)?;
            put(header, 6, (offset / 8) | if has_more { MORE_FRAGMENTS } else { 0 })?;
            put(header, 10, 0)?;
            put(header, 10, !sum(header, 0))?;
        }
        write(headers, payload);
    }
    Some(())
}

/// A packet, which may itself be a fragment.
struct Whole<'a> {
    is_ipv6: bool,
    /// The length of each fragment's IP headers.
    header_len: usize,
    /// The offset of the payload in the original packet, in bytes.
    offset: usize,
    has_more: bool,
    payload: &'a [u8],
}

/// Reads an IPv4 packet, and writes the headers of its fragments to `headers`.
fn ipv4<'a>(frame: &'a [u8], headers: &mut [u8; MAX_HEADERS]) -> Option<Whole<'a>> {
    let packet = frame.get(ETHERNET_LEN..)?;
    let header_len =
        Some(usize::from(packet.first()? & 0x0f) * 4).filter(|len| *len >= IPV4_LEN)?;
    let (len, flags) = (word(packet, 2)?, word(packet, 6)?);
    let end = ETHERNET_LEN + header_len;
    headers.get_mut(..end)?.copy_from_slice(frame.get(..end)?);
    // Senders need not choose an identification for packets that stay whole (RFC 6864).
    if flags == DONT_FRAGMENT {
        let [.., high, low] = identification();
        put(headers, ETHERNET_LEN + 4, u16::from_be_bytes([high, low]))?;
    }
    Some(Whole {
        is_ipv6: false,
        header_len,
        offset: usize::from(flags & OFFSET) * 8,
        has_more: flags & MORE_FRAGMENTS != 0,
        payload: packet.get(header_len..len.into())?,
    })
}

/// Reads an IPv6 packet, and writes the headers of its fragments to `headers`.
fn ipv6<'a>(frame: &'a [u8], headers: &mut [u8; MAX_HEADERS]) -> Option<Whole<'a>> {
    const END: usize = ETHERNET_LEN + IPV6_LEN;
    const NEXT: usize = ETHERNET_LEN + 6;
    let payload = frame.get(END..END + usize::from(word(frame, ETHERNET_LEN + 4)?))?;
    let (fragment, payload) = match *frame.get(NEXT)? {
        FRAGMENT => payload.split_first_chunk().map(|(header, rest)| (*header, rest))?,
        next if UNFRAGMENTABLE.contains(&next) => return None,
        next => {
            let [a, b, c, d] = identification();
            ([next, 0, 0, 0, a, b, c, d], payload)
        }
    };
    headers[..END].copy_from_slice(frame.get(..END)?);
    headers[NEXT] = FRAGMENT;
    headers[END..END + FRAGMENT_LEN].copy_from_slice(&fragment);
    let place = word(&fragment, 2)?;
    let (offset, has_more) = (usize::from(place & !7), place & 1 != 0);
    Some(Whole { is_ipv6: true, header_len: IPV6_LEN + FRAGMENT_LEN, offset, has_more, payload })
}

fn identification() -> [u8; 4] {
    IDENTIFICATION.fetch_add(1, Ordering::Relaxed).to_be_bytes()
}

fn word(bytes: &[u8], at: usize) -> Option<u16> {
    part(bytes, at).map(u16::from_be_bytes)
}

fn put(bytes: &mut [u8], at: usize, word: u16) -> Option<()> {
    bytes.get_mut(at..)?.first_chunk_mut().map(|place| *place = word.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offload::testing::Flow;

    fn fragments(frame: &[u8], mtu: usize) -> Option<Vec<Vec<u8>>> {
        let mut all = Vec::new();
        divide(frame, mtu, |headers, payload| all.push([headers, payload].concat())).map(|()| all)
    }

    fn read(frame: &[u8]) -> Option<Whole<'_>> {
        let is_ipv6 = word(frame, 12) == Some(ethertype::IPV6);
        if is_ipv6 {
            ipv6(frame, &mut [0; MAX_HEADERS])
        } else {
            ipv4(frame, &mut [0; MAX_HEADERS])
        }
    }

    #[test]
    fn fragments_of_fragments_still_make_up_the_packet() {
        for flow in Flow::all() {
            let (_, frame) = flow.gso_frame(3000, 3000);
            let Some(first) = fragments(&frame, 1395) else {
                assert!(UNFRAGMENTABLE.contains(&frame[20]), "{flow:?}");
                continue;
            };
            let all: Vec<_> = first.iter().flat_map(|it| fragments(it, 1280).unwrap()).collect();
            assert_eq!(all.len(), 5, "{flow:?}");
            let mut joined = Vec::<u8>::new();
            for (place, fragment) in all.iter().enumerate() {
                let Whole { is_ipv6, header_len, offset, has_more, payload } =
                    read(fragment).unwrap();
                assert!(fragment.len() <= ETHERNET_LEN + 1280);
                assert_eq!((offset, has_more), (joined.len(), place < 4));
                assert!(is_ipv6 || sum(&fragment[ETHERNET_LEN..][..header_len], 0) == u16::MAX);
                joined.extend(payload);
            }
            assert_eq!(joined, read(&frame).unwrap().payload);
        }
    }

    #[test]
    fn truncated_packets_and_tiny_mtus_are_refused() {
        for flow in Flow::all() {
            let (_, frame) = flow.gso_frame(200, 200);
            (0..frame.len()).for_each(|len| assert_eq!(fragments(&frame[..len], 100), None));
            (0..28).for_each(|mtu| assert_eq!(fragments(&frame, mtu), None));
        }
    }
}
