//! The public types of shared objects and Pods.

use std::{fmt, net::IpAddr, sync::Arc};

use bincode::{
    Decode, Encode,
    de::Decoder,
    enc::Encoder,
    error::{DecodeError, EncodeError},
};
use thiserror::Error;
use weft_crypto::PeerName;

use crate::limits::{
    MAX_OBJECT, MAX_OBJECT_BYTES, MAX_OBJECTS, MAX_POD_ADDRESSES, MAX_POD_ENTRIES, MAX_TEXT,
};

/// The identity of an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ObjectKey {
    /// The kind, such as `NetworkPolicy`.
    pub kind: String,
    /// The namespace, or an empty text if the kind has none.
    pub namespace: String,
    /// The name.
    pub name: String,
}

impl ObjectKey {
    /// Rejects keys that no writer may use. The texts are printed on terminals.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        if self.kind.is_empty() || self.name.is_empty() {
            return Err("the object has no kind or no name");
        }
        for text in [&self.kind, &self.namespace, &self.name] {
            check_text(text)?;
        }
        Ok(())
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace.as_str() {
            "" => write!(f, "{} {}", self.kind, self.name),
            namespace => write!(f, "{} {namespace}/{}", self.kind, self.name),
        }
    }
}

/// The time of a write, on a hybrid logical clock. It is the writer's time of day, or directly follows the stamp that
/// the write replaced if that is not in the past.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Stamp {
    /// Milliseconds since the Unix epoch.
    pub millis: u64,
    /// A counter that orders writes within the same millisecond.
    pub counter: u32,
}

impl Stamp {
    /// Returns the stamp for a write at `wall`, in milliseconds since the Unix epoch, that replaces a version with the
    /// stamp `replaced`.
    pub(crate) fn next(wall: u64, replaced: Option<Self>) -> Self {
        match replaced {
            Some(Self { millis, counter }) if millis >= wall => match counter.checked_add(1) {
                Some(counter) => Self { millis, counter },
                None => Self { millis: millis.saturating_add(1), counter: 0 },
            },
            _ => Self { millis: wall, counter: 0 },
        }
    }
}

/// The current version of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectView {
    /// The object's key.
    pub key: ObjectKey,
    /// The content. A faulty writer may have written anything.
    pub body: Arc<[u8]>,
    /// The time of the write.
    pub stamp: Stamp,
    /// The node that wrote it.
    pub writer: PeerName,
}

/// A version of an object, wherever it is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectWrite {
    /// The object's key.
    pub key: ObjectKey,
    /// The time of the write.
    pub stamp: Stamp,
    /// The node on which it was written.
    pub writer: PeerName,
    /// The content, or `None` for a deletion.
    pub body: Option<Vec<u8>>,
}

impl ObjectWrite {
    /// Returns about the size of a record with this version, in bytes.
    pub(crate) fn size(&self) -> usize {
        let ObjectKey { kind, namespace, name } = &self.key;
        256 + kind.len() + namespace.len() + name.len() + self.body.as_ref().map_or(0, Vec::len)
    }

    /// Returns whether an honest node may have written it.
    pub(crate) fn is_valid(&self) -> bool {
        self.key.check().is_ok() && self.body.as_ref().is_none_or(|body| body.len() <= MAX_OBJECT)
    }
}

impl Encode for ObjectWrite {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (&self.key, self.stamp, self.writer.as_bytes(), &self.body).encode(encoder)
    }
}

impl<Context> Decode<Context> for ObjectWrite {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (key, stamp, writer, body) = Decode::decode(decoder)?;
        Ok(Self { key, stamp, writer: PeerName::from_bytes(writer), body })
    }
}

bincode::impl_borrow_decode!(ObjectWrite);

/// The ID of a [`crate::Node::write_objects`] call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub(crate) u64);

/// The reason why no object was written.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ObjectError {
    /// The key is invalid.
    #[error("{key}: {why}")]
    Key {
        /// The key.
        key: ObjectKey,
        /// The reason.
        why: &'static str,
    },
    /// The body is longer than [`MAX_OBJECT`].
    #[error("{key} has {bytes} bytes, more than {MAX_OBJECT}: split it into several")]
    TooLong {
        /// The object.
        key: ObjectKey,
        /// The body's length.
        bytes: usize,
    },
    /// This node's versions of [`MAX_OBJECTS`] objects still count.
    #[error(
        "this node wrote {MAX_OBJECTS} objects, including deletions that other nodes may still need, which is the \
         limit: write further ones on another node, or remove the nodes that are gone for good"
    )]
    TooMany,
    /// This node's objects would be longer than [`MAX_OBJECT_BYTES`] in total.
    #[error(
        "the objects written on this node would take more than {MAX_OBJECT_BYTES} bytes: \
         write further ones on another node"
    )]
    NoRoom,
    /// This node has no right to write objects.
    #[error(
        "this node may not write policies: repeat the command with --secret-file FILE, or in a locked mesh give \
         the node the right with `weft member set NODE --policies on --secret-file FILE`"
    )]
    NoRight,
    /// The statements of the authority would leave too little room for revocations.
    #[error(
        "the log of the mesh has no more room for policies: write them on a node that has the right (`weft member set \
         NODE --policies on --secret-file FILE`)"
    )]
    LogFull,
}

/// A Pod as its node publishes it, with the information that policies need.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct PodInfo {
    /// The namespace.
    pub namespace: String,
    /// The name.
    pub name: String,
    /// The labels, sorted.
    pub labels: Vec<(String, String)>,
    /// The named ports.
    pub ports: Vec<PodPort>,
    /// The addresses. The reader must check that the origin owns them.
    pub addresses: Vec<IpAddr>,
}

/// A named port of a Pod.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PodPort {
    /// The name.
    pub name: String,
    /// The IP protocol number: 6 for TCP, 17 for UDP, 132 for SCTP.
    pub protocol: u8,
    /// The port number.
    pub number: u16,
}

/// A change of a Pod on another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodChange {
    /// The Pod's node.
    pub node: PeerName,
    /// The slot of the Pod, which stays the same during its life.
    pub slot: u16,
    /// The Pod with its accepted addresses, or `None` if it is gone.
    pub pod: Option<PodInfo>,
}

impl PodInfo {
    /// Returns the length of its record in bytes, which [`crate::limits::MAX_POD`] limits.
    pub fn record_len(&self) -> usize {
        crate::codec::encode(self).len()
    }

    /// Checks that a node may publish this Pod.
    ///
    /// # Errors
    /// The problem, as text.
    pub fn check(&self) -> Result<(), &'static str> {
        check_text(&self.namespace)?;
        check_text(&self.name)?;
        if self.labels.len() > MAX_POD_ENTRIES || self.ports.len() > MAX_POD_ENTRIES {
            return Err("more than 256 labels or ports");
        }
        if self.addresses.len() > MAX_POD_ADDRESSES {
            return Err("too many addresses");
        }
        if !self.labels.is_sorted_by(|a, b| a.0 < b.0) {
            return Err("labels out of order");
        }
        let labels = self.labels.iter().flat_map(|(key, value)| [key, value]);
        labels.chain(self.ports.iter().map(|port| &port.name)).try_for_each(|text| check_text(text))
    }
}

fn check_text(text: &str) -> Result<(), &'static str> {
    // A label key has up to 253 bytes before its slash and 63 after it.
    crate::text::check_text(text, MAX_TEXT + 64)
}
