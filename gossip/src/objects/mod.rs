//! Shared objects that any node may write. The last writer wins, and deletions are writes.
//!
//! A record has one writer, but an object has many. Each node that writes an object therefore publishes its version in
//! a record of its own. The version with the greatest [`Stamp`] counts. If stamps are equal, the writer's name and then
//! the body decide, with the same result on every node. A deletion is a version without a body.
//!
//! A node's object records have **slots**, not names. When another node has overwritten an object, the slot is free for
//! the next one. A node therefore needs only one record for each object that it wrote last. [`retained`] has the
//! versions that are in no such record.
//!
//! Three rules limit the damage of wrong clocks:
//!
//! - A write always wins against the version that its writer knew: its stamp follows the stamp that it replaces, even
//!   if that lies in the future.
//! - It does not depend on stamps of other objects, so a wrong clock affects only the objects written with it.
//! - A stamp more than [`MAX_SKEW`] ahead of this node's clock is **set aside**: it counts only if no other version of
//!   the object exists. A node that starts without the correct time therefore keeps its policies.

pub(crate) mod pods;
mod retained;
#[cfg(test)]
mod tests;
pub(crate) mod types;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bincode::{Decode, Encode};
use sha2::{Digest as _, Sha256};
use weft_crypto::PeerName;

use self::types::{ObjectError, ObjectKey, ObjectView, ObjectWrite, Stamp};
use crate::{
    codec,
    ipam::OrderId,
    limits::{
        MAX_OBJECT, MAX_OBJECT_BYTES, MAX_OBJECTS, MAX_SKEW, MIN_DELETION_AGE, MIN_REPORTED_SKEW,
    },
};

/// The number of a record among those of its origin and kind.
pub(crate) type Slot = u16;

/// The origin and slot of a record.
pub(crate) type RecordSlot = (PeerName, Slot);

/// The value of a record of [`crate::Kind::OBJECT`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ObjectValue {
    pub(crate) key: ObjectKey,
    pub(crate) stamp: Stamp,
    /// The object's content, or `None` if it is deleted.
    pub(crate) body: Option<Vec<u8>>,
}

impl ObjectValue {
    /// Returns the version together with its writer.
    pub(crate) fn written_on(self, writer: PeerName) -> ObjectWrite {
        ObjectWrite { key: self.key, stamp: self.stamp, writer, body: self.body }
    }

    /// Rejects values that no honest node writes.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        self.key.check()?;
        match &self.body {
            Some(body) if body.len() > MAX_OBJECT => Err("object too long"),
            _ => Ok(()),
        }
    }
}

/// Returns the slot that a record's name encodes.
pub(crate) fn slot_of(name: &[u8]) -> Option<Slot> {
    Some(Slot::from_be_bytes(name.try_into().ok()?))
}

/// All known versions of all objects.
#[derive(Debug, Default)]
pub(crate) struct Objects {
    held: BTreeMap<ObjectKey, Versions>,
    places: BTreeMap<RecordSlot, ObjectKey>,
    /// The objects that have a version at [`Place::Retained`].
    retained: BTreeSet<ObjectKey>,
    /// The objects that this node wrote, including those that are not durable yet.
    own: BTreeMap<Slot, OwnObject>,
    own_slots: BTreeMap<ObjectKey, Slot>,
    own_bytes: usize,
    /// The time of day since which a member is absent, if any is. It may lack later deletions.
    pub(crate) first_absence: Option<u64>,
}

/// The versions of one object.
type Versions = BTreeMap<Place, ObjectVersion>;

/// The place of a version. Of equal versions, that in the last place counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    /// Kept through a reset, and neither shared nor dropped yet.
    Inherited,
    Retained,
    Record(RecordSlot),
    Statement(OrderId),
}

/// One version of an object. The greatest one counts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ObjectVersion {
    stamp: Stamp,
    writer: PeerName,
    body: Option<Arc<[u8]>>,
    /// Its part of [`Objects::hash`]. It is kept, because hashing all bodies again can take longer than a round of gossip.
    hash: u64,
}

impl ObjectVersion {
    fn new(key: &ObjectKey, stamp: Stamp, writer: PeerName, body: Option<Vec<u8>>) -> Self {
        let hash = body.as_deref().map_or(0, |body| {
            let digest = Sha256::digest(codec::encode(&(key, body)));
            digest.first_chunk().map_or(0, |it| u64::from_le_bytes(*it))
        });
        Self { stamp, writer, body: body.map(Arc::from), hash }
    }
}

