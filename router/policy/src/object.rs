//! Policies, namespaces and Pods, with the fields that a verdict depends on.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;
use serde::Serialize;
use std::collections::BTreeSet;

use crate::membership::Isolation;
use crate::{Labels, Membership, Selector};

/// A namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Namespace {
    /// Its name.
    pub name: String,
    /// Its labels, always with `kubernetes.io/metadata.name`, as the API server adds it.
    pub labels: Labels,
}

/// The label that the API server gives to every namespace.
pub(crate) const NAME_LABEL: &str = "kubernetes.io/metadata.name";

impl Namespace {
    /// Creates a namespace with these labels and the one with its name.
    pub fn new(name: &str, mut labels: Labels) -> Self {
        labels.insert(NAME_LABEL.to_owned(), name.to_owned());
        Self { name: name.to_owned(), labels }
    }
}

/// A Pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pod {
    /// The namespace it is in.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its labels.
    pub labels: std::sync::Arc<Labels>,
    /// The addresses assigned to it: `status.podIPs`.
    pub addresses: Vec<IpAddr>,
    /// Its MAC address, where known.
    pub mac: Option<[u8; 6]>,
    /// The named ports of its containers, restartable init containers included.
    pub ports: Vec<NamedPort>,
    /// Whether it uses its node's network. Policies treat such a Pod as a node.
    pub host_network: bool,
    /// Whether it has ended (phase `Succeeded` or `Failed`). Another Pod may have its address then.
    pub finished: bool,
    /// The node that it runs on, if known.
    pub node: Option<String>,
    /// The networks of its container. Without any, it counts as a member of an open one.
    pub networks: Vec<Membership>,
    /// Its names in those of these networks that are its own. The first is that of its container.
    pub aliases: Vec<String>,
    /// Whether it fails its health check, or is not ready.
    pub is_unhealthy: bool,
    /// The subnets that its own networks were given.
    pub subnets: Box<[IpNet]>,
}

impl Pod {
    /// Returns whether policies apply to it: it runs and has its own network.
    pub fn is_selectable(&self) -> bool {
        !self.host_network && !self.finished
    }

    /// Returns all addresses by which it can be reached: the assigned ones, then the IPv6 link-local address
    /// that follows from its MAC address.
    pub fn all_addresses(&self) -> impl Iterator<Item = IpAddr> + Clone + '_ {
        self.addresses.iter().copied().chain(self.mac.map(|mac| link_local(mac).into()))
    }

    /// Returns `namespace/name`.
    pub fn full_name(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    /// Returns the port numbers that have this name at the Pod, in the order of its containers.
    pub fn numbers<'a>(
        &'a self,
        name: &'a str,
        protocol: Protocol,
    ) -> impl Iterator<Item = u16> + 'a {
        let named = move |port: &&NamedPort| port.name == name && port.protocol == protocol;
        self.ports.iter().filter(named).map(|port| port.number)
    }
}

/// Returns the IPv6 link-local address that follows from a MAC address (RFC 4291, appendix A).
pub const fn link_local([a, b, c, d, e, f]: [u8; 6]) -> Ipv6Addr {
    let octets = [0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f];
    Ipv6Addr::from_bits(u128::from_be_bytes(octets))
}

/// A port of a container that has a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedPort {
    /// Its name.
    pub name: String,
    /// Its protocol.
    pub protocol: Protocol,
    /// Its number.
    pub number: u16,
}

/// A NetworkPolicy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkPolicy {
    /// The namespace whose Pods it may select.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// The labels of the Pods that it isolates.
    pub subjects: Selector,
    /// The ingress rules; `None` if the policy does not apply to ingress.
    pub ingress: Option<Vec<Rule>>,
    /// The egress rules; `None` if the policy does not apply to egress.
    pub egress: Option<Vec<Rule>>,
}

impl NetworkPolicy {
    /// Returns whether the Pod is in its namespace and has the labels of its subjects.
    pub fn selects(&self, pod: &Pod) -> bool {
        self.namespace == pod.namespace && self.subjects.matches(&pod.labels)
    }

    /// Returns the rules of a direction; `None` if the policy does not isolate in that direction.
    pub fn rules(&self, direction: Direction) -> Option<&[Rule]> {
        match direction {
            Direction::Ingress => self.ingress.as_deref(),
            Direction::Egress => self.egress.as_deref(),
        }
    }
}

/// A rule. It matches if any of the peers and any of the ports matches.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rule {
    /// The other end of the connection. Empty means any.
    pub peers: Vec<Peer>,
    /// The ports. Empty means any port of any protocol.
    pub ports: Vec<RulePort>,
    /// Whether the rule was understood. Otherwise it allows nothing.
    pub usable: bool,
}

/// The other end in a rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Peer {
    /// Pods.
    Pods {
        /// Their namespaces. `None` means that of the policy, or all if the policy is for the whole cluster.
        namespaces: Option<Selector>,
        /// The labels of the Pods.
        pods: Selector,
    },
    /// Addresses.
    Block(IpBlock),
    /// The hosts with these labels.
    Nodes(Selector),
}

