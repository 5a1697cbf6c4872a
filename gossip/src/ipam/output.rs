//! The outputs of the ring and the allocator, and read access to their state.

use std::net::IpAddr;

use ipnet::IpNet;
use weft_crypto::PeerName;

use super::queue::PendingRequest;
use super::{
    AllocateError, Ipam, Publish, RemovalView, RequestId, Revocation, RingId, address_space,
    consensus::Consensus, orders::Removal, ring::Ring,
};
use crate::Time;

impl Ipam {
    /// Returns the next record to publish. Each change is returned once, with the latest state. After a restart all
    /// records are returned again, except for the transfers, which the caller has saved, and the request for ranges,
    /// which is created again if it is needed.
    pub fn poll_publish(&mut self) -> Option<Publish> {
        if let Some((number, transfer)) = self.publish.transfers.pop_front() {
            return Some(Publish::Transfer(number, transfer));
        }
        if std::mem::take(&mut self.publish.record) {
            return Some(Publish::Allocator(self.record()));
        }
        if std::mem::take(&mut self.publish.paxos)
            && let Some(consensus) = &self.consensus
        {
            return Some(Publish::Paxos(consensus.mine().clone()));
        }
        if std::mem::take(&mut self.publish.acks) {
            return Some(Publish::Acks(self.removals.acks().to_vec()));
        }
        if std::mem::take(&mut self.publish.request) {
            return Some(Publish::Request(self.outgoing.current().cloned()));
        }
        None
    }

    /// Returns whether the state must be saved again. Returns true once after each change.
    pub fn dirty(&mut self) -> bool {
        std::mem::take(&mut self.dirty)
    }

    /// Returns the next completed request, with the addresses and the prefix length of their pool, or the error.
    pub fn poll_outcome(&mut self) -> Option<(RequestId, Result<Vec<IpNet>, AllocateError>)> {
        self.queue.poll_outcome()
    }

    /// Returns the next Pod that lost its addresses. They already belong to another node, or are free here.
    pub fn poll_revocation(&mut self) -> Option<Revocation> {
        self.local.poll_revocation()
    }

    /// Returns the number of complete removals in this ring.
    pub fn completed_removals(&self) -> usize {
        self.removals.completed()
    }

    /// Returns the node on which this node's removal was requested, if it was removed.
    pub fn removed_by(&self) -> Option<PeerName> {
        self.own_removal_order().map(|removal| removal.heir)
    }

    /// Returns the removal of this node itself, if it was removed.
    pub fn own_removal(&self) -> Option<RemovalView> {
        self.own_removal_order().map(Removal::view)
    }

    /// Returns whether another node has left for good, or was removed completely.
    pub fn is_gone(&self, name: PeerName) -> bool {
        // A node that never had addresses needs no heir, and only announces that it leaves.
        let has_resigned = || self.peers.get(&name).is_some_and(|peer| peer.record.has_resigned());
        let is_gone = |ring: &Ring| {
            ring.has_heir(name)
                || !ring.takes_part(name) && (has_resigned() || self.stays_removed(ring.id, name))
        };
        self.ring.as_ref().is_some_and(is_gone)
    }

    /// Returns whether a transfer may matter: its writer got addresses at some time, and its ledger is not closed before
    /// this number. While a node is removed, others may also have acknowledged transfers without effect.
    pub fn accepts_transfer(&self, writer: PeerName, number: u32) -> bool {
        self.ring.as_ref().is_some_and(|ring| {
            !ring.is_late(writer, number) && (self.is_removed(writer) || ring.takes_part(writer))
        })
    }

    /// Returns all nodes that may ever have owned addresses.
    pub fn participants(&self) -> impl Iterator<Item = PeerName> {
        self.ring.iter().flat_map(Ring::participants)
    }

    /// Returns whether a node may ever have owned addresses.
    pub(crate) fn takes_part(&self, node: PeerName) -> bool {
        self.ring.as_ref().is_some_and(|ring| ring.takes_part(node))
    }

