//! The room in this node's ledger. All nodes keep each transfer for ever, so a node may write only so many.
//!
//! A Pod with a fixed address takes it from node to node. Each such *move* is a grant of a single address. Moves have room of
//! their own, so they cannot keep a node from granting ranges.

use weft_crypto::PeerName;

use super::{
    Ipam,
    limits::{FEW_MOVES, MAX_MOVES, MAX_TRANSFERS},
};
use crate::limits::TRANSFERS_PER_REMOVAL;

impl Ipam {
    /// Returns the number of transfers that each ledger may have in addition to [`MAX_TRANSFERS`].
    pub(crate) fn extra_transfers(&self) -> usize {
        self.transfers_for_removals() + if self.has_moves { MAX_MOVES as usize } else { 0 }
    }

    fn transfers_for_removals(&self) -> usize {
        self.orders.removal_count() * TRANSFERS_PER_REMOVAL
    }

    /// Returns whether this node has made so many moves that they should get room of their own.
    pub(crate) fn wants_moves(&self) -> bool {
        self.ledgers.get(self.config.name).is_some_and(|ledger| ledger.moves() >= FEW_MOVES)
    }

    /// Counts all moves, including earlier ones, against [`MAX_MOVES`] instead of [`MAX_TRANSFERS`]. Every member must
    /// accept the longer ledgers.
    pub(crate) fn allow_moves(&mut self) {
        self.has_moves = true;
    }

    /// Returns whether there is room for a grant to a node, or for a move. No node gets more grants than the ledger has
    /// left for all other nodes.
    pub(super) fn has_room_for(&self, to: PeerName, is_move: bool) -> bool {
        let Some(ledger) = self.ledgers.get(self.config.name) else { return true };
        let removals = u32::try_from(self.transfers_for_removals()).unwrap_or(u32::MAX);
        let most = MAX_TRANSFERS.saturating_add(removals);
        let (given, moved) = ledger.grants_to(to);
        if !self.has_moves {
            given < most.saturating_sub(ledger.len())
        } else if is_move {
            moved < MAX_MOVES.saturating_sub(ledger.moves())
        } else {
            // The ledger does not show why a single address was granted, so each such grant counts as a move until
            // `MAX_MOVES` is reached.
            let moves = ledger.moves().min(MAX_MOVES);
            let given = if moves < MAX_MOVES { given - moved } else { given };
            given < most.saturating_sub(ledger.len() - moves)
        }
    }
}
