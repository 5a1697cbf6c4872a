//! The address ring, which records the owner of every address range, and the allocator for this node's own ranges.
//!
//! `docs/dev/ipam.md` specifies the rules and explains why no address has two owners.

mod address_space;
mod allocations;
mod bootstrap;
mod carried;
mod check;
mod consensus;
mod counts;
mod error;
mod grant;
mod kept;
mod leave;
mod ledger;
mod limits;
mod local;
mod merge;
mod orders;
mod output;
mod own_ring;
mod peers;
mod progress;
mod queue;
mod range_requests;
mod range_set;
mod removal;
mod request;
mod ring;
mod room;
mod shares;
mod snapshot;
mod specific;
mod status;
#[cfg(test)]
mod tests;
mod trustee;
mod types;
mod validate;
mod wire;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use weft_crypto::PeerName;

use self::{
    address_space::AddressSpace,
    consensus::Consensus,
    counts::PublishedCounts,
    leave::Departure,
    ledger::Ledgers,
    local::LocalAddresses,
    orders::Orders,
    own_ring::OwnRing,
    peers::{Peer, Peers, Reachable},
    progress::Removals,
    queue::RequestQueue,
    range_requests::{IncomingRequests, OutgoingRequest},
    ring::{Change, Ring},
    specific::SpecificRequests,
};
pub use self::{
    error::{AllocateError, InvalidRecord, IpamRestoreError},
    limits::HANDOVER,
    types::{
        AllocatorStatus, CarriedAddresses, Conflict, Init, IpamConfig, LeaveProgress, MergeError,
        OwnerView, Publish, RemovalView, RemoveError, Request, RequestId, Revocation, RingRoute,
    },
    wire::{
        Ack, AddressRange, AllocatorRecord, Ballot, Founding, IpamChange, IpamSnapshot, Order,
        OrderContent, OrderId, OrderKind, PaxosRegister, PoolRequest, RangeRequest, RawName,
        RawPool, Refusal, RingId, SnapshotV1, Transfer, TransferKind, Trustee,
    },
};
use crate::Time;

/// The address ring and the allocator of one node.
///
/// It does no I/O: the caller passes in the records of other nodes, the reachable nodes and the time, and collects the
/// outputs. After every `handle_*` call, [`Ipam::allocate`], [`Ipam::release`], [`Ipam::cancel`], [`Ipam::leave`] and
/// [`Ipam::add_orders`]:
///
/// 1. If [`Ipam::dirty`] returns true, save [`Ipam::snapshot`] together with all transfers that were handled or
///    published.
/// 2. Only then publish the records from [`Ipam::poll_publish`] and report the results from [`Ipam::poll_outcome`].
///    Both may be collected earlier, but must be held back until the snapshot is durable.
/// 3. Call [`Ipam::handle_timeout`] at the time that [`Ipam::poll_timeout`] returns.
#[derive(Clone)]
pub struct Ipam {
    config: IpamConfig,
    address_space: AddressSpace,
    seed: [u8; 32],
    own_ring: OwnRing,
    /// See [`Self::expect_callers`].
    callers_until: Option<Time>,
    departure: Option<Departure>,
    is_ephemeral: bool,
    trustee: Trustee,
    /// Whether the trustee must stay although this node is in no ring yet.
    is_trustee_final: bool,
    /// The ledgers of all nodes, this one included.
    ledgers: Ledgers,
    /// Whether the mesh allows [`limits::MAX_MOVES`] further transfers in each ledger.
    has_moves: bool,
    orders: Orders,
    removals: Removals,
    /// The ring that follows from the ledgers: the own one, or the one that this node would join.
    ring: Option<Ring>,
    /// Whether the ring must be computed anew, because more than grants have changed.
    outdated: bool,
    /// See [`Ipam::routes_generation`].
    generation: u64,
    /// Whether inputs are only collected. See [`Ipam::begin_batch`].
    in_batch: bool,
    local: LocalAddresses,
    kept: kept::Kept,
    shares: shares::Shares,
    queue: RequestQueue,
    outgoing: OutgoingRequest,
    specific: SpecificRequests,
    incoming: IncomingRequests,
    refused: Vec<Refusal>,
    consensus: Option<Consensus>,
    peers: Peers,
    /// Nodes that are configured with another address space, with that space as text.
    other_address_spaces: BTreeMap<PeerName, String>,
    reachable: Reachable,
    counts: PublishedCounts,
    publish: Changed,
    dirty: bool,
    /// The encoded state that [`Ipam::change`] last returned, without the allocations and orders.
    last_state: Vec<u8>,
}

