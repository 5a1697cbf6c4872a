//! Requests of Pods for addresses. They are served from this node's own ranges, at once or when addresses become
//! available.

use std::{collections::VecDeque, net::IpAddr};

use ipnet::IpNet;

use super::{
    AllocateError, AllocatorStatus, Ipam, Request, RequestId,
    address_space::{Pool, address, number},
    limits::MAX_PENDING,
};
use crate::Time;

/// A waiting request.
#[derive(Clone, Debug)]
pub(super) struct PendingRequest {
    pub(super) id: RequestId,
    pub(super) key: String,
    /// The requested specific addresses, each with the index of its pool. Empty if any address will do.
    pub(super) wanted: Vec<(usize, u128)>,
    /// The subnets from which addresses must come.
    pub(super) within: SubnetConstraints,
    pub(super) deadline: Time,
}

/// A subnet from which an address must come.
#[derive(Clone, Copy, Debug)]
pub(super) struct SubnetConstraint {
    pub(super) subnet: IpNet,
    /// The index of the pool that contains the subnet.
    pub(super) pool_index: usize,
    /// The first and the last address that can be assigned.
    pub(super) bounds: (u128, u128),
}

impl SubnetConstraint {
    fn holds(&self, number: u128) -> bool {
        (self.bounds.0..=self.bounds.1).contains(&number)
    }
}

/// Subnets of different pools.
#[derive(Clone, Debug, Default)]
pub(super) struct SubnetConstraints(Vec<SubnetConstraint>);

impl SubnetConstraints {
    /// Returns the subnet of the pool at index `pool_index`, if one was requested.
    fn of(&self, pool_index: usize) -> Option<&SubnetConstraint> {
        self.iter().find(|within| within.pool_index == pool_index)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &SubnetConstraint> {
        self.0.iter()
    }
}

/// The requested specific addresses, each with the index of its pool, and the requested subnets.
type CheckedRequest = (Vec<(usize, u128)>, SubnetConstraints);

/// The result of trying to serve a request.
enum Progress {
    Done(Vec<IpNet>),
    Failed(AllocateError),
    Waits,
}

impl Ipam {
    /// Queues a request, or fails it at once if it can never be served.
    pub(super) fn queue_request(
        &mut self,
        key: &str,
        request: &Request,
        deadline: Time,
    ) -> RequestId {
        let id = RequestId(self.next_request);
        self.next_request = self.next_request.wrapping_add(1);
        let checked = match self.check_request(request) {
            Ok(_) if self.pending.len() >= MAX_PENDING => Err(AllocateError::TooMany),
            other => other,
        };
        match checked {
            Ok((wanted, within)) => {
                self.pending.push_back(PendingRequest {
                    id,
                    key: key.to_owned(),
                    wanted,
                    within,
                    deadline,
                });
            }
            Err(error) => self.finish(id, Err(error)),
        }
        id
    }

    /// Checks the requested addresses and subnets against the address space.
    fn check_request(&self, request: &Request) -> Result<CheckedRequest, AllocateError> {
        let mut within = SubnetConstraints::default();
        for subnet in &request.within {
            let part = self.subnet_constraint(*subnet)?;
            if within.of(part.pool_index).is_some() {
                return Err(AllocateError::TwoParts(part.subnet));
            }
            within.0.push(part);
        }
        let mut named: Vec<(usize, u128)> =
            Vec::with_capacity(request.wanted.len().min(self.address_space.len()));
        for net in &request.wanted {
            let ip = net.addr();
            let number = number(ip);
            let Some((pool_index, pool)) = self.address_space.pool_of(number, number) else {
                return Err(AllocateError::OutsideRange {
                    ip,
                    pools: self.address_space.to_string(),
                });
            };
            if !pool.usable(number) {
                return Err(AllocateError::Reserved(ip));
            }
            if named.iter().any(|(other, _)| *other == pool_index) {
                return Err(AllocateError::Twice(ip));
            }
            if let Some(within) = within.of(pool_index).filter(|within| !within.holds(number)) {
                return Err(AllocateError::NotWithin { ip, subnet: within.subnet });
            }
            named.push((pool_index, number));
        }
        Ok((named, within))
    }

    fn subnet_constraint(&self, subnet: IpNet) -> Result<SubnetConstraint, AllocateError> {
        let subnet = subnet.trunc();
        let Some((pool_index, pool)) = self.address_space.pool_around(&subnet) else {
            let pools = self.address_space.to_string();
            return Err(AllocateError::SubnetOutside { subnet, pools });
        };
        let bounds = pool
            .bounds_of(&subnet)
            .ok_or(AllocateError::NotWithin { ip: subnet.network(), subnet })?;
        Ok(SubnetConstraint { subnet, pool_index, bounds })
    }

