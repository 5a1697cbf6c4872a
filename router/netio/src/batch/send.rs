//! Sending many datagrams at once.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

use super::control::{Controls, LocalEnd};
use super::name::{NAME_LEN, NAME_LEN_V4, Name, encode, socklen};
use super::{Buckets, EMPTY_IOVEC, EMPTY_MESSAGE, MAX_BATCH};
use crate::udp::mapped_for;

/// The maximum number of datagrams in one message (`UDP_MAX_SEGMENTS` before Linux 6.9).
const MAX_SEGMENTS: usize = 64;
/// The maximum length of a message in bytes: the payload of the longest IPv4 packet.
const MAX_MESSAGE_LEN: usize = 65_507;

/// The length of the control message with the segment size.
const SEGMENT_SIZE_LEN: usize = 24;

/// The headers of a datagram that differ from those of its socket.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Marks {
    /// The bucket. One that does not exist counts as bucket 0.
    pub bucket: u8,
    /// The byte with DSCP and ECN.
    pub tos: u8,
    /// The source, unless routing chooses it.
    pub from: Option<LocalEnd>,
}

/// Datagrams to send, each with its receiver.
///
/// If the kernel splits messages ([`crate::udp::UdpOffload::gso`]), successive datagrams of equal
/// length to one receiver and bucket become one message, whatever is sent to others between them.
/// The last of them may be shorter. Only the datagrams of one receiver and bucket keep their order.
#[derive(Debug)]
pub struct SendBatch {
    bytes: Vec<u8>,
    /// The number of bytes in use. The datagrams are stored without gaps.
    used: usize,
    names: [Name; MAX_BATCH],
    controls: [Controls; MAX_BATCH],
    batches: [GsoBatch; MAX_BATCH],
    len: usize,
    /// The parts of `bytes`, in order. Invariant: each message has at least one.
    pieces: [Piece; MAX_BATCH],
    pieces_len: usize,
    local: SocketAddr,
    gso: bool,
    buckets: Buckets,
}

/// Datagrams of one message that are stored side by side.
#[derive(Clone, Copy, Default, Debug)]
struct Piece {
    /// The position of the message.
    message: usize,
    bytes: usize,
}

/// Successive datagrams to one receiver, sent as one message.
#[derive(Clone, Copy, Debug)]
struct GsoBatch {
    to: SocketAddr,
    marks: Marks,
    /// The total length in bytes.
    bytes: usize,
    /// The length of each datagram except the last, which may be shorter.
    each: usize,
    count: usize,
    /// The number of its pieces.
    pieces: usize,
}

impl GsoBatch {
    /// Returns whether a datagram of `len` bytes can be appended.
    fn accepts(&self, len: usize, marks: Marks) -> bool {
        self.marks == marks
            && (1..=self.each).contains(&len)
            && self.bytes == self.each * self.count
            && self.count < MAX_SEGMENTS
            && self.bytes + len <= MAX_MESSAGE_LEN
    }
}

impl SendBatch {
    /// Creates a batch with room for `capacity` bytes of datagrams, for a socket that is bound to
    /// `local`. `gso` is [`crate::udp::UdpOffload::gso`] of that socket.
    pub fn new(capacity: usize, local: SocketAddr, gso: bool) -> Self {
        Self {
            bytes: vec![0; capacity],
            used: 0,
            names: [[0; NAME_LEN]; MAX_BATCH],
            controls: [Controls::EMPTY; MAX_BATCH],
            batches: [GsoBatch {
                to: local,
                marks: Marks::default(),
                bytes: 0,
                each: 0,
                count: 0,
                pieces: 0,
            }; MAX_BATCH],
            len: 0,
            pieces: [Piece::default(); MAX_BATCH],
            pieces_len: 0,
            local,
            gso,
            buckets: Buckets::ONE,
        }
    }

    /// Sets the buckets for [`Marks::bucket`].
    #[must_use]
    pub fn with_buckets(self, buckets: Buckets) -> Self {
        Self { buckets, ..self }
    }

    /// Returns whether the batch is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the number of bytes to send.
    pub fn bytes(&self) -> usize {
        self.used
    }

    /// Returns the space for the next datagram of `len` bytes, with arbitrary content. Returns
    /// `None` if the batch has no room for it; then call [`SendBatch::send`] first.
    pub fn room(&mut self, len: usize) -> Option<&mut [u8]> {
        if self.pieces_len == MAX_BATCH {
            return None;
        }
        self.bytes.get_mut(self.used..)?.get_mut(..len)
    }

    /// Appends the first `len` bytes of that space as a datagram to `to`. Does nothing if there is
    /// not enough room.
    pub fn push(&mut self, len: usize, to: SocketAddr) {
        self.push_marked(len, to, Marks::default());
    }

    /// Appends a datagram like [`SendBatch::push`], with other headers.
    pub fn push_marked(&mut self, len: usize, to: SocketAddr, marks: Marks) {
        if self.room(len).is_none() {
            return;
        }
        let batches = self.batches.get(..self.len).unwrap_or_default();
        let last = batches
            .iter()
            .enumerate()
            .rfind(|(_, it)| it.marks.bucket == marks.bucket && it.to == to);
        match last {
            Some((message, batch)) if self.gso && batch.accepts(len, marks) => {
                self.append(len, message)
            }
            _ => self.begin(len, to, marks, len),
        }
    }

