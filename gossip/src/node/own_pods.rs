//! Publishes the Pods of this node.
//!
//! Other nodes apply records one by one. If a Pod moved to another slot, they would lose it for a moment, and cut its
//! connections. The slots are not on disk, so a restarted node publishes no Pod until a neighbour has returned its earlier records.

use std::{collections::BTreeMap, sync::Arc};

use super::{Node, objects::read_pod};
use crate::{
    PodInfo, Time, codec,
    limits::{MAX_POD, MAX_PODS},
    message::DigestEntry,
    objects::slot_of,
    record::{Key, Kind, Record},
};

impl Node {
    /// Publishes the complete set of this node's Pods. The caller chooses a key for each Pod that stays the same during
    /// its life. Only changes are sent. Returns the keys of Pods that cannot be published, because [`PodInfo::check`]
    /// refuses them, they are longer than [`MAX_POD`], or there are too many.
    pub fn set_pods(&mut self, pods: BTreeMap<String, PodInfo>, now: Time) -> Vec<String> {
        let gone = self.shared.pods.own_keys().filter(|key| !pods.contains_key(*key));
        let mut changes: Vec<_> = gone.map(|key| (key.clone(), None)).collect();
        changes.extend(pods.into_iter().map(|(key, pod)| (key, Some(pod))));
        self.change_pods(changes, now)
    }

    /// Like [`Self::set_pods`], but leaves the other Pods as they are. `None` withdraws a Pod.
    pub fn change_pods(
        &mut self,
        changes: impl IntoIterator<Item = (String, Option<PodInfo>)>,
        now: Time,
    ) -> Vec<String> {
        let (mut left_out, mut records, mut placed) = (Vec::new(), BTreeMap::new(), Vec::new());
        for (key, pod) in changes {
            let value = pod.as_ref().filter(|pod| pod.check().is_ok()).map(codec::encode);
            if let Some(value) = value.filter(|value| value.len() <= MAX_POD) {
                placed.push((key, value));
                continue;
            }
            records.extend(self.shared.pods.free_slot(&key).map(|slot| (slot, None)));
            left_out.extend(pod.map(|_| key));
        }
        let slots = self.shared.pods.slots_for(placed.iter().map(|(key, _)| key));
        for ((key, value), slot) in placed.into_iter().zip(slots) {
            match slot {
                Some(slot) => drop(records.insert(slot, Some(value))),
                None => left_out.push(key),
            }
        }
        for (slot, value) in records {
            if self.shared.earlier_pods.is_none() {
                self.stage_if_new(Key::numbered(Kind::POD, slot), value);
            } else {
                let pod = value.and_then(|value| codec::decode(&value).ok());
                self.set_pod((self.name, slot), pod);
            }
        }
        self.settle(now);
        left_out
    }

    /// Remembers the slot of a Pod of an earlier run, unless the Pods are already published. Returns whether the record
    /// was such a Pod, and needs no further handling.
    pub(super) fn note_earlier_pod(&mut self, record: &Record) -> bool {
        let slot = slot_of(&record.key().name)
            .filter(|slot| record.key().kind == Kind::POD && *slot < MAX_PODS);
        let (Some(earlier), Some(slot)) = (&mut self.shared.earlier_pods, slot) else {
            return false;
        };
        if earlier.get(&slot).is_none_or(|known| known.rank() < record.rank()) {
            earlier.insert(slot, record.clone());
        }
        true
    }

    /// Returns an entry as neighbours may see it. If the own records seemed complete while the Pods are missing from them, each
    /// neighbour would request all of them to repair the difference.
    pub(super) fn offered(&self, mut entry: DigestEntry) -> DigestEntry {
        if self.shared.earlier_pods.is_some() && entry.origin == *self.name.as_bytes() {
            entry.watermark = entry.watermark.min(entry.newest.saturating_sub(1));
        }
        entry
    }

    /// Publishes the Pods after a restart, and withdraws those that have ended.
    pub(super) fn publish_pods_in_earlier_slots(&mut self) {
        let Some(mut earlier) = self.shared.earlier_pods.take() else { return };
        let mut pods: BTreeMap<_, _> = earlier.keys().map(|slot| (*slot, None)).collect();
        let slots = earlier
            .iter()
            .filter_map(|(slot, record)| Some((read_pod(record).ok()??.addresses, *slot)));
        let renumbered = self.shared.pods.renumber(self.name, slots.collect());
        pods.extend(renumbered.into_iter().map(|(slot, pod)| (slot, Some(pod))));
        for (slot, value) in pods {
            // With a new version, all nodes would download, verify and save the same Pod again.
            match earlier
                .remove(&slot)
                .filter(|record| record.value() == value.as_deref())
                .map(Arc::new)
            {
                Some(record) if self.store.merge(Arc::clone(&record)).is_ok() => {
                    self.apply(&record, self.last_input);
                    self.spread.announce(self.name, Vec::new());
                }
                _ => self.stage(Key::numbered(Kind::POD, slot), value),
            }
        }
    }
}
