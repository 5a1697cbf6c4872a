//! Saves and restores the state of the ring and the allocator.

use std::collections::{BTreeMap, BTreeSet};

use weft_crypto::PeerName;

use super::{
    Changed, Init, Ipam, IpamChange, IpamConfig, IpamRestoreError, IpamSnapshot,
    address_space::{AddressSpace, show_pools},
    consensus::Consensus,
    counts::PublishedCounts,
    leave::Departure,
    ledger::Ledgers,
    local::LocalAddresses,
    orders::Orders,
    own_ring::OwnRing,
    peers::{Peers, Reachable},
    progress::Removals,
    queue::RequestQueue,
    range_requests::{IncomingRequests, OutgoingRequest},
    specific::SpecificRequests,
    wire::{AllocatorRecord, PaxosRegister, SnapshotV1, Transfer},
};
use crate::{Time, codec};

impl Ipam {
    /// Creates the ring and the allocator from the saved state, if there is any. `transfers` are all transfers on disk,
    /// each with its writer and its number. `seed` makes the ID of a ring that this node may found unique.
    ///
    /// # Errors
    /// See [`IpamRestoreError`].
    pub fn new(
        config: IpamConfig,
        restored: Option<IpamSnapshot>,
        transfers: impl IntoIterator<Item = (PeerName, u32, Transfer)>,
        seed: [u8; 32],
        now: Time,
    ) -> Result<Self, IpamRestoreError> {
        let address_space = AddressSpace::new(&config.pools)?;
        let mut saved = match restored {
            Some(IpamSnapshot::V1(saved)) => usable(saved, &address_space)?,
            None => SnapshotV1::default(),
        };
        let consensus = consensus_of(&config, saved.paxos.take(), now);
        let mut ledgers = Ledgers::default();
        for (writer, number, transfer) in transfers {
            // The disk has only transfers that were accepted, so they do not contradict each other.
            let _ = ledgers.insert(writer, number, transfer);
        }
        let mut orders = Orders::default();
        orders.add(std::mem::take(&mut saved.orders));
        // They are already on disk.
        orders.take_new();
        orders.evaluate();
        let in_ring = saved.ring.is_some() || saved.leaving;
        let mut ipam = Self {
            own_ring: OwnRing::restore(&saved),
            callers_until: None,
            is_ephemeral: false,
            is_trustee_final: false,
            trustee: Default::default(),
            departure: saved.leaving.then(Departure::default),
            ledgers,
            orders,
            removals: Removals::new(std::mem::take(&mut saved.acks)),
            ring: None,
            outdated: true,
            generation: 0,
            in_batch: false,
            local: LocalAddresses::new(&address_space),
            queue: RequestQueue::default(),
            outgoing: OutgoingRequest::after(saved.request_seq),
            kept: Default::default(),
            shares: Default::default(),
            specific: SpecificRequests::default(),
            has_moves: false,
            incoming: IncomingRequests::restore(&saved.served),
            refused: Vec::new(),
            consensus,
            peers: Peers::default(),
            other_address_spaces: BTreeMap::new(),
            reachable: Reachable::default(),
            counts: PublishedCounts::default(),
            publish: Changed { record: in_ring, acks: true, ..Changed::default() },
            dirty: false,
            last_state: Vec::new(),
            address_space,
            config,
            seed,
        };
        ipam.update_ring(now);
        ipam.local.restore(&saved, &ipam.address_space, now + ipam.config.cool_down)?;
        ipam.found_alone();
        ipam.settle(now);
        Ok(ipam)
    }

    /// Returns all state that must survive a crash.
    pub fn snapshot(&self) -> IpamSnapshot {
        let held = self.local.allocations().iter();
        let allocations = held.map(|(key, numbers)| (key.to_owned(), numbers.to_vec())).collect();
        let cooling = self.local.allocations().cooling().collect();
        let orders = self.orders.all().cloned().collect();
        IpamSnapshot::V1(SnapshotV1 { allocations, cooling, orders, ..self.save_state() })
    }

    /// Returns the state without allocations and orders.
    fn save_state(&self) -> SnapshotV1 {
        SnapshotV1 {
            pools: self.address_space.raw(),
            ring: self.own_ring.founding(),
            tentative: self.own_ring.is_tentative(),
            founded: self.own_ring.has_founded(),
            leaving: self.departure.is_some(),
            moved: !self.local.carried().is_empty(),
            allocations: Vec::new(),
            cooling: Vec::new(),
            served: self.incoming.save(),
            request_seq: self.outgoing.seq(),
            paxos: self.consensus.as_ref().map(|consensus| consensus.mine().clone()),
            acks: self.removals.acks().to_vec(),
            orders: Vec::new(),
        }
    }

