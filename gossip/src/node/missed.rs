//! Applies the changes that this node has missed as one. Decision 58 has the reasons.
//!
//! A link is *behind* from when it is new, dead or late until this node has all records that the neighbour has then.
//! Policies, Pods and networks that arrive on such a link are stored, but neither applied nor pushed on until then.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use weft_crypto::PeerName;

use super::Node;
use crate::{
    LogEntry, Statement, Time,
    limits::{CLOCK_DRIFT, MAX_HOLD, MAX_LATENESS},
    message::Message,
    record::{Key, Kind, Record},
};

/// The records that are held back. Invariant: `until` is set exactly if there are any.
#[derive(Debug, Default)]
pub(super) struct Missed {
    /// Their keys, each with the version that is still in force.
    held: BTreeMap<PeerName, BTreeMap<Key, Option<Arc<Record>>>>,
    /// The neighbours that have sent such records while their links were behind.
    senders: BTreeSet<PeerName>,
    /// The held records that must be pushed on, each with the neighbour that sent it.
    unsent: BTreeMap<(PeerName, Key), Option<PeerName>>,
    pub(super) until: Option<Time>,
    /// The number of changes of policies, Pods and networks so far.
    changes: u64,
}

/// The state by which both ends of a link recognise late messages.
#[derive(Clone, Debug, Default)]
pub(super) struct Timing {
    /// The value of [`Missed::changes`] at the last [`Message::Uptime`] to the neighbour.
    stamped: Option<u64>,
    /// The smallest difference between the arrival of such a message and the time in it, in milliseconds.
    offset: Option<i128>,
}

/// Returns whether rules or routes follow from a record.
fn decides_verdicts(record: &Record) -> bool {
    match record.key().kind {
        Kind::OBJECT | Kind::POD | Kind::NETWORKS | Kind::HOST => true,
        Kind::STATEMENT => LogEntry::read(record)
            .is_some_and(|entry| matches!(entry.statement, Statement::Object(_))),
        _ => false,
    }
}

fn uptime(now: Time) -> u64 {
    u64::try_from(now.since_start().as_millis()).unwrap_or(u64::MAX)
}

impl Missed {
    pub(super) fn has_origin(&self, origin: PeerName) -> bool {
        self.held.contains_key(&origin)
    }

    /// Returns the version of a stored record that is in force. A restart must not apply a part of the held ones.
    pub(super) fn in_force<'a>(&'a self, stored: &'a Arc<Record>) -> Option<&'a Arc<Record>> {
        let earlier = self.held.get(&stored.origin()).and_then(|keys| keys.get(stored.key()));
        earlier.map_or(Some(stored), Option::as_ref)
    }

    /// Counts a new record, of this node or of another one.
    pub(super) fn note_change(&mut self, record: &Record) {
        self.changes += u64::from(decides_verdicts(record));
    }

    /// Postpones the push of a record if it is held. Returns whether it is.
    pub(super) fn postpone_push(&mut self, record: &Record, source: Option<PeerName>) -> bool {
        let (origin, key) = (record.origin(), record.key());
        let is_held = self.held.get(&origin).is_some_and(|keys| keys.contains_key(key));
        if is_held {
            self.unsent.insert((origin, key.clone()), source);
        }
        is_held
    }
}

impl Node {
    /// Returns whether changes have arrived that are not applied yet, because others belong to them.
    pub fn holds_changes(&self) -> bool {
        self.missed.until.is_some()
    }

    /// Applies a stored record of another node, or holds it back. `from` is the neighbour that sent it.
    pub(super) fn apply_or_hold(
        &mut self,
        record: &Arc<Record>,
        replaced: Option<Arc<Record>>,
        from: Option<PeerName>,
        now: Time,
    ) {
        self.missed.note_change(record);
        // Before the first catch-up, the engine keeps the rules as they are.
        let sender = from.filter(|from| self.is_caught_up() && self.is_behind(*from));
        let must_wait =
            sender.is_some() || from.is_some() && self.missed.has_origin(record.origin());
        if !must_wait || !decides_verdicts(record) {
            return self.apply_stored(record, now);
        }
        self.missed
            .held
            .entry(record.origin())
            .or_default()
            .entry(record.key().clone())
            .or_insert(replaced);
        self.missed.until.get_or_insert(now + MAX_HOLD);
        if let Some(sender) = sender.filter(|sender| self.missed.senders.insert(*sender)) {
            self.compare_unless_done(sender);
        }
    }

    /// A permanent record goes to the disk only now, because a restart applies all that are there.
    fn apply_stored(&mut self, record: &Arc<Record>, now: Time) {
        if record.key().kind.is_permanent() {
            self.own.add_permanent(Arc::clone(record));
        }
        if record.key().kind == Kind::STATEMENT {
            self.apply_statement(record, now);
        } else {
            self.apply(record, now);
        }
    }

    /// Applies the held records if they are complete, or have waited for [`MAX_HOLD`].
    pub(super) fn settle_missed(&mut self, now: Time) {
        let Some(until) = self.missed.until else { return };
        let is_behind = |peer: &PeerName| self.is_behind(*peer);
        // If the return has broken off, the next neighbour completes it.
        let is_incomplete =
            self.missed.senders.iter().any(is_behind) || self.neighbours.keys().all(is_behind);
        if is_incomplete && now < until {
            return;
        }
        if is_incomplete {
            tracing::warn!("missed changes arrive slowly: applying those that are known");
        }
        let next = Missed { changes: self.missed.changes + 1, ..Missed::default() };
        let Missed { held, senders, mut unsent, .. } = std::mem::replace(&mut self.missed, next);
        senders.into_iter().for_each(|sender| self.mark_current(sender));
        for (origin, keys) in held {
            for key in keys.into_keys() {
                // The origin may have lost its membership or its right since.
                let Some(record) = self.store.get(origin, &key).cloned() else { continue };
                self.apply_stored(&record, now);
                if let Some(source) = unsent.remove(&(origin, key)) {
                    self.spread.add(record, source);
                }
            }
        }
    }

    /// Repeats the comparisons that held records wait for, because a full queue may have dropped a message.
    pub(super) fn remind_senders(&mut self) {
        for sender in self.missed.senders.clone() {
            if self.is_behind(sender) {
                self.send_summary(sender);
            }
        }
    }

    /// Tells a neighbour when the next messages were sent, if they may be about a new change.
    pub(super) fn send_uptime(&mut self, to: PeerName) {
        let changes = self.missed.changes;
        if let Some(neighbour) = self.neighbours.get_mut(&to)
            && neighbour.timing.stamped.replace(changes) != Some(changes)
        {
            self.send(to, &Message::Uptime(uptime(self.last_input)));
        }
    }

    /// Handles the time at which a neighbour sent its next messages. A connection can outlast a partition, and then
    /// delivers changes that were undone long ago.
    pub(super) fn handle_uptime(&mut self, from: PeerName, sent: u64, now: Time) {
        let is_awaited = self.is_behind(from) && self.missed.senders.contains(&from);
        let Some(neighbour) = self.neighbours.get_mut(&from) else { return };
        let offset = i128::from(uptime(now)) - i128::from(sent);
        let usual = neighbour.timing.offset.unwrap_or(offset);
        let drift = if is_awaited { 0 } else { CLOCK_DRIFT };
        neighbour.timing.offset = Some(offset.min(usual + drift));
        if offset - usual > MAX_LATENESS && !is_awaited {
            self.mark_behind(from);
            if self.missed.senders.contains(&from) {
                self.send_summary(from);
            }
        }
    }
}
