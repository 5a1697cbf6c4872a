//! Notices if neighbours enforce different objects. They may have the same records and still differ, because of retained
//! versions or wrong clocks. So they tell each other a hash of the objects in force, whenever it has changed.

use crate::{Time, limits::DISAGREEMENT_TIME, message::Message};

/// The hashes that this node and one neighbour have exchanged. Invariant: a difference is reported only after both
/// have stayed the same for [`DISAGREEMENT_TIME`].
#[derive(Clone, Debug, Default)]
pub(super) struct Agreement {
    /// The last hash sent. It begins as 0, the hash of no objects, so a node without objects sends no hash unless it is
    /// asked.
    sent: u64,
    /// `None` for a neighbour without objects that was not asked, and for one of the first release.
    received: Option<u64>,
    /// The time since which the two hashes differ, and neither has changed.
    differs_since: Option<Time>,
    is_reported: bool,
}

impl Agreement {
    /// Compares this node's hash with the neighbour's, and returns the message to send, if any. `is_in_turn` is true in
    /// the neighbour's round of anti-entropy.
    pub(super) fn compare(&mut self, hash: u64, is_in_turn: bool, now: Time) -> Option<Message> {
        let differs = self.received.is_some_and(|received| received != hash);
        let is_new = std::mem::replace(&mut self.sent, hash) != hash;
        let since = self.differs_since.filter(|_| !is_new).unwrap_or(now);
        self.differs_since = differs.then_some(since);
        self.is_reported = differs && now.since(since) >= DISAGREEMENT_TIME;
        // A full queue may have dropped a message, so a difference is checked again.
        let must_send = is_new || differs && (is_in_turn || !self.is_reported);
        must_send.then_some(Message::Objects { hash, answer: differs || self.received.is_none() })
    }

    /// Handles the neighbour's hash, and returns the reply if it asks for one.
    pub(super) fn handle_hash(&mut self, hash: u64, answer: bool) -> Option<Message> {
        if self.received.replace(hash) != Some(hash) {
            (self.differs_since, self.is_reported) = (None, false);
        }
        answer.then_some(Message::Objects { hash: self.sent, answer: false })
    }

    /// Returns whether the neighbour has enforced other objects for a while.
    pub(super) fn is_reported(&self) -> bool {
        self.is_reported
    }
}
