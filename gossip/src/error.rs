//! Errors in input from other nodes and from disk.

use thiserror::Error;
use weft_crypto::PeerName;
use weft_diagnosis::Diagnosis;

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
#[error("{}", self.diagnosis())]
pub enum RestoreError {
    /// The state needs a higher feature level.
    Newer(Writer),
    /// The snapshot cannot be decoded.
    Snapshot(#[from] DecodeError),
    /// The snapshot belongs to another identity.
    OtherIdentity {
        /// The identity in the saved state.
        saved: PeerName,
        /// The identity of this node.
        identity: PeerName,
    },
    /// A record of this node in the snapshot is invalid.
    Record(#[from] RecordError),
    /// The saved address ring cannot be used.
    Ipam(#[from] ipam::IpamRestoreError),
}

impl RestoreError {
    /// Returns the cause and the fixes.
    pub fn diagnosis(&self) -> Diagnosis {
        let discard = "move it away to start without it, which gives up the node's addresses";
        match self {
            Self::Newer(Writer { level, version }) => {
                let cause = format!(
                    "the saved state was written by Weft {version} with feature level {level}, and nothing is wrong \
                     with it"
                );
                Diagnosis::new(cause).advise("run that version or a later one")
            }
            Self::Snapshot(error) => {
                Diagnosis::new(format!("the saved state cannot be read ({error})")).advise(discard)
            }
            Self::OtherIdentity { saved, identity } => {
                let cause = format!(
                    "the saved state belongs to {saved:?}, but the identity key to {identity:?}"
                );
                Diagnosis::new(cause).advise("restore the matching key").advise("move both away")
            }
            Self::Record(error) => {
                Diagnosis::new(format!("the saved state is damaged ({error})")).advise(discard)
            }
            Self::Ipam(error) => error.diagnosis(),
        }
    }
}
