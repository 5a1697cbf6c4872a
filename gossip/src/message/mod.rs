//! The messages between neighbours. `docs/dev/protocol/gossip.md` specifies them.

#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use bincode::{Decode, Encode};
use weft_crypto::PeerName;

use crate::{
    codec::{self, DecodeError},
    limits::{MAX_DIGEST_ENTRIES, MAX_MESSAGE},
    record::{Record, SignedRecord},
};

/// The number of buckets. An origin's bucket is given by the top five bits of its name.
pub(crate) const BUCKETS: usize = 32;

/// The message types, in the byte after the version. Unknown types are ignored.
mod kind {
    pub(super) const SUMMARY: u8 = 1;
    pub(super) const DIGEST: u8 = 2;
    pub(super) const DELTA: u8 = 3;
    pub(super) const PUSH: u8 = 4;
    pub(super) const CLOCK: u8 = 5;
    pub(super) const ANNOUNCEMENT: u8 = 6;
    pub(super) const REQUEST: u8 = 7;
    pub(super) const PARENT: u8 = 8;
    pub(super) const OBJECTS: u8 = 9;
    pub(super) const JOINING: u8 = 10;
    pub(super) const UPTIME: u8 = 11;
    pub(super) const RESTORED: u8 = 12;
}

/// A message between neighbours.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Message {
    Summary(Summary),
    Digest(Digest),
    Delta(Delta),
    /// Records that are new to the sender.
    Push(Vec<Run>),
    /// The sender's time of day, in milliseconds since the Unix epoch.
    Clock(u64),
    /// The origins of which the sender has new records.
    Announcement(Vec<DigestEntry>),
    /// A request for the records of some origins, each above a version.
    Request(Vec<Version>),
    /// The origins in the next request whose records the sender has restored, each up to a version.
    Restored(Vec<Version>),
    /// Whether the receiver is the sender's parent in the tree along which records are pushed.
    Parent(bool),
    /// The hash of the objects that the sender enforces, and whether it wants to know the receiver's.
    Objects {
        hash: u64,
        answer: bool,
    },
    /// Whether the sender is new, and may still lack records of the mesh.
    Joining(bool),
    /// The time at which the next messages were sent, in milliseconds since the sender's start.
    Uptime(u64),
    /// A message of an unknown type.
    Unknown(u8),
}

/// A summary of all records that the sender has. The reply is always a [`Digest`], which is empty if both nodes have
/// the same records.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Summary {
    /// For each bucket, a hash of the names and fingerprints of its origins.
    pub(crate) buckets: [u64; BUCKETS],
}

/// The sender's records of all origins in some buckets whose names are between two bounds. The sender knows no records
/// of an origin in this range that is not listed.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Digest {
    /// The covered buckets: bit `n` stands for bucket `n`.
    pub(crate) mask: u32,
    /// The lowest covered name.
    pub(crate) low: [u8; 32],
    /// The highest covered name.
    pub(crate) high: [u8; 32],
    /// Whether the receiver should reply with its own digest if anything differs.
    pub(crate) answer: bool,
    /// The origins, sorted by name.
    pub(crate) entries: Vec<DigestEntry>,
}

/// The sender's records of one origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct DigestEntry {
    pub(crate) origin: [u8; 32],
    /// The highest version up to which the sender has all live records.
    pub(crate) watermark: u64,
    /// The highest version that the sender has.
    pub(crate) newest: u64,
    /// The sum of the live records' fingerprints.
    pub(crate) fingerprint: u64,
}

/// Records that the receiver has requested.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Delta {
    /// Whether more records did not fit, so that the receiver should compare again at once.
    pub(crate) more: bool,
    /// First the records of [`crate::Kind::NODE`] of origins that the receiver may not know yet. They show that these are
    /// members.
    pub(crate) runs: Vec<Run>,
}

/// All live records of one origin with versions above `from`, up to the version of the last record in the list.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Run {
    pub(crate) from: u64,
    /// The records, sorted by version.
    pub(crate) records: Vec<SignedRecord>,
}

/// A version of a record. No other record of the same origin has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct Version {
    pub(crate) origin: [u8; 32],
    pub(crate) version: u64,
}