/// The records of this node that have changed since they were last published.
#[derive(Clone, Debug, Default)]
struct Changed {
    /// The new transfers, with their numbers.
    transfers: VecDeque<(u32, Transfer)>,
    record: bool,
    request: bool,
    paxos: bool,
    /// Whether the register for the vote was ever published.
    paxos_known: bool,
    acks: bool,
}

impl Ipam {
    /// Handles a transfer in the ledger of a node. If it is new, it must be on disk before anything else that this node
    /// publishes or reports afterwards; [`Ipam::dirty`] returns true.
    ///
    /// # Errors
    /// [`InvalidRecord::Contradiction`] if the node signed another transfer with the same number before. That one
    /// counts.
    pub fn handle_transfer(
        &mut self,
        writer: PeerName,
        number: u32,
        transfer: Transfer,
        now: Time,
    ) -> Result<(), InvalidRecord> {
        match self.ledgers.insert(writer, number, transfer) {
            Ok(false) => return Ok(()),
            Ok(true) => {}
            Err(_) => return Err(InvalidRecord::Contradiction(writer, number)),
        }
        self.dirty = true;
        // A transfer of a removed node may complete another removal, even if it does not count for the ring yet.
        self.outdated |= self.is_removed(writer);
        self.settle(now);
        Ok(())
    }

    /// Replaces a transfer, because its writer signed two versions and another one counts. If this node relied on it, Pods
    /// lose their addresses ([`Ipam::poll_revocation`]).
    pub fn replace_transfer(
        &mut self,
        writer: PeerName,
        number: u32,
        transfer: Transfer,
        now: Time,
    ) {
        self.ledgers.replace(writer, number, transfer);
        self.outdated = true;
        self.dirty = true;
        self.settle(now);
    }

    /// Handles the allocator record of another node; `None` if the node deleted it.
    ///
    /// # Errors
    /// [`InvalidRecord`] if the record is invalid. Then nothing has changed except the counter and the result of
    /// [`Ipam::conflicts`].
    pub fn handle_record(
        &mut self,
        origin: PeerName,
        record: Option<Arc<AllocatorRecord>>,
        now: Time,
    ) -> Result<(), InvalidRecord> {
        if origin == self.config.name {
            return Ok(());
        }
        let Some(record) = record else {
            self.peers.set_record(origin, None);
            self.other_address_spaces.remove(&origin);
            self.settle(now);
            return Ok(());
        };
        let checked = validate::record(origin, &record, &self.address_space);
        if let Err(InvalidRecord::OtherAddressSpace { theirs, .. }) = &checked {
            self.other_address_spaces.insert(origin, theirs.clone());
        }
        checked?;
        self.other_address_spaces.remove(&origin);
        if self.peers.get(&origin).is_none_or(|peer| peer.record.free != record.free) {
            self.outgoing.try_again(origin);
        }
        self.peers.set_record(origin, Some(record));
        self.yield_tentative_ring(origin);
        self.settle(now);
        Ok(())
    }

    /// Handles another node's request for address ranges; `None` if it withdrew the request.
    ///
    /// # Errors
    /// [`InvalidRecord`] if the record is invalid. Only the counter has changed.
    pub fn handle_request(
        &mut self,
        origin: PeerName,
        request: Option<RangeRequest>,
        now: Time,
    ) -> Result<(), InvalidRecord> {
        if origin == self.config.name {
            return Ok(());
        }
        let check = |request| validate::request(origin, request, &self.address_space);
        request.as_ref().map_or(Ok(()), check)?;
        self.incoming.set(self.config.name, origin, request);
        self.settle(now);
        Ok(())
    }

