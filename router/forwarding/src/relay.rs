//! Routes through relays.

use weft_crypto::PeerName;

/// The maximum number of relays on one route. Between two large sites, a route needs both gateways, and up to three
/// relays in each site.
pub const MAX_RELAYS: usize = 8;

/// The first 8 bytes of a node's name. They are enough to find a node among the neighbours, because a wrong node could
/// not open the packet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct ShortId(pub [u8; ShortId::LEN]);

impl ShortId {
    /// The length in bytes.
    pub const LEN: usize = 8;
}

impl From<&PeerName> for ShortId {
    fn from(name: &PeerName) -> Self {
        let [a, b, c, d, e, f, g, h, ..] = *name.as_bytes();
        Self([a, b, c, d, e, f, g, h])
    }
}

/// The relays between this node and another one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RelayRoute {
    /// The first relay, to which this node has a direct path.
    pub first: PeerName,
    /// The relays after it, in order: at most [`MAX_RELAYS`] - 1.
    pub then: Vec<PeerName>,
}
