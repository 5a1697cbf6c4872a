//! This node's own records: their versions, and their durability before other nodes see them.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use weft_crypto::PeerName;

use super::{
    Node,
    permanent::PermanentRecords,
    saved::{Change, Restored, Snapshot},
};
use crate::{
    DiskWrite, Event, Feature, Groups, Level, Persist, Time, Writer,
    codec::{self, Fields},
    credentials,
    ipam::{AllocatorRecord, Ipam, Publish, Transfer},
    limits::{MAX_STAGED, MAX_TEXT, VERSION_BLOCK},
    membership::{NodeInfo, encode_links},
    record::{Key, Kind, Record},
    store::Store,
    text::cut_text,
};

/// The versions and the durability of this node's records.
///
/// No version is ever used twice. The disk holds a ceiling above all used versions, and each write raises it by a whole
/// block. New records wait in one queue, so they enter the store in the order of their versions. Each waits for the
/// write that it depends on. Only [`Self::expedite`] changes the order.
#[derive(Debug, Default)]
pub(super) struct OwnRecords {
    next_version: u64,
    /// The version ceiling that is on disk.
    ceiling: u64,
    /// The ceilings of the writes in progress, by token.
    ceilings: VecDeque<(u64, u64)>,
    staged: VecDeque<Staged>,
    /// The token of the next write.
    next_token: u64,
    persisted: u64,
    persist_needed: bool,
    /// The versions of the records written since the start, or `None` before the first snapshot.
    written: Option<BTreeMap<Key, u64>>,
    /// The neighbours that have no own record which this node's disk lost. `None` means all neighbours, because there
    /// was no earlier state to lose.
    reconciled: Option<BTreeSet<PeerName>>,
    permanent: PermanentRecords,
    /// The permanent records that the next write contains.
    unwritten: Vec<Arc<Record>>,
    /// This software, and the feature level that the node uses.
    writer: Writer,
    /// The added fields of the snapshot. Call [`Self::replace_disk`] after a change.
    pub(super) fields: Fields,
    /// The records of [`Kind::RETAINED`]. Call it after a change of these too.
    pub(super) retained: Vec<Record>,
    /// The own object records while this node may write none. They are in the snapshot, but not in the store.
    pub(super) withdrawn: BTreeMap<Key, Arc<Record>>,
}

#[derive(Debug)]
struct Staged {
    /// The token of the write that must be durable first; 0 means none.
    token: u64,
    record: Arc<Record>,
}

impl OwnRecords {
    pub(super) fn new(version: &str) -> Self {
        let writer = Writer { level: Level::FIRST, version: cut_text(version, MAX_TEXT) };
        Self { next_version: 1, next_token: 1, writer, ..Self::default() }
    }

    /// Returns the feature level that this node uses.
    pub(super) fn level(&self) -> Level {
        self.writer.level
    }

    /// Raises that level. The next write is a snapshot, so the disk names the level before it has anything that needs it.
    pub(super) fn set_level(&mut self, level: Level) {
        self.writer.level = level;
        self.replace_disk();
    }

    /// Returns whether a permanent record may be written to disk. The first release cannot start with one that it lacks.
    fn may_write(&self, record: &Record) -> bool {
        self.level() >= Feature::EXTENSIONS.level || !record.key().kind.is_added_permanent()
    }

    pub(super) fn permanent(&self) -> &PermanentRecords {
        &self.permanent
    }

    /// Adds a permanent record, which the next write contains.
    pub(super) fn add_permanent(&mut self, record: Arc<Record>) {
        self.permanent.insert(&record);
        if self.may_write(&record) {
            self.unwritten.push(record);
            self.persist_needed = true;
        }
    }

    /// Removes and returns the own records of a kind that wait for the disk.
    pub(super) fn unstage(&mut self, kind: Kind) -> Vec<Arc<Record>> {
        let staged = std::mem::take(&mut self.staged).into_iter();
        let (removed, kept) = staged.partition(|it| it.record.key().kind == kind);
        self.staged = kept;
        removed.into_iter().map(|staged| staged.record).collect()
    }

    /// Lets the latest record pass those that wait for the disk, if it has this kind and depends on no write itself.
    pub(super) fn expedite(&mut self, kind: Kind) {
        let is_free =
            |last: &Staged| last.record.key().kind == kind && self.is_persisted(last.token);
        if self.staged.back().is_some_and(is_free)
            && let Some(record) = self.unstage(kind).pop()
        {
            self.staged.push_front(Staged { token: 0, record });
        }
    }