impl Message {
    /// Encodes the message.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let bytes = match self {
            Self::Summary(body) => codec::encode(&(kind::SUMMARY, body)),
            Self::Digest(body) => codec::encode(&(kind::DIGEST, body)),
            Self::Delta(body) => codec::encode(&(kind::DELTA, body)),
            Self::Push(runs) => codec::encode(&(kind::PUSH, runs)),
            Self::Clock(millis) => codec::encode(&(kind::CLOCK, millis)),
            Self::Announcement(records) => codec::encode(&(kind::ANNOUNCEMENT, records)),
            Self::Request(records) => codec::encode(&(kind::REQUEST, records)),
            Self::Restored(records) => codec::encode(&(kind::RESTORED, records)),
            Self::Parent(is_parent) => codec::encode(&(kind::PARENT, is_parent)),
            Self::Objects { hash, answer } => codec::encode(&(kind::OBJECTS, hash, answer)),
            Self::Joining(is_joining) => codec::encode(&(kind::JOINING, is_joining)),
            Self::Uptime(millis) => codec::encode(&(kind::UPTIME, millis)),
            Self::Unknown(kind) => codec::encode(kind),
        };
        debug_assert!(bytes.len() <= MAX_MESSAGE, "{} bytes", bytes.len());
        bytes
    }

    /// Decodes a message. The caller has limited its length.
    ///
    /// # Errors
    /// The bytes are malformed. An unknown type is not an error.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let &[version, kind, ..] = bytes else { return Err(DecodeError::Empty) };
        if version != codec::VERSION {
            return Err(DecodeError::Version(version));
        }
        Ok(match kind {
            kind::SUMMARY => Self::Summary(codec::decode::<(u8, _)>(bytes)?.1),
            kind::DIGEST => Self::Digest(codec::decode::<(u8, _)>(bytes)?.1),
            kind::DELTA => Self::Delta(codec::decode::<(u8, _)>(bytes)?.1),
            kind::PUSH => Self::Push(codec::decode::<(u8, _)>(bytes)?.1),
            kind::CLOCK => Self::Clock(codec::decode::<(u8, _)>(bytes)?.1),
            kind::ANNOUNCEMENT => Self::Announcement(codec::decode::<(u8, _)>(bytes)?.1),
            kind::REQUEST => Self::Request(codec::decode::<(u8, _)>(bytes)?.1),
            kind::RESTORED => Self::Restored(codec::decode::<(u8, _)>(bytes)?.1),
            kind::PARENT => Self::Parent(codec::decode::<(u8, _)>(bytes)?.1),
            kind::OBJECTS => {
                let (_, hash, answer) = codec::decode::<(u8, _, _)>(bytes)?;
                Self::Objects { hash, answer }
            }
            kind::JOINING => Self::Joining(codec::decode::<(u8, _)>(bytes)?.1),
            kind::UPTIME => Self::Uptime(codec::decode::<(u8, _)>(bytes)?.1),
            other => Self::Unknown(other),
        })
    }
}

impl Run {
    /// The maximum length of a run with one record, without that record, in bytes.
    pub(crate) const OVERHEAD: usize = 12;

    /// Returns a run with one record.
    pub(crate) fn of(record: &Record, from: u64) -> Self {
        Self { from, records: vec![record.signed().clone()] }
    }
}

impl DigestEntry {
    /// Returns the entry for an origin whose records the sender does not want, because it has no room for them.
    pub(crate) fn declined(origin: &PeerName) -> Self {
        Self { watermark: u64::MAX, ..Self::nothing(origin) }
    }

    /// Returns the entry for an origin of which the sender has no records.
    pub(crate) fn nothing(origin: &PeerName) -> Self {
        Self { origin: *origin.as_bytes(), watermark: 0, newest: 0, fingerprint: 0 }
    }

    /// Returns whether the sender does not want the origin's records.
    pub(crate) fn is_declined(&self) -> bool {
        self.watermark == u64::MAX
    }
}

impl Digest {
    /// Returns the reply to a summary that equals the node's own.
    pub(crate) fn equal() -> Self {
        Self { mask: 0, low: [0; 32], high: [0xff; 32], answer: false, entries: Vec::new() }
    }

    /// Returns whether the digest covers `origin`.
    pub(crate) fn covers(&self, origin: &[u8; 32]) -> bool {
        self.mask >> bucket_of(origin) & 1 == 1 && (self.low..=self.high).contains(origin)
    }

    /// Rejects digests that no honest node sends.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        if self.entries.len() > MAX_DIGEST_ENTRIES {
            return Err("digest with too many entries");
        }
        if !self.entries.is_sorted_by(|a, b| a.origin < b.origin) {
            return Err("digest out of order");
        }
        if !self.entries.iter().all(|entry| self.covers(&entry.origin)) {
            return Err("digest with an origin that it does not cover");
        }
        Ok(())
    }
}

/// Returns the bucket of an origin.
pub(crate) fn bucket_of(origin: &[u8; 32]) -> usize {
    usize::from(origin[0] >> 3)
}

/// Returns the lowest and the highest name that belong to a bucket.
pub(crate) fn names_in_bucket(bucket: u8) -> RangeInclusive<PeerName> {
    let (mut low, mut high) = ([0; 32], [0xff; 32]);
    (low[0], high[0]) = (bucket << 3, bucket << 3 | 0b111);
    PeerName::from_bytes(low)..=PeerName::from_bytes(high)
}
