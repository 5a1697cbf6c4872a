//! Signed records, with which a node publishes statements about itself. Other nodes can pass them on.

use std::{
    any::Any,
    collections::HashMap,
    fmt,
    sync::{Arc, Mutex, OnceLock, PoisonError},
};

use bincode::{Decode, Encode};
use sha2::{Digest, Sha256};
use thiserror::Error;
use weft_crypto::{Identity, PeerName, Signature};

use crate::{
    codec::{self, DecodeError},
    limits::{MAX_NAME, MAX_VALUE},
};

/// The signature context of records. It prevents a signature made for another purpose with the same key from being
/// valid for a record.
pub(crate) const SIGNATURE_CONTEXT: &[u8] = b"weft record v1";

/// The kind of a record. Records of unknown kinds are stored and passed on, but not interpreted. The number tells whether
/// they are also kept on disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Kind(pub u16);

impl Kind {
    /// The origin's nickname, software version, boot ID, port and certificates.
    pub const NODE: Self = Self(1);
    /// The origin's control links.
    pub const LINKS: Self = Self(2);
    /// The state of the origin's address allocator.
    pub const ALLOCATOR: Self = Self(3);
    /// The origin's request for address ranges.
    pub const REQUEST: Self = Self(4);
    /// The origin's register in the vote on who founds the ring.
    pub const PAXOS: Self = Self(5);
    /// The origin's acknowledgement of removals that are not complete.
    pub const ACK: Self = Self(6);
    /// An entry in the origin's ledger: a transfer of address ranges. It never changes, and all nodes keep it for ever.
    pub const TRANSFER: Self = Self(7);
    /// A write of the origin to an object that any node may write.
    pub const OBJECT: Self = Self(8);
    /// One of the origin's Pods, as far as policies need it.
    pub const POD: Self = Self(9);
    /// The broadcast and multicast that the origin receives.
    pub const GROUPS: Self = Self(10);
    /// A statement of the mesh's authority, which is the origin.
    pub const STATEMENT: Self = Self(11);

    /// The versions of contradictory transfers that the origin saw first.
    pub const DISPUTES: Self = Self(12);
    /// The feature levels that the origin supports and uses.
    pub const LEVELS: Self = Self(13);
    /// A version of an object that the origin retains. Such a record is only in its snapshot, and is never sent. Unlike a
    /// field, it does not keep the first release from reading the snapshot.
    pub(crate) const RETAINED: Self = Self(14);
    /// The addresses that the origin's host has in the mesh.
    pub const HOST: Self = Self(15);
    /// The addresses that the origin's host has on the underlay, and whether its uplink is metered.
    pub const UPLINK: Self = Self(16);
    /// The networks outside the mesh to which the origin leads.
    pub const NETWORKS: Self = Self(17);
    /// The URLs at which the origin accepts streams.
    pub const LISTENER: Self = Self(18);
    /// The origin's reports about the networks to which it is a gateway or an exit.
    pub const REACH: Self = Self(19);
    /// The absence after which the origin should be removed from the ring.
    pub const EPHEMERAL: Self = Self(20);
    /// The origin's readiness, and the codes of its problems.
    pub const CONDITION: Self = Self(21);

    /// The lowest number of the permanent kinds that releases after the first one add.
    const FIRST_ADDED_PERMANENT: Self = Self(0x8000);

    /// Returns whether an origin may have several records of this kind, told apart by numbers.
    pub(crate) fn is_numbered(self) -> bool {
        matches!(self, Self::OBJECT | Self::POD)
    }

    /// Returns whether a restarted node has all records of this kind that it had before. Requests depend on this list.
    pub(crate) fn is_restored(self) -> bool {
        let single = [
            Self::NODE,
            Self::LEVELS,
            Self::NETWORKS,
            Self::LISTENER,
            Self::EPHEMERAL,
            Self::HOST,
            Self::UPLINK,
        ];
        self.is_numbered() || self.is_permanent() || single.contains(&self)
    }

    /// Returns whether all nodes keep records of this kind on disk, also after the origin has left.
    pub(crate) fn is_permanent(self) -> bool {
        matches!(self, Self::TRANSFER | Self::STATEMENT) || self.is_added_permanent()
    }

    /// Returns whether this is a permanent kind that the first release lacks. Such records end with a revocation of their
    /// origin.
    pub(crate) fn is_added_permanent(self) -> bool {
        self >= Self::FIRST_ADDED_PERMANENT
    }

    /// Returns whether a record of this kind must be on the origin's disk before other nodes may see it.
    pub(crate) fn is_durable(self) -> bool {
        let replaceable =
            [Self::ALLOCATOR, Self::REQUEST, Self::PAXOS, Self::ACK, Self::OBJECT, Self::DISPUTES];
        self.is_permanent() || replaceable.contains(&self)
    }
}

