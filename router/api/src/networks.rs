//! Networks outside the mesh that nodes and Pods lead to (`weft route`), and exits to the Internet (`weft exit`).

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::nodes::NamedNode;

/// The annotation with the further addresses of a Pod of Kubernetes, separated by commas.
pub const ADDRESSES_ANNOTATION: &str = "weft.internal/allowed-addresses";

/// The maximum number of prefixes that one Pod may use besides its addresses.
pub const MAX_POD_PREFIXES: usize = 16;

/// The priority of a gateway for which the operator has named none. The lowest number is preferred.
pub const DEFAULT_PRIORITY: u8 = 100;

/// The shortest prefix that can be announced. Shorter ones stand in for a default route.
const SHORTEST: u8 = 8;

/// Parses a network, which has no host bits.
///
/// # Errors
/// The end of a sentence about the text.
pub fn parse_network(text: &str) -> Result<IpNet, String> {
    match text.parse::<IpNet>() {
        Ok(network) if network == network.trunc() => Ok(network),
        Ok(network) => Err(format!("the host bits are not zero, write {}", network.trunc())),
        Err(_) => {
            let address = text.parse::<IpAddr>();
            let hint = address.map(|address| format!("; did you mean {}?", IpNet::from(address)));
            Err(format!(
                "must be a network, for example 10.32.0.0/12 or fd00:77::/48{}",
                hint.unwrap_or_default()
            ))
        }
    }
}

/// Parses a network or a single address that can be announced.
///
/// # Errors
/// The end of a sentence about the text.
pub fn parse_prefix(text: &str) -> Result<IpNet, String> {
    let prefix = text.parse::<IpAddr>().map(IpNet::from).or_else(|_| parse_network(text))?;
    check_prefix(prefix, &[]).map(|()| prefix)
}

/// Checks that a prefix can be announced in a mesh with these ranges. Without ranges, they are not compared.
///
/// # Errors
/// A sentence with the cause and the fix.
pub fn check_prefix(prefix: IpNet, ranges: &[IpNet]) -> Result<(), String> {
    let is_special = match prefix.addr() {
        IpAddr::V4(ip) => matches!(ip.octets(), [0 | 127 | 224.., ..] | [169, 254, ..]),
        IpAddr::V6(ip) => matches!(ip.octets(), [0 | 0xfe | 0xff, ..]),
    };
    let contains_link_local = prefix.contains(&IpAddr::from([169, 254, 0, 0]));
    let is_of_family = |range: &IpNet| range.addr().is_ipv4() == prefix.addr().is_ipv4();
    if prefix != prefix.trunc() {
        Err(format!("the host bits of {prefix} are not zero, write {}", prefix.trunc()))
    } else if prefix.prefix_len() < SHORTEST {
        Err(format!(
            "{prefix} is a default route, or nearly one: use `weft exit add` for the Internet, or a prefix of at least \
             {SHORTEST} bits"
        ))
    } else if is_special || contains_link_local {
        Err(format!("{prefix} has loopback, link-local, multicast or reserved addresses"))
    } else if let Some(range) = ranges.iter().find(|range| overlap(**range, prefix)) {
        Err(format!(
            "{prefix} overlaps the mesh's range {range}: name a smaller network, or other addresses"
        ))
    } else if !ranges.is_empty() && !ranges.iter().any(is_of_family) {
        Err(format!("the Pods have no address of the family of {prefix}: see ipalloc-range"))
    } else {
        Ok(())
    }
}

/// Returns whether two prefixes share an address.
pub fn overlap(one: IpNet, other: IpNet) -> bool {
    one.contains(&other) || other.contains(&one)
}

/// A network to which a node is the gateway. As text: `192.168.1.0/24+as=10.201.1.0/24+keep-addresses+priority=10`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LanRoute {
    /// The network's own addresses.
    pub network: IpNet,
    /// The addresses under which the mesh knows it, if they differ from the network's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<IpNet>,
    /// Whether the network sees the addresses of Pods, instead of that of the gateway.
    #[serde(default)]
    pub keep_addresses: bool,
    /// The rank among the healthy gateways to the network, if it is not [`DEFAULT_PRIORITY`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
}

impl LanRoute {
    /// Returns the route to a network without any option.
    pub fn to(network: IpNet) -> Self {
        Self { network, alias: None, keep_addresses: false, priority: None }
    }

    /// Returns the addresses under which the mesh knows the network.
    pub fn prefix(&self) -> IpNet {
        self.alias.unwrap_or(self.network)
    }

    /// Returns the address in the network for which an address of its alias stands.
    pub fn real_address(&self, address: IpAddr) -> Option<IpAddr> {
        self.alias.filter(|alias| alias.contains(&address))?;
        match (self.network, address) {
            (IpNet::V4(network), IpAddr::V4(ip)) => {
                Some((network.network() | ip & network.hostmask()).into())
            }
            (IpNet::V6(network), IpAddr::V6(ip)) => {
                Some((network.network() | ip & network.hostmask()).into())
            }
            _ => None,
        }
    }

