//! Invariant checks for tests and the simulator.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use weft_crypto::PeerName;

use super::{AddressRange, Ipam, TransferKind, validate};
use crate::codec;

impl Ipam {
    /// Panics if the state violates the rules of `docs/dev/ipam.md`.
    pub fn check_invariants(&self) {
        let sound = validate::record(self.config.name, &self.record(), &self.address_space);
        assert_eq!(sound, Ok(()), "the own record is valid");

        self.local.check_invariants(&self.address_space);

        if let Some(ring) = &self.ring {
            ring.check_invariants();
            let covered: u128 = ring.entries().map(|entry| entry.end - entry.start + 1).sum();
            let size: u128 = self.address_space.iter().map(|(_, pool)| pool.size()).sum();
            assert_eq!(covered, size, "each address has an owner");
            for range in self.local.owned().iter() {
                let mut owners = ring.overlapping(range.start, range.end);
                let mine = owners.all(|entry| entry.owner == self.config.name);
                assert!(mine, "the ring confirms what this node owns: {range:?}");
            }
        }
    }

    /// Returns all ranges that any transfer grants to a node, whether the granter owned them or not.
    pub fn grants_to(&self, node: PeerName) -> impl Iterator<Item = AddressRange> {
        let transfers = self.ledgers.iter().flat_map(|(_, ledger)| ledger.all());
        transfers.filter_map(move |transfer| match transfer.kind {
            TransferKind::Grant { to, range } if to == *node.as_bytes() => Some(range),
            _ => None,
        })
    }

    /// Returns the number of transfers in this node's ledger.
    pub fn ledger_len(&self) -> u32 {
        self.ledgers.len(self.config.name)
    }

    /// Returns a hash that differs between states with different behaviour. For model checking; it may change with
    /// every version of the software.
    pub fn state_digest(&self) -> u64 {
        let mut hash = DefaultHasher::new();
        codec::encode(&self.snapshot()).hash(&mut hash);
        (&self.peers, &self.reachable).hash(&mut hash);
        (&self.counts, &self.ledgers, self.trustee, self.is_trustee_final).hash(&mut hash);
        for (name, request) in self.incoming.iter() {
            (name, codec::encode(request)).hash(&mut hash);
        }
        self.incoming.elsewhere().for_each(|request| request.hash(&mut hash));
        let times: Vec<_> = self.local.allocations().cooling_times().collect();
        let rest = (
            (&self.outgoing, &self.specific, self.local.carried(), &self.departure),
            (times, self.queue.pending(), &self.consensus),
        );
        format!("{rest:?}").hash(&mut hash);
        hash.finish()
    }
}
