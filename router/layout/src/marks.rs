//! The marks of packets and connections. Decision 55 compares them with those of other software.
//!
//! Other software copies marks between a packet and its connection, so each bit means the same in both. The lowest byte
//! describes the connection. The upper half selects a routing table, and the rules set it for each packet.

/// The lowest byte for connections between Nodes that take the mesh.
pub const BETWEEN_NODES: u32 = 0x20;

/// The bit for connections that were admitted from another interface to a Pod with an exit, and for UDP streams that
/// an announced LAN has opened through this host.
pub const FROM_OUTSIDE: u32 = 0x40;

/// The lowest byte for connections whose end outside the mesh's ranges is reached through the mesh.
pub const THROUGH_MESH: u32 = 0x80;

/// The mark of the daemon's own streams. Announced networks do not apply to sockets with its lowest byte.
pub const OWN_STREAM: u32 = 0x6800_0080;

/// The bit that opens the latches.
pub const PASSED: u32 = 0x0400_0000;

/// The bits that hold a [`Way`]. Single bits would also match the identities that Cilium keeps there.
pub const WAY: u32 = 0xffff_0000 & !PASSED;

/// The part of [`WAY`] that outlasts the forward hook, where Tailscale and Calico set bits of their own.
pub const LASTING_WAY: u32 = 0xff00_0000 & !PASSED;

/// The routing table that the rules choose for a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum Way {
    /// To the data plane, whatever the destination is.
    Diverted = 0x6100_0000,
    /// To another Node of Kubernetes.
    Node = 0x6200_0000,
    /// As for a Pod's packet to an announced network.
    Announced = 0x6300_0000,
}

impl Way {
    /// All ways.
    pub const ALL: [Self; 3] = [Self::Diverted, Self::Node, Self::Announced];

    /// Returns the statement of `nft` that sends a packet this way.
    pub fn statement(self) -> String {
        format!("meta mark set meta mark & {:#x} | {:#x}", !WAY, self as u32)
    }

    /// Returns the condition for a packet that was sent this way.
    pub fn condition(self) -> String {
        format!("meta mark & {LASTING_WAY:#x} == {:#x}", self as u32)
    }

    /// Returns the rule that removes any way from a packet's mark. It compares the bits in `mask`.
    pub fn removal(mask: u32) -> String {
        let ways = Self::ALL.map(|way| format!("{:#x}", way as u32)).join(", ");
        format!("meta mark & {mask:#x} == {{ {ways} }} meta mark set meta mark & {:#x}", !mask)
    }
}