    /// Replaces everything on disk with the next write, so that it no longer contains what this node has forgotten.
    pub(super) fn replace_disk(&mut self) {
        self.written = None;
        self.persist_needed = true;
    }

    /// Forgets the permanent records of a node that have one of some kinds. Returns whether there were any.
    pub(super) fn forget(&mut self, node: PeerName, is_dropped: impl Fn(Kind) -> bool) -> bool {
        self.unwritten.retain(|it| it.origin() != node || !is_dropped(it.key().kind));
        self.permanent.forget(node, is_dropped)
    }

    pub(super) fn restored(restored: &Restored, version: &str) -> Self {
        let mut own = Self::new(version);
        own.next_version = restored.ceiling.saturating_add(1);
        own.ceiling = restored.ceiling;
        own.reconciled = Some(BTreeSet::new());
        own.writer.level = restored.level;
        own.fields = restored.fields.clone();
        own
    }

    /// Returns whether new durable records may replace those that `peer` has.
    pub(super) fn is_reconciled(&self, peer: PeerName) -> bool {
        self.reconciled.as_ref().is_none_or(|reconciled| reconciled.contains(&peer))
    }

    /// Records that this node knows all own records that `peer` has. Returns whether that is new.
    pub(super) fn mark_reconciled(&mut self, peer: PeerName) -> bool {
        self.reconciled.as_mut().is_some_and(|reconciled| reconciled.insert(peer))
    }

    /// Requests a write, because durable state has changed. Returns the token to wait for.
    pub(super) fn need_persist(&mut self) -> u64 {
        self.persist_needed = true;
        self.next_token
    }

    /// Returns the token that covers the current state: that of the next write if one is needed, otherwise that of the
    /// last one.
    pub(super) fn covering_token(&self) -> u64 {
        if self.persist_needed { self.next_token } else { self.next_token - 1 }
    }

    /// Returns whether all own records are durable and published.
    pub(super) fn is_published(&self) -> bool {
        self.staged.is_empty()
    }

    pub(super) fn is_persisted(&self, token: u64) -> bool {
        token <= self.persisted
    }

    pub(super) fn poll_persist(
        &mut self,
        name: PeerName,
        store: &Store,
        ipam: &mut Ipam,
    ) -> Option<Persist> {
        if !std::mem::take(&mut self.persist_needed) {
            return None;
        }
        let ceiling = self.next_ceiling();
        let change = ipam.change();
        let records = self.durable_records(name, store);
        let versions =
            records.iter().map(|(key, record)| ((*key).clone(), record.version())).collect();
        let what = match &self.written {
            // The first write after a start is a snapshot, because restoring may have changed the state.
            None => DiskWrite::Snapshot(self.snapshot(name, store, ipam)),
            Some(written) => {
                let new = |(key, record): &(&Key, &Arc<Record>)| {
                    written.get(*key).is_none_or(|version| *version != record.version())
                };
                let changed = records.into_iter().filter(new).map(|(_, record)| record);
                let records = changed.chain(&self.unwritten);
                let records = records.map(|record| record.signed().clone()).collect();
                DiskWrite::Append(codec::encode(&Change { ceiling, records, ipam: change }))
            }
        };
        self.written = Some(versions);
        self.unwritten.clear();
        let token = self.next_token;
        self.next_token += 1;
        self.ceilings.push_back((token, ceiling));
        Some(Persist { token, what })
    }

    /// Returns a snapshot of all state that must survive a crash.
    pub(super) fn snapshot(&self, name: PeerName, store: &Store, ipam: &Ipam) -> Vec<u8> {
        let records = self.durable_records(name, store);
        let permanent = self.permanent.iter().filter(|record| self.may_write(record));
        let records = records.into_values().chain(permanent).chain(self.withdrawn.values());
        let records = records.map(Arc::as_ref).chain(&self.retained);
        let snapshot = Snapshot {
            name: *name.as_bytes(),
            ceiling: self.next_ceiling(),
            records: records.map(|record| record.signed().clone()).collect(),
            ipam: ipam.snapshot(),
            fields: self.fields.clone(),
        };
        snapshot.to_bytes(&self.writer)
    }

