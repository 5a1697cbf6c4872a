//! The TCP connections that carry datagrams.

use std::net::SocketAddr;

/// The number of a stream. It is unique while the daemon runs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct StreamId(pub u64);

/// A TCP connection to a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stream {
    /// Its number.
    pub id: StreamId,
    /// Its other end, which may be a proxy.
    pub remote: SocketAddr,
}

impl Stream {
    /// The bytes around a single datagram: IPv4, TCP with timestamps, TLS, WebSocket, its length, and half an acknowledgement.
    pub const HEADER_LEN: usize = 52 + 22 + 6 + 2 + 26;
}

/// Returns whether a datagram belongs to QUIC, by the bit that all its packets have (RFC 9000, section 17).
pub fn is_quic(datagram: &[u8]) -> bool {
    datagram.first().is_some_and(|first| first & 0x40 != 0)
}
