//! The record store: the latest record of each key, and the version up to which each origin is complete.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use sha2::{Digest as _, Sha256};
use weft_crypto::PeerName;
use weft_rate::Allowance;

use crate::{
    Time,
    limits::{
        CHANGES, MAX_ORIGIN_BYTES, MAX_ORIGINS, MAX_RECORDS_PER_ORIGIN, MAX_STATEMENT_BYTES,
        MAX_STORE_BYTES, MIN_CHANGE, ORIGIN_WEIGHT, REFUSALS_TIME, TRANSFER_BYTES,
    },
    message::{BUCKETS, DigestEntry, bucket_of, names_in_bucket},
    record::{Key, Kind, Record},
};

/// The records that a node has. Within the limits, merging is commutative, associative and idempotent.
#[derive(Debug, Default)]
pub(crate) struct Store {
    origins: BTreeMap<PeerName, Origin>,
    bytes: usize,
    /// The number of transfers that each origin may have beyond its limits.
    extra_transfers: usize,
    /// The number of origins that were ever added.
    added: u64,
    /// The origins whose records were dropped because the store was full. Invariant: at most [`MAX_ORIGINS`], and none
    /// of them is in `origins`.
    declined: BTreeSet<PeerName>,
    /// For each origin that exceeded a limit, the number of refused records, and the time of the last one.
    refused: BTreeMap<PeerName, (u64, Time)>,
    /// The hash of each bucket's content. `None` if it has changed since the last [`Self::summary`].
    hashes: [Option<u64>; BUCKETS],
}

/// The records of one origin.
#[derive(Debug, Default)]
pub(crate) struct Origin {
    /// The records, sorted by key. Most origins have few, for which a tree would take several times the memory.
    records: Vec<Arc<Record>>,
    /// The same records, sorted by version and key.
    by_version: Vec<Arc<Record>>,
    /// The highest version up to which all live records are stored.
    ///
    /// Invariant: at most the highest version in `by_version`. A peer therefore cannot raise it above what the origin
    /// has signed.
    watermark: u64,
    /// The sum, modulo 2^64, of the records' fingerprints. Equal sets of records have equal sums.
    fingerprint: u64,
    bytes: usize,
    /// The position of this origin in the order in which origins were added.
    added: u64,
    changes: Allowance,
}

/// A record does not fit into the store, with the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NoRoom(pub(crate) &'static str);

impl Store {
    /// Returns the record with this origin and key.
    pub(crate) fn get(&self, origin: PeerName, key: &Key) -> Option<&Arc<Record>> {
        let origin = self.origins.get(&origin)?;
        origin.records.get(origin.position(key).ok()?)
    }

    /// Returns the records of an origin.
    pub(crate) fn origin(&self, origin: PeerName) -> Option<&Origin> {
        self.origins.get(&origin)
    }

    /// Returns the records of an origin, sorted by key.
    pub(crate) fn records_of(&self, origin: PeerName) -> impl Iterator<Item = &Arc<Record>> {
        self.origin(origin).into_iter().flat_map(Origin::records)
    }

    /// Describes the records of an origin for a neighbour.
    pub(crate) fn entry(&self, name: PeerName) -> DigestEntry {
        match self.origin(name) {
            Some(origin) => origin.entry(name),
            None if self.is_declined(name) => DigestEntry::declined(&name),
            None => DigestEntry::nothing(&name),
        }
    }

    /// Returns the length of all records in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns all origins, sorted by name.
    pub(crate) fn origins(&self) -> impl Iterator<Item = (PeerName, &Origin)> {
        self.origins.iter().map(|(name, origin)| (*name, origin))
    }

    /// Returns the origins between two names, both included.
    pub(crate) fn origins_between(
        &self,
        low: PeerName,
        high: PeerName,
    ) -> impl Iterator<Item = (PeerName, &Origin)> {
        // `BTreeMap::range` panics if the end is before the start.
        let high = high.max(low);
        self.origins.range(low..=high).map(|(name, origin)| (*name, origin))
    }

    /// Returns whether merging the record would change anything. If not, there is no need to verify its signature.
    pub(crate) fn is_newer(&self, record: &Record) -> bool {
        self.get(record.origin(), record.key()).is_none_or(|held| held.rank() < record.rank())
    }

    /// Returns whether a record needs room that the store does not have, so that other origins must give way.
    pub(crate) fn is_full_for(&self, record: &Record) -> bool {
        self.bytes + record.size() > MAX_STORE_BYTES
            || self.origins.len() >= MAX_ORIGINS && !self.origins.contains_key(&record.origin())
    }

