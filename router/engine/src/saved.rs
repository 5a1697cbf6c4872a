//! The kinds of state that a node saves, and the content of its small files.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// The kinds of state that the daemon saves while it runs. The numbers are part of the journal's format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The state of the gossip node.
    Gossip = 1,
    /// The Pods' interfaces.
    Attachments = 2,
    /// The targets.
    Targets = 3,
    /// The last known addresses of the other members.
    Peers = 4,
    /// The policies, namespaces and Pods that other nodes published.
    PeerRecords = 5,
    /// The objects from the Kubernetes API.
    Kubernetes = 6,
    /// The accepted authorities and this node's certificates.
    Membership = 7,
    /// The number of the last start, and the machine.
    Start = 8,
    /// The addresses that Pods which have ended get back.
    Addresses = 9,
    /// The networks to which this node leads.
    Networks = 10,
    /// The addresses in the host's LANs at which members were found, or not.
    Claims = 11,
    /// The shared objects that a reset has kept.
    Inheritance = 12,
    /// The changes since [`Self::Kubernetes`] was written.
    KubernetesChanges = 13,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 13] = [
        Self::Gossip,
        Self::Attachments,
        Self::Targets,
        Self::Peers,
        Self::PeerRecords,
        Self::Kubernetes,
        Self::Membership,
        Self::Start,
        Self::Addresses,
        Self::Networks,
        Self::Claims,
        Self::Inheritance,
        Self::KubernetesChanges,
    ];

    /// Returns whether this kind is in the journal. Each other kind has its own file.
    pub fn in_journal(self) -> bool {
        matches!(self, Self::Gossip | Self::Attachments | Self::PeerRecords)
    }

    /// Returns the name of the file of a kind that has one.
    pub fn file_name(self) -> &'static str {
        match self {
            Self::Gossip => "gossip",
            Self::Attachments => "attachments",
            Self::Targets => "targets",
            Self::Peers => "peers",
            Self::PeerRecords => "peer-records",
            Self::Kubernetes => "kubernetes",
            Self::Membership => "membership",
            Self::Start => "start",
            Self::Addresses => "addresses",
            Self::Networks => "networks",
            Self::Claims => "claims",
            Self::Inheritance => "inheritance",
            Self::KubernetesChanges => "kubernetes-changes",
        }
    }

    /// Returns the number of this kind in the journal.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// Returns the kind with this number in the journal.
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.code() == code)
    }
}

/// Encodes saved state as JSON.
pub(crate) fn to_json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("invariant: maps of strings and numbers are always JSON")
}

/// The last known addresses of other members, by their full names.
pub type SavedPeers = BTreeMap<String, BTreeSet<SocketAddr>>;

/// The saved targets, together with the targets of the command line that they started from. They are used again if the
/// daemon starts with the same command line. Otherwise the new command line replaces them.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SavedTargets {
    /// The targets of the command line.
    pub launch: BTreeSet<String>,
    /// The current targets.
    pub targets: BTreeSet<String>,
    /// The targets whose node has left the mesh or was removed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub vacated: BTreeSet<String>,
    /// Whether the node has never caught up with another one. It may then have addresses, but lack the policies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_new: bool,
}

/// The IDs of a machine. Each is `None` if the host does not provide it.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Machine {
    /// The UUID of the hardware or of the virtual machine. It survives a new operating system, and containers see it.
    pub hardware: Option<String>,
    /// The ID of the installed operating system. It survives a change of the hardware.
    pub system: Option<String>,
}

/// The file `start`.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SavedStart {
    /// The number of the last start.
    pub boot_id: u64,
    /// The machine on which the data directory was last used.
    pub machine: Machine,
    /// The files and the kernel of the last start. Weft 0.2.0 does not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<Place>,
}

/// The files and the kernel with which a daemon ran.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Place {
    /// The time at which the inode of the file `identity` last changed, in seconds and nanoseconds. A copy of the file
    /// has another time.
    pub identity_changed: (i64, i64),
    /// The random ID that the kernel chooses at each boot, if it is readable.
    pub kernel: Option<String>,
}
