//! Statements of a mesh's authority about the mesh.
//!
//! A statement is a record whose origin is the authority's key. Gossip distributes it like all others. Operators sign
//! statements on their own machine, perhaps two of them at the same time in separated parts of the mesh. So the log of
//! statements is a set: each has a key of its own, and none replaces another.

use bincode::{Decode, Encode};
use sha2::{Digest as _, Sha256};
use weft_crypto::{Authority, AuthorityKey, Certificate, PeerName, Permit};

use crate::{
    Feature, Level, ObjectWrite, ReusableToken,
    codec::{self, DecodeError},
    ipam::{Order, OrderContent, OrderId},
    record::{Key, Kind, Record, RecordError, SignedRecord},
    text::{check_text, cut_text},
};

/// A statement about the mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Statement {
    /// The node is no longer a member.
    Revoke(PeerName),
    /// An order about the address ring.
    Order(OrderContent),
    /// The node of this certificate is a member.
    Admit(PeerName, Box<Certificate>),
    /// Another authority decides about the mesh as soon as its statements about all members have arrived.
    Succeed {
        /// The new authority.
        authority: AuthorityKey,
        /// The number of members that the new authority has admitted.
        members: u32,
    },
    /// Of a group of sponsors' certificates, only those that such statements list are valid.
    Vouch(Scope, Vec<CertificateId>),
    /// A version of a shared object.
    Object(Box<ObjectWrite>),
    /// A token that admits several nodes, until a [`Self::Vouch`] for it cancels it.
    Token(Box<ReusableToken>),
    /// A statement of a later release. It is kept and passed on, but has no effect here.
    Unknown,
}

/// The SHA-256 of an encoded certificate.
pub(crate) type CertificateId = [u8; 32];

/// A group of certificates that sponsors signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Those without a signature of the one-time key.
    WithoutProof,
    /// Those of this sponsor.
    Sponsor(PeerName),
    /// Those for the permit with this one-time key.
    Token(PeerName),
}

/// A statement with the circumstances under which an operator signed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// A hash of the statement with its circumstances. It is the same if two authorities sign it.
    pub id: OrderId,
    /// The authority that signed the statement.
    pub authority: AuthorityKey,
    /// The position in the log. Two operators may use the same one at the same time.
    pub number: u64,
    /// The time at which the operator signed it, in seconds since the Unix epoch, by the clock of his machine.
    pub at: u64,
    /// The operator, as `user@host`.
    pub by: String,
    /// The statement.
    pub statement: Statement,
}

/// The encoded form of an entry.
#[derive(Debug, Encode, Decode)]
struct Value {
    at: u64,
    by: String,
    what: What,
}

#[derive(Debug, Encode, Decode)]
enum What {
    Revoke([u8; 32]),
    Admit([u8; 32], Vec<u8>),
    Succeed([u8; 32], u32),
    Order(OrderContent),
    VouchWithoutProof(Vec<CertificateId>),
    VouchSponsor([u8; 32], Vec<CertificateId>),
    VouchToken([u8; 32], Vec<CertificateId>),
    Object(ObjectWrite),
    Token(Vec<Vec<u8>>, u32),
}

/// The number of a variant of [`What`] that no release will have.
const NO_VARIANT: u32 = u32::MAX;

/// The maximum length of [`LogEntry::by`], in bytes.
const MAX_BY: usize = 255;

impl LogEntry {
    /// Signs a statement. `number` must be above those of all known entries.
    pub fn sign(
        authority: &Authority,
        number: u64,
        at: u64,
        by: &str,
        statement: &Statement,
    ) -> Vec<u8> {
        let by = cut_text(by, MAX_BY);
        let value = match statement.what() {
            Some(what) => codec::encode(&Value { at, by, what }),
            None => codec::encode(&(at, by, NO_VARIANT)),
        };
        sign_value(authority, number, value)
    }

    /// Reads a record. Returns `None` if it is not a statement.
    pub(crate) fn read(record: &Record) -> Option<Self> {
        let value = record.value()?;
        let id = id_of(value);
        let (at, by, statement) = match codec::decode(value) {
            Ok(Value { at, by, what }) => (at, by, what.into()),
            Err(DecodeError::Variant(_)) => {
                let (at, by): (u64, String) = codec::decode(value).ok()?;
                (at, by, Statement::Unknown)
            }
            Err(_) => return None,
        };
        let is_text = check_text(&by, MAX_BY).is_ok();
        let authority = AuthorityKey(record.origin());
        let entry = Self { id, authority, number: record.version(), at, by, statement };
        let is_named = record.key().kind == Kind::STATEMENT && record.key().name == id;
        (is_named && is_text).then_some(entry)
    }

    /// Returns what orders the log. Of entries with the same number and time, the same one comes last on all nodes.
    pub(crate) fn position(&self) -> (u64, u64, std::cmp::Reverse<OrderId>) {
        (self.number, self.at, std::cmp::Reverse(self.id))
    }

    /// Returns the order, if this is one.
    pub(crate) fn order(&self) -> Option<Order> {
        let Statement::Order(content) = &self.statement else { return None };
        Some(Order { id: self.id, at: self.at, content: content.clone() })
    }
}

