//! The two forms of a frame in a packet (`docs/dev/protocol/data.md`, section 2).
//!
//! The compact form leaves out what the receiver can derive from the IP packet: the virtio-net header, the EtherType, and
//! mostly both MAC addresses. The receiver restores the frame byte by byte, and only then checks it.

use std::net::IpAddr;
use std::ops::Range;

use weft_crypto::{HEADER_LEN, TAG_LEN};
use weft_forwarding::{ETHERNET_LEN, FRAME_OVERHEAD};
use weft_layout::mac_for;
use weft_netio::tap::VNET_HEADER_LEN;

use crate::DropReason;
use crate::frame::{ethertype, part};
use crate::offload::{COMPLETE, VnetHeader, partial_header_of};

/// The first byte of a payload with a whole frame.
pub(super) const WHOLE: u8 = 0x01;

/// The length of one MAC address, and of both.
const MAC_LEN: usize = 6;
const MACS_LEN: usize = 2 * MAC_LEN;

/// In the compact form, the kind takes the place of the IP version. Its upper two bits are one more than the number of
/// MAC addresses that follow the IP packet, so they are zero only for other kinds.
const MACS_SHIFT: u8 = 6;
const IS_IPV6: u8 = 0x20;
const IS_PARTIAL: u8 = 0x10;
/// The bits that belong to the IP header.
const OF_IP: u8 = 0x0f;

/// The start of the IP packet in a frame behind its virtio-net header.
const IP_AT: usize = VNET_HEADER_LEN + ETHERNET_LEN;
// A frame is restored within its packet, in place of the header and the tag.
const _: () = assert!(ETHERNET_LEN <= HEADER_LEN && IP_AT <= HEADER_LEN + TAG_LEN);

/// The form of a frame in a packet. All segments of a GSO frame have the same one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Form {
    /// The virtio-net header and the whole frame.
    Whole,
    /// The IP packet, and this number of MAC addresses: none, the source, or both.
    Compact { macs: u8 },
}

impl Form {
    /// Returns the shortest form from which `frame` can be restored.
    pub(crate) fn shortest(frame: &[u8]) -> Self {
        let Some((ethernet, ip)) = frame.split_first_chunk::<ETHERNET_LEN>() else {
            return Self::Whole;
        };
        let Some(derived) = ethernet_header(ip) else { return Self::Whole };
        let follows = |field: Range<usize>| ethernet.get(field.clone()) == derived.get(field);
        match [0..MAC_LEN, MAC_LEN..MACS_LEN, MACS_LEN..ETHERNET_LEN].map(follows) {
            [_, _, false] => Self::Whole,
            [true, true, _] => Self::Compact { macs: 0 },
            [true, false, _] => Self::Compact { macs: 1 },
            [false, ..] => Self::Compact { macs: 2 },
        }
    }

    /// Returns the length of the sealed packet for a frame of `len` bytes.
    pub(crate) fn packet_len(self, len: usize) -> usize {
        match self {
            Self::Whole => FRAME_OVERHEAD + len,
            Self::Compact { macs } => {
                HEADER_LEN - ETHERNET_LEN + len + MAC_LEN * usize::from(macs) + TAG_LEN
            }
        }
    }