    /// Returns whether less than a sixteenth of the room is left. Origins give way until this is false, so that it does
    /// not happen for every record.
    pub(crate) fn is_nearly_full(&self) -> bool {
        let nearly = |limit: usize| limit - limit / 16;
        self.bytes > nearly(MAX_STORE_BYTES) || self.origins.len() > nearly(MAX_ORIGINS)
    }

    /// Removes all records of an origin, and refuses new ones until [`Self::accept_declined`].
    pub(crate) fn decline(&mut self, origin: PeerName) {
        self.remove_origin(origin);
        if self.declined.len() >= MAX_ORIGINS {
            self.declined.clear();
        }
        self.declined.insert(origin);
    }

    /// Returns the declined origins between two names, both included.
    pub(crate) fn declined_between(
        &self,
        low: PeerName,
        high: PeerName,
    ) -> impl Iterator<Item = PeerName> {
        self.declined.range(low..=high.max(low)).copied()
    }

    /// Returns whether the records of an origin are refused.
    pub(crate) fn is_declined(&self, origin: PeerName) -> bool {
        self.declined.contains(&origin)
    }

    /// Accepts the records of an origin again, because it has connected to this node.
    pub(crate) fn accept(&mut self, origin: PeerName) {
        self.declined.remove(&origin);
    }

    /// Accepts the records of all origins again if at least half of the room is free, or else of those that are needed.
    pub(crate) fn accept_declined(&mut self, is_needed: impl Fn(PeerName) -> bool) {
        if self.bytes < MAX_STORE_BYTES / 2 && self.origins.len() < MAX_ORIGINS / 2 {
            self.declined.clear();
        }
        self.declined.retain(|origin| !is_needed(*origin));
    }

    /// Raises the limits of each origin by a number of transfers.
    pub(crate) fn allow_transfers(&mut self, count: usize) {
        self.extra_transfers = self.extra_transfers.max(count);
    }

    /// Returns the maximum number and length of an origin's records, if it writes some of this kind.
    fn limits(&self, kind: Kind) -> (usize, usize) {
        let extra = self.extra_transfers;
        match kind {
            Kind::STATEMENT => (usize::MAX, MAX_STATEMENT_BYTES),
            _ => (MAX_RECORDS_PER_ORIGIN + extra, MAX_ORIGIN_BYTES + extra * TRANSFER_BYTES),
        }
    }

    /// Returns whether an origin may change a record now.
    pub(crate) fn may_change(&self, origin: PeerName, now: Time) -> bool {
        self.origins
            .get(&origin)
            .is_none_or(|origin| origin.changes.is_left(CHANGES, now.since_start()))
    }

    /// Counts a change of a record towards the rate of its origin. The history of removals does not count, because a new
    /// node needs all of it at once.
    pub(crate) fn note_change(&mut self, record: &Record, now: Time) {
        let Some(origin) = self.origins.get_mut(&record.origin()) else { return };
        match record.key().kind {
            Kind::STATEMENT => {}
            Kind::TRANSFER if origin.records.len() <= self.extra_transfers => {}
            _ => origin.changes.take(CHANGES, record.size().max(MIN_CHANGE), now.since_start()),
        }
    }

    /// Uses up what an origin may write at once.
    pub(crate) fn slow_down(&mut self, origin: PeerName, now: Time) {
        if let Some(origin) = self.origins.get_mut(&origin) {
            origin.changes.take(CHANGES, 2 * MAX_ORIGIN_BYTES, now.since_start());
        }
    }

    /// Counts a record that was refused because its origin exceeded a limit.
    pub(crate) fn note_refused(&mut self, origin: PeerName, now: Time) {
        if self.origins.contains_key(&origin) {
            let refused = self.refused.entry(origin).or_default();
            *refused = (refused.0 + 1, now);
        }
    }

    /// Returns the origins that exceeded a limit, each with the number of refused records.
    pub(crate) fn refusals(&self) -> impl Iterator<Item = (PeerName, u64)> {
        self.refused.iter().map(|(origin, (count, _))| (*origin, *count))
    }

    /// Forgets refusals after [`REFUSALS_TIME`] without a new one.
    pub(crate) fn forget_refusals(&mut self, now: Time) {
        self.refused.retain(|_, (_, last)| now.since(*last) <= REFUSALS_TIME);
    }

