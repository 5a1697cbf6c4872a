//! A cluster as policies see it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::{
    Direction, Labels, MeshAddresses, Namespace, NetworkPolicy, Peer, Pod, Rule, Selector, Tier,
    TierPolicy, Tiers,
};

/// Namespaces by name.
pub type Namespaces = BTreeMap<String, Namespace>;

/// Policies by namespace and name.
pub type Policies = BTreeMap<(String, String), Arc<NetworkPolicy>>;

/// The Pods of one source, for example of one node.
pub type PodGroup = Arc<[Arc<Pod>]>;

/// An object of a manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Object {
    /// A `NetworkPolicy` of `networking.k8s.io/v1`.
    NetworkPolicy(NetworkPolicy),
    /// A `ClusterNetworkPolicy` of `policy.networking.k8s.io`.
    ClusterNetworkPolicy(TierPolicy),
    /// A `Namespace`.
    Namespace(Namespace),
    /// A `Pod`.
    Pod(Pod),
}

/// Namespaces, Pods and policies. The policies have three tiers: the administrator's decide first, then
/// NetworkPolicy, then the baseline.
///
/// Clones share their content, so that copying and comparing clusters costs only what differs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cluster {
    /// Namespaces by name. A namespace that is missing here has only the label with its name.
    pub namespaces: Arc<Namespaces>,
    /// Pods, in the order in which they were added.
    pub pods: Vec<Arc<Pod>>,
    /// Groups of further Pods, which follow [`Self::pods`] in the order.
    pub others: Vec<PodGroup>,
    /// NetworkPolicies, by namespace and name.
    pub policies: Arc<Policies>,
    /// The ClusterNetworkPolicies.
    pub tiers: Tiers,
    /// The addresses of the mesh, if any Pod is [confined](Pod::is_confined). Without them, networks decide nothing.
    pub mesh: Option<Arc<MeshAddresses>>,
}

/// An object was added twice.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{kind} {name} is given twice: remove one of them")]
pub struct Duplicate {
    /// Its kind.
    pub kind: &'static str,
    /// Its name, with the namespace if it has one.
    pub name: String,
}

impl Cluster {
    /// Adds objects.
    ///
    /// # Errors
    /// The cluster already has one of them. Those before it were added.
    pub fn add(&mut self, objects: impl IntoIterator<Item = Object>) -> Result<(), Duplicate> {
        let name = |pod: &Pod| (pod.namespace.clone(), pod.name.clone());
        let mut pods: BTreeSet<_> = self.all_pods().map(name).collect();
        for object in objects {
            match object {
                Object::Namespace(namespace) => {
                    if self.namespaces.contains_key(&namespace.name) {
                        return Err(Duplicate { kind: "Namespace", name: namespace.name });
                    }
                    Arc::make_mut(&mut self.namespaces).insert(namespace.name.clone(), namespace);
                }
                Object::Pod(pod) => {
                    if !pods.insert(name(&pod)) {
                        return Err(Duplicate { kind: "Pod", name: pod.full_name() });
                    }
                    self.pods.push(pod.into());
                }
                Object::NetworkPolicy(policy) => {
                    let key = (policy.namespace.clone(), policy.name.clone());
                    if self.policies.contains_key(&key) {
                        let name = format!("{}/{}", key.0, key.1);
                        return Err(Duplicate { kind: "NetworkPolicy", name });
                    }
                    Arc::make_mut(&mut self.policies).insert(key, Arc::new(policy));
                }
                Object::ClusterNetworkPolicy(policy) => {
                    if self.tiers.policies().iter().any(|it| it.name == policy.name) {
                        return Err(Duplicate { kind: "ClusterNetworkPolicy", name: policy.name });
                    }
                    self.tiers.insert(policy);
                }
            }
        }
        Ok(())
    }

    /// Returns all Pods, in order.
    pub fn all_pods(&self) -> impl Iterator<Item = &Pod> + Clone {
        self.pods.iter().chain(self.others.iter().flat_map(|group| group.iter())).map(Arc::as_ref)
    }

