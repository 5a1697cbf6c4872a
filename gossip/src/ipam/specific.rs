//! Requests to other nodes for specific addresses or subnets.

use std::collections::{BTreeMap, BTreeSet};

use weft_crypto::PeerName;

use super::{
    AllocateError, Ipam,
    address_space::address,
    limits::*,
    queue::PendingRequest,
    wire::{AddressRange, PoolRequest, RangeRequest, Refusal},
};
use crate::Time;

/// The state of requests for specific addresses.
#[derive(Clone, Debug, Default)]
pub(super) struct SpecificRequests {
    /// The requests that got no answer, and the time to repeat them.
    paused_until: BTreeMap<AddressRange, Time>,
    /// The owners without free addresses in a requested subnet.
    refused: BTreeMap<AddressRange, BTreeSet<PeerName>>,
    /// The time at which a released address can be granted to the node that waits for it.
    pub(super) handover: Option<Time>,
}

impl SpecificRequests {
    /// Returns the time at which the next request should be repeated or served.
    pub(super) fn next(&self) -> Option<Time> {
        self.paused_until.values().copied().chain(self.handover).min()
    }
}

impl Ipam {
    /// Requests the specific addresses that Pods need. Returns whether such a request is open, so that no other is sent
    /// meanwhile.
    pub(super) fn request_specific(&mut self, now: Time) -> bool {
        self.handle_refusals();
        let needs = self.specific_needs();
        self.specific.paused_until.retain(|part, at| *at > now && needs.contains_key(part));
        self.specific.refused.retain(|part, _| needs.contains_key(part));
        if let Some((granter, part)) = self.specific_request() {
            let is_open = needs.contains_key(&part)
                && self.can_ask(granter)
                && !self.has_passed_on(granter, part)
                && !self.specific.refused.get(&part).is_some_and(|names| names.contains(&granter));
            if is_open && !self.outgoing.is_due(now) {
                return true;
            }
            if is_open {
                // Keep the request open as long as nothing else must be requested.
                let other = |(need, _): (&AddressRange, &usize)| {
                    *need != part
                        && !self.specific.paused_until.contains_key(need)
                        && self.owner_to_ask(*need).is_some()
                };
                if !needs.iter().any(other) && self.needs().is_empty() {
                    self.outgoing.postpone(now + REQUEST_RETRY);
                    let pools = self.outgoing.current().map(|request| request.pools.clone());
                    self.send_request(granter, pools.unwrap_or_default());
                    return true;
                }
                self.specific.paused_until.insert(part, now + REQUEST_PAUSE);
            }
        }
        for (part, pool_index) in needs {
            if self.specific.paused_until.contains_key(&part) {
                continue;
            }
            if let Some(granter) = self.owner_to_ask(part) {
                let request = self.specific_pool_request(part, pool_index);
                self.outgoing.wait_until(now + REQUEST_RETRY);
                self.send_request(granter, vec![request]);
                return true;
            }
            // No owner of the subnet can be reached or has free addresses. Start a new round later.
            if self.specific.refused.remove(&part).is_some() {
                self.specific.paused_until.insert(part, now + REQUEST_PAUSE);
            }
        }
        if self.specific_request().is_some() {
            self.withdraw_request();
        }
        false
    }

    /// Returns whether the node that was asked for `part` no longer owns any of it.
    fn has_passed_on(&self, granter: PeerName, part: AddressRange) -> bool {
        let entries = || self.ring.iter().flat_map(|ring| ring.overlapping(part.start, part.end));
        !entries().any(|entry| entry.owner == granter)
    }

    /// Returns the open request for specific addresses and the node that was asked.
    fn specific_request(&self) -> Option<(PeerName, AddressRange)> {
        let request = self.outgoing.current()?;
        let part = request.pools.iter().find_map(|pool| pool.within)?;
        Some((PeerName::from_bytes(request.granter), part))
    }

    /// Returns the specific addresses that Pods need and this node does not own, each with the index of its pool.
    fn specific_needs(&self) -> BTreeMap<AddressRange, usize> {
        if self.removed_by().is_some() || self.departure.is_some() {
            return BTreeMap::new();
        }
        let missing = |pending: &PendingRequest| -> Vec<(AddressRange, usize)> {
            if pending.wanted.is_empty() {
                let parts = pending.within.iter();
                let parts = parts.filter(|within| self.free_within(within).is_none());
                let range = |(start, end)| AddressRange { start, end };
                return parts.map(|within| (range(within.bounds), within.pool_index)).collect();
            }
            let numbers = pending.wanted.iter().filter(|(_, n)| !self.local.owned().contains(*n));
            numbers
                .map(|&(pool_index, n)| (AddressRange { start: n, end: n }, pool_index))
                .collect()
        };
        self.queue.pending().iter().flat_map(missing).collect()
    }

    fn specific_pool_request(&self, part: AddressRange, pool_index: usize) -> PoolRequest {
        let owned = self.local.owned_between(part.start, part.end);
        let first = self.address_space.get(pool_index).map_or(1, |pool| pool.first_block());
        let size = u64::try_from(part.end - part.start).unwrap_or(u64::MAX).saturating_add(1);
        let owned = u64::try_from(owned).unwrap_or(u64::MAX);
        PoolRequest {
            pool: u8::try_from(pool_index).unwrap_or(u8::MAX),
            count: owned.max(first).min(size).min(LARGEST_BLOCK),
            urgent: true,
            within: Some(part),
        }
    }

