//! The ring that this node is in.

use super::wire::{Founding, RingId, SnapshotV1};

/// A ring with its ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KnownRing {
    pub(super) id: RingId,
    pub(super) founding: Founding,
}

impl From<Founding> for KnownRing {
    fn from(founding: Founding) -> Self {
        Self { id: founding.id(), founding }
    }
}

/// The ring that this node is in, if any.
///
/// Invariants: only a ring that this node has founded is tentative, and only a tentative ring is given up. The node
/// founds at most one ring, unless an operator asks for another.
#[derive(Clone, Debug)]
pub(super) struct OwnRing {
    ring: Option<KnownRing>,
    /// See [`super::AllocatorRecord::tentative`].
    tentative: bool,
    /// Whether this node has founded a ring or given one up.
    founded: bool,
}

impl OwnRing {
    pub(super) fn restore(saved: &SnapshotV1) -> Self {
        let ring = saved.ring.clone().map(KnownRing::from);
        Self { ring, tentative: saved.tentative, founded: saved.founded }
    }

    pub(super) fn get(&self) -> Option<&KnownRing> {
        self.ring.as_ref()
    }

    pub(super) fn id(&self) -> Option<RingId> {
        self.get().map(|ring| ring.id)
    }

    pub(super) fn founding(&self) -> Option<Founding> {
        self.get().map(|ring| ring.founding.clone())
    }

    pub(super) fn is_some(&self) -> bool {
        self.ring.is_some()
    }

    pub(super) fn is_none(&self) -> bool {
        self.ring.is_none()
    }

    pub(super) fn is_tentative(&self) -> bool {
        self.tentative
    }

    pub(super) fn has_founded(&self) -> bool {
        self.founded
    }

    /// Returns whether this node is in no ring and may still found one.
    pub(super) fn may_found(&self) -> bool {
        !self.founded && self.is_none()
    }

    /// Lets this node found another ring, if it is in none now.
    pub(super) fn allow_founding(&mut self) {
        self.founded &= self.is_some();
    }

    /// Enters a ring as one of its founders, or after a merge. This node founds no other afterwards.
    pub(super) fn enter(&mut self, founding: Founding, tentative: bool) {
        *self = Self { ring: Some(founding.into()), tentative, founded: true };
    }

    /// Joins a ring that others have founded. This node must be in none.
    pub(super) fn join(&mut self, ring: KnownRing) {
        self.ring = Some(ring);
    }

    /// Makes the ring final. Returns whether it was tentative.
    pub(super) fn keep(&mut self) -> bool {
        std::mem::take(&mut self.tentative)
    }

    /// Gives the ring up if it is tentative. Returns whether it was.
    pub(super) fn give_up(&mut self) -> bool {
        let was_tentative = std::mem::take(&mut self.tentative);
        self.ring.take_if(|_| was_tentative);
        was_tentative
    }
}
