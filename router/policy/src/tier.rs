//! ClusterNetworkPolicy: the tiers before and after NetworkPolicy.

use std::net::IpAddr;
use std::sync::Arc;

use crate::selector::{Expression, Operator};
use crate::{Direction, Labels, MeshAddresses, Peer, Rule, Selector};

/// The label of [claimed](Host::claimed) hosts. No key of a user has a colon.
const CLAIMED: &str = "weft:claimed";

/// One of the three tiers, in the order of evaluation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Tier {
    /// The administrator's policies.
    Admin,
    /// NetworkPolicy.
    Namespace,
    /// The policies for Pods that no NetworkPolicy isolates.
    Baseline,
}

impl Tier {
    /// Returns its name in the Kubernetes API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Admin => "Admin",
            Self::Namespace => "NetworkPolicy",
            Self::Baseline => "Baseline",
        }
    }
}

/// A ClusterNetworkPolicy. The first rule that matches decides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TierPolicy {
    /// Its name.
    pub name: String,
    /// [`Tier::Admin`] or [`Tier::Baseline`].
    pub tier: Tier,
    /// Its priority: lower numbers are evaluated first, equal ones in the order of their names.
    pub priority: u32,
    /// The namespaces of the Pods that it selects.
    pub namespaces: Selector,
    /// The labels of the Pods that it selects.
    pub pods: Selector,
    /// The rules for connections to the Pods.
    pub ingress: Vec<TierRule>,
    /// The rules for connections from the Pods.
    pub egress: Vec<TierRule>,
}

impl TierPolicy {
    /// Returns the policy that stands for one of which nothing can be read. It denies everything.
    pub fn closed(name: &str) -> Self {
        let matching = Rule { peers: Vec::new(), ports: Vec::new(), usable: false };
        let rule = TierRule { name: String::new(), action: TierAction::Deny, matching };
        Self {
            name: name.to_owned(),
            tier: Tier::Admin,
            priority: 0,
            namespaces: Selector::default(),
            pods: Selector::default(),
            ingress: vec![rule.clone()],
            egress: vec![rule],
        }
    }

    /// Returns the rules of a direction.
    pub fn rules(&self, direction: Direction) -> &[TierRule] {
        match direction {
            Direction::Ingress => &self.ingress,
            Direction::Egress => &self.egress,
        }
    }

    /// Returns the peers of all rules.
    pub fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.ingress.iter().chain(&self.egress).flat_map(|rule| &rule.matching.peers)
    }

    /// Keeps the rules that accept or pass from selecting claimed hosts.
    fn exclude_claimed_hosts(&mut self) {
        let unclaimed = Expression {
            key: CLAIMED.to_owned(),
            operator: Operator::DoesNotExist,
            values: [].into(),
        };
        let opening = self.egress.iter_mut().filter(|rule| rule.action != TierAction::Deny);
        for peer in opening.flat_map(|rule| &mut rule.matching.peers) {
            if let Peer::Nodes(nodes) = peer
                && !nodes.expressions.contains(&unclaimed)
            {
                nodes.expressions.push(unclaimed.clone());
            }
        }
    }

    fn place(&self) -> (Tier, u32, &str) {
        (self.tier, self.priority, &self.name)
    }
}

/// A rule with an action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TierRule {
    /// Its name, which may be empty.
    pub name: String,
    /// The action for connections that match.
    pub action: TierAction,
    /// The condition. An unusable rule matches nothing if it accepts, and otherwise denies everything.
    pub matching: Rule,
}

impl TierRule {
    /// Returns whether it denies everything, because it was not understood.
    pub(crate) fn fails_closed(&self) -> bool {
        !self.matching.usable && self.action != TierAction::Accept
    }

    /// Returns whether it would allow too much for a Pod or a host that this node does not know yet.
    pub(crate) fn needs_known_peers(&self) -> bool {
        let Rule { peers, usable, .. } = &self.matching;
        *usable
            && self.action != TierAction::Accept
            && peers.iter().any(|peer| !matches!(peer, Peer::Block(_)))
    }

    /// Returns the condition of a Pass as it would be if claims were true. Since that is unknown, both the following rules and
    /// the later tiers must allow such a connection.
    pub(crate) fn with_claims(&self) -> Option<Rule> {
        if self.action != TierAction::Pass || !self.matching.usable {
            return None;
        }
        let widened = |peer: &Peer| {
            let Peer::Nodes(nodes) = peer else { return None };
            let mut nodes = nodes.clone();
            nodes.expressions.pop_if(|last| last.key == CLAIMED)?;
            Some(Peer::Nodes(nodes))
        };
        let peers = Vec::from_iter(self.matching.peers.iter().filter_map(widened));
        (!peers.is_empty()).then(|| Rule { peers, ..self.matching.clone() })
    }

    /// Returns whether it can keep a Pod from its own node.
    pub(crate) fn may_deny_own_node(&self) -> bool {
        let peers = &self.matching.peers;
        let names_host =
            peers.is_empty() || peers.iter().any(|peer| !matches!(peer, Peer::Pods { .. }));
        self.fails_closed() || self.action == TierAction::Deny && names_host
    }
}

/// The action of a rule of a tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TierAction {
    /// Allow the connection. Later tiers are not evaluated.
    Accept,
    /// Deny the connection. Later tiers are not evaluated.
    Deny,
    /// Leave the decision to the next tier.
    Pass,
}

