//! Messages to netfilter over netlink (nfnetlink).
//!
//! A message is a netlink header, the header of nfnetlink, and attributes (netlink(7)); numbers in
//! attributes are in network order.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::time::Instant;

use netlink_sys::constants::NETLINK_NETFILTER;
use netlink_sys::{Socket, SocketAddr};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{MsgFlags, recv, setsockopt, sockopt};

/// A subsystem of netfilter (`linux/netfilter/nfnetlink.h`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subsystem {
    /// No subsystem: the messages that begin and end a batch.
    Batch = 0,
    Conntrack = 1,
    Log = 4,
    Tables = 10,
}

/// Flags of a request (`linux/netlink.h`).
pub(crate) const REQUEST: u16 = 0x1;
pub(crate) const ACK: u16 = 0x4;
pub(crate) const DUMP: u16 = 0x300;
pub(crate) const EXCLUSIVE: u16 = 0x200;
pub(crate) const CREATE: u16 = 0x400;

/// The header of netlink and that of nfnetlink, bytes.
const HEADER: usize = 16;
const GENERIC: usize = 4;
/// The types of netlink's own messages.
const ERROR: u16 = 2;
const DONE: u16 = 3;
/// The bits of an attribute's type that are not flags.
const TYPE: u16 = 0x3fff;
const NESTED: u16 = 0x8000;

/// A request.
#[derive(Debug, Clone)]
pub(crate) struct Request(Vec<u8>);

impl Request {
    /// Creates a request without attributes. `resource` is the log group, if the message has one.
    pub(crate) fn new(
        subsystem: Subsystem,
        message: u8,
        flags: u16,
        family: u8,
        resource: u16,
    ) -> Self {
        let kind = ((subsystem as u16) << 8) | u16::from(message);
        // The request about a flow, of which there is one for each connection, needs no second allocation.
        let mut bytes = Vec::with_capacity(128);
        bytes.extend([0; 4]);
        bytes.extend(kind.to_ne_bytes());
        bytes.extend((flags | REQUEST).to_ne_bytes());
        bytes.extend([0; 8]);
        bytes.extend([family, 0]);
        bytes.extend(resource.to_be_bytes());
        Self(bytes)
    }

    /// Creates a request to nftables for the tables of a family.
    pub(crate) fn tables(message: u8, flags: u16, family: u8) -> Self {
        Self::new(Subsystem::Tables, message, flags, family, 0)
    }

    /// Appends an attribute.
    pub(crate) fn attribute(mut self, kind: u16, value: &[u8]) -> Self {
        self.0.extend(attribute(kind, value));
        self
    }

    /// Appends an attribute that holds attributes.
    pub(crate) fn nested(self, kind: u16, value: &[u8]) -> Self {
        self.attribute(kind | NESTED, value)
    }

    pub(crate) fn bytes(&self) -> Vec<u8> {
        let mut bytes = self.0.clone();
        let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_ne_bytes();
        bytes.splice(..4, length);
        bytes
    }
}

/// Encodes an attribute, with its padding. The kernel refuses one that is too long for its length field.
pub(crate) fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(value.len() + 4).unwrap_or(u16::MAX);
    let mut bytes = [&length.to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// Encodes an attribute that holds these encoded attributes.
pub(crate) fn nested(kind: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | NESTED, &attributes.concat())
}

/// A persistent socket to netfilter. Closing such a socket takes 4 ms and more, because the kernel first waits for an
/// RCU grace period and frees what transactions removed (`nft_rcv_nl_event` in Linux 6.18). It is opened on first use, in the
/// namespace of the calling thread, and again after a failure, because more replies may still arrive on the old one.
#[derive(Debug, Default)]
pub(crate) struct Netfilter(Option<Socket>);

impl Netfilter {
    /// Opens a socket that receives the notifications of a multicast group.
    pub(crate) fn subscribed(group: u32) -> io::Result<Self> {
        let socket = open()?;
        socket.add_membership(group)?;
        Ok(Self(Some(socket)))
    }

    /// Sends a request and passes each message of the reply to `each`. The request must ask for a dump or an
    /// acknowledgement, which ends the reply.
    pub(crate) fn ask(&mut self, request: &Request, mut each: impl FnMut(&[u8])) -> io::Result<()> {
        self.exchange(&request.bytes(), |kind, body| match kind {
            DONE => Some(0),
            ERROR => Some(code(body)),
            _ => {
                each(body.get(GENERIC..).unwrap_or_default());
                None
            }
        })
    }

