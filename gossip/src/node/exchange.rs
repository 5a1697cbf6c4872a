//! Compares records with neighbours (anti-entropy), and checks those that arrive.

use std::{collections::BTreeMap, sync::Arc};

use rand_core::Rng;
use weft_crypto::{AuthorityKey, PeerName};

use super::{Node, members::check_statement};
use crate::{
    MessageError, Time, Transmit,
    limits::{
        FEW_NEIGHBOURS, LONG_RESYNC_DELAY, MAX_DIGEST_ENTRIES, MAX_MESSAGE, MAX_REPLY_MESSAGES,
        MESSAGE_BUDGET, REPLIES, RESYNC_DELAY,
    },
    message::{
        BUCKETS, Delta, Digest, DigestEntry, Message, Run, Summary, bucket_of, names_in_bucket,
    },
    record::{Key, Kind, Record, SignedRecord},
};

/// The records of a node that signed contradictory transfers are repaired once in this many rounds.
const REPAIRS_OF_DISPUTED: usize = 8;

/// The reply to a digest, split into messages.
#[derive(Default)]
struct Reply {
    messages: Vec<Delta>,
    /// The length of the last message, in bytes.
    used: usize,
    /// The last record, which a run can continue.
    last: Option<(PeerName, u64)>,
}

impl Reply {
    /// Adds the record that follows the version `from` of its origin. Returns `None` if the reply has its maximum length.
    fn add(&mut self, record: &Record, from: u64) -> Option<()> {
        let len = Run::OVERHEAD + record.size();
        if self.used + len > MESSAGE_BUDGET || self.messages.is_empty() {
            if self.messages.len() == MAX_REPLY_MESSAGES {
                return None;
            }
            self.messages.push(Delta::default());
            self.used = 0;
            self.last = None;
        }
        self.used += len;
        let runs = &mut self.messages.last_mut()?.runs;
        match runs.last_mut() {
            Some(run) if self.last == Some((record.origin(), from)) => {
                run.records.push(record.signed().clone());
            }
            _ => runs.push(Run::of(record, from)),
        }
        self.last = Some((record.origin(), record.version()));
        Some(())
    }
}

impl Node {
    pub(super) fn dispatch(
        &mut self,
        from: PeerName,
        bytes: &[u8],
        now: Time,
    ) -> Result<(), MessageError> {
        match self.read_message(from, bytes) {
            Ok(Message::Summary(summary)) => self.handle_summary(from, &summary, now),
            Ok(Message::Digest(digest)) => self.handle_digest(from, &digest, now),
            Ok(Message::Delta(delta)) => return self.handle_delta(from, delta, now),
            Ok(Message::Push(runs)) => return self.handle_push(from, runs, now),
            Ok(Message::Announcement(records)) => self.handle_announcement(from, &records, now),
            Ok(Message::Request(records)) => self.handle_request(from, &records, now),
            Ok(Message::Enough) => self.handle_enough(from),
            Ok(Message::Clock(millis)) => self.handle_clock(from, millis, now),
            Ok(Message::Unknown(_)) => self.stats.messages_unknown += 1,
            Err(error) => {
                self.stats.messages_refused += 1;
                return Err(error);
            }
        }
        Ok(())
    }

    fn read_message(&self, from: PeerName, bytes: &[u8]) -> Result<Message, MessageError> {
        if !self.neighbours.contains_key(&from) {
            return Err(MessageError::NotConnected(from));
        }
        if bytes.len() > MAX_MESSAGE {
            return Err(MessageError::TooLong(bytes.len()));
        }
        let message = Message::decode(bytes)?;
        if let Message::Digest(digest) = &message {
            digest.check().map_err(MessageError::ProtocolViolation)?;
        }
        Ok(message)
    }

    pub(super) fn send_summary(&mut self, to: PeerName) {
        let summary = Summary { buckets: self.store.summary() };
        self.send(to, &Message::Summary(summary));
    }

    fn handle_summary(&mut self, from: PeerName, theirs: &Summary, now: Time) {
        let ours = self.store.summary();
        let mut mask = 0;
        for (bucket, (ours, theirs)) in ours.iter().zip(&theirs.buckets).enumerate() {
            if ours != theirs {
                mask |= 1 << bucket;
            }
        }
        let own_bucket = bucket_of(self.name.as_bytes());
        if mask >> own_bucket & 1 == 0 {
            self.own.mark_reconciled(from);
        }
        if mask == 0 {
            self.stats.rounds_equal += 1;
            self.ipam.handle_synced(from, now);
            self.send(from, &Message::Digest(Digest::equal()));
            return;
        }
        self.stats.rounds_different += 1;
        // If one message cannot hold all entries, the digest begins at a random one. The next round covers others.
        let covered = Digest { mask, answer: true, ..Digest::equal() };
        let len = self.entries(&covered).len();
        let start = match len.checked_sub(MAX_DIGEST_ENTRIES) {
            None | Some(0) => 0,
            Some(_) => self.below(len),
        };
        let digest = self.digest(covered, start);
        self.send(from, &Message::Digest(digest));
    }

