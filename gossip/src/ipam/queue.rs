//! The requests of Pods that wait for addresses, and their results.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;

use ipnet::IpNet;

use super::{
    address_space::{AddressSpace, number},
    error::AllocateError,
    limits::MAX_PENDING,
    range_set::RangeSet,
    types::{Request, RequestId},
    wire::AddressRange,
};
use crate::Time;

/// The result of a request.
pub(super) type Outcome = Result<Vec<IpNet>, AllocateError>;

/// The requests of Pods.
///
/// Invariants: each request has exactly one outcome, unless it is cancelled. Only valid requests wait, in the order of
/// their arrival, and at most [`MAX_PENDING`] of them.
#[derive(Clone, Debug, Default)]
pub(super) struct RequestQueue {
    pending: VecDeque<PendingRequest>,
    outcomes: VecDeque<(RequestId, Outcome)>,
    next_id: u64,
}

impl RequestQueue {
    /// Queues a request, or fails it at once if it can never be served.
    pub(super) fn add(
        &mut self,
        key: &str,
        request: &Request,
        space: &AddressSpace,
        deadline: Time,
    ) -> RequestId {
        let id = RequestId(self.next_id);
        self.next_id = self.next_id.wrapping_add(1);
        match check(request, space) {
            Ok(_) if self.pending.len() >= MAX_PENDING => {
                self.outcomes.push_back((id, Err(AllocateError::TooMany)));
            }
            Ok((wanted, within)) => {
                let numbers = |all: &[IpAddr]| all.iter().copied().map(number).collect();
                let mut spared = RangeSet::default();
                for subnet in &request.spared {
                    spared.insert(AddressRange {
                        start: number(subnet.network()),
                        end: number(subnet.broadcast()),
                    });
                }
                self.pending.push_back(PendingRequest {
                    id,
                    key: key.to_owned(),
                    wanted,
                    within,
                    only_within: request.only_within,
                    preferred: numbers(&request.preferred),
                    avoided: numbers(&request.avoided),
                    spared,
                    not_before: request.not_before,
                    deadline,
                });
            }
            Err(error) => self.outcomes.push_back((id, Err(error))),
        }
        id
    }

    /// Returns the waiting requests, oldest first.
    pub(super) fn pending(&self) -> &VecDeque<PendingRequest> {
        &self.pending
    }

    /// Clears each [`PendingRequest::not_before`] that has passed, so that the request can be served.
    pub(super) fn end_delays(&mut self, now: Time) {
        for pending in &mut self.pending {
            pending.not_before.take_if(|at| *at <= now);
        }
    }

    /// Completes the waiting requests for which `decide` returns an outcome, oldest first.
    pub(super) fn complete(&mut self, mut decide: impl FnMut(&PendingRequest) -> Option<Outcome>) {
        self.pending.retain(|pending| {
            let Some(outcome) = decide(pending) else { return true };
            self.outcomes.push_back((pending.id, outcome));
            false
        });
    }

    /// Drops a request, or its outcome.
    pub(super) fn cancel(&mut self, id: RequestId) {
        self.pending.retain(|pending| pending.id != id);
        self.outcomes.retain(|(done, _)| *done != id);
    }

    pub(super) fn poll_outcome(&mut self) -> Option<(RequestId, Outcome)> {
        self.outcomes.pop_front()
    }
}

/// A waiting request.
#[derive(Clone, Debug)]
pub(super) struct PendingRequest {
    pub(super) id: RequestId,
    pub(super) key: String,
    /// The requested specific addresses, each with the index of its pool. Empty if any address will do.
    pub(super) wanted: Vec<(usize, u128)>,
    /// The subnets from which addresses must come.
    pub(super) within: SubnetConstraints,
    pub(super) only_within: bool,
    pub(super) preferred: BTreeSet<u128>,
    pub(super) avoided: BTreeSet<u128>,
    pub(super) spared: RangeSet,
    /// The time until which the request waits in any case; `None` once that has passed.
    pub(super) not_before: Option<Time>,
    pub(super) deadline: Time,
}

impl PendingRequest {
    /// Returns whether the request needs an address of a pool, unless it names specific ones.
    pub(super) fn needs(&self, pool_index: usize) -> bool {
        !self.only_within || self.within.of(pool_index).is_some()
    }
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
    pub(super) fn holds(&self, number: u128) -> bool {
        (self.bounds.0..=self.bounds.1).contains(&number)
    }
}

/// Subnets of different pools.
#[derive(Clone, Debug, Default)]
pub(super) struct SubnetConstraints(Vec<SubnetConstraint>);

impl SubnetConstraints {
    /// Returns the subnet of the pool at index `pool_index`, if one was requested.
    pub(super) fn of(&self, pool_index: usize) -> Option<&SubnetConstraint> {
        self.iter().find(|within| within.pool_index == pool_index)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &SubnetConstraint> {
        self.0.iter()
    }
}

/// The requested specific addresses, each with the index of its pool, and the requested subnets.
type CheckedRequest = (Vec<(usize, u128)>, SubnetConstraints);

/// Checks the requested addresses and subnets against the address space.
fn check(request: &Request, space: &AddressSpace) -> Result<CheckedRequest, AllocateError> {
    let mut within = SubnetConstraints::default();
    for subnet in &request.within {
        let part = subnet_constraint(*subnet, space)?;
        if within.of(part.pool_index).is_some() {
            return Err(AllocateError::TwoParts(part.subnet));
        }
        within.0.push(part);
    }
    let mut named: Vec<(usize, u128)> = Vec::with_capacity(request.wanted.len().min(space.len()));
    for net in &request.wanted {
        let ip = net.addr();
        let number = number(ip);
        let Some((pool_index, pool)) = space.pool_of(number, number) else {
            return Err(AllocateError::OutsideRange { ip, pools: space.to_string() });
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

fn subnet_constraint(
    subnet: IpNet,
    space: &AddressSpace,
) -> Result<SubnetConstraint, AllocateError> {
    let subnet = subnet.trunc();
    let Some((pool_index, pool)) = space.pool_around(&subnet) else {
        let pools = space.to_string();
        return Err(AllocateError::SubnetOutside { subnet, pools });
    };
    let bounds =
        pool.bounds_of(&subnet).ok_or(AllocateError::NotWithin { ip: subnet.network(), subnet })?;
    Ok(SubnetConstraint { subnet, pool_index, bounds })
}