    /// Serves all requests for which there are addresses, and fails those whose deadline has passed.
    pub(super) fn serve_pending_requests(&mut self, now: Time) {
        if self.departure.is_some() {
            for pending in std::mem::take(&mut self.pending) {
                self.finish(pending.id, Err(AllocateError::Leaving));
            }
        }
        for pending in std::mem::take(&mut self.pending) {
            match self.try_request(&pending) {
                Progress::Done(nets) => self.finish(pending.id, Ok(nets)),
                Progress::Failed(error) => self.finish(pending.id, Err(error)),
                Progress::Waits => self.pending.push_back(pending),
            }
        }
        // Determine the status of late requests while all requests are still in the queue.
        let (late, rest): (VecDeque<PendingRequest>, VecDeque<PendingRequest>) =
            std::mem::take(&mut self.pending).into_iter().partition(|p| p.deadline <= now);
        let waiting: Vec<AllocatorStatus> = late.iter().map(|p| self.status_of(p)).collect();
        self.pending = rest;
        for (pending, waiting) in late.into_iter().zip(waiting) {
            self.finish(pending.id, Err(AllocateError::Deadline { waiting }));
        }
    }

    fn try_request(&mut self, pending: &PendingRequest) -> Progress {
        if let Some(held) = self.local.held_by(&pending.key) {
            let named = pending.wanted.is_empty()
                || (pending.wanted.len() == held.len()
                    && pending.wanted.iter().all(|(_, number)| held.contains(number)));
            let inside =
                |within: &SubnetConstraint| held.iter().any(|number| within.holds(*number));
            let same = named && pending.within.iter().all(inside);
            let nets: Vec<IpNet> =
                held.iter().map(|n| self.address_space.with_prefix(*n)).collect();
            return match nets.first() {
                Some(first) if !same => Progress::Failed(AllocateError::HeldOtherwise {
                    key: pending.key.clone(),
                    held: *first,
                }),
                _ => Progress::Done(nets),
            };
        }
        let numbers = if pending.wanted.is_empty() {
            let lowest = |(pool_index, pool): (usize, &Pool)| {
                let part = pending.within.of(pool_index);
                let bounds = part.map_or_else(|| pool.bounds(), |within| within.bounds);
                let number = self.local.lowest_free(pool_index, bounds, &self.owned)?;
                Some((pool_index, number))
            };
            match self.address_space.iter().map(lowest).collect::<Option<Vec<_>>>() {
                Some(numbers) => numbers,
                None => return Progress::Waits,
            }
        } else {
            for &(pool_index, number) in &pending.wanted {
                match self.check_address(pool_index, number) {
                    None => {}
                    Some(progress) => return progress,
                }
            }
            pending.wanted.clone()
        };
        self.local.assign(&pending.key, &numbers);
        self.publish.record |= std::mem::take(&mut self.tentative);
        self.dirty = true;
        Progress::Done(numbers.iter().map(|&(_, n)| self.address_space.with_prefix(n)).collect())
    }

    /// Returns the result if a specific address cannot be assigned now, or `None` if it can. Addresses that are cooling
    /// down can, because a request for a specific address usually wants it back.
    fn check_address(&self, pool_index: usize, number: u128) -> Option<Progress> {
        let ip = address(number);
        if let Some(holder) = self.local.holder(pool_index, number) {
            let key = holder.to_owned();
            return Some(Progress::Failed(AllocateError::InUse { ip, key }));
        }
        if self.owned.contains(number) {
            return None;
        }
        Some(Progress::Waits)
    }

    /// Returns the status of a request.
    pub(super) fn status_of(&self, pending: &PendingRequest) -> AllocatorStatus {
        if self.current_ring().is_none() || self.removed_by().is_some() {
            return self.shortage();
        }
        let missing = pending.wanted.iter().find(|(_, n)| !self.owned.contains(*n));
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
        self.local.lowest_free(within.pool_index, within.bounds, &self.owned)
    }

    /// Returns whether a request waits for any address of a pool and there is none.
    pub(super) fn lacks_address(&self, pool_index: usize) -> bool {
        // Requests for a subnet are not served by arbitrary ranges.
        let any = |pending: &PendingRequest| {
            pending.wanted.is_empty() && pending.within.of(pool_index).is_none()
        };
        self.free(pool_index) == 0 && self.pending.iter().any(any)
    }

    /// Releases the addresses of `key` and fails its waiting requests.
    pub(super) fn release_key(&mut self, key: &str, now: Time) -> Vec<IpAddr> {
        let (gone, rest): (VecDeque<PendingRequest>, VecDeque<PendingRequest>) =
            std::mem::take(&mut self.pending).into_iter().partition(|pending| pending.key == key);
        self.pending = rest;
        for pending in gone {
            self.finish(pending.id, Err(AllocateError::Released));
        }
        let numbers = self.release_addresses(key, now);
        self.dirty |= !numbers.is_empty();
        numbers.into_iter().map(address).collect()
    }

    pub(super) fn finish(&mut self, id: RequestId, outcome: Result<Vec<IpNet>, AllocateError>) {
        self.outcomes.push_back((id, outcome));
    }
}
