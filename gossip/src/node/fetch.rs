//! Requests the records that neighbours have and this node lacks, and replies to their requests.
//!
//! Each entry of a digest or an announcement is an *offer*. Many neighbours offer the same records at about the same time.
//! So a node asks one of them, and the next one only if no reply comes.

use std::{collections::BTreeMap, time::Duration};

use weft_crypto::PeerName;

use super::Node;
use crate::{
    MessageError, Time,
    limits::{
        CROWD_BATCH_DELAY, FEW_MEMBERS, MAX_BUSY_DELAY, MAX_DIGEST_ENTRIES, MAX_OFFER_TIME,
        MAX_OFFERS, MAX_ORIGIN_BYTES, MAX_ORIGINS, MAX_REPLY_MESSAGES, MESSAGE_BUDGET,
        ORIGIN_DELAY, REPLIES, REPLY_TIME, REQUEST_DELAY,
    },
    message::{Delta, DigestEntry, Message, Run, Version},
    record::{Key, Kind, Record},
};

/// The offers that wait, and the requests without a reply.
#[derive(Debug, Default)]
pub(super) struct Fetches {
    /// The offers, by the time at which they are due.
    offers: BTreeMap<Time, Vec<Offers>>,
    /// The number of waiting entries of each neighbour. Invariant: at most [`MAX_OFFERS`].
    counts: BTreeMap<PeerName, usize>,
    /// The origins that were requested, each with the time until which no other neighbour is asked.
    requested: BTreeMap<PeerName, Time>,
    /// The highest version from the disk of each origin of which no delta has arrived since the start.
    pub(super) restored: BTreeMap<PeerName, u64>,
}

/// The offers in one message.
#[derive(Debug)]
struct Offers {
    from: PeerName,
    since: Time,
    entries: Vec<DigestEntry>,
}

impl Fetches {
    /// Returns the time at which [`Node::fetch_timeout`] is due.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.offers.keys().next().copied()
    }

    /// Forgets the requests whose time is over, and the neighbours without offers.
    pub(super) fn expire(&mut self, now: Time) {
        self.requested.retain(|_, until| *until > now);
        self.counts.retain(|_, count| *count > 0);
    }

    /// Keeps offers for later. Those above the limit come again with a later comparison.
    fn add(&mut self, mut offers: Offers, due: Time) {
        let count = self.counts.entry(offers.from).or_default();
        offers.entries.truncate(MAX_OFFERS - *count);
        offers.entries.shrink_to_fit();
        *count += offers.entries.len();
        if !offers.entries.is_empty() {
            self.offers.entry(due).or_default().push(offers);
        }
    }
}

/// Returns the additional time to wait when the records of that many origins change together.
pub(super) fn busy_delay(origins: usize) -> Duration {
    let others = u32::try_from(origins.saturating_sub(1)).unwrap_or(u32::MAX);
    ORIGIN_DELAY.saturating_mul(others).min(MAX_BUSY_DELAY)
}

/// The records of a node that signed contradictory transfers are repaired once in this many rounds.
const REPAIRS_OF_DISPUTED: usize = 8;

