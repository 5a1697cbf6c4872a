//! Finds the few parts in which a cluster differs from an earlier one, so that work can be limited to them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use crate::{Cluster, NetworkPolicy, Pod, PodGroup};

/// The number of changed policies from which it costs less to look at everything.
const MANY_POLICIES: usize = 16;

/// The differences in [`Cluster::pods`] and in the policies.
#[derive(Debug)]
pub struct Delta<'a> {
    /// The former Pods that `added` replaces, by their indices. All other Pods are unchanged.
    pub removed: Range<usize>,
    /// The indices of the new Pods.
    pub added: Range<usize>,
    /// The policies that differ, each before and after; `None` if there are many, or if anything else differs.
    pub policies: Option<Vec<[Option<&'a NetworkPolicy>; 2]>>,
}

impl<'a> Delta<'a> {
    /// Compares two clusters, apart from [`Cluster::others`].
    pub fn new(before: &'a Cluster, after: &'a Cluster) -> Self {
        let (old, new) = (&before.pods, &after.pods);
        let start = old.iter().zip(new).take_while(|(old, new)| old == new).count();
        let from_end = old.iter().skip(start).rev().zip(new.iter().skip(start).rev());
        let end = from_end.take_while(|(old, new)| old == new).count();
        let is_rest_equal = (&before.namespaces, &before.tiers, &before.mesh)
            == (&after.namespaces, &after.tiers, &after.mesh);
        let policies = is_rest_equal
            .then(|| changed_policies(before, after))
            .filter(|all| all.len() < MANY_POLICIES);
        Self { removed: start..old.len() - end, added: start..new.len() - end, policies }
    }

    /// Returns whether a policy that selects the Pod, before or after, may differ.
    pub fn concerns(&self, pod: &Pod) -> bool {
        self.policies
            .as_ref()
            .is_none_or(|all| all.iter().flatten().flatten().any(|policy| policy.selects(pod)))
    }
}

fn changed_policies<'a>(
    before: &'a Cluster,
    after: &'a Cluster,
) -> Vec<[Option<&'a NetworkPolicy>; 2]> {
    if Arc::ptr_eq(&before.policies, &after.policies) {
        return Vec::new();
    }
    let changed = changed_values(&before.policies, &after.policies);
    changed.into_iter().map(|pair| pair.map(|policy| policy.map(Arc::as_ref))).collect()
}

/// Returns the values that differ between two maps, each before and after, in the order of their keys.
pub(crate) fn changed_values<'a, K: Ord, V: PartialEq>(
    before: &'a BTreeMap<K, V>,
    after: &'a BTreeMap<K, V>,
) -> Vec<[Option<&'a V>; 2]> {
    let (mut old, mut changed) = (before.iter().peekable(), Vec::new());
    for (key, value) in after {
        while let Some((_, gone)) = old.next_if(|(other, _)| *other < key) {
            changed.push([Some(gone), None]);
        }
        let known = old.next_if(|(other, _)| *other == key).map(|(_, known)| known);
        if known != Some(value) {
            changed.push([known, Some(value)]);
        }
    }
    changed.extend(old.map(|(_, gone)| [Some(gone), None]));
    changed
}

/// Returns the Pods that are only in the former groups, and those that are only in the new ones. It compares their places
/// in memory.
pub(crate) fn changed_members(before: &[PodGroup], after: &[PodGroup]) -> [Vec<Arc<Pod>>; 2] {
    fn only_in<T: ?Sized>(these: &[Arc<T>], others: &[Arc<T>]) -> Vec<Arc<T>> {
        let others: BTreeSet<_> = others.iter().map(|it| Arc::as_ptr(it).addr()).collect();
        these.iter().filter(|it| !others.contains(&Arc::as_ptr(it).addr())).cloned().collect()
    }
    let [before, after] = [only_in(before, after).concat(), only_in(after, before).concat()];
    [only_in(&before, &after), only_in(&after, &before)]
}
