//! Decides which deletions of objects all members know. Only these may be forgotten.

use weft_crypto::PeerName;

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
        let members = self.decoded.nodes.keys().filter(|node| self.is_present_peer(**node));
        let absent =
            members.filter(|node| !self.topology.is_reachable(**node) || !self.has_all_of(**node));
        // A member that this run has never seen may have been away for any time.
        let since = absent.map(|node| self.shared.absent_since.get(node).copied().unwrap_or(0));
        self.shared.objects.first_absence = since.min();
    }
}
