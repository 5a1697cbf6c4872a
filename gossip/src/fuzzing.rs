//! Entry points for the fuzz targets in `fuzz/`, and for tests of hostile members. This is not a stable interface.

use bincode::Encode;
use weft_crypto::{Certificate, Identity};

use crate::membership::{NodeInfo, encode_links};
use crate::message::{Delta, Digest, Message, Run};
use crate::objects::ObjectValue;
use crate::record::Record;
use crate::{Key, Kind, LinkView, ObjectKey, Stamp, codec, credentials};

/// Returns a message with one record that `identity` signed. The value may be invalid.
pub fn push(identity: &Identity, key: Key, version: u64, value: Option<Vec<u8>>) -> Vec<u8> {
    push_all(&[Record::sign(identity, key, version, value)])
}

/// Returns a message with these records.
pub fn push_all(records: &[Record]) -> Vec<u8> {
    Message::Push(records.iter().map(|record| Run::of(record, record.version())).collect()).encode()
}

/// Returns the message that ends a comparison: the sender has the same records.
pub fn nothing_differs() -> Vec<u8> {
    Message::Digest(Digest::equal()).encode()
}

/// Returns the message that says whether the sender is still joining.
pub fn joining(is_joining: bool) -> Vec<u8> {
    Message::Joining(is_joining).encode()
}

/// Returns the record that makes `identity` a member.
pub fn member(identity: &Identity, version: u64, certificate: &Certificate) -> Record {
    let info = NodeInfo {
        nickname: "hostile".to_owned(),
        version: String::new(),
        boot_id: 1,
        port: 1,
        certificates: credentials::pack(std::slice::from_ref(certificate)),
        copies: Vec::new(),
        fields: codec::Fields::default(),
    };
    Record::sign(identity, Key::of(Kind::NODE), version, Some(codec::encode(&info)))
}

/// Returns a record of links, which must be sorted by peer.
pub fn links(identity: &Identity, version: u64, links: &[LinkView]) -> Record {
    Record::sign(identity, Key::of(Kind::LINKS), version, Some(encode_links(links)))
}

/// Returns a record with the object of a slot.
pub fn object(identity: &Identity, version: u64, slot: u16, body: Vec<u8>) -> Record {
    let key = ObjectKey {
        kind: "Hostile".to_owned(),
        namespace: identity.name().short(),
        name: slot.to_string(),
    };
    let value = ObjectValue { key, stamp: Stamp { millis: 1, counter: 0 }, body: Some(body) };
    let key = Key::numbered(Kind::OBJECT, slot);
    Record::sign(identity, key, version, Some(codec::encode(&value)))
}

/// Returns a message with a statement that [`crate::LogEntry::sign`] returned, or `None` if it is malformed.
pub fn push_statement(signed: &[u8]) -> Option<Vec<u8>> {
    let records = vec![crate::statement::decode(signed).ok()?];
    Some(Message::Push(vec![Run { from: u64::MAX, records }]).encode())
}

/// Encodes the value of a record.
pub fn encode(value: &impl Encode) -> Vec<u8> {
    codec::encode(value)
}

/// Returns the values of the records in a message, as seeds for fuzzing.
pub fn values(message: &[u8]) -> Vec<(Kind, Vec<u8>)> {
    let runs = match Message::decode(message) {
        Ok(Message::Push(runs) | Message::Delta(Delta { runs, .. })) => runs,
        _ => Vec::new(),
    };
    let records = runs.into_iter().flat_map(|run| run.records);
    let records = records.filter_map(|record| Record::decode(record).ok());
    records.filter_map(|record| Some((record.key().kind, record.value()?.to_vec()))).collect()
}
