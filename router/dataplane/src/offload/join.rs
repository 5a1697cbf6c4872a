//! Joins segments of one flow into a GSO frame, as a network card does.

use std::io::{self, IoSlice};

use weft_forwarding::ETHERNET_LEN;
use weft_netio::tap::{TapOffload, VNET_HEADER_LEN};

use super::checksum::{replaced, same};
use super::layout::{Layout, Protocol, header_sum_right};
use super::split::{FIRST_ONLY, LAST_ONLY, rewrite, word16, word32};
use super::vnet::gso_header;

/// The maximum number of segments in a GSO frame: as many as one GSO batch of datagrams has.
const MAX_SEGMENTS: usize = 64;
/// The maximum length of a GSO frame. An IP packet can have 65,535 bytes.
const MAX_LEN: usize = ETHERNET_LEN + 65_535;
/// The TCP flags that segments may have if they are to be joined: FIN, PSH, ACK, ECE and CWR.
const JOINABLE: u8 = 0xd9;

/// Joins successive frames of one batch. It holds at most one unfinished GSO frame.
///
/// Frames are joined only if splitting the GSO frame would restore them byte by byte. Their headers must therefore
/// follow from each other, and their checksums must be partial: a complete checksum may be wrong, and must then stay
/// wrong. No frame is held beyond its batch, so loss, duplication and reordering cost no more than on a wire.
pub(crate) struct Joiner<'p> {
    tcp: bool,
    udp: bool,
    pending: Option<Pending<'p>>,
    /// The payloads of the segments so far.
    slices: [&'p [u8]; MAX_SEGMENTS],
}

/// The unfinished GSO frame.
struct Pending<'p> {
    /// The virtio-net header and the headers of the first segment. FIN and PSH of later segments are added to them.
    head: &'p mut [u8],
    layout: Layout,
    /// The session in which the segments arrived.
    session: usize,
    /// The destination MAC address with which the first segment arrived. The one in `head` may have been corrected.
    destination: [u8; 6],
    /// The number of segments so far.
    count: usize,
    /// The length of the payload of each segment except the last.
    each: usize,
    /// The length of the GSO frame, without its virtio-net header.
    len: usize,
    /// Whether no further segment can follow.
    closed: bool,
}

/// The result of a write to the TAP.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Written {
    /// The number of received frames that it contained.
    pub(crate) frames: u64,
    /// The total length of these frames, without virtio-net headers.
    pub(crate) bytes: u64,
    /// Whether the TAP accepted it.
    pub(crate) taken: bool,
}

impl<'p> Joiner<'p> {
    /// Creates a joiner for a TAP with this offload.
    pub(crate) fn new(offload: TapOffload) -> Self {
        let TapOffload { tcp, udp, .. } = offload;
        Self { tcp, udp, pending: None, slices: [&[]; MAX_SEGMENTS] }
    }

