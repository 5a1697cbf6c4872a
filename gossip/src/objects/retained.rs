//! The versions of objects that are in no node's record: those that the authority signed, and retained ones.
//!
//! When a writer loses its membership or its right, its records are dropped. A version that was in force at that moment
//! is **retained**: it stays in force on this node, until another place has the same version or a later one.

use weft_crypto::PeerName;

use super::{
    ObjectValue, ObjectVersion, Objects, Place, Slot, greatest, greatest_of, greatest_shared,
    is_acceptable,
    types::{ObjectKey, ObjectWrite, Stamp},
};
use crate::ipam::OrderId;

impl Objects {
    /// Adds a version that the authority signed.
    pub(crate) fn add_statement(&mut self, id: OrderId, write: ObjectWrite) {
        self.insert(Place::Statement(id), write);
    }

    /// Adds a version that an earlier run retained.
    pub(crate) fn add_retained(&mut self, write: ObjectWrite) {
        self.retained.insert(write.key.clone());
        self.insert(Place::Retained, write);
    }

    /// Adds a version that a reset has kept.
    pub(crate) fn add_inherited(&mut self, write: ObjectWrite) {
        self.insert(Place::Inherited, write);
    }

    /// Removes all such versions.
    pub(crate) fn remove_inherited(&mut self) {
        self.held.retain(|_, places| {
            places.remove(&Place::Inherited);
            !places.is_empty()
        });
    }

    fn insert(&mut self, place: Place, ObjectWrite { key, stamp, writer, body }: ObjectWrite) {
        let version = ObjectVersion::new(&key, stamp, writer, body);
        self.held.entry(key).or_default().insert(place, version);
    }

    /// Removes the versions in the records of a node, and retains those that count. Returns whether there were any.
    pub(crate) fn retain_records_of(&mut self, origin: PeerName, wall: u64) -> bool {
        let places = self.places.range((origin, 0)..=(origin, Slot::MAX));
        let places: Vec<_> = places.map(|(place, key)| (*place, key.clone())).collect();
        for (place, key) in &places {
            self.retain(key, |it| it == Place::Record(*place), wall);
            self.set(*place, None);
        }
        !places.is_empty()
    }

    /// Removes the versions that an authority signed, and retains those that count.
    pub(crate) fn retain_statements(&mut self, wall: u64) {
        let is_statement = |place| matches!(place, Place::Statement(_));
        for key in self.held.keys().cloned().collect::<Vec<_>>() {
            self.retain(&key, is_statement, wall);
        }
        for places in self.held.values_mut() {
            places.retain(|place, _| !is_statement(*place));
        }
    }

    /// Retains the version of an object that counts, if its place is about to be removed.
    fn retain(&mut self, key: &ObjectKey, goes: impl Fn(Place) -> bool, wall: u64) {
        let Some(places) = self.held.get_mut(key) else { return };
        if let Some((_, version)) = greatest(places, wall).filter(|(place, _)| goes(*place)) {
            let version = version.clone();
            places.insert(Place::Retained, version);
            self.retained.insert(key.clone());
        }
    }

    /// Drops the retained versions that are needed no more. Returns whether there were any.
    pub(crate) fn prune_retained(&mut self, wall: u64) -> bool {
        let before = self.retained.len();
        self.retained.retain(|key| {
            let Some(places) = self.held.get_mut(key) else { return false };
            let both = places.get(&Place::Retained).zip(greatest_shared(places, wall));
            let is_covered = both.is_some_and(|(retained, (_, shared))| {
                (shared.stamp, &shared.body) == (retained.stamp, &retained.body)
                    || is_acceptable(shared.stamp, wall) && shared > retained
            });
            if is_covered {
                places.remove(&Place::Retained);
            }
            !is_covered
        });
        self.retained.len() < before
    }

    /// Returns the retained versions, sorted by key.
    pub(crate) fn retained(&self) -> impl Iterator<Item = ObjectWrite> {
        let version = |key| Some(write_of(key, self.held.get(key)?.get(&Place::Retained)?));
        self.retained.iter().filter_map(version)
    }

    /// Returns whether an object has a retained version.
    pub(crate) fn is_retained(&self, key: &ObjectKey) -> bool {
        self.retained.contains(key)
    }

    /// Returns whether any version is retained.
    pub(crate) fn has_retained(&self) -> bool {
        !self.retained.is_empty()
    }

    /// Returns the versions that count, including deletions, each with whether the authority has signed it.
    pub(crate) fn latest(&self, wall: u64) -> impl Iterator<Item = (ObjectWrite, bool)> {
        self.held.iter().filter_map(move |(key, places)| {
            let (place, version) = greatest(places, wall)?;
            Some((write_of(key, version), matches!(place, Place::Statement(_))))
        })
    }

    /// Returns the objects that two groups of writers have with different content, each with the writer whose version
    /// counts. A deletion that was overruled is no loss.
    pub(crate) fn contested(
        &self,
        is_first: impl Fn(PeerName) -> bool,
        wall: u64,
    ) -> impl Iterator<Item = (ObjectKey, PeerName)> {
        self.held.iter().filter_map(move |(key, places)| {
            let (_, winner) = greatest(places, wall)?;
            let others = places
                .iter()
                .filter(|(_, other)| is_first(other.writer) != is_first(winner.writer));
            let (_, loser) = greatest_of(others, wall)?;
            (loser.body.is_some() && loser.body != winner.body)
                .then(|| (key.clone(), winner.writer))
        })
    }

    /// Returns the value with which this node shares a retained version, or `None` if it has written that already. The
    /// copy has the same stamp, so it overrules nothing that the original did not.
    pub(crate) fn copy_of(&self, write: ObjectWrite) -> Option<ObjectValue> {
        let ObjectWrite { key, mut stamp, body, .. } = write;
        // Among equal stamps, the name of the writer decides. The copy has another writer than the original.
        let is_rival =
            |it: &ObjectVersion| it.stamp == stamp && it.body.as_deref() != body.as_deref();
        if self.held.get(&key)?.values().any(is_rival) {
            stamp = Stamp::next(0, Some(stamp));
        }
        let own = self.own_slots.get(&key).and_then(|slot| self.own.get(slot));
        own.is_none_or(|own| own.stamp < stamp).then_some(ObjectValue { key, stamp, body })
    }
}

fn write_of(key: &ObjectKey, version: &ObjectVersion) -> ObjectWrite {
    let body = version.body.as_deref().map(<[u8]>::to_vec);
    ObjectWrite { key: key.clone(), stamp: version.stamp, writer: version.writer, body }
}
