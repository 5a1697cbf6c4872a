//! The names of control connections, and the reasons for which they end.
//!
//! A connection that started on a relayed path has a *virtual* remote address. It is derived from the peer's name and
//! never appears on the wire. A connection that started on a stream has a virtual address too, which contains the
//! stream's number.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use weft_crypto::PeerName;
use weft_forwarding::StreamId;
use weft_gossip::{NotMember, host_of};

/// The ID of a link. It is unique while the daemon runs.
pub type LinkId = u64;

/// The reason for which a node closes a connection. The numbers are QUIC application error codes, and part of the
/// protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseCode {
    /// The daemon stops.
    Shutdown = 0,
    /// The peer has another secret.
    WrongSecret = 1,
    /// There is a better connection between the two nodes.
    Duplicate = 2,
    /// The node has reached its maximum number of connections.
    Limit = 3,
    /// The peer violated the protocol.
    Protocol = 4,
    /// The operator removed the target.
    Forgotten = 5,
    /// The session keys are too old and could not be changed.
    Expired = 6,
    /// The peer's membership was revoked.
    Revoked = 7,
    /// No Pod has used the connection for a while.
    Idle = 8,
    /// Nothing has arrived from the peer for a while.
    Silent = 9,
    /// One node uses a feature level that the other lacks.
    Level = 10,
}

impl CloseCode {
    /// Returns the code for a peer that is no member.
    pub(crate) fn of_stranger(why: NotMember) -> Self {
        if why == NotMember::Revoked { Self::Revoked } else { Self::WrongSecret }
    }

    /// All codes.
    pub const ALL: [Self; 11] = [
        Self::Shutdown,
        Self::WrongSecret,
        Self::Duplicate,
        Self::Limit,
        Self::Protocol,
        Self::Forgotten,
        Self::Expired,
        Self::Revoked,
        Self::Idle,
        Self::Silent,
        Self::Level,
    ];
}

/// The prefix of virtual addresses, `fd57:6566:7400::/40`. It is a unique local prefix (RFC 4193).
const VIRTUAL: [u8; 5] = [0xfd, 0x57, 0x65, 0x66, 0x74];

/// The port of virtual addresses. It has no meaning.
const VIRTUAL_PORT: u16 = 6783;

/// Returns the virtual address of a peer.
pub fn virtual_address(peer: &PeerName) -> SocketAddr {
    let mut octets = [0; 16];
    let bytes = VIRTUAL.iter().chain(peer.as_bytes());
    for (place, byte) in octets.iter_mut().zip(bytes) {
        *place = *byte;
    }
    SocketAddr::new(Ipv6Addr::from(octets).into(), VIRTUAL_PORT)
}

/// The port of the virtual addresses of streams.
const STREAM_PORT: u16 = 443;

/// The beginning of a target that is the URL of a listener.
pub(crate) const URL_PREFIX: &str = "https://";

/// Returns the virtual address of a connection that starts on a stream.
pub fn stream_address(id: StreamId) -> SocketAddr {
    let [a, b, c, d, e] = VIRTUAL;
    let prefix = u128::from(u64::from_be_bytes([a, b, c, d, e, 0, 0, 0])) << 64;
    SocketAddr::new(Ipv6Addr::from_bits(prefix | u128::from(id.0)).into(), STREAM_PORT)
}

/// Returns the stream that a virtual address stands for.
pub fn stream_at(address: &SocketAddr) -> Option<StreamId> {
    let IpAddr::V6(ip) = address.ip() else { return None };
    let id = StreamId(u64::from_be_bytes(*ip.octets().last_chunk()?));
    (stream_address(id) == *address).then_some(id)
}

/// Returns the host of a target, which is `host:port` or a URL with a port.
pub(crate) fn host_of_target(target: &str) -> &str {
    let address = target.trim_start_matches(URL_PREFIX).split('/').next().unwrap_or_default();
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Returns the number of nodes that targets lead to. A URL counts only if no other target has its host.
pub fn count_targets(targets: &BTreeSet<String>) -> usize {
    let (urls, others): (Vec<_>, Vec<_>) =
        targets.iter().partition(|it| it.starts_with(URL_PREFIX));
    let mut hosts: BTreeSet<&str> = others.iter().map(|it| host_of_target(it)).collect();
    others.len() + urls.iter().filter(|it| hosts.insert(host_of_target(it))).count()
}

/// Returns whether an address is virtual.
pub fn is_virtual(address: &SocketAddr) -> bool {
    matches!(address.ip(), IpAddr::V6(ip) if ip.octets().starts_with(&VIRTUAL))
}

/// Returns the host at an address. All peers with virtual addresses count as one host, because their real addresses are
/// unknown.
pub fn host_at(address: &SocketAddr) -> IpAddr {
    if is_virtual(address) { Ipv4Addr::UNSPECIFIED.into() } else { host_of(address.ip()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn virtual_addresses_differ_from_real_ones_and_from_each_other() {
        let [a, b] = [1, 2].map(|n| virtual_address(&PeerName::from_bytes([n; 32])));
        assert!(is_virtual(&a) && is_virtual(&b) && a != b);
        for real in ["10.0.0.1:6783", "[fd99::1]:6783", "[2001:db8::1]:6783"] {
            assert!(!is_virtual(&real.parse().unwrap()));
        }
    }
}