/// A machine that the peer `nodes` can select.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Host {
    /// Its node, as in [`crate::Pod::node`].
    pub node: String,
    /// Its name for people.
    pub name: String,
    /// Its labels.
    pub labels: Labels,
    /// Its addresses, in the mesh and outside of it.
    pub addresses: Vec<IpAddr>,
}

impl Host {
    /// Creates a host that has no Node, with two of the labels that a kubelet would give it.
    pub fn new(node: String, name: &str, addresses: Vec<IpAddr>) -> Self {
        let labels = [("kubernetes.io/hostname", name), ("kubernetes.io/os", "linux")];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        Self { node, name: name.to_owned(), labels, addresses }
    }

    /// Marks the addresses as a member's claim without a right. After [`Tiers::set_hosts`], they can only lead to a denial.
    #[must_use]
    pub fn claimed(mut self) -> Self {
        self.labels.insert(CLAIMED.to_owned(), String::new());
        self.name.push_str(" (claimed addresses)");
        self
    }
}

/// The ClusterNetworkPolicies, and what only they need to know. Clones share their content.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tiers {
    /// The policies, in the order of evaluation.
    policies: Arc<Vec<Arc<TierPolicy>>>,
    /// The hosts, if a policy [names any](Self::names_nodes).
    pub hosts: Arc<[Host]>,
    /// The addresses of the mesh. Without them, an address that no known Pod has counts as an outside one.
    pub mesh: Option<Arc<MeshAddresses>>,
}

impl Tiers {
    /// Returns the policies, in the order of evaluation.
    pub fn policies(&self) -> &[Arc<TierPolicy>] {
        &self.policies
    }

    /// Returns whether there is no policy.
    pub fn is_empty(&self) -> bool {
        self.policies.is_empty()
    }

    /// Replaces the hosts, of which some may be [claimed](Host::claimed).
    pub fn set_hosts(&mut self, hosts: Arc<[Host]>) {
        self.hosts = hosts;
        if self.has_claimed_hosts() {
            let policies = Arc::make_mut(&mut self.policies).iter_mut();
            policies.for_each(|policy| Arc::make_mut(policy).exclude_claimed_hosts());
        }
    }

    fn has_claimed_hosts(&self) -> bool {
        self.hosts.iter().any(|host| host.labels.contains_key(CLAIMED))
    }

    /// Adds a policy, and returns the one with the same name that it replaces.
    pub fn insert(&mut self, policy: impl Into<Arc<TierPolicy>>) -> Option<Arc<TierPolicy>> {
        let mut policy = policy.into();
        if self.has_claimed_hosts() {
            Arc::make_mut(&mut policy).exclude_claimed_hosts();
        }
        let former = self.remove(&policy.name);
        let at = self.policies.partition_point(|it| it.place() < policy.place());
        Arc::make_mut(&mut self.policies).insert(at, policy);
        former
    }

    /// Removes a policy, and returns it.
    pub fn remove(&mut self, name: &str) -> Option<Arc<TierPolicy>> {
        let at = self.policies.iter().position(|it| it.name == name)?;
        Some(Arc::make_mut(&mut self.policies).remove(at))
    }

    /// Returns the same with only some of the policies.
    pub(crate) fn filtered(&self, keep: impl Fn(&TierPolicy) -> bool) -> Self {
        let policies = self.policies.iter().filter(|it| keep(it)).cloned().collect();
        Self { policies: Arc::new(policies), ..self.clone() }
    }

    /// Returns whether a policy has the peer `nodes`.
    pub fn names_nodes(&self) -> bool {
        self.policies.iter().flat_map(|it| it.peers()).any(|it| matches!(it, Peer::Nodes(_)))
    }

    /// Returns the addresses of the hosts that a selector matches.
    pub fn addresses_of<'a>(&'a self, nodes: &'a Selector) -> impl Iterator<Item = IpAddr> {
        let selected = self.hosts.iter().filter(|host| nodes.matches(&host.labels));
        selected.flat_map(|host| &host.addresses).copied()
    }

    /// Returns the host of a node.
    pub(crate) fn host_of(&self, node: Option<&str>) -> Option<&Host> {
        self.hosts.iter().find(|host| Some(host.node.as_str()) == node)
    }

    /// Returns whether a selector matches the host of a node. An unknown host has no labels.
    pub(crate) fn selects_host(&self, nodes: &Selector, node: Option<&str>) -> bool {
        nodes.matches(self.host_of(node).map_or(&Labels::new(), |host| &host.labels))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Cluster, Connection, Endpoint, Family, Object, Protocol, Traffic};

    #[test]
    fn unreadable_policy_denies_both_directions() {
        let pod = "{apiVersion: v1, kind: Pod, metadata: {name: db}, status: {podIP: 10.32.0.2}}";
        let mut cluster = Cluster::default();
        cluster.add(crate::parse("test", pod).unwrap().objects).unwrap();
        let verdicts = |cluster: &Cluster| {
            let (pod, other) =
                (Endpoint::Pod(&cluster.pods[0]), Endpoint::Address([192, 0, 2, 1].into()));
            let traffic = Traffic::Port(Protocol::Tcp, 80);
            [(pod, other), (other, pod)].map(|(from, to)| {
                cluster.evaluate(&Connection::new(from, to, Family::V4, traffic)).is_allowed()
            })
        };
        assert_eq!(verdicts(&cluster), [true; 2]);
        cluster.add([Object::ClusterNetworkPolicy(TierPolicy::closed("damaged"))]).unwrap();
        assert_eq!(verdicts(&cluster), [false; 2]);
    }
}