/// The reply to a request, split into messages.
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
    /// Remembers which records came from the disk, so that the first requests can leave them out. If the disk lacked one, the
    /// fingerprints still differ after the reply, and the next request asks for all.
    pub(super) fn note_restored(&mut self) {
        for (name, origin) in self.store.origins() {
            let is_whole = self.decoded.nodes.contains_key(&name) || self.rights.is_authority(name);
            let restored =
                origin.records().filter(|record| is_whole && record.key().kind.is_restored());
            self.fetches.restored.extend(restored.map(|record| (name, record.version())).max());
        }
        self.fetches.restored.remove(&self.name);
    }

    /// Handles the entries of a digest or an announcement.
    pub(super) fn handle_offers(
        &mut self,
        from: PeerName,
        mut entries: Vec<DigestEntry>,
        is_digest: bool,
        now: Time,
    ) {
        entries.retain(|theirs| {
            let origin = PeerName::from_bytes(theirs.origin);
            if origin == self.name && !self.own.is_reconciled(from) {
                self.reconcile(from, theirs.fingerprint);
                return false;
            }
            self.lacks_above(from, theirs).is_some()
                && (!self.disputes.concern(origin)
                    || !self.needs_repair(from, theirs)
                    || self.below(REPAIRS_OF_DISPUTED) == 0)
        });
        // No other node is likely to push the neighbour's own records first, and statements decide about all others.
        let comes_first = |entry: &mut DigestEntry| {
            let origin = PeerName::from_bytes(entry.origin);
            !is_digest && (origin == from || self.rights.is_authority(origin))
        };
        let first = entries.extract_if(.., comes_first).collect();
        self.request(Offers { from, since: now, entries: first }, now);
        let is_urgent = is_digest && self.decoded.nodes.len() <= FEW_MEMBERS;
        let due = now
            + if self.is_crowded(now) { 2 * CROWD_BATCH_DELAY } else { REQUEST_DELAY }
            + busy_delay(entries.len());
        let offers = Offers { from, since: now, entries };
        if is_urgent { self.request(offers, now) } else { self.fetches.add(offers, due) }
    }

    /// Returns the version above which a neighbour may have records of an origin that this node lacks.
    fn lacks_above(&mut self, from: PeerName, theirs: &DigestEntry) -> Option<u64> {
        let origin = PeerName::from_bytes(theirs.origin);
        let ours = self.store.entry(origin);
        if ours.is_declined() || theirs.is_declined() {
            None
        } else if ours.fingerprint == theirs.fingerprint {
            // Both have the same records, and the neighbour may know up to which version they are complete.
            if theirs.watermark > ours.watermark {
                self.store.raise_watermark(origin, theirs.watermark);
            }
            self.spread.note_known(origin, from);
            None
        } else if self.needs_repair(from, theirs) {
            Some(0)
        } else if theirs.watermark > ours.watermark {
            Some(ours.watermark)
        } else if theirs.newest > ours.newest {
            // The reply will not raise the watermark, and a long history must not start over.
            Some(if self.has_long_history(origin) { ours.newest } else { ours.watermark })
        } else {
            // The neighbour may have what this node lacks, although its watermark is lower.
            let has_gap = ours.watermark < ours.newest && theirs.newest == ours.newest;
            (has_gap && !self.has_long_history(origin)).then_some(ours.watermark)
        }
    }

    /// Returns whether the records of an origin may not fit into one reply.
    fn has_long_history(&self, origin: PeerName) -> bool {
        self.store.origin(origin).is_some_and(|it| it.weight() > MAX_ORIGIN_BYTES / 2)
    }

    /// Returns whether the versions in an entry cannot show why its records differ from this node's. Then a record was
    /// withheld from one of the two nodes, or arrived out of order. Both request all records of the origin.
    fn needs_repair(&self, from: PeerName, theirs: &DigestEntry) -> bool {
        let origin = PeerName::from_bytes(theirs.origin);
        if origin == from && theirs.watermark < theirs.newest {
            // It is still collecting its own records, and will offer them again.
            return false;
        }
        let ours = self.store.entry(origin);
        // If the origin died before any node had all its records, the watermarks may never become equal.
        let may_stay_incomplete = || {
            ours.watermark.max(theirs.watermark) < ours.newest
                && !self.topology().is_reachable(origin)
                && !self.has_long_history(origin)
        };
        ours.newest == theirs.newest
            && (ours.watermark == theirs.watermark || may_stay_incomplete())
    }

    /// Requests the offered records that are due and have not arrived.
    pub(super) fn fetch_timeout(&mut self, now: Time) {
        while let Some(due) = self.fetches.offers.first_entry().filter(|it| *it.key() <= now) {
            for offers in due.remove() {
                self.fetches
                    .counts
                    .entry(offers.from)
                    .and_modify(|count| *count -= offers.entries.len());
                if self.neighbours.contains_key(&offers.from) {
                    self.request(offers, now);
                }
            }
        }
    }

    /// Requests offered records. Those that another neighbour is asked for stay on offer.
    fn request(&mut self, mut offers: Offers, now: Time) {
        let (from, is_overdue) = (offers.from, now.since(offers.since) >= MAX_OFFER_TIME);
        let mut wanted = Vec::new();
        offers.entries.retain(|theirs| {
            let asked = self.fetches.requested.get(&PeerName::from_bytes(theirs.origin));
            if !is_overdue && asked.is_some_and(|until| *until > now) {
                return true;
            }
            if let Some(version) = self.lacks_above(from, theirs) {
                self.stats.repairs += u64::from(self.needs_repair(from, theirs));
                wanted.push(Version { origin: theirs.origin, version });
            }
            false
        });
        self.fetches.add(offers, now + REQUEST_DELAY);
        let until = now + REPLY_TIME + busy_delay(wanted.len());
        let room = MAX_ORIGINS.saturating_sub(self.fetches.requested.len());
        self.fetches
            .requested
            .extend(wanted.iter().take(room).map(|it| (PeerName::from_bytes(it.origin), until)));
        for part in wanted.chunks(MAX_DIGEST_ENTRIES) {
            let restored = part.iter().filter_map(|&Version { origin, version: first }| {
                let version = *self.fetches.restored.get(&PeerName::from_bytes(origin))?;
                (version > first).then_some(Version { origin, version })
            });
            let restored = Vec::from_iter(restored);
            if !restored.is_empty() {
                self.send(from, &Message::Restored(restored));
            }
            self.send(from, &Message::Request(part.to_vec()));
        }
    }

    /// Handles the fingerprint of this node's records at a neighbour that may have some which the disk has lost.
    pub(super) fn reconcile(&mut self, with: PeerName, fingerprint: u64) {
        if [0, self.store.entry(self.name).fingerprint].contains(&fingerprint) {
            self.own.mark_reconciled(with);
        }
        self.offer_own_records(with);
    }

    /// Offers this node's records and the statements to a neighbour. After a restart, it first requests its own, before
    /// newer versions replace them. They may contain more than this node's disk remembers.
    pub(super) fn offer_own_records(&mut self, to: PeerName) {
        let message = if self.own.is_reconciled(to) {
            let origins = self.trust().authorities.iter().map(|it| it.0).chain([self.name]);
            Message::Announcement(
                origins.map(|origin| self.offered(self.store.entry(origin))).collect(),
            )
        } else {
            Message::Request(vec![Version { origin: *self.name.as_bytes(), version: 0 }])
        };
        self.send(to, &message);
    }

    /// Remembers which records the reply to a neighbour's next request can leave out.
    pub(super) fn handle_restored(&mut self, from: PeerName, restored: &[Version]) {
        let Some(neighbour) = self.neighbours.get_mut(&from) else { return };
        let restored = restored.iter().take(MAX_DIGEST_ENTRIES);
        neighbour.restored =
            restored.map(|it| (PeerName::from_bytes(it.origin), it.version)).collect();
    }

    /// Sends the records of each origin above a version, in as many messages as are allowed.
    pub(super) fn handle_request(&mut self, to: PeerName, wanted: &[Version], now: Time) {
        let Some(neighbour) = self.neighbours.get_mut(&to) else { return };
        let restored = std::mem::take(&mut neighbour.restored);
        let mut wanted: Vec<_> =
            wanted.iter().map(|it| (PeerName::from_bytes(it.origin), it.version)).collect();
        wanted.retain(|(origin, _)| *origin != self.name || self.own.is_reconciled(to));
        // The statements of the authority decide which other records count.
        wanted.sort_by_key(|(origin, _)| !self.rights.is_authority(*origin));
        if wanted.first().is_some_and(|(origin, _)| self.rights.is_authority(*origin)) {
            // The neighbour may not know yet that this authority has replaced another one.
            self.send_urgent_statements(to);
        }
        if wanted.contains(&(to, 0)) && self.store.origin(to).is_none() {
            self.send(to, &Message::Announcement(vec![DigestEntry::nothing(&to)]));
        }
        let mut reply = Reply::default();
        let is_complete = self.fill_reply(&mut reply, to, &wanted, &restored, now).is_some();
        let last = reply.messages.len().saturating_sub(1);
        for (at, delta) in reply.messages.into_iter().enumerate() {
            self.send(to, &Message::Delta(Delta { more: !is_complete && at == last, ..delta }));
        }
        if is_complete && !restored.is_empty() {
            // Runs with gaps raise no watermarks, but equal fingerprints do.
            let entries =
                restored.into_keys().map(|origin| self.offered(self.store.entry(origin))).collect();
            self.send(to, &Message::Announcement(entries));
        }
    }

    /// Returns `None` if not all records fit.
    fn fill_reply(
        &mut self,
        reply: &mut Reply,
        to: PeerName,
        wanted: &[(PeerName, u64)],
        restored: &BTreeMap<PeerName, u64>,
        now: Time,
    ) -> Option<()> {
        let may_be_cut = self.has_long_history(to);
        let replies = &mut self.neighbours.get_mut(&to)?.replies;
        let mut may_send = |record: &Record| {
            let is_left = replies.is_left(REPLIES, now.since_start());
            if is_left {
                replies.take(REPLIES, record.size(), now.since_start());
            } else {
                // The neighbour compares again, and gets the rest later.
                self.stats.replies_shortened += 1;
            }
            is_left
        };
        // The neighbour may not know yet that these origins are members. It refuses a grant to an unknown node, so all
        // certificates come first.
        let unknown =
            wanted.iter().filter(|(name, from)| *from == 0 && !restored.contains_key(name));
        for record in unknown.filter_map(|(name, _)| self.store.get(*name, &Key::of(Kind::NODE))) {
            if !may_send(record) {
                return Some(());
            }
            reply.add(record, record.version())?;
        }
        for &(name, first) in wanted {
            let Some(origin) = self.store.origin(name) else { continue };
            // The newest record shows that the request was answered.
            let known =
                restored.get(&name).map_or(0, |it| origin.newest().saturating_sub(1).min(*it));
            for record in origin
                .after(first)
                .filter(|it| it.version() > known || !it.key().kind.is_restored())
            {
                // A restarted node takes a run from 0 for the end of its own records.
                let from = match name == to {
                    true if may_be_cut || record.version() == origin.newest() => first,
                    true => record.version(),
                    false => origin.previous(record.version()),
                };
                if !may_send(record) {
                    return Some(());
                }
                reply.add(record, from)?;
            }
        }
        Some(())
    }

    /// Handles requested records.
    pub(super) fn handle_delta(
        &mut self,
        from: PeerName,
        delta: Delta,
        now: Time,
    ) -> Result<(), MessageError> {
        let mut learned = false;
        let mut result = Ok(());
        for run in delta.runs {
            let is_whole = run.from == 0;
            for (record, is_new) in self.merge_run(run, from, true, now, &mut result) {
                let origin = record.origin();
                self.fetches.restored.remove(&origin);
                if is_whole && origin == self.name && self.own.mark_reconciled(from) {
                    self.offer_own_records(from);
                }
                if !is_new {
                    continue;
                }
                learned = true;
                if origin == from {
                    // The neighbour has just joined the mesh, so the others lack its records too.
                    self.spread.add(record, Some(from));
                } else {
                    self.spread.announce(origin, vec![from, origin]);
                    if self.is_caught_up() {
                        self.spread.note_fetched(&record, now);
                    }
                }
            }
        }
        if delta.more || learned && self.decoded.nodes.len() <= FEW_MEMBERS {
            self.resync_with(from, now);
        }
        result
    }
}
