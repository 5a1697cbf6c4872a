//! The inputs and outputs of [`super::Ipam`].

use std::{fmt, net::IpAddr, time::Duration};

use ipnet::IpNet;
use weft_crypto::PeerName;

use super::wire::{Ack, AllocatorRecord, PaxosRegister, RangeRequest, Transfer};
use crate::Time;

/// The settings of an [`super::Ipam`]. Only the number of targets can change during its lifetime.
#[derive(Clone, Debug)]
pub struct IpamConfig {
    /// The name of this node.
    pub name: PeerName,
    /// The pools of the address space, the same on all nodes. A Pod gets one address of each pool.
    pub pools: Vec<IpNet>,
    /// The way in which the ring is created if none exists.
    pub init: Init,
    /// The number of peers configured at start, for [`Init::Auto`] and [`Init::Consensus`]; see
    /// [`super::Ipam::set_targets`].
    pub targets: usize,
    /// The time for which a released address is neither assigned again nor granted, unless a Pod asks for it.
    pub cool_down: Duration,
    /// Whether to join only a ring that the authority of the mesh has confirmed. A captured node can claim to be in any
    /// other.
    pub confirmed_only: bool,
}

/// The way in which the ring is created if none exists: the values of `--ipalloc-init`. A node that already owns ranges
/// ignores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Init {
    /// This node founds the ring at once.
    Founder,
    /// This node joins a ring if a peer has one. Otherwise it founds the ring alone if no targets are configured, or
    /// takes part in a vote with the targets.
    Auto,
    /// This node never founds a ring. It requests ranges only when a Pod needs an address.
    Observer,
    /// A majority of this many nodes founds the ring. Without a number, the configured targets and this node vote.
    Consensus(Option<usize>),
    /// These nodes found the ring, with an even share each. All nodes must have the same list.
    Seed(Vec<PeerName>),
}

/// A record to publish in this node's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Publish {
    /// A new entry in this node's ledger, with its number.
    Transfer(u32, Transfer),
    /// The state of the allocator.
    Allocator(AllocatorRecord),
    /// The request for ranges. `None` withdraws it.
    Request(Option<RangeRequest>),
    /// The register for the vote on the founders.
    Paxos(PaxosRegister),
    /// The acknowledgements of removals that are not complete.
    Acks(Vec<Ack>),
}

/// The status of a removal, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemovalView {
    /// The removed node.
    pub name: PeerName,
    /// The node on which the removal was requested.
    pub by: PeerName,
    /// The time of the request, in seconds since the Unix epoch.
    pub at: u64,
    /// Whether the node was removed by force, because another removal waited for it.
    pub forced: bool,
    /// The owners whose acknowledgements are missing, or `None` if the removal is complete.
    pub waits_for: Option<Vec<PeerName>>,
}

/// A Pod that must not use its addresses any more, because they belong to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revocation {
    /// The Pod's key on this node.
    pub key: String,
    /// The addresses that it had.
    pub addresses: Vec<IpNet>,
    /// After a merge, the node and key of the Pod that has one of the addresses.
    pub holder: Option<(PeerName, String)>,
}

/// The addresses of a Pod that this node carried over from its former ring, as long as it is not settled whether the
/// Pod can keep them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CarriedAddresses {
    /// The Pod's key on this node.
    pub key: String,
    /// The addresses that are not settled.
    pub addresses: Vec<IpNet>,
    /// The owners that have not decided yet.
    pub owners: Vec<PeerName>,
}

/// The reason why two rings cannot be merged. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MergeError {
    /// This node cannot sign for the authority of the mesh.
    #[error(
        "the mesh is locked, or this node joined by token: set --secret-file to the file with the secret"
    )]
    Locked,
    /// This node is in no ring.
    #[error("this node is not part of a ring yet: wait until it has joined one")]
    NoRing,
    /// This node was removed or is leaving.
    #[error("this node was removed or is leaving: run the command on another node")]
    Gone,
    /// The other node's ring is unknown.
    #[error("the ring of {} is unknown here: name a node that `weft status` shows as part of another ring", .0.short())]
    Unknown(PeerName),
    /// Both nodes are in the same ring.
    #[error("{} is already in the same ring as this node", .0.short())]
    SameRing(PeerName),
    /// One of the rings was never used, and will be given up automatically.
    #[error("the ring of this node or of {} is unused: they merge automatically within seconds", .0.short())]
    Tentative(PeerName),
    /// This node would move to a ring that has removed it.
    #[error("the ring of {} has removed this node, which would lose its addresses there: run the command on a node of that ring", .0.short())]
    RemovedThere(PeerName),
}

