//! Finds out when a node has *caught up* after its start: it has all records that one neighbour had when they connected.
//!
//! Records written since then do not count, so a node also catches up in a mesh that never stops changing. A neighbour that is
//! itself joining does not count either. The same comparison shows when a link is no longer behind ([`super::missed`]).

use std::collections::BTreeMap;

use weft_crypto::PeerName;

use super::Node;
use crate::{
    Time,
    limits::MAX_ORIGINS,
    message::{BUCKETS, Digest, DigestEntry, Message, bucket_of, names_in_bucket},
};

/// The progress of this node.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// Whether no earlier run of this node has caught up.
    is_new: bool,
    is_done: bool,
    /// The last result of [`Node::is_joining`] that the neighbours were told.
    announced: bool,
}

/// The progress with one neighbour.
#[derive(Clone, Debug, Default)]
pub(super) struct Backlog {
    is_joining: bool,
    /// The number of replies to summaries up to the first one that cannot have waited out a partition.
    awaited: u32,
    /// The buckets that have been compared, one bit for each.
    compared: u32,
    /// The neighbour's first entry for each origin whose records may not have arrived. Invariant: at most [`MAX_ORIGINS`].
    entries: BTreeMap<PeerName, DigestEntry>,
}

impl Node {
    /// Declares that this node has never caught up. Call this before the first connection.
    pub fn mark_new(&mut self) {
        self.catch_up.is_new = true;
    }

    /// Returns whether this node has caught up since its start.
    pub fn is_caught_up(&self) -> bool {
        self.catch_up.is_done
    }

    /// Returns whether the mesh is older than this node, which has never had its records.
    pub fn is_joining(&self) -> bool {
        self.catch_up.is_new && !self.catch_up.is_done && !self.ipam.is_founder()
    }

    /// Returns whether this node has a neighbour with which it can catch up.
    pub fn can_catch_up(&self) -> bool {
        let mut backlogs = self.neighbours.values().map(|neighbour| neighbour.backlog.as_ref());
        backlogs.any(|backlog| backlog.is_none_or(|backlog| !backlog.is_joining))
    }

    /// Marks this node as caught up after a timeout, although records may be missing.
    pub fn skip_catching_up(&mut self, now: Time) {
        self.neighbours.values_mut().for_each(|neighbour| neighbour.backlog = None);
        self.finish_catching_up();
        self.settle(now);
    }

    /// Tells a neighbour that this node is joining, if it is. A neighbour that is not joining itself replies.
    pub(super) fn announce_joining(&mut self, to: PeerName) {
        if self.is_joining() {
            self.catch_up.announced = true;
            self.send(to, &Message::Joining(true));
        }
    }

    pub(super) fn handle_joining(&mut self, from: PeerName, is_joining: bool) {
        if is_joining && !self.is_joining() {
            // A full queue may have dropped the first message.
            self.send(from, &Message::Joining(false));
        }
        if let Some(backlog) = self.backlog(from).filter(|it| it.is_joining != is_joining) {
            *backlog = Backlog { is_joining, ..Backlog::default() };
            if !is_joining {
                self.send_summary(from);
            }
        }
    }

    fn backlog(&mut self, neighbour: PeerName) -> Option<&mut Backlog> {
        self.neighbours.get_mut(&neighbour)?.backlog.as_mut()
    }

    /// Returns whether a neighbour may have records that this node has missed.
    pub(super) fn is_behind(&self, peer: PeerName) -> bool {
        self.neighbours.get(&peer).is_some_and(|neighbour| neighbour.backlog.is_some())
    }

    /// Distrusts the comparisons that are under way with a neighbour, and waits for a new one.
    pub(super) fn mark_behind(&mut self, peer: PeerName) {
        if let Some(neighbour) = self.neighbours.get_mut(&peer).filter(|_| self.catch_up.is_done) {
            let awaited = neighbour.unanswered.saturating_add(1);
            neighbour.backlog = Some(Backlog { awaited, ..Backlog::default() });
        }
    }

    /// Stops waiting for a neighbour, and for replies that a full queue may have dropped.
    pub(super) fn mark_current(&mut self, peer: PeerName) {
        if let Some(neighbour) = self.neighbours.get_mut(&peer) {
            (neighbour.backlog, neighbour.unanswered) = (None, 0);
        }
    }

