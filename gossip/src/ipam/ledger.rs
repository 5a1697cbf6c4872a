//! The ledgers of all nodes: who granted which range to whom.

use std::collections::{BTreeMap, BTreeSet};

use weft_crypto::PeerName;

use super::wire::{OrderId, RingId, Transfer, TransferKind};

/// The ledgers of all nodes. Merging is commutative, associative and idempotent, because transfers never change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Ledgers {
    nodes: BTreeMap<PeerName, Ledger>,
    /// The nodes with new transfers since [`Ledgers::take_grown`].
    grown: BTreeSet<PeerName>,
}

/// The transfers of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Ledger {
    /// The transfers from number 1 on, without a gap.
    transfers: Vec<Transfer>,
    /// Transfers that arrived before an earlier one.
    ahead: BTreeMap<u32, Transfer>,
    /// For each order to remove a node, the number of the transfer that closes the node's ledger, and its content.
    closes: BTreeMap<OrderId, (u32, u32)>,
    /// The number of the transfer with which the node left, with the ring and the successor.
    leaves: Option<(u32, RingId, PeerName)>,
    /// The number of grants of a single address.
    moves: u32,
}

/// The writer signed two different transfers with the same number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Contradiction;

impl Ledgers {
    /// Adds a transfer. Returns whether it is new.
    ///
    /// # Errors
    /// [`Contradiction`] if another transfer with this number is known. That one stays.
    pub(super) fn insert(
        &mut self,
        writer: PeerName,
        number: u32,
        transfer: Transfer,
    ) -> Result<bool, Contradiction> {
        let ledger = self.nodes.entry(writer).or_default();
        let known = ledger.get(number).or_else(|| ledger.ahead.get(&number));
        if let Some(known) = known {
            return if *known == transfer { Ok(false) } else { Err(Contradiction) };
        }
        ledger.ahead.insert(number, transfer);
        while let Some(next) = ledger.ahead.remove(&ledger.len().saturating_add(1)) {
            ledger.push(next);
        }
        self.grown.insert(writer);
        Ok(true)
    }

    /// Returns the nodes with new transfers since the last call.
    pub(super) fn take_grown(&mut self) -> BTreeSet<PeerName> {
        std::mem::take(&mut self.grown)
    }

    /// Replaces a known transfer.
    pub(super) fn replace(&mut self, writer: PeerName, number: u32, transfer: Transfer) {
        let Some(ledger) = self.nodes.get_mut(&writer) else { return };
        if let Some(known) = ledger.ahead.get_mut(&number) {
            *known = transfer;
            return;
        }
        let mut changed = Ledger { ahead: std::mem::take(&mut ledger.ahead), ..Ledger::default() };
        for (at, known) in (1..).zip(&ledger.transfers) {
            changed.push(if at == number { transfer } else { *known });
        }
        *ledger = changed;
    }

    /// Forgets the transfers of a node. Returns whether there were any.
    pub(super) fn remove(&mut self, writer: PeerName) -> bool {
        self.nodes.remove(&writer).is_some()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (PeerName, &Ledger)> {
        self.nodes.iter().map(|(name, ledger)| (*name, ledger))
    }

    pub(super) fn get(&self, writer: PeerName) -> Option<&Ledger> {
        self.nodes.get(&writer)
    }

    /// Returns the number of known transfers of a node.
    pub(super) fn len(&self, writer: PeerName) -> u32 {
        self.get(writer).map_or(0, Ledger::len)
    }
}

impl Ledger {
    /// Returns the number of transfers.
    pub(super) fn len(&self) -> u32 {
        u32::try_from(self.transfers.len()).unwrap_or(u32::MAX)
    }

    /// Returns all transfers.
    pub(super) fn all(&self) -> impl Iterator<Item = &Transfer> {
        self.transfers.iter()
    }

    /// Returns the transfer with this number.
    fn get(&self, number: u32) -> Option<&Transfer> {
        self.transfers.get(usize::try_from(number).ok()?.checked_sub(1)?)
    }

    /// Returns the number of grants of a single address.
    pub(super) fn moves(&self) -> u32 {
        self.moves
    }

    /// Returns the number of grants to a node, and how many of them are moves.
    pub(super) fn grants_to(&self, name: PeerName) -> (u32, u32) {
        self.transfers.iter().fold((0, 0), |(all, moves), transfer| match transfer.kind {
            TransferKind::Grant { to, range } if to == *name.as_bytes() => {
                (all + 1, moves + u32::from(range.start == range.end))
            }
            _ => (all, moves),
        })
    }

    /// Returns the transfers in `ring` with numbers above `first` and up to `last`.
    pub(super) fn between(
        &self,
        first: u32,
        last: u32,
        ring: RingId,
    ) -> impl DoubleEndedIterator<Item = &TransferKind> {
        let last = last.min(self.len());
        let (first, last) = (first.min(last) as usize, last as usize);
        let transfers = self.transfers.get(first..last).unwrap_or_default();
        transfers.iter().filter(move |transfer| transfer.ring == ring).map(|it| &it.kind)
    }

    fn push(&mut self, transfer: Transfer) {
        self.transfers.push(transfer);
        let number = self.len();
        match transfer.kind {
            TransferKind::Grant { range, .. } => self.moves += u32::from(range.start == range.end),
            TransferKind::Close { order, last, .. } => {
                self.closes.entry(order).or_insert((number, last));
            }
            TransferKind::Leave { to } => {
                self.leaves.get_or_insert((number, transfer.ring, PeerName::from_bytes(to)));
            }
        }
    }

    /// Returns the successor of a node that left `ring` with one of its transfers up to `last`.
    pub(super) fn successor(&self, ring: RingId, last: u32) -> Option<PeerName> {
        let (_, _, to) =
            self.leaves.filter(|(number, left, _)| *number <= last && *left == ring)?;
        Some(to)
    }

    /// Returns the number of the last transfer that can count in `ring`: the one with which the node left, if it did. Its
    /// successor may use the ranges from then on.
    pub(super) fn last(&self, ring: RingId) -> u32 {
        let left = self.leaves.filter(|(_, left, _)| *left == ring);
        left.map_or(self.len(), |(number, ..)| number)
    }

    /// Returns the last transfer that counts of the node that `order` removed, if this node decided about it with one of
    /// its transfers up to `last`.
    pub(super) fn closes(&self, order: &OrderId, last: u32) -> Option<u32> {
        let (_, closes) = self.closes.get(order).filter(|(number, _)| *number <= last)?;
        Some(*closes)
    }
}
