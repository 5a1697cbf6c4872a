//! Computes the owner of each address from the ledgers.
//!
//! Each address is like a token that moves from owner to owner. It begins at a founder. The first grant of it by its
//! owner takes it to the next one, and so on. If an owner gets an address for the second time, its second grant of that
//! address counts next. The result depends only on the transfers, and not on the order in which they arrived.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use weft_crypto::PeerName;

use super::{
    address_space::AddressSpace,
    ledger::{Ledger, Ledgers},
    own_ring::KnownRing,
    wire::{AddressRange, RingId, TransferKind},
};

/// A range and its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RingEntry {
    pub(super) start: u128,
    pub(super) end: u128,
    pub(super) owner: PeerName,
}

/// The result of [`Ring::update`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// There are no new transfers in this ring.
    Nothing,
    /// Grants were applied. These nodes gained or lost addresses.
    Grants(BTreeSet<PeerName>),
    /// There are other new transfers, so the ring must be computed anew.
    Outdated,
}

/// The last transfer of a removed node that counts, and the heir of its ranges once that is final.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Closing {
    pub(super) last: u32,
    pub(super) heir: Option<PeerName>,
}

/// The owners of all addresses of one ring.
#[derive(Clone, Debug, Default)]
pub(super) struct Ring {
    pub(super) id: RingId,
    /// The last address and the owner of each range, by its first address.
    owners: BTreeMap<u128, (u128, PeerName)>,
    /// Grants of addresses that the granter did not own yet when they were applied. They arrived early, or are wrong.
    early: BTreeMap<PeerName, VecDeque<(AddressRange, PeerName)>>,
    /// The successors of nodes that left, and the heirs of removed nodes.
    heirs: BTreeMap<PeerName, PeerName>,
    closings: BTreeMap<PeerName, Closing>,
    /// The number of applied transfers of each node.
    applied: BTreeMap<PeerName, u32>,
    /// All nodes that may ever have owned addresses.
    participants: BTreeSet<PeerName>,
    /// The nodes on whose transfers the owners depend: all that have owned addresses, and the heirs.
    needed: BTreeSet<PeerName>,
    /// The nodes that gained or lost addresses in the current update.
    changed: BTreeSet<PeerName>,
}

impl Ring {
    /// Computes the ring.
    pub(super) fn new(
        known: &KnownRing,
        space: &AddressSpace,
        ledgers: &Ledgers,
        closings: BTreeMap<PeerName, Closing>,
    ) -> Self {
        let id = known.id;
        let mut ring = Self { id, closings, ..Self::default() };
        let founders = || known.founding.founders.iter().map(|name| PeerName::from_bytes(*name));
        ring.participants = founders().collect();
        ring.heirs = ring
            .closings
            .iter()
            .filter_map(|(node, closing)| Some((*node, closing.heir?)))
            .collect();
        ring.needed = ring.heirs.values().copied().collect();
        let mut later = Vec::new();
        for (node, ledger) in ledgers.iter() {
            let last = ring.last_of(node, ledger);
            ring.applied.insert(node, last);
            let grants = grants_in(ledger.between(0, last, id), space);
            let grants: Vec<_> = grants.filter(|(_, to)| *to != node).collect();
            ring.participants.extend(grants.iter().map(|(_, to)| *to));
            if let Some(to) = ledger.successor(id, last) {
                ring.heirs.insert(node, to);
                ring.participants.insert(to);
            }
            // The grants of a node must take effect before its heir gets the rest. Those of other nodes need not wait,
            // which keeps the lists of waiting grants short.
            if !ring.heirs.contains_key(&node) {
                later.extend(grants.into_iter().map(|(range, to)| (node, range, to)));
            } else if !grants.is_empty() {
                ring.early.insert(node, grants.into());
            }
        }
        let count = known.founding.founders.len() as u128;
        for (position, founder) in (0..).zip(founders()) {
            for (_, pool) in space.iter() {
                let first = pool.size() * position / count;
                let after = pool.size() * (position + 1) / count;
                if first < after {
                    let (start, end) = (pool.start + first, pool.start + (after - 1));
                    ring.arrive(AddressRange { start, end }, founder);
                }
            }
        }
        for (node, range, to) in later {
            ring.grant(node, range, to);
        }
        ring.changed.clear();
        ring
    }