    /// Returns the changes since the last call. The first result after [`Ipam::new`] is incomplete; save an
    /// [`Ipam::snapshot`] instead.
    ///
    /// [`IpamSnapshot::changed_by`] with all changes since a snapshot returns the current state.
    pub fn change(&mut self) -> IpamChange {
        let state = IpamSnapshot::V1(self.save_state());
        let encoded = codec::encode(&state);
        let is_new = encoded != self.last_state;
        self.last_state = encoded;
        let changed = self.local.take_changed();
        let held = |key: String| {
            let numbers = self.local.allocations().held_by(&key).unwrap_or_default().to_vec();
            (key, numbers)
        };
        let cools = |number: u128| (number, self.local.allocations().is_cooling(number));
        IpamChange {
            state: is_new.then_some(state),
            held: changed.keys.into_iter().map(held).collect(),
            cooling: changed.cooling.into_iter().map(cools).collect(),
            orders: self.orders.take_new(),
        }
    }

    /// Returns this node's allocator record.
    pub(super) fn record(&self) -> AllocatorRecord {
        let asked = self.departure.as_ref().and_then(|departure| departure.asked);
        AllocatorRecord {
            pools: self.address_space.raw(),
            ring: self.own_ring.founding(),
            tentative: self.own_ring.is_tentative(),
            leaving: self.departure.is_some(),
            successor: asked.map(|name| *name.as_bytes()),
            carried: self.carried_ranges(),
            refused: self.refused.clone(),
            free: self.counts.free().to_vec(),
            active: self.counts.active(),
            trustee: self.trustee,
        }
    }
}

impl IpamSnapshot {
    /// Returns the snapshot after applying `changes`, oldest first. Repeating changes that the snapshot already
    /// contains is harmless, if all later changes follow.
    #[must_use]
    pub fn changed_by(self, changes: impl IntoIterator<Item = IpamChange>) -> Self {
        let Self::V1(mut all) = self;
        let mut held: BTreeMap<String, Vec<u128>> = all.allocations.drain(..).collect();
        let mut cooling: BTreeSet<u128> = all.cooling.drain(..).collect();
        let mut orders = std::mem::take(&mut all.orders);
        for change in changes {
            if let Some(Self::V1(state)) = change.state {
                all = state;
            }
            for (key, numbers) in change.held {
                if numbers.is_empty() {
                    held.remove(&key);
                } else {
                    held.insert(key, numbers);
                }
            }
            for (number, cools) in change.cooling {
                if cools {
                    cooling.insert(number);
                } else {
                    cooling.remove(&number);
                }
            }
            orders.extend(change.orders);
        }
        Self::V1(SnapshotV1 {
            allocations: held.into_iter().collect(),
            cooling: cooling.into_iter().collect(),
            orders,
            ..all
        })
    }

    /// Returns the ranges of the ring, separated by commas, if the node is in one.
    pub fn ranges(&self) -> Option<String> {
        let Self::V1(state) = self;
        state.ring.as_ref().map(|_| show_pools(&state.pools))
    }
}

/// Checks the saved state. A node that is in no ring and has no addresses can start with another address space.
fn usable(saved: SnapshotV1, address_space: &AddressSpace) -> Result<SnapshotV1, IpamRestoreError> {
    if saved.pools == address_space.raw() || saved.ring.is_none() && saved.allocations.is_empty() {
        return Ok(saved);
    }
    Err(IpamRestoreError::RangeChanged {
        saved: show_pools(&saved.pools),
        configured: address_space.to_string(),
    })
}

/// Creates the vote on the founders, if the configuration asks for one.
fn consensus_of(config: &IpamConfig, saved: Option<PaxosRegister>, now: Time) -> Option<Consensus> {
    let by_targets = config.targets.saturating_add(1);
    let (size, wait_for_ring) = match config.init {
        Init::Auto if config.targets > 0 => (by_targets, true),
        Init::Consensus(size) => (size.unwrap_or(by_targets), false),
        Init::Auto | Init::Founder | Init::Observer | Init::Seed(_) => return None,
    };
    Some(Consensus::new(config.name, size, wait_for_ring, saved, now))
}
