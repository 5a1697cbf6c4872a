//! Notices if neighbours enforce different objects. They may have the same records and still differ, because of retained
//! versions or wrong clocks. So they tell each other a hash of the objects in force, whenever it has changed.

use sha2::{Digest as _, Sha256};
use weft_crypto::PeerName;

use super::Node;
use crate::{Time, codec, limits::DISAGREEMENT_TIME, message::Message};

/// The hash if there are no objects. A neighbour that has said nothing need not be told that.
const NO_OBJECTS: u64 = 0;

/// The maximum number of nodes that a warning names.
const MAX_NAMES: usize = 5;

/// The hashes that this node and one neighbour have exchanged.
#[derive(Clone, Debug, Default)]
pub(super) struct Agreement {
    sent: u64,
    /// `None` for a neighbour without objects that was not asked, and for one of the first release.
    received: Option<u64>,
    /// The time since which the two hashes differ, and neither has changed.
    differs_since: Option<Time>,
    is_reported: bool,
}

impl Node {
    /// Tells the neighbours of a changed hash, and compares it with theirs. Call this regularly.
    pub(super) fn compare_objects(&mut self, now: Time) {
        let hash = self.objects_hash(now);
        let mut asked = Vec::new();
        for (name, neighbour) in &mut self.neighbours {
            let agreement = &mut neighbour.agreement;
            let differs = agreement.received.is_some_and(|received| received != hash);
            let is_new = std::mem::replace(&mut agreement.sent, hash) != hash;
            let since = agreement.differs_since.filter(|_| !is_new).unwrap_or(now);
            agreement.differs_since = differs.then_some(since);
            agreement.is_reported = differs && now.since(since) >= DISAGREEMENT_TIME;
            // A full queue may have dropped a message, so a difference is checked again.
            let is_in_turn = self.timers.last == Some(*name);
            if is_new || differs && (is_in_turn || !agreement.is_reported) {
                asked.push((*name, differs || agreement.received.is_none()));
            }
        }
        for (to, answer) in asked {
            self.send(to, &Message::Objects { hash, answer });
        }
    }

    /// Handles the hash of a neighbour's objects.
    pub(super) fn handle_objects_hash(&mut self, from: PeerName, hash: u64, answer: bool) {
        let Some(neighbour) = self.neighbours.get_mut(&from) else { return };
        let agreement = &mut neighbour.agreement;
        if agreement.received.replace(hash) != Some(hash) {
            (agreement.differs_since, agreement.is_reported) = (None, false);
        }
        if answer {
            let hash = agreement.sent;
            self.send(from, &Message::Objects { hash, answer: false });
        }
    }

    fn objects_hash(&mut self, now: Time) -> u64 {
        let hash = self.shared.hash.unwrap_or_else(|| {
            self.objects(now).fold(NO_OBJECTS, |sum, object| {
                let hash = Sha256::digest(codec::encode(&(&object.key, &*object.body)));
                sum.wrapping_add(hash.first_chunk().map_or(0, |it| u64::from_le_bytes(*it)))
            })
        });
        *self.shared.hash.insert(hash)
    }

    /// Returns a warning if neighbours have enforced other objects for a while.
    pub(super) fn disagreement_warning(&self) -> Option<String> {
        let others = self.neighbours.iter().filter(|(_, it)| it.agreement.is_reported);
        let mut others = others.map(|(name, _)| self.label(*name));
        let named = others.by_ref().take(MAX_NAMES).collect::<Vec<_>>().join(", ");
        let more = if others.next().is_some() { ", ..." } else { "" };
        (!named.is_empty()).then(|| {
            format!(
                "other nodes enforce different policies than this one ({named}{more}): compare `weft policy get` and \
                 `weft status` here and there"
            )
        })
    }
}
