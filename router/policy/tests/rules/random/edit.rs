//! Small changes of a cluster, like those that events cause on a node.

use std::sync::Arc;

use proptest::prelude::*;
use proptest::sample::{Index, select};
use weft_policy::{
    Cluster, Labels, Membership, Namespace, NetworkPolicy, Pod, Rule, TierPolicy, TierRule,
};

use super::cluster::{NAMESPACES, labels, networks, pod, policy, rule, tier_policy, tier_rule};

/// A change. An index selects an existing object; without objects, nothing changes.
#[derive(Debug, Clone)]
pub(crate) enum Edit {
    AddPod(Pod),
    RemovePod(Index),
    LabelPod(Index, Labels),
    MovePod(Index, Vec<Membership>),
    LabelNamespace(&'static str, Labels),
    AddPolicy(NetworkPolicy),
    RemovePolicy(Index),
    AddIngressRule(Index, Rule),
    AddEgressRule(Index, Rule),
    RemoveIngressRule(Index),
    AddAdminPolicy(TierPolicy),
    RemoveAdminPolicy,
    /// Adds the rule to all policies of the administrator's tier, as their first rule if `true`,
    /// otherwise as their last.
    AddAdminRule(bool, TierRule),
    RemoveAdminRule(bool),
    AddBaselinePolicy(TierPolicy),
}

pub(crate) fn arbitrary_edit() -> impl Strategy<Value = Edit> {
    let index = any::<Index>;
    prop_oneof![
        4 => pod().prop_map(Edit::AddPod),
        4 => index().prop_map(Edit::RemovePod),
        3 => (index(), labels()).prop_map(|(index, labels)| Edit::LabelPod(index, labels)),
        3 => (index(), networks()).prop_map(|(index, networks)| Edit::MovePod(index, networks)),
        3 => (select(&NAMESPACES[..]), labels())
            .prop_map(|(name, labels)| Edit::LabelNamespace(name, labels)),
        3 => policy().prop_map(Edit::AddPolicy),
        3 => index().prop_map(Edit::RemovePolicy),
        3 => (index(), rule()).prop_map(|(index, rule)| Edit::AddIngressRule(index, rule)),
        3 => (index(), rule()).prop_map(|(index, rule)| Edit::AddEgressRule(index, rule)),
        3 => index().prop_map(Edit::RemoveIngressRule),
        1 => tier_policy().prop_map(Edit::AddAdminPolicy),
        1 => Just(Edit::RemoveAdminPolicy),
        2 => (any::<bool>(), tier_rule())
            .prop_map(|(first, rule)| Edit::AddAdminRule(first, rule)),
        2 => any::<bool>().prop_map(Edit::RemoveAdminRule),
        1 => tier_policy().prop_map(Edit::AddBaselinePolicy),
    ]
}

impl Edit {
    pub(crate) fn apply(self, cluster: &mut Cluster) {
        match self {
            Self::AddPod(mut pod) => {
                pod.name = "new".to_owned();
                for address in &mut pod.addresses {
                    let new = if address.is_ipv4() { "10.0.0.9" } else { "fd00::9" };
                    *address = new.parse().unwrap();
                }
                pod.mac = pod.mac.map(|_| [10, 88, 0, 0, 0, 9]);
                cluster.pods.retain(|pod| pod.name != "new");
                cluster.pods.push(pod.into());
            }
            Self::RemovePod(index) => {
                if !cluster.pods.is_empty() {
                    cluster.pods.remove(index.index(cluster.pods.len()));
                }
            }
            Self::LabelPod(index, labels) => {
                if !cluster.pods.is_empty() {
                    let index = index.index(cluster.pods.len());
                    Arc::make_mut(&mut cluster.pods[index]).labels = labels;
                }
            }
            Self::MovePod(index, networks) => {
                let index = index.index(cluster.pods.len().max(1));
                if let Some(pod) = cluster.pods.get_mut(index) {
                    Arc::make_mut(pod).networks = networks;
                }
            }
            Self::LabelNamespace(name, labels) => {
                let namespace = Namespace::new(name, labels);
                Arc::make_mut(&mut cluster.namespaces).insert(name.to_owned(), namespace);
            }
            Self::AddPolicy(mut policy) => {
                policy.name = "new".to_owned();
                let key = (policy.namespace.clone(), policy.name.clone());
                Arc::make_mut(&mut cluster.policies).insert(key, Arc::new(policy));
            }
            Self::RemovePolicy(index) => {
                let policies = Arc::make_mut(&mut cluster.policies);
                if let Some(key) = policies.keys().nth(index.index(policies.len().max(1))).cloned()
                {
                    policies.remove(&key);
                }
            }
            Self::AddIngressRule(index, rule) => {
                policy_at(cluster, index, |policy| {
                    policy.ingress.iter_mut().for_each(|rules| rules.push(rule.clone()))
                });
            }
            Self::AddEgressRule(index, rule) => {
                policy_at(cluster, index, |policy| {
                    policy.egress.iter_mut().for_each(|rules| rules.insert(0, rule.clone()))
                });
            }
            Self::RemoveIngressRule(index) => {
                policy_at(cluster, index, |policy| {
                    policy.ingress.iter_mut().for_each(|rules| drop(rules.pop()))
                });
            }
            Self::AddAdminPolicy(mut policy) => {
                policy.name = "new".to_owned();
                cluster.admin.retain(|policy| policy.name != "new");
                cluster.admin.push(policy);
            }
            Self::RemoveAdminPolicy => drop(cluster.admin.pop()),
            Self::AddAdminRule(first, rule) => {
                for rules in cluster.admin.iter_mut().flat_map(rules_of) {
                    rules.insert(if first { 0 } else { rules.len() }, rule.clone());
                }
            }
            Self::RemoveAdminRule(first) => {
                for rules in cluster.admin.iter_mut().flat_map(rules_of) {
                    if !rules.is_empty() {
                        rules.remove(if first { 0 } else { rules.len() - 1 });
                    }
                }
            }
            Self::AddBaselinePolicy(mut policy) => {
                policy.name = "new".to_owned();
                cluster.baseline.retain(|policy| policy.name != "new");
                cluster.baseline.push(policy);
            }
        }
    }
}

fn rules_of(policy: &mut TierPolicy) -> [&mut Vec<TierRule>; 2] {
    [&mut policy.ingress, &mut policy.egress]
}

fn policy_at(cluster: &mut Cluster, index: Index, change: impl Fn(&mut NetworkPolicy)) {
    let policies = Arc::make_mut(&mut cluster.policies);
    let index = index.index(policies.len().max(1));
    if let Some(policy) = policies.values_mut().nth(index) {
        change(Arc::make_mut(policy));
    }
}
