//! The settings of a node.

use std::time::Duration;

use ipnet::IpNet;

use crate::{Level, Trust, ipam::Init};

/// The settings of a [`crate::Node`]. They never change during its lifetime, except `trust`.
#[derive(Clone, Debug)]
pub struct Config {
    /// The node's name for people, shown beside its public key. It need not be unique. Longer texts are cut to 256
    /// bytes.
    pub nickname: String,
    /// The software version, which peers display.
    pub version: String,
    /// The highest feature level that the node may use: [`Level::LATEST`], or less to keep a rollback possible.
    pub level: Level,
    /// A number that is higher after each start of the node, and that nobody can predict. It shows peers that the node
    /// has restarted, and which of two daemons with the same identity is the copy.
    pub boot_id: u64,
    /// The UDP port on which this node listens.
    pub port: u16,
    /// The address space for Pods: at most one IPv4 and one IPv6 pool. It must be the same on all nodes.
    pub ranges: Vec<IpNet>,
    /// The way in which the address ring is created if none exists.
    pub init: Init,
    /// The number of peers configured at start, for [`Init::Auto`].
    pub targets: usize,
    /// The time for which a released address is not assigned again.
    pub cool_down: Duration,
    /// The accepted authorities and this node's certificates at the start. [`crate::Node::set_trust`] changes them.
    pub trust: Trust,
}