impl fmt::Debug for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::NODE => f.write_str("node"),
            Self::LINKS => f.write_str("links"),
            Self::ALLOCATOR => f.write_str("allocator"),
            Self::REQUEST => f.write_str("range request"),
            Self::PAXOS => f.write_str("founder vote"),
            Self::ACK => f.write_str("removal acknowledgement"),
            Self::TRANSFER => f.write_str("transfer"),
            Self::OBJECT => f.write_str("object"),
            Self::POD => f.write_str("pod"),
            Self::GROUPS => f.write_str("groups"),
            Self::STATEMENT => f.write_str("statement"),
            Self::DISPUTES => f.write_str("disputes"),
            Self::LEVELS => f.write_str("feature levels"),
            Self::HOST => f.write_str("host addresses"),
            Self::UPLINK => f.write_str("uplink"),
            Self::LISTENER => f.write_str("listener"),
            Self::NETWORKS => f.write_str("networks"),
            Self::REACH => f.write_str("health of networks"),
            Self::EPHEMERAL => f.write_str("ephemeral"),
            Self::CONDITION => f.write_str("condition"),
            Self(other) => write!(f, "kind {other}"),
        }
    }
}

/// The key of a record among those of its origin. A newer record replaces an older one with the same key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Encode, Decode)]
pub struct Key {
    /// The kind.
    pub kind: Kind,
    /// The name within the kind. Empty if an origin has only one record of the kind.
    pub name: Vec<u8>,
}

impl Key {
    /// Returns the key of a kind with one record.
    pub const fn of(kind: Kind) -> Self {
        Self { kind, name: Vec::new() }
    }

    /// Returns the key of an entry in a ledger.
    pub(crate) fn transfer(number: u32) -> Self {
        Self { kind: Kind::TRANSFER, name: number.to_be_bytes().to_vec() }
    }

    /// Returns the key of a kind with numbered records.
    pub(crate) fn numbered(kind: Kind, number: u16) -> Self {
        Self { kind, name: number.to_be_bytes().to_vec() }
    }
}

/// A record as it is sent: the bytes that the origin signed, and the signature.
///
/// The original bytes are kept, because the encoding is not canonical (a variable-length integer has several forms).
/// Encoding the content again could invalidate the signature.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct SignedRecord {
    pub(crate) body: Vec<u8>,
    pub(crate) signature: [u8; 64],
}

/// The content of [`SignedRecord::body`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
struct Body {
    origin: [u8; 32],
    key: Key,
    version: u64,
    value: Option<Vec<u8>>,
}

/// A decoded record. [`Record::sign`] creates valid records. A record from [`Record::decode`] must still pass
/// [`Record::verify`].
#[derive(Clone, Debug)]
pub struct Record {
    origin: PeerName,
    key: Key,
    version: u64,
    /// The length of the value, which is the end of the signed body.
    value_len: Option<usize>,
    digest: [u8; 32],
    signed: SignedRecord,
    /// The results of [`Record::verify`] and [`Record::content`].
    is_authentic: OnceLock<bool>,
    content: OnceLock<Arc<dyn Any + Send + Sync>>,
}

impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        (&self.signed, self.value_len) == (&other.signed, other.value_len)
    }
}

impl Eq for Record {}

/// The value of a record in the form in which a node keeps it.
pub(crate) trait Content: Any + Send + Sync + Sized {
    /// Decodes and checks a value that `origin` wrote.
    fn read(value: &[u8], origin: PeerName) -> Result<Self, String>;
}

/// Records that several nodes in one process share, for simulations. Each record is then decoded, verified and stored
/// once instead of thousands of times. The pool never forgets a record.
#[derive(Clone, Debug, Default)]
pub struct RecordPool(Arc<Mutex<HashMap<[u8; 64], Arc<Record>>>>);

impl RecordPool {
    /// Like [`Record::decode`], but returns the same record for the same bytes.
    pub(crate) fn decode(&self, signed: SignedRecord) -> Result<Arc<Record>, RecordError> {
        let mut records = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = records.get(&signed.signature).filter(|it| it.signed == signed) {
            return Ok(Arc::clone(known));
        }
        let record = Arc::new(Record::decode(signed)?);
        records.insert(record.signed.signature, Arc::clone(&record));
        Ok(record)
    }
}

