//! The two ends of a direct path.

use std::net::{IpAddr, SocketAddr};

/// The addresses between which the packets of a direct path travel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pair {
    /// The peer's address.
    pub remote: SocketAddr,
    /// This node's end.
    pub local: Local,
}

/// This node's end of a direct path.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Local {
    /// The node's port, with the address and interface that the host's routing chooses.
    #[default]
    Routed,
    /// The node's port at another address.
    Fixed {
        /// The address.
        address: IpAddr,
        /// The index of the interface. With 0, routing chooses it.
        interface: u32,
    },
    /// A second port, because a router on the way holds a wrong state for the first one.
    FreshPort,
}

impl Pair {
    /// Returns whether the peer sees no difference between two pairs.
    pub fn has_ends_of(&self, other: &Self) -> bool {
        self.remote == other.remote
            && match (self.local, other.local) {
                (Local::Fixed { address, .. }, Local::Fixed { address: same, .. }) => {
                    address == same
                }
                (local, same) => local == same,
            }
    }
}

impl From<SocketAddr> for Pair {
    fn from(remote: SocketAddr) -> Self {
        Self { remote, local: Local::Routed }
    }
}
