//! A simulator for gossip nodes: the real implementation with a virtual clock, and with a network and disks that fail.
//!
//! [`run`] plays one history. Everything in it follows from the seed, so a history that violates an invariant can be
//! replayed. The nodes are `weft_gossip::Node` and `weft_gossip::Connector`, as in the daemon. The simulation covers
//! their surroundings:
//!
//! - links with latency, resets, lost, repeated and reordered messages, and partitions that are noticed late;
//! - disks that take time to write, and crashes at any moment, also right before and after each write ([`CrashPoint`]).
//!   Only completed writes survive a crash;
//! - clocks: each daemon has its own monotonic clock, which may jump forward, and a time of day that is set forward and
//!   back by hours;
//! - operators who start and stop Pods on random nodes. Some histories need more addresses than there are, and some
//!   Pods request specific addresses or subnets;
//! - nodes that leave for good, after which the host is gone or starts again with a new identity;
//! - in half of the histories: hosts that die, and operators who remove dead and living nodes, several at once and by
//!   force. Removed hosts may return with their disk, or join again without it;
//! - in a quarter of the histories: a captured member of a locked mesh, which signs anything with its own key, contradicts
//!   itself, repeats old messages and withholds others. In the end, it is revoked;
//! - in a third of the histories: hosts that run the first release, this one and the next one
//!   (`weft_gossip::rehearsal`), and operators who upgrade them and roll them back.
//!
//! **After each event**, the simulator checks that:
//!
//! - as long as no node was removed, no address is in use twice, and each address of the ring is either owned by one
//!   node or in flight once;
//! - after removals, no address is in use by two nodes that have each other's records, and none is owned or in use
//!   twice by nodes with the same member view;
//! - no node's ring assigns an address twice, and the ring of a node with the latest records covers the address space;
//! - each node routes exactly its own ranges to itself, and still knows all addresses that it assigned;
//! - the internal state of each node is consistent, and no node reports a warning;
//! - beside a captured member, no other node loses an address, sends packets for another's Pod to it, or stores more than
//!   its share of records. The exception are addresses that it once owned, because it can grant them twice;
//! - a node uses a feature level only if every member that it knows has announced it. Every rollback that it calls possible
//!   succeeds, and it writes nothing that the first release refuses until it uses a higher level.
//!
//! **In the end** all faults stop. All nodes must then agree on one ring that covers the address space exactly once,
//! and no removal may be pending. Each node must get an address while there are some, and any free one on request.
//! Nodes that were told to leave must have left. All hosts are upgraded, and must have what the next release adds.
//!
//! With [`Options::operators`], a history is about membership and policies instead. `operators/mod.rs` has its invariants.

mod agreement;
mod check;
mod host;
mod many;
mod operators;
mod options;
mod setting;
mod world;

pub use crate::{
    many::{Summary, play_all},
    options::{CrashPoint, Failure, Options, Report},
};

/// Plays one history.
///
/// # Errors
/// An invariant was violated, or the mesh did not recover. The error contains the command that replays the history.
pub fn run(options: &Options) -> Result<Report, Box<Failure>> {
    if options.operators {
        return operators::run(options);
    }
    world::World::new(options.clone()).run()
}
