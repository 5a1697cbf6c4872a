//! Chooses the Pods of a node that can be evicted now: one of each controller at a time.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;

use crate::state::{Health, Owner, Pod};

pub(crate) struct Drain<'a> {
    node: &'a str,
    ranges: &'a [IpNet],
    force: bool,
    /// The controllers that have lost a ready Pod, whose successor is awaited.
    touched: BTreeSet<String>,
}

/// The Pods to evict, and those that hold up others. The node is done if there are neither.
#[derive(Debug, Default)]
pub(crate) struct Round<'a> {
    pub(crate) evict: Vec<&'a Pod>,
    pub(crate) awaited: Vec<&'a Pod>,
}

impl<'a> Drain<'a> {
    pub(crate) fn new(node: &'a str, ranges: &'a [IpNet], force: bool) -> Self {
        Self { node, ranges, force, touched: BTreeSet::new() }
    }

    pub(crate) fn note_eviction(&mut self, pod: &Pod) {
        self.touched.extend((pod.health == Health::Ready).then(|| pod.group.clone()));
    }

    pub(crate) fn round<'p>(&self, pods: &'p [Pod]) -> Round<'p> {
        let leaves = |pod: &Pod| pod.node == self.node && pod.is_in(self.ranges);
        let (mut round, mut groups) = (Round::default(), BTreeMap::<_, Vec<_>>::new());
        for pod in pods {
            match pod.owner {
                Owner::Controller => groups.entry(&pod.group).or_default().push(pod),
                _ if !leaves(pod) => {}
                Owner::Job | Owner::Nobody if self.force && pod.health != Health::Ending => {
                    round.evict.push(pod)
                }
                _ => round.awaited.push(pod),
            }
        }
        for (group, replicas) in groups {
            let leaving =
                |health| replicas.iter().copied().find(|pod| leaves(pod) && pod.health == health);
            let is_awaited = |pod: &&Pod| match pod.health {
                Health::Ready => false,
                Health::Unready => {
                    !self.force || pod.addresses.is_empty() && leaving(Health::Ready).is_some()
                }
                Health::Ending => true,
            };
            let awaited = replicas.iter().copied().find(is_awaited);
            if let Some(unready) = leaving(Health::Unready) {
                round.evict.push(unready);
            } else if awaited.is_none() {
                round.evict.extend(leaving(Health::Ready));
            } else if self.touched.contains(group) || replicas.iter().any(|pod| leaves(pod)) {
                round.awaited.extend(awaited);
            }
        }
        round
    }
}
