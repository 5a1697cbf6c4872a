//! Tests of the wire format, and of decoding arbitrary bytes.

use proptest::prelude::*;
use weft_crypto::Identity;

use super::*;
use crate::{
    limits::MAX_VALUE,
    record::{Key, Kind, Record},
};

/// The wire format of version 1. If this test fails, nodes of different builds no longer understand each other.
/// Introduce a version 2 instead.
#[test]
fn wire_format_is_stable() {
    let identity = Identity::from_seed([7; 32]);
    let record = Record::sign(&identity, Key::of(Kind::NODE), 300, Some(vec![1, 2, 3]));
    let body = format!("01{}0100fb2c010103010203", identity.name());
    assert_eq!(hex(&record.signed().body), body);
    assert_eq!(
        hex(&Message::Push(vec![Run::of(&record, 299)]).encode()),
        format!("010401fb2b01012b{body}{}", hex(&record.signed().signature))
    );
    assert_eq!(
        hex(&Message::Digest(Digest::equal()).encode()),
        format!("010200{}{}0000", "00".repeat(32), "ff".repeat(32))
    );
    let mut buckets = [0; BUCKETS];
    buckets[1] = 251;
    assert_eq!(
        hex(&Message::Summary(Summary { buckets }).encode()),
        format!("010100fbfb00{}", "00".repeat(30))
    );
    let delta = Delta { more: true, runs: vec![Run { from: 5, records: Vec::new() }] };
    assert_eq!(hex(&Message::Delta(delta).encode()), "010301010500");
    assert_eq!(hex(&Message::Clock(300).encode()), "0105fb2c01");
    assert_eq!(hex(&Message::Objects { hash: 300, answer: true }.encode()), "0109fb2c0101");
    let version = Version { origin: [9; 32], version: 300 };
    let list = format!("01{}fb2c01", "09".repeat(32));
    let entry = DigestEntry { origin: [9; 32], watermark: 300, newest: 7, fingerprint: 8 };
    assert_eq!(hex(&Message::Announcement(vec![entry]).encode()), format!("0106{list}0708"));
    assert_eq!(hex(&Message::Request(vec![version]).encode()), format!("0107{list}"));
    assert_eq!(hex(&Message::Restored(vec![version]).encode()), format!("010c{list}"));
    assert_eq!(hex(&Message::Parent(true).encode()), "010801");
}

#[test]
fn fields_of_a_later_release_are_skipped() {
    let mut long = Message::Digest(Digest::equal()).encode();
    long.extend([0; 3]);
    assert_eq!(Message::decode(&long), Ok(Message::Digest(Digest::equal())));
}

#[test]
fn invalid_messages_are_rejected_with_the_matching_error() {
    assert_eq!(Message::decode(&[]), Err(DecodeError::Empty));
    assert_eq!(Message::decode(&[1]), Err(DecodeError::Empty));
    assert_eq!(Message::decode(&[2, 1]), Err(DecodeError::Version(2)));
    assert_eq!(Message::decode(&[1, 99, 1, 2, 3]), Ok(Message::Unknown(99)));
    // A false length must not cause an allocation.
    let greedy = [1, 4, 0xfd, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f];
    assert!(matches!(Message::decode(&greedy), Err(DecodeError::Malformed(_))));
}

#[test]
fn unsorted_and_uncovered_digest_entries_are_rejected() {
    let entry =
        |origin| DigestEntry { origin: [origin; 32], watermark: 1, newest: 1, fingerprint: 1 };
    let digest = |mask, entries| Digest { mask, entries, ..Digest::equal() };
    assert_eq!(digest(0b11, vec![entry(1), entry(9)]).check(), Ok(()));
    assert!(digest(0b11, vec![entry(9), entry(1)]).check().is_err());
    assert!(digest(0b11, vec![entry(1), entry(1)]).check().is_err());
    assert!(digest(0b01, vec![entry(1), entry(9)]).check().is_err());
    let narrow = Digest { low: [2; 32], ..digest(0b11, vec![entry(1)]) };
    assert!(narrow.check().is_err());
    let many = (0..=MAX_DIGEST_ENTRIES).map(|_| entry(1)).collect();
    assert!(digest(0b1, many).check().is_err());
}

#[test]
fn largest_record_fits_into_a_message() {
    let identity = Identity::from_seed([1; 32]);
    let key = Key { kind: Kind(u16::MAX), name: vec![0xff; crate::limits::MAX_NAME] };
    let record = Record::sign(&identity, key, u64::MAX, Some(vec![0; MAX_VALUE]));
    assert!(record.size() <= crate::limits::MESSAGE_BUDGET);
    let bytes = Message::Push(vec![Run::of(&record, u64::MAX)]).encode();
    assert!(bytes.len() <= MAX_MESSAGE);
    assert!(bytes.len() <= record.size() + Run::OVERHEAD + 3);
    let Ok(Message::Push(runs)) = Message::decode(&bytes) else { panic!("{bytes:?}") };
    assert_eq!(Record::decode(runs[0].records[0].clone()), Ok(record));
}

proptest! {
    #[test]
    fn decoding_arbitrary_bytes_does_not_panic(kind in 0..9_u8, bytes: Vec<u8>) {
        let message = [&[1, kind], &bytes[..]].concat();
        if let Ok(Message::Digest(digest)) = Message::decode(&message) {
            let _ = digest.check();
        }
        let _ = Message::decode(&bytes);
        let _ = Record::decode(SignedRecord { body: bytes, signature: [0; 64] });
    }

    #[test]
    fn altered_record_is_rejected_without_panic(at: prop::sample::Index, to: u8) {
        let identity = Identity::from_seed([7; 32]);
        let record = Record::sign(&identity, Key::of(Kind::LINKS), 9, Some(vec![5; 40]));
        let mut bytes = Message::Delta(Delta { more: false, runs: vec![Run::of(&record, 1)] }).encode();
        let at = at.index(bytes.len());
        bytes[at] = to;
        if let Ok(Message::Delta(delta)) = Message::decode(&bytes) {
            for signed in delta.runs.into_iter().flat_map(|run| run.records) {
                if let Ok(read) = Record::decode(signed) {
                    prop_assert!(read == record || read.verify().is_err());
                }
            }
        }
    }

    #[test]
    fn messages_round_trip(
        buckets: [u64; BUCKETS], mask: u32, low: [u8; 32], high: [u8; 32], answer: bool,
        entries in prop::collection::vec(any::<([u8; 32], u64, u64)>(), 0..4),
        more: bool, from: u64, body: Vec<u8>,
    ) {
        let entries = entries
            .into_iter()
            .map(|(origin, watermark, fingerprint)| DigestEntry { origin, watermark, newest: from, fingerprint })
            .collect();
        let record = SignedRecord { body, signature: [from.to_le_bytes()[0]; 64] };
        let runs = vec![Run { from, records: vec![record] }];
        for message in [
            Message::Summary(Summary { buckets }),
            Message::Digest(Digest { mask, low, high, answer, entries }),
            Message::Delta(Delta { more, runs: runs.clone() }),
            Message::Push(runs),
            Message::Request(vec![Version { origin: low, version: from }]),
            Message::Parent(more),
        ] {
            prop_assert_eq!(Message::decode(&message.encode()), Ok(message));
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
