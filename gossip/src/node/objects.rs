//! Shared objects and Pods: writes of this node, and records from others.

use std::{
    collections::{BTreeMap, VecDeque},
    net::IpAddr,
    ops::RangeInclusive,
};

use ipnet::IpNet;
use weft_crypto::{PeerName, Rights};
use weft_diagnosis::{Diagnosis, few};

use super::{Node, cache::is_cached, saved::decode_peer_records};
use crate::{
    DecodeError, Event, MessageError, NotMember, ObjectError, ObjectKey, ObjectView, PodChange,
    PodInfo, Stamp, Time, WriteId, codec,
    ipam::Ipam,
    limits::{MAX_POD, MAX_SKEW},
    objects::{ObjectValue, Objects, Slot, is_acceptable, pods::Pods, slot_of},
    record::{Key, Kind, Record},
};

/// A node's state of objects and Pods, in addition to their records.
#[derive(Debug, Default)]
pub(super) struct SharedState {
    pub(super) objects: Objects,
    pub(super) pods: Pods,
    /// The Pod records of earlier runs that neighbours have returned; `None` once this run publishes its Pods.
    pub(super) earlier_pods: Option<BTreeMap<Slot, Record>>,
    /// The time of day at [`Time::START`], in milliseconds since the Unix epoch. It may be far off.
    epoch: u64,
    /// The time of day at which each absent node became unreachable, if this run has seen that.
    pub(super) absent_since: BTreeMap<PeerName, u64>,
    next_write: u64,
    /// Writes that are not durable yet, each with the token of its write to disk.
    written: VecDeque<(u64, WriteId)>,
    /// The version ceiling that the disk had at the start, and the versions of the objects there. The disk has lost
    /// every record of this node between the two that other nodes have.
    ceiling: u64,
    remembered: BTreeMap<Slot, u64>,
    /// The time at which the next stamp from the future becomes acceptable.
    pub(super) accept_at: Option<Time>,
    /// The hash of the objects in force; `None` after a change.
    hash: Option<u64>,
    /// Whether objects have changed since the retained versions were checked.
    pub(super) must_prune: bool,
    /// Whether the retained versions may differ from those in the snapshot.
    pub(super) retained_changed: bool,
}

impl SharedState {
    /// Creates the state. `ceiling` is the version ceiling of the previous run, or 0 if there was none.
    pub(super) fn new(ceiling: u64) -> Self {
        Self { ceiling, earlier_pods: (ceiling > 0).then(BTreeMap::new), ..Self::default() }
    }

    /// Returns whether a record of this node comes from a previous run and is newer than what the disk had, even if its
    /// slot has a newer record now.
    pub(super) fn is_lost(&self, record: &Record) -> bool {
        let Some(slot) = slot_of(&record.key().name) else { return false };
        let remembered = self.remembered.get(&slot).copied().unwrap_or(0);
        record.key().kind == Kind::OBJECT
            && (remembered.saturating_add(1)..=self.ceiling).contains(&record.version())
    }

    /// Returns whether this node knows its time of day.
    pub(super) fn knows_time(&self) -> bool {
        self.epoch > 0
    }

    /// Returns this node's time of day, in milliseconds since the Unix epoch.
    pub(super) fn wall(&self, now: Time) -> u64 {
        let since = u64::try_from(now.since_start().as_millis()).unwrap_or(u64::MAX);
        self.epoch.saturating_add(since)
    }

    /// Sets `accept_at` from the stamps of all objects.
    fn schedule_acceptance(&mut self, now: Time) {
        let next = self.objects.next_acceptable(self.wall(now));
        self.accept_at = next.map(|millis| self.acceptable_at(millis, now));
    }

    /// Makes `accept_at` earlier if a new stamp needs that. A timeout for a version that is gone by then does no harm.
    pub(super) fn note_stamp(&mut self, stamp: Stamp, now: Time) {
        if !is_acceptable(stamp, self.wall(now)) {
            let at = self.acceptable_at(stamp.millis, now);
            self.accept_at = Some(self.accept_at.map_or(at, |earlier| earlier.min(at)));
        }
    }