/// The reason why a node cannot be removed. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemoveError {
    /// This node cannot sign for the authority of the mesh.
    #[error(
        "the mesh is locked, or this node joined by token: set --secret-file to the file with the secret"
    )]
    NotAllowed,
    /// A node cannot remove itself.
    #[error("a node cannot remove itself: run the command on another node")]
    Myself,
    /// This node is in no ring, so no removal needs its acknowledgement.
    #[error("this node is not part of a ring yet: wait until `weft status` says ready")]
    NoRing,
    /// This node itself was removed.
    #[error("this node was itself removed: run `weft reset` to join again under a new identity")]
    Out,
    /// This node is leaving, so its ranges would not be inherited.
    #[error("this node is leaving the ring: run the command on a node that stays")]
    Leaving,
}

/// A request for addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// The specific addresses to assign; their prefix lengths are ignored. If empty, any address of each pool is
    /// assigned.
    pub wanted: Vec<IpNet>,
    /// Subnets of the address space from which the addresses must come, at most one for each pool. The assigned
    /// address still has the prefix length of the pool. The first and the last address of a subnet are not assigned,
    /// unless it has no others.
    pub within: Vec<IpNet>,
    /// Whether pools without a subnet in `within` are left out.
    pub only_within: bool,
    /// The addresses to assign if any will do, as far as this node owns them and they are not in use.
    pub preferred: Vec<IpAddr>,
    /// The addresses to assign last, because other Pods may want them back.
    pub avoided: Vec<IpAddr>,
    /// The subnets that belong to others. Their addresses are assigned only if this node has no other.
    pub spared: Vec<IpNet>,
    /// The earliest time at which the request is served.
    pub not_before: Option<Time>,
}

/// The ID of a request, until its result has been returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// A range of addresses and the node to which packets for them are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RingRoute {
    /// The first address.
    pub start: IpAddr,
    /// The last address, of the same family.
    pub end: IpAddr,
    /// The owner.
    pub owner: PeerName,
}

/// An owner of address ranges, for display. The numbers cover the first pool only. Those of an IPv6 pool would dwarf
/// those of the IPv4 pool beside it.
#[derive(Clone, Debug, PartialEq)]
pub struct OwnerView {
    /// The owner's name.
    pub name: PeerName,
    /// The number of owned addresses, at most `u64::MAX`.
    pub addresses: u64,
    /// The same as a fraction of the pool, from 0 to 1.
    pub share: f64,
    /// The number of addresses in use, as the owner last published it.
    pub active: u64,
}

/// A conflict with another node. Conflicts are displayed, and never stop traffic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Conflict {
    /// A node is part of another ring.
    OtherRing {
        /// The node.
        node: PeerName,
    },
    /// A node is configured with another address space.
    OtherAddressSpace {
        /// The node.
        node: PeerName,
        /// The other address space.
        theirs: String,
    },
}

/// The status of an allocator, or of a request that waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AllocatorStatus {
    /// Addresses are available.
    Ready,
    /// This node is an observer without ranges, and no Pod has needed an address yet.
    Idle,
    /// There is no ring yet. Other nodes will found it.
    Ring,
    /// A vote on the founders is in progress, or waits for more nodes.
    Consensus {
        /// The number of votes needed.
        quorum: usize,
        /// The number of reachable voters, this node included.
        known: usize,
    },
    /// There is no ring yet, and the number of voters is not known.
    Targets,
    /// There is no ring yet. These nodes are configured to found it.
    Founders(Vec<PeerName>),
    /// The request waits for a range from this node.
    Granter(PeerName),
    /// No node with free addresses can be reached.
    Unreachable,
    /// All addresses are in use or cooling down.
    Full,
    /// The requested address has no known owner.
    Unowned(IpAddr),
    /// The requested address must come from its owner.
    Owner {
        /// The address.
        ip: IpAddr,
        /// The owner, which was asked or will be soon.
        owner: PeerName,
    },
    /// The owner of the requested address cannot be reached.
    OwnerUnreachable {
        /// The address.
        ip: IpAddr,
        /// The owner.
        owner: PeerName,
    },
    /// This node is moving to another ring, and the owners there have not decided about its addresses in use.
    Moving {
        /// The number of undecided addresses.
        addresses: usize,
        /// The owners that cannot be reached.
        unreachable: Vec<PeerName>,
    },
    /// The request waits for a free address in this subnet.
    Subnet(IpNet),
    /// This node was removed from the ring. The removal was requested on the named node.
    Removed(PeerName),
}

