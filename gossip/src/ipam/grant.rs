//! Transfers of ranges: grants what other nodes request, and requests ranges.

use weft_crypto::PeerName;

use super::{
    Init, Ipam, Peer,
    address_space::Pool,
    limits::*,
    range_set::RangeSet,
    ring::Ring,
    wire::{AddressRange, PoolRequest, RangeRequest, Transfer, TransferKind},
};
use crate::Time;

impl Ipam {
    /// Adds a transfer to this node's ledger. Returns false if this node is in no ring.
    pub(super) fn write(&mut self, kind: TransferKind) -> bool {
        let Some(ring) = self.own_ring.id() else { return false };
        let number = self.ledgers.len(self.config.name).saturating_add(1);
        let transfer = Transfer { ring, kind };
        if self.ledgers.insert(self.config.name, number, transfer).is_err() {
            return false;
        }
        self.publish.transfers.push_back((number, transfer));
        self.dirty = true;
        true
    }

    /// Updates the set of owned ranges from the ring.
    pub(super) fn update_owned(&mut self, now: Time) {
        let me = self.config.name;
        let in_ring = self.own_ring.is_some() && self.removed_by().is_none();
        let entries = self.ring.iter().filter(|_| in_ring).flat_map(Ring::entries);
        let mine = entries.filter(|entry| entry.owner == me);
        let owned: RangeSet =
            mine.map(|entry| AddressRange { start: entry.start, end: entry.end }).collect();
        if *self.local.owned() != owned {
            self.dirty = true;
            if owned.iter().any(|range| !self.local.owned().covers(range)) {
                self.publish.request |= self.outgoing.finish();
            }
            let until = now + self.config.cool_down;
            self.publish.record |= self.local.set_owned(owned, &self.address_space, until);
        }
    }

    /// Returns whether the ring assigns any range to this node.
    pub(super) fn owns_any(&self) -> bool {
        let mut entries = self.ring.iter().flat_map(Ring::entries);
        entries.any(|entry| entry.owner == self.config.name)
    }

    /// Grants ranges that other nodes request. Urgent requests come first.
    pub(super) fn grant_requests(&mut self, now: Time) {
        self.specific.handover = None;
        if self.own_ring.is_none() || self.removed_by().is_some() || self.has_left() {
            return;
        }
        let mut open: Vec<(PeerName, RangeRequest)> =
            self.incoming.open().map(|(requester, request)| (requester, request.clone())).collect();
        open.sort_by_key(|(_, request)| !request.pools.iter().any(|pool| pool.urgent));
        for (requester, request) in open {
            if !self.may_grant_to(requester) {
                continue;
            }
            let mut served = false;
            for part in &request.pools {
                served |= match part.within {
                    None => self.grant_block(requester, part, now),
                    Some(within) => self.grant_specific(requester, part, within, now),
                };
            }
            if served {
                self.incoming.mark_served(requester, request.seq);
            }
        }
    }

    /// Returns whether the ring allows grants to a node.
    pub(super) fn may_grant_to(&self, name: PeerName) -> bool {
        let here = |peer: &Peer| peer.ring.is_none() || self.is_in_ring(peer);
        !self.is_removed(name)
            && !self.is_gone(name)
            && self.peers.get(&name).is_none_or(|peer| here(peer) && !peer.record.leaving)
    }

    /// Grants one free block to `requester`, if possible.
    fn grant_block(&mut self, requester: PeerName, part: &PoolRequest, now: Time) -> bool {
        let pool_index = usize::from(part.pool);
        let Some(pool) = self.address_space.get(pool_index).cloned() else { return false };
        if self.lacks_address(pool_index) {
            return false;
        }
        let most = self.grantable(requester, part, pool_index, &pool);
        let bounds = (pool.start, pool.end);
        let passing = self.passing_through().filter(|_| !part.urgent);
        let withheld = self.kept.withheld_from(requester, bounds).chain(passing);
        let block = self.local.free_block(pool_index, &pool, bounds, most, withheld);
        block.is_some_and(|(start, end)| self.grant(requester, start, end, now))
    }

