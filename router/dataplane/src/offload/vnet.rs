//! The virtio-net header in front of a frame (`struct virtio_net_hdr`, little-endian).

use weft_forwarding::ETHERNET_LEN;
use weft_netio::tap::VNET_HEADER_LEN;

use super::checksum;
use super::layout::{Layout, Protocol};
use crate::DropReason;
use crate::frame::{part, put};

/// The checksum is partial: it holds only the sum of the pseudo-header.
const NEEDS_CSUM: u8 = 1;
/// The types of segmentation. The flag `GSO_ECN` is added if only the first segment has CWR set.
const GSO_NONE: u8 = 0;
const GSO_TCPV4: u8 = 1;
const GSO_TCPV6: u8 = 4;
const GSO_UDP: u8 = 5;
const GSO_ECN: u8 = 0x80;

/// A virtio-net header as on the wire and at the TAP.
pub(crate) type VnetHeader = [u8; VNET_HEADER_LEN];

/// A parsed virtio-net header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct VnetFields {
    flags: u8,
    segmentation: u8,
    header_len: u16,
    segment_size: u16,
    checksum_start: u16,
    checksum_offset: u16,
}

impl VnetFields {
    fn decode(header: VnetHeader) -> Self {
        let [flags, segmentation, h0, h1, s0, s1, c0, c1, o0, o1] = header;
        Self {
            flags,
            segmentation,
            header_len: u16::from_le_bytes([h0, h1]),
            segment_size: u16::from_le_bytes([s0, s1]),
            checksum_start: u16::from_le_bytes([c0, c1]),
            checksum_offset: u16::from_le_bytes([o0, o1]),
        }
    }

    fn encode(self) -> VnetHeader {
        let [h0, h1] = self.header_len.to_le_bytes();
        let [s0, s1] = self.segment_size.to_le_bytes();
        let [c0, c1] = self.checksum_start.to_le_bytes();
        let [o0, o1] = self.checksum_offset.to_le_bytes();
        [self.flags, self.segmentation, h0, h1, s0, s1, c0, c1, o0, o1]
    }
}

/// The header of a frame without any offload.
pub(crate) const COMPLETE: VnetHeader = [0; VNET_HEADER_LEN];

/// Returns the header of a single frame with a partial checksum.
pub(super) fn partial_checksum_header(layout: &Layout) -> Option<VnetHeader> {
    Some(
        VnetFields {
            flags: NEEDS_CSUM,
            segmentation: GSO_NONE,
            header_len: 0,
            segment_size: 0,
            checksum_start: u16::try_from(layout.l4).ok()?,
            checksum_offset: u16::try_from(layout.transport.checksum_at()).ok()?,
        }
        .encode(),
    )
}

/// Returns the same for a frame, if it has a whole TCP or UDP packet.
#[inline]
pub(crate) fn partial_header_of(frame: &[u8]) -> Option<VnetHeader> {
    partial_checksum_header(&Layout::parse(frame)?)
}

/// Returns the header of a GSO frame. `congestion` is whether its first segment has CWR set.
pub(super) fn gso_header(
    layout: &Layout,
    segment_size: usize,
    congestion: bool,
) -> Option<VnetHeader> {
    let kind = match (layout.transport, layout.v6) {
        (Protocol::Tcp, false) => GSO_TCPV4,
        (Protocol::Tcp, true) => GSO_TCPV6,
        (Protocol::Udp, _) => GSO_UDP,
    };
    Some(
        VnetFields {
            segmentation: if congestion { kind | GSO_ECN } else { kind },
            header_len: u16::try_from(layout.payload).ok()?,
            segment_size: u16::try_from(segment_size).ok()?,
            ..VnetFields::decode(partial_checksum_header(layout)?)
        }
        .encode(),
    )
}

/// The segmentation of a frame from the TAP.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GsoState {
    /// As one frame, with this header.
    Single(VnetHeader),
    /// As segments of this size.
    Segments(SegmentSize),
}

impl GsoState {
    /// Returns the length of the longest frame that results from `frame`.
    pub(crate) fn longest_frame(&self, frame: &[u8]) -> usize {
        match self {
            Self::Single(_) => frame.len(),
            Self::Segments(size) => frame.len().min(size.layout.payload + size.bytes),
        }
    }

    /// Reduces the segment size so that each frame has at most `room` bytes. This applies only to TCP, which is a
    /// stream. A UDP datagram must keep its length.
    pub(crate) fn with_max_frame(self, room: usize) -> Self {
        match self {
            Self::Segments(size) if size.layout.transport == Protocol::Tcp => {
                let bytes = room.saturating_sub(size.layout.payload);
                let bytes = if bytes == 0 { size.bytes } else { size.bytes.min(bytes) };
                Self::Segments(SegmentSize { bytes, ..size })
            }
            Self::Single(_) | Self::Segments(_) => self,
        }
    }
}

