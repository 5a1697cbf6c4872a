//! Marks datagrams with their flow bucket, by their hop limit.

use std::net::{SocketAddr, UdpSocket};
use std::num::NonZeroU8;

use socket2::SockRef;

use super::control::Controls;

/// The maximum number of buckets.
const MAX_BUCKETS: u8 = 16;

/// The flow buckets of a socket for data packets. Bucket 0 has the socket's own hop limit, and each other bucket another one.
///
/// The receiver can select a socket by the hop limit ([`crate::steer::Steering::BySession`]). A field in the payload
/// would not do: the kernel joins datagrams (`UDP_GRO`) before it selects a socket, unless their IP headers differ.
#[derive(Clone, Copy, Debug)]
pub struct Buckets {
    count: u8,
    /// The socket's hop limits for IPv4 and IPv6.
    hop_limits: [u8; 2],
}

impl Buckets {
    /// A single bucket.
    pub const ONE: Self = Self { count: 1, hop_limits: [0; 2] };

    /// Returns up to `wanted` buckets for a socket of [`crate::udp::bind_group`].
    pub fn new(socket: &UdpSocket, wanted: NonZeroU8) -> Self {
        let socket = SockRef::from(socket);
        let v4 = socket.ttl_v4().ok();
        // An IPv4 socket has no hop limit for IPv6, and needs none.
        let limits = [v4, socket.unicast_hops_v6().ok().or(v4)];
        match limits.map(|limit| u8::try_from(limit?).ok()) {
            [Some(v4), Some(v6)] => {
                Self { count: wanted.get().min(MAX_BUCKETS), hop_limits: [v4, v6] }
            }
            _ => Self::ONE,
        }
    }

    /// Returns the number of buckets.
    pub fn count(self) -> u8 {
        self.count
    }

    /// Adds the control message that puts a datagram into a bucket, if it needs one.
    pub(super) fn mark(self, bucket: u8, to: SocketAddr, controls: &mut Controls) {
        if bucket == 0 || bucket >= self.count {
            return;
        }
        let [v4, v6] = self.hop_limits;
        let (level, kind, own) = match to.ip().to_canonical().is_ipv4() {
            true => (libc::SOL_IP, libc::IP_TTL, v4),
            false => (libc::SOL_IPV6, libc::IPV6_HOPLIMIT, v6),
        };
        controls.push(level, kind, &libc::c_int::from(hop_limit(own, bucket)).to_ne_bytes());
    }
}

/// Returns the hop limit of a bucket other than 0. It differs from that of QUIC, which is one below the socket's own, or 255.
fn hop_limit(own: u8, bucket: u8) -> u8 {
    if own < u8::MAX - MAX_BUCKETS { own + bucket } else { own - 1 - bucket }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn all_buckets_and_quic_have_different_hop_limits() {
        for quic in 1..=u8::MAX {
            let own = quic.checked_add(1).unwrap_or(254);
            let buckets = (1..MAX_BUCKETS).map(|bucket| hop_limit(own, bucket));
            let limits: BTreeSet<u8> = buckets.chain([own, quic]).collect();
            assert_eq!(limits.len(), usize::from(MAX_BUCKETS) + 1, "{quic}");
        }
    }
}
