//! Ethernet addresses. A Pod's address is derived from its IP address.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// The first two bytes of every Pod's MAC: locally administered, unicast.
const POD_PREFIX: [u8; 2] = [0x0a, 0x58];

/// An Ethernet address, written as `0a:58:0a:20:00:01`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mac([u8; 6]);

impl Mac {
    /// Creates an address from its bytes in transmission order.
    pub const fn new(bytes: [u8; 6]) -> Self {
        Self(bytes)
    }

    /// Returns the bytes in transmission order.
    pub const fn octets(self) -> [u8; 6] {
        self.0
    }

    /// Returns whether this is a group address: multicast or broadcast.
    pub const fn is_group(self) -> bool {
        self.0[0] & 1 != 0
    }

    /// Returns whether bridges do not forward frames to this address (IEEE 802.1Q table 8-1: spanning tree, pause, LLDP
    /// and similar protocols).
    pub const fn is_link_control(self) -> bool {
        matches!(self.0, [0x01, 0x80, 0xc2, 0x00, 0x00, low] if low < 0x10)
    }

    /// Returns the MAC address from which an IPv6 link-local address was derived (RFC 4291, appendix A), if it was.
    #[inline]
    fn of_link_local(address: Ipv6Addr) -> Option<Self> {
        match address.octets() {
            [0xfe, 0x80, 0, 0, 0, 0, 0, 0, a, b, c, 0xff, 0xfe, d, e, f] => {
                Some(Self([a ^ 2, b, c, d, e, f]))
            }
            _ => None,
        }
    }

    /// Returns the IPv4 address from which this MAC address was derived, if it has the form of a Pod's address.
    #[inline]
    pub fn pod_ipv4(self) -> Option<Ipv4Addr> {
        let [p0, p1, a, b, c, d] = self.0;
        ([p0, p1] == POD_PREFIX).then(|| Ipv4Addr::new(a, b, c, d))
    }
}

/// Text that is no MAC address.
#[derive(Debug, thiserror::Error)]
#[error("invalid MAC address \"{0}\"")]
pub struct InvalidMac(String);

impl FromStr for Mac {
    type Err = InvalidMac;

    fn from_str(text: &str) -> Result<Self, InvalidMac> {
        let invalid = || InvalidMac(text.to_owned());
        let mut bytes = [0; 6];
        let mut parts = text.split(':');
        for byte in &mut bytes {
            let part = parts.next().filter(|part| part.len() == 2).ok_or_else(invalid)?;
            *byte = u8::from_str_radix(part, 16).map_err(|_| invalid())?;
        }
        if parts.next().is_some() { Err(invalid()) } else { Ok(Self(bytes)) }
    }
}

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl fmt::Debug for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Returns the MAC address of the Pod with the IP address `ip`. It is 0a:58 followed by four bytes: the IPv4 address,
/// or the 32-bit FNV-1a hash of the sixteen bytes of the IPv6 address.
///
/// A Pod with addresses of both families has the MAC address of its IPv4 address. Two IPv6-only Pods of one host get
/// the same MAC address with a probability of 2^-32.
#[inline]
pub fn mac_for(ip: IpAddr) -> Mac {
    let [p0, p1] = POD_PREFIX;
    let [a, b, c, d] = match ip {
        IpAddr::V4(v4) => v4.octets(),
        IpAddr::V6(v6) => fnv1a(&v6.octets()).to_be_bytes(),
    };
    Mac([p0, p1, a, b, c, d])
}

/// Returns the address under which a Pod is in the address ring. For a link-local address, this is the Pod's IPv4
/// address.
#[inline]
pub fn ring_address(address: IpAddr) -> IpAddr {
    let link_local = match address {
        IpAddr::V4(_) => None,
        IpAddr::V6(v6) => Mac::of_link_local(v6),
    };
    link_local.and_then(Mac::pod_ipv4).map_or(address, IpAddr::V4)
}

/// Returns the 32-bit Fowler-Noll-Vo hash FNV-1a (RFC 9923).
#[inline]
fn fnv1a(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fnv1a_matches_published_vectors() {
        assert_eq!(fnv1a(b""), 0x811c_9dc5);
        assert_eq!(fnv1a(b"a"), 0xe40c_292c);
        assert_eq!(fnv1a(b"foobar"), 0xbf9c_f968);
    }

    #[test]
    fn pod_mac_is_derived_from_its_ip_address() {
        let ip: Ipv4Addr = "10.32.0.1".parse().unwrap();
        assert_eq!(mac_for(ip.into()).to_string(), "0a:58:0a:20:00:01");
        assert_eq!(mac_for(ip.into()).pod_ipv4(), Some(ip));
        assert!(!mac_for(ip.into()).is_group());
        // Must never change, because other nodes derive the same address.
        assert_eq!(mac_for("fd00::1".parse().unwrap()).to_string(), expected_v6_mac());
    }

    /// Returns the expected address, which a separate Python implementation of the definition computed.
    fn expected_v6_mac() -> &'static str {
        "0a:58:94:02:5c:cb"
    }
}