    /// Merges a record with a valid signature. Returns false if the stored record is at least as new.
    ///
    /// # Errors
    /// The record does not fit. Nothing was changed.
    pub(crate) fn merge(&mut self, record: Arc<Record>) -> Result<bool, NoRoom> {
        if !self.is_newer(&record) {
            return Ok(false);
        }
        let size = record.size();
        let freed = self.get(record.origin(), record.key()).map_or(0, |held| held.size());
        if self.bytes - freed + size > MAX_STORE_BYTES {
            return Err(NoRoom("the store is full"));
        }
        match self.origins.get(&record.origin()) {
            None if self.origins.len() >= MAX_ORIGINS => return Err(NoRoom("too many origins")),
            None => {}
            Some(origin) => {
                let (max_records, max_bytes) = self.limits(record.key().kind);
                if origin.bytes - freed + size > max_bytes {
                    return Err(NoRoom("the origin's records take too much"));
                }
                if freed == 0 && origin.records.len() >= max_records {
                    return Err(NoRoom("the origin has too many records"));
                }
            }
        }
        self.bytes = self.bytes - freed + size;
        self.forget_hash(record.origin());
        self.declined.remove(&record.origin());
        let added = &mut self.added;
        let origin = self.origins.entry(record.origin()).or_insert_with(|| {
            *added += 1;
            Origin { added: *added, ..Origin::default() }
        });
        origin.insert(record);
        Ok(true)
    }

    /// Replaces the record with the same origin and key, whichever has the higher rank.
    pub(crate) fn replace(&mut self, record: Arc<Record>) {
        self.forget_hash(record.origin());
        if let Some(origin) = self.origins.get_mut(&record.origin()) {
            self.bytes -= origin.bytes;
            origin.insert(record);
            // The record may have an older version than the one before.
            origin.watermark = origin.watermark.min(origin.newest());
            self.bytes += origin.bytes;
        }
    }

    /// Removes all records of an origin.
    pub(crate) fn remove_origin(&mut self, origin: PeerName) {
        self.forget_hash(origin);
        self.refused.remove(&origin);
        if let Some(removed) = self.origins.remove(&origin) {
            self.bytes -= removed.bytes;
        }
    }

    /// Records that all live records of an origin up to version `to` are stored. Values above the highest stored
    /// version are ignored.
    pub(crate) fn raise_watermark(&mut self, origin: PeerName, to: u64) {
        if let Some(origin) = self.origins.get_mut(&origin) {
            origin.raise_watermark(to);
        }
    }

    /// Records that an origin has no live records between two versions other than those in the store. This raises the
    /// watermark if it is complete up to the first version.
    pub(crate) fn close_gap(&mut self, origin: PeerName, from: u64, to: u64) {
        if let Some(origin) = self.origins.get_mut(&origin)
            && from <= origin.watermark
        {
            origin.raise_watermark(to);
        }
    }

    /// Records that any record of an origin may be missing.
    pub(crate) fn reset_watermark(&mut self, origin: PeerName) {
        if let Some(origin) = self.origins.get_mut(&origin) {
            origin.watermark = 0;
        }
    }

    /// Returns a hash of each bucket's content, or 0 for an empty bucket.
    pub(crate) fn summary(&mut self) -> [u64; BUCKETS] {
        for (bucket, hash) in (0..).zip(&mut self.hashes) {
            hash.get_or_insert_with(|| hash_of_bucket(&self.origins, bucket));
        }
        self.hashes.map(Option::unwrap_or_default)
    }

    fn forget_hash(&mut self, origin: PeerName) {
        if let Some(hash) = self.hashes.get_mut(bucket_of(origin.as_bytes())) {
            *hash = None;
        }
    }

    /// Panics if the indexes do not match the records.
    pub(crate) fn check_invariants(&self) {
        let mut bytes = 0;
        for (name, origin) in self.origins() {
            assert!(origin.records.iter().all(|record| record.origin() == name));
            assert!(origin.records.is_sorted_by(|a, b| a.key() < b.key()));
            let mut by_version = origin.records.clone();
            by_version.sort_by_key(|record| record.version());
            assert_eq!(origin.by_version, by_version);
            assert!(origin.watermark <= origin.newest());
            let sum = origin
                .records
                .iter()
                .fold(0, |sum: u64, record| sum.wrapping_add(record.fingerprint()));
            assert_eq!(origin.fingerprint, sum);
            assert_eq!(origin.bytes, origin.records.iter().map(|record| record.size()).sum());
            assert!(origin.records.iter().any(|it| origin.bytes <= self.limits(it.key().kind).1));
            bytes += origin.bytes;
        }
        for (bucket, hash) in (0..).zip(&self.hashes) {
            assert!(hash.is_none_or(|hash| hash == hash_of_bucket(&self.origins, bucket)));
        }
        assert_eq!(self.bytes, bytes);
        assert!(bytes <= MAX_STORE_BYTES);
        assert!(self.declined.len() <= MAX_ORIGINS);
        assert!(self.declined.iter().all(|name| !self.origins.contains_key(name)));
    }
}