    /// Grants `start` to `end` to another node. The addresses must be owned, and not in use.
    pub(super) fn grant(&mut self, to: PeerName, start: u128, end: u128, now: Time) -> bool {
        self.write_grant(to, AddressRange { start, end }, false, now)
    }

    /// Grants an address that a Pod of another node has asked for. It must be owned, and not in use.
    pub(super) fn grant_move(&mut self, to: PeerName, number: u128, now: Time) -> bool {
        self.kept.withheld_from(to, (number, number)).next().is_none()
            && self.write_grant(to, AddressRange { start: number, end: number }, true, now)
    }

    fn write_grant(
        &mut self,
        requester: PeerName,
        range: AddressRange,
        is_move: bool,
        now: Time,
    ) -> bool {
        let to = self.receiver_for(requester);
        let is_useful = to == requester || self.reachable.contains(&to) && !self.is_removed(to);
        let pool = self.address_space.pool_of(range.start, range.end);
        let fits = pool.is_some_and(|(_, pool)| {
            range.end - range.start < self.share_left(requester, pool)(self.config.name)
        });
        if !is_useful
            || !fits
            || !self.has_room_for(to, is_move)
            || !self.write(TransferKind::Grant { to: *to.as_bytes(), range })
        {
            return false;
        }
        self.publish.record |= self.own_ring.keep();
        self.update_ring(now);
        true
    }

    /// Returns how many addresses of a pool this node may grant to `requester`: at most as many as requested, at most as
    /// many as the requester owns (so that its blocks double in size), and at most half of the free ones. If no Pod is
    /// waiting, this node keeps a reserve. Only the first block of a lasting node may come out of that.
    fn grantable(
        &self,
        requester: PeerName,
        part: &PoolRequest,
        pool_index: usize,
        pool: &Pool,
    ) -> u128 {
        let free = self.free(pool_index);
        let half = if part.urgent { free.div_ceil(2) } else { free / 2 };
        let entries = self.ring.iter().flat_map(|ring| ring.overlapping(pool.start, pool.end));
        let theirs = entries.filter(|entry| entry.owner == requester);
        let owns: u128 = theirs.map(|entry| entry.end - entry.start + 1).sum();
        if owns >= MAX_OWNED_BLOCKS * u128::from(pool.first_block()) {
            return 0;
        }
        let most = half.min(u128::from(part.count)).min(owns.max(u128::from(pool.first_block())));
        let most = most.min(self.share_left(requester, pool)(self.config.name));
        let spare = free.saturating_sub(pool.reserve(self.is_ephemeral));
        let keeps_reserve = !self.is_ephemeral && self.trustee_of(requester).is_some();
        match owns {
            _ if part.urgent => most,
            0 if keeps_reserve => most.min(spare.max(1)),
            0 => most,
            _ => most.min(spare),
        }
    }

    /// Starts a request for ranges, sends it to another node, or withdraws it.
    pub(super) fn request_ranges(&mut self, now: Time) {
        if self.request_specific(now) {
            return;
        }
        let needs = self.needs();
        if needs.is_empty() {
            match self.node_to_succeed() {
                Some(leaving) => self.send_request(leaving, Vec::new()),
                None if self.outgoing.current().is_some() => self.withdraw_request(),
                None => {}
            }
            return;
        }
        let urgent = |pools: &[PoolRequest]| -> Vec<u8> {
            pools.iter().filter(|part| part.urgent).map(|part| part.pool).collect()
        };
        if let Some(request) = self.outgoing.for_addresses() {
            let granter = PeerName::from_bytes(request.granter);
            let asked = urgent(&request.pools);
            let more_urgent = urgent(&needs).iter().any(|pool| !asked.contains(pool));
            let newcomer = self.outgoing.is_paused() && self.choose_granter(&needs).is_some();
            if !self.outgoing.is_due(now)
                && !more_urgent
                && !newcomer
                && self.can_grant(granter, &needs)
            {
                return;
            }
            self.outgoing.move_on(granter, more_urgent, now);
        }
        if let Some(granter) = self.choose_granter(&needs) {
            self.outgoing.wait_until(now + self.outgoing.timeout_for(&needs));
            self.send_request(granter, needs);
        } else {
            self.outgoing.end_round(now);
        }
    }

