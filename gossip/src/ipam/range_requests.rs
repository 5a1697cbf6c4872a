//! Requests for ranges between nodes: the one that this node has sent, and those that it has received.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use weft_crypto::PeerName;

use super::{
    limits::{BACKGROUND_RETRY, REQUEST_PAUSE, REQUEST_RETRY},
    wire::{AddressRange, PoolRequest, RangeRequest, RawName},
};
use crate::Time;

/// This node's request for ranges and its history.
///
/// Invariants: at most one request is open, and each new one has a new number. A *round* asks each node at most once,
/// and ends with a pause.
#[derive(Clone, Debug, Default)]
pub(super) struct OutgoingRequest {
    current: Option<RangeRequest>,
    /// The number of the last request.
    seq: u64,
    /// The number of transfers in the granter's ledger when the request was opened.
    transfers: u32,
    /// The time at which to ask another node.
    retry_at: Time,
    /// The nodes that were asked in this round and did not answer in time.
    tried: BTreeSet<PeerName>,
    /// The nodes that did not answer the last time. They are asked last.
    silent: BTreeSet<PeerName>,
    /// Whether every node was asked, so that a new round starts at `retry_at`.
    paused: bool,
}

impl OutgoingRequest {
    /// Creates the state of a node whose last request had the number `seq`.
    pub(super) fn after(seq: u64) -> Self {
        Self { seq, ..Self::default() }
    }

    pub(super) fn current(&self) -> Option<&RangeRequest> {
        self.current.as_ref()
    }

    /// Returns the open request, unless it has no pools and only agrees to become a leaving node's successor.
    pub(super) fn for_addresses(&self) -> Option<&RangeRequest> {
        self.current().filter(|request| !request.pools.is_empty())
    }

    pub(super) fn seq(&self) -> u64 {
        self.seq
    }

    /// Returns whether the wait for an answer, or the pause, is over.
    pub(super) fn is_due(&self, now: Time) -> bool {
        now >= self.retry_at
    }

    pub(super) fn is_paused(&self) -> bool {
        self.paused
    }

    pub(super) fn was_tried(&self, node: PeerName) -> bool {
        self.tried.contains(&node)
    }

    pub(super) fn is_silent(&self, node: PeerName) -> bool {
        self.silent.contains(&node)
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.for_addresses().map(|_| self.retry_at)
    }

    /// Opens a request to `granter`, whose ledger has this many `transfers`. Returns false if the same one is already open
    /// and cannot have been served. A ward may have served it with a grant to its trustee, and serves no number twice.
    pub(super) fn open(
        &mut self,
        granter: PeerName,
        transfers: u32,
        pools: Vec<PoolRequest>,
    ) -> bool {
        let granter = *granter.as_bytes();
        let is_same = |open: &RangeRequest| open.granter == granter && open.pools == pools;
        if self.current().is_some_and(is_same) && self.transfers == transfers {
            return false;
        }
        self.transfers = transfers;
        self.seq = self.seq.wrapping_add(1);
        self.current = Some(RangeRequest { seq: self.seq, granter, pools });
        true
    }

    /// Returns the time to wait for an answer. It grows during a round, unless a Pod is waiting.
    pub(super) fn timeout_for(&self, needs: &[PoolRequest]) -> Duration {
        match self.tried.len() {
            _ if needs.iter().any(|pool| pool.urgent) => REQUEST_RETRY,
            0 => BACKGROUND_RETRY,
            1 => 2 * BACKGROUND_RETRY,
            _ => 4 * BACKGROUND_RETRY,
        }
    }

    /// Ends a pause, and waits for an answer until `deadline`.
    pub(super) fn wait_until(&mut self, deadline: Time) {
        (self.retry_at, self.paused) = (deadline, false);
    }

    /// Postpones the end of the wait or the pause.
    pub(super) fn postpone(&mut self, until: Time) {
        self.retry_at = until;
    }

    /// Stops waiting for `granter`. A new round starts after a pause, or if the need has become more urgent.
    pub(super) fn move_on(&mut self, granter: PeerName, more_urgent: bool, now: Time) {
        if more_urgent || (self.paused && self.is_due(now)) {
            self.tried.clear();
        } else if self.is_due(now) {
            self.tried.insert(granter);
            self.silent.insert(granter);
        }
    }

