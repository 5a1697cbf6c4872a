//! Decides whether a connection may be opened, and names the policy that decided.
//!
//! Both ends must allow it: the source for egress and the destination for ingress. Some traffic always passes:
//! established flows, neighbour discovery, and traffic from the Pod's own node. Everything else needs a
//! common network, and then goes through the tiers in their order. A connection that no tier decides is allowed.
//! Neither networks nor NetworkPolicy keep a Pod from its own node.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::{
    Cluster, Decision, Direction, MeshAddresses, Peer, Pod, PortMatch, Protocol, Reason, Rule,
    RulePort, RuleRef, Tier, TierAction, Verdict,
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
    /// The node on which the Pod at the other end runs, by one of its addresses.
    OwnNode(IpAddr),
}

impl<'a> Endpoint<'a> {
    /// Returns the Pod at this end, if there is one.
    pub const fn pod(self) -> Option<&'a Pod> {
        match self {
            Self::Pod(pod) | Self::PodAt(pod, _) => Some(pod),
            Self::Address(_) | Self::OwnNode(_) => None,
        }
    }

    /// Returns the address of this end in a connection of that family, if it is known.
    pub fn address(self, family: Family) -> Option<IpAddr> {
        match self {
            Self::Pod(pod) => pod.all_addresses().find(|address| Family::of(*address) == family),
            Self::PodAt(_, address) | Self::Address(address) | Self::OwnNode(address) => {
                Some(address)
            }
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

impl Cluster {
    /// Decides on a connection. Connections of a Pod to itself are no exception here, although the kernel
    /// never checks them.
    pub fn evaluate(&self, connection: &Connection<'_>) -> Verdict {
        Verdict {
            egress: self.decide(Direction::Egress, connection),
            ingress: self.decide(Direction::Ingress, connection),
        }
    }

    /// Returns the decision by which Weft's DNS server with these addresses refuses a Pod of its node, if it does.
    ///
    /// NetworkPolicy never keeps a Pod from its own node, so the server itself decides, as if it were elsewhere.
    pub fn dns_denial(&self, pod: &Pod, servers: &[IpAddr]) -> Option<Decision> {
        // Only policies count, because an internal network has names too.
        let (namespaces, policies, tiers) =
            (self.namespaces.clone(), self.policies.clone(), self.tiers.clone());
        let policies = Self { namespaces, policies, tiers, ..Self::default() };
        let query = |server: IpAddr| {
            Connection::new(
                Endpoint::Pod(pod),
                Endpoint::Address(server),
                Family::of(server),
                Traffic::Port(Protocol::Udp, 53),
            )
        };
        servers
            .iter()
            .map(|server| policies.decide(Direction::Egress, &query(*server)))
            .find(|decision| !decision.allowed)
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
        let is_own_node = is_node_of(subject, other);
        if is_own_node && direction == Direction::Ingress {
            return Decision::allow(Reason::OwnNode);
        }
        let mesh = self.mesh.as_ref().filter(|_| !is_own_node);
        if let Some(why) = mesh.and_then(|it| it.denial(direction, subject, other, connection)) {
            return Decision::deny(why);
        }
        let evaluation =
            Evaluation { cluster: self, direction, subject, other, is_own_node, connection };
        let mut passed = Vec::new();
        let open = if is_own_node { Reason::OwnNode } else { Reason::NotIsolated };
        let decision = evaluation
            .tier(Tier::Admin, &mut passed)
            .or_else(|| evaluation.after_admin(&mut passed))
            .unwrap_or(Decision::allow(open));
        Decision { passed, ..decision }
    }
}

/// Returns whether the other end is the Pod's own node, or a Pod that uses that node's network.
fn is_node_of(pod: &Pod, other: Endpoint<'_>) -> bool {
    let on_its_node =
        |other: &Pod| other.host_network && other.node.is_some() && other.node == pod.node;
    matches!(other, Endpoint::OwnNode(_)) || other.pod().is_some_and(on_its_node)
}

/// A connection to decide on in one direction.
struct Evaluation<'a> {
    cluster: &'a Cluster,
    direction: Direction,
    subject: &'a Pod,
    other: Endpoint<'a>,
    is_own_node: bool,
    connection: &'a Connection<'a>,
}

impl Evaluation<'_> {
    fn after_admin(&self, passed: &mut Vec<RuleRef>) -> Option<Decision> {
        self.namespace().or_else(|| self.tier(Tier::Baseline, passed))
    }

    /// Returns the decision of NetworkPolicy; `None` if no policy isolates the Pod.
    fn namespace(&self) -> Option<Decision> {
        let mut isolating = Vec::new();
        for policy in self.cluster.isolating(self.subject, self.direction) {
            if self.is_own_node {
                return Some(Decision::allow(Reason::OwnNode));
            }
            let rules = policy.rules(self.direction).unwrap_or_default();
            let own = Some(policy.namespace.as_str());
            let matching = |rule: &Rule| rule.usable && self.rule_matches(rule, own);
            if let Some(rule) = rules.iter().position(matching) {
                let (tier, policy, name) = (Tier::Namespace, policy.into(), String::new());
                return Some(Decision::allow(Reason::Rule(RuleRef { tier, policy, rule, name })));
            }
            isolating.push(policy.into());
        }
        (!isolating.is_empty()).then(|| Decision::deny(Reason::NoRule { policies: isolating }))
    }

    /// Returns the decision of a tier; `None` if no rule matches, or if the first that matches passes. That one is added to
    /// `passed`.
    fn tier(&self, tier: Tier, passed: &mut Vec<RuleRef>) -> Option<Decision> {
        for policy in self.cluster.selecting(tier, self.subject) {
            for (index, rule) in policy.rules(self.direction).iter().enumerate() {
                let place = || RuleRef {
                    tier,
                    policy: policy.into(),
                    rule: index,
                    name: rule.name.clone(),
                };
                if rule.fails_closed() {
                    return Some(Decision::deny(Reason::NotUnderstood(place())));
                }
                if rule.needs_known_peers() && self.is_other_unknown() {
                    return Some(Decision::deny(Reason::UnknownPeer(place())));
                }
                if !rule.matching.usable || !self.rule_matches(&rule.matching, None) {
                    if tier == Tier::Admin
                        && rule.with_claims().is_some_and(|wider| self.rule_matches(&wider, None))
                        && let Some(denial) =
                            self.after_admin(&mut Vec::new()).filter(|later| !later.allowed)
                    {
                        passed.push(place());
                        return Some(denial);
                    }
                    continue;
                }
                return match rule.action {
                    TierAction::Accept => Some(Decision::allow(Reason::Rule(place()))),
                    TierAction::Deny => Some(Decision::deny(Reason::Rule(place()))),
                    TierAction::Pass => {
                        passed.push(place());
                        None
                    }
                };
            }
        }
        None
    }

    /// Returns whether the other end may be a Pod or a host whose record has not arrived.
    fn is_other_unknown(&self) -> bool {
        if self.is_own_node || self.other.pod().is_some_and(Pod::is_selectable) {
            return false;
        }
        let address = self.other.address(self.connection.family);
        address
            .zip(self.cluster.tiers.mesh.as_ref())
            .is_some_and(|(it, mesh)| mesh.may_be_unknown(it))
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
                // The Pods of manifests have no address yet, and a denial must not seem to miss them.
                let has_all = own.is_none()
                    && block.cidr.prefix_len() == 0
                    && Family::of(block.cidr.addr()) == self.connection.family;
                address.map_or(has_all, |address| block.contains(address))
            }
            Peer::Nodes(nodes) if self.is_own_node => {
                self.cluster.tiers.selects_host(nodes, self.subject.node.as_deref())
            }
            Peer::Nodes(nodes) => {
                let address = self.other.address(self.connection.family);
                self.cluster.tiers.addresses_of(nodes).any(|it| Some(it) == address)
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
            (Direction::Egress, Peer::Block(_) | Peer::Nodes(_)) => None,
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

impl MeshAddresses {
    /// Returns the reason why the networks of `subject` deny a connection, if they do.
    fn denial(
        &self,
        direction: Direction,
        subject: &Pod,
        other: Endpoint<'_>,
        connection: &Connection<'_>,
    ) -> Option<Reason> {
        let is_in = |end: Endpoint<'_>, prefix: IpNet| {
            end.address(connection.family).is_some_and(|address| prefix.contains(&address))
        };
        let is_closed = direction == Direction::Egress
            && subject.is_confined()
            && self.further.iter().any(|it| is_in(connection.source, *it))
            && self.closed_to_further().any(|it| is_in(other, it));
        if !is_closed && other.pod().is_some_and(|other| subject.shares_network(other)) {
            return None;
        }
        let is_published = connection.state == FlowState::Translated && !subject.is_internal();
        let is_allowed = match direction {
            _ if is_closed => false,
            _ if is_published => true,
            Direction::Ingress => {
                !subject.is_confined() && !other.pod().is_some_and(Pod::is_confined)
            }
            Direction::Egress if !subject.is_confined() => true,
            Direction::Egress => other.address(connection.family).is_some_and(|address| {
                let is_inside = || self.inside().any(|it| it.contains(&address));
                self.groups().any(|it| it.contains(&address))
                    || !subject.is_internal() && (self.hosts.contains(&address) || !is_inside())
            }),
        };
        let networks = subject.isolated_networks().map(str::to_owned).collect();
        (!is_allowed).then_some(Reason::NoNetwork { networks })
    }
}

#[cfg(test)]
mod tests;
