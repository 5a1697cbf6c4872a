//! Decides which feature level this node uses.
//!
//! Each node announces its [`Levels`]. A node raises the level that it uses if it needs a feature, or if another member
//! already uses one. In both cases it first checks for itself that every member supports the level. So no member can make
//! the others abandon an older one.

use std::collections::{BTreeMap, BTreeSet};

use bincode::{Decode, Encode};
use weft_crypto::PeerName;
use weft_diagnosis::Diagnosis;

use super::Node;
use crate::{
    Event, Feature, Level, Levels, Time,
    codec::{self, Fields},
    feature::fix,
    record::{Key, Kind, Record},
};

/// The value of a record of [`Kind::LEVELS`].
#[derive(Clone, Copy, Debug, Encode, Decode)]
struct Announcement {
    /// The boot ID of the origin's run to which the levels apply. A node of the first release forwards this record
    /// without reading it, even the record that it wrote itself before a rollback.
    boot_id: u64,
    levels: Levels,
}

/// The levels of the other nodes, and the level that this node waits for.
#[derive(Debug, Default)]
pub(super) struct Features {
    announced: BTreeMap<PeerName, Announcement>,
    /// The highest level that this node needs, or that another one was seen to use.
    wanted: Level,
    /// Whether a neighbour had the same records as this node, at any time since the start.
    has_synced: bool,
    /// Whether the members must be checked again.
    is_due: bool,
    /// The added fields of this node's record of [`Kind::NODE`].
    pub(super) node_fields: Fields,
}

impl Features {
    /// Handles a round of anti-entropy that found no difference, or after which this node has caught up.
    pub(super) fn handle_synced(&mut self) {
        self.is_due |= !std::mem::replace(&mut self.has_synced, true);
    }

    /// Schedules a check of the members. Call this regularly, because the check also depends on removals.
    pub(super) fn check_again(&mut self) {
        self.is_due = true;
    }
}

impl Node {
    /// Returns this node's levels. They change with [`Event::LevelChanged`].
    pub fn levels(&self) -> Levels {
        Levels { supported: self.config.level, used: self.own.level() }
    }

    /// Returns whether this node may write what needs the level.
    pub fn uses(&self, level: Level) -> bool {
        self.own.level() >= level
    }

    /// Starts to use a level as soon as every member supports it, and returns whether the level is in use now.
    /// Otherwise [`Event::LevelChanged`] follows. From then on, no member can return to a release without the level.
    pub fn require(&mut self, level: Level, now: Time) -> bool {
        if !self.uses(level) {
            self.features.wanted = self.features.wanted.max(level);
            self.features.is_due = true;
            self.settle(now);
        }
        self.uses(level)
    }

    /// Returns whether [`Self::require`] would succeed at once if some nodes were no members.
    pub fn could_use(&self, level: Level, without: &BTreeSet<PeerName>) -> bool {
        let supports = || self.held_back_by(level).iter().all(|node| without.contains(node));
        self.uses(level) || supports() && self.knows_members(without)
    }

    /// Returns the levels that a node has announced since its last start.
    pub fn levels_of(&self, node: PeerName) -> Levels {
        if node == self.name {
            return self.levels();
        }
        let boot_id = self.decoded.info(node).map(|info| info.boot_id);
        let current = self.features.announced.get(&node).filter(|it| Some(it.boot_id) == boot_id);
        current.map(|it| it.levels).unwrap_or_default()
    }

