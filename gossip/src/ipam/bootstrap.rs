//! Creates a ring if there is none.

use std::collections::BTreeSet;

use sha2::{Digest as _, Sha256};
use weft_crypto::PeerName;

use super::{
    Init, Ipam,
    consensus::{Consensus, VoteContext},
    wire::{Founding, RawName, RingId},
};
use crate::Time;

impl Founding {
    /// Returns the ID of the ring.
    pub fn id(&self) -> RingId {
        let hash = Sha256::new().chain_update(b"weft ring ").chain_update(self.nonce);
        let hash = self.founders.iter().fold(hash, |hash, name| hash.chain_update(name));
        truncate(&hash.finalize())
    }
}

impl Ipam {
    /// Founds a ring with this node as its only owner, if the configuration says so.
    pub(super) fn found_alone(&mut self) {
        match &self.config.init {
            // An operator can name a founder even if it has had a ring, as long as it is in none now.
            Init::Founder if self.departure.is_none() => self.own_ring.allow_founding(),
            Init::Founder => {}
            Init::Auto if self.config.targets == 0 => {}
            Init::Auto | Init::Observer | Init::Consensus(_) | Init::Seed(_) => return,
        }
        let founders = vec![*self.config.name.as_bytes()];
        let tentative = matches!(self.config.init, Init::Auto);
        self.found(Founding { founders, nonce: self.new_nonce() }, tentative);
    }

    /// Keeps a tentative ring unused until this time. This node may replace a lost one that others are dialling.
    pub fn expect_callers(&mut self, until: Time) {
        self.callers_until = Some(until);
    }

    /// Returns whether a request with this deadline waits because of [`Self::expect_callers`].
    pub fn awaits_callers(&self, deadline: Time) -> bool {
        self.callers_end().is_some_and(|end| end < deadline)
    }

    pub(super) fn callers_end(&self) -> Option<Time> {
        self.callers_until.filter(|_| self.own_ring.is_tentative())
    }

    /// See [`Ipam::set_targets`].
    pub(super) fn update_targets(&mut self, targets: Option<usize>) {
        let Some(consensus) = &mut self.consensus else { return };
        let size = match self.config.init {
            Init::Consensus(Some(size)) => Some(size),
            Init::Auto | Init::Consensus(None) => targets.map(|targets| targets.saturating_add(1)),
            Init::Founder | Init::Observer | Init::Seed(_) => return,
        };
        if consensus.set_size(size) {
            self.publish.paxos_known = false;
        }
        if let Some(targets) = targets {
            self.config.targets = targets;
            let untouched = consensus.is_untouched();
            if untouched && self.current_ring().is_none() {
                self.found_alone();
            }
        }
    }

    /// Gives up a tentative ring for that of `other`, if that is in use or has the lower ID. Two nodes that were started
    /// without targets therefore form one mesh.
    ///
    /// No node can depend on the abandoned ring, because its only owner never granted any of it.
    pub(super) fn yield_tentative_ring(&mut self, other: PeerName) {
        let (Some(own), Some(peer)) = (self.own_ring.id(), self.peers.get(&other)) else { return };
        let Some(ring) = peer.ring.filter(|ring| *ring != own && self.may_join(*ring)) else {
            return;
        };
        if (!peer.record.tentative || ring < own) && self.own_ring.give_up() {
            tracing::info!("gave up the own ring, of which nothing was used, to join another");
            self.publish.record = true;
        }
    }

    /// Takes part in founding a ring with several founders, and joins it once the founders are decided.
    pub(super) fn found_with_others(&mut self, now: Time) {
        if let Some(founding) = self.seeds() {
            self.found(founding, false);
            return;
        }
        // A leaving node starts no vote, but its earlier promises remain valid.
        if self.own_ring.has_founded() || self.departure.is_some() && !self.has_promised() {
            return;
        }
        if self.own_ring.is_some() {
            return self.consensus.iter_mut().for_each(Consensus::end);
        }
        let ring_known = self.current_ring().is_some();
        let nonce = self.new_nonce();
        let rings = self.rings();
        let Some(consensus) = &mut self.consensus else { return };
        if consensus.is_paused() {
            return;
        }
        if ring_known && consensus.mine().promised.round == 0 {
            // Only nodes that made a promise can be founders.
            return consensus.stop_calling();
        }
        let synced = self.reachable.is_any_synced();
        let context = VoteContext { reachable: self.reachable.nodes(), ring_known, synced };
        let changed = consensus.step(&context, nonce, now);
        let decided = consensus.decided(&rings).cloned();
        if changed || !self.publish.paxos_known {
            self.publish.paxos_known = true;
            self.publish.paxos = true;
            self.dirty = true;
        }
        if let Some(founding) = decided {
            self.found(founding, false);
        }
    }

    fn has_promised(&self) -> bool {
        self.consensus.as_ref().is_some_and(|consensus| consensus.mine().promised.round > 0)
    }

    /// Returns whether this node may still become a founder: it has made a promise in an undecided vote, and is in no
    /// ring.
    pub(super) fn vote_is_open(&self) -> bool {
        if !self.own_ring.may_found() || !self.has_promised() {
            return false;
        }
        // If the vote were decided, this node would already be in the ring.
        self.consensus.as_ref().is_some_and(|consensus| consensus.decided(&self.rings()).is_none())
    }

    /// Returns the IDs of all rings in the records of other nodes.
    fn rings(&self) -> BTreeSet<RingId> {
        self.peers.rings().map(|(id, _)| id).collect()
    }

    /// Returns the ring that the configured seeds create, if there are any.
    fn seeds(&self) -> Option<Founding> {
        let Init::Seed(names) = &self.config.init else { return None };
        let names: BTreeSet<RawName> = names.iter().map(|name| *name.as_bytes()).collect();
        let nonce = truncate(&Sha256::digest(self.address_space.to_string()));
        Some(Founding { founders: names.into_iter().collect(), nonce })
    }

    /// Joins a ring as one of its founders. A node does so only once by itself, and only if it is in no ring.
    fn found(&mut self, founding: Founding, tentative: bool) {
        let me = self.config.name.as_bytes();
        let may_not = !self.own_ring.may_found() || !self.may_join(founding.id());
        if may_not || !founding.founders.contains(me) {
            return;
        }
        tracing::info!(founders = founding.founders.len(), "founded the ring");
        self.own_ring.enter(founding, tentative);
        self.outdated = true;
        self.publish.record = true;
    }

    /// Returns 16 bytes that differ between nodes and between seeds.
    fn new_nonce(&self) -> [u8; 16] {
        truncate(&Sha256::new().chain_update(self.seed).chain_update(b"ring").finalize())
    }
}

fn truncate(hash: &[u8]) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes.iter_mut().zip(hash).for_each(|(to, from)| *to = *from);
    bytes
}