    /// Returns whether this node is in a ring that it would not give up for another one.
    pub(crate) fn has_used_ring(&self) -> bool {
        self.own_ring.is_some() && !self.own_ring.is_tentative()
    }

    /// Returns the ring that this node is in or would join, unless it is its own and nobody has used it.
    pub(crate) fn lasting_ring(&self) -> Option<RingId> {
        self.current_ring().filter(|_| !self.own_ring.is_tentative()).map(|ring| ring.id)
    }

    /// Returns the ring that a node is in.
    pub fn ring_of(&self, name: PeerName) -> Option<RingId> {
        if name == self.config.name {
            return self.own_ring.id();
        }
        self.peers.get(&name)?.ring
    }

    /// Returns the addresses of each key on this node, sorted by key.
    pub fn allocations(&self) -> impl Iterator<Item = (&str, Vec<IpNet>)> {
        self.local.allocations().iter().map(|(key, held)| {
            (key, held.iter().map(|n| self.address_space.with_prefix(*n)).collect())
        })
    }

    /// Returns the addresses of one key on this node.
    pub fn allocated(&self, key: &str) -> Vec<IpNet> {
        let held = self.local.allocations().held_by(key).unwrap_or_default();
        held.iter().map(|n| self.address_space.with_prefix(*n)).collect()
    }

    /// Returns the node to which packets for `ip` are sent.
    pub fn owner_of(&self, ip: IpAddr) -> Option<PeerName> {
        self.ring.as_ref()?.owner_of(address_space::number(ip))
    }

    /// Returns a number that changes whenever [`Ipam::routes`] does.
    pub fn routes_generation(&self) -> u64 {
        self.generation
    }

    /// Returns the allocator's status as text; `nick` returns the display name of a node.
    pub fn state(&self, nick: &dyn Fn(PeerName) -> String) -> String {
        match self.leaving() {
            Some(leaving) => leaving.describe(nick),
            None => self.status().describe(nick),
        }
    }

    /// Returns whether Pods can get addresses here. This node then owns ranges in every pool, or is an observer that
    /// can request them.
    pub fn ready(&self) -> bool {
        self.departure.is_none() && (self.owns_all_pools() || self.is_idle())
    }

    /// Returns whether this node is in a ring or knows a node that is.
    pub fn knows_ring(&self) -> bool {
        self.current_ring().is_some()
    }

    /// Returns the number of addresses that this node owns in the first pool, at most `u64::MAX`.
    pub fn owned(&self) -> u64 {
        let Some(pool) = self.address_space.get(0) else { return 0 };
        u64::try_from(self.local.owned_between(pool.start, pool.end)).unwrap_or(u64::MAX)
    }

    /// Returns the number of addresses of the first pool that are in use on this node.
    pub fn active(&self) -> u64 {
        self.local.allocations().held_count(0) as u64
    }

    /// Returns the time at which [`Ipam::handle_timeout`] is due, or `None`.
    pub fn poll_timeout(&self) -> Option<Time> {
        let due = |it: &PendingRequest| it.not_before.map_or(it.deadline, |at| at.min(it.deadline));
        let deadline = self.queue.pending().iter().map(due).min();
        let consensus = self.consensus.as_ref().filter(|_| !self.own_ring.has_founded());
        let waits = |departure: &&super::Departure| departure.asked.is_some() && !self.has_left();
        let successor = self.departure.as_ref().filter(waits).map(|departure| departure.retry_at);
        let timers = [
            deadline,
            successor,
            self.callers_end(),
            self.outgoing.poll_timeout(),
            self.specific.next(),
            consensus.and_then(Consensus::next),
            self.counts.poll_timeout(),
            self.hastened_cooling().or(self.local.allocations().next_cooled()),
        ];
        timers.into_iter().flatten().min()
    }
}
