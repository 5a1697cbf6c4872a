//! Errors in input from other nodes and from disk.

use thiserror::Error;
use weft_crypto::PeerName;

use crate::{
    NotMember, Writer, codec::DecodeError, ipam, limits::MAX_MESSAGE, record::RecordError,
};

/// The reason why a message was refused, in whole or in part. The error is counted, the link stays open, and valid
/// records of the message have been stored.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MessageError {
    /// The message is longer than [`MAX_MESSAGE`]. It was not read.
    #[error("message of {0} bytes is longer than {MAX_MESSAGE}")]
    TooLong(usize),
    /// The bytes are not a valid message. Nothing was changed.
    #[error("invalid message: {0}")]
    Malformed(#[from] DecodeError),
    /// The sender is not a neighbour. Nothing was changed.
    #[error("message from {0:?}, which is not connected")]
    NotConnected(PeerName),
    /// The message violates the protocol. Nothing was changed.
    #[error("protocol violation: {0}")]
    ProtocolViolation(&'static str),
    /// The origin of a record is not a member, or may not write such records. The record was not stored. The sender may
    /// be honest, because the origin's certificate may still be on its way.
    #[error("record of {0:?} refused: {1}")]
    NotMember(PeerName, NotMember),
    /// A record is of a newer release, and this node would go wrong if it kept the record without understanding it. The
    /// sender may be honest.
    #[error("record of {0:?} needs a newer version of Weft")]
    Newer(PeerName),
    /// A statement of an operator was not published, because a member might be unable to read it.
    #[error(
        "this needs feature level {0} on every member: `weft status` names those that lack it, once this node has \
         reached the others"
    )]
    Level(crate::Level),
    /// A record was refused. The other records were stored.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// The store is full, in total or for this origin, or the origin changes its records too fast. The record was not
    /// stored.
    #[error("no room for a record of {0:?}: {1}")]
    NoRoom(PeerName, &'static str),
}

/// The reason why a node cannot start from its saved state.
#[derive(Debug, Error)]
pub enum RestoreError {
    /// The state needs a higher feature level.
    #[error(
        "the saved state was written by Weft {} with feature level {}, and nothing is wrong with it: run that version \
         or a later one", .0.version, .0.level
    )]
    Newer(Writer),
    /// The snapshot cannot be decoded.
    #[error(
        "the saved state cannot be read ({0}): move it away to start without it, which gives up the node's addresses"
    )]
    Snapshot(#[from] DecodeError),
    /// The snapshot belongs to another identity.
    #[error(
        "the saved state belongs to {saved:?}, but the identity key to {identity:?}: restore the matching key, or move both away"
    )]
    OtherIdentity {
        /// The identity in the saved state.
        saved: PeerName,
        /// The identity of this node.
        identity: PeerName,
    },
    /// A record of this node in the snapshot is invalid.
    #[error(
        "the saved state is damaged ({0}): move it away to start without it, which gives up the node's addresses"
    )]
    Record(#[from] RecordError),
    /// The saved address ring cannot be used.
    #[error(transparent)]
    Ipam(#[from] ipam::IpamRestoreError),
}