    /// Returns a digest like `covered`, with entries from number `start` on. Its bounds are narrowed to the entries
    /// that fit.
    fn digest(&self, covered: Digest, start: usize) -> Digest {
        let entries = self.entries(&covered).into_iter();
        let mut entries: Vec<DigestEntry> =
            entries.skip(start).take(MAX_DIGEST_ENTRIES + 1).collect();
        let mut digest = covered;
        if start > 0
            && let Some(first) = entries.first()
        {
            digest.low = first.origin;
        }
        if entries.len() > MAX_DIGEST_ENTRIES {
            entries.truncate(MAX_DIGEST_ENTRIES);
            if let Some(last) = entries.last() {
                digest.high = last.origin;
            }
        }
        digest.entries = entries;
        digest
    }

    /// Returns the entries for all origins that a digest covers, sorted by name.
    fn entries(&self, covered: &Digest) -> Vec<DigestEntry> {
        let low = PeerName::from_bytes(covered.low);
        let high = PeerName::from_bytes(covered.high);
        let buckets = (0..).take(BUCKETS).filter(|bucket| covered.mask >> bucket & 1 == 1);
        let held = buckets
            .map(names_in_bucket)
            .flat_map(|names| self.store.origins_between(*names.start(), *names.end()));
        let held = held.map(|(name, origin)| DigestEntry {
            origin: *name.as_bytes(),
            watermark: origin.watermark(),
            fingerprint: origin.fingerprint(),
        });
        let declined =
            self.store.declined_between(low, high).map(|name| DigestEntry::declined(&name));
        let mut entries: Vec<DigestEntry> =
            held.chain(declined).filter(|entry| covered.covers(&entry.origin)).collect();
        entries.sort_by_key(|entry| entry.origin);
        entries
    }

    fn handle_digest(&mut self, from: PeerName, digest: &Digest, now: Time) {
        if digest.mask == 0 {
            self.own.mark_reconciled(from);
            self.ipam.handle_synced(from, now);
            return;
        }
        let unreconciled = digest.covers(self.name.as_bytes()) && !self.own.is_reconciled(from);
        let nothing = |origin| DigestEntry { origin, watermark: 0, fingerprint: 0 };
        // This node's entry and the neighbour's, for each origin that either of them knows.
        let mut pairs: BTreeMap<[u8; 32], (DigestEntry, DigestEntry)> = self
            .entries(digest)
            .into_iter()
            .map(|ours| (ours.origin, (ours, nothing(ours.origin))))
            .collect();
        for theirs in &digest.entries {
            pairs.entry(theirs.origin).or_insert((nothing(theirs.origin), *theirs)).1 = *theirs;
        }
        let mut lacking = false;
        let mut wanted = Vec::new();
        for (origin, (ours, theirs)) in pairs {
            let name = PeerName::from_bytes(origin);
            if name == self.name && unreconciled {
                if theirs.fingerprint != ours.fingerprint && theirs.fingerprint != 0 {
                    self.request_own_records(from);
                    continue;
                }
                self.own.mark_reconciled(from);
            }
            if ours.is_declined() || theirs.is_declined() {
                continue;
            }
            if ours.fingerprint == theirs.fingerprint {
                // Both have the same records, and the neighbour knows up to which version they are complete.
                self.store.raise_watermark(name, theirs.watermark);
            } else if ours.watermark > theirs.watermark {
                wanted.push((name, theirs.watermark));
            } else if ours.watermark < theirs.watermark {
                lacking = true;
            } else {
                if self.disputes.concern(name) && self.below(REPAIRS_OF_DISPUTED) > 0 {
                    continue;
                }
                lacking = true;
                let newest = self.store.origin(name).map_or(0, |origin| origin.newest());
                if newest > ours.watermark {
                    // This node got newer records by a push.
                    wanted.push((name, ours.watermark));
                } else {
                    // Both nodes believe that they have all records, but one of them is wrong: a record was withheld,
                    // or arrived out of order. Both send all they have.
                    self.stats.repairs += 1;
                    wanted.push((name, 0));
                }
            }
        }
        if wanted.iter().any(|(origin, _)| self.accepts_statements_of(AuthorityKey(*origin))) {
            // The neighbour may not know yet that this authority has replaced another one.
            self.send_urgent_statements(from);
        }
        self.send_delta(from, &wanted, now);
        if lacking && digest.answer {
            let covered = Digest { answer: false, entries: Vec::new(), ..digest.clone() };
            let answer = self.digest(covered, 0);
            self.send(from, &Message::Digest(answer));
        }
    }