    /// Returns the node to ask for `part`: the owner of a single address, or the one that owns most of the subnet and
    /// has not refused.
    fn owner_to_ask(&self, part: AddressRange) -> Option<PeerName> {
        let ring = self.ring.as_ref()?;
        if part.start == part.end {
            return ring.owner_of(part.start).filter(|owner| self.can_ask(*owner));
        }
        let refused = self.specific.refused.get(&part);
        let mut sizes: BTreeMap<PeerName, u128> = BTreeMap::new();
        for entry in ring.overlapping(part.start, part.end) {
            let size = entry.end.min(part.end) - entry.start.max(part.start) + 1;
            *sizes.entry(entry.owner).or_default() += size;
        }
        sizes
            .into_iter()
            .filter(|(name, _)| {
                self.can_ask(*name) && !refused.is_some_and(|names| names.contains(name))
            })
            .max_by_key(|(name, size)| (*size, std::cmp::Reverse(*name)))
            .map(|(name, _)| name)
    }

    /// Returns whether a request to this node can be answered now.
    fn can_ask(&self, name: PeerName) -> bool {
        self.reachable.contains(&name)
            && !self.is_removed(name)
            && self.peers.get(&name).is_some_and(|peer| self.is_in_ring(peer))
    }

    /// Handles a refusal from the node that was asked.
    fn handle_refusals(&mut self) {
        let Some((granter, part)) = self.specific_request() else { return };
        let seq = self.outgoing.seq();
        let me = *self.config.name.as_bytes();
        let refusal = self.peers.get(&granter).and_then(|peer| {
            let mut refused = peer.record.refused.iter();
            refused.find(|refusal| (refusal.to, refusal.seq, refusal.range) == (me, seq, part))
        });
        let Some(refusal) = refusal.cloned() else { return };
        if part.start != part.end {
            self.specific.refused.entry(part).or_default().insert(granter);
            return;
        }
        self.queue.complete(|pending| {
            pending.wanted.iter().any(|(_, number)| *number == part.start).then(|| {
                let (ip, holder) = (address(part.start), refusal.holder.clone());
                if holder.is_empty() {
                    return Err(AllocateError::Kept { ip, owner: granter });
                }
                Err(AllocateError::OwnedElsewhere { ip, owner: granter, holder })
            })
        });
    }

    /// Grants free addresses from the part of a pool that `requester` requested.
    pub(super) fn grant_specific(
        &mut self,
        requester: PeerName,
        part: &PoolRequest,
        within: AddressRange,
        now: Time,
    ) -> bool {
        let pool_index = usize::from(part.pool);
        let Some(pool) = self.address_space.get(pool_index).cloned() else { return false };
        let AddressRange { start: low, end: high } = within;
        if let Some(free_at) = self.local.allocations().free_at(low).filter(|_| low == high) {
            let rest = self.spare_cooling();
            if now + rest >= free_at {
                return self.grant_move(requester, low, now);
            }
            let due = now + free_at.since(now).saturating_sub(rest);
            self.specific.handover = self.specific.handover.into_iter().chain([due]).min();
            return false;
        }
        let most = self.free_in(pool_index, within).div_ceil(2).min(u128::from(part.count));
        let withheld = self.kept.withheld_from(requester, (low, high));
        let block = self.local.free_block(pool_index, &pool, (low, high), most, withheld);
        block.is_some_and(|(start, end)| match low == high {
            true => self.grant_move(requester, start, now),
            false => self.grant(requester, start, end, now),
        })
    }

    /// Returns how many owned addresses of a range are free.
    fn free_in(&self, pool_index: usize, range: AddressRange) -> u128 {
        self.local.free_ranges(pool_index, range).map(|(start, end)| end - start + 1).sum()
    }

    /// Publishes the current refusals of requests for specific addresses.
    pub(super) fn publish_refusals(&mut self) {
        let mut refused = self.refuse_carried();
        let asked = self.incoming.open().filter(|(requester, _)| self.may_grant_to(*requester));
        for (requester, request) in asked {
            for part in &request.pools {
                let pool_index = usize::from(part.pool);
                let refusal = part
                    .within
                    .and_then(|part| self.refusal_for(requester, request, pool_index, part));
                refused.extend(refusal);
            }
        }
        // A requester of a subnet asks the next owner only after a refusal.
        for (requester, request) in self
            .incoming
            .iter()
            .filter(|(it, _)| self.receiver_for(*it) != *it && self.may_grant_to(*it))
        {
            let subnets =
                request.pools.iter().filter_map(|part| part.within).filter(|it| it.start < it.end);
            let (to, seq) = (*requester.as_bytes(), request.seq);
            refused.extend(subnets.map(|range| Refusal { to, seq, range, holder: String::new() }));
        }
        refused.truncate(MAX_REFUSED);
        if refused != self.refused {
            self.refused = refused;
            self.publish.record = true;
        }
    }

    fn refusal_for(
        &self,
        requester: PeerName,
        request: &RangeRequest,
        pool_index: usize,
        range: AddressRange,
    ) -> Option<Refusal> {
        let refusal = |holder: &str| Refusal {
            to: *requester.as_bytes(),
            seq: request.seq,
            range,
            holder: truncate_holder(holder),
        };
        if range.start == range.end {
            // An address that is cooling down will be granted soon, so it is not refused.
            let holder = self.local.allocations().holder(pool_index, range.start);
            let withheld = self.kept.withheld_from(requester, (range.start, range.end)).next();
            return holder.or(withheld.map(|_| "")).map(refusal);
        }
        (self.free_in(pool_index, range) == 0).then(|| refusal(""))
    }
}

/// Shortens a text to [`MAX_HOLDER`] bytes.
pub(super) fn truncate_holder(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_HOLDER)].to_owned()
}