    /// Applies the new grants of the nodes in `grown`.
    pub(super) fn update(
        &mut self,
        space: &AddressSpace,
        ledgers: &Ledgers,
        grown: BTreeSet<PeerName>,
    ) -> Change {
        let mut has_grants = false;
        for node in grown {
            let Some(ledger) = ledgers.get(node) else { continue };
            let first = self.applied.get(&node).copied().unwrap_or(0);
            let last = self.last_of(node, ledger);
            if first >= last {
                continue;
            }
            let is_grant = |kind: &TransferKind| matches!(kind, TransferKind::Grant { .. });
            let new = || ledger.between(first, last, self.id);
            // What a node with an heir granted has already gone to the heir.
            if self.heirs.contains_key(&node) || !new().all(is_grant) {
                return Change::Outdated;
            }
            let grants: Vec<_> = grants_in(new(), space).filter(|(_, to)| *to != node).collect();
            self.applied.insert(node, last);
            for (range, to) in grants {
                self.participants.insert(to);
                self.grant(node, range, to);
                has_grants = true;
            }
        }
        if has_grants { Change::Grants(std::mem::take(&mut self.changed)) } else { Change::Nothing }
    }

    /// Returns the closing of a removed node with which the ring was computed.
    pub(super) fn closing_of(&self, node: PeerName) -> Option<Closing> {
        self.closings.get(&node).copied()
    }

    /// Returns the number of a node's last transfer that counts.
    fn last_of(&self, node: PeerName, ledger: &Ledger) -> u32 {
        self.closings.get(&node).map_or(u32::MAX, |closing| closing.last).min(ledger.last(self.id))
    }

    /// Moves the part of a range that `from` owns to `to`, and keeps the rest of the grant for later.
    fn grant(&mut self, from: PeerName, range: AddressRange, to: PeerName) {
        let mut next = range.start;
        let owned: Vec<AddressRange> = self
            .overlapping(range.start, range.end)
            .filter(|entry| entry.owner == from)
            .map(|entry| AddressRange {
                start: entry.start.max(range.start),
                end: entry.end.min(range.end),
            })
            .collect();
        let mut early = Vec::new();
        for part in &owned {
            if next < part.start {
                early.push((AddressRange { start: next, end: part.start - 1 }, to));
            }
            next = part.end.saturating_add(1);
        }
        if next <= range.end {
            early.push((AddressRange { start: next, end: range.end }, to));
        }
        if !early.is_empty() {
            self.early.entry(from).or_default().extend(early);
        }
        owned.into_iter().for_each(|part| self.arrive(part, to));
    }

    /// Gives a range to a node. Grants of that node that wait for the range take effect, and so does its departure.
    fn arrive(&mut self, range: AddressRange, owner: PeerName) {
        let mut moving = vec![(range, owner, Vec::new())];
        while let Some((range, owner, mut path)) = moving.pop() {
            self.needed.insert(owner);
            if let Some((part, to)) = self.take_early(owner, range) {
                if range.start < part.start {
                    let before = AddressRange { start: range.start, end: part.start - 1 };
                    moving.push((before, owner, path.clone()));
                }
                if part.end < range.end {
                    let after = AddressRange { start: part.end + 1, end: range.end };
                    moving.push((after, owner, path));
                }
                moving.push((part, to, Vec::new()));
                continue;
            }
            let Some(heir) = self.heirs.get(&owner).copied() else {
                self.set(range, owner);
                continue;
            };
            if let Some(at) = path.iter().position(|name| *name == owner) {
                // Only nodes that break the protocol can be each other's successors. The choice of the owner is
                // arbitrary, but the same everywhere.
                let circle: BTreeSet<PeerName> = path.drain(at..).collect();
                let removed = circle.iter().filter_map(|name| self.closings.get(name)?.heir);
                match removed.clone().find(|heir| !circle.contains(heir)) {
                    Some(heir) => moving.push((range, heir, Vec::new())),
                    None => self.set(range, *circle.first().unwrap_or(&owner)),
                }
                continue;
            }
            path.push(owner);
            moving.push((range, heir, path));
        }
    }

    /// Returns the first waiting grant of `owner` that concerns part of `range`, limited to this part, and marks it as
    /// used.
    fn take_early(
        &mut self,
        owner: PeerName,
        range: AddressRange,
    ) -> Option<(AddressRange, PeerName)> {
        let early = self.early.get_mut(&owner)?;
        let meets = |(part, _): &(AddressRange, PeerName)| {
            part.start <= range.end && range.start <= part.end
        };
        let at = early.iter().position(meets)?;
        let (grant, to) = early.remove(at)?;
        let part =
            AddressRange { start: grant.start.max(range.start), end: grant.end.min(range.end) };
        if part.end < grant.end {
            early.insert(at, (AddressRange { start: part.end + 1, end: grant.end }, to));
        }
        if grant.start < part.start {
            early.insert(at, (AddressRange { start: grant.start, end: part.start - 1 }, to));
        }
        if early.is_empty() {
            self.early.remove(&owner);
        }
        Some((part, to))
    }

