//! Decides whether a connection may be opened, and names the policy that decided.
//!
//! Both ends must allow it: the source for egress and the destination for ingress. Some traffic always passes:
//! established flows, neighbour discovery, and traffic with the Pod's own node. Everything else needs a
//! common network, and then goes through the tiers in their order. A connection that no tier decides is allowed.

use std::net::IpAddr;

use serde::Serialize;

use crate::{
    Cluster, Direction, NetworkPolicy, Peer, Pod, PortMatch, Protocol, Rule, RulePort, Tier,
    TierAction, TierPolicy, TierRule,
};

/// One end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Endpoint<'a> {
    /// A Pod, by its first address of the connection's family.
    Pod(&'a Pod),
    /// A Pod, by this one of its addresses.
    PodAt(&'a Pod, IpAddr),
    /// An address that no Pod has: outside of the mesh, of another node, or of a multicast group.
    Address(IpAddr),
    /// The node on which the Pod at the other end runs.
    OwnNode,
}

impl<'a> Endpoint<'a> {
    /// Returns the Pod at this end, if there is one.
    pub const fn pod(self) -> Option<&'a Pod> {
        match self {
            Self::Pod(pod) | Self::PodAt(pod, _) => Some(pod),
            Self::Address(_) | Self::OwnNode => None,
        }
    }

    /// Returns the address of this end in a connection of that family, if it is known.
    pub fn address(self, family: Family) -> Option<IpAddr> {
        match self {
            Self::Pod(pod) => pod.all_addresses().find(|address| Family::of(*address) == family),
            Self::PodAt(_, address) | Self::Address(address) => Some(address),
            Self::OwnNode => None,
        }
    }
}

/// An address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl Family {
    /// Returns the family of an address.
    pub const fn of(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(_) => Self::V4,
            IpAddr::V6(_) => Self::V6,
        }
    }
}

/// The traffic of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Traffic {
    /// A protocol with ports, and the port at the destination Pod (after DNAT by a Service).
    Port(Protocol, u16),
    /// Traffic without ports that a policy may allow: ICMP echo and other IP protocols.
    Portless,
    /// ARP, IPv6 neighbour discovery, or messages about groups (IGMP, MLD).
    Neighbour,
}

/// The state of a flow.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FlowState {
    /// The packet opens a connection.
    #[default]
    New,
    /// The packet opens a connection, and the node has translated its destination, as for a published port.
    Translated,
    /// The packet belongs to an allowed connection, or is an ICMP error about one.
    Established,
}

/// A connection to decide on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Connection<'a> {
    /// The end that opens it.
    pub source: Endpoint<'a>,
    /// The end that it is opened to.
    pub destination: Endpoint<'a>,
    /// The family of its addresses.
    pub family: Family,
    /// Its traffic.
    pub traffic: Traffic,
    /// Its state.
    pub state: FlowState,
}

impl<'a> Connection<'a> {
    /// Creates a connection that is to be opened.
    pub const fn new(
        source: Endpoint<'a>,
        destination: Endpoint<'a>,
        family: Family,
        traffic: Traffic,
    ) -> Self {
        Self { source, destination, family, traffic, state: FlowState::New }
    }
}

/// The decisions of both ends. A connection needs both.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Verdict {
    /// The decision at the source.
    pub egress: Decision,
    /// The decision at the destination.
    pub ingress: Decision,
}

impl Verdict {
    /// Returns whether both ends allow the connection.
    pub const fn is_allowed(&self) -> bool {
        self.egress.allowed && self.ingress.allowed
    }
}

/// The decision of one end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Decision {
    /// Whether the connection is allowed.
    pub allowed: bool,
    /// The reason.
    #[serde(flatten)]
    pub reason: Reason,
}