/// An object that this node wrote.
#[derive(Debug)]
struct OwnObject {
    key: ObjectKey,
    stamp: Stamp,
    deleted: bool,
    bytes: usize,
}

impl Objects {
    /// Stores the version in a record, or removes it if `value` is `None`. Returns whether the objects may have
    /// changed.
    pub(crate) fn set(&mut self, place: RecordSlot, value: Option<ObjectValue>) -> bool {
        let gone = self.places.remove(&place);
        if let Some(key) = &gone
            && let Some(places) = self.held.get_mut(key)
        {
            places.remove(&Place::Record(place));
            if places.is_empty() {
                self.held.remove(key);
            }
        }
        let Some(ObjectValue { key, stamp, body }) = value else { return gone.is_some() };
        let held = ObjectVersion::new(&key, stamp, place.0, body);
        self.held.entry(key.clone()).or_default().insert(Place::Record(place), held);
        self.places.insert(place, key);
        true
    }

    /// Stores an own version that is durable or about to be.
    pub(crate) fn set_own(&mut self, slot: Slot, value: Option<&ObjectValue>, bytes: usize) {
        if let Some(old) = self.own.remove(&slot) {
            self.own_bytes -= old.bytes;
            if self.own_slots.get(&old.key) == Some(&slot) {
                self.own_slots.remove(&old.key);
            }
        }
        if let Some(value) = value {
            let deleted = value.body.is_none();
            let own = OwnObject { key: value.key.clone(), stamp: value.stamp, deleted, bytes };
            self.own_slots.insert(value.key.clone(), slot);
            self.own.insert(slot, own);
            self.own_bytes += bytes;
        }
    }

