//! The observations from which a gateway or the node of an exit concludes whether it reaches a network. A network is named by
//! its own addresses, and the Internet by the prefix of length 0.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use ipnet::IpNet;
use weft_api::networks::HealthTarget;

/// The interval between two readings of [`Flows`].
pub const READING_INTERVAL: Duration = Duration::from_millis(500);
/// The time for which a request counts in [`Flows`]. It lasts until TCP has repeated an unanswered one.
pub const REQUEST_TIME: Duration = Duration::from_secs(3);
/// The time for which a reply counts in [`Flows`].
pub const REPLY_TIME: Duration = Duration::from_secs(1);

/// The time for which a [`Check`] waits for answers.
pub const CHECK_TIME: Duration = Duration::from_secs(3);

/// Returns the name of the Internet in the family of an address.
pub fn internet(family: IpAddr) -> IpNet {
    IpNet::new(family, 0).unwrap_or_default().trunc()
}

/// Returns an address with which to look up the host's route to the Internet. It is reserved for documentation (RFC 5737,
/// RFC 3849), so no real network has a route of its own to it.
pub const fn far_address(is_ipv6: bool) -> IpAddr {
    match is_ipv6 {
        false => IpAddr::V4(Ipv4Addr::new(203, 0, 113, 254)),
        true => IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 0xfe)),
    }
}

/// The recent packets that the host has forwarded from the mesh to a network, and back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Flows {
    /// Whether there were any packets to it.
    pub is_asked: bool,
    /// The destinations of those that need a reply.
    pub awaited: Destinations,
    /// Whether there were replies.
    pub is_answered: bool,
    /// Whether the host's firewall drops test packets to it. The operator may still admit other packets.
    pub is_filtered: bool,
    /// Whether it drops them because no rule admits the packets of Pods.
    pub is_blocked: bool,
}

/// Some destinations, counted up to two.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Destinations {
    /// None.
    #[default]
    None,
    /// This one. On the Internet, its last byte stands for it.
    One(IpAddr),
    /// At least two.
    Several,
}

impl Destinations {
    /// Returns the union.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::None, all) | (all, Self::None) => all,
            _ if self == other => self,
            _ => Self::Several,
        }
    }
}

/// A request to find out whether a network answers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// The network.
    pub network: IpNet,
    /// An address in it that is not the host's. Its route shows the interface and the router.
    pub sample: IpAddr,
    /// The machines to ask first. The kernel may know others.
    pub known: Vec<IpAddr>,
    /// The operator's targets.
    pub targets: Vec<HealthTarget>,
}

/// The result of a [`Check`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checked {
    /// The network.
    pub network: IpNet,
    /// The answers to ARP or neighbour discovery.
    pub neighbours: Neighbours,
    /// The targets that have answered.
    pub answered: Vec<HealthTarget>,
}

/// The answers to ARP or neighbour discovery.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Neighbours {
    /// The host knows no machine or router in the network.
    #[default]
    Unknown,
    /// This machine in the network has answered.
    Machine(IpAddr),
    /// The router to the network has answered.
    Router(IpAddr),
    /// None of these has answered.
    Silent(Vec<IpAddr>),
}
