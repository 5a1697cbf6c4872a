//! A release of the future, for tests and the simulator. It follows the recipes of `docs/dev/formats.md`, and nothing
//! outside of this module knows what it adds.

use weft_crypto::PeerName;

use super::{Node, saved};
use crate::{
    Feature, Level, Saved, Time, codec,
    membership::NodeInfo,
    message::{Delta, Digest, DigestEntry, Run, Summary, Version},
    record::{Key, Kind},
};

/// The level of a feature that only the next release has.
pub const NEXT: Level = Level(Level::LATEST.0 + 1);

/// The number of the field that it adds to the record of a node, and of that in the snapshot.
const FIELD: u16 = u16::MAX;

/// The permanent kind that it adds.
const KIND: Kind = Kind(u16::MAX);

/// The additions of one node, as another one or it itself knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Additions {
    /// The field in its record of [`Kind::NODE`].
    pub field: Option<u64>,
    /// The value of its permanent record.
    pub record: Option<u64>,
}

/// Writes `value` into all three additions, if every member tolerates them. Returns whether they do. Call it again after
/// [`crate::Event::LevelChanged`].
pub fn write(node: &mut Node, value: u64, now: Time) -> bool {
    if !node.require(Feature::EXTENSIONS.level, now) {
        return false;
    }
    node.features.node_fields.set(FIELD, &value);
    node.publish_node();
    node.stage_if_new(Key::of(KIND), Some(codec::encode(&value)));
    node.own.fields.set(FIELD, &value);
    node.own.replace_disk();
    node.settle(now);
    true
}

/// Returns what a node has of the additions of `origin`.
pub fn read(node: &Node, origin: PeerName) -> Additions {
    let record = node.store.get(origin, &Key::of(KIND)).and_then(|record| record.value());
    Additions {
        field: node.decoded.info(origin).and_then(|info| info.fields.get(FIELD).ok()?),
        record: record.and_then(|value| codec::decode(value).ok()),
    }
}

/// Returns the field in the snapshot of a node.
pub fn snapshot_field(node: &Node) -> Option<u64> {
    node.own.fields.get(FIELD).ok()?
}

/// Returns whether the first release reads the state of the node `name`. It refuses bytes after a snapshot, and records of
/// other nodes other than transfers and statements.
pub fn first_release_opens(state: &Saved, name: PeerName) -> bool {
    saved::restore(state, name, Level::FIRST).is_ok_and(|restored| {
        restored.fields == codec::Fields::default()
            && restored.records.iter().all(|record| !record.key().kind.is_added_permanent())
    })
}

/// Returns whether the first release takes this node for a member. It refuses bytes after the record of a node.
pub fn first_release_accepts(node: &Node) -> bool {
    let record = node.store.get(node.name, &Key::of(Kind::NODE));
    record.and_then(|record| record.value()).is_none_or(|value| {
        codec::decode::<NodeInfo>(value).is_ok_and(|it| it.fields == codec::Fields::default())
    })
}

/// Returns whether the first release reads or ignores a message. It refuses bytes after one of its types.
pub fn first_release_reads(message: &[u8]) -> bool {
    fn is<T: bincode::Decode<()>>(message: &[u8]) -> bool {
        codec::decode_exact::<(u8, T)>(message).is_ok()
    }
    match message.get(1) {
        Some(1) => is::<Summary>(message),
        Some(2) => is::<Digest>(message),
        Some(3) => is::<Delta>(message),
        Some(4) => is::<Vec<Run>>(message),
        Some(5) => is::<u64>(message),
        Some(6) => is::<Vec<DigestEntry>>(message),
        Some(7) => is::<Vec<Version>>(message),
        Some(8) => is::<bool>(message),
        other => other.is_some(),
    }
}
