//! Changes the tables at a cost that depends on the change, and hardly on the number of Pods.
//!
//! Each Pod adds its own elements to the sets, and the chains depend only on the classes that occur. So an *excerpt* of a cluster,
//! with the Pods that change and one other Pod of each class, has the same chains and sets as the whole. The transaction between
//! two excerpts is that between the whole tables, unless it creates a set, which needs the elements of all Pods.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::compiler::map_name;
use super::{Command, Key, Port, Ruleset, Table, Transaction, networks, pod_number};
use crate::delta::{changed_members, changed_values};
use crate::{Cluster, Delta, Direction, Family, NetworkPolicy, Pod};

/// The number of changed Pods of other nodes from which the whole cluster is compiled.
const MANY_PODS: usize = 64;

impl Ruleset {
    /// Returns excerpts of `before`, from which this ruleset was compiled, and of `after`. `None` if they differ too much.
    pub fn excerpts(
        &self,
        before: &Cluster,
        after: &Cluster,
        is_local: impl Fn(&Pod) -> bool,
    ) -> Option<[Cluster; 2]> {
        let Delta { removed, added, policies } = Delta::new(before, after);
        let (policies, [gone, come]) = (policies?, changed_members(&before.others, &after.others));
        if gone.len() + come.len() > MANY_PODS {
            return None;
        }
        let (old, new) = (
            &[before.pods.get(removed.clone())?, &gone].concat()[..],
            &[after.pods.get(added)?, &come].concat()[..],
        );
        let staying =
            || before.pods.iter().take(removed.start).chain(before.pods.iter().skip(removed.end));
        let changes_class = |pod: &Pod| {
            let directions = |policy: Option<&NetworkPolicy>| {
                policy
                    .filter(|it| it.selects(pod))
                    .map_or([false; 2], |it| [it.ingress.is_some(), it.egress.is_some()])
            };
            policies.iter().any(|[old, new]| directions(*old) != directions(*new))
        };
        let maps = [
            [Family::V4, Family::V6].map(|it| map_name(Direction::Ingress, it)),
            [Family::V4, Family::V6].map(|it| map_name(Direction::Egress, it)),
            // The chain for egress follows from that for ingress.
            [Family::V4, Family::V6].map(|it| networks::map_name(Direction::Ingress, it)),
        ];
        let maps = maps.map(|names| names.map(|name| self.sets.get(&name)));
        let class = |address: IpAddr| {
            maps.map(|[v4, v6]| {
                if address.is_ipv4() { v4 } else { v6 }?.elements.get(&Key::Address(address))
            })
        };
        let (mut classes, mut kept, mut changed) =
            (BTreeSet::new(), Vec::new(), Vec::from_iter(old.iter().chain(new)));
        let grouped = || {
            before
                .others
                .iter()
                .flat_map(|group| group.iter())
                .filter(|pod| !gone.iter().any(|it| Arc::ptr_eq(it, pod)))
        };
        for pod in staying().chain(grouped()).filter(|pod| pod.is_selectable() && is_local(pod)) {
            let (is_changed, class) =
                (changes_class(pod), pod.addresses.first().copied().map(class));
            if is_changed || class.is_none_or(|class| !classes.contains(&class)) {
                kept.push(pod.clone());
                classes.extend(class.filter(|_| !is_changed));
                changed.extend(is_changed.then_some(pod));
            }
        }
        // If two Pods share an element, an excerpt with only one of them would wrongly add or delete it.
        let mut holders: BTreeMap<Key, usize> =
            changed.into_iter().flat_map(|pod| keys(pod)).map(|key| (key, 0)).collect();
        if !holders.is_empty() {
            count(&mut holders, staying().chain(grouped()));
        }
        if [old, new].iter().any(|own| count(&mut holders.clone(), own.iter()) > 1) {
            return None;
        }
        Some([(before, old), (after, new)].map(|(cluster, own)| Cluster {
            pods: [&kept, own].concat(),
            others: Vec::new(),
            namespaces: cluster.namespaces.clone(),
            policies: cluster.policies.clone(),
            tiers: cluster.tiers.clone(),
            mesh: cluster.mesh.clone(),
        }))
    }
}

/// Adds the Pods to the numbers of holders of these keys, and returns the highest number.
fn count<'a>(
    holders: &mut BTreeMap<Key, usize>,
    pods: impl Iterator<Item = &'a Arc<Pod>>,
) -> usize {
    for key in pods.flat_map(|pod| keys(pod)) {
        holders.get_mut(&key).into_iter().for_each(|count| *count += 1);
    }
    holders.values().copied().max().unwrap_or(0)
}

/// Returns the keys that identify a Pod in the elements of sets.
fn keys(pod: &Pod) -> impl Iterator<Item = Key> {
    pod.all_addresses().map(Key::Address).chain(pod.mac.map(|mac| Key::Pod(pod_number(mac))))
}

/// Returns the ports that differ, before and after, with those that share an address with them, or have rules of
/// their own.
pub fn changed_ports(
    before: &BTreeMap<String, Port>,
    after: &BTreeMap<String, Port>,
) -> [BTreeMap<String, Port>; 2] {
    let changed = changed_values(before, after).into_iter().flatten().flatten();
    let addresses: BTreeSet<_> = changed.flat_map(|port| &port.addresses).collect();
    let is_concerned = |port: &Port| {
        !port.prefixes.is_empty()
            || !addresses.is_empty()
                && port.addresses.iter().any(|address| addresses.contains(address))
    };
    [before, after].map(|ports| {
        let concerned = ports.iter().filter(|(_, port)| is_concerned(port));
        concerned.map(|(name, port)| (name.clone(), port.clone())).collect()
    })
}

impl Transaction {
    /// Returns whether a transaction between excerpts is also that between the whole tables.
    pub fn holds_for_whole(&self) -> bool {
        !self.commands.iter().any(|command| matches!(command, Command::AddSet(..)))
    }
}

impl Table {
    /// Applies a transaction between two excerpts to the whole table. `excerpt` is the newer one.
    pub fn apply(&mut self, transaction: &Transaction, excerpt: Self) {
        self.chains = excerpt.chains;
        for command in &transaction.commands {
            match command {
                Command::AddElements(set, elements) => {
                    for (key, value) in elements {
                        self.insert(set, key.clone(), value.clone());
                    }
                }
                Command::DeleteElements(set, elements) => {
                    let Some(set) = self.sets.get_mut(set) else { continue };
                    elements.iter().for_each(|(key, _)| drop(set.elements.remove(key)));
                }
                Command::AddSet(set, kind) => self.add_set(set, kind, []),
                Command::DeleteSet(set) => drop(self.sets.remove(set)),
                _ => {}
            }
        }
    }
}
