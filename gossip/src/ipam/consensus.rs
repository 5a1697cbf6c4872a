//! The vote on who founds the ring: single-decree Paxos over published records.
//!
//! Each node publishes one register with its promise and its accepted value, and reads the registers of the others. A
//! register that shows ballot `b` serves as `prepare(b)` and as `promise(b)`; one that shows an accepted value serves
//! as `accept` and as `accepted`. A register is durable before it is published, so a restart forgets no promise.

use std::collections::{BTreeMap, BTreeSet};

use weft_crypto::PeerName;

use super::{
    limits::*,
    wire::{Ballot, Founding, PaxosRegister, RingId},
};
use crate::Time;

/// The surroundings that [`Consensus::step`] depends on.
pub(super) struct VoteContext<'a> {
    /// The reachable other nodes.
    pub(super) reachable: &'a BTreeSet<PeerName>,
    /// Whether a ring is known. This node then takes no part in a vote.
    pub(super) ring_known: bool,
    /// Whether a reachable neighbour had the same records as this node. This node then knows every ring that the
    /// neighbour knows.
    pub(super) synced: bool,
}

/// This node's part in the vote on the founders.
#[derive(Clone, Debug)]
pub(super) struct Consensus {
    me: PeerName,
    /// Whether an unknown ring may exist. The vote then waits until the known nodes have stayed the same for a while.
    wait_for_ring: bool,
    /// Whether the voters are not known yet. This node then takes no part in the vote.
    paused: bool,
    mine: PaxosRegister,
    others: BTreeMap<PeerName, PaxosRegister>,
    /// The time from which this node may start a ballot.
    call_at: Time,
    /// The state since which `call_at` was computed: the reachable nodes, and whether a ballot is possible.
    before: (BTreeSet<PeerName>, bool),
}

impl Consensus {
    /// Creates the vote with `size` nodes, this one included.
    pub(super) fn new(
        me: PeerName,
        size: usize,
        wait_for_ring: bool,
        restored: Option<PaxosRegister>,
        now: Time,
    ) -> Self {
        let mut mine = restored.unwrap_or_default();
        mine.electorate = u32::try_from(size).unwrap_or(u32::MAX).clamp(1, MAX_ELECTORATE);
        let before = (BTreeSet::new(), false);
        Self {
            me,
            wait_for_ring,
            paused: false,
            mine,
            others: BTreeMap::new(),
            call_at: now,
            before,
        }
    }

    /// Sets the number of voters, this node included; `None` if it is not known. The number can decrease only as long
    /// as this node has promised nothing, because a majority that included its promise must remain a majority. Returns
    /// whether anything changed.
    pub(super) fn set_size(&mut self, size: Option<usize>) -> bool {
        let before = (self.paused, self.mine.electorate);
        self.paused = size.is_none();
        if let Some(size) = size {
            let configured = u32::try_from(size).unwrap_or(u32::MAX).clamp(1, MAX_ELECTORATE);
            let floor = if self.mine.promised.round > 0 { self.mine.electorate } else { 1 };
            self.mine.electorate = configured.max(floor);
        }
        before != (self.paused, self.mine.electorate)
    }

    /// Returns whether the voters are not known yet.
    pub(super) fn is_paused(&self) -> bool {
        self.paused
    }

    /// Returns whether this node knows of no other voter and has promised nothing.
    pub(super) fn is_untouched(&self) -> bool {
        self.others.is_empty() && self.mine.promised.round == 0
    }

    /// Returns this node's register.
    pub(super) fn mine(&self) -> &PaxosRegister {
        &self.mine
    }

    /// Stores another node's register.
    pub(super) fn handle(&mut self, origin: PeerName, paxos: Option<PaxosRegister>) {
        match paxos {
            Some(paxos) => self.others.insert(origin, paxos),
            None => self.others.remove(&origin),
        };
    }

    /// Starts no further ballot until the next [`Consensus::step`].
    pub(super) fn stop_calling(&mut self) {
        self.before.1 = false;
    }

    /// Forgets the registers of the others, because this node is in a ring.
    pub(super) fn end(&mut self) {
        self.before = Default::default();
        self.others.clear();
    }

    /// Returns the number of votes needed: a majority of all voters that any register reports.
    pub(super) fn quorum(&self) -> usize {
        let configured = self.registers().map(|(_, paxos)| paxos.electorate).max().unwrap_or(1);
        let configured = usize::try_from(configured).unwrap_or(usize::MAX);
        configured.max(self.registers().count()) / 2 + 1
    }

    /// Returns the number of reachable voters, this node included.
    pub(super) fn known(&self, reachable: &BTreeSet<PeerName>) -> usize {
        1 + self.others.keys().filter(|name| reachable.contains(name)).count()
    }

    /// Returns the time at which [`Consensus::step`] is due.
    pub(super) fn next(&self) -> Option<Time> {
        self.before.1.then_some(self.call_at)
    }