    /// Writes the plaintext of `packet`, which has [`Form::packet_len`] bytes. `write` writes the frame of `len` bytes to
    /// its argument, and returns its virtio-net header.
    #[inline]
    pub(crate) fn write(
        self,
        packet: &mut [u8],
        len: usize,
        write: impl FnOnce(&mut [u8]) -> Option<VnetHeader>,
    ) -> Option<()> {
        let Self::Compact { macs } = self else {
            let (kind, body) = packet.get_mut(HEADER_LEN..)?.split_first_mut()?;
            let (header, frame) = body.split_first_chunk_mut()?;
            (*kind, *header) = (WHOLE, write(frame.get_mut(..len)?)?);
            return Some(());
        };
        // The Ethernet header lands in the packet's header, which sealing overwrites.
        let (frame, rest) =
            packet.get_mut(HEADER_LEN - ETHERNET_LEN..)?.split_at_mut_checked(len)?;
        let is_partial = write(frame)? != COMPLETE;
        if macs > 0 {
            let kept = frame.get(MACS_LEN.checked_sub(MAC_LEN * usize::from(macs))?..MACS_LEN)?;
            rest.get_mut(..kept.len())?.copy_from_slice(kept);
        }
        let first = frame.get_mut(ETHERNET_LEN)?;
        let version = if *first >> 4 == 6 { IS_IPV6 } else { 0 };
        let checksum = if is_partial { IS_PARTIAL } else { 0 };
        *first = (macs + 1) << MACS_SHIFT | version | checksum | *first & OF_IP;
        Some(())
    }
}

/// Returns whether a plaintext that begins with this byte has the compact form.
pub(super) fn is_compact(kind: u8) -> bool {
    kind >> MACS_SHIFT != 0
}

/// Restores the frame in an opened packet of the compact form, behind its virtio-net header.
///
/// # Errors
/// The packet is too short for its IP header, or claims a partial checksum without having a place for one.
#[inline]
pub(super) fn restore(packet: &mut [u8]) -> Result<&mut [u8], DropReason> {
    let (with_header, is_partial) = restore_frame(packet).ok_or(DropReason::Malformed)?;
    let (header, frame) = with_header.split_first_chunk_mut().ok_or(DropReason::Malformed)?;
    *header =
        if is_partial { partial_header_of(frame).ok_or(DropReason::Offload)? } else { COMPLETE };
    Ok(with_header)
}

/// Does the same, but leaves the virtio-net header open. Also returns whether the checksum is partial.
#[inline]
fn restore_frame(packet: &mut [u8]) -> Option<(&mut [u8], bool)> {
    let end = packet.len().checked_sub(TAG_LEN)?;
    let plaintext = packet.get_mut(HEADER_LEN..end)?;
    let first = plaintext.first_mut()?;
    let kind = *first;
    *first = kind & OF_IP | if kind & IS_IPV6 == 0 { 0x40 } else { 0x60 };
    let kept = MAC_LEN * usize::from((kind >> MACS_SHIFT).checked_sub(1)?);
    let (ip, macs) = plaintext.split_at_checked(plaintext.len().checked_sub(kept)?)?;
    let (mut ethernet, len) = (ethernet_header(ip)?, ip.len());
    if kept > 0 {
        ethernet.get_mut(MACS_LEN.checked_sub(kept)?..MACS_LEN)?.copy_from_slice(macs);
    }
    let with_header = packet.get_mut(..IP_AT + len)?;
    with_header.copy_within(HEADER_LEN..HEADER_LEN + len, IP_AT);
    *with_header.get_mut(VNET_HEADER_LEN..)?.first_chunk_mut()? = ethernet;
    Some((with_header, kind & IS_PARTIAL != 0))
}

/// Returns the Ethernet header that follows from an IP packet.
#[inline]
fn ethernet_header(ip: &[u8]) -> Option<[u8; ETHERNET_LEN]> {
    let (source, destination, kind): (IpAddr, IpAddr, _) = match ip.first()? >> 4 {
        4 => (part::<4>(ip, 12)?.into(), part::<4>(ip, 16)?.into(), ethertype::IPV4),
        6 => (part::<16>(ip, 8)?.into(), part::<16>(ip, 24)?.into(), ethertype::IPV6),
        _ => return None,
    };
    let ([a, b, c, d, e, f], [g, h, i, j, k, l]) =
        (mac_for(destination).octets(), mac_for(source).octets());
    let [high, low] = kind.to_be_bytes();
    Some([a, b, c, d, e, f, g, h, i, j, k, l, high, low])
}

#[cfg(test)]
mod tests;
