//! Decides which deletions of objects all members know. Only these may be forgotten.

use weft_crypto::PeerName;
use weft_diagnosis::Diagnosis;

use super::Node;
use crate::Time;

impl Node {
    /// Handles a node that has become reachable or unreachable.
    pub(super) fn note_presence(&mut self, node: PeerName, now: Time) {
        if self.topology.is_reachable(node) {
            self.shared.absent_since.remove(&node);
        } else if self.has_all_of(node) {
            self.shared.absent_since.insert(node, self.shared.wall(now));
        }
        if self.shared.absent_since.len() > self.decoded.nodes.len() {
            self.shared.absent_since.retain(|absent, _| self.decoded.nodes.contains_key(absent));
        }
    }

    fn has_all_of(&self, node: PeerName) -> bool {
        let entry = self.store.entry(node);
        entry.watermark == entry.newest && !self.missed.has_origin(node)
    }

    /// Protects the deletions that an absent member may lack, because it may have a version that only they overrule.
    /// Call this before a write looks for slots.
    pub(super) fn protect_deletions(&mut self) {
        self.shared.objects.first_absence = self.first_absence();
    }

    fn absent_members(&self) -> impl Iterator<Item = PeerName> {
        let members = self.decoded.nodes.keys().copied().filter(|node| self.is_present_peer(*node));
        members.filter(|node| !self.topology.is_reachable(*node) || !self.has_all_of(*node))
    }

    fn first_absence(&self) -> Option<u64> {
        // A member that this run has never seen may have been away for any time.
        self.absent_members()
            .map(|node| self.shared.absent_since.get(&node).copied().unwrap_or(0))
            .min()
    }

    /// Returns a warning if this node can write few further objects.
    pub(super) fn slots_warning(&self) -> Option<Diagnosis> {
        let wall = self.shared.wall(self.last_input);
        let (left, deleted) =
            self.shared.objects.shortage(self.name, || self.first_absence(), wall)?;
        let cause = format!("this node can write only {left} further policies");
        let absent = self.labels(&Vec::from_iter(self.absent_members()));
        let warning = match deleted > 0 && !absent.is_empty() {
            true => Diagnosis::new(format!(
                "{cause}, because it keeps {deleted} deletions for absent nodes ({absent})"
            ))
            .advise("start these nodes once, or remove them"),
            false => Diagnosis::new(cause).advise("delete unused ones"),
        };
        Some(warning.advise("write further ones on another node"))
    }
}
