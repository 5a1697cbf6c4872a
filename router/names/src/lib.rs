//! The names and numbers that Weft derives or reserves on a host: MAC addresses, interfaces and routing tables.
//!
//! They follow from rules alone, so the daemon, the command line and the plugins find the same objects without sharing
//! any state. The crate is pure.

mod mac;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use sha2::{Digest, Sha256};

pub use mac::{InvalidMac, Mac, mac_for, ring_address};

/// The name of the TAP.
pub const TAP_NAME: &str = "weft-tap";

/// The name of the port from which the daemon sends test packets as a Pod would.
pub const CHECK_PORT: &str = "weft-check";
/// The source MAC address of these packets.
pub const CHECK_MAC: Mac = Mac::new([0x0a, 0x5c, 0, 0, 0, 1]);

/// The names of the veth pair: the port at the bridge, and its other end.
pub const ROUTE_PORT: &str = "weft-route";

/// The number of the routing table for routing daemons. The kernel itself uses 253 to 255.
pub const ROUTES_TABLE: u8 = 67;

/// The number of the table with only the addresses that this node owns. It is filled if the node tries plain routes.
pub const OWN_ROUTES_TABLE: u8 = 68;

/// The numbers of the routing tables for announced networks, and for packets that rules have diverted to the data plane.
pub const NETWORKS_TABLE: u8 = 69;
/// See [`NETWORKS_TABLE`].
pub const DIVERTED_TABLE: u8 = 70;

/// The number of the table that refuses packets to announced networks if [`NETWORKS_TABLE`] has lost their route.
pub const GUARD_TABLE: u8 = 71;

/// The number of the table for Pods that take an exit. It works without nftables.
pub const EXIT_TABLE: u8 = 72;

/// The number of the table that refuses packets of Pods to a LAN which the host has lost.
pub const LAN_TABLE: u8 = 73;

/// The bit in the marks of replies from Pods that take an exit. They leave where the request came in.
pub const REPLY_MARK: u32 = 0x40;

/// The bit in the marks of diverted packets, and of connections whose replies are diverted. Kubernetes, Calico, Cilium and
/// Tailscale use higher ones. On the daemon's own streams, it means that announced networks do not apply.
pub const DIVERTED_MARK: u32 = 0x80;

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

/// The address at which containers reach the DNS server of their node, on every host.
pub const RESOLVER: Ipv4Addr = Ipv4Addr::new(169, 254, 0, 53);

/// The UDP port at the loopback addresses to which the host's own DNS queries about the mesh are redirected. Only root can take
/// it while the daemon is down.
pub const HOST_QUERY_PORT: u16 = 678;

/// The priority of the DNS queries that the daemon passes on, by which they escape that redirection.
pub const FORWARDER_PRIORITY: u32 = 0x1a7f_0035;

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
    let mut name = String::from("wv");
    for byte in digest.finalize().iter().take(5) {
        name.push_str(&format!("{byte:02x}"));
    }
    name
}
