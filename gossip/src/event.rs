//! The outputs of a node.

use bincode::{Decode, Encode};
use ipnet::IpNet;
use weft_crypto::PeerName;

use crate::{
    Level,
    ipam::{AllocateError, RequestId},
    objects::types::WriteId,
};

/// A message to a neighbour. Messages must be sent in order on the control connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transmit {
    /// The receiver. If its link is gone, drop the message.
    pub to: PeerName,
    /// The message, at most [`crate::limits::MAX_MESSAGE`] bytes.
    pub bytes: Vec<u8>,
}

/// A write to disk. Writes must be applied in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Persist {
    /// The token to pass to [`crate::Node::persisted`] once the write is durable. Tokens increase, and a token also
    /// confirms all lower ones.
    pub token: u64,
    /// The data to write.
    pub what: DiskWrite,
}

/// The data of one write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskWrite {
    /// The complete state. It replaces everything that was written before.
    Snapshot(Vec<u8>),
    /// A change to the state. Append it to the earlier writes.
    Append(Vec<u8>),
}

/// The saved state of a node, for [`crate::Node::new`]: a snapshot and the changes after it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Saved {
    /// The latest snapshot.
    pub snapshot: Vec<u8>,
    /// The changes since the snapshot, oldest first.
    pub appended: Vec<Vec<u8>>,
}

impl Saved {
    /// Applies the next write.
    pub fn write(&mut self, what: DiskWrite) {
        match what {
            DiskWrite::Snapshot(snapshot) => *self = Self { snapshot, appended: Vec::new() },
            DiskWrite::Append(change) => self.appended.push(change),
        }
    }
}

/// The software that wrote a snapshot. The encoding never changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Writer {
    /// The feature level that it used. Software without this level cannot read the state.
    pub level: Level,
    /// Its version; empty if unknown.
    pub version: String,
}

/// An event for the owner of a node.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A request of [`crate::Node::allocate`] has completed, and its result is durable.
    Allocated {
        /// The request.
        id: RequestId,
        /// The addresses, with the prefix length of their range.
        result: Result<Vec<IpNet>, AllocateError>,
    },
    /// A node has become reachable or unreachable, or its record about itself has changed.
    MemberChanged(PeerName),
    /// The links in [`crate::Node::topology`] have changed, or this node has published its own.
    LinksChanged,
    /// The result of [`crate::Node::routes`] may have changed.
    RoutesChanged,
    /// The result of [`crate::Node::groups`] may have changed.
    GroupsChanged,
    /// The result of [`crate::Node::host_addresses`] may have changed.
    HostsChanged,
    /// A node has announced other addresses or URLs on the underlay, or that it is metered or no longer is.
    UplinksChanged,
    /// The result of [`crate::Node::networks`] may have changed.
    NetworksChanged,
    /// The result of [`crate::Node::trust`] or [`crate::Node::is_member`] has changed.
    TrustChanged,
    /// This node uses a higher feature level. Close the links to peers that fail [`crate::Levels::check`].
    LevelChanged,
    /// A Pod must stop using its addresses, because they belong to another node. Either this node or the one that
    /// granted the range was removed, or this node's disk lost the record of a grant. [`crate::Node::allocations`] no
    /// longer contains them.
    AddressesRevoked {
        /// The Pod's key.
        key: String,
        /// The addresses that it had.
        addresses: Vec<IpNet>,
    },
    /// The changes of a [`crate::Node::write_objects`] call are durable and in force on this node. They are now sent to
    /// other nodes.
    ObjectsWritten(WriteId),
    /// The results of [`crate::Node::objects`] may have changed.
    ObjectsChanged,
    /// [`crate::Node::poll_pod`] has changes to Pods on other nodes.
    PodsChanged,
    /// A warning for the operator, in one line. Each is reported once.
    Warning(String),
}