impl AllocatorStatus {
    /// Returns the status as text; `nick` returns the display name of a node.
    pub fn describe(&self, nick: &dyn Fn(PeerName) -> String) -> String {
        match self {
            Self::Ready => "ready".into(),
            Self::Idle => "idle".into(),
            Self::Ring => "waiting for a peer that has a ring".into(),
            Self::Consensus { quorum, known } => {
                format!("awaiting consensus (quorum: {quorum}, known: {known})")
            }
            Self::Targets => "waiting to learn which nodes there are".into(),
            Self::Founders(names) => {
                let names: Vec<String> = names.iter().map(|name| nick(*name)).collect();
                format!("waiting for a founder: {}", names.join(", "))
            }
            Self::Granter(name) => format!("waiting for an address range from {}", nick(*name)),
            Self::Unreachable => "waiting for a reachable peer that has free addresses".into(),
            Self::Full => "waiting for free addresses: all are in use or were just released".into(),
            Self::Unowned(ip) => format!("waiting for an owner of {ip}"),
            Self::Owner { ip, owner } => {
                format!("waiting for {ip} from its owner {}", nick(*owner))
            }
            Self::OwnerUnreachable { ip, owner } => {
                format!("waiting for {ip}, whose owner {} cannot be reached", nick(*owner))
            }
            Self::Moving { addresses, unreachable } => {
                let names: Vec<String> = unreachable.iter().map(|name| nick(*name)).collect();
                let which = match names.as_slice() {
                    [] => String::new(),
                    names => format!("; cannot be reached: {}", names.join(", ")),
                };
                format!(
                    "moving to another ring: {addresses} addresses in use wait for a decision of their owners there{which}"
                )
            }
            Self::Subnet(subnet) => format!("waiting for a free address of {subnet}"),
            Self::Removed(by) => format!(
                "this node was removed from the ring by {}; run `weft reset` to join again under a new identity",
                nick(*by)
            ),
        }
    }
}

impl fmt::Display for AllocatorStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe(&|name| name.short()))
    }
}

/// The progress of a node that is leaving for good.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaveProgress {
    /// The number of addresses that it still owns, at most `u64::MAX`.
    pub owned: u64,
    /// The number of addresses in use. They can be granted once they are released and have cooled down.
    pub in_use: u64,
    /// The node that was asked to become its successor.
    pub to: Option<PeerName>,
    /// Whether no node can be reached that could take the remaining ranges.
    pub no_receiver: bool,
    /// Whether a vote is open that may make this node a founder, with a share to grant.
    pub vote: bool,
    /// Whether the node has left. It can then be reset or deleted.
    pub done: bool,
}

impl LeaveProgress {
    /// Returns the progress as text; `nick` returns the display name of a node.
    pub fn describe(&self, nick: &dyn Fn(PeerName) -> String) -> String {
        if self.done {
            return "left the ring; run `weft reset` to join again".into();
        }
        let why = if self.in_use > 0 {
            format!("{} addresses are in use; detach their Pods", self.in_use)
        } else if self.no_receiver {
            "no node can be reached that could take its ranges".into()
        } else if let Some(to) = self.to {
            format!("waiting for {} to take its ranges", nick(to))
        } else if self.vote {
            "waiting for the vote on who founds the ring".into()
        } else {
            "released addresses are cooling down".into()
        };
        format!("leaving the ring: {why}")
    }
}
