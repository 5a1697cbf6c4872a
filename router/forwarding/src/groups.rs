//! The multicast groups that decide which peers get a packet.

use std::collections::BTreeSet;
use std::net::IpAddr;

/// The broadcast and multicast that a peer receives.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub enum PeerGroups {
    /// None, because the peer has no Pods.
    NoPods,
    /// Broadcast and these multicast groups.
    Joined(Vec<IpAddr>),
    /// All broadcast and multicast.
    #[default]
    All,
}

/// The groups that Pods reported since the engine last took the reports.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct GroupReports {
    /// The groups that a Pod joined or is still in.
    pub joined: BTreeSet<IpAddr>,
    /// Whether a Pod left a group. Other Pods may still be in it.
    pub left: bool,
    /// Whether more groups were reported than can be kept.
    pub overflow: bool,
}