    fn acceptable_at(&self, millis: u64, now: Time) -> Time {
        let wait = millis.saturating_sub(MAX_SKEW).saturating_sub(self.wall(now));
        now + std::time::Duration::from_millis(wait)
    }
}

impl Node {
    /// Sets the time of day, in milliseconds since the Unix epoch. Call this at the start, and whenever the clock may
    /// have been set. The time may decrease. Returns whether it changed by more than a second.
    pub fn set_clock(&mut self, wall: u64, now: Time) -> bool {
        let since = u64::try_from(now.since_start().as_millis()).unwrap_or(u64::MAX);
        let epoch = wall.saturating_sub(since);
        // Ignore the normal drift between the two clocks.
        let is_newer = epoch.abs_diff(self.shared.epoch) > 1000;
        if is_newer {
            let by = i128::from(epoch) - i128::from(self.shared.epoch);
            self.shared.epoch = epoch;
            self.handle_clock_change(by, now);
            self.note_objects_changed();
            self.shared.schedule_acceptance(now);
            self.settle(now);
        }
        is_newer
    }

    /// Writes several objects, or none of them. An object without a body is deleted. The changes take effect once they
    /// are durable, which an [`Event::ObjectsWritten`] reports.
    ///
    /// # Errors
    /// See [`ObjectError`]. Nothing was changed.
    pub fn write_objects(
        &mut self,
        changes: Vec<(ObjectKey, Option<Vec<u8>>)>,
        now: Time,
    ) -> Result<WriteId, ObjectError> {
        if !self.may_write_objects() {
            return Err(ObjectError::NoRight);
        }
        let wall = self.shared.wall(now);
        self.protect_deletions();
        let planned = self.shared.objects.plan(self.name, changes, wall)?;
        for (slot, value) in planned {
            self.stage_object(slot, Some(value));
        }
        let id = WriteId(self.shared.next_write);
        self.shared.next_write += 1;
        self.shared.written.push_back((self.own.covering_token(), id));
        self.settle(now);
        Ok(id)
    }

    /// Reports that the objects in force may have changed.
    pub(super) fn note_objects_changed(&mut self) {
        (self.shared.hash, self.shared.must_prune) = (None, true);
        self.events.push_back(Event::ObjectsChanged);
    }

    /// Tells the neighbours of a changed hash of the objects, and compares it with theirs. Call this regularly.
    pub(super) fn compare_objects(&mut self, now: Time) {
        let wall = self.shared.wall(now);
        let hash = self.shared.hash.unwrap_or_else(|| self.shared.objects.hash(wall));
        self.shared.hash = Some(hash);
        let messages = self.neighbours.iter_mut().filter_map(|(&name, neighbour)| {
            Some((name, neighbour.agreement.compare(hash, self.rounds.is_turn_of(name), now)?))
        });
        for (to, message) in messages.collect::<Vec<_>>() {
            self.send(to, &message);
        }
    }

    /// Handles the hash of a neighbour's objects.
    pub(super) fn handle_objects_hash(&mut self, from: PeerName, hash: u64, answer: bool) {
        let neighbour = self.neighbours.get_mut(&from);
        if let Some(reply) = neighbour.and_then(|it| it.agreement.handle_hash(hash, answer)) {
            self.send(from, &reply);
        }
    }

    /// Returns a warning if neighbours have enforced other objects for a while.
    pub(super) fn disagreement_warning(&self) -> Option<Diagnosis> {
        let others = self.neighbours.iter().filter(|(_, it)| it.agreement.is_reported());
        let names = few(others.map(|(name, _)| self.label(*name)));
        let cause = format!("other nodes enforce different policies than this one ({names})");
        let fix = "compare `weft policy get` and `weft status` here and there";
        (!names.is_empty()).then(|| Diagnosis::new(cause).advise(fix))
    }

