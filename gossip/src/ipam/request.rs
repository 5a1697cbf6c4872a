//! Requests of Pods for addresses. They are served from this node's own ranges, at once or when addresses become
//! available.

use std::{collections::BTreeMap, iter::successors, net::IpAddr, time::Duration};

use ipnet::IpNet;

use super::{
    AllocateError, AllocatorStatus, Ipam,
    address_space::{AddressSpace, Pool, address},
    limits::HANDOVER,
    local::LocalAddresses,
    queue::{Outcome, PendingRequest, SubnetConstraint},
    range_set::RangeSet,
};
use crate::Time;

impl Ipam {
    /// Serves all requests for which there are addresses, and fails those whose deadline has passed.
    pub(super) fn serve_pending_requests(&mut self, now: Time) {
        if self.departure.is_some() {
            return self.queue.complete(|_| Some(Err(AllocateError::Leaving)));
        }
        let (space, callers_end) = (&self.address_space, self.callers_end());
        self.queue.end_delays(now);
        self.queue.complete(|pending| {
            if callers_end.is_some_and(|end| end < pending.deadline) {
                return None;
            }
            if let Some(held) = self.local.allocations().held_by(&pending.key) {
                return Some(repeat(pending, held, space));
            }
            let numbers = match choose(pending, &self.local, space)? {
                Ok(numbers) => numbers,
                Err(error) => return Some(Err(error)),
            };
            self.local.assign(&pending.key, &numbers);
            self.publish.record |= self.own_ring.keep();
            self.dirty = true;
            Some(Ok(numbers.iter().map(|&(_, number)| space.with_prefix(number)).collect()))
        });
        let late = self.queue.pending().iter().filter(|pending| pending.deadline <= now);
        let mut late: BTreeMap<_, _> = late.map(|it| (it.id, self.status_of(it))).collect();
        self.queue.complete(|pending| {
            late.remove(&pending.id).map(|waiting| Err(AllocateError::Deadline { waiting }))
        });
    }

    /// Returns the status of a request.
    pub(super) fn status_of(&self, pending: &PendingRequest) -> AllocatorStatus {
        if self.current_ring().is_none() || self.removed_by().is_some() {
            return self.shortage();
        }
        let missing = pending.wanted.iter().find(|(_, n)| !self.local.owned().contains(*n));
        let mut parts = pending.within.iter().filter(|_| pending.wanted.is_empty());
        match (missing, parts.find(|within| self.free_within(within).is_none())) {
            (Some(&(_, number)), _) => {
                let ip = address(number);
                match self.owner_of(ip) {
                    None => AllocatorStatus::Unowned(ip),
                    Some(owner) if self.reachable.contains(&owner) => {
                        AllocatorStatus::Owner { ip, owner }
                    }
                    Some(owner) => AllocatorStatus::OwnerUnreachable { ip, owner },
                }
            }
            (None, Some(within)) => AllocatorStatus::Subnet(within.subnet),
            (None, None) => self.shortage(),
        }
    }

    /// Returns the lowest address of a subnet that could be assigned now.
    pub(super) fn free_within(&self, within: &SubnetConstraint) -> Option<u128> {
        self.local.lowest_free(within.pool_index, within.bounds)
    }

    /// Returns whether a request waits for any address of a pool and there is none.
    pub(super) fn lacks_address(&self, pool_index: usize) -> bool {
        // Requests for a subnet are not served by arbitrary ranges.
        let any = |pending: &PendingRequest| {
            pending.wanted.is_empty()
                && pending.within.of(pool_index).is_none()
                && pending.needs(pool_index)
        };
        self.free(pool_index) == 0 && self.queue.pending().iter().any(any)
    }

    /// Returns the part of the cool-down that follows [`HANDOVER`]. It only spares late clients a wrong server.
    pub(super) fn spare_cooling(&self) -> Duration {
        self.config.cool_down.saturating_sub(HANDOVER)
    }