    /// Returns the members that do not support a level, sorted. Those that cannot be reached count until they are removed.
    pub fn held_back_by(&self, level: Level) -> Vec<PeerName> {
        let lacks = |node: &PeerName| self.levels_of(*node).supported < level;
        let mut nodes: Vec<_> = self.others().chain([self.name]).filter(lacks).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    /// Returns [`Self::held_back_by`] for a report. Until it has reached the mesh, this node may know nothing of others but
    /// their addresses, and does not name these.
    pub fn seen_to_hold_back(&self, level: Level) -> Vec<PeerName> {
        let mut nodes = self.held_back_by(level);
        let is_known = |node: &PeerName| *node == self.name || self.decoded.info(*node).is_some();
        nodes.retain(|node| self.features.has_synced || is_known(node));
        nodes
    }

    /// Returns the highest level that any member uses.
    pub fn mesh_level(&self) -> Level {
        let higher =
            self.features.announced.iter().filter(|(_, it)| it.levels.used > self.own.level());
        let others = higher.map(|(node, _)| node).filter(|node| self.counts(**node));
        others.map(|node| self.levels_of(*node).used).fold(self.own.level(), Level::max)
    }

    /// Returns the other nodes that must support a level, some of them several times. The owners of addresses are among
    /// them even if their own records are missing.
    fn others(&self) -> impl Iterator<Item = PeerName> {
        let known = self.decoded.nodes.keys().chain(self.neighbours.keys()).copied();
        known.chain(self.ipam.participants()).filter(|node| self.counts(*node))
    }

    fn counts(&self, node: PeerName) -> bool {
        node != self.name
            && !self.ipam.is_gone(node)
            && !self.ipam.is_removed(node)
            && !self.trust().revoked.contains(&node)
    }

    /// Applies a record of [`Kind::LEVELS`].
    pub(super) fn apply_levels(&mut self, record: &Record, now: Time) -> Result<(), String> {
        if record.origin() == self.name {
            return Ok(());
        }
        self.features.announced.remove(&record.origin());
        if let Some(announcement) = record.value_as::<Announcement>()? {
            self.features.announced.insert(record.origin(), announcement);
            let used = announcement.levels.used.min(self.config.level);
            self.features.wanted = self.features.wanted.max(used);
            self.cache.schedule(Kind::LEVELS, now);
        }
        Ok(())
    }

    /// Announces this node's levels, as soon as the used one is on disk. Later records wait for the same write.
    pub(super) fn publish_levels(&mut self) {
        if self.config.level > Level::FIRST {
            let value = Announcement { boot_id: self.config.boot_id, levels: self.levels() };
            self.stage_when_durable(Key::of(Kind::LEVELS), Some(codec::encode(&value)));
        }
    }

    /// Raises the used level as far as it is wanted and every member supports it.
    pub(super) fn raise_level(&mut self) {
        if self.ipam.wants_moves() {
            self.features.wanted = self.features.wanted.max(Feature::MOVES.level);
        }
        let wanted = self.features.wanted.min(self.config.level);
        // Without neighbours there are no rounds of anti-entropy, which schedule the checks.
        let is_due = std::mem::take(&mut self.features.is_due) || self.neighbours.is_empty();
        if self.uses(wanted) || !is_due || !self.knows_members(&BTreeSet::new()) {
            return;
        }
        let level =
            self.others().map(|node| self.levels_of(node).supported).fold(wanted, Level::min);
        if !self.uses(level) {
            tracing::info!(%level, "every member supports a higher feature level, using it");
            self.own.set_level(level);
            self.publish_levels();
            self.events.push_back(Event::LevelChanged);
        }
    }

    /// Lets ledgers grow as far as the removals and the used level allow.
    pub(super) fn update_ledger_room(&mut self) {
        if self.uses(Feature::MOVES.level) {
            self.ipam.allow_moves();
        }
        self.store.allow_transfers(self.ipam.extra_transfers());
    }

    /// Returns whether this node knows the members of its mesh. A new or restarted one may know only itself.
    fn knows_members(&self, without: &BTreeSet<PeerName>) -> bool {
        let is_alone =
            || self.ipam.has_used_ring() && self.others().all(|it| without.contains(&it));
        self.features.has_synced && self.knows_ring() || is_alone()
    }

    /// Returns a warning if some members use a level that others lack. This happens if a member raised its level before
    /// it knew of the others.
    pub(super) fn level_warning(&self) -> Option<Diagnosis> {
        let level = Some(self.mesh_level()).filter(|level| *level > Level::FIRST)?;
        let mut behind = self.held_back_by(level);
        // After a start, this node may know nothing of others but their addresses.
        behind.retain(|node| *node == self.name || self.decoded.info(*node).is_some());
        let cause = format!(
            "the mesh uses feature level {level}, so nodes without it cannot connect ({})",
            self.labels(&behind)
        );
        (!behind.is_empty()).then(|| Diagnosis::new(cause).advise(fix(level, "on them")))
    }
}