    /// Sends a batch and waits until the kernel has executed it. One of the messages must ask for an
    /// acknowledgement. Returns the first error.
    pub(crate) fn commit(&mut self, batch: &[Request]) -> io::Result<()> {
        let bytes: Vec<u8> = batch.iter().flat_map(Request::bytes).collect();
        let outcome = self.exchange(&bytes, |kind, body| (kind == ERROR).then(|| code(body)));
        // Other messages of the batch may have failed, too.
        if outcome.is_err() {
            self.0 = None;
        }
        outcome
    }

    /// Waits for unsolicited messages and passes the type and the attributes of each to `each`. Returns `false` instead if the other
    /// end of the pipe `stop` is closed.
    pub(crate) fn receive(
        &self,
        stop: BorrowedFd<'_>,
        mut each: impl FnMut(u8, &[u8]),
    ) -> io::Result<bool> {
        let socket = self.0.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        let mut files = [stop, socket.as_fd()].map(|file| PollFd::new(file, PollFlags::POLLIN));
        poll(&mut files, PollTimeout::NONE)?;
        if files[0].any() != Some(false) {
            return Ok(false);
        }
        let (datagram, _) = socket.recv_from_full()?;
        for (kind, body) in messages(&datagram) {
            if kind != ERROR && kind != DONE {
                each(kind.to_le_bytes()[0], body.get(GENERIC..).unwrap_or_default());
            }
        }
        Ok(true)
    }

    /// Waits until there is an unsolicited message, or the time is over, and returns whether there is one. Returns `None`
    /// if the other end of `stop` is closed.
    pub(crate) fn wait(&self, stop: BorrowedFd<'_>, millis: u16) -> Option<bool> {
        let files = [stop].into_iter().chain(self.0.as_ref().map(AsFd::as_fd));
        let mut files = Vec::from_iter(files.map(|file| PollFd::new(file, PollFlags::POLLIN)));
        let ready = poll(&mut files, millis);
        (ready.is_err() || files[0].any() == Some(false)).then_some(ready != Ok(0))
    }

    /// Returns the attributes of the next message without waiting, or the error that the message reports.
    pub(crate) fn take<'a>(&self, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
        let socket = self.0.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        let length = recv(socket.as_raw_fd(), buffer, MsgFlags::MSG_DONTWAIT)?;
        match messages(buffer.get(..length).unwrap_or_default())
            .next()
            .ok_or(io::ErrorKind::InvalidData)?
        {
            (ERROR, body) => Err(io::Error::from_raw_os_error(code(body).saturating_neg())),
            (_, body) => Ok(body.get(GENERIC..).unwrap_or_default()),
        }
    }

    /// Returns the reply to a request for one object, without an acknowledgement. It needs fewer system calls than [`Self::ask`].
    pub(crate) fn get<'a>(
        &mut self,
        request: &Request,
        buffer: &'a mut [u8],
    ) -> io::Result<&'a [u8]> {
        let socket = self.0.take().map_or_else(open, Ok)?;
        self.0.insert(socket).send(&request.bytes(), 0)?;
        self.take(buffer)
    }

    /// Makes room for thousands of unsolicited messages, if the kernel allows it.
    pub(crate) fn enlarge(&self) {
        if let Some(socket) = &self.0 {
            let _ = setsockopt(socket, sockopt::RcvBufForce, &(8 << 20));
        }
    }

    /// Waits for unsolicited messages, and passes the family and the attributes of each to `each`. Returns `false` if
    /// there are none at the deadline.
    pub(crate) fn receive_until(
        &self,
        deadline: Instant,
        mut each: impl FnMut(u8, &[u8]),
    ) -> io::Result<bool> {
        let socket = self.0.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        let left = PollTimeout::try_from(deadline.saturating_duration_since(Instant::now()));
        let mut files = [PollFd::new(socket.as_fd(), PollFlags::POLLIN)];
        match poll(&mut files, left.unwrap_or(PollTimeout::MAX)) {
            Ok(0) => return Ok(false),
            Err(Errno::EINTR) => return Ok(true),
            outcome => outcome?,
        };
        let (datagram, _) = socket.recv_from_full()?;
        for (_, body) in messages(&datagram) {
            if let Some(([family, ..], attributes)) = body.split_first_chunk::<GENERIC>() {
                each(*family, attributes);
            }
        }
        Ok(true)
    }

    /// Sends these messages, and reads replies until `end` returns the kernel's error code.
    fn exchange(
        &mut self,
        bytes: &[u8],
        mut end: impl FnMut(u16, &[u8]) -> Option<i32>,
    ) -> io::Result<()> {
        let socket = self.0.take().map_or_else(open, Ok)?;
        socket.send(bytes, 0)?;
        let code = loop {
            let (datagram, _) = socket.recv_from_full()?;
            if let Some(code) = messages(&datagram).find_map(|(kind, body)| end(kind, body)) {
                break code;
            }
        };
        self.0 = Some(socket);
        if code == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(code.saturating_neg())) }
    }
}