    /// Sets the owner of a range.
    fn set(&mut self, range: AddressRange, owner: PeerName) {
        let AddressRange { mut start, mut end } = range;
        let old: Vec<RingEntry> = self.overlapping(start, end).collect();
        self.changed.insert(owner);
        for entry in old {
            self.changed.insert(entry.owner);
            self.owners.remove(&entry.start);
            if entry.start < start {
                self.owners.insert(entry.start, (start - 1, entry.owner));
            }
            if end < entry.end {
                self.owners.insert(end + 1, (entry.end, entry.owner));
            }
        }
        if let Some((&first, &(last, before))) = self.owners.range(..start).next_back()
            && before == owner
            && last.checked_add(1) == Some(start)
        {
            self.owners.remove(&first);
            start = first;
        }
        if let Some(next) = end.checked_add(1)
            && let Some(&(last, after)) = self.owners.get(&next)
            && after == owner
        {
            self.owners.remove(&next);
            end = last;
        }
        self.owners.insert(start, (end, owner));
    }

    /// Returns whether both rings have the same owners.
    pub(super) fn has_same_owners(&self, other: &Self) -> bool {
        self.owners == other.owners
    }

    /// Returns all ranges with their owners, in order. Adjacent ranges have different owners.
    pub(super) fn entries(&self) -> impl DoubleEndedIterator<Item = RingEntry> {
        self.owners.iter().map(|(&start, &(end, owner))| RingEntry { start, end, owner })
    }

    /// Returns the ranges that contain addresses from `start` to `end`.
    pub(super) fn overlapping(&self, start: u128, end: u128) -> impl Iterator<Item = RingEntry> {
        let first = self.owners.range(..=start).next_back().map_or(start, |(first, _)| *first);
        self.owners
            .range(first..=end.max(first))
            .map(|(&start, &(end, owner))| RingEntry { start, end, owner })
            .filter(move |entry| entry.end >= start && entry.start <= end)
    }

    /// Returns the owner of an address.
    pub(super) fn owner_of(&self, number: u128) -> Option<PeerName> {
        self.overlapping(number, number).next().map(|entry| entry.owner)
    }

    /// Returns all nodes that may ever have owned addresses.
    pub(super) fn participants(&self) -> impl Iterator<Item = PeerName> {
        self.participants.iter().copied()
    }

    /// Returns whether the owners of addresses depend on the transfers of a node.
    pub(super) fn needs(&self, node: PeerName) -> bool {
        self.needed.contains(&node)
    }

    /// Panics if the ranges are not sorted, disjoint and joined.
    pub(super) fn check_invariants(&self) {
        for (a, b) in self.entries().zip(self.entries().skip(1)) {
            assert!(a.start <= a.end && a.end < b.start, "sorted and disjoint: {a:?} {b:?}");
            assert!(a.end + 1 < b.start || a.owner != b.owner, "joined: {a:?} {b:?}");
        }
    }

    /// Returns whether a node may ever have owned addresses.
    pub(super) fn takes_part(&self, node: PeerName) -> bool {
        self.participants.contains(&node)
    }

    /// Returns whether a node was removed completely, and its ledger closed before this number.
    pub(super) fn is_late(&self, node: PeerName, number: u32) -> bool {
        let closes = |closing: &Closing| closing.heir.is_some() && number > closing.last;
        self.closings.get(&node).is_some_and(closes)
    }

    /// Returns whether a node has left, or was removed completely.
    pub(super) fn has_heir(&self, node: PeerName) -> bool {
        self.heirs.contains_key(&node)
    }
}

/// Returns the grants among `transfers` that lie inside the address space, each with its receiver.
fn grants_in<'a>(
    transfers: impl Iterator<Item = &'a TransferKind>,
    space: &AddressSpace,
) -> impl Iterator<Item = (AddressRange, PeerName)> {
    transfers.filter_map(|kind| match kind {
        TransferKind::Grant { to, range } => {
            let is_inside =
                range.start <= range.end && space.pool_of(range.start, range.end).is_some();
            is_inside.then_some((*range, PeerName::from_bytes(*to)))
        }
        TransferKind::Leave { .. } | TransferKind::Close { .. } => None,
    })
}