    /// Sends a summary to a neighbour, unless this node knows which of its records are missing.
    pub(super) fn compare_unless_done(&mut self, peer: PeerName) {
        if self.backlog(peer).is_some_and(|backlog| backlog.compared != u32::MAX) {
            self.send_summary(peer);
        }
    }

    /// Counts a neighbour's reply to a summary.
    pub(super) fn note_reply(&mut self, from: PeerName) {
        let Some(neighbour) = self.neighbours.get_mut(&from) else { return };
        neighbour.unanswered = neighbour.unanswered.saturating_sub(1);
        if let Some(backlog) = &mut neighbour.backlog {
            backlog.awaited = backlog.awaited.saturating_sub(1);
        }
    }

    /// Notes a comparison with a neighbour. The buckets outside the digest's mask were equal.
    pub(super) fn note_comparison(&mut self, with: PeerName, digest: &Digest) {
        let counts = |backlog: &&mut Backlog| !backlog.is_joining && backlog.awaited == 0;
        let Some(backlog) = self.backlog(with).filter(counts) else { return };
        let is_in = |mask: u32, origin| mask >> bucket_of(origin) & 1 == 1;
        // The neighbour may have dropped an origin since, or lowered a watermark that this node can then never reach.
        backlog.entries.retain(|_, DigestEntry { origin, watermark, .. }| {
            let listed = digest.entries.binary_search_by_key(origin, |it| it.origin).ok();
            let listed =
                listed.and_then(|at| digest.entries.get(at)).filter(|it| !it.is_declined());
            *watermark = listed.map_or(*watermark, |it| it.watermark.min(*watermark));
            listed.is_some() || digest.mask >> bucket_of(origin) & 1 == 1 && !digest.covers(origin)
        });
        let new = digest
            .entries
            .iter()
            .filter(|it| !is_in(backlog.compared, &it.origin) && !it.is_declined());
        for entry in new.take(MAX_ORIGINS.saturating_sub(backlog.entries.len())) {
            backlog.entries.entry(PeerName::from_bytes(entry.origin)).or_insert(*entry);
        }
        for bucket in (0..).take(BUCKETS) {
            let names = names_in_bucket(bucket);
            let is_whole =
                digest.covers(names.start().as_bytes()) && digest.covers(names.end().as_bytes());
            backlog.compared |= u32::from(is_whole) << bucket | !digest.mask;
        }
    }

    /// Stops waiting for the records of an origin, because this node refuses those that a neighbour has sent.
    pub(super) fn note_refusal(&mut self, from: PeerName, origin: PeerName) {
        self.backlog(from).map(|backlog| backlog.entries.remove(&origin));
    }

    pub(super) fn settle_catch_up(&mut self) {
        let (store, own, us) = (&self.store, &self.own, self.name);
        let has_arrived = |origin: PeerName, theirs: &DigestEntry| {
            let ours = store.entry(origin);
            origin == us
                || ours.is_declined()
                || ours.fingerprint == theirs.fingerprint
                || ours.watermark >= theirs.watermark && ours.newest >= theirs.newest
        };
        let (is_done, mut has_completed) = (self.catch_up.is_done, false);
        for (peer, neighbour) in &mut self.neighbours {
            let Some(Backlog { compared, entries, is_joining, .. }) = &mut neighbour.backlog else {
                continue;
            };
            while let Some(first) =
                entries.first_entry().filter(|it| has_arrived(*it.key(), it.get()))
            {
                first.remove();
            }
            let is_complete = *compared == u32::MAX && entries.is_empty();
            // A joining neighbour has nothing that this node could have missed.
            if is_complete && (is_done || own.is_reconciled(*peer)) || is_done && *is_joining {
                (neighbour.backlog, has_completed) = (None, true);
            }
        }
        if has_completed && !is_done {
            self.features.handle_synced();
            self.finish_catching_up();
        }
        let is_joining = self.is_joining();
        if std::mem::replace(&mut self.catch_up.announced, is_joining) != is_joining {
            for peer in self.neighbours.keys().copied().collect::<Vec<_>>() {
                self.send(peer, &Message::Joining(is_joining));
            }
        }
    }

    fn finish_catching_up(&mut self) {
        self.catch_up.is_done = true;
        self.publish_pods_in_earlier_slots();
    }
}
