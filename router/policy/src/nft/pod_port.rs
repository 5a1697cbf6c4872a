//! The description of a port, from which the rules of both tables follow.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

/// A Pod's port in the bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Port {
    /// The only MAC address that frames may come from.
    pub mac: [u8; 6],
    /// The addresses that the Pod may use. Policies know exactly the same ones.
    pub addresses: BTreeSet<IpAddr>,
    /// The prefixes that it may use besides. Its policies apply to them too.
    pub prefixes: BTreeSet<IpNet>,
    /// Whether other software creates the interface, under another name. These rules then do not apply to it.
    pub external: bool,
    /// Whether the interface is known to be Weft's veth, so that no other port may claim the addresses.
    pub is_wired: bool,
    /// Whether further CNI plugins may configure the interface after Weft's.
    pub is_chained: bool,
}