fn open() -> io::Result<Socket> {
    let mut socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    Ok(socket)
}

/// Returns the messages of a datagram, each with its type and body. Stops at a malformed one.
fn messages(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::try_from(u32::from_ne_bytes(*bytes.first_chunk()?)).ok()?;
        let kind = u16::from_ne_bytes(*bytes.get(4..)?.first_chunk()?);
        let body = bytes.get(HEADER..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, body))
    })
}

/// Returns the attributes, each with its type without flags and its value. Stops at a malformed one.
pub(crate) fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes(*bytes.first_chunk()?));
        let kind = u16::from_ne_bytes(*bytes.get(2..)?.first_chunk()?);
        let value = bytes.get(4..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind & TYPE, value))
    })
}

/// Returns the value of the first attribute of a type.
pub(crate) fn find(bytes: &[u8], wanted: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(kind, _)| *kind == wanted).map(|(_, value)| value)
}

/// Returns the first bytes of an attribute's value, such as those of a number.
pub(crate) fn array<const N: usize>(message: &[u8], attribute: u16) -> Option<[u8; N]> {
    find(message, attribute)?.first_chunk().copied()
}

/// Reads an attribute with a number of 32 bits.
pub(crate) fn number(message: &[u8], attribute: u16) -> Option<u32> {
    array(message, attribute).map(u32::from_be_bytes)
}

/// Reads an attribute with a name and its terminating zero.
pub(crate) fn text(message: &[u8], attribute: u16) -> String {
    let name = find(message, attribute).unwrap_or_default();
    String::from_utf8_lossy(name.strip_suffix(&[0]).unwrap_or(name)).into_owned()
}

/// Reads a value as an IP address, if it has the length of one.
pub(crate) fn ip_from(value: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(value).map(IpAddr::from);
    four.or(<[u8; 16]>::try_from(value).map(IpAddr::from)).ok()
}

/// Returns the first error among the replies in a datagram.
pub(crate) fn first_error(datagram: &[u8]) -> Option<io::Error> {
    let mut codes =
        messages(datagram).filter(|(kind, _)| *kind == ERROR).map(|(_, body)| code(body));
    codes.find(|code| *code != 0).map(|code| io::Error::from_raw_os_error(code.saturating_neg()))
}

/// Returns the code in an error message. That of an acknowledgement is 0.
fn code(body: &[u8]) -> i32 {
    body.first_chunk().copied().map_or(0, i32::from_ne_bytes)
}

/// Returns a name with its terminating zero.
pub(crate) fn name(text: &str) -> Vec<u8> {
    text.bytes().chain([0]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_messages_are_not_read() {
        let request = Request::new(Subsystem::Conntrack, 2, ACK, 2, 0)
            .attribute(1, &[1, 2, 3])
            .nested(2, &[4; 8]);
        let bytes = request.bytes();
        let [(kind, body)] = messages(&bytes).collect::<Vec<_>>()[..] else { panic!("one") };
        assert_eq!(kind, 0x102);
        let found: Vec<_> = attributes(&body[4..]).collect();
        assert_eq!(found, [(1, &[1, 2, 3][..]), (2, &[4; 8][..])]);
        for end in 0..bytes.len() {
            assert_eq!(messages(&bytes[..end]).count(), 0, "{end}");
        }
        for end in 4..12 {
            assert_eq!(attributes(&body[4..][..end]).count(), usize::from(end >= 7), "{end}");
        }
        // A length of nothing, and one beyond the end.
        assert_eq!(attributes(&[0, 0, 1, 0]).count(), 0);
        assert_eq!(attributes(&[9, 0, 1, 0, 1, 2, 3]).count(), 0);
    }
}