    /// Handles another node's acknowledgements of removals that are not complete.
    pub fn handle_acks(&mut self, origin: PeerName, acks: Vec<Ack>, now: Time) {
        if origin != self.config.name {
            self.peers.set_acks(origin, acks);
            self.settle(now);
        }
    }

    /// Adds orders of operators. The caller has checked that the authority of the mesh signed them.
    pub fn add_orders(&mut self, orders: impl IntoIterator<Item = Order>, now: Time) {
        if self.orders.add(orders) {
            self.outdated = true;
            self.dirty = true;
            self.settle(now);
        }
    }

    /// Changes [`IpamConfig::confirmed_only`].
    pub fn set_confirmed_only(&mut self, confirmed_only: bool) {
        self.config.confirmed_only = confirmed_only;
    }

    /// Leaves the ring for good. Once no address is in use any more, another node becomes this node's successor and
    /// owns all its ranges. This node assigns no addresses from now on, and waiting requests fail. This cannot be
    /// undone, not even by a restart. [`Ipam::leaving`] reports the progress.
    pub fn leave(&mut self, now: Time) {
        if self.departure.is_none() {
            self.departure = Some(Departure::default());
            self.publish.record = true;
            self.dirty = true;
            self.settle(now);
        }
    }

    /// Handles another node's register in the vote on the founders; `None` if it was deleted.
    ///
    /// # Errors
    /// [`InvalidRecord`] if the record is invalid. Only the counter has changed.
    pub fn handle_paxos(
        &mut self,
        origin: PeerName,
        paxos: Option<PaxosRegister>,
        now: Time,
    ) -> Result<(), InvalidRecord> {
        if origin == self.config.name {
            return Ok(());
        }
        paxos.as_ref().map_or(Ok(()), |paxos| validate::paxos(origin, paxos))?;
        if let Some(consensus) = self.consensus.as_mut().filter(|_| self.own_ring.is_none()) {
            consensus.handle(origin, paxos);
        }
        self.settle(now);
        Ok(())
    }

    /// Sets the number of other nodes, which replaces [`IpamConfig::targets`] for [`Init::Auto`], and for
    /// [`Init::Consensus`] without a number. `None` means that it is not known yet; this node then takes no part in
    /// founding a ring. If it is 0, this node founds the ring at once, unless it knows a ring or a vote. The call has
    /// no effect once a ring is known.
    pub fn set_targets(&mut self, targets: Option<usize>, now: Time) {
        self.update_targets(targets);
        self.settle(now);
    }

    /// Sets the other nodes with which records can be exchanged, directly or through others.
    pub fn handle_reachable(&mut self, reachable: &BTreeSet<PeerName>, now: Time) {
        let changed = self.reachable.nodes() ^ reachable;
        self.change_reachable(changed.iter().map(|name| (*name, reachable.contains(name))), now);
    }

    /// Like [`Ipam::handle_reachable`], but takes only the nodes that changed, each with whether it is reachable.
    pub fn change_reachable(&mut self, changes: impl Iterator<Item = (PeerName, bool)>, now: Time) {
        self.reachable.change(changes);
        self.settle(now);
    }

    /// Collects the following inputs until [`Ipam::end_batch`]. A new node receives the whole history of the ring, and
    /// must not compute the ring again for each removal in it.
    pub(crate) fn begin_batch(&mut self) {
        self.in_batch = true;
    }

    /// Acts on all inputs since [`Ipam::begin_batch`].
    pub(crate) fn end_batch(&mut self, now: Time) {
        self.in_batch = false;
        self.settle(now);
    }

    /// Handles a round of anti-entropy that found no difference to a neighbour. This node then knows every ring that
    /// the neighbour knows.
    pub fn handle_synced(&mut self, with: PeerName, now: Time) {
        self.reachable.mark_synced(with);
        self.settle(now);
    }

    /// Handles everything that is due at `now`. Calling it early or late is harmless.
    pub fn handle_timeout(&mut self, now: Time) {
        self.settle(now);
    }

    /// Returns whether the owners of addresses depend on the transfers of a node.
    pub fn needs_transfers_of(&self, node: PeerName) -> bool {
        self.ring.as_ref().is_some_and(|ring| ring.needs(node))
    }