    /// Returns the policies of a namespace, ordered by name.
    pub fn policies_of<'a>(
        &'a self,
        namespace: &'a str,
    ) -> impl Iterator<Item = &'a NetworkPolicy> + 'a {
        self.policies
            .range((namespace.to_owned(), String::new())..)
            .take_while(move |((of, _), _)| of == namespace)
            .map(|(_, policy)| policy.as_ref())
    }

    /// Returns the policies that isolate a Pod in a direction, ordered by name.
    pub fn isolating<'a>(
        &'a self,
        pod: &'a Pod,
        direction: Direction,
    ) -> impl Iterator<Item = &'a NetworkPolicy> {
        self.policies_of(&pod.namespace)
            .filter(move |it| it.rules(direction).is_some() && it.subjects.matches(&pod.labels))
    }

    /// Returns whether a ClusterNetworkPolicy selects a Pod.
    pub fn is_subject(&self, policy: &TierPolicy, pod: &Pod) -> bool {
        policy.pods.matches(&pod.labels)
            && self.selects_namespace(&policy.namespaces, &pod.namespace)
    }

    /// Returns the policies of a tier that select a Pod, in the order of evaluation.
    pub(crate) fn selecting(&self, tier: Tier, pod: &Pod) -> impl Iterator<Item = &TierPolicy> {
        let policies = self.tiers.policies().iter().map(Arc::as_ref);
        policies.filter(move |it| it.tier == tier && self.is_subject(it, pod))
    }

    /// Returns the cluster without Pods, and with only the policies that select this Pod. It decides about the Pod in the
    /// same way, at a cost that does not depend on the other policies.
    pub(crate) fn seen_by(&self, pod: &Pod) -> Self {
        let own = self.policies.range((pod.namespace.clone(), String::new())..);
        let own = own.take_while(|((of, _), _)| *of == pod.namespace);
        let selecting = own.filter(|(_, policy)| policy.subjects.matches(&pod.labels));
        let policies = selecting.map(|(key, policy)| (key.clone(), policy.clone()));
        Self {
            namespaces: self.namespaces.clone(),
            policies: Arc::new(policies.collect()),
            tiers: self.tiers.filtered(|policy| self.is_subject(policy, pod)),
            mesh: self.mesh.clone(),
            ..Self::default()
        }
    }

    /// Returns the reason why a policy has no effect, if it selects none of the Pods.
    pub fn why_unused(&self, policy: &NetworkPolicy) -> Option<String> {
        let NetworkPolicy { namespace, name, subjects, .. } = policy;
        let mut pods = self
            .all_pods()
            .filter(|pod| pod.is_selectable() && pod.namespace == *namespace)
            .peekable();
        let why = match pods.peek() {
            None => format!("none is in the namespace {namespace}"),
            Some(_) => "none in its namespace has the labels of its podSelector".to_owned(),
        };
        (!pods.any(|pod| subjects.matches(&pod.labels)))
            .then(|| format!("NetworkPolicy {namespace}/{name} selects no Pod: {why}"))
    }

    /// Returns the reason why a ClusterNetworkPolicy, or one of its rules, has no effect.
    pub fn why_tier_unused(&self, policy: &TierPolicy) -> Option<String> {
        let name = format!("ClusterNetworkPolicy {}", policy.name);
        if policy.peers().next().is_none() {
            return Some(format!("{name} has no rules"));
        }
        if !self.all_pods().any(|it| it.is_selectable() && self.is_subject(policy, it)) {
            return Some(format!("{name} selects no Pod: none matches its subject"));
        }
        let hosts = &self.tiers.hosts;
        let names_none = |peer: &Peer| matches!(peer, Peer::Nodes(nodes) if !hosts.is_empty() && !hosts.iter().any(|it| nodes.matches(&it.labels)));
        let rule = policy.egress.iter().position(|it| it.matching.peers.iter().any(names_none))?;
        Some(format!("egress rule {rule} of {name} names nodes, but none has these labels"))
    }

    /// Returns the rules of all policies for a direction.
    pub(crate) fn rules(&self, direction: Direction) -> impl Iterator<Item = &Rule> {
        let tiers = self.tiers.policies().iter().flat_map(move |it| it.rules(direction));
        let own = self.policies.values().filter_map(move |it| it.rules(direction)).flatten();
        own.chain(tiers.map(|rule| &rule.matching))
    }

    /// Returns the peers of all rules.
    pub fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.rules(Direction::Ingress).chain(self.rules(Direction::Egress)).flat_map(|it| &it.peers)
    }

    /// Returns the number of policies of both kinds.
    pub fn policy_count(&self) -> usize {
        self.policies.len() + self.tiers.policies().len()
    }

    /// Returns whether a selector matches a namespace's labels.
    pub(crate) fn selects_namespace(&self, selector: &Selector, name: &str) -> bool {
        match self.namespaces.get(name) {
            Some(namespace) => selector.matches(&namespace.labels),
            None => selector.matches(&Namespace::new(name, Labels::new()).labels),
        }
    }
}