    /// Checks the route as [`check_prefix`] does.
    ///
    /// # Errors
    /// A sentence with the cause and the fix.
    pub fn check(&self, ranges: &[IpNet]) -> Result<(), String> {
        let (network, prefix) = (self.network, self.prefix());
        [network, prefix].into_iter().try_for_each(|it| check_prefix(it, ranges))?;
        if network.hostmask() != prefix.hostmask() {
            return Err(format!(
                "{prefix} must have the family and the size of {network}, because each address stands for one"
            ));
        }
        match self.alias {
            Some(alias) if alias == network => Err(format!("{alias} is the network's own prefix")),
            _ => Ok(()),
        }
    }
}

impl FromStr for LanRoute {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = text.trim().split('+');
        let network = parts.next().unwrap_or_default();
        let syntax = || {
            "must be NETWORK[+as=PREFIX][+keep-addresses][+priority=N], without spaces".to_owned()
        };
        if !network.contains(['.', ':']) {
            return Err(syntax());
        }
        let mut route = Self::to(parse_prefix(network)?);
        for option in parts {
            match option.split_once('=') {
                Some(("as", alias)) if route.alias.is_none() => {
                    route.alias = Some(parse_prefix(alias)?)
                }
                Some(("priority", number)) if route.priority.is_none() => {
                    let why = "the priority must be a number from 0 to 255";
                    route.priority = Some(number.parse().map_err(|_| why)?);
                }
                None if option == "keep-addresses" => route.keep_addresses = true,
                _ => return Err(syntax()),
            }
        }
        route.check(&[]).map(|()| route)
    }
}

impl fmt::Display for LanRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.network)?;
        self.alias.map_or(Ok(()), |alias| write!(f, "+as={alias}"))?;
        f.write_str(if self.keep_addresses { "+keep-addresses" } else { "" })?;
        self.priority.map_or(Ok(()), |priority| write!(f, "+priority={priority}"))
    }
}

/// A machine whose answers show that a node reaches a network. As text: `192.168.1.1` or `192.0.2.7:443`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HealthTarget {
    /// Its address.
    pub address: IpAddr,
    /// The TCP port at which it accepts connections. Without one, it answers pings.
    pub port: Option<u16>,
}

impl FromStr for HealthTarget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let target = match (text.parse::<IpAddr>(), text.parse::<SocketAddr>()) {
            (Ok(address), _) => Self { address, port: None },
            (_, Ok(both)) if both.port() > 0 => {
                Self { address: both.ip(), port: Some(both.port()) }
            }
            _ => {
                return Err(
                    "must be an IP address, or one with a TCP port, such as 192.0.2.7:443 or \
                            [2001:db8::7]:443; a name would depend on DNS"
                        .to_owned(),
                );
            }
        };
        check_prefix(target.address.into(), &[]).map(|()| target)
    }
}

impl fmt::Display for HealthTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) => SocketAddr::new(self.address, port).fmt(f),
            None => self.address.fmt(f),
        }
    }
}

/// The health of a gateway, or of the node of an exit in one address family.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    /// Whether it has failed, so that healthy nodes are preferred.
    pub failing: bool,
    /// The observation from which that follows; null if there is none.
    pub evidence: Option<String>,
}

/// A change of the networks to which this node is the gateway. It happens as a whole, or not at all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RoutesRequest {
    /// The routes to add. Each replaces the one with the same prefix.
    pub add: Vec<LanRoute>,
    /// The routes to remove, by their network or their alias.
    pub remove: Vec<IpNet>,
}

/// The result of a [`RoutesRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutesReply {
    /// Consequences that the operator may not expect.
    pub warnings: Vec<String>,
}

/// The role of a gateway or an exit node, as this node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GatewayState {
    /// New connections use this gateway.
    Active,
    /// It takes over if the active one fails.
    Standby,
    /// The node cannot be reached.
    Unreachable,
    /// The node cannot reach the network.
    Down,
    /// This node ignores the announcement.
    Ignored,
    /// A state that only a newer daemon knows.
    #[serde(other)]
    Unknown,
}

/// A row of `weft route list`: one announcement of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkRow {
    /// The addresses under which the mesh knows the network.
    pub prefix: IpNet,
    /// The network's own addresses.
    pub network: IpNet,
    /// The node that announces it.
    pub gateway: NamedNode,
    /// The address of the Pod that has the addresses, or leads to them.
    pub pod: Option<IpAddr>,
    /// Whether the network sees the gateway's address instead of those of Pods.
    pub masquerade: bool,
    /// The gateway's role.
    pub state: GatewayState,
    /// The reason why the announcement is ignored.
    pub detail: Option<String>,
    /// The gateway's health.
    #[serde(default)]
    pub health: Health,
    /// The operator's priority, if there is one. The lowest number is preferred.
    #[serde(default)]
    pub priority: Option<u8>,
    /// Whether the gateway's uplink is metered.
    #[serde(default)]
    pub metered: bool,
}

/// The kind of the shared objects that contain an [`Exit`].
pub const EXIT_KIND: &str = "Exit";

