//! Decodes the state in the journals of format 0.
//!
//! bincode has no names and no lengths, so every field must be declared. Those that the migration does not need are
//! tuples.

use std::collections::{BTreeMap, BTreeSet};

use bincode::Decode;
use serde_json::Value;
use weft_gossip::ipam::{AddressRange, PaxosRegister, RawName, RawPool, RingId};
use weft_gossip::{Record, Saved, SignedRecord};

use super::decode;

/// The state of a gossip node.
pub(super) struct State {
    pub(super) name: RawName,
    /// The highest version that a record may have had.
    pub(super) ceiling: u64,
    /// The latest own record of each key.
    pub(super) records: Vec<Record>,
    pub(super) pools: Vec<RawPool>,
    /// The ring that the node was in, if any.
    pub(super) ring: Option<RingId>,
    /// Whether that ring was never used.
    pub(super) tentative: bool,
    pub(super) owned: Vec<AddressRange>,
    /// The addresses of each key.
    pub(super) allocations: BTreeMap<String, Vec<u128>>,
    /// The nodes that were removed from the ring.
    pub(super) removed: BTreeSet<RawName>,
}

type Allocations = Vec<(String, Vec<u128>)>;
type ShortName = [u8; 8];
/// The first address, the last one and a version.
type Span = (u128, u128, u64);
type Grant = (u64, RawName, Span, RawName);
/// The removed node, and the circumstances.
type Tombstone = (RawName, (RawName, u64, bool));
type Weight = (u32, u32, [u8; 16]);
type Ack = (RingId, Vec<Tombstone>, Weight, bool, Vec<ShortName>, Space);
type View = (RingId, Weight, Vec<Tombstone>, Vec<ShortName>, Option<Ack>);
type Foreign = (u128, u128, RawName);
type Parked = (RingId, Vec<Tombstone>, Option<View>, Option<Ack>, Vec<RawName>);
type Merge = (RingId, RingId, RawName, u64);
type Refusal = (RawName, u64, u128, u128, String);

#[derive(Decode)]
struct Space {
    _revision: u64,
    ring: RingId,
    tentative: bool,
    pools: Vec<RawPool>,
    _departure: ([u8; 16], bool, bool, Vec<ShortName>),
    owned: Vec<Span>,
    _grants: (Vec<Grant>, Vec<(RawName, u64)>, u64),
    _merges: (RingId, Vec<(u128, u128)>, Vec<Merge>),
    _published: (Vec<Refusal>, Vec<u64>, u64),
}

#[derive(Decode)]
struct Removals {
    removed: Vec<Tombstone>,
    _acks: (Option<View>, Option<Ack>),
    _foreign: (Vec<Foreign>, Vec<([u8; 16], Foreign)>),
    _frozen: (Vec<(Span, RawName)>, Vec<Grant>),
    _members: (Vec<RawName>, Option<Tombstone>, RingId, Vec<Parked>),
}

#[derive(Decode)]
struct Ipam {
    _variant: u32,
    space: Space,
    allocations: Allocations,
    _requests: (Vec<u128>, Vec<(RawName, u64)>, u64),
    _founding: (bool, Option<PaxosRegister>),
    removals: Removals,
}

type Snapshot = (RawName, u64, Vec<SignedRecord>, Ipam);
type Change = (u64, Vec<SignedRecord>, Option<Ipam>, Allocations, Vec<(u128, bool)>);

/// Decodes a snapshot and the changes after it. Returns `None` if one of them is invalid.
pub(super) fn read(saved: &Saved) -> Option<State> {
    let (name, mut ceiling, mut signed, mut ipam): Snapshot = decode(&saved.snapshot)?;
    let mut allocations: BTreeMap<_, _> = ipam.allocations.drain(..).collect();
    for bytes in &saved.appended {
        let (raised, records, rest, changed, _): Change = decode(bytes)?;
        ceiling = ceiling.max(raised);
        signed.extend(records);
        ipam = rest.unwrap_or(ipam);
        allocations.extend(changed);
    }
    allocations.retain(|_, addresses| !addresses.is_empty());
    let mut records = BTreeMap::new();
    for signed in signed {
        let record = Record::decode(signed).ok()?;
        records.insert(record.key().clone(), record);
    }
    let Space { ring, tentative, pools, owned, .. } = ipam.space;
    Some(State {
        name,
        ceiling,
        records: records.into_values().collect(),
        pools,
        ring: Some(ring).filter(|ring| *ring != RingId::default()),
        tentative,
        owned: owned.into_iter().map(|(start, end, _)| AddressRange { start, end }).collect(),
        allocations,
        removed: ipam.removals.removed.into_iter().map(|(node, _)| node).collect(),
    })
}

/// Applies the changes of the attachments to their snapshot. Returns `None` if the JSON is invalid.
pub(super) fn attachments(saved: &Saved) -> Option<Vec<u8>> {
    let key = |it: &Value| (it["container"].to_string(), it["ifname"].to_string());
    let list = |bytes: &[u8]| serde_json::from_slice::<Vec<Value>>(bytes).ok();
    let snapshot = if saved.snapshot.is_empty() { Vec::new() } else { list(&saved.snapshot)? };
    let mut all: BTreeMap<_, _> = snapshot.into_iter().map(|it| (key(&it), it)).collect();
    for changes in &saved.appended {
        for change in list(changes)? {
            match change.get("put") {
                Some(put) => all.insert(key(put), put.clone()),
                None => all.remove(&key(change.get("gone")?)),
            };
        }
    }
    serde_json::to_vec(&all.into_values().collect::<Vec<_>>()).ok()
}
