//! The hosts and networks of every history.
//!
//! ```text
//!              Internet
//!     +------+----+----+---------+
//!     h1     h2        h3     (router)
//!            +- LAN 0 -+         h4 --- LAN 1
//! ```
//!
//! Each LAN has one device. That of LAN 1 has routes to the mesh and to LAN 0. Hosts do not reach each other through a LAN.

use std::net::IpAddr;

/// The number of a host, from 1.
pub type Host = usize;

/// The hosts on which steps happen.
pub const HOSTS: [Host; 4] = [1, 2, 3, 4];
/// The host that may have a NAT, a poor line and limited rights.
pub const EDGE: Host = 4;
/// The gateway to LAN 0 that may have a priority, a metered uplink, or a lossy path to h1.
pub const SPARE: Host = 3;
/// The hosts that listen on TCP if the edge has no UDP. They are never removed.
pub const HUBS: [Host; 2] = [1, 2];
/// The lowest limit of connections that Weft accepts, and a number of nodes that exceeds it.
pub const LOW_LIMIT: (usize, usize) = (6, 9);
/// The mesh's ranges, IPv4 first.
pub const RANGES: [&str; 2] = ["10.32.0.0/12", "fd00:77::/48"];
/// The prefixes that contain every [`Network`].
pub const OUTSIDE: [&str; 4] = ["172.20.0.0/16", "fd20::/16", "198.51.100.0/24", "2001:db8::/32"];
/// The number of the device, server or Pod in a [`Network`].
pub const MACHINE: usize = 50;
/// The number of a second server on the Internet. One silent server does not show that an exit has failed.
pub const SECOND_SERVER: usize = 51;

/// Returns the LAN to which a host has a cable.
pub fn lan_of(host: Host) -> Option<u8> {
    match host {
        2 | 3 => Some(0),
        EDGE => Some(1),
        _ => None,
    }
}

/// Returns the link-local multicast group that only this Pod joins.
pub fn group_of(pod: u8, is_ipv6: bool) -> IpAddr {
    let last = pod.saturating_add(200);
    if is_ipv6 { [0xff02, 0, 0, 0, 0, 0, 0, last.into()].into() } else { [224, 0, 0, last].into() }
}

/// The prefixes of all Services, IPv4 first.
pub const SERVICES: [&str; 2] = ["10.96.0.0/16", "fd96::/64"];

/// Returns the address of one of the two Services of a Pod.
pub fn service_of(pod: u8, is_masqueraded: bool, is_ipv6: bool) -> IpAddr {
    let (kind, last) = (u8::from(is_masqueraded), pod.saturating_add(1));
    if is_ipv6 {
        [0xfd96, 0, 0, 0, 0, 0, kind.into(), last.into()].into()
    } else {
        [10, 96, kind, last].into()
    }
}

/// A network outside the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Network {
    /// A LAN.
    Lan(u8),
    /// The prefix under which LAN 1 may be announced.
    Alias,
    /// The further addresses of a Pod.
    Further(u8),
    /// The network of the server on the Internet.
    Internet,
}

impl Network {
    /// Returns the address of a host or of the [`MACHINE`].
    pub fn address(self, machine: usize, is_ipv6: bool) -> IpAddr {
        let last = u8::try_from(machine).unwrap_or(u8::MAX);
        let number = match self {
            Self::Lan(lan) => lan,
            Self::Alias => 9,
            Self::Further(pod) => 100 + pod,
            Self::Internet if is_ipv6 => return [0x2001, 0xdb8, 0, 0, 0, 0, 0, last.into()].into(),
            Self::Internet => return [198, 51, 100, last].into(),
        };
        if is_ipv6 {
            [0xfd20, number.into(), 0, 0, 0, 0, 0, last.into()].into()
        } else {
            [172, 20, number, last].into()
        }
    }

    /// Returns such an address with the length of the prefix. Machine 0 is the prefix itself.
    pub fn cidr(self, machine: usize, is_ipv6: bool) -> String {
        format!("{}/{}", self.address(machine, is_ipv6), if is_ipv6 { 64 } else { 24 })
    }
}