/// The reason why a record was refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RecordError {
    /// The body cannot be decoded.
    #[error("invalid record: {0}")]
    Body(#[from] DecodeError),
    /// The key's name is longer than [`MAX_NAME`].
    #[error("record key has a name of {0} bytes, more than {MAX_NAME}")]
    Name(usize),
    /// The value is longer than [`MAX_VALUE`].
    #[error("record value has {0} bytes, more than {MAX_VALUE}")]
    Value(usize),
    /// The version is 0, which nodes use for origins without records.
    #[error("record has version 0")]
    Version,
    /// The origin did not sign this body.
    #[error("record of {0:?} has an invalid signature")]
    Signature(PeerName),
    /// The record should be an entry of a ledger, but is none.
    #[error("invalid transfer of {0:?}")]
    Transfer(PeerName),
    /// The record should be a statement of the authority, but is none.
    #[error("invalid statement of the authority {0:?}")]
    Statement(PeerName),
}

impl Record {
    /// Creates and signs a record of `identity`.
    pub fn sign(identity: &Identity, key: Key, version: u64, value: Option<Vec<u8>>) -> Self {
        let content = Body { origin: *identity.name().as_bytes(), key, version, value };
        let body = codec::encode(&content);
        let signature = *identity.sign(SIGNATURE_CONTEXT, &body).as_bytes();
        Self::new(content, SignedRecord { body, signature })
    }

    fn new(body: Body, signed: SignedRecord) -> Self {
        Self {
            origin: PeerName::from_bytes(body.origin),
            key: body.key,
            version: body.version,
            value_len: body.value.map(|value| value.len()),
            digest: Sha256::digest(&signed.body).into(),
            signed,
            is_authentic: OnceLock::new(),
            content: OnceLock::new(),
        }
    }

    /// Decodes a record without verifying its signature.
    ///
    /// # Errors
    /// The content is malformed or exceeds a limit.
    pub fn decode(signed: SignedRecord) -> Result<Self, RecordError> {
        let body: Body = codec::decode_exact(&signed.body)?;
        if body.key.name.len() > MAX_NAME {
            return Err(RecordError::Name(body.key.name.len()));
        }
        let len = body.value.as_ref().map_or(0, Vec::len);
        if len > MAX_VALUE {
            return Err(RecordError::Value(len));
        }
        if body.version == 0 {
            return Err(RecordError::Version);
        }
        Ok(Self::new(body, signed))
    }

    /// Verifies that the origin signed the record.
    ///
    /// # Errors
    /// [`RecordError::Signature`] if it did not.
    pub fn verify(&self) -> Result<(), RecordError> {
        let signature = Signature::from_bytes(self.signed.signature);
        let verify =
            || self.origin.verify(SIGNATURE_CONTEXT, &self.signed.body, &signature).is_ok();
        self.is_authentic
            .get_or_init(verify)
            .then_some(())
            .ok_or(RecordError::Signature(self.origin))
    }

    /// Decodes the value. Returns `None` for a tombstone.
    pub(crate) fn value_as<T: Decode<()>>(&self) -> Result<Option<T>, String> {
        self.value().map(codec::decode).transpose().map_err(|error| error.to_string())
    }

    /// Returns the decoded value, or `None` for a tombstone. A valid value is decoded only once.
    pub(crate) fn content<T: Content>(&self) -> Result<Option<Arc<T>>, String> {
        let Some(value) = self.value() else { return Ok(None) };
        if let Some(known) = self.content.get().and_then(|it| Arc::clone(it).downcast().ok()) {
            return Ok(Some(known));
        }
        let content = Arc::new(T::read(value, self.origin)?);
        self.content.get_or_init(|| content.clone());
        Ok(Some(content))
    }

    /// Returns the record without its value, to apply its removal here. It has no valid signature.
    pub(crate) fn removed(&self) -> Self {
        Self { value_len: None, ..self.clone() }
    }

    /// Returns the node that wrote the record.
    pub fn origin(&self) -> PeerName {
        self.origin
    }

    /// Returns the record's key.
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// Returns the version, which orders all records of one origin.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the value, or `None` for a tombstone.
    pub fn value(&self) -> Option<&[u8]> {
        self.signed.body.get(self.signed.body.len().checked_sub(self.value_len?)?..)
    }

    /// Returns the signed bytes, for sending.
    pub fn signed(&self) -> &SignedRecord {
        &self.signed
    }

    /// Returns the rank that decides between two records with the same origin and key: the higher one wins. An honest
    /// origin never uses a version twice. If one does, the digest decides, with the same result on every node.
    pub(crate) fn rank(&self) -> (u64, &[u8; 32]) {
        (self.version, &self.digest)
    }

    /// Returns the record's part of its origin's fingerprint.
    pub(crate) fn fingerprint(&self) -> u64 {
        let [a, b, c, d, e, f, g, h, ..] = self.digest;
        u64::from_le_bytes([a, b, c, d, e, f, g, h])
    }

    /// Returns the record's length in a message, which is also its approximate size in memory, in bytes.
    pub(crate) fn size(&self) -> usize {
        // 64 bytes of signature, and up to 3 bytes of length fields.
        self.signed.body.len() + 67
    }
}
