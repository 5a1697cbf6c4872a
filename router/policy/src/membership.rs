//! The networks of containers. Pods on isolated networks reach each other only if they share one, whatever policies allow.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

/// The destinations that every Pod may send to, because each receiver decides about its own copy.
const GROUPS: [IpNet; 3] = [
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(224, 0, 0, 0), 4)),
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::BROADCAST, 32)),
    IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0), 8)),
];

const LINK_LOCAL: IpNet =
    IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 10));

/// The separation of a network from all others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Isolation {
    /// All open networks are one, together with the Pods that have no network.
    Open,
    /// Only members reach its members.
    Isolated,
    /// Like `Isolated`, and it leads nowhere else.
    Internal,
}

impl Isolation {
    /// Returns its name in messages and records.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Isolated => "isolated",
            Self::Internal => "internal",
        }
    }
}

/// A Pod's place in a network.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Membership {
    /// The network's name, which is the same on all nodes.
    pub network: String,
    /// The network's isolation on the Pod's node.
    pub isolation: Isolation,
    /// Whether the Pod's addresses are those of the container in this network. Otherwise another interface has them.
    pub is_own: bool,
}

/// The addresses that the rules for networks and tiers need besides those of Pods.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MeshAddresses {
    /// The address ranges of the mesh.
    pub ranges: Vec<IpNet>,
    /// The addresses of hosts in these ranges.
    pub hosts: BTreeSet<IpAddr>,
    /// The further prefixes of all Pods.
    pub further: BTreeSet<IpNet>,
    /// The networks of recent containers. Their chains stay, so that the next start changes only elements, which needs no `nft`.
    pub standby: Vec<Vec<Membership>>,
}

impl MeshAddresses {
    /// Returns the addresses of broadcast and multicast.
    pub(crate) fn groups(&self) -> impl Iterator<Item = IpNet> {
        let ipv4 = self.ranges.iter().filter(|range| range.addr().is_ipv4());
        ipv4.map(|range| range.broadcast().into()).chain(GROUPS)
    }

    /// Returns the destinations whose receivers know a confined sender only by its own addresses.
    pub(crate) fn closed_to_further(&self) -> impl Iterator<Item = IpNet> {
        self.groups().chain(self.further.iter().copied())
    }

    /// Returns the prefixes in which an address may be that of a Pod which this node does not know yet.
    pub(crate) fn inside(&self) -> impl Iterator<Item = IpNet> {
        self.ranges.iter().map(IpNet::trunc).chain([LINK_LOCAL])
    }

    /// Returns whether an address that no known Pod has may be that of another one, or of an unknown host.
    pub(crate) fn may_be_unknown(&self, address: IpAddr) -> bool {
        self.inside().any(|it| it.contains(&address))
            && !self.hosts.contains(&address)
            && !self.groups().any(|it| it.contains(&address))
    }
}
