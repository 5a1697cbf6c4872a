//! Compares records with neighbours (anti-entropy), and checks those that arrive.

use std::sync::Arc;

use rand_core::Rng;
use weft_crypto::PeerName;

use super::{Node, members::check_statement};
use crate::{
    MessageError, Time, Transmit,
    limits::{MAX_DIGEST_ENTRIES, MAX_MESSAGE},
    message::{BUCKETS, Digest, DigestEntry, Message, Run, Summary, bucket_of, names_in_bucket},
    record::{Kind, Record, SignedRecord},
};

impl Node {
    pub(super) fn dispatch(
        &mut self,
        from: PeerName,
        bytes: &[u8],
        now: Time,
    ) -> Result<(), MessageError> {
        match self.read_message(from, bytes) {
            Ok(Message::Summary(summary)) => self.handle_summary(from, &summary, now),
            Ok(Message::Digest(digest)) => self.handle_digest(from, digest, now),
            Ok(Message::Delta(delta)) => return self.handle_delta(from, delta, now),
            Ok(Message::Push(runs)) => return self.handle_push(from, runs, now),
            Ok(Message::Announcement(entries)) => self.handle_offers(from, entries, false, now),
            Ok(Message::Request(records)) => self.handle_request(from, &records, now),
            Ok(Message::Restored(records)) => self.handle_restored(from, &records),
            Ok(Message::Parent(is_parent)) => self.handle_parent(from, is_parent),
            Ok(Message::Clock(millis)) => self.handle_clock(from, millis, now),
            Ok(Message::Objects { hash, answer }) => self.handle_objects_hash(from, hash, answer),
            Ok(Message::Joining(is_joining)) => self.handle_joining(from, is_joining),
            Ok(Message::Uptime(millis)) => self.handle_uptime(from, millis, now),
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
        if let Some(neighbour) = self.neighbours.get_mut(&to) {
            neighbour.unanswered = neighbour.unanswered.saturating_add(1);
        }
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
            self.note_comparison(from, &Digest::equal());
            self.ipam.handle_synced(from, now);
            self.features.handle_synced();
            self.send(from, &Message::Digest(Digest::equal()));
            return;
        }
        self.stats.rounds_different += 1;
        self.rounds.wake();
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
        let held = held.map(|(name, origin)| self.offered(origin.entry(name)));
        let declined =
            self.store.declined_between(low, high).map(|name| DigestEntry::declined(&name));
        let mut entries: Vec<DigestEntry> =
            held.chain(declined).filter(|entry| covered.covers(&entry.origin)).collect();
        entries.sort_by_key(|entry| entry.origin);
        entries
    }

    fn handle_digest(&mut self, from: PeerName, mut digest: Digest, now: Time) {
        if digest.answer || digest.mask == 0 {
            self.note_reply(from);
        }
        self.note_comparison(from, &digest);
        if digest.mask == 0 {
            self.own.mark_reconciled(from);
            self.ipam.handle_synced(from, now);
            self.features.handle_synced();
            return;
        }
        self.rounds.wake();
        let theirs = std::mem::take(&mut digest.entries);
        let us = self.name.as_bytes();
        if !self.own.is_reconciled(from)
            && digest.covers(us)
            && theirs.iter().all(|it| it.origin != *us)
        {
            self.reconcile(from, 0);
        }
        if digest.answer {
            let ours = self.digest(Digest { answer: false, ..digest }, 0);
            if ours.entries != theirs {
                self.send(from, &Message::Digest(ours));
            }
        }
        self.handle_offers(from, theirs, true, now);
    }

    /// Merges records of a neighbour. Returns the valid ones, each with whether it is new. `result` becomes the last error,
    /// if there is one.
    pub(super) fn merge_run(
        &mut self,
        run: Run,
        sender: PeerName,
        is_requested: bool,
        now: Time,
        result: &mut Result<(), MessageError>,
    ) -> Vec<(Arc<Record>, bool)> {
        let mut merged = Vec::new();
        // The version after which the next record comes. It is unknown after a record that was refused.
        let mut previous = Some(run.from);
        self.ipam.begin_batch();
        for signed in run.records {
            match self.merge_record(signed, Some(sender), now) {
                Ok((record, is_new)) => {
                    if let Some(from) = &mut previous {
                        self.store.close_gap(record.origin(), *from, record.version());
                        *from = record.version();
                    }
                    merged.push((record, is_new));
                }
                Err(error) => {
                    previous = None;
                    if let MessageError::NotMember(origin, _) | MessageError::Newer(origin) = &error
                        && is_requested
                    {
                        self.note_refusal(sender, *origin);
                    }
                    if let MessageError::NotMember(origin, _) = error {
                        // Either the sender does not know yet that the origin is no longer a member, or the certificate
                        // is missing here. The next comparison asks for all records, which include it.
                        self.store.reset_watermark(origin);
                        self.fetches.restored.remove(&origin);
                    } else if let MessageError::Newer(_) = error {
                        self.stats.records_unknown_kind += 1;
                    } else {
                        *result = Err(error);
                    }
                }
            }
        }
        self.ipam.end_batch(now);
        merged
    }

    /// Stores a record if it is new and its origin signed it. Returns the record, and whether it was stored.
    pub(super) fn merge_record(
        &mut self,
        signed: SignedRecord,
        sender: Option<PeerName>,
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
        if rights.is_some() {
            self.set_rights(origin, rights, now);
        }
        self.apply_or_hold(&record, held, sender, now);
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

    /// Schedules a comparison with one neighbour.
    pub(super) fn resync_with(&mut self, peer: PeerName, now: Time) {
        if self.neighbours.contains_key(&peer) {
            self.rounds.add_extra(peer, now);
        }
    }

    pub(super) fn send(&mut self, to: PeerName, message: &Message) {
        if matches!(message, Message::Push(_) | Message::Delta(_) | Message::Announcement(_)) {
            self.send_uptime(to);
        }
        self.transmits.push_back(Transmit { to, bytes: message.encode() });
    }

    /// Returns a random number below `bound`, which must not be 0.
    pub(super) fn below(&mut self, bound: usize) -> usize {
        let bound = u64::try_from(bound).unwrap_or(u64::MAX).max(1);
        usize::try_from(self.rng.next_u64() % bound).unwrap_or(0)
    }
}