    fn next_ceiling(&self) -> u64 {
        self.next_version.saturating_add(VERSION_BLOCK)
    }

    /// Returns the latest own records that depend on durable state, except for the permanent ones.
    fn durable_records<'a>(
        &'a self,
        name: PeerName,
        store: &'a Store,
    ) -> BTreeMap<&'a Key, &'a Arc<Record>> {
        let held = store.records_of(name);
        let staged = self.staged.iter().map(|staged| &staged.record);
        // The staged records are newer, so they come last and replace the others.
        held.chain(staged)
            .filter(|record| record.key().kind.is_durable() && !record.key().kind.is_permanent())
            .map(|record| (record.key(), record))
            .collect()
    }

    pub(super) fn persisted(&mut self, token: u64) {
        // Ignore tokens that were never returned.
        self.persisted = self.persisted.max(token.min(self.next_token - 1));
        while let Some(&(token, ceiling)) = self.ceilings.front()
            && token <= self.persisted
        {
            self.ceiling = self.ceiling.max(ceiling);
            self.ceilings.pop_front();
        }
    }

    /// Returns the latest own record of a key, from the queue or the store.
    fn newest<'a>(
        &'a self,
        name: PeerName,
        key: &Key,
        store: &'a Store,
    ) -> Option<&'a Arc<Record>> {
        let staged = self.staged.iter().rev().map(|staged| &staged.record);
        staged.into_iter().find(|record| record.key() == key).or_else(|| store.get(name, key))
    }

    /// Returns the token of the write that raises the ceiling to `version`, or 0 if the ceiling on disk is high enough.
    fn token_for(&mut self, version: u64) -> u64 {
        if version.saturating_add(VERSION_BLOCK / 4) > self.highest_ceiling() {
            // Write early, so that the next records need not wait.
            self.persist_needed = true;
        }
        if version <= self.ceiling {
            return 0;
        }
        let in_flight = self.ceilings.iter().find(|(_, ceiling)| version <= *ceiling);
        in_flight.map_or(self.next_token, |(token, _)| *token)
    }

    fn highest_ceiling(&self) -> u64 {
        self.ceilings.back().map_or(self.ceiling, |(_, ceiling)| *ceiling)
    }
}

/// Returns the transfers among the restored records, each with its writer and its number.
pub(super) fn transfers(
    records: &[Record],
) -> impl Iterator<Item = (PeerName, u32, Transfer)> + '_ {
    records.iter().filter_map(|record| {
        let (number, transfer) = read_transfer(record)?;
        Some((record.origin(), number, transfer))
    })
}

/// Reads a record of [`Kind::TRANSFER`].
pub(super) fn read_transfer(record: &Record) -> Option<(u32, Transfer)> {
    let number = <[u8; 4]>::try_from(record.key().name.as_slice()).ok()?;
    let is_transfer = record.key().kind == Kind::TRANSFER;
    let transfer = codec::decode_exact(record.value().filter(|_| is_transfer)?).ok()?;
    Some((u32::from_be_bytes(number), transfer))
}

impl Node {
    /// Restores the own records of the previous run.
    pub(super) fn restore_own(&mut self, mut records: Vec<Record>, now: Time) {
        self.own.retained = records.extract_if(.., |it| it.key().kind == Kind::RETAINED).collect();
        records.retain(|it| !it.key().kind.is_added_permanent() || self.outlives(it.origin()));
        records.sort_by_key(Record::version);
        for record in records {
            let version = record.version();
            let record = Arc::new(record);
            if record.key().kind.is_permanent() {
                self.own.add_permanent(Arc::clone(&record));
            }
            if record.key().kind.is_added_permanent() {
                self.apply(&record, now);
            }
            if record.origin() != self.name {
                let _ = self.store.merge(record);
                continue;
            }
            // This cannot fail, because own records are always within the limits.
            let _ = self.store.merge(Arc::clone(&record));
            self.store.raise_watermark(self.name, version);
            self.restore_object(&record);
            if record.key().kind == Kind::ALLOCATOR
                && let Ok(Some(own)) = record.value_as::<AllocatorRecord>()
            {
                self.ipam.restore_trustee(own.trustee);
            }
            if record.key().kind == Kind::DISPUTES {
                // This node wrote the record, so it is valid.
                let _ = self.handle_votes(&record, now);
            }
        }
    }

