//! The limits of the address ring and the allocator, and their reasons.

use std::time::Duration;

/// The maximum number of pools in the address space: one for each family.
pub(super) const MAX_POOLS: usize = 2;

/// The maximum number of grants in the life of a node, unless removals raise it. Each is a record of about 250 bytes
/// that all nodes keep for ever. Other owners serve the requests after that.
pub(super) const MAX_TRANSFERS: u32 = 4096;

/// The maximum number of moves, which are grants of a single address, that a node makes in addition to [`MAX_TRANSFERS`].
/// They take 2 MiB on each node.
pub(super) const MAX_MOVES: u32 = 8192;

/// The number of moves after which a node asks for [`crate::Feature::MOVES`]. Until then, a rollback stays possible.
pub(super) const FEW_MOVES: u32 = 256;

/// The time for which a released address rests before it goes to a Pod that other nodes could take for the former one.
/// They learn of the release within it.
pub const HANDOVER: Duration = Duration::from_secs(2);

/// The maximum number of carried addresses in one record. No node has more Pods.
pub(super) const MAX_CARRIED: usize = 4096;

/// The maximum number of carried address ranges in one record: at most 4 KiB.
pub(super) const MAX_CARRIED_RANGES: usize = 128;

/// The maximum number of refusals in one record: at most 7 KiB. Other requesters wait a little longer.
pub(super) const MAX_REFUSED: usize = 32;

/// The maximum length of the text that names the user of an address, in bytes: the name of a container and of an
/// interface.
pub(super) const MAX_HOLDER: usize = 128;

/// The maximum number of founders of one ring. More would not make the start faster, and every vote register contains
/// the list.
pub(super) const MAX_FOUNDERS: usize = 16;

/// The maximum number of voters. The number is arbitrary, but far above any list of targets.
pub(super) const MAX_ELECTORATE: u32 = 4096;

/// The maximum number of waiting requests. Kubernetes runs at most a few hundred Pods on a node.
pub(super) const MAX_PENDING: usize = 4096;

/// The time after which a node asks another owner, if the first has not answered.
pub(super) const REQUEST_RETRY: Duration = Duration::from_secs(2);

/// The same time while no Pod waits. It doubles twice. All nodes receive each request, so many nodes that start together
/// must not repeat theirs often.
pub(super) const BACKGROUND_RETRY: Duration = Duration::from_secs(8);

/// The pause after a node has asked every owner, before it starts over.
pub(super) const REQUEST_PAUSE: Duration = Duration::from_secs(5);

/// The maximum delay before changed numbers of free and used addresses are published. It keeps Pods that come and go
/// from causing gossip.
pub(super) const COUNTS_DELAY: Duration = Duration::from_secs(10);

/// The number of addresses in a node's first IPv4 request: a /24.
pub(super) const FIRST_BLOCK_V4: u64 = 1 << 8;

/// The number of addresses in a node's first IPv6 request: a /112.
pub(super) const FIRST_BLOCK_V6: u64 = 1 << 16;

/// An ephemeral node first requests at most this fraction of a pool, but at least this many addresses. Its ranges stay unused
/// between its end and its removal.
pub(super) const EPHEMERAL_PART: u128 = 256;
pub(super) const SMALLEST_REQUEST: u64 = 4;

/// The maximum number of addresses in one request.
pub(super) const LARGEST_BLOCK: u64 = 1 << 20;

/// A node that owns this many first blocks of a pool gets no more of it. No node has so many Pods, so it could only be a
/// captured node that hoards addresses.
pub(super) const MAX_OWNED_BLOCKS: u128 = 64;

/// The number of free addresses below which a node requests more. Small pools have a lower mark.
pub(super) const LOW_WATER: u128 = 16;

/// In a small pool the mark is this fraction of its size, so that nodes do not hoard addresses.
pub(super) const LOW_WATER_PART: u128 = 64;

/// The time for which the known nodes must stay the same before [`super::Init::Auto`] starts a vote. It gives an
/// existing ring time to become known.
pub(super) const AUTO_GRACE: Duration = Duration::from_secs(3);

/// The shortest pause before a proposer tries a higher ballot, after it got no answer or lost.
pub(super) const BALLOT_RETRY: Duration = Duration::from_secs(2);