/// The reason for a decision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "reason", rename_all = "kebab-case")]
pub enum Reason {
    /// Policies do not apply to this end: an address, a node, or a Pod on its node's network.
    NotAPod,
    /// The packet belongs to an allowed connection.
    Established,
    /// Neighbour discovery, ARP, IGMP and MLD always pass.
    Neighbour,
    /// The other end is the Pod's own node.
    OwnNode,
    /// The other end is outside the Pod's networks.
    NoNetwork {
        /// The Pod's isolated networks.
        networks: Vec<String>,
    },
    /// No policy isolates the Pod in this direction.
    NotIsolated,
    /// A rule matched.
    Rule {
        /// The tier of the policy.
        tier: Tier,
        /// The policy.
        policy: PolicyRef,
        /// The index of the rule among the policy's rules for this direction, from 0.
        rule: usize,
    },
    /// Policies isolate the Pod, and none of their rules matches.
    NoRule {
        /// These policies, ordered by name.
        policies: Vec<PolicyRef>,
    },
}

/// The name of a policy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct PolicyRef {
    /// Its namespace; `None` for a policy for the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Its name.
    pub name: String,
}

impl From<&NetworkPolicy> for PolicyRef {
    fn from(policy: &NetworkPolicy) -> Self {
        Self { namespace: Some(policy.namespace.clone()), name: policy.name.clone() }
    }
}

impl From<&TierPolicy> for PolicyRef {
    fn from(policy: &TierPolicy) -> Self {
        Self { namespace: None, name: policy.name.clone() }
    }
}

impl Decision {
    const fn allow(reason: Reason) -> Self {
        Self { allowed: true, reason }
    }

    const fn deny(reason: Reason) -> Self {
        Self { allowed: false, reason }
    }
}

impl Cluster {
    /// Decides on a connection. Connections of a Pod to itself are no exception here, although the kernel
    /// never checks them.
    pub fn evaluate(&self, connection: &Connection<'_>) -> Verdict {
        Verdict {
            egress: self.decide(Direction::Egress, connection),
            ingress: self.decide(Direction::Ingress, connection),
        }
    }

    pub(crate) fn decide(&self, direction: Direction, connection: &Connection<'_>) -> Decision {
        let (subject, other) = match direction {
            Direction::Ingress => (connection.destination, connection.source),
            Direction::Egress => (connection.source, connection.destination),
        };
        let Some(subject) = subject.pod().filter(|pod| pod.is_selectable()) else {
            return Decision::allow(Reason::NotAPod);
        };
        if connection.state == FlowState::Established {
            return Decision::allow(Reason::Established);
        }
        if connection.traffic == Traffic::Neighbour {
            return Decision::allow(Reason::Neighbour);
        }
        if is_node_of(subject, other) {
            return Decision::allow(Reason::OwnNode);
        }
        let mesh = self.mesh.as_ref();
        if let Some(why) = mesh.and_then(|it| it.denial(direction, subject, other, connection)) {
            return Decision::deny(why);
        }
        let evaluation = Evaluation { cluster: self, direction, subject, other, connection };
        evaluation
            .tier(Tier::Admin)
            .or_else(|| evaluation.namespace())
            .or_else(|| evaluation.tier(Tier::Baseline))
            .unwrap_or(Decision::allow(Reason::NotIsolated))
    }
}

/// Returns whether the other end is the Pod's own node, or a Pod that uses that node's network.
fn is_node_of(pod: &Pod, other: Endpoint<'_>) -> bool {
    let on_its_node =
        |other: &Pod| other.host_network && other.node.is_some() && other.node == pod.node;
    other == Endpoint::OwnNode || other.pod().is_some_and(on_its_node)
}

/// A connection to decide on in one direction.
struct Evaluation<'a> {
    cluster: &'a Cluster,
    direction: Direction,
    subject: &'a Pod,
    other: Endpoint<'a>,
    connection: &'a Connection<'a>,
}

