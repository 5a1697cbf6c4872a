//! The names and numbers that Weft derives or reserves on a host: MAC addresses, interfaces, ports, and the [`rules`] of nftables and routing.
//!
//! They are constant or computed, so the daemon, the command line and the plugins find the same objects without sharing
//! any state. The crate is pure.

mod mac;
pub mod marks;
pub mod rules;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use sha2::{Digest, Sha256};

pub use mac::{InvalidMac, Mac, mac_for, ring_address};

/// The name of the TAP.
pub const TAP_NAME: &str = "weft-tap";

/// The name of the port from which the daemon sends test packets as a Pod would.
pub const CHECK_PORT: &str = "weft-check";
/// The source MAC address of these packets.
pub const CHECK_MAC: Mac = Mac::new([0x0a, 0x5c, 0, 0, 0, 1]);

/// The name of the bridge's port for plain routes. It is one end of a veth pair.
pub const ROUTE_PORT: &str = "weft-route";
/// The name of the other end.
pub const ROUTE_END: &str = "weft-route-end";

/// The next hop for packets that the data plane routes to networks outside the mesh, on every host. The data plane answers
/// for these addresses with [`ROUTER_MAC`].
pub const ROUTER: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(169, 254, 0, 67)),
    IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0x858, 0xa9ff, 0xfefe, 67)),
];
/// The MAC address that follows from [`ROUTER`].
pub const ROUTER_MAC: Mac = Mac::new([0x0a, 0x58, 169, 254, 0, 67]);

/// Returns the address of [`ROUTER`] in the family of another one.
pub fn router_for(address: IpAddr) -> IpAddr {
    ROUTER[usize::from(address.is_ipv6())]
}

/// The protocol that marks Weft's routing rules and guards. No routing daemon uses this number.
pub const ROUTE_PROTOCOL: u8 = 67;

/// The address at which containers reach the DNS server of their node, on every host.
pub const RESOLVER: Ipv4Addr = Ipv4Addr::new(169, 254, 0, 53);

/// The port on which the DNS server listens, although clients ask at port 53. Only root can take it while the daemon is down.
pub const DNS_PORT: u16 = 678;

/// Returns whether [`host_ifname`] may have returned this name.
pub fn is_host_ifname(name: &str) -> bool {
    name.strip_prefix("wv")
        .is_some_and(|hash| hash.len() == 10 && hash.bytes().all(|it| it.is_ascii_hexdigit()))
}

/// Returns the name of the veth's host end: `wv` and 10 hexadecimal digits of a hash of the key. It
/// depends on nothing else, so a detach needs no stored state to find the interface.
pub fn host_ifname(container: &str, ifname: &str) -> String {
    // A container's ID contains no zero byte, so two different keys never give the same input.
    let digest = Sha256::new().chain_update(container).chain_update([0]).chain_update(ifname);
    format!("wv{:.10}", data_encoding::HEXLOWER.encode(&digest.finalize()))
}
