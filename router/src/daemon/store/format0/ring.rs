//! Creates the address ring again. A node of format 0 saved only its own ranges, so none can convert the old ring.
//!
//! - Exactly one node owned the first address. It founds the new ring, and the others wait for it.
//! - It grants each of the others the ranges around the Pods that it knew there. So no new Pod gets such an address, however
//!   late that node returns.
//! - It orders the merge of the old ring into the new one. The others therefore carry their addresses in use over, and get
//!   those that the founder did not know of.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_crypto::{Authority, PeerName};
use weft_gossip::ipam::{
    AddressRange, Founding, Order, OrderContent, OrderKind, RawPool, SnapshotV1, Transfer,
    TransferKind,
};
use weft_gossip::{Key, Kind, LogEntry, PodInfo, Record, SignedRecord, Statement};

use super::state::State;
use super::{decode, encode};
use crate::daemon::clock::Clock;

/// The maximum number of grants: half of those that a node may make in its life.
const MAX_GRANTS: u32 = 2048;

/// A node's part of the new ring.
pub(super) struct NewRing {
    pub(super) state: SnapshotV1,
    /// The keys and values of the records in the founder's ledger.
    pub(super) transfers: Vec<(Key, Vec<u8>)>,
    /// The statement that merges the rings.
    pub(super) order: Option<SignedRecord>,
}

/// Returns the part of the node `us`. `heard` are the records of other nodes.
pub(super) fn create(
    old: &State,
    heard: &[Record],
    us: PeerName,
    authority: Option<&Authority>,
) -> NewRing {
    let state = SnapshotV1 {
        pools: old.pools.clone(),
        // A node that was in a ring takes part in no vote, because it has a founder.
        founded: old.ring.is_some(),
        moved: true,
        allocations: old.allocations.clone().into_iter().collect(),
        ..SnapshotV1::default()
    };
    let mut new = NewRing { state, transfers: Vec::new(), order: None };
    let first = old.pools.first().map(|pool| pool.start);
    let is_founder = old.owned.iter().any(|range| Some(range.start) == first);
    let Some(from) = old.ring.filter(|_| is_founder) else { return new };

    let founding = Founding { founders: vec![*us.as_bytes()], nonce: from };
    let ring = founding.id();
    new.state.ring = Some(founding);
    new.state.tentative = old.tentative;
    let transfer = |(number, (range, to)): (u32, (AddressRange, PeerName))| {
        let transfer = Transfer { ring, kind: TransferKind::Grant { to: *to.as_bytes(), range } };
        (Key { kind: Kind::TRANSFER, name: number.to_be_bytes().to_vec() }, encode(&transfer))
    };
    new.transfers = (1..=MAX_GRANTS).zip(grants(old, heard)).map(transfer).collect();

    let kind = OrderKind::Merge { from, into: ring };
    let content = OrderContent { after: Vec::new(), reach: 1, kind };
    let at = Clock::unix_millis() / 1000;
    new.order = authority.filter(|_| !old.tentative).and_then(|authority| {
        decode(&LogEntry::sign(authority, 1, at, "migration", &Statement::Order(content.clone())))
    });
    // The name of a statement's record is its ID.
    let id = new
        .order
        .clone()
        .and_then(|signed| Record::decode(signed).ok()?.key().name.as_slice().try_into().ok());
    new.state.orders.extend(id.map(|id| Order { id, at, content }));
    new
}

/// Divides the ranges that this node did not own among the nodes whose Pods it knew in them.
fn grants(old: &State, heard: &[Record]) -> Vec<(AddressRange, PeerName)> {
    let mut users: BTreeMap<u128, PeerName> = BTreeMap::new();
    for record in heard.iter().filter(|record| record.key().kind == Kind::POD) {
        let pod = record.value().and_then(decode::<PodInfo>);
        let pod = pod.filter(|_| !old.removed.contains(record.origin().as_bytes()));
        let addresses = pod.into_iter().flat_map(|pod| pod.addresses);
        users.extend(addresses.map(|address| (number(address), record.origin())));
    }
    let in_use = old.allocations.values().flatten();
    let mut own = old.owned.clone();
    own.extend(in_use.map(|&number| AddressRange { start: number, end: number }));
    own.sort_unstable();
    let gaps = old.pools.iter().flat_map(|pool| gaps(range_of(pool), &own));
    gaps.flat_map(|gap| divide(gap, &users)).collect()
}

/// Returns the parts of `whole` that none of the sorted ranges covers.
fn gaps(whole: AddressRange, ranges: &[AddressRange]) -> Vec<AddressRange> {
    let mut gaps = Vec::new();
    let mut next = Some(whole.start);
    for range in ranges.iter().filter(|it| it.start <= whole.end && whole.start <= it.end) {
        let Some(start) = next else { break };
        if start < range.start {
            gaps.push(AddressRange { start, end: range.start - 1 });
        }
        next = range.end.checked_add(1).map(|after| after.max(start));
    }
    let last = next.filter(|start| *start <= whole.end);
    gaps.extend(last.map(|start| AddressRange { start, end: whole.end }));
    gaps
}

/// Divides a range among the users of its addresses. Grants of format 0 were aligned like CIDRs, so the border between two
/// users is the address between them with the most trailing zeros.
fn divide(range: AddressRange, users: &BTreeMap<u128, PeerName>) -> Vec<(AddressRange, PeerName)> {
    let mut parts: Vec<(AddressRange, PeerName)> = Vec::new();
    let mut previous = range.start;
    for (&address, &user) in users.range(range.start..=range.end) {
        match parts.last_mut() {
            None => parts.push((range, user)),
            Some((_, last)) if *last == user => {}
            Some((part, _)) => {
                let zeros = (previous ^ address).ilog2();
                let border = address >> zeros << zeros;
                part.end = border - 1;
                parts.push((AddressRange { start: border, end: range.end }, user));
            }
        }
        previous = address;
    }
    parts
}

fn range_of(pool: &RawPool) -> AddressRange {
    let is_v4 = std::net::Ipv6Addr::from_bits(pool.start).to_ipv4_mapped().is_some();
    let prefix_len = u32::from(pool.prefix_len) + if is_v4 { 96 } else { 0 };
    let hosts = u128::MAX.checked_shr(prefix_len).unwrap_or(0);
    AddressRange { start: pool.start, end: pool.start | hosts }
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: u128, end: u128) -> AddressRange {
        AddressRange { start, end }
    }

    #[test]
    fn gaps_are_what_no_range_covers() {
        let ranges = [range(0, 9), range(5, 5), range(20, 29), range(200, 300)];
        assert_eq!(gaps(range(0, 99), &ranges), [range(10, 19), range(30, 99)]);
        assert_eq!(gaps(range(0, u128::MAX), &[range(1, u128::MAX)]), [range(0, 0)]);
    }

    #[test]
    fn range_is_divided_at_the_borders_of_blocks() {
        let [a, b] = [1, 2].map(|byte| PeerName::from_bytes([byte; 32]));
        let users = BTreeMap::from([(5, b), (258, a), (300, a), (515, b), (516, a)]);
        let parts = [(range(256, 511), a), (range(512, 515), b), (range(516, 1023), a)];
        assert_eq!(divide(range(256, 1023), &users), parts);
        assert_eq!(divide(range(6, 255), &users), []);
    }
}