/// The segment size of a GSO frame, after it was checked against the frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentSize {
    pub(super) layout: Layout,
    pub(super) bytes: usize,
}

/// Parses the virtio-net header that the TAP put in front of `frame`.
///
/// A partial checksum that does not belong to the frame's own TCP or UDP packet, such as one inside a Pod's tunnel, is
/// completed here, because the receiving node would reject it.
///
/// # Errors
/// [`DropReason::Offload`] if the header has an offload that was not enabled or does not fit the frame.
pub(crate) fn gso_state(header: VnetHeader, frame: &mut [u8]) -> Result<GsoState, DropReason> {
    let vnet = VnetFields::decode(header);
    let partial = vnet.flags & NEEDS_CSUM != 0;
    if vnet.segmentation == GSO_NONE {
        // Other flags only report how the kernel checked a complete checksum.
        if !partial {
            return Ok(GsoState::Single(COMPLETE));
        }
        let header =
            VnetFields { header_len: 0, segment_size: 0, flags: NEEDS_CSUM, ..vnet }.encode();
        if has_partial_checksum(header, frame).is_ok() {
            return Ok(GsoState::Single(header));
        }
        complete_checksum(vnet.encode(), frame).ok_or(DropReason::Offload)?;
        return Ok(GsoState::Single(COMPLETE));
    }
    let layout = Layout::parse(frame).filter(|layout| layout.end == frame.len());
    let layout = layout.ok_or(DropReason::Offload)?;
    let kind = match (layout.transport, layout.v6) {
        (Protocol::Tcp, false) => GSO_TCPV4,
        (Protocol::Tcp, true) => GSO_TCPV6,
        (Protocol::Udp, _) => GSO_UDP,
    };
    let fits = vnet.segmentation & !GSO_ECN == kind
        && vnet.segment_size > 0
        && if partial { points_at(&vnet, &layout) } else { make_partial(frame, &layout).is_some() };
    if !fits {
        return Err(DropReason::Offload);
    }
    Ok(GsoState::Segments(SegmentSize { layout, bytes: vnet.segment_size.into() }))
}

/// Replaces the checksum of a GSO frame by the sum of its pseudo-header. A card that joins segments, as Google's gve
/// does, checks them itself and leaves no usable checksum.
#[cold]
fn make_partial(frame: &mut [u8], layout: &Layout) -> Option<()> {
    let addresses = frame.get(ETHERNET_LEN..)?.get(if layout.v6 { 8..40 } else { 12..20 })?;
    let len = u16::try_from(layout.end - layout.l4).ok()?;
    let sum = checksum::sum(addresses, checksum::sum(&[0, layout.transport.number()], len));
    put(frame, layout.checksum(), sum.to_be_bytes())
}

/// Checks the virtio-net header that a peer put in front of `frame`. It must be all zero, or mark the checksum of the
/// frame's TCP or UDP packet as partial. Returns whether the checksum is partial.
///
/// The kernel writes a checksum to the position that this header names. If any position were allowed, a member could
/// change a frame after it was checked, for example its source address.
///
/// # Errors
/// [`DropReason::Offload`] for any other header.
pub(crate) fn has_partial_checksum(header: VnetHeader, frame: &[u8]) -> Result<bool, DropReason> {
    if header == COMPLETE {
        return Ok(false);
    }
    let vnet = VnetFields::decode(header);
    let plain = vnet.flags == NEEDS_CSUM
        && vnet.segmentation == GSO_NONE
        && vnet.header_len == 0
        && vnet.segment_size == 0;
    let valid = plain && Layout::parse(frame).is_some_and(|layout| points_at(&vnet, &layout));
    if valid { Ok(true) } else { Err(DropReason::Offload) }
}

fn points_at(vnet: &VnetFields, layout: &Layout) -> bool {
    usize::from(vnet.checksum_start) == layout.l4
        && usize::from(vnet.checksum_offset) == layout.transport.checksum_at()
}

/// Completes a partial checksum, wherever it is.
pub(crate) fn complete_checksum(header: VnetHeader, frame: &mut [u8]) -> Option<()> {
    let vnet = VnetFields::decode(header);
    let start = usize::from(vnet.checksum_start);
    let at = start + usize::from(vnet.checksum_offset);
    part::<2>(frame, at)?;
    let sum = !checksum::sum(frame.get(start..)?, 0);
    // A UDP checksum of zero would mean that there is none. Other protocols accept both forms of zero.
    let sum = if sum == 0 { u16::MAX } else { sum };
    frame.get_mut(at..)?.first_chunk_mut().map(|place| *place = sum.to_be_bytes())
}
