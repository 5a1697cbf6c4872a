//! The records and the saved state of the address ring. [`super::validate`] checks them.

use bincode::{
    Decode, Encode,
    de::Decoder,
    enc::Encoder,
    error::{DecodeError, EncodeError},
};
use weft_crypto::PeerName;

use crate::codec::Fields;

/// A node's name in a record.
pub type RawName = [u8; 32];

/// The ID of a ring: a hash of its [`Founding`].
pub type RingId = [u8; 16];

/// The ID of an operator's [`Order`].
pub type OrderId = [u8; 16];

/// A configured pool of the address space. Addresses are IPv6 numbers, with IPv4 in its IPv4-mapped form
/// `::ffff:a.b.c.d` (RFC 4291, section 2.5.5.2). The prefix length is that of the address's own family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct RawPool {
    /// The first address.
    pub start: u128,
    /// The prefix length: up to 32 for IPv4 and up to 128 for IPv6.
    pub prefix_len: u8,
}

/// A range of addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct AddressRange {
    /// The first address.
    pub start: u128,
    /// The last address.
    pub end: u128,
}

/// The founding of a ring. All addresses belong to the founders at first, in even shares.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Founding {
    /// The founders, sorted, without repetition.
    pub founders: Vec<RawName>,
    /// A number that distinguishes this ring from others with the same founders.
    pub nonce: [u8; 16],
}

/// An entry in a node's ledger. Entries are numbered from 1. They never change, and nobody ever deletes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Transfer {
    /// The ring in which the ranges change their owner.
    pub ring: RingId,
    /// The kind of transfer.
    pub kind: TransferKind,
}

/// The kinds of [`Transfer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum TransferKind {
    /// The writer grants a range that it owns.
    Grant {
        /// The new owner.
        to: RawName,
        /// The range.
        range: AddressRange,
    },
    /// The writer leaves the ring for good. Whatever it owns, or is still granted by others, belongs to its successor.
    Leave {
        /// The successor.
        to: RawName,
    },
    /// The writer closes the ledger of a removed node, whose ranges belong to the heir from then on.
    Close {
        /// The removed node.
        node: RawName,
        /// The order that removed it.
        order: OrderId,
        /// The number of its last transfer that counts.
        last: u32,
    },
}

impl Transfer {
    /// Returns the node that the writer gives addresses to.
    pub(crate) fn receiver(&self) -> Option<PeerName> {
        match self.kind {
            TransferKind::Grant { to, .. } | TransferKind::Leave { to } => {
                Some(PeerName::from_bytes(to))
            }
            TransferKind::Close { .. } => None,
        }
    }
}

/// An operator's order about the ring, signed by the authority of the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Order {
    /// A hash of the signed statement.
    pub id: OrderId,
    /// The time of the order in seconds since the Unix epoch, for display.
    pub at: u64,
    /// The content.
    pub content: OrderContent,
}

/// The content of an [`Order`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OrderContent {
    /// The latest orders that were known where this one was given. Through them, it follows all that were known.
    pub after: Vec<OrderId>,
    /// The number of nodes that could be reached from there. Of two orders that do not know each other, the one with the
    /// higher number comes first.
    pub reach: u32,
    /// The kind of order.
    pub kind: OrderKind,
}

/// The kinds of [`Order`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum OrderKind {
    /// A node is gone for good.
    Remove {
        /// The ring from which it is removed.
        ring: RingId,
        /// The removed node.
        node: RawName,
        /// The node on which the operator gave the order. It inherits the ranges.
        heir: RawName,
        /// Whether the operator removed the node because another removal waited for its acknowledgement.
        forced: bool,
    },
    /// All nodes of one ring move to another one.
    Merge {
        /// The ring that ends.
        from: RingId,
        /// The ring that remains.
        into: RingId,
    },
    /// This is the ring of the mesh. Nodes that do not know the secret of the mesh join no other.
    Confirm {
        /// The ring.
        ring: RingId,
    },
}

/// The state of a node's allocator. Each node publishes one such record, and a newer one replaces the older. It says
/// nothing about who owns which range; only the ledgers do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct AllocatorRecord {
    /// The pools of the configured address space, in order.
    pub pools: Vec<RawPool>,
    /// The ring that the node is in.
    pub ring: Option<Founding>,
    /// Whether the ring is tentative: the node founded it alone for lack of targets, and has neither used nor granted
    /// any of it. Once false, it never becomes true again.
    pub tentative: bool,
    /// Whether the node is leaving. Once true, it stays true.
    pub leaving: bool,
    /// While the node is leaving: the node that it asks to become its successor.
    pub successor: Option<RawName>,
    /// The carried addresses: addresses in use that this node brought from its former ring, and does not own in the new
    /// one yet. Sorted and disjoint. The list is also a request to their owners.
    pub carried: Vec<AddressRange>,
    /// The refused requests for specific addresses.
    pub refused: Vec<Refusal>,
    /// The number of free addresses in each pool, at most `u64::MAX`. Published with a delay.
    pub free: Vec<u64>,
    /// The number of addresses of the first pool that are in use. Published with a delay.
    pub active: u64,
    /// The only node, apart from its other wards, to which this one gives addresses.
    pub trustee: Trustee,
}

