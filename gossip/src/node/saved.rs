//! The form of a node's state on disk.
//!
//! At the first feature level, a snapshot is an encoded [`Snapshot`]. At any other, [`MARK`] and an encoded [`Writer`] come
//! first. So every release can tell whether it can read the state, and the first one refuses it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bincode::{Decode, Encode};
use weft_crypto::{AuthorityKey, PeerName};

use crate::{
    DecodeError, Level, RestoreError, Saved, Writer,
    codec::{self, Fields},
    ipam::{IpamChange, IpamSnapshot},
    membership::NodeRecord,
    record::{Key, Kind, Record, SignedRecord},
};

/// The first byte of a snapshot that begins with its [`Writer`].
const MARK: u8 = 2;

/// All state that must survive a crash.
#[derive(Debug, Encode, Decode)]
pub(super) struct Snapshot {
    pub(super) name: [u8; 32],
    /// The version ceiling. Versions up to this one may have been used.
    pub(super) ceiling: u64,
    /// The own records that depend on `ipam`, and the permanent records of all origins.
    pub(super) records: Vec<SignedRecord>,
    pub(super) ipam: IpamSnapshot,
    pub(super) fields: Fields,
}

/// A change to a [`Snapshot`].
#[derive(Debug, Encode, Decode)]
pub(super) struct Change {
    pub(super) ceiling: u64,
    /// The entries of [`Snapshot::records`] that changed since the last write.
    pub(super) records: Vec<SignedRecord>,
    pub(super) ipam: IpamChange,
}

/// The saved state of this node, decoded and checked.
pub(super) struct Restored {
    pub(super) level: Level,
    pub(super) ceiling: u64,
    pub(super) records: Vec<Record>,
    pub(super) ipam: IpamSnapshot,
    pub(super) fields: Fields,
}

impl Snapshot {
    /// Returns the bytes for the disk.
    pub(super) fn to_bytes(&self, writer: &Writer) -> Vec<u8> {
        if writer.level == Level::FIRST {
            return codec::encode(self);
        }
        [vec![MARK], codec::encode(writer), codec::encode(self)].concat()
    }
}

impl Saved {
    /// Returns the software that wrote the state.
    pub fn writer(&self) -> Writer {
        split(&self.snapshot).map(|(writer, _)| writer).unwrap_or_default()
    }

    /// Returns the authorities of the certificates in saved [records of other nodes](crate::Node::peer_records).
    pub fn authorities(&self) -> BTreeSet<AuthorityKey> {
        let parts = std::iter::once(&self.snapshot).chain(&self.appended);
        let records = parts.flat_map(|part| decode_peer_records(part).unwrap_or_default());
        let nodes = records.filter(|record| record.key().kind == Kind::NODE);
        let mut all = BTreeSet::new();
        for node in nodes.filter_map(|record| record.content::<NodeRecord>().ok().flatten()) {
            all.extend(node.credentials.0.iter().map(|shown| shown.authority));
        }
        all
    }

    /// Returns the ranges of the ring that this node is in, separated by commas. Returns `None` if it is in none, or if the
    /// state is unusable.
    pub fn ranges(&self, name: PeerName) -> Option<String> {
        restore(self, name, Level::LATEST).ok()?.ipam.ranges()
    }
}

/// Returns the writer of a snapshot, and the encoded [`Snapshot`].
fn split(bytes: &[u8]) -> Result<(Writer, &[u8]), DecodeError> {
    match bytes {
        [MARK, rest @ ..] => codec::decode_prefix(rest),
        _ => Ok((Writer::default(), bytes)),
    }
}

/// Decodes a snapshot and the changes after it.
///
/// # Errors
/// They need a level above `supported`, one of them is malformed, the snapshot belongs to another node, or a record is
/// invalid.
pub(super) fn restore(
    saved: &Saved,
    name: PeerName,
    supported: Level,
) -> Result<Restored, RestoreError> {
    let (writer, bytes) = split(&saved.snapshot)?;
    if writer.level > supported {
        return Err(RestoreError::Newer(writer));
    }
    let mut snapshot: Snapshot = codec::decode_snapshot(bytes)?;
    let owner = PeerName::from_bytes(snapshot.name);
    if owner != name {
        return Err(RestoreError::OtherIdentity { saved: owner, identity: name });
    }
    let mut changes = Vec::new();
    for bytes in &saved.appended {
        let change: Change = codec::decode_snapshot(bytes)?;
        snapshot.ceiling = snapshot.ceiling.max(change.ceiling);
        snapshot.records.extend(change.records);
        changes.push(change.ipam);
    }
    let mut records: BTreeMap<(PeerName, Key), Record> = BTreeMap::new();
    for signed in snapshot.records {
        let record = Record::decode(signed)?;
        if !record.key().kind.is_permanent() {
            // There may be many of the others. They were verified before they were written.
            record.verify()?;
        }
        if record.origin() != name && !record.key().kind.is_permanent() {
            return Err(RestoreError::OtherIdentity { saved: record.origin(), identity: name });
        }
        // The latest record of each key comes last.
        records.insert((record.origin(), record.key().clone()), record);
    }
    Ok(Restored {
        level: writer.level,
        ceiling: snapshot.ceiling,
        records: records.into_values().collect(),
        ipam: snapshot.ipam.changed_by(changes),
        fields: snapshot.fields,
    })
}

/// Decodes the cached records of other nodes. Invalid records are left out.
///
/// # Errors
/// The cache cannot be decoded.
pub(super) fn decode_peer_records(bytes: &[u8]) -> Result<Vec<Arc<Record>>, DecodeError> {
    let signed: Vec<SignedRecord> = codec::decode_snapshot(bytes)?;
    Ok(signed.into_iter().filter_map(|signed| Record::decode(signed).ok()).map(Arc::new).collect())
}
