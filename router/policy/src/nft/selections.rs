//! The Pods that selectors match. A mesh has tens of thousands of Pods, and a change concerns few of them. So the
//! elements of each set are kept, and only the Pods of nodes that changed are matched again.

use std::cell::OnceCell;
use std::collections::{BTreeMap, btree_map::Entry};
use std::sync::Arc;

use super::Key;
use crate::{Cluster, Namespaces, Pod, PodGroup, Selector};

/// The results of the last compilation for [`Cluster::others`]. It is valid for one node only.
#[derive(Debug, Default)]
pub struct Selections {
    namespaces: Arc<Namespaces>,
    /// The groups by their address in memory, each with whether it has a Pod of this node.
    groups: BTreeMap<usize, (PodGroup, bool)>,
    /// The keys of each set, with the number of Pods that have them.
    sets: BTreeMap<String, BTreeMap<Key, usize>>,
}

/// A selector of Pods and the namespace of its policy.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) own: Option<&'a str>,
    pub(super) namespaces: Option<&'a Selector>,
    pub(super) pods: &'a Selector,
}

/// Pods that selectors can match, by namespace.
struct Index<'a>(BTreeMap<&'a str, Vec<&'a Pod>>);

impl<'a> Index<'a> {
    fn new(pods: impl Iterator<Item = &'a Pod>) -> Self {
        let mut index: BTreeMap<&str, Vec<&Pod>> = BTreeMap::new();
        for pod in pods.filter(|pod| pod.is_selectable()) {
            index.entry(&pod.namespace).or_default().push(pod);
        }
        Self(index)
    }

    /// Returns the Pods in a scope.
    fn selected(&self, cluster: &Cluster, scope: Scope<'_>) -> impl Iterator<Item = &'a Pod> {
        self.0
            .iter()
            .filter(move |(namespace, _)| match (scope.namespaces, scope.own) {
                (Some(selector), _) => cluster.selects_namespace(selector, namespace),
                (None, Some(own)) => **namespace == own,
                (None, None) => true,
            })
            .flat_map(|(_, pods)| pods.iter().copied())
            .filter(move |pod| scope.pods.matches(&pod.labels))
    }
}

fn pods_of<'a>(groups: impl IntoIterator<Item = &'a PodGroup>) -> impl Iterator<Item = &'a Pod> {
    groups.into_iter().flat_map(|group| group.iter().map(Arc::as_ref))
}

/// The step from the selections of one compilation to those of the next.
pub(super) struct Update<'a> {
    cluster: &'a Cluster,
    /// The Pods of this node.
    pub(super) local: Vec<&'a Pod>,
    /// The Pods outside of groups, those of new and of former groups, and those of all groups.
    single: Index<'a>,
    added: Index<'a>,
    removed: Index<'a>,
    all: OnceCell<Index<'a>>,
    known: &'a mut BTreeMap<String, BTreeMap<Key, usize>>,
    pub(super) next: Selections,
}

impl<'a> Update<'a> {
    pub(super) fn new(
        before: &'a mut Selections,
        cluster: &'a Cluster,
        is_local: impl Fn(&Pod) -> bool,
    ) -> Self {
        if before.namespaces != cluster.namespaces {
            before.sets.clear();
        }
        let mut next =
            Selections { namespaces: cluster.namespaces.clone(), ..Selections::default() };
        let (mut added, mut with_local) = (Vec::new(), Vec::new());
        for group in &cluster.others {
            let address = Arc::as_ptr(group).addr();
            let known = before.groups.remove(&address).unwrap_or_else(|| {
                added.push(group);
                (group.clone(), pods_of([group]).any(&is_local))
            });
            with_local.extend(known.1.then_some(group));
            next.groups.insert(address, known);
        }
        let local = cluster.pods.iter().map(Arc::as_ref).chain(pods_of(with_local));
        Self {
            cluster,
            local: local.filter(|pod| pod.is_selectable() && is_local(pod)).collect(),
            single: Index::new(cluster.pods.iter().map(Arc::as_ref)),
            added: Index::new(pods_of(added)),
            removed: Index::new(pods_of(before.groups.values().map(|(group, _)| group))),
            all: OnceCell::new(),
            known: &mut before.sets,
            next,
        }
    }

    /// Returns the keys of the Pods in a scope. The name of the set must determine both the scope and `keys_of`.
    pub(super) fn keys(
        &mut self,
        set: &str,
        scope: Scope<'_>,
        keys_of: impl Fn(&Pod) -> Vec<Key>,
    ) -> Vec<Key> {
        let cluster = self.cluster;
        let (mut counts, added) = match self.known.remove(set) {
            Some(counts) => (counts, &self.added),
            None => {
                (BTreeMap::new(), self.all.get_or_init(|| Index::new(pods_of(&cluster.others))))
            }
        };
        for key in self.removed.selected(cluster, scope).flat_map(&keys_of) {
            if let Entry::Occupied(mut count) = counts.entry(key) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
        for key in added.selected(cluster, scope).flat_map(&keys_of) {
            *counts.entry(key).or_default() += 1;
        }
        let single = self.single.selected(cluster, scope).flat_map(&keys_of);
        let keys = counts.keys().cloned().chain(single).collect();
        self.next.sets.insert(set.to_owned(), counts);
        keys
    }
}
