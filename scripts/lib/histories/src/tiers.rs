//! ClusterNetworkPolicies: their manifests, and their verdicts.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::step::selector;
use crate::world::{HOSTS, Host, OUTSIDE};
use crate::{Dice, Model, Namespace, Pod, Sender, Step};

/// The number of names for such policies.
const NAMES: u8 = 3;

/// A ClusterNetworkPolicy with two rules in one direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TierPolicy {
    /// Whether it is in the tier Baseline instead of Admin.
    pub is_baseline: bool,
    /// Its priority.
    pub priority: u8,
    /// The Pods that it selects.
    pub subject: Pods,
    /// Whether it is about egress instead of ingress.
    pub is_egress: bool,
    /// Its rules.
    pub rules: [(Action, TierPeer); 2],
}

/// The Pods with a namespace and a label, as far as these are given.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pods(pub Option<Namespace>, pub Option<u8>);

/// The action of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// It allows.
    Accept,
    /// It denies.
    Deny,
    /// It leaves the decision to the next tier.
    Pass,
}

/// The peers of a rule. Only egress has others than Pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TierPeer {
    /// Pods.
    Pods(Pods),
    /// One host, or all.
    Nodes(Option<Host>),
    /// The networks outside the mesh.
    Outside,
    /// All addresses.
    Everything,
}

impl Pods {
    pub(crate) fn has(self, pod: Pod) -> bool {
        self.0.is_none_or(|it| it == pod.namespace) && self.1.is_none_or(|it| it == pod.app)
    }

    fn manifest(self) -> Value {
        let named =
            |it: Namespace| json!({"matchLabels": {"kubernetes.io/metadata.name": it.as_str()}});
        let namespaces = self.0.map_or(json!({}), named);
        match self.1 {
            None => json!({"namespaces": namespaces}),
            app => json!({"pods": {"namespaceSelector": namespaces, "podSelector": selector(app)}}),
        }
    }
}

impl TierPolicy {
    /// Returns the manifest. Policy 2 has the name `c2`.
    pub fn manifest(self, number: u8) -> String {
        let (list, end) = if self.is_egress { ("egress", "to") } else { ("ingress", "from") };
        let rules = self.rules.map(|(action, peer)| {
            let peer = match peer {
                TierPeer::Pods(pods) => pods.manifest(),
                TierPeer::Nodes(None) => json!({"nodes": {}}),
                TierPeer::Nodes(Some(host)) => {
                    json!({"nodes": {"matchLabels": {"kubernetes.io/hostname": format!("h{host}")}}})
                }
                TierPeer::Outside => json!({"networks": OUTSIDE}),
                TierPeer::Everything => json!({"networks": ["0.0.0.0/0", "::/0"]}),
            };
            json!({"action": action, end: [peer]})
        });
        let tier = if self.is_baseline { "Baseline" } else { "Admin" };
        let spec = json!({"tier": tier, "priority": self.priority, "subject": self.subject.manifest(), list: rules});
        let (version, metadata) =
            ("policy.networking.k8s.io/v1beta1", json!({"name": format!("c{number}")}));
        json!({"apiVersion": version, "kind": "ClusterNetworkPolicy", "metadata": metadata, "spec": spec}).to_string()
    }
}

impl Model {
    /// Returns the verdict of a tier for a Pod, as its host knows the orders; `None` if the next tier decides.
    pub(crate) fn tier_verdict(
        &self,
        is_baseline: bool,
        pod: Pod,
        is_egress: bool,
        peer: Sender,
    ) -> Option<bool> {
        let view = self.view(pod.host);
        let mut policies: Vec<_> = view.tiers.values().collect();
        policies.retain(|it| {
            (it.is_baseline, it.is_egress) == (is_baseline, is_egress) && it.subject.has(pod)
        });
        policies.sort_by_key(|it| it.priority);
        let other = if let Sender::Pod(id) = peer { Some(view.pods.get(&id)) } else { None };
        for (action, peers) in policies.into_iter().flat_map(|it| it.rules) {
            let is_match = match (peers, peer) {
                (TierPeer::Pods(_) | TierPeer::Nodes(_), _)
                    if other == Some(None) && action != Action::Accept =>
                {
                    return Some(false);
                }
                (TierPeer::Pods(pods), _) => other.flatten().is_some_and(|it| pods.has(*it)),
                (TierPeer::Nodes(named), Sender::Host(host)) => {
                    HOSTS.contains(&host) && named.is_none_or(|it| it == host)
                }
                (TierPeer::Outside, Sender::Device | Sender::Internet)
                | (TierPeer::Everything, _) => true,
                (TierPeer::Nodes(_) | TierPeer::Outside, _) => false,
            };
            if is_match {
                return (action != Action::Pass).then_some(action == Action::Accept);
            }
        }
        None
    }
}

impl Dice {
    /// Returns a step that applies or deletes a ClusterNetworkPolicy.
    pub(crate) fn tier_step(&mut self, model: &Model) -> Step {
        let is_egress = self.percent(60);
        let rules = [(); 2].map(|()| {
            let (pods, host) = (TierPeer::Pods(self.pods()), self.pick(&HOSTS));
            let nodes = TierPeer::Nodes(self.percent(40).then_some(host));
            let any =
                self.pick(&[pods, pods, nodes, nodes, TierPeer::Outside, TierPeer::Everything]);
            let action = self.pick(&[Action::Accept, Action::Deny, Action::Deny, Action::Pass]);
            (action, if is_egress { any } else { pods })
        });
        let (is_baseline, priority, subject) = (self.percent(35), self.below(2), self.pods());
        let mut policy = TierPolicy { is_baseline, priority, subject, is_egress, rules };
        // The order of policies matters only where they contradict each other.
        let rival = model.orders.tiers.values().nth(self.below(NAMES).into());
        if let Some(rival) =
            rival.or(model.orders.tiers.values().next()).filter(|_| self.percent(40))
        {
            let rules = rival.rules.map(|(action, peer)| match action {
                Action::Deny => (self.pick(&[Action::Accept, Action::Pass]), peer),
                Action::Accept | Action::Pass => (Action::Deny, peer),
            });
            let is_baseline = rival.is_baseline != self.percent(20);
            policy = TierPolicy { is_baseline, priority, rules, ..*rival };
        }
        Step::Tier(self.pick(&HOSTS), self.below(NAMES), self.percent(80).then_some(policy))
    }

    fn pods(&mut self) -> Pods {
        let (namespace, app) = (self.pick(&[Namespace::Office, Namespace::Shop]), self.below(2));
        Pods(self.percent(35).then_some(namespace), self.percent(45).then_some(app))
    }
}
