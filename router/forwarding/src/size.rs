//! The lengths of packets on a path, and the MTU that remains for Pods.

use std::net::IpAddr;

use weft_crypto::{HEADER_LEN, TAG_LEN};

use crate::ShortId;

/// The smallest MTU that a Pod can have. IPv6 requires it of every link (RFC 8200 section 5).
pub const MIN_POD_MTU: u32 = 1280;

/// The longest datagram that is sent without a probe of the path MTU, in bytes of UDP payload. It makes an IPv4 packet
/// of 576 bytes, which every host must accept (RFC 791 section 3.1). This is well below the minimum of IPv6, 1,280
/// bytes.
pub const SURE_DATAGRAM: usize = 576 - IPV4_LEN - UDP_LEN;

/// The length of an Ethernet header, in bytes.
pub const ETHERNET_LEN: usize = 14;
/// The length of an IPv4 header without options, in bytes.
pub const IPV4_LEN: usize = 20;
/// The length of an IPv6 header without extensions, in bytes.
pub const IPV6_LEN: usize = 40;
/// The length of a UDP header, in bytes.
const UDP_LEN: usize = 8;

/// The difference in length between a sealed packet and its plaintext after the byte with the kind, in bytes.
pub const SEAL_OVERHEAD: usize = HEADER_LEN + 1 + TAG_LEN;

/// The difference in length between a sealed packet and the frame in it, which follows a virtio-net header, in bytes.
pub const FRAME_OVERHEAD: usize = SEAL_OVERHEAD + 10;

/// Returns the length of the longest sealed packet from a Pod with this MTU, in bytes.
pub fn datagram_len(pod_mtu: u32) -> usize {
    usize::try_from(pod_mtu).unwrap_or(usize::MAX).saturating_add(ETHERNET_LEN + FRAME_OVERHEAD)
}

/// Returns the length of a relay header that names `count` relays, in bytes.
pub const fn relay_header_len(count: usize) -> usize {
    7 + (2 + count) * ShortId::LEN
}

/// Returns the length of the longest packet that fits into one datagram of `limit` bytes, if it passes a first relay
/// and `others` more.
pub fn relayed_within(limit: usize, others: usize) -> usize {
    limit.saturating_sub(SEAL_OVERHEAD + relay_header_len(others))
}

/// Returns the length of the IP and UDP headers of a datagram to an address, in bytes.
pub fn udp_header_len(to: IpAddr) -> usize {
    UDP_LEN + if to.to_canonical().is_ipv4() { IPV4_LEN } else { IPV6_LEN }
}

/// Returns the largest Pod MTU, in bytes, with which a full packet fits into one datagram to `to`. The underlay has the
/// MTU `underlay`. Returns `None` if the result is less than [`MIN_POD_MTU`].
pub fn pod_mtu(underlay: u32, to: IpAddr) -> Option<u32> {
    let overhead = udp_header_len(to) + FRAME_OVERHEAD + ETHERNET_LEN;
    let mtu = underlay.checked_sub(u32::try_from(overhead).ok()?)?;
    (mtu >= MIN_POD_MTU).then_some(mtu)
}

/// Returns the largest Pod MTU, in bytes, with which a full packet fits into a datagram of `datagram` bytes of UDP
/// payload.
pub fn pod_mtu_within(datagram: usize) -> u32 {
    let mtu = datagram.saturating_sub(FRAME_OVERHEAD + ETHERNET_LEN);
    u32::try_from(mtu).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_mtu_leaves_room_for_all_headers() {
        let [v4, v6, mapped] =
            ["192.0.2.1", "2001:db8::1", "::ffff:192.0.2.1"].map(|ip| ip.parse().unwrap());
        assert_eq!(pod_mtu(1500, v4), Some(1415));
        assert_eq!(pod_mtu(1500, mapped), Some(1415));
        assert_eq!(pod_mtu(1500, v6), Some(1395));
        assert_eq!(pod_mtu(1365, v4), Some(MIN_POD_MTU));
        assert_eq!(pod_mtu(1364, v4), None);
        assert_eq!(pod_mtu(0, v4), None);
        assert_eq!(pod_mtu_within(1500 - 28), 1415);
        assert_eq!(pod_mtu_within(datagram_len(1395)), 1395);
        assert_eq!(pod_mtu_within(10), 0);
    }
}