    /// Replaces the transfers of a node, because some of them do not count.
    pub fn replace_ledger(
        &mut self,
        node: PeerName,
        transfers: impl Iterator<Item = (u32, Transfer)>,
        now: Time,
    ) {
        self.ledgers.remove(node);
        for (number, transfer) in transfers {
            // They do not contradict each other, because all of them were known before.
            let _ = self.ledgers.insert(node, number, transfer);
        }
        // All nodes forget these transfers. An acknowledgement that includes them would never count.
        if self.removals.limit_ack(node, self.ledgers.len(node)) {
            self.publish.acks = true;
            self.dirty = true;
        }
        self.outdated = true;
        self.settle(now);
    }

    /// Forgets the transfers of a node on which no owner depends. They may arrive again.
    pub fn forget_transfers_of(&mut self, node: PeerName, now: Time) {
        if self.ledgers.remove(node) {
            self.outdated = true;
            self.settle(now);
        }
    }

    /// Updates all dependent state. Every public input method ends with this call. A second call at the same time
    /// changes nothing.
    fn settle(&mut self, now: Time) {
        if self.in_batch {
            return;
        }
        self.orders.evaluate();
        self.callers_until.take_if(|end| *end <= now);
        self.local.finish_cooling(now);
        if self.is_confirmed() {
            self.own_ring.keep();
        }
        self.found_with_others(now);
        self.move_to_remaining_ring();
        self.update_ring(now);
        self.update_removals(now);
        self.revoke_refused(now);
        self.serve_pending_requests(now);
        self.grant_carried(now);
        self.grant_requests(now);
        if self.hastened_cooling().is_some_and(|due| due <= now) {
            self.local.finish_cooling(now + self.spare_cooling());
            self.serve_pending_requests(now);
            self.grant_requests(now);
        }
        self.publish_refusals();
        self.update_departure(now);
        self.request_ranges(now);
        self.publish_counts(now);
        self.dirty |= self.publish.record;
    }

    /// Computes the ring from the ledgers, if anything has changed.
    fn update_ring(&mut self, now: Time) {
        let grown = self.ledgers.take_grown();
        let Some(known) = self.current_ring() else {
            if self.ring.take().is_some() {
                self.generation += 1;
            }
            return self.update_owned(now);
        };
        let outdated = std::mem::take(&mut self.outdated) || self.have_closings_changed();
        let change = match &mut self.ring {
            Some(ring) if ring.id == known.id && !outdated => {
                ring.update(&self.address_space, &self.ledgers, grown)
            }
            Some(_) | None => Change::Outdated,
        };
        match change {
            Change::Nothing => return,
            Change::Grants(owners) => {
                self.generation += 1;
                if !owners.contains(&self.config.name) {
                    return;
                }
            }
            Change::Outdated => {
                self.removals.update(known.id, &self.orders, &self.ledgers);
                self.incoming
                    .forget_removed(|node| self.orders.removal_of(known.id, node).is_some());
                let closings = self.closings();
                let ring = Ring::new(&known, &self.address_space, &self.ledgers, closings);
                if self.ring.as_ref().is_none_or(|old| !old.has_same_owners(&ring)) {
                    self.generation += 1;
                }
                self.ring = Some(ring);
            }
        }
        if self.own_ring.is_none() && self.owns_any() {
            tracing::info!("joined the ring");
            self.own_ring.join(known);
            self.publish.record = true;
        }
        self.update_owned(now);
    }

    /// Requests addresses for `key`. If the key already has addresses, it gets the same ones again.
    /// [`Ipam::poll_outcome`] returns the result, at `deadline` at the latest.
    pub fn allocate(
        &mut self,
        key: &str,
        request: Request,
        deadline: Time,
        now: Time,
    ) -> RequestId {
        let id = self.queue.add(key, &request, &self.address_space, deadline);
        self.settle(now);
        id
    }

    /// Cancels a request and drops its result. Addresses that were already assigned stay with their key until
    /// [`Ipam::release`].
    pub fn cancel(&mut self, id: RequestId) {
        self.queue.cancel(id);
    }
}