    /// Appends a datagram like [`SendBatch::push_marked`], but always as a separate message. Between two
    /// virtual devices, software that drops long packets would otherwise see the whole message,
    /// before the kernel splits it.
    pub fn push_alone(&mut self, len: usize, to: SocketAddr, marks: Marks) {
        if self.room(len).is_some() {
            // No datagram has length 0, so none is appended to this message.
            self.begin(len, to, marks, 0);
        }
    }

    fn begin(&mut self, len: usize, to: SocketAddr, marks: Marks, each: usize) {
        let place = (self.names.get_mut(self.len), self.batches.get_mut(self.len));
        let (Some(name), Some(batch)) = place else { return };
        *name = encode(mapped_for(self.local, to));
        *batch = GsoBatch { to, marks, bytes: 0, each, count: 0, pieces: 0 };
        self.len += 1;
        self.append(len, self.len - 1);
    }

    /// Adds a datagram to the message at this position.
    fn append(&mut self, len: usize, message: usize) {
        let Some(batch) = self.batches.get_mut(message) else { return };
        let (earlier, free) = self.pieces.split_at_mut(self.pieces_len);
        match (earlier.last_mut(), free.first_mut()) {
            (Some(last), _) if last.message == message => last.bytes += len,
            (_, Some(next)) => {
                *next = Piece { message, bytes: len };
                self.pieces_len += 1;
                batch.pieces += 1;
            }
            (_, None) => return,
        }
        batch.bytes += len;
        batch.count += 1;
        self.used += len;
    }

    /// Returns a vector for each piece, in the order of their messages.
    fn vectors(&mut self) -> [libc::iovec; MAX_BATCH] {
        let (mut iovecs, mut places, mut next) = ([EMPTY_IOVEC; MAX_BATCH], [0; MAX_BATCH], 0);
        for (place, batch) in places.iter_mut().zip(&self.batches).take(self.len) {
            *place = next;
            next += batch.pieces;
        }
        let mut rest = self.bytes.as_mut_slice();
        for piece in self.pieces.iter().take(self.pieces_len) {
            if let Some(buffer) = rest.split_off_mut(..piece.bytes)
                && let Some(place) = places.get_mut(piece.message)
                && let Some(iovec) = iovecs.get_mut(*place)
            {
                *iovec =
                    libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
                *place += 1;
            }
        }
        iovecs
    }

