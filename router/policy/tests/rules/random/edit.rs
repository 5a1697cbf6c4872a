//! Small changes of a cluster, like those that events cause on a node.

use std::sync::Arc;

use proptest::prelude::*;
use proptest::sample::{Index, select};
use weft_policy::{
    Cluster, Host, Labels, Membership, Namespace, NetworkPolicy, Pod, Rule, TierPolicy, TierRule,
};

use super::cluster::{
    NAMESPACES, hosts, labels, networks, pod, policy, rule, tier_policy, tier_rule,
};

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
    AddTierPolicy(TierPolicy),
    RemoveTierPolicy(Index),
    /// Adds the rule to all ClusterNetworkPolicies, as their first rule if `true`, otherwise as their last.
    AddTierRule(bool, TierRule),
    RemoveTierRule(bool),
    SetHosts(Vec<Host>),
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
        2 => tier_policy().prop_map(Edit::AddTierPolicy),
        2 => index().prop_map(Edit::RemoveTierPolicy),
        2 => (any::<bool>(), tier_rule()).prop_map(|(first, rule)| Edit::AddTierRule(first, rule)),
        2 => any::<bool>().prop_map(Edit::RemoveTierRule),
        2 => hosts().prop_map(Edit::SetHosts),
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
                    Arc::make_mut(&mut cluster.pods[index]).labels = labels.into();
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
            Self::AddTierPolicy(policy) => {
                cluster.tiers.insert(TierPolicy { name: "new".to_owned(), ..policy });
            }
            Self::RemoveTierPolicy(index) => {
                let all = cluster.tiers.policies().to_vec();
                if let Some(policy) = all.get(index.index(all.len().max(1))) {
                    cluster.tiers.remove(&policy.name);
                }
            }
            Self::AddTierRule(first, rule) => change_tier_rules(cluster, |rules| {
                rules.insert(if first { 0 } else { rules.len() }, rule.clone());
            }),
            Self::RemoveTierRule(first) => change_tier_rules(cluster, |rules| {
                if !rules.is_empty() {
                    rules.remove(if first { 0 } else { rules.len() - 1 });
                }
            }),
            Self::SetHosts(hosts) => cluster.tiers.set_hosts(hosts.into()),
        }
    }
}

fn change_tier_rules(cluster: &mut Cluster, change: impl Fn(&mut Vec<TierRule>)) {
    for mut policy in cluster.tiers.clone().policies().iter().map(|it| TierPolicy::clone(it)) {
        change(&mut policy.ingress);
        change(&mut policy.egress);
        cluster.tiers.insert(policy);
    }
}

fn policy_at(cluster: &mut Cluster, index: Index, change: impl Fn(&mut NetworkPolicy)) {
    let policies = Arc::make_mut(&mut cluster.policies);
    let index = index.index(policies.len().max(1));
    if let Some(policy) = policies.values_mut().nth(index) {
        change(Arc::make_mut(policy));
    }
}