    /// Returns all existing objects, sorted by key.
    pub fn objects(&self, now: Time) -> impl Iterator<Item = ObjectView> + '_ {
        self.shared.objects.iter(self.shared.wall(now))
    }

    /// Returns one object, if it exists.
    pub fn object(&self, key: &ObjectKey, now: Time) -> Option<ObjectView> {
        self.shared.objects.get(key, self.shared.wall(now))
    }

    /// Returns the Pods of all nodes, each with its node. Addresses that another node owns, or outside the address
    /// space, are left out, so no node can claim another's address for its Pods. After a start the ring is unknown, and
    /// no address has an owner yet; packets cannot be sent there then either.
    pub fn pods(&self) -> impl Iterator<Item = (PeerName, PodInfo)> + '_ {
        self.shared.pods.iter()
    }

    /// Returns the next Pod of another node that changed since it was last returned.
    pub fn poll_pod(&mut self) -> Option<PodChange> {
        loop {
            let place = self.shared.pods.poll_changed()?;
            if place.0 != self.name {
                let pod = self.shared.pods.view(place);
                return Some(PodChange { node: place.0, slot: place.1, pod });
            }
        }
    }

    /// Checks the namespaces of a node's Pods in some slots.
    pub(super) fn check_namespaces(&mut self, origin: PeerName, slots: RangeInclusive<Slot>) {
        let rights = self.rights.of(origin);
        let none = Rights::NONE;
        if self.shared.pods.check_namespaces(origin, slots, rights.unwrap_or(&none)) {
            self.events.push_back(Event::PodsChanged);
        }
    }

    /// Returns a warning for each member that has Pods in a namespace which it may not use.
    pub(super) fn namespace_warnings(&self) -> impl Iterator<Item = Diagnosis> {
        let is_known =
            |node: &PeerName| self.decoded.info(*node).is_some() && self.rights_of(*node).is_some();
        let refused =
            self.shared.pods.refused().into_iter().filter(move |(node, _)| is_known(node));
        refused.map(|(node, namespace)| {
            let label = self.label(node);
            let cause = format!(
                "{label} has a Pod in the namespace \"{namespace}\", which it may not use, so the policies and names \
                 of other nodes ignore that Pod"
            );
            let allow = self.namespace_fix(node, namespace);
            Diagnosis::new(cause).fix(allow.only_if("the Pod belongs there"))
        })
    }

    /// Checks the owners of all Pod addresses again after a change of the ring.
    pub(super) fn recheck_pods(&mut self) {
        let (pools, ipam) = (&self.config.ranges, &self.ipam);
        if self.shared.pods.recheck(|origin, address| may_use(pools, ipam, origin, address)) {
            self.events.push_back(Event::PodsChanged);
        }
    }

    /// Returns the records of other nodes that changed, if they are due to be saved. Append them to the earlier ones, and
    /// pass all to [`Self::restore_peer_records`] after a restart. Nothing depends on them, except what a node knows if it
    /// starts alone.
    pub fn poll_peer_records(&mut self, now: Time) -> Option<Vec<u8>> {
        self.cache.poll_write(&self.store, &self.missed, now)
    }

    /// Returns all changed records that were not saved, because the node is about to stop.
    pub fn unsaved_peer_records(&mut self) -> Option<Vec<u8>> {
        self.cache.flush(&self.store, &self.missed)
    }

    /// Returns all records of other nodes that a restarted node needs. They replace what [`Self::poll_peer_records`] has
    /// returned so far.
    pub fn peer_records(&self) -> Vec<u8> {
        let others = self.store.origins().filter(|(name, _)| *name != self.name);
        let records = others.flat_map(|(_, origin)| origin.records());
        let records: Vec<_> = records
            .filter(|record| is_cached(record))
            .filter_map(|record| self.missed.in_force(record))
            .map(|record| record.signed())
            .collect();
        codec::encode(&records)
    }

    /// Restores the results of [`Self::peer_records`] and [`Self::poll_peer_records`], all in one call. The signatures were
    /// verified when the records arrived. Gossip delivers newer records.
    ///
    /// # Errors
    /// A part cannot be decoded. The others were restored.
    pub fn restore_peer_records(
        &mut self,
        parts: &[impl AsRef<[u8]>],
        now: Time,
    ) -> Result<(), DecodeError> {
        let mut result = Ok(());
        let mut latest = BTreeMap::new();
        for part in parts {
            match decode_peer_records(part.as_ref()) {
                Ok(records) => {
                    for record in records {
                        latest.insert((record.origin(), record.key().clone()), record);
                    }
                }
                Err(error) => result = Err(error),
            }
        }
        latest.retain(|_, record| record.origin() != self.name && is_cached(record));
        // The nodes whose records this node has dropped since it wrote them, or must drop now.
        let mut refused: BTreeMap<PeerName, NotMember> = BTreeMap::new();
        self.ipam.begin_batch();
        // The record of a node's certificates comes first, because records are sorted by kind.
        for ((origin, key), record) in latest {
            match self.check_origin(&record) {
                Ok(rights) if self.store.merge(std::sync::Arc::clone(&record)) == Ok(true) => {
                    if rights.is_some() {
                        self.set_rights(origin, rights, now);
                    }
                    self.apply(&record, now);
                }
                Err(MessageError::NotMember(_, why)) => {
                    // The snapshot has what was retained because of a statement, but the secret may have changed while the
                    // daemon was stopped.
                    let why = *refused.entry(origin).or_insert(why);
                    if key.kind == Kind::OBJECT && why == NotMember::OtherAuthority {
                        let _ = self.apply_numbered(&record, now);
                    }
                }
                Ok(_) | Err(_) => {}
            }
        }
        self.ipam.end_batch(now);
        for origin in refused.into_keys() {
            if !self.rights.may_write_objects(origin) {
                self.retain_objects_of(origin, now);
            }
        }
        self.cache.mark_saved();
        self.note_restored();
        self.settle(now);
        result
    }

    pub(super) fn shared_timeout(&mut self, now: Time) {
        if self.shared.accept_at.is_some_and(|at| at <= now) {
            self.note_objects_changed();
            self.shared.schedule_acceptance(now);
        }
    }

    /// Applies a record of an object or a Pod to the state.
    pub(super) fn apply_numbered(&mut self, record: &Record, now: Time) -> Result<(), String> {
        let (origin, kind) = (record.origin(), record.key().kind);
        let Some(slot) = slot_of(&record.key().name) else {
            return Err("its number is malformed".into());
        };
        if origin != self.name {
            self.cache.schedule(kind, now);
        }
        let place = (origin, slot);
        if kind == Kind::POD {
            // An invalid record must not leave the previous Pod in force.
            let pod = read_pod(record);
            self.set_pod(place, pod.as_ref().ok().cloned().flatten());
            return pod.map(drop);
        }
        let value = read_object(record);
        if self.shared.objects.set(place, value.as_ref().ok().cloned().flatten()) {
            self.note_objects_changed();
        }
        if let Ok(Some(value)) = &value {
            self.shared.note_stamp(value.stamp, now);
        }
        value.map(drop)
    }

    /// Stores or removes a Pod.
    pub(super) fn set_pod(&mut self, (origin, slot): (PeerName, Slot), pod: Option<PodInfo>) {
        let (pools, ipam) = (&self.config.ranges, &self.ipam);
        let accepts = |origin, address| may_use(pools, ipam, origin, address);
        if self.shared.pods.set((origin, slot), pod, accepts) && origin != self.name {
            self.events.push_back(Event::PodsChanged);
        }
        self.check_namespaces(origin, slot..=slot);
    }

    /// Applies an object record of this node from a previous run.
    pub(super) fn restore_object(&mut self, record: &Record) {
        let (Some(slot), Ok(value)) = (slot_of(&record.key().name), read_object(record)) else {
            return;
        };
        if record.key().kind == Kind::OBJECT {
            let bytes = record.value().map_or(0, <[u8]>::len);
            self.shared.remembered.insert(slot, record.version());
            self.shared.objects.set_own(slot, value.as_ref(), bytes);
            self.shared.objects.set((self.name, slot), value);
            self.note_objects_changed();
        }
    }

    /// Restores an object that this node wrote and its disk lost, with a newer version. If the slot has another object
    /// by now, that object moves to a new slot.
    pub(super) fn adopt_object(&mut self, record: &Record, mine: Option<&[u8]>) {
        let Some(slot) = slot_of(&record.key().name) else { return };
        self.shared.remembered.insert(slot, record.version());
        let theirs = read_object(record).ok().flatten();
        let mine = mine.and_then(|bytes| codec::decode::<ObjectValue>(bytes).ok());
        let (kept, moved) = match (theirs, mine) {
            (Some(theirs), Some(mine)) if theirs.key == mine.key => {
                let kept = if theirs.stamp < mine.stamp { mine } else { theirs };
                (Some(kept), None)
            }
            (Some(theirs), mine) => (Some(theirs), mine),
            (None, mine) => (mine, None),
        };
        self.stage_object(slot, kept);
        if let Some(moved) = moved {
            let planned = self.shared.objects.spare_slot();
            match planned {
                Some(slot) => self.stage_object(slot, Some(moved)),
                None => self.events.push_back(Event::Warning(format!(
                    "{} was lost with writes of the disk: apply it again",
                    moved.key
                ))),
            }
        }
    }

    pub(super) fn stage_object(&mut self, slot: Slot, value: Option<ObjectValue>) {
        let bytes = value.as_ref().map(codec::encode);
        let len = bytes.as_ref().map_or(0, Vec::len);
        self.shared.objects.set_own(slot, value.as_ref(), len);
        self.stage(Key::numbered(Kind::OBJECT, slot), bytes);
    }

    /// Reports the writes that are durable. Their changes are already in force.
    pub(super) fn release_writes(&mut self) {
        while let Some((token, id)) = self.shared.written.front().copied()
            && self.own.is_persisted(token)
        {
            self.shared.written.pop_front();
            self.events.push_back(Event::ObjectsWritten(id));
        }
    }

    /// Returns a warning for each node whose clock seems to be wrong.
    pub fn clock_warnings(&self, now: Time) -> Vec<Diagnosis> {
        let wall = self.shared.wall(now);
        let mut warnings = self.wrong_clocks();
        for (writer, (by, key)) in self.shared.objects.ahead(wall) {
            let aside = if by > MAX_SKEW {
                "; other versions of it take precedence until then"
            } else {
                ""
            };
            let (writer, by) = (self.label(writer), duration_text(by));
            let cause = format!(
                "clock skew: {key} was written on {writer} {by} in the future of this node{aside}"
            );
            let fix = "set the clocks of both, then apply it again";
            warnings.push(Diagnosis::new(cause).advise(fix));
        }
        warnings
    }
}