    pub(super) fn publish_node(&mut self) {
        let info = NodeInfo {
            nickname: cut_text(&self.config.nickname, MAX_TEXT),
            version: cut_text(&self.config.version, MAX_TEXT),
            boot_id: self.config.boot_id,
            port: self.config.port,
            certificates: credentials::pack(&self.trust().certificates),
            copies: self.copies.found().to_vec(),
            fields: self.features.node_fields.clone(),
        };
        self.stage(Key::of(Kind::NODE), Some(codec::encode(&info)));
    }

    pub(super) fn publish_links(&mut self, now: Time) {
        let links = self.own_links();
        self.links.published(&links, now);
        self.events.push_back(Event::LinksChanged);
        self.stage_if_new(Key::of(Kind::LINKS), Some(encode_links(&links)));
    }

    /// Announces the broadcast and multicast that this node receives. Announcing the same value again has no effect.
    pub fn set_groups(&mut self, groups: Groups, now: Time) {
        // Others would not believe it.
        let groups = if groups.check().is_ok() { groups } else { Groups::All };
        self.stage_if_new(Key::of(Kind::GROUPS), Some(codec::encode(&groups)));
        self.settle(now);
    }

    pub(super) fn publish_ipam(&mut self, publish: Publish) {
        let (kind, value) = match publish {
            Publish::Transfer(number, transfer) => {
                return self.stage(Key::transfer(number), Some(codec::encode(&transfer)));
            }
            Publish::Allocator(record) => (Kind::ALLOCATOR, Some(codec::encode(&record))),
            Publish::Request(request) => {
                (Kind::REQUEST, request.map(|request| codec::encode(&request)))
            }
            Publish::Paxos(paxos) => (Kind::PAXOS, Some(codec::encode(&paxos))),
            Publish::Acks(acks) => (Kind::ACK, (!acks.is_empty()).then(|| codec::encode(&acks))),
        };
        self.stage_if_new(Key::of(kind), value);
    }

    /// Like [`Self::stage`], unless the latest record has the same value.
    pub(super) fn stage_if_new(&mut self, key: Key, value: Option<Vec<u8>>) {
        let same = match self.own.newest(self.name, &key, &self.store) {
            Some(newest) => newest.value() == value.as_deref(),
            None => value.is_none(),
        };
        if !same {
            self.stage(key, value);
        }
    }

    /// Creates the next own record. It enters the store once the write that it depends on is durable.
    pub(super) fn stage(&mut self, key: Key, value: Option<Vec<u8>>) {
        let token = if key.kind.is_durable() { self.own.need_persist() } else { 0 };
        self.stage_after(token, key, value);
    }

    /// Like [`Self::stage`], for a record that is not saved itself, but depends on the state so far.
    pub(super) fn stage_when_durable(&mut self, key: Key, value: Option<Vec<u8>>) {
        self.stage_after(self.own.covering_token(), key, value);
    }

    fn stage_after(&mut self, token: u64, key: Key, value: Option<Vec<u8>>) {
        let version = self.own.next_version;
        self.own.next_version = version.saturating_add(1);
        let token = token.max(self.own.token_for(version));
        let record = Arc::new(Record::sign(&self.identity, key, version, value));
        if record.key().kind.is_permanent() {
            self.own.add_permanent(Arc::clone(&record));
        }
        if self.own.staged.len() >= MAX_STAGED {
            // The disk is stuck. Other nodes do not need the records that were already replaced.
            self.own.staged.retain(|staged| staged.record.key() != record.key());
        }
        self.own.staged.push_back(Staged { token, record });
    }

    /// Moves the own records that are durable into the store, and queues them for pushing.
    pub(super) fn commit_own(&mut self, now: Time) {
        let mut ready: BTreeMap<Key, Arc<Record>> = BTreeMap::new();
        while let Some(staged) = self.own.staged.front()
            && self.own.is_persisted(staged.token)
            && let Some(staged) = self.own.staged.pop_front()
        {
            ready.insert(staged.record.key().clone(), staged.record);
        }
        for record in ready.into_values() {
            match self.store_record(&record, now) {
                Ok(_) => {
                    self.apply(&record, now);
                    self.spread.add(record, None);
                }
                Err(no_room) => {
                    self.stats.records_no_room += 1;
                    tracing::warn!(key = ?record.key(), why = no_room.0, "own record does not fit");
                }
            }
        }
        // Every version below those in the queue is either here or was replaced.
        let waiting = self.own.staged.front().map(|staged| staged.record.version());
        self.store
            .raise_watermark(self.name, waiting.map_or(u64::MAX, |first| first.saturating_sub(1)));
    }