    /// Requests all records of this node that a neighbour has, before newer versions replace them. They may contain
    /// more than this node's disk remembers.
    pub(super) fn request_own_records(&mut self, to: PeerName) {
        let name = *self.name.as_bytes();
        let mask = 1 << bucket_of(&name);
        let nothing = Digest { mask, low: name, high: name, ..Digest::equal() };
        self.send(to, &Message::Digest(nothing));
    }

    /// Sends the records of each origin above a version, in as many messages as are allowed.
    fn send_delta(&mut self, to: PeerName, wanted: &[(PeerName, u64)], now: Time) {
        let mut reply = Reply::default();
        let is_complete = self.fill_reply(&mut reply, to, wanted, now).is_some();
        let last = reply.messages.len().saturating_sub(1);
        for (at, delta) in reply.messages.into_iter().enumerate() {
            self.send(to, &Message::Delta(Delta { more: !is_complete && at == last, ..delta }));
        }
    }

    /// Returns `None` if not all records fit.
    fn fill_reply(
        &mut self,
        reply: &mut Reply,
        to: PeerName,
        wanted: &[(PeerName, u64)],
        now: Time,
    ) -> Option<()> {
        let replies = &mut self.neighbours.get_mut(&to)?.replies;
        let mut may_send = |record: &Record| {
            let is_left = replies.is_left(REPLIES, now);
            if is_left {
                replies.take(REPLIES, record.size(), now);
            } else {
                // The neighbour compares again, and gets the rest later.
                self.stats.replies_shortened += 1;
            }
            is_left
        };
        // The neighbour may not know yet that these origins are members. It refuses a grant to an unknown node, so all
        // certificates come first.
        let unknown = wanted.iter().filter(|(_, from)| *from == 0);
        for record in unknown.filter_map(|(name, _)| self.store.get(*name, &Key::of(Kind::NODE))) {
            if !may_send(record) {
                return Some(());
            }
            reply.add(record, record.version())?;
        }
        for &(name, first) in wanted {
            let mut from = first;
            let records =
                self.store.origin(name).into_iter().flat_map(|origin| origin.after(first));
            for record in records {
                if !may_send(record) {
                    return Some(());
                }
                reply.add(record, from)?;
                from = record.version();
            }
        }
        Some(())
    }

    fn handle_delta(
        &mut self,
        from: PeerName,
        delta: Delta,
        now: Time,
    ) -> Result<(), MessageError> {
        let mut learned = delta.more;
        let mut result = Ok(());
        for run in delta.runs {
            let is_whole = run.from == 0;
            for (record, is_new) in self.merge_run(run, now, &mut result) {
                learned |= is_new;
                if is_whole && record.origin() == self.name {
                    learned |= self.own.mark_reconciled(from);
                }
                self.introduce(from, record, is_new);
            }
        }
        if learned {
            self.resync(from, now);
        }
        result
    }

    /// Merges records of a neighbour. Returns the valid ones, each with whether it is new. `result` becomes the last error,
    /// if there is one.
    pub(super) fn merge_run(
        &mut self,
        run: Run,
        now: Time,
        result: &mut Result<(), MessageError>,
    ) -> Vec<(Arc<Record>, bool)> {
        let mut merged = Vec::new();
        // The version after which the next record comes. It is unknown after a record that was refused.
        let mut previous = Some(run.from);
        self.ipam.begin_batch();
        for signed in run.records {
            match self.merge_record(signed, now) {
                Ok((record, is_new)) => {
                    if let Some(from) = &mut previous {
                        self.store.close_gap(record.origin(), *from, record.version());
                        *from = record.version();
                    }
                    merged.push((record, is_new));
                }
                Err(error) => {
                    previous = None;
                    if let MessageError::NotMember(origin, _) = error {
                        // Either the sender does not know yet that the origin is no longer a member, or the certificate
                        // is missing here. The next comparison asks for all records, which include it.
                        self.store.reset_watermark(origin);
                    } else {
                        *result = Err(error);
                    }
                }
            }
        }
        self.ipam.end_batch(now);
        merged
    }