    /// Adds a frame, with its virtio-net header, that continues the pending one. Such a frame needs no check of its
    /// own, because all fields that checks look at are the same.
    ///
    /// # Errors
    /// Returns the frame if it does not continue the pending one.
    pub(crate) fn extend(
        &mut self,
        session: usize,
        packet: &'p mut [u8],
    ) -> Result<(), &'p mut [u8]> {
        let Some(pending) = &mut self.pending else { return Err(packet) };
        let Some(flags) = pending.continued_by(session, packet) else { return Err(packet) };
        let Some(slot) = self.slices.get_mut(pending.count) else { return Err(packet) };
        let Some(slice) = packet.get(pending.head.len()..) else { return Err(packet) };
        if let (true, Some(own)) = (flags != 0, pending.flags_mut()) {
            *own |= flags;
        }
        pending.closed = flags != 0 || slice.len() < pending.each;
        pending.len += slice.len();
        pending.count += 1;
        *slot = packet.get(pending.head.len()..).unwrap_or_default();
        Ok(())
    }

    /// Starts a GSO frame with a checked frame that has a virtio-net header and a partial checksum. `destination` is
    /// the destination MAC address with which it arrived. The previous GSO frame must have been written.
    ///
    /// # Errors
    /// Returns the frame if no other frame can be joined to it.
    pub(crate) fn begin(
        &mut self,
        session: usize,
        packet: &'p mut [u8],
        destination: [u8; 6],
    ) -> Result<(), &'p mut [u8]> {
        let Some((layout, each)) = self.joinable(packet) else { return Err(packet) };
        let len = packet.len().saturating_sub(VNET_HEADER_LEN);
        let (head, content) = packet.split_at_mut(VNET_HEADER_LEN + layout.payload);
        if let Some(slot) = self.slices.first_mut() {
            *slot = content;
        }
        self.pending = Some(Pending {
            head,
            layout,
            session,
            destination,
            count: 1,
            each,
            len,
            closed: false,
        });
        Ok(())
    }

    /// Returns the layout of a frame to which others can be joined, and the length of its payload.
    fn joinable(&self, packet: &[u8]) -> Option<(Layout, usize)> {
        let frame = packet.get(VNET_HEADER_LEN..)?;
        let layout = Layout::parse(frame)?;
        let each = layout.end.checked_sub(layout.payload).filter(|each| *each > 0)?;
        let kind = match layout.transport {
            Protocol::Tcp => {
                let flags = *frame.get(layout.l4 + 13)?;
                self.tcp && flags & !JOINABLE == 0 && flags & LAST_ONLY == 0
            }
            Protocol::Udp => self.udp,
        };
        (kind && layout.is_regular(frame)).then_some((layout, each))
    }

    /// Passes the pending GSO frame, if there is one, to `write`.
    pub(crate) fn flush(
        &mut self,
        write: impl FnOnce(&[IoSlice<'_>]) -> io::Result<usize>,
    ) -> Option<Written> {
        let mut pending = self.pending.take()?;
        // Cannot fail: `head` has the layout, and all lengths were checked when segments were added.
        let ready = pending.finish_headers();
        let mut parts = [IoSlice::new(&[]); MAX_SEGMENTS + 1];
        let content = self.slices.get(..pending.count).unwrap_or_default();
        let slices = std::iter::once(&*pending.head).chain(content.iter().copied());
        for (part, slice) in parts.iter_mut().zip(slices) {
            *part = IoSlice::new(slice);
        }
        let parts = parts.get(..=pending.count).unwrap_or_default();
        let taken = ready.is_some() && write(parts).is_ok();
        let repeated = (pending.count - 1) * pending.layout.payload;
        let bytes = (pending.len + repeated) as u64;
        Some(Written { frames: pending.count as u64, bytes, taken })
    }
}

impl Pending<'_> {
    /// Returns `Some` if the frame behind the virtio-net header in `packet` continues this one. The value has those of
    /// its TCP flags that only a last segment may have.
    fn continued_by(&self, session: usize, packet: &[u8]) -> Option<u8> {
        let Layout { v6, transport, l4, payload, .. } = self.layout;
        let (vnet, frame) = packet.split_at_checked(VNET_HEADER_LEN)?;
        let (own_vnet, own) = self.head.split_at_checked(VNET_HEADER_LEN)?;
        let content = frame.len().checked_sub(payload)?;
        let fits = !self.closed
            && self.session == session
            && (1..=self.each).contains(&content)
            && self.len + content <= MAX_LEN;
        let equal = |from: usize, to: usize| own.get(from..to) == frame.get(from..to);
        // The most frequent difference, another flow, is checked first.
        if !fits || word32(frame, l4)? != word32(own, l4)? || vnet != own_vnet {
            return None;
        }
        let ip_len =
            |start: usize| frame.len().checked_sub(start).and_then(|len| u16::try_from(len).ok());
        let network = frame.first_chunk::<6>() == Some(&self.destination)
            && equal(6, ETHERNET_LEN)
            && if v6 {
                let start = ETHERNET_LEN + weft_forwarding::IPV6_LEN;
                equal(14, 18) && word16(frame, 18) == ip_len(start) && equal(20, l4)
            } else {
                equal(14, 16)
                    && word16(frame, 16) == ip_len(ETHERNET_LEN)
                    && self.identified_by(word16(frame, 18)?, own)
                    && equal(20, 24)
                    && equal(26, l4)
                    && header_sum_right(frame, l4)
            };
        if !network {
            return None;
        }
        let l4_len = ip_len(l4)?;
        let first_len = u16::try_from(payload + self.each - l4).ok()?;
        let sum = replaced(word16(own, self.layout.checksum())?, first_len, l4_len);
        if !same(word16(frame, self.layout.checksum())?, sum) {
            return None;
        }
        match transport {
            Protocol::Udp => (word16(frame, l4 + 4)? == l4_len).then_some(0),
            Protocol::Tcp => {
                let done = u32::try_from(self.len - payload).ok()?;
                let sequence = word32(own, l4 + 4)?.wrapping_add(done);
                let (own_flags, flags) = (*own.get(l4 + 13)?, *frame.get(l4 + 13)?);
                let continues = word32(frame, l4 + 4)? == sequence
                    && equal(l4 + 8, l4 + 13)
                    && flags & !LAST_ONLY == own_flags & !FIRST_ONLY
                    && word16(frame, l4 + 14)? == word16(own, l4 + 14)?
                    && equal(l4 + 18, payload);
                continues.then_some(flags & LAST_ONLY)
            }
        }
    }

    /// Returns whether a segment with this IPv4 identification can be the next one. Identifications either increase by
    /// one, or are all equal if the packet must not be fragmented, because they then have no meaning (RFC 6864).
    fn identified_by(&self, identification: u16, own: &[u8]) -> bool {
        let Some(first) = word16(own, 18) else { return false };
        let steps = identification.wrapping_sub(first);
        let dont_fragment = own.get(20).is_some_and(|byte| byte & 0x40 != 0);
        usize::from(steps) == self.count || (dont_fragment && steps == 0)
    }

    fn flags_mut(&mut self) -> Option<&mut u8> {
        match self.layout.transport {
            Protocol::Tcp => self.head.get_mut(VNET_HEADER_LEN + self.layout.l4 + 13),
            Protocol::Udp => None,
        }
    }

    /// Turns the headers into those of the GSO frame, if it has more than one segment.
    fn finish_headers(&mut self) -> Option<()> {
        if self.count == 1 {
            return Some(());
        }
        let congestion = self.flags_mut().is_some_and(|flags| *flags & FIRST_ONLY != 0);
        let (vnet, headers) = self.head.split_first_chunk_mut::<VNET_HEADER_LEN>()?;
        *vnet = gso_header(&self.layout, self.each, congestion)?;
        rewrite(headers, &self.layout, self.layout.payload + self.each, self.len, 0)
    }
}

#[cfg(test)]
mod tests;