    /// Returns the time at which the next released address becomes free, if that is early because a pool has no other.
    pub(super) fn hastened_cooling(&self) -> Option<Time> {
        let end = self.local.allocations().next_cooled()?;
        let is_exhausted = (0..self.address_space.len()).any(|pool| self.free(pool) == 0);
        is_exhausted
            .then(|| Time::from_start(end.since_start().saturating_sub(self.spare_cooling())))
    }

    /// Releases and returns the addresses of a key. Its waiting requests fail.
    pub fn release(&mut self, key: &str, now: Time) -> Vec<IpAddr> {
        self.queue.complete(|pending| (pending.key == key).then_some(Err(AllocateError::Released)));
        let (numbers, was_carried) = self.local.release(key, now + self.config.cool_down);
        // The owners of carried addresses need not decide about them any more.
        self.publish.record |= was_carried;
        self.dirty |= !numbers.is_empty();
        self.settle(now);
        numbers.into_iter().map(address).collect()
    }
}

/// Returns the outcome of a request whose key already has the addresses `held`.
fn repeat(pending: &PendingRequest, held: &[u128], space: &AddressSpace) -> Outcome {
    let named = pending.wanted.is_empty()
        || (pending.wanted.len() == held.len()
            && pending.wanted.iter().all(|(_, number)| held.contains(number)));
    let inside = |within: &SubnetConstraint| held.iter().any(|number| within.holds(*number));
    let same = named && pending.within.iter().all(inside);
    let nets: Vec<IpNet> = held.iter().map(|number| space.with_prefix(*number)).collect();
    match nets.first() {
        Some(first) if !same => {
            Err(AllocateError::HeldOtherwise { key: pending.key.clone(), held: *first })
        }
        _ => Ok(nets),
    }
}

/// Returns the addresses for a request, each with the index of its pool, or `None` if it must wait. A specific address
/// may be cooling down, because such a request usually wants it back.
fn choose(
    pending: &PendingRequest,
    local: &LocalAddresses,
    space: &AddressSpace,
) -> Option<Result<Vec<(usize, u128)>, AllocateError>> {
    if pending.not_before.is_some() {
        return None;
    }
    if pending.wanted.is_empty() {
        let best = |(pool_index, pool): (usize, &Pool)| {
            let part = pending.within.of(pool_index);
            let bounds = part.map_or_else(|| pool.bounds(), |within| within.bounds);
            Some((pool_index, best_free(pending, local, pool_index, bounds)?))
        };
        let pools = space.iter().filter(|(pool_index, _)| pending.needs(*pool_index));
        return pools.map(best).collect::<Option<_>>().map(Ok);
    }
    for &(pool_index, number) in &pending.wanted {
        if let Some(holder) = local.allocations().holder(pool_index, number) {
            return Some(Err(AllocateError::InUse { ip: address(number), key: holder.to_owned() }));
        }
        if !local.owned().contains(number) {
            return None;
        }
    }
    Some(Ok(pending.wanted.clone()))
}

/// Returns the address within the bounds that suits a request for any address best.
fn best_free(
    pending: &PendingRequest,
    local: &LocalAddresses,
    pool_index: usize,
    (low, high): (u128, u128),
) -> Option<u128> {
    let is_unused = |number: &u128| {
        (low..=high).contains(number)
            && local.owned().contains(*number)
            && local.allocations().holder(pool_index, *number).is_none()
    };
    let best = |spared: &RangeSet| {
        let part = |number: u128| spared.covering(number, number);
        let next = |last: &u128| {
            let after = part(*last).map_or(*last, |it| it.end).checked_add(1)?;
            local.lowest_free(pool_index, (Some(after).filter(|it| *it <= high)?, high))
        };
        let free = || successors(local.lowest_free(pool_index, (low, high)), next);
        let preferred = pending.preferred.iter().copied().filter(is_unused);
        let unclaimed = free().filter(|number| !pending.avoided.contains(number));
        preferred.chain(unclaimed).chain(free()).find(|number| part(*number).is_none())
    };
    best(&pending.spared).or_else(|| best(&RangeSet::default()))
}
