//! The results of a look-up in the forwarding tables.

/// The index of a peer in [`crate::TablesSpec::peers`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PeerSlot(pub usize);

/// The destination of packets to an address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hop {
    /// The address is on this node, and the bridge delivers the packet.
    Local,
    /// The packet goes to this peer.
    Peer(PeerSlot),
    /// The packet waits until there is a session with the node at this place of [`crate::TablesSpec::awaited`].
    Awaited(usize),
    /// No node owns the address, or its owner is unreachable.
    Unreachable,
}