    /// Sends all datagrams and empties the batch. Calls `failed` for each datagram that
    /// could not be sent, and continues with the others.
    ///
    /// If the kernel refuses a GSO batch, its datagrams are sent one by one.
    pub fn send(&mut self, socket: &UdpSocket, mut failed: impl FnMut(io::Error)) {
        let mut iovecs = self.vectors();
        let mut messages = [EMPTY_MESSAGE; MAX_BATCH];
        let name_len = socklen(if self.local.is_ipv6() { NAME_LEN } else { NAME_LEN_V4 });
        let mut rest = iovecs.as_mut_slice();
        let batches = self.batches.get(..self.len).unwrap_or_default();
        let parts = batches.iter().zip(&mut self.names).zip(&mut self.controls);
        for (((batch, name), controls), message) in parts.zip(&mut messages) {
            let Some(vectors) = rest.split_off_mut(..batch.pieces) else { break };
            message.msg_hdr.msg_name = name.as_mut_ptr().cast();
            message.msg_hdr.msg_namelen = name_len;
            message.msg_hdr.msg_iov = vectors.as_mut_ptr();
            message.msg_hdr.msg_iovlen = vectors.len();
            let Marks { bucket, tos, from } = batch.marks;
            controls.len = 0;
            self.buckets.mark(bucket, batch.to, controls);
            if tos != 0 {
                controls.push_tos(tos, batch.to.ip().to_canonical().is_ipv4());
            }
            if let Some(from) = from {
                controls.push_source(from);
            }
            // The segment size comes last, so that `send_singly` can leave it out.
            if batch.count > 1 {
                let each = u16::try_from(batch.each).unwrap_or(u16::MAX);
                controls.push(libc::SOL_UDP, libc::UDP_SEGMENT, &each.to_ne_bytes());
            }
            message.msg_hdr.msg_controllen = controls.len;
            message.msg_hdr.msg_control = controls.bytes.as_mut_ptr().cast();
        }
        let mut rest = messages.get_mut(..self.len).unwrap_or_default();
        let mut batches = batches;
        while !rest.is_empty() {
            // SAFETY: the messages point to names, vectors, control messages and buffers that this
            // function borrows.
            let done = match unsafe { send_messages(socket, rest) } {
                Ok(sent) => sent.clamp(1, rest.len()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                // The error belongs to the first message. It is reported, and sending continues
                // after it.
                Err(error) => {
                    let first = rest.first().zip(batches.first());
                    match first {
                        Some((message, batch)) if batch.count > 1 => {
                            // SAFETY: as above.
                            unsafe { send_singly(socket, *message, batch, &mut failed) };
                        }
                        _ => failed(error),
                    }
                    1
                }
            };
            rest = rest.split_at_mut(done).1;
            batches = batches.get(done..).unwrap_or_default();
        }
        (self.len, self.pieces_len, self.used) = (0, 0, 0);
    }
}

/// Sends the datagrams of a GSO batch one by one.
///
/// # Safety
/// All pointers in `message` must be valid during the call, and it must have `batch.pieces` vectors.
unsafe fn send_singly(
    socket: &UdpSocket,
    mut message: libc::mmsghdr,
    batch: &GsoBatch,
    failed: &mut impl FnMut(io::Error),
) {
    // SAFETY: the caller guarantees this, and nothing changes the vectors during this call.
    let pieces = unsafe { std::slice::from_raw_parts(message.msg_hdr.msg_iov, batch.pieces) };
    let controls = &mut message.msg_hdr.msg_controllen;
    *controls = controls.saturating_sub(SEGMENT_SIZE_LEN);
    for piece in pieces {
        let mut at = 0;
        while at < piece.iov_len {
            let len = batch.each.clamp(1, piece.iov_len - at);
            let mut one =
                libc::iovec { iov_base: piece.iov_base.wrapping_byte_add(at), iov_len: len };
            (message.msg_hdr.msg_iov, message.msg_hdr.msg_iovlen) = (&raw mut one, 1);
            // SAFETY: the vector refers to `len` bytes within the piece; the caller guarantees the
            // rest.
            match unsafe { send_messages(socket, std::slice::from_mut(&mut message)) } {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => failed(error),
                Ok(_) => {}
            }
            at += len;
        }
    }
}

/// Calls `sendmmsg`. Returns the number of messages that were sent, counted from the first; never
/// 0.
///
/// # Safety
/// All pointers in `messages` must be valid during the call.
unsafe fn send_messages(socket: &UdpSocket, messages: &mut [libc::mmsghdr]) -> io::Result<usize> {
    let count = libc::c_uint::try_from(messages.len()).unwrap_or(libc::c_uint::MAX);
    let fd = socket.as_raw_fd();
    // SAFETY: `count` is the length of `messages`; the caller guarantees that their pointers are
    // valid.
    let sent = unsafe { libc::sendmmsg(fd, messages.as_mut_ptr(), count, libc::MSG_DONTWAIT) };
    usize::try_from(sent).map_err(|_| io::Error::last_os_error())
}

/// Sends one datagram without blocking, on a socket of the same address family as `local`.
///
/// # Errors
/// The kernel's error.
pub fn send_one(
    socket: &UdpSocket,
    local: SocketAddr,
    datagram: &[u8],
    to: SocketAddr,
    from: Option<LocalEnd>,
) -> io::Result<()> {
    let mut controls = Controls::EMPTY;
    from.into_iter().for_each(|from| controls.push_source(from));
    let (to, content) = (mapped_for(local, to).into(), [io::IoSlice::new(datagram)]);
    let message = socket2::MsgHdr::new().with_addr(&to).with_buffers(&content);
    let message = message.with_control(controls.bytes.get(..controls.len).unwrap_or_default());
    socket2::SockRef::from(socket).sendmsg(&message, libc::MSG_DONTWAIT).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_batch_accepts_no_more_datagrams() {
        let local = "127.0.0.1:0".parse().unwrap();
        let mut batch = SendBatch::new(16, local, true);
        assert!(batch.is_empty());
        batch.push(17, local);
        assert!(batch.is_empty(), "longer than the batch");
        for _ in 0..2 {
            assert_eq!(batch.room(8).unwrap().len(), 8);
            batch.push(8, local);
        }
        assert!(batch.room(1).is_none());
        batch.push(1, local);
        assert_eq!(batch.bytes(), 16);
    }

    #[test]
    fn gso_batch_has_one_set_of_marks_and_one_segment_length() {
        let (to, marks) = ("192.0.2.1:1".parse().unwrap(), Marks::default());
        let batch = GsoBatch { to, marks, bytes: 20, each: 10, count: 2, pieces: 1 };
        assert!(batch.accepts(10, marks) && batch.accepts(1, marks));
        assert!(!batch.accepts(11, marks) && !batch.accepts(0, marks));
        assert!(!batch.accepts(10, Marks { tos: 1, ..marks }));
        assert!(
            !GsoBatch { bytes: 19, ..batch }.accepts(9, marks),
            "a shorter datagram ends the batch"
        );
        assert!(!GsoBatch { each: 0, bytes: 20, count: 1, ..batch }.accepts(10, marks), "alone");
        assert!(!GsoBatch { bytes: 64, each: 1, count: 64, ..batch }.accepts(1, marks));
        let long = GsoBatch { bytes: 65_000, each: 32_500, ..batch };
        assert!(long.accepts(507, marks) && !long.accepts(508, marks));
    }
}
