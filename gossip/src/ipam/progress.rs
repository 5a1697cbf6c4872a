//! The progress of the removals from the ring, which follows from the orders and the ledgers.

use std::collections::{BTreeMap, BTreeSet};

use weft_crypto::PeerName;

use super::{
    ledger::{Ledger, Ledgers},
    orders::{Orders, Removal},
    wire::{Ack, RingId},
};

/// The state of a removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The ledger of the removed node is closed after the transfer with this number.
    Closed(u32),
    /// The named heir will close the ledger as soon as all other nodes have acknowledged the removal.
    ClosedBy(PeerName),
    /// The heir is being removed as well. The heir's removal comes first, and waits for the named node.
    After(PeerName),
}

/// The removals from the ring, and this node's acknowledgements. Invariant: `open` has exactly the entries of `all` that
/// are not closed, so most inputs need not visit the whole history.
#[derive(Clone, Debug)]
pub(super) struct Removals {
    /// The removals with their progress, the latest first.
    all: Vec<(Removal, Progress)>,
    open: Vec<(Removal, Progress)>,
    /// This node's acknowledgements of removals that are not complete.
    acks: Vec<Ack>,
}

impl Removals {
    /// Creates the state with the saved acknowledgements. The removals follow in [`Self::update`].
    pub(super) fn new(acks: Vec<Ack>) -> Self {
        Self { all: Vec::new(), open: Vec::new(), acks }
    }

    /// Determines the removals from `ring` and their progress again.
    pub(super) fn update(&mut self, ring: RingId, orders: &Orders, ledgers: &Ledgers) {
        self.all = compute_progress(ring, orders, ledgers);
        let open = self.all.iter().filter(|(_, it)| !matches!(it, Progress::Closed(_)));
        self.open = open.copied().collect();
    }

    pub(super) fn all(&self) -> &[(Removal, Progress)] {
        &self.all
    }

    pub(super) fn open(&self) -> &[(Removal, Progress)] {
        &self.open
    }

    /// Returns the number of complete removals.
    pub(super) fn completed(&self) -> usize {
        self.all.len() - self.open.len()
    }

    /// Returns the removal of a node.
    pub(super) fn of(&self, node: PeerName) -> Option<&(Removal, Progress)> {
        self.all.iter().find(|(removal, _)| removal.node == node)
    }

    pub(super) fn acks(&self) -> &[Ack] {
        &self.acks
    }

    pub(super) fn ack_of(&self, removal: &Removal) -> Option<&Ack> {
        self.acks.iter().find(|ack| ack.order == removal.order)
    }

    /// Replaces the acknowledgements. Returns whether they have changed.
    pub(super) fn set_acks(&mut self, acks: Vec<Ack>) -> bool {
        std::mem::replace(&mut self.acks, acks) != self.acks
    }

    /// Limits the acknowledgement of a node's removal to its first `len` transfers. Returns whether it had more.
    pub(super) fn limit_ack(&mut self, node: PeerName, len: u32) -> bool {
        let order = self.of(node).map(|(removal, _)| removal.order);
        let mut had_more = false;
        for ack in self.acks.iter_mut().filter(|ack| Some(ack.order) == order && ack.known > len) {
            ack.known = len;
            had_more = true;
        }
        had_more
    }
}

/// Returns the removals from `ring` with their states, the latest first.
fn compute_progress(ring: RingId, orders: &Orders, ledgers: &Ledgers) -> Vec<(Removal, Progress)> {
    let mut closed: BTreeMap<PeerName, (u32, PeerName)> = BTreeMap::new();
    let mut open: BTreeMap<PeerName, PeerName> = BTreeMap::new();
    let mut states = Vec::new();
    // The heir of a removed node can only have been removed later.
    for removal in orders.removals(ring).rev() {
        let mut seen = BTreeSet::new();
        let mut heir = removal.heir;
        let state = loop {
            let ledger = ledgers.get(heir);
            let last = closed.get(&heir).map_or(u32::MAX, |(last, _)| *last);
            let closes = |it: &Ledger| it.closes(&removal.order, last.min(it.last(ring)));
            if let Some(last) = ledger.and_then(closes) {
                break Progress::Closed(last);
            }
            let left = ledger.and_then(|ledger| ledger.successor(ring, last));
            let next = left.or_else(|| closed.get(&heir).map(|(_, heir)| *heir));
            match next.filter(|_| seen.insert(heir)) {
                Some(next) => heir = next,
                None => match open.get(&heir) {
                    Some(next) => break Progress::After(*next),
                    None => break Progress::ClosedBy(heir),
                },
            }
        };
        match state {
            Progress::Closed(last) => closed.insert(removal.node, (last, removal.heir)),
            Progress::ClosedBy(heir) | Progress::After(heir) => {
                open.insert(removal.node, heir);
                None
            }
        };
        states.push((*removal, state));
    }
    states
}