/// Returns the hash of the origins in a bucket, or 0 if there are none.
fn hash_of_bucket(origins: &BTreeMap<PeerName, Origin>, bucket: u8) -> u64 {
    let mut origins = origins.range(names_in_bucket(bucket)).peekable();
    if origins.peek().is_none() {
        return 0;
    }
    let mut hasher = Sha256::new();
    for (name, origin) in origins {
        hasher.update(name.as_bytes());
        hasher.update(origin.fingerprint.to_le_bytes());
    }
    let [a, b, c, d, e, f, g, h, ..]: [u8; 32] = hasher.finalize().into();
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}

impl Origin {
    /// Describes the records for a neighbour.
    pub(crate) fn entry(&self, name: PeerName) -> DigestEntry {
        let Self { watermark, fingerprint, .. } = *self;
        DigestEntry { origin: *name.as_bytes(), watermark, newest: self.newest(), fingerprint }
    }

    /// Returns the highest version up to which all live records are stored.
    #[cfg(test)]
    pub(crate) fn watermark(&self) -> u64 {
        self.watermark
    }

    /// Returns the sum of the live records' fingerprints.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Returns the room that the origin takes when the room is shared, in bytes.
    pub(crate) fn weight(&self) -> usize {
        self.bytes + ORIGIN_WEIGHT
    }

    /// Returns the position of this origin in the order in which origins were added.
    pub(crate) fn added(&self) -> u64 {
        self.added
    }

    /// Returns the highest stored version.
    pub(crate) fn newest(&self) -> u64 {
        self.by_version.last().map_or(0, |record| record.version())
    }

    /// Returns the records, sorted by key.
    pub(crate) fn records(&self) -> impl Iterator<Item = &Arc<Record>> {
        self.records.iter()
    }

    /// Returns the records above a version, sorted by version.
    pub(crate) fn after(&self, version: u64) -> impl Iterator<Item = &Arc<Record>> {
        self.by_version.iter().skip(self.by_version.partition_point(|it| it.version() <= version))
    }

    /// Returns the version of the live record before this version, or 0 if there is none. If this node may lack a record
    /// between the two, it returns `version` itself.
    pub(crate) fn previous(&self, version: u64) -> u64 {
        if version > self.watermark {
            return version;
        }
        let older = self.by_version.partition_point(|record| record.version() < version);
        self.by_version.iter().take(older).next_back().map_or(0, |record| record.version())
    }

    /// Returns the position of a key in `records`, or that at which it belongs.
    fn position(&self, key: &Key) -> Result<usize, usize> {
        self.records.binary_search_by(|record| record.key().cmp(key))
    }

    /// Returns the position in `by_version` at which a record is or belongs.
    fn position_by_version(&self, record: &Record) -> usize {
        self.by_version
            .partition_point(|it| (it.version(), it.key()) < (record.version(), record.key()))
    }

    fn insert(&mut self, record: Arc<Record>) {
        let version = record.version();
        let found = self.position(record.key());
        if let Ok(at) = found {
            let old = self.records.remove(at);
            self.by_version.remove(self.position_by_version(&old));
            self.bytes -= old.size();
            self.fingerprint = self.fingerprint.wrapping_sub(old.fingerprint());
        }
        self.bytes += record.size();
        self.fingerprint = self.fingerprint.wrapping_add(record.fingerprint());
        self.by_version.insert(self.position_by_version(&record), Arc::clone(&record));
        self.records.insert(found.unwrap_or_else(|at| at), record);
        // All records up to the previous version are stored, so now all up to this one are.
        if version == self.watermark.saturating_add(1) {
            self.watermark = version;
        }
    }

    fn raise_watermark(&mut self, to: u64) {
        self.watermark = self.watermark.max(to.min(self.newest()));
    }
}
