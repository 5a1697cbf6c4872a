//! The errors of the address ring.

use std::net::IpAddr;

use ipnet::IpNet;
use thiserror::Error;
use weft_crypto::PeerName;
use weft_diagnosis::Diagnosis;

use super::AllocatorStatus;

/// The reason why a record of another node was rejected. Unless stated otherwise, nothing was changed, and the node's
/// previous record stays in force.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum InvalidRecord {
    /// The node is configured with another address space.
    #[error("{} uses the address space {theirs}, this node uses {ours}", origin.short())]
    OtherAddressSpace {
        /// The origin of the record.
        origin: PeerName,
        /// The other address space.
        theirs: String,
        /// The address space of this node.
        ours: String,
    },
    /// The node's carried addresses are outside the address space or out of order, or its ring has invalid founders.
    #[error("{} publishes an invalid state of its allocator", .0.short())]
    Allocator(PeerName),
    /// A list is longer than any honest node makes it.
    #[error("{} publishes a record that is too long", .0.short())]
    TooLong(PeerName),
    /// The node signed another transfer with the same number before. That one counts.
    #[error("{} signed two different transfers with the number {}", .0.short(), .1)]
    Contradiction(PeerName, u32),
    /// A request is empty, concerns an unknown pool, or is addressed to its own author.
    #[error("{} publishes an invalid request for ranges", .0.short())]
    Request(PeerName),
    /// The node's register for the vote on the founders is contradictory.
    #[error("{} publishes contradictory data about the vote on the founders", .0.short())]
    Paxos(PeerName),
}

/// The reason why the saved state cannot be used. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{}", self.diagnosis())]
pub enum IpamRestoreError {
    /// The node owns ranges of another address space than the configured one.
    RangeChanged {
        /// The address space of the saved state.
        saved: String,
        /// The configured address space.
        configured: String,
    },
    /// A configured pool is unusable.
    BadRange {
        /// The pool.
        pool: String,
        /// The problem, and what to use instead.
        why: &'static str,
    },
    /// The saved state is contradictory.
    Damaged(&'static str),
}

impl IpamRestoreError {
    /// Returns the cause and the fixes.
    pub fn diagnosis(&self) -> Diagnosis {
        let reset = "run `weft reset` to start as a new node";
        match self {
            Self::RangeChanged { saved, configured } => {
                let cause = format!(
                    "the saved state belongs to the range {saved}, but --ipalloc-range is {configured}"
                );
                Diagnosis::new(cause).advise("launch with the former range").advise(reset)
            }
            Self::BadRange { pool, why } => Diagnosis::new(format!("invalid range {pool}: {why}")),
            Self::Damaged(why) => {
                let fix = format!(
                    "{reset}, then `weft member remove NODE` with the former name on another node, in a locked mesh \
                     with --secret-file FILE"
                );
                Diagnosis::new(format!("the saved addresses are damaged ({why})")).advise(fix)
            }
        }
    }
}

/// The reason why a request for addresses failed. No address was assigned.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AllocateError {
    /// The request reached its deadline.
    #[error("no address in time: {waiting}")]
    Deadline {
        /// The status of the request at the deadline.
        waiting: AllocatorStatus,
    },
    /// The requested address is outside the address space.
    #[error("{ip} is outside the range {pools}")]
    OutsideRange {
        /// The address.
        ip: IpAddr,
        /// The address space of this node.
        pools: String,
    },
    /// The requested subnet is not inside a pool of the address space.
    #[error("{subnet} is not a part of the range {pools}")]
    SubnetOutside {
        /// The subnet.
        subnet: IpNet,
        /// The address space of this node.
        pools: String,
    },
    /// Two subnets of the same pool were requested, but an interface has only one address of each pool.
    #[error(
        "{0} is the second subnet of the same range: an interface has one address of each range"
    )]
    TwoParts(IpNet),
    /// The requested subnet has no usable address, or does not contain the requested address.
    #[error("{ip} cannot be assigned from {subnet}")]
    NotWithin {
        /// The address.
        ip: IpAddr,
        /// The subnet.
        subnet: IpNet,
    },
    /// The requested address is the first or the last of its pool.
    #[error("{0} is the first or the last address of the range, which no Pod can have")]
    Reserved(IpAddr),
    /// The requested address belongs to another node, where it is in use.
    #[error("{ip} is in use by {holder} on node {}: detach that Pod, or request another address", owner.short())]
    OwnedElsewhere {
        /// The address.
        ip: IpAddr,
        /// The owner.
        owner: PeerName,
        /// The key that has the address there.
        holder: String,
    },
    /// The requested address belongs to another node, which keeps it for a Pod in a namespace that this node may not use.
    #[error("{ip} is kept for a Pod on node {}, in a namespace that this node may not use: request another address, or in a locked mesh add the namespace to its list with `weft member set NODE --namespaces LIST --secret-file FILE`", owner.short())]
    Kept {
        /// The address.
        ip: IpAddr,
        /// The owner.
        owner: PeerName,
    },
    /// The requested address is in use on this node.
    #[error("{ip} is in use by {key}")]
    InUse {
        /// The address.
        ip: IpAddr,
        /// The key that has the address.
        key: String,
    },
    /// Two of the requested addresses are from the same pool.
    #[error("{0} is the second address of the same range: request one of each range")]
    Twice(IpAddr),
    /// The same key already has other addresses.
    #[error("{key} already has {held}: release it first")]
    HeldOtherwise {
        /// The key.
        key: String,
        /// One of its addresses.
        held: IpNet,
    },
    /// The key was released while its request waited.
    #[error("released while waiting for an address")]
    Released,
    /// This node is leaving.
    #[error(
        "this node is leaving the mesh and assigns no addresses: attach on another node, or run `weft reset`"
    )]
    Leaving,
    /// The number of waiting requests has reached its limit.
    #[error("too many requests are waiting for an address")]
    TooMany,
}
