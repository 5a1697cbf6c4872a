//! Receiving many datagrams at once.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

use super::control::{Controls, LocalEnd, ROOM};
use super::name::{NAME_LEN, Name, decode, socklen};
use super::{EMPTY_IOVEC, EMPTY_MESSAGE, MAX_BATCH};

/// Received datagrams with their senders.
///
/// If the kernel joins datagrams ([`crate::udp::UdpOffload::gro`]), a buffer holds a whole GRO
/// batch: datagrams of equal length, of which the last may be shorter.
#[derive(Debug)]
pub struct RecvBatch {
    bytes: Vec<u8>,
    buffer_len: usize,
    names: [Name; MAX_BATCH],
    controls: [Controls; MAX_BATCH],
    messages: [Received; MAX_BATCH],
    len: usize,
}

/// The content of one buffer.
#[derive(Clone, Copy, Debug)]
struct Received {
    /// The length in bytes, or `None` if the message was longer than the buffer.
    len: Option<usize>,
    /// The length of each datagram except the last.
    each: usize,
    envelope: Envelope,
}

/// The headers of a received datagram. Only `from` is known without [`crate::udp::report_headers`].
#[derive(Clone, Copy, Debug)]
pub struct Envelope {
    /// The sender. An IPv4 address never has the mapped form.
    pub from: SocketAddr,
    /// The address and the interface at which it arrived.
    pub to: Option<LocalEnd>,
    /// The byte with DSCP and ECN.
    pub tos: u8,
}

impl RecvBatch {
    /// Creates a batch of `capacity` messages (from 1 to [`MAX_BATCH`]) with `buffer_len` bytes
    /// each.
    pub fn new(capacity: usize, buffer_len: usize) -> Self {
        let (capacity, buffer_len) = (capacity.clamp(1, MAX_BATCH), buffer_len.max(1));
        let envelope = Envelope { from: decode(&[0; NAME_LEN]), to: None, tos: 0 };
        Self {
            bytes: vec![0; capacity * buffer_len],
            buffer_len,
            names: [[0; NAME_LEN]; MAX_BATCH],
            controls: [Controls::EMPTY; MAX_BATCH],
            messages: [Received { len: None, each: 1, envelope }; MAX_BATCH],
            len: 0,
        }
    }

    /// Replaces the content by the messages that wait at `socket`, and returns their number. A
    /// message is a datagram or a GRO batch.
    ///
    /// Never blocks.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if there is nothing to receive. After any error the batch is
    /// empty.
    pub fn recv(&mut self, socket: &UdpSocket) -> io::Result<usize> {
        self.len = 0;
        let mut iovecs = [EMPTY_IOVEC; MAX_BATCH];
        let mut messages = [EMPTY_MESSAGE; MAX_BATCH];
        let buffers = self.bytes.chunks_exact_mut(self.buffer_len);
        let parts = buffers.zip(&mut self.names).zip(&mut iovecs).zip(&mut self.controls);
        let mut count = 0;
        for ((((buffer, name), iovec), control), message) in parts.zip(&mut messages) {
            iovec.iov_base = buffer.as_mut_ptr().cast();
            iovec.iov_len = buffer.len();
            message.msg_hdr.msg_name = name.as_mut_ptr().cast();
            message.msg_hdr.msg_namelen = socklen(NAME_LEN);
            message.msg_hdr.msg_iov = iovec;
            message.msg_hdr.msg_iovlen = 1;
            message.msg_hdr.msg_control = control.bytes.as_mut_ptr().cast();
            message.msg_hdr.msg_controllen = ROOM;
            count += 1;
        }
        // SAFETY: each of the first `count` messages points to one `iovec`, one name and one control
        // buffer. All of them, and the data buffers, are exclusively borrowed and outlive the call.
        let received = unsafe {
            libc::recvmmsg(
                socket.as_raw_fd(),
                messages.as_mut_ptr(),
                count,
                libc::MSG_DONTWAIT,
                std::ptr::null_mut(),
            )
        };
        let received = usize::try_from(received).map_err(|_| io::Error::last_os_error())?;
        let parts =
            self.messages.iter_mut().zip(&messages).zip(&mut self.controls).zip(&self.names);
        for (((slot, message), control), name) in parts.take(received) {
            let len = message.msg_len as usize;
            let truncated = message.msg_hdr.msg_flags & libc::MSG_TRUNC != 0;
            control.len = message.msg_hdr.msg_controllen;
            let read = control.read();
            *slot = Received {
                len: (!truncated).then_some(len),
                each: read.each.map_or(len, |each| each as usize).max(1),
                envelope: Envelope { from: decode(name), to: read.to, tos: read.tos },
            };
        }
        self.len = received;
        Ok(received)
    }

    /// Returns the received datagrams with their headers. A message that was longer than its buffer
    /// appears once, without content.
    pub fn datagrams(&mut self) -> impl Iterator<Item = (&Envelope, Option<&mut [u8]>)> {
        let buffers = self.bytes.chunks_exact_mut(self.buffer_len);
        buffers.zip(&self.messages).take(self.len).flat_map(|(buffer, received)| {
            let from = &received.envelope;
            let batch = received.len.and_then(|len| buffer.get_mut(..len));
            // An empty datagram counts as one datagram, but has no chunks.
            let single = batch.as_ref().is_none_or(|batch| batch.is_empty());
            let truncated_or_empty = single.then(|| batch.is_some().then_some(Default::default()));
            let datagrams = batch.unwrap_or_default().chunks_mut(received.each).map(Some);
            truncated_or_empty.into_iter().chain(datagrams).map(move |datagram| (from, datagram))
        })
    }
}