/// The number of the trustee among the added fields of an allocator record.
const TRUSTEE_FIELD: u16 = 1;

/// The trustee that a node has named, if any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Trustee(pub Option<PeerName>);

impl Encode for Trustee {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let mut fields = Fields::default();
        self.0.iter().for_each(|name| fields.set(TRUSTEE_FIELD, name.as_bytes()));
        fields.encode(encoder)
    }
}

impl<Context> Decode<Context> for Trustee {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let name = Fields::decode(decoder)?.get(TRUSTEE_FIELD).ok().flatten();
        Ok(Self(name.map(PeerName::from_bytes)))
    }
}

bincode::impl_borrow_decode!(Trustee);

impl AllocatorRecord {
    /// Returns whether the node leaves without being in a ring, so that it writes no transfer.
    pub(crate) fn has_resigned(&self) -> bool {
        self.leaving && self.ring.is_none()
    }
}

/// A request for ranges to another node. A request without pools goes to a node that is leaving, and agrees to become
/// its successor.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RangeRequest {
    /// The number of the request. It differs between any two requests of a node, so that each is served at most once.
    pub seq: u64,
    /// The node that should grant the ranges.
    pub granter: RawName,
    /// The requested addresses of each pool.
    pub pools: Vec<PoolRequest>,
}

/// The part of a [`RangeRequest`] that concerns one pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PoolRequest {
    /// The index of the pool in [`AllocatorRecord::pools`].
    pub pool: u8,
    /// The number of requested addresses.
    pub count: u64,
    /// Whether a Pod is waiting, so that the granter should give even its last free address.
    pub urgent: bool,
    /// The requested part of the pool; a single address in a request for a specific one. `None` means any part.
    pub within: Option<AddressRange>,
}

/// An owner's refusal of a request for specific addresses.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Refusal {
    /// The requester.
    pub to: RawName,
    /// The number of the refused [`RangeRequest`], or 0 if the refusal concerns [`AllocatorRecord::carried`].
    pub seq: u64,
    /// The requested addresses.
    pub range: AddressRange,
    /// The key that uses the address on the owner's node, for display. Empty if a whole subnet was requested.
    pub holder: String,
}

/// A node's acknowledgement of a removal. From then on, it relies on no later transfer of the removed node until the
/// removal is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Ack {
    /// The order.
    pub order: OrderId,
    /// The number of transfers of the removed node that the writer knows.
    pub known: u32,
    /// The number of the writer's own transfers at that moment.
    pub own: u32,
}

/// A ballot in the vote on the founders. Rounds decide the order, then names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Ballot {
    /// The round, from 1; 0 means no ballot.
    pub round: u64,
    /// The proposer.
    pub by: RawName,
}

/// A node's register in the vote on the founders, which is single-decree Paxos. Each node is always an acceptor, and
/// the proposer of ballots with its own name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct PaxosRegister {
    /// The number of nodes that take part, as far as this one knows. A majority of them decides.
    pub electorate: u32,
    /// The highest ballot that was promised or accepted. Lower ones will not be accepted.
    pub promised: Ballot,
    /// The highest accepted ballot and its value.
    pub accepted: Option<(Ballot, Founding)>,
}

/// All state of the ring and the allocator that must survive a crash, except the ledgers.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum IpamSnapshot {
    /// The first format. It never changes; a second format becomes a second variant.
    V1(SnapshotV1),
}

/// The changes since an [`IpamSnapshot`] or the previous change. Its size depends on the changes, not on the number of
/// allocations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct IpamChange {
    /// The state without allocations and orders, if it changed.
    pub state: Option<IpamSnapshot>,
    /// The changed keys and their addresses. A key without addresses was released.
    pub held: Vec<(String, Vec<u128>)>,
    /// The changed addresses, and whether each is cooling down.
    pub cooling: Vec<(u128, bool)>,
    /// The new orders.
    pub orders: Vec<Order>,
}

/// The first format of [`IpamSnapshot`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SnapshotV1 {
    /// The pools of the address space.
    pub pools: Vec<RawPool>,
    /// The ring that this node is in.
    pub ring: Option<Founding>,
    /// See [`AllocatorRecord::tentative`].
    pub tentative: bool,
    /// Whether this node has founded a ring, which it does at most once.
    pub founded: bool,
    /// Whether this node is leaving.
    pub leaving: bool,
    /// Whether this node moved to its ring with addresses in use, which it may not own there.
    pub moved: bool,
    /// The addresses of each key on this node.
    pub allocations: Vec<(String, Vec<u128>)>,
    /// The addresses that are cooling down.
    pub cooling: Vec<u128>,
    /// For each requester, the number of its last request that was served.
    pub served: Vec<(RawName, u64)>,
    /// The number of this node's last request.
    pub request_seq: u64,
    /// This node's register in the vote on the founders, if it took part.
    pub paxos: Option<PaxosRegister>,
    /// This node's acknowledgements of removals that are not complete.
    pub acks: Vec<Ack>,
    /// All known orders.
    pub orders: Vec<Order>,
}