impl Statement {
    /// Returns the feature level that every member needs to read the statement.
    pub fn level(&self) -> Level {
        match self {
            Self::Admit(_, it) if !it.permit().terms().rights.networks.is_empty() => {
                Feature::NETWORKS.level
            }
            Self::Admit(_, it) if it.permit().terms().rights.has_limits() => {
                Feature::EXTENSIONS.level
            }
            Self::Token(_) => Feature::FLEETS.level,
            Self::Vouch(..) | Self::Object(_) => Feature::EXTENSIONS.level,
            Self::Revoke(_)
            | Self::Order(_)
            | Self::Admit(..)
            | Self::Succeed { .. }
            | Self::Unknown => Level::FIRST,
        }
    }

    /// Returns the encoded statement, for an operator who signs it.
    pub fn encode(&self) -> Vec<u8> {
        self.what().map(|what| codec::encode(&what)).unwrap_or_default()
    }

    /// Decodes what [`Self::encode`] returned. Returns `None` if it is malformed or unknown.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        codec::decode_exact::<What>(bytes).ok().map(Self::from)
    }

    fn what(&self) -> Option<What> {
        Some(match self {
            Self::Revoke(node) => What::Revoke(*node.as_bytes()),
            Self::Order(order) => What::Order(order.clone()),
            Self::Admit(node, certificate) => What::Admit(*node.as_bytes(), certificate.encode()),
            Self::Succeed { authority, members } => {
                What::Succeed(*authority.0.as_bytes(), *members)
            }
            Self::Vouch(Scope::WithoutProof, ids) => What::VouchWithoutProof(ids.clone()),
            Self::Vouch(Scope::Sponsor(node), ids) => {
                What::VouchSponsor(*node.as_bytes(), ids.clone())
            }
            Self::Vouch(Scope::Token(key), ids) => What::VouchToken(*key.as_bytes(), ids.clone()),
            Self::Object(write) => What::Object(ObjectWrite::clone(write)),
            Self::Token(token) => {
                What::Token(token.permits().map(Permit::encode).collect(), token.max_nodes())
            }
            Self::Unknown => return None,
        })
    }
}

impl From<What> for Statement {
    fn from(what: What) -> Self {
        match what {
            What::Revoke(node) => Self::Revoke(PeerName::from_bytes(node)),
            What::Order(order) => Self::Order(order),
            What::VouchWithoutProof(ids) => Self::Vouch(Scope::WithoutProof, ids),
            What::VouchSponsor(node, ids) => {
                Self::Vouch(Scope::Sponsor(PeerName::from_bytes(node)), ids)
            }
            What::VouchToken(key, ids) => Self::Vouch(Scope::Token(PeerName::from_bytes(key)), ids),
            What::Object(write) => Self::Object(Box::new(write)),
            What::Admit(node, certificate) => match Certificate::decode(&certificate) {
                Some(certificate) => Self::Admit(PeerName::from_bytes(node), Box::new(certificate)),
                None => Self::Unknown,
            },
            What::Token(permits, max_nodes) => {
                let permits =
                    permits.iter().map(|bytes| Permit::decode(bytes)).collect::<Option<_>>();
                let token = permits.and_then(|permits| ReusableToken::new(permits, max_nodes));
                token.map_or(Self::Unknown, |token| Self::Token(token.into()))
            }
            What::Succeed(key, members) => {
                Self::Succeed { authority: AuthorityKey(PeerName::from_bytes(key)), members }
            }
        }
    }
}

impl OrderContent {
    /// Returns the encoded order, for an operator who signs it.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes what [`Self::encode`] returned. Returns `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        codec::decode_exact(bytes).ok()
    }
}

/// Signs an order again for the present authority. `signed` is the statement of a former one. Returns `None` if it is
/// malformed.
pub fn sign_order_again(signed: &[u8], authority: &Authority) -> Option<Vec<u8>> {
    let record = Record::decode(decode(signed).ok()?).ok()?;
    LogEntry::read(&record)?.order()?;
    sign_again(&record, authority)
}

/// Signs the statement in a record for another authority. The bytes stay the same, with fields that only a later release
/// knows, and so does the ID.
pub(crate) fn sign_again(record: &Record, authority: &Authority) -> Option<Vec<u8>> {
    Some(sign_value(authority, record.version(), record.value()?.to_vec()))
}

fn sign_value(authority: &Authority, number: u64, value: Vec<u8>) -> Vec<u8> {
    let key = Key { kind: Kind::STATEMENT, name: id_of(&value).to_vec() };
    codec::encode(Record::sign(authority.identity(), key, number.max(1), Some(value)).signed())
}

fn id_of(value: &[u8]) -> OrderId {
    let mut id = OrderId::default();
    id.iter_mut().zip(Sha256::digest(value)).for_each(|(to, from)| *to = from);
    id
}

/// Decodes what [`LogEntry::sign`] returned.
///
/// # Errors
/// The bytes are malformed.
pub(crate) fn decode(bytes: &[u8]) -> Result<SignedRecord, RecordError> {
    codec::decode(bytes).map_err(|error: DecodeError| RecordError::Body(error))
}