    /// Pushes the certificate of a neighbour that has joined the mesh. Until the others have it, they refuse all
    /// records that the neighbour pushes.
    fn introduce(&mut self, neighbour: PeerName, record: Arc<Record>, is_new: bool) {
        if is_new && record.origin() == neighbour && record.key().kind == Kind::NODE {
            self.spread.add(record, Some(neighbour));
        }
    }

    /// Stores a record if it is new and its origin signed it. Returns the record, and whether it was stored.
    pub(super) fn merge_record(
        &mut self,
        signed: SignedRecord,
        now: Time,
    ) -> Result<(Arc<Record>, bool), MessageError> {
        let record = self.check(signed)?;
        let origin = record.origin();
        let held = self.store.get(origin, record.key()).cloned();
        let is_held = held.as_ref().is_some_and(|held| held.rank() == record.rank());
        // An old record of this node may still contain something that its disk has lost.
        // Of two versions of a transfer, the newer one is not the better one.
        let is_transfer = record.key().kind == Kind::TRANSFER;
        if is_held || origin != self.name && !is_transfer && !self.store.is_newer(&record) {
            self.stats.records_stale += 1;
            return Ok((record, false));
        }
        if origin != self.name {
            self.check_rate(origin, now)?;
        }
        self.verify(&record)?;
        if is_transfer && held.is_some() {
            self.handle_contradiction(&record, now);
            return Ok((record, false));
        }
        if origin == self.name {
            self.handle_own_record(&record, now);
            return Ok((record, false));
        }
        let rights = self.check_origin(&record)?;
        if record.key().kind == Kind::STATEMENT {
            check_statement(&record)?;
        }
        if let Err(no_room) = self.store_record(&record, now) {
            self.stats.records_no_room += 1;
            self.store.note_refused(origin, now);
            return Err(MessageError::NoRoom(origin, no_room.0));
        }
        self.store.note_change(&record, now);
        self.stats.records_merged += 1;
        self.rights.extend(rights.map(|rights| (origin, rights)));
        if record.key().kind.is_permanent() {
            self.own.add_permanent(Arc::clone(&record));
        }
        if record.key().kind == Kind::STATEMENT {
            self.apply_statement(&record, now);
        } else {
            self.apply(&record, now);
        }
        Ok((record, true))
    }

    /// Returns an error if no further changes of an origin are accepted now. Anti-entropy delivers them later. This comes
    /// before the check of the signature, which costs more.
    fn check_rate(&mut self, origin: PeerName, now: Time) -> Result<(), MessageError> {
        if self.store.is_declined(origin) {
            self.stats.records_no_room += 1;
            return Err(MessageError::NoRoom(origin, "the store is full"));
        }
        if !self.store.may_change(origin, now) {
            self.stats.records_too_fast += 1;
            self.store.note_refused(origin, now);
            return Err(MessageError::NoRoom(origin, "it changes its records too fast"));
        }
        Ok(())
    }

    fn check(&mut self, signed: SignedRecord) -> Result<Arc<Record>, MessageError> {
        let record = match &self.pool {
            Some(pool) => pool.decode(signed),
            None => Record::decode(signed).map(Arc::new),
        };
        record.map_err(|error| {
            self.stats.records_refused += 1;
            error.into()
        })
    }

    fn verify(&mut self, record: &Record) -> Result<(), MessageError> {
        record.verify().map_err(|error| {
            self.stats.records_refused += 1;
            error.into()
        })
    }

    /// Schedules another comparison with the sender of new records, to find out when both have the same, and with the
    /// other neighbours, who may lack the records. In a large mesh the others wait for their turn.
    fn resync(&mut self, from: PeerName, now: Time) {
        self.timers.resync.insert(from);
        let delay = if self.neighbours.len() <= FEW_NEIGHBOURS {
            self.timers.resync.extend(self.neighbours.keys());
            RESYNC_DELAY
        } else {
            LONG_RESYNC_DELAY
        };
        self.timers.resync_at.get_or_insert(now + delay);
    }

    /// Schedules a comparison with one neighbour.
    pub(super) fn resync_with(&mut self, peer: PeerName, now: Time) {
        if self.neighbours.contains_key(&peer) {
            self.timers.resync.insert(peer);
            self.timers.resync_at.get_or_insert(now + RESYNC_DELAY);
        }
    }

    pub(super) fn send(&mut self, to: PeerName, message: &Message) {
        self.transmits.push_back(Transmit { to, bytes: message.encode() });
    }

    /// Returns a random number below `bound`, which must not be 0.
    fn below(&mut self, bound: usize) -> usize {
        let bound = u64::try_from(bound).unwrap_or(u64::MAX).max(1);
        usize::try_from(self.rng.next_u64() % bound).unwrap_or(0)
    }
}