impl Evaluation<'_> {
    /// Returns the decision of NetworkPolicy; `None` if no policy isolates the Pod.
    fn namespace(&self) -> Option<Decision> {
        let mut isolating = Vec::new();
        for policy in self.cluster.isolating(self.subject, self.direction) {
            let rules = policy.rules(self.direction).unwrap_or_default();
            let own = Some(policy.namespace.as_str());
            let matching = |rule: &Rule| rule.usable && self.rule_matches(rule, own);
            if let Some(rule) = rules.iter().position(matching) {
                let policy = policy.into();
                return Some(Decision::allow(Reason::Rule { tier: Tier::Namespace, policy, rule }));
            }
            isolating.push(policy.into());
        }
        (!isolating.is_empty()).then(|| Decision::deny(Reason::NoRule { policies: isolating }))
    }

    /// Returns the decision of a tier; `None` if no rule matches, or if the first that matches passes.
    fn tier(&self, tier: Tier) -> Option<Decision> {
        for policy in self.cluster.selecting(tier, self.subject) {
            let rules = policy.rules(self.direction);
            let Some(index) = rules.iter().position(|rule| self.tier_rule_matches(rule)) else {
                continue;
            };
            let reason = Reason::Rule { tier, policy: policy.into(), rule: index };
            match rules.get(index)?.action {
                TierAction::Accept => return Some(Decision::allow(reason)),
                TierAction::Deny => return Some(Decision::deny(reason)),
                TierAction::Pass => return None,
            }
        }
        None
    }

    fn tier_rule_matches(&self, rule: &TierRule) -> bool {
        if rule.matching.usable {
            self.rule_matches(&rule.matching, None)
        } else {
            rule.action == TierAction::Deny
        }
    }

    /// Returns whether a rule of a policy in the namespace `own` matches.
    fn rule_matches(&self, rule: &Rule, own: Option<&str>) -> bool {
        if rule.peers.is_empty() {
            return self.ports_match(rule, self.destination_pod());
        }
        rule.peers.iter().any(|peer| {
            self.peer_matches(peer, own) && self.ports_match(rule, self.named_through(peer))
        })
    }

    fn peer_matches(&self, peer: &Peer, own: Option<&str>) -> bool {
        match peer {
            Peer::Pods { namespaces, pods } => self.other.pod().is_some_and(|other| {
                let in_namespace = match (namespaces, own) {
                    (Some(selector), _) => {
                        self.cluster.selects_namespace(selector, &other.namespace)
                    }
                    (None, Some(own)) => other.namespace == own,
                    (None, None) => true,
                };
                other.is_selectable() && in_namespace && pods.matches(&other.labels)
            }),
            Peer::Block(block) => {
                let address = self.other.address(self.connection.family);
                address.is_some_and(|address| block.contains(address))
            }
        }
    }

    /// Returns the Pod whose named ports count: the destination, if policies apply to it.
    fn destination_pod(&self) -> Option<&Pod> {
        self.connection.destination.pod().filter(|pod| pod.is_selectable())
    }

    /// Returns the Pod whose named ports count if the other end matched this peer. A block of addresses has no named
    /// ports.
    fn named_through(&self, peer: &Peer) -> Option<&Pod> {
        match (self.direction, peer) {
            (Direction::Egress, Peer::Block(_)) => None,
            _ => self.destination_pod(),
        }
    }

    fn ports_match(&self, rule: &Rule, named: Option<&Pod>) -> bool {
        match self.connection.traffic {
            Traffic::Port(protocol, number) => {
                let matching = |port: &RulePort| port_matches(port, protocol, number, named);
                rule.ports.is_empty() || rule.ports.iter().any(matching)
            }
            Traffic::Portless | Traffic::Neighbour => rule.ports.is_empty(),
        }
    }
}

fn port_matches(port: &RulePort, protocol: Protocol, number: u16, named: Option<&Pod>) -> bool {
    port.protocol == protocol
        && match &port.port {
            PortMatch::Any => true,
            PortMatch::Range(first, last) => (*first..=*last).contains(&number),
            PortMatch::Named(name) => {
                named.is_some_and(|pod| pod.numbers(name, protocol).any(|known| known == number))
            }
        }
}

#[cfg(test)]
mod tests;