/// Returns whether a Pod on that node may have the address: it lies in the address space, and no other node owns it.
fn may_use(pools: &[IpNet], ipam: &Ipam, origin: PeerName, address: IpAddr) -> bool {
    let in_ranges = pools.iter().any(|range| range.contains(&address));
    in_ranges && ipam.owner_of(address).is_none_or(|owner| owner == origin)
}

/// Formats a duration for people, in its largest unit.
pub(super) fn duration_text(millis: u64) -> String {
    let minutes = millis.saturating_add(30_000) / 60_000;
    match minutes {
        0..120 => format!("{minutes} min"),
        120..2880 => format!("{} h", minutes / 60),
        _ => format!("{} days", minutes / 1440),
    }
}

fn read_object(record: &Record) -> Result<Option<ObjectValue>, String> {
    let value = record.value_as::<ObjectValue>()?;
    value.iter().try_for_each(ObjectValue::check)?;
    Ok(value)
}

pub(super) fn read_pod(record: &Record) -> Result<Option<PodInfo>, String> {
    if record.value().is_some_and(|value| value.len() > MAX_POD) {
        return Err("Pod record too long".into());
    }
    let pod = record.value_as::<PodInfo>()?;
    pod.iter().try_for_each(PodInfo::check)?;
    Ok(pod)
}