    /// Ends the round once the wait is over, because every node was asked. The last request stays open.
    pub(super) fn end_round(&mut self, now: Time) {
        if self.is_due(now) {
            (self.retry_at, self.paused) = (now + REQUEST_PAUSE, true);
        }
    }

    /// Allows another request to a node in this round.
    pub(super) fn try_again(&mut self, node: PeerName) {
        self.tried.remove(&node);
    }

    /// Ends the open request, because this node got addresses. Returns whether there was one.
    pub(super) fn finish(&mut self) -> bool {
        let Some(request) = &self.current else { return false };
        self.silent.remove(&PeerName::from_bytes(request.granter));
        self.withdraw();
        true
    }

    /// Withdraws the open request, and ends the round.
    pub(super) fn withdraw(&mut self) {
        self.current = None;
        self.tried.clear();
        self.paused = false;
    }
}

/// The requests of other nodes to this one. Invariant: a request that was served is not open again, even after a restart.
#[derive(Clone, Debug)]
pub(super) struct IncomingRequests {
    requests: BTreeMap<PeerName, RangeRequest>,
    /// For each requester, the number of its last request that was served.
    served: BTreeMap<PeerName, u64>,
    /// For each node that has asked another one for specific addresses, that node and the addresses.
    elsewhere: BTreeMap<PeerName, (PeerName, Vec<AddressRange>)>,
}

impl IncomingRequests {
    /// Restores the result of [`Self::save`].
    pub(super) fn restore(served: &[(RawName, u64)]) -> Self {
        let served = served.iter().map(|(name, seq)| (PeerName::from_bytes(*name), *seq));
        Self { requests: BTreeMap::new(), served: served.collect(), elsewhere: BTreeMap::new() }
    }

    pub(super) fn save(&self) -> Vec<(RawName, u64)> {
        self.served.iter().map(|(name, seq)| (*name.as_bytes(), *seq)).collect()
    }

    /// Replaces or deletes the request of a node, which may be addressed to another node than `me`.
    pub(super) fn set(&mut self, me: PeerName, requester: PeerName, request: Option<RangeRequest>) {
        self.requests.remove(&requester);
        self.elsewhere.remove(&requester);
        let Some(request) = request else { return };
        let granter = PeerName::from_bytes(request.granter);
        let parts = Vec::from_iter(request.pools.iter().filter_map(|pool| pool.within));
        if granter == me {
            self.requests.insert(requester, request);
        } else if !parts.is_empty() {
            self.elsewhere.insert(requester, (granter, parts));
        }
    }

    /// Returns the requests for specific addresses between other nodes: the requester, the granter and the addresses.
    pub(super) fn elsewhere(&self) -> impl Iterator<Item = (PeerName, PeerName, AddressRange)> {
        self.elsewhere.iter().flat_map(|(requester, (granter, parts))| {
            parts.iter().map(|part| (*requester, *granter, *part))
        })
    }

    /// Returns all requests, served or not.
    pub(super) fn iter(&self) -> impl Iterator<Item = (PeerName, &RangeRequest)> {
        self.requests.iter().map(|(requester, request)| (*requester, request))
    }

    /// Returns the requests that were not served yet.
    pub(super) fn open(&self) -> impl Iterator<Item = (PeerName, &RangeRequest)> {
        self.iter().filter(|(requester, request)| self.served.get(requester) != Some(&request.seq))
    }

    /// Returns whether a node agrees to become this node's successor.
    pub(super) fn agrees_to_succeed(&self, node: PeerName) -> bool {
        self.requests.get(&node).is_some_and(|request| request.pools.is_empty())
    }

    pub(super) fn mark_served(&mut self, requester: PeerName, seq: u64) {
        self.served.insert(requester, seq);
    }

    /// Forgets the numbers of the served requests of removed nodes. They get no more grants.
    pub(super) fn forget_removed(&mut self, is_removed: impl Fn(PeerName) -> bool) {
        self.served.retain(|node, _| !is_removed(*node));
    }
}