    /// Returns all existing objects, sorted by key. `wall` is this node's time of day, in milliseconds since the Unix
    /// epoch.
    pub(crate) fn iter(&self, wall: u64) -> impl Iterator<Item = ObjectView> + '_ {
        self.held.iter().filter_map(move |(key, places)| view(key, places, wall))
    }

    /// Returns a hash of the existing objects, which neighbours compare. It is 0 if there are none.
    pub(crate) fn hash(&self, wall: u64) -> u64 {
        let counting = self.held.values().filter_map(|places| greatest(places, wall));
        counting.fold(0, |sum, (_, held)| sum.wrapping_add(held.hash))
    }

    /// Returns one object, if it exists.
    pub(crate) fn get(&self, key: &ObjectKey, wall: u64) -> Option<ObjectView> {
        view(key, self.held.get(key)?, wall)
    }

    /// Plans writes of the node `me`; an object without a body is deleted. Pass each returned version to
    /// [`Self::set_own`].
    ///
    /// # Errors
    /// See [`ObjectError`]. Nothing was changed.
    pub(crate) fn plan(
        &self,
        me: PeerName,
        changes: Vec<(ObjectKey, Option<Vec<u8>>)>,
        wall: u64,
    ) -> Result<Vec<(Slot, ObjectValue)>, ObjectError> {
        self.place(me, self.stamp(changes, wall)?, wall)
    }

    /// Checks writes, and gives each a stamp that follows the version which it replaces.
    pub(crate) fn stamp(
        &self,
        changes: Vec<(ObjectKey, Option<Vec<u8>>)>,
        wall: u64,
    ) -> Result<Vec<ObjectValue>, ObjectError> {
        let mut seen: BTreeSet<ObjectKey> = BTreeSet::new();
        let mut values = Vec::new();
        for (key, body) in changes {
            key.check().map_err(|why| ObjectError::Key { key: key.clone(), why })?;
            if let Some(body) = &body
                && body.len() > MAX_OBJECT
            {
                return Err(ObjectError::TooLong { key, bytes: body.len() });
            }
            if !seen.insert(key.clone()) {
                return Err(ObjectError::Key { key, why: "the object is listed twice" });
            }
            let stamp = Stamp::next(wall, self.replaced(&key, wall));
            values.push(ObjectValue { key, stamp, body });
        }
        Ok(values)
    }

    /// Finds a slot of the node `me` for each version.
    pub(crate) fn place(
        &self,
        me: PeerName,
        values: Vec<ObjectValue>,
        wall: u64,
    ) -> Result<Vec<(Slot, ObjectValue)>, ObjectError> {
        if values.is_empty() {
            return Ok(Vec::new());
        }
        let named: BTreeSet<Slot> =
            values.iter().filter_map(|value| self.own_slots.get(&value.key)).copied().collect();
        let added: usize = values.iter().map(|value| codec::encode(value).len()).sum();
        let is_roomy = self.own_bytes + added <= MAX_OBJECT_BYTES / 2;
        let mut free = self.free_slots(me, is_roomy, self.first_absence, wall);
        let mut bytes = self.own_bytes + added;
        let mut planned = Vec::new();
        for value in values {
            let slot = match self.own_slots.get(&value.key) {
                Some(slot) => *slot,
                // A slot taken from another object must not belong to an object of this batch.
                None => free.find(|slot| !named.contains(slot)).ok_or(ObjectError::TooMany)?,
            };
            bytes -= self.own.get(&slot).map_or(0, |own| own.bytes);
            planned.push((slot, value));
        }
        if bytes > MAX_OBJECT_BYTES { Err(ObjectError::NoRoom) } else { Ok(planned) }
    }

    /// Returns whether an object has a version with a body, whether or not it counts.
    pub(crate) fn hides(&self, key: &ObjectKey) -> bool {
        self.held.get(key).is_some_and(|places| places.values().any(|it| it.body.is_some()))
    }

    /// Returns the stamp that a write of an object must follow.
    fn replaced(&self, key: &ObjectKey, wall: u64) -> Option<Stamp> {
        let held = self.held.get(key).and_then(|places| greatest(places, wall));
        // An own version that is not durable yet is only in `own`.
        let own = self.own_slots.get(key).and_then(|slot| self.own.get(slot));
        let own = own.map(|own| own.stamp).filter(|stamp| is_acceptable(*stamp, wall));
        held.map(|(_, held)| held.stamp).max(own)
    }

    /// Returns the slots that can be reused without losing information, the best ones first. While there is room, unused
    /// ones are best: nodes that do not get the version which overruled another one still need that.
    fn free_slots(
        &self,
        me: PeerName,
        is_roomy: bool,
        first_absence: Option<u64>,
        wall: u64,
    ) -> impl Iterator<Item = Slot> {
        let rank = |stamp, name| (is_acceptable(stamp, wall), stamp, name);
        // Compare with acceptable stamps only. A stamp that was set aside may count later.
        let overruled = |slot: &Slot, own: &OwnObject| {
            let counting = self.held.get(&own.key).and_then(|places| greatest_shared(places, wall));
            counting.is_some_and(|(place, held)| {
                place != Place::Record((me, *slot))
                    && is_acceptable(held.stamp, wall)
                    && rank(held.stamp, held.writer) > rank(own.stamp, me)
            })
        };
        let (overruled, kept): (Vec<_>, Vec<_>) =
            self.own.iter().partition(|(slot, own)| overruled(slot, own));
        let unused = (0..MAX_OBJECTS).filter(|slot| !self.own.contains_key(slot));
        let unused: Vec<Slot> = unused.collect();
        // Deletions that all members know, and that no other version needs.
        let mut settled: Vec<(Stamp, Slot)> = kept
            .into_iter()
            .filter(|(_, own)| {
                own.deleted
                    && first_absence.is_none_or(|since| is_older(own.stamp, since.min(wall)))
            })
            .filter(|(slot, own)| {
                let alone = |places: &Versions| {
                    places.keys().all(|place| *place == Place::Record((me, **slot)))
                };
                self.held.get(&own.key).is_none_or(alone)
            })
            .map(|(slot, own)| (own.stamp, *slot))
            .collect();
        settled.sort_unstable();
        let overruled: Vec<Slot> = overruled.into_iter().map(|(slot, _)| *slot).collect();
        let (first, second) = if is_roomy { (unused, overruled) } else { (overruled, unused) };
        first.into_iter().chain(second).chain(settled.into_iter().map(|(_, slot)| slot))
    }

    /// Returns the number of further objects that the node `me` can write, and that of its deletions which take up a slot,
    /// if less than a quarter of its slots is left.
    pub(crate) fn shortage(
        &self,
        me: PeerName,
        first_absence: impl FnOnce() -> Option<u64>,
        wall: u64,
    ) -> Option<(usize, usize)> {
        let most = usize::from(MAX_OBJECTS);
        if self.own.len() <= most - most / 4 {
            return None;
        }
        let free: BTreeSet<Slot> = self.free_slots(me, true, first_absence(), wall).collect();
        let deleted = self.own.iter().filter(|(slot, own)| own.deleted && !free.contains(slot));
        (free.len() < most / 4).then(|| (free.len(), deleted.count()))
    }

    /// Returns an unused slot for an object that lost its own.
    pub(crate) fn spare_slot(&self) -> Option<Slot> {
        (0..MAX_OBJECTS).find(|slot| !self.own.contains_key(slot))
    }

    /// Returns the lowest stamp that is set aside, which is the next to become acceptable.
    pub(crate) fn next_acceptable(&self, wall: u64) -> Option<u64> {
        let stamps = self.held.values().flat_map(|places| places.values().map(|held| held.stamp));
        stamps.filter(|stamp| !is_acceptable(*stamp, wall)).map(|stamp| stamp.millis).min()
    }

    /// Returns the writers whose clocks seem to be ahead, each with the difference in milliseconds and the object that
    /// shows it. Stamps that only follow another stamp reveal nothing about the writer's clock.
    pub(crate) fn ahead(&self, wall: u64) -> BTreeMap<PeerName, (u64, ObjectKey)> {
        let mut ahead: BTreeMap<PeerName, (u64, ObjectKey)> = BTreeMap::new();
        for (key, places) in &self.held {
            for held @ ObjectVersion { writer, .. } in places.values() {
                let by = held.stamp.millis.saturating_sub(wall);
                let known = ahead.get(writer).map_or(0, |(known, _)| *known);
                if held.stamp.counter > 0 && is_acceptable(held.stamp, wall) {
                    continue;
                }
                if by > MIN_REPORTED_SKEW.max(known) {
                    ahead.insert(*writer, (by, key.clone()));
                }
            }
        }
        ahead
    }

    /// Panics if the indexes do not match.
    pub(crate) fn check_invariants(&self) {
        let mut records = BTreeMap::new();
        for (key, places) in &self.held {
            assert_eq!(places.contains_key(&Place::Retained), self.retained.contains(key));
            for place in places.keys() {
                if let Place::Record(place) = place {
                    assert_eq!(records.insert(*place, key.clone()), None);
                }
            }
        }
        assert_eq!(records, self.places);
        assert!(self.held.values().all(|places| !places.is_empty()));
        assert_eq!(self.own_bytes, self.own.values().map(|own| own.bytes).sum::<usize>());
        assert!(self.own_slots.iter().all(|(key, slot)| self.own[slot].key == *key));
    }
}