/// A range of addresses with exceptions.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IpBlock {
    /// The range, without host bits.
    pub cidr: IpNet,
    /// The exceptions, without host bits.
    pub except: Vec<IpNet>,
    /// Further addresses, which the rest of the block does not contain. See [`IpBlock::add_alias`].
    pub aliases: BTreeSet<IpAddr>,
}

impl IpBlock {
    /// Creates a block without aliases.
    pub fn new(cidr: IpNet, except: Vec<IpNet>) -> Self {
        Self { cidr, except, aliases: BTreeSet::new() }
    }

    /// Returns whether the address is an alias, or is in the range and in none of the exceptions.
    pub fn contains(&self, address: IpAddr) -> bool {
        let is_excepted = || self.except.iter().any(|hole| hole.contains(&address));
        self.cidr.contains(&address) && !is_excepted() || self.aliases.contains(&address)
    }

    /// Extends what the block says about a host with these `addresses` to its address `alias`. A block whose range has none of
    /// them says nothing about the host.
    pub fn add_alias(&mut self, alias: IpAddr, addresses: &[IpAddr]) {
        let is_named = addresses.iter().any(|address| self.cidr.contains(address));
        if !is_named || self.cidr.addr().is_ipv4() != alias.is_ipv4() {
            return;
        }
        match (addresses.iter().any(|address| self.contains(*address)), self.contains(alias)) {
            (true, false) => drop(self.aliases.insert(alias)),
            (false, true) => self.except.push(alias.into()),
            _ => {}
        }
    }
}

/// A port of a rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RulePort {
    /// The protocol. TCP if the manifest names none.
    pub protocol: Protocol,
    /// The ports of that protocol.
    pub port: PortMatch,
}

/// Ports of a protocol.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PortMatch {
    /// All ports.
    Any,
    /// The ports from the first to the last, inclusive.
    Range(u16, u16),
    /// The ports that have this name at the destination Pod.
    Named(String),
}

/// A protocol that has ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

impl Protocol {
    /// All protocols.
    pub const ALL: [Self; 3] = [Self::Tcp, Self::Udp, Self::Sctp];

    /// Returns the name in the Kubernetes API, for example `TCP`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
            Self::Sctp => "SCTP",
        }
    }

    /// Returns its IANA number.
    pub const fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
            Self::Sctp => 132,
        }
    }

    /// Returns the protocol with this name in the Kubernetes API, which uses capitals only.
    pub(crate) fn from_api(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|protocol| protocol.as_str() == text)
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A direction, seen from the Pod that a policy selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// Into the Pod.
    Ingress,
    /// Out of the Pod.
    Egress,
}

impl Direction {
    /// Returns `ingress` or `egress`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ingress => "ingress",
            Self::Egress => "egress",
        }
    }
}

impl Pod {
    /// Returns the names of its networks that are not open.
    pub fn isolated_networks(&self) -> impl Iterator<Item = &str> {
        let isolated = self.networks.iter().filter(|it| it.isolation != Isolation::Open);
        isolated.map(|it| it.network.as_str())
    }

    /// Returns whether it has networks, and none is open.
    pub fn is_confined(&self) -> bool {
        self.least_isolation() != Isolation::Open
    }

    /// Returns whether it has networks, and all are internal.
    pub fn is_internal(&self) -> bool {
        self.least_isolation() == Isolation::Internal
    }

    fn least_isolation(&self) -> Isolation {
        self.networks.iter().map(|it| it.isolation).min().unwrap_or(Isolation::Open)
    }

    pub(crate) fn shares_network(&self, other: &Self) -> bool {
        self.isolated_networks().any(|own| other.isolated_networks().any(|it| it == own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_treats_an_alias_like_the_addresses_of_its_host() {
        let admits = |cidr: &str, except: &[&str]| {
            let except = except.iter().map(|hole| hole.parse().unwrap()).collect();
            let mut block = IpBlock::new(cidr.parse().unwrap(), except);
            block.add_alias([10, 32, 0, 1].into(), &[[192, 168, 1, 5].into()]);
            [1, 2].map(|last| block.contains([10, 32, 0, last].into()))
        };
        assert_eq!(admits("192.168.1.0/24", &[]), [true, false]);
        assert_eq!(admits("192.168.2.0/24", &[]), [false, false]);
        assert_eq!(admits("192.168.1.0/24", &["192.168.1.4/30"]), [false, false]);
        assert_eq!(admits("0.0.0.0/0", &["192.168.1.0/24"]), [false, true]);
        assert_eq!(admits("10.0.0.0/8", &[]), [true, true]);
    }

    #[test]
    fn link_local_address_follows_from_the_mac_address() {
        let address = link_local([0x0a, 0x58, 0x0a, 0x20, 0, 1]);
        assert_eq!(address.to_string(), "fe80::858:aff:fe20:1");
    }
}
