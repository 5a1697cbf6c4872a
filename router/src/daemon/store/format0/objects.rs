//! Makes the policies and namespaces of all nodes this node's own.
//!
//! Format 1 accepts a record only with the certificate of its writer, and format 0 had none. A node would forget the
//! policies of others until these return, and for ever if they do not. The copies keep their stamps, so the same versions
//! and deletions win as before.

use std::collections::BTreeMap;

use tracing::warn;
use weft_gossip::limits::{MAX_OBJECT_BYTES, MAX_OBJECTS};
use weft_gossip::{Key, Kind, ObjectKey, Record, Stamp};

use super::decode;

/// Returns the keys and values of records with the latest version of each object.
pub(super) fn merge(own: &[Record], heard: &[Record]) -> Vec<(Key, Vec<u8>)> {
    let mut latest = BTreeMap::new();
    let all = own.iter().map(|it| (true, it)).chain(heard.iter().map(|it| (false, it)));
    for (is_own, record) in all.filter(|(_, record)| record.key().kind == Kind::OBJECT) {
        let Some(value) = record.value() else { continue };
        let Some((key, stamp, _)) = decode::<(ObjectKey, Stamp, Option<Vec<u8>>)>(value) else {
            continue;
        };
        let version = ((stamp, record.origin()), is_own, value);
        latest.entry(key).and_modify(|it| *it = version.max(*it)).or_insert(version);
    }
    // Several writers together may exceed the limits of one. Each still keeps what it wrote itself.
    let mut values: Vec<_> = latest.into_values().map(|(_, own, value)| (!own, value)).collect();
    values.sort_by_key(|(is_foreign, _)| *is_foreign);
    let mut bytes = 0;
    let fitting = values.iter().take_while(|(_, value)| {
        bytes += value.len();
        bytes <= MAX_OBJECT_BYTES
    });
    let record = |(slot, (_, value)): (u16, &(bool, &[u8]))| {
        (Key { kind: Kind::OBJECT, name: slot.to_be_bytes().to_vec() }, value.to_vec())
    };
    let records: Vec<_> = (0..MAX_OBJECTS).zip(fitting).map(record).collect();
    if records.len() < values.len() {
        let count = values.len() - records.len();
        warn!(
            count,
            "some policies of other nodes are not in force here until these nodes connect"
        );
    }
    records
}
