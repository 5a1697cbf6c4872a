//! Keeps the shared objects through a reset, in case no other node has them. Decision 57 has the reasons.
//!
//! They are in force on the new node from its start. It passes them on only when it knows its mesh:
//!
//! | the new node | the objects |
//! |---|---|
//! | has founded a ring that is used, or has a neighbour | are written again, with their stamps |
//! | has joined a new ring under the former secret | the same, as far as the others lack them |
//! | has joined the former ring, or a foreign mesh | are dropped |

use std::collections::BTreeSet;

use bincode::{Decode, Encode};
use weft_crypto::AuthorityKey;

use super::Node;
use crate::{DecodeError, ObjectWrite, Statement, Time, codec, ipam::RingId};

/// The state that a node leaves to the next one in its data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Inheritance {
    ring: Option<RingId>,
    /// The accepted authorities.
    authorities: BTreeSet<[u8; 32]>,
    /// The authorities that a lock has replaced.
    replaced: BTreeSet<[u8; 32]>,
    /// The versions that counted, including deletions.
    objects: Vec<ObjectWrite>,
}

impl Inheritance {
    /// Returns the bytes for the disk.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes what [`Self::encode`] returned.
    ///
    /// # Errors
    /// The bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode_snapshot(bytes)
    }

    /// Returns whether a lock has replaced an authority. Revoked nodes may know its secret.
    pub fn has_replaced(&self, authority: AuthorityKey) -> bool {
        self.replaced.contains(authority.0.as_bytes())
    }
}

/// The progress of a node with its inheritance.
#[derive(Debug)]
pub(super) enum Inheriting {
    Undecided(Inheritance),
    /// The inheritance is needed until the write with this token is durable.
    Writing(u64),
}

impl Node {
    /// Returns the inheritance for the next node. `earlier` is this node's own, if that is still on disk.
    pub fn bequeath(&mut self, earlier: Inheritance, now: Time) -> Inheritance {
        let Inheritance { ring, mut authorities, mut replaced, objects } = earlier;
        objects.into_iter().for_each(|write| self.shared.objects.add_inherited(write));
        authorities.extend(self.trust().authorities.iter().map(|key| *key.0.as_bytes()));
        let successions = self
            .log()
            .into_iter()
            .filter(|entry| matches!(entry.statement, Statement::Succeed { .. }));
        replaced.extend(successions.map(|entry| *entry.authority.0.as_bytes()));
        let objects = self.shared.objects.latest(self.shared.wall(now)).map(|(write, _)| write);
        Inheritance {
            ring: ring.or(self.ipam.lasting_ring()),
            authorities,
            replaced,
            objects: objects.collect(),
        }
    }

    /// Puts the objects of the former node in force. Call this at each start, until [`Self::take_inherited`].
    pub fn inherit(&mut self, inheritance: Inheritance, now: Time) {
        inheritance
            .objects
            .iter()
            .for_each(|write| self.shared.objects.add_inherited(write.clone()));
        self.inheriting = Some(Inheriting::Undecided(inheritance));
        self.note_objects_changed();
        self.settle(now);
    }

    /// Returns true once, when the inheritance can be deleted from the disk.
    pub fn take_inherited(&mut self) -> bool {
        let is_done = |state: &mut Inheriting| matches!(state, Inheriting::Writing(token) if self.own.is_persisted(*token));
        self.inheriting.take_if(is_done).is_some()
    }

    /// Shares or drops the inherited objects, if this node knows its mesh.
    pub(super) fn settle_inheritance(&mut self, now: Time) {
        let Some(Inheriting::Undecided(inheritance)) = &self.inheriting else { return };
        let Some(is_needed) = self.needs(inheritance) else { return };
        let objects = inheritance.objects.iter().filter(|_| is_needed).cloned();
        let (existing, deleted): (Vec<_>, Vec<_>) = objects.partition(|write| write.body.is_some());
        self.shared.objects.remove_inherited();
        // Old deletions must not take the slots that the objects need.
        for writes in [existing, deleted].into_iter().filter(|writes| !writes.is_empty()) {
            writes.into_iter().for_each(|write| self.shared.objects.add_retained(write));
            self.share_retained(&BTreeSet::new(), now);
            self.shared.retained_changed = true;
        }
        self.note_objects_changed();
        self.settle_retained(now);
        self.inheriting = Some(Inheriting::Writing(self.own.covering_token()));
    }

    /// Returns whether this node's mesh takes the place of the former one; `None` if that is not known yet.
    fn needs(&self, former: &Inheritance) -> Option<bool> {
        let ring = self.ipam.lasting_ring();
        if self.ipam.is_founder() {
            return (ring.is_some() || self.is_caught_up()).then_some(true);
        }
        let is_former = |key: &AuthorityKey| former.authorities.contains(key.0.as_bytes());
        let is_related =
            !self.trust().is_locked() && self.trust().authorities.iter().any(is_former);
        (ring.is_some() && self.is_caught_up()).then_some(is_related && ring != former.ring)
    }
}