/// Returns the version that counts, with its place.
fn greatest(places: &Versions, wall: u64) -> Option<(Place, &ObjectVersion)> {
    greatest_of(places.iter(), wall)
}

/// Returns the version that counts on a node which retains none.
fn greatest_shared(places: &Versions, wall: u64) -> Option<(Place, &ObjectVersion)> {
    greatest_of(places.iter().filter(|(place, _)| **place > Place::Retained), wall)
}

fn greatest_of<'a>(
    places: impl Iterator<Item = (&'a Place, &'a ObjectVersion)>,
    wall: u64,
) -> Option<(Place, &'a ObjectVersion)> {
    let places = places.map(|(place, held)| (*place, held));
    places.max_by_key(|(_, held)| (is_acceptable(held.stamp, wall), *held))
}

fn view(key: &ObjectKey, places: &Versions, wall: u64) -> Option<ObjectView> {
    let (_, held) = greatest(places, wall)?;
    let body = held.body.clone()?;
    Some(ObjectView { key: key.clone(), body, stamp: held.stamp, writer: held.writer })
}

/// Returns whether a stamp is acceptable, which means not too far ahead of this node's clock.
pub(crate) fn is_acceptable(stamp: Stamp, wall: u64) -> bool {
    stamp.millis <= wall.saturating_add(MAX_SKEW)
}

fn is_older(stamp: Stamp, wall: u64) -> bool {
    stamp.millis.saturating_add(MIN_DELETION_AGE) < wall
}