    /// Promises, accepts and proposes whatever the other registers allow. Returns whether this node's register changed.
    /// `nonce` is used if this node proposes founders.
    pub(super) fn step(&mut self, context: &VoteContext<'_>, nonce: [u8; 16], now: Time) -> bool {
        if context.ring_known || self.paused {
            // There is nothing to vote on, or a ring may exist that is not known yet. This node must not help to found
            // a second ring.
            self.stop_calling();
            return false;
        }
        let before = self.mine.clone();
        self.answer();
        self.call_for_vote(context, now);
        self.propose(nonce);
        self.mine != before
    }

    /// Returns the decided value. A majority has accepted it in one ballot, or a ring with its ID exists, which shows
    /// that some node has acted on it.
    pub(super) fn decided(&self, rings: &BTreeSet<RingId>) -> Option<&Founding> {
        let mut votes: BTreeMap<Ballot, usize> = BTreeMap::new();
        let accepted = || self.registers().filter_map(|(_, paxos)| paxos.accepted.as_ref());
        for (ballot, _) in accepted() {
            *votes.entry(*ballot).or_default() += 1;
        }
        let quorum = self.quorum();
        accepted()
            .find(|(ballot, founding)| {
                votes.get(ballot).is_some_and(|&count| count >= quorum)
                    || rings.contains(&founding.id())
            })
            .map(|(_, founding)| founding)
    }

    fn registers(&self) -> impl Iterator<Item = (PeerName, &PaxosRegister)> {
        let others = self.others.iter().map(|(name, paxos)| (*name, paxos));
        std::iter::once((self.me, &self.mine)).chain(others)
    }

    /// Acts as acceptor: promises the highest known ballot, and accepts the value of the highest accepted ballot unless
    /// a higher one was promised.
    fn answer(&mut self) {
        let highest = self.others.values().map(|paxos| paxos.promised).max().unwrap_or_default();
        self.mine.promised = self.mine.promised.max(highest);
        let best = self
            .others
            .values()
            .filter_map(|paxos| paxos.accepted.as_ref())
            .max_by_key(|(ballot, _)| *ballot);
        if let Some((ballot, founding)) = best
            && *ballot >= self.mine.promised
            && self.mine.accepted.as_ref().is_none_or(|(mine, _)| mine < ballot)
        {
            self.mine.promised = *ballot;
            self.mine.accepted = Some((*ballot, founding.clone()));
        }
    }

    /// Starts a ballot if enough voters are reachable. The voter with the lowest name starts first, and each of the
    /// others one pause later, so that they do not outbid each other.
    fn call_for_vote(&mut self, context: &VoteContext<'_>, now: Time) {
        let ready = self.decided(&BTreeSet::new()).is_none()
            && self.known(context.reachable) >= self.quorum()
            && (context.synced || !self.wait_for_ring || self.quorum() == 1);
        if self.before != (context.reachable.clone(), ready) {
            self.before = (context.reachable.clone(), ready);
            let lower = self
                .others
                .keys()
                .filter(|name| **name < self.me && context.reachable.contains(name))
                .count();
            let rank = u32::try_from(lower).unwrap_or(u32::MAX);
            let grace = if self.wait_for_ring { AUTO_GRACE } else { std::time::Duration::ZERO };
            self.call_at = now + grace + BALLOT_RETRY.saturating_mul(rank);
        }
        if !ready || now < self.call_at {
            return;
        }
        let rank = self.others.keys().filter(|name| **name < self.me).count();
        let rank = u32::try_from(rank).unwrap_or(u32::MAX);
        self.call_at = now + BALLOT_RETRY.saturating_mul(rank.saturating_add(2));
        if let Some(round) = self.mine.promised.round.checked_add(1) {
            self.mine.promised = Ballot { round, by: *self.me.as_bytes() };
        }
    }

    /// Acts as proposer: once a majority has promised this node's ballot, proposes the value of the highest ballot that
    /// any of them accepted, or otherwise the promising nodes as founders.
    fn propose(&mut self, nonce: [u8; 16]) {
        let ballot = self.mine.promised;
        let proposed = self.mine.accepted.as_ref().is_some_and(|(mine, _)| *mine == ballot);
        if ballot.round == 0 || ballot.by != *self.me.as_bytes() || proposed {
            return;
        }
        let promised = || self.registers().filter(|(_, paxos)| paxos.promised == ballot);
        if promised().count() < self.quorum() {
            return;
        }
        let accepted = promised()
            .filter_map(|(_, paxos)| paxos.accepted.clone())
            .max_by_key(|(ballot, _)| *ballot);
        let founding = match accepted {
            Some((_, founding)) => founding,
            None => {
                let names: BTreeSet<_> = promised().map(|(name, _)| *name.as_bytes()).collect();
                Founding { founders: names.into_iter().take(MAX_FOUNDERS).collect(), nonce }
            }
        };
        self.mine.accepted = Some((ballot, founding));
    }
}