    /// Sends a request to `granter`, unless the same one still waits there.
    pub(super) fn send_request(&mut self, granter: PeerName, pools: Vec<PoolRequest>) {
        self.name_trustee(granter);
        if self.outgoing.open(granter, self.ledgers.len(granter), pools) {
            self.publish.request = true;
            self.dirty = true;
        }
    }

    pub(super) fn withdraw_request(&mut self) {
        self.outgoing.withdraw();
        self.publish.request = true;
    }

    /// Returns the pools in which this node needs addresses.
    pub(super) fn needs(&self) -> Vec<PoolRequest> {
        if self.removed_by().is_some() || self.departure.is_some() {
            return Vec::new();
        }
        let mut needs = Vec::new();
        for (pool_index, pool) in self.address_space.iter() {
            let urgent = self.lacks_address(pool_index);
            let owned = self.local.owned_between(pool.start, pool.end);
            let hoards = !matches!(self.config.init, Init::Observer) || owned > 0;
            let low =
                (owned == 0 || self.free(pool_index) < pool.low_water(self.is_ephemeral)) && hoards;
            if urgent || low {
                let count = u64::try_from(owned).unwrap_or(u64::MAX).clamp(
                    pool.first_request(self.is_ephemeral),
                    LARGEST_BLOCK.max(pool.first_block()),
                );
                let pool = u8::try_from(pool_index).unwrap_or(u8::MAX);
                needs.push(PoolRequest { pool, count, urgent, within: None });
            }
        }
        needs
    }

    /// Returns whether `granter` can be asked for the most urgent need.
    pub(super) fn can_grant(&self, granter: PeerName, needs: &[PoolRequest]) -> bool {
        let Some(first) = most_needed(needs) else { return false };
        self.reachable.contains(&granter)
            && !self.is_removed(granter)
            && self.peers.get(&granter).is_some_and(|peer| {
                self.is_in_ring(peer) && peer.record.free.get(first).is_some_and(|free| *free > 0)
            })
    }

    /// Returns the reachable owner with the most free addresses that was not asked yet. Those that did not answer the
    /// last time come last, and lasting nodes with more than their reserve come first. The lower name wins between equals.
    fn choose_granter(&self, needs: &[PoolRequest]) -> Option<PeerName> {
        let first = most_needed(needs)?;
        let pool = self.address_space.get(first)?;
        let (reserve, share_left) = (pool.reserve(false), self.share_left(self.config.name, pool));
        self.reachable
            .nodes()
            .iter()
            .filter_map(|name| Some((name, self.peers.get(name)?)))
            .filter(|(name, _)| {
                !self.outgoing.was_tried(**name)
                    && self.can_grant(**name, needs)
                    && share_left(**name) > 0
            })
            .max_by_key(|(name, peer)| {
                let free = peer.record.free.get(first).copied().unwrap_or(0);
                let is_stocked = peer.record.trustee.0.is_none() && u128::from(free) > reserve;
                (!self.outgoing.is_silent(**name), is_stocked, free, std::cmp::Reverse(**name))
            })
            .map(|(name, _)| *name)
    }

    /// Publishes the numbers of free and used addresses, if that is due.
    pub(super) fn publish_counts(&mut self, now: Time) {
        if self.own_ring.is_none() {
            return self.counts.cancel();
        }
        let free = |pool_index| u64::try_from(self.free(pool_index)).unwrap_or(u64::MAX);
        let free = self.address_space.iter().map(|(pool_index, _)| free(pool_index)).collect();
        self.publish.record |= self.counts.update(free, self.active(), self.publish.record, now);
    }
}

/// Returns the pool that decides the choice of a granter: the first urgent one, or else the first.
fn most_needed(needs: &[PoolRequest]) -> Option<usize> {
    let urgent = needs.iter().find(|part| part.urgent);
    urgent.or(needs.first()).map(|part| usize::from(part.pool))
}