/// The Pods whose traffic to the Internet leaves through certain nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Exit {
    /// The namespace of the Pods; null for all.
    pub namespace: Option<String>,
    /// The labels that they must have.
    pub labels: BTreeMap<String, String>,
    /// The nodes, the preferred one first.
    pub via: Vec<String>,
    /// The private networks that the Pods also reach through the exit.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub also_to: Vec<IpNet>,
    /// Whether the Pods' own hosts resolve names for them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub local_dns: bool,
    /// The nickname of each of the nodes, by its full name. The daemon sets it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub nicknames: BTreeMap<String, String>,
}

/// An exit that the settings of a cluster declare.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeclaredExit {
    /// The exit's name.
    pub name: String,
    /// The labels of its Nodes.
    pub nodes: BTreeMap<String, String>,
    /// Its Pods. It has no nodes yet.
    pub exit: Exit,
}

/// A change of an exit, for the whole mesh.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitRequest {
    /// The exit's name.
    pub name: String,
    /// Its new content, with any names of nodes; null removes it.
    pub exit: Option<Exit>,
    /// As in [`crate::policy::ApplyRequest`].
    #[serde(default)]
    pub can_sign: bool,
}

/// A row of `weft exit list`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitRow {
    /// The exit's name.
    pub name: String,
    /// The namespace of the Pods; null for all.
    pub namespace: Option<String>,
    /// The labels that they must have.
    pub labels: BTreeMap<String, String>,
    /// The nodes, the preferred one first.
    pub nodes: Vec<ExitNode>,
    /// The number of Pods in the mesh that take this exit.
    pub pods: usize,
    /// The addresses of the Pods on this node that take this exit.
    pub local_addresses: Vec<IpAddr>,
    /// The private networks that the Pods also reach through the exit.
    #[serde(default)]
    pub also_to: Vec<IpNet>,
    /// Whether the Pods' own hosts resolve names for them.
    #[serde(default)]
    pub local_dns: bool,
}

/// A node of an exit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitNode {
    /// The node.
    #[serde(flatten)]
    pub node: NamedNode,
    /// The node's role, in the first address family of the mesh.
    pub state: GatewayState,
    /// Its health, by the address family: `IPv4` or `IPv6`.
    #[serde(default)]
    pub health: BTreeMap<String, Health>,
}

/// The networks and exits in `weft status`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The prefixes that this node announces.
    pub own: Vec<IpNet>,
    /// The number of prefixes that only other nodes announce.
    pub others: usize,
    /// The names of the exits.
    pub exits: Vec<String>,
    /// The number of announcements whose gateway is reachable, but has failed.
    #[serde(default)]
    pub failing: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_are_read_as_they_are_written() {
        for text in [
            "192.168.1.0/24",
            "192.168.1.0/24+keep-addresses",
            "fd01::/64+as=fd02:0:0:7::/64",
            "192.168.1.0/24+as=10.201.1.0/24+keep-addresses+priority=0",
        ] {
            assert_eq!(text.parse::<LanRoute>().unwrap().to_string(), text);
        }
        assert_eq!(" 192.0.2.7 ".parse::<LanRoute>().unwrap().to_string(), "192.0.2.7/32");
    }

    #[test]
    fn health_targets_are_addresses_of_other_machines() {
        for text in ["192.0.2.7", "192.0.2.7:443", "fd01::7", "[fd01::7]:22"] {
            assert_eq!(text.parse::<HealthTarget>().unwrap().to_string(), text);
        }
        for text in
            ["example.com", "192.0.2.7:0", "192.0.2.0/24", "127.0.0.1", "169.254.169.254:80"]
        {
            assert!(text.parse::<HealthTarget>().is_err(), "{text}");
        }
    }

    #[test]
    fn faulty_routes_are_refused_with_their_cause() {
        let ranges = ["10.32.0.0/12".parse().unwrap()];
        for (text, cause) in [
            ("", "must be NETWORK"),
            ("keep-addresses", "must be NETWORK"),
            ("192.168.1.0/24+via=10.0.0.1", "must be NETWORK"),
            ("192.168.1.0/24+priority=256", "from 0 to 255"),
            ("192.168.1.7/24", "write 192.168.1.0/24"),
            ("0.0.0.0/0", "weft exit add"),
            ("128.0.0.0/1", "weft exit add"),
            ("2000::/3", "weft exit add"),
            ("169.254.169.254", "link-local"),
            ("169.0.0.0/8", "link-local"),
            ("fe80::/64", "link-local"),
            ("239.1.0.0/16", "multicast"),
            ("10.0.0.0/8", "overlaps the mesh's range"),
            ("192.168.1.0/24+as=10.33.0.0/24", "overlaps the mesh's range"),
            ("192.168.1.0/24+as=10.201.0.0/16", "the size of"),
            ("192.168.1.0/24+as=fd00::/120", "the family"),
            ("192.168.1.0/24+as=192.168.1.0/24", "own prefix"),
            ("fd01::/64", "no address of the family"),
        ] {
            let error = text.parse::<LanRoute>().and_then(|it| it.check(&ranges)).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