    /// Handles a record of this node that a neighbour has. Anti-entropy replaces older ones. A newer one comes from a
    /// previous run that the disk has lost. Grants and accepted ranges in it must not be lost.
    pub(super) fn handle_own_record(&mut self, record: &Record, now: Time) {
        self.look_for_copy(record);
        let key = record.key();
        let newest = self.own.newest(self.name, key, &self.store);
        let older = newest.is_some_and(|newest| newest.rank() >= record.rank());
        if older && !self.shared.is_lost(record) {
            return;
        }
        let mine = newest.map(|newest| newest.value().map(<[u8]>::to_vec));
        let forgotten = record.version() > self.own.highest_ceiling() || key.kind.is_durable();
        if record.version() >= self.own.next_version {
            self.own.next_version = record.version().saturating_add(1);
        }
        if key.kind == Kind::OBJECT && !self.may_write_objects() {
            // The neighbour does not know yet that this node has lost the right.
            return;
        }
        if forgotten && self.copies.found().is_empty() {
            self.warn_lost_writes();
        }
        if self.note_earlier_pod(record) {
            return;
        }
        match (key.kind, mine) {
            (Kind::TRANSFER, None) => self.adopt_transfer(record, now),
            (kind, None) if kind.is_added_permanent() => {
                self.stage(key.clone(), record.value().map(<[u8]>::to_vec));
            }
            // The lost write stays in force, unless another node has written the object since.
            (Kind::OBJECT, mine) => self.adopt_object(record, mine.flatten().as_deref()),
            // The current value is right. Publish it again with a version above the lost one.
            (_, Some(value)) => self.stage(key.clone(), value),
            // This node has no such record any more.
            (_, None) if record.value().is_some() => self.stage(key.clone(), None),
            // Without this tombstone of an earlier run, the comparisons with neighbours would differ for ever.
            (_, None) => drop(self.store.merge(Arc::new(record.clone()))),
        }
    }

    /// Handles a handshake with another daemon that has this node's identity. It is alive, so one of the two must stop.
    pub fn handle_copy(&mut self, boot_id: u64, now: Time) {
        self.handle_other_start(boot_id, true);
        self.settle(now);
    }

    /// Examines a record with this node's name that another daemon may have signed.
    fn look_for_copy(&mut self, record: &Record) {
        if record.key().kind != Kind::NODE {
            return;
        }
        let Some(Ok(info)) = record.value().map(codec::decode::<NodeInfo>) else { return };
        self.handle_other_start(info.boot_id, info.copies.contains(&self.config.boot_id));
    }

    /// Handles the boot ID of another daemon with this node's identity. `is_alive` is false if that may be an earlier
    /// run.
    fn handle_other_start(&mut self, boot_id: u64, is_alive: bool) {
        if is_alive && self.copies.yield_to(boot_id) {
            self.events.push_back(Event::MemberChanged(self.name));
        }
        if self.copies.add(boot_id) {
            self.publish_node();
        }
    }

    /// Returns the number of own records that wait for the disk.
    #[cfg(test)]
    pub(super) fn own_queue(&self) -> usize {
        self.own.staged.len()
    }

    /// Adds a lost entry to this node's ledger. If the range is in use here, the Pods that use it lose their addresses.
    fn adopt_transfer(&mut self, record: &Record, now: Time) {
        let Some((number, transfer)) = read_transfer(record) else { return };
        let record = Arc::new(record.clone());
        self.own.add_permanent(Arc::clone(&record));
        let _ = self.store.merge(record);
        let _ = self.ipam.handle_transfer(self.name, number, transfer, now);
    }

    fn warn_lost_writes(&mut self) {
        self.stats.rollbacks += 1;
        if self.stats.rollbacks == 1 {
            self.events.push_back(Event::Warning(
                "other nodes have newer records of this node than its disk: the disk lost writes, or an \
                 old copy of the data directory was restored; the newer records were restored from them"
                    .into(),
            ));
        }
    }
}
