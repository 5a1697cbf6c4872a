//! Saves and restores the state of the ring and the allocator.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use weft_crypto::PeerName;

use super::{
    Changed, Init, Ipam, IpamChange, IpamConfig, IpamRestoreError, IpamSnapshot,
    address_space::{AddressSpace, show_pools},
    allocations::Allocations,
    bootstrap::KnownRing,
    consensus::Consensus,
    grant::OutgoingRequest,
    leave::Departure,
    ledger::Ledgers,
    orders::Orders,
    range_set::RangeSet,
    specific::SpecificRequests,
    wire::{AllocatorRecord, PaxosRegister, SnapshotV1, Transfer},
};
use crate::{Time, codec};

impl Ipam {
    /// See [`Ipam::new`].
    pub(super) fn build(
        config: IpamConfig,
        restored: Option<IpamSnapshot>,
        transfers: impl IntoIterator<Item = (PeerName, u32, Transfer)>,
        seed: [u8; 32],
        now: Time,
    ) -> Result<Self, IpamRestoreError> {
        let address_space = AddressSpace::new(&config.pools)?;
        let saved = match restored {
            Some(IpamSnapshot::V1(saved)) => usable(saved, &address_space)?,
            None => SnapshotV1::default(),
        };
        let consensus = consensus_of(&config, saved.paxos, now);
        let mut ledgers = Ledgers::default();
        for (writer, number, transfer) in transfers {
            // The disk has only transfers that were accepted, so they do not contradict each other.
            let _ = ledgers.insert(writer, number, transfer);
        }
        let mut orders = Orders::default();
        orders.add(saved.orders);
        orders.evaluate();
        let in_ring = saved.ring.is_some() || saved.leaving;
        let mut ipam = Self {
            own_ring: saved.ring.map(KnownRing::from),
            tentative: saved.tentative,
            founded: saved.founded,
            departure: saved.leaving.then(Departure::default),
            ledgers,
            orders,
            removals: Vec::new(),
            open_removals: Vec::new(),
            in_batch: false,
            acks: saved.acks,
            ring: None,
            outdated: true,
            owned: RangeSet::default(),
            local: Allocations::new(address_space.len()),
            carried: BTreeSet::new(),
            refused: Vec::new(),
            served: saved
                .served
                .iter()
                .map(|(name, seq)| (PeerName::from_bytes(*name), *seq))
                .collect(),
            outgoing: OutgoingRequest { seq: saved.request_seq, ..OutgoingRequest::default() },
            specific: SpecificRequests::default(),
            consensus,
            peers: super::Peers::default(),
            requests: BTreeMap::new(),
            other_address_spaces: BTreeMap::new(),
            reachable: BTreeSet::new(),
            synced: BTreeSet::new(),
            pending: VecDeque::new(),
            next_request: 0,
            outcomes: VecDeque::new(),
            revocations: VecDeque::new(),
            published_counts: (Vec::new(), 0),
            publish_counts_at: None,
            generation: 0,
            transfers: VecDeque::new(),
            publish: Changed { record: in_ring, acks: true, ..Changed::default() },
            dirty: false,
            last_state: Vec::new(),
            new_orders: Vec::new(),
            address_space,
            config,
            seed,
        };
        ipam.update_ring(now);
        ipam.restore_local(&saved.allocations, &saved.cooling, saved.moved, now)?;
        ipam.found_alone();
        ipam.settle(now);
        Ok(ipam)
    }

    fn restore_local(
        &mut self,
        allocations: &[(String, Vec<u128>)],
        cooling: &[u128],
        moved: bool,
        now: Time,
    ) -> Result<(), IpamRestoreError> {
        let mut seen = BTreeSet::new();
        let mut carried = BTreeSet::new();
        let mut locate = |number: u128| {
            let (pool_index, pool) = self.address_space.pool_of(number, number)?;
            let owned = self.owned.contains(number);
            if !owned {
                carried.insert(number);
            }
            let sound = pool.usable(number) && (owned || moved) && seen.insert(number);
            sound.then_some((pool_index, number))
        };
        let damaged = IpamRestoreError::Damaged("an address in use is not owned by this node");
        for (key, numbers) in allocations {
            let numbers: Option<Vec<_>> = numbers.iter().map(|number| locate(*number)).collect();
            let numbers = numbers.ok_or_else(|| damaged.clone())?;
            if self.local.held_by(key).is_some() {
                return Err(IpamRestoreError::Damaged("a key is listed twice"));
            }
            self.local.assign(key, &numbers);
        }
        let until = now + self.config.cool_down;
        for number in cooling {
            let (pool_index, number) = locate(*number).ok_or_else(|| damaged.clone())?;
            if !self.owned.contains(number) {
                return Err(damaged);
            }
            self.local.cool(pool_index, number, until);
        }
        self.carried = carried;
        Ok(())
    }

    /// See [`Ipam::snapshot`].
    pub(super) fn save(&self) -> IpamSnapshot {
        let allocations =
            self.local.iter().map(|(key, numbers)| (key.to_owned(), numbers.to_vec())).collect();
        let cooling = self.local.cooling().collect();
        let orders = self.orders.all().cloned().collect();
        IpamSnapshot::V1(SnapshotV1 { allocations, cooling, orders, ..self.save_state() })
    }

    /// Returns the state without allocations and orders.
    fn save_state(&self) -> SnapshotV1 {
        SnapshotV1 {
            pools: self.address_space.raw(),
            ring: self.own_ring.as_ref().map(|ring| ring.founding.clone()),
            tentative: self.tentative,
            founded: self.founded,
            leaving: self.departure.is_some(),
            moved: !self.carried.is_empty(),
            allocations: Vec::new(),
            cooling: Vec::new(),
            served: self.served.iter().map(|(name, seq)| (*name.as_bytes(), *seq)).collect(),
            request_seq: self.outgoing.seq,
            paxos: self.consensus.as_ref().map(|consensus| consensus.mine().clone()),
            acks: self.acks.clone(),
            orders: Vec::new(),
        }
    }

    /// See [`Ipam::change`].
    pub(super) fn take_change(&mut self) -> IpamChange {
        let state = IpamSnapshot::V1(self.save_state());
        let encoded = codec::encode(&state);
        let is_new = encoded != self.last_state;
        self.last_state = encoded;
        let changed = self.local.take_changed();
        let held = |key: String| {
            let numbers = self.local.held_by(&key).unwrap_or_default().to_vec();
            (key, numbers)
        };
        let cools = |number: u128| (number, self.local.is_cooling(number));
        IpamChange {
            state: is_new.then_some(state),
            held: changed.keys.into_iter().map(held).collect(),
            cooling: changed.cooling.into_iter().map(cools).collect(),
            orders: std::mem::take(&mut self.new_orders),
        }
    }

    /// Returns this node's allocator record.
    pub(super) fn record(&self) -> AllocatorRecord {
        let asked = self.departure.as_ref().and_then(|departure| departure.asked);
        AllocatorRecord {
            pools: self.address_space.raw(),
            ring: self.own_ring.as_ref().map(|ring| ring.founding.clone()),
            tentative: self.tentative,
            leaving: self.departure.is_some(),
            successor: asked.map(|name| *name.as_bytes()),
            carried: self.carried_ranges(),
            refused: self.refused.clone(),
            free: self.published_counts.0.clone(),
            active: self.published_counts.1,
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
