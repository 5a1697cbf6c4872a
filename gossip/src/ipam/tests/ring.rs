//! Tests of the ledgers and of the ring that follows from them.

use proptest::prelude::*;

use super::*;
use crate::{
    ipam::{
        ledger::Ledgers,
        own_ring::KnownRing,
        ring::{Change, Closing, Ring},
    },
    laws::{self, Mergeable},
};

const RANGE: &str = "10.32.0.0/28";

fn space() -> AddressSpace {
    AddressSpace::new(&[net(RANGE)]).unwrap()
}

fn first() -> u128 {
    address_space::number(ip("10.32.0.0"))
}

fn known() -> KnownRing {
    Founding { founders: vec![raw(0), raw(1)], nonce: [0; 16] }.into()
}

/// Transfers of four nodes. Each node numbers its own.
#[derive(Clone, Debug, Default)]
struct Received(Vec<(u8, u32, Transfer)>);

impl Received {
    fn ledgers(&self) -> Ledgers {
        let mut ledgers = Ledgers::default();
        for (writer, number, transfer) in &self.0 {
            ledgers.insert(name(*writer), *number, *transfer).unwrap();
        }
        ledgers
    }

    fn owners(&self) -> Vec<PeerName> {
        let ring = Ring::new(&known(), &space(), &self.ledgers(), BTreeMap::new());
        ring.check_invariants();
        (0..16).map(|at| ring.owner_of(first() + at).unwrap()).collect()
    }
}

impl Mergeable for Received {
    type Observed = Vec<PeerName>;

    fn merge(&mut self, other: &Self) {
        self.0.extend(other.0.iter().copied());
    }

    fn observed(&self) -> Self::Observed {
        self.owners()
    }

    fn covers(&self, other: &Self) -> bool {
        let ledgers = self.ledgers();
        other.ledgers().iter().all(|(writer, ledger)| ledgers.len(writer) >= ledger.len())
    }
}

/// Generates a list of transfers for each of four nodes, which may be wrong in any way.
fn lists() -> impl Strategy<Value = Vec<Vec<Transfer>>> {
    let grant = (0..4_u8, 0..16_u128, 0..16_u128).prop_map(|(to, a, b)| {
        let range = AddressRange { start: first() + a.min(b), end: first() + a.max(b) };
        TransferKind::Grant { to: raw(to), range }
    });
    let kind = prop_oneof![
        12 => grant,
        1 => (0..4_u8).prop_map(|to| TransferKind::Leave { to: raw(to) }),
    ];
    let transfer = kind.prop_map(|kind| Transfer { ring: known().id, kind });
    prop::collection::vec(prop::collection::vec(transfer, 0..6), 4)
}

/// Returns the transfers in `lists` that `mask` selects.
fn some(lists: &[Vec<Transfer>], mask: u32) -> Received {
    let all = lists.iter().zip(0..).flat_map(|(list, writer)| {
        list.iter().zip(1..).map(move |(transfer, number)| (writer, number, *transfer))
    });
    let selected = |(place, _): &(u32, _)| mask >> (place % 32) & 1 == 1;
    Received((0..).zip(all).filter(selected).map(|(_, transfer)| transfer).collect())
}

/// Follows a single address from owner to owner. Returns `None` if nodes are each other's successors.
fn follow(lists: &[Vec<Transfer>], at: u128) -> Option<PeerName> {
    let mut owner: u8 = if at < 8 { 0 } else { 1 };
    let mut used = [0; 4];
    for _ in 0..100 {
        let next =
            lists[usize::from(owner)].iter().enumerate().skip(used[usize::from(owner)]).find(
                |(_, transfer)| match transfer.kind {
                    TransferKind::Grant { to, range } => {
                        to != raw(owner) && (range.start..=range.end).contains(&(first() + at))
                    }
                    TransferKind::Leave { .. } => true,
                    TransferKind::Close { .. } => false,
                },
            );
        let Some((place, transfer)) = next else { return Some(name(owner)) };
        let (to, place) = match transfer.kind {
            TransferKind::Grant { to, .. } => (to, place + 1),
            // It also applies to whatever arrives later.
            TransferKind::Leave { to } => (to, place),
            TransferKind::Close { .. } => unreachable!(),
        };
        used[usize::from(owner)] = place;
        owner = to[0] - 1;
    }
    None
}

proptest! {
    #[test]
    fn ledgers_obey_the_merge_laws(lists in lists(), masks in any::<[u32; 3]>()) {
        let [a, b, c] = masks.map(|mask| some(&lists, mask));
        laws::check(&a, &b, &c)?;
    }

    /// Grants after a departure do not count, so the lists end there.
    #[test]
    fn each_address_moves_from_owner_to_owner(mut lists in lists()) {
        for list in &mut lists {
            let left = list.iter().position(|it| matches!(it.kind, TransferKind::Leave { .. }));
            list.truncate(left.map_or(list.len(), |at| at + 1));
        }
        let owners = some(&lists, u32::MAX).owners();
        for (at, owner) in (0..).zip(owners) {
            if let Some(expected) = follow(&lists, at) {
                prop_assert_eq!(owner, expected, "address {}", at);
            }
        }
    }

    #[test]
    fn ring_does_not_depend_on_the_order_of_transfers(
        lists in lists(),
        order in Just((0..24_usize).collect::<Vec<_>>()).prop_shuffle(),
    ) {
        let all = some(&lists, u32::MAX);
        let mut ledgers = Ledgers::default();
        let mut ring = Ring::new(&known(), &space(), &ledgers, BTreeMap::new());
        for at in order {
            let Some((writer, number, transfer)) = all.0.get(at) else { continue };
            ledgers.insert(name(*writer), *number, *transfer).unwrap();
            let grown = ledgers.take_grown();
            if ring.update(&space(), &ledgers, grown) == Change::Outdated {
                ring = Ring::new(&known(), &space(), &ledgers, BTreeMap::new());
            }
            ring.check_invariants();
        }
        let owners: Vec<PeerName> =
            (0..16).map(|at| ring.owner_of(first() + at).unwrap()).collect();
        prop_assert_eq!(owners, all.owners());
    }
}

fn grant(to: u8, a: u128, b: u128) -> Transfer {
    let range = AddressRange { start: first() + a, end: first() + b };
    Transfer { ring: known().id, kind: TransferKind::Grant { to: raw(to), range } }
}

#[test]
fn only_the_owner_can_grant_a_range() {
    let mut all = Received(vec![(2, 1, grant(3, 0, 15)), (0, 1, grant(2, 0, 3))]);
    assert_eq!(all.owners()[..8], [[name(3); 4], [name(0); 4]].concat());
    // Host 0 cannot grant the same addresses again, and host 2 has no second claim to them either.
    all.0.extend([(0, 2, grant(1, 0, 3)), (2, 2, grant(2, 0, 3))]);
    assert_eq!(all.owners()[..8], [[name(3); 4], [name(0); 4]].concat());
}

#[test]
fn second_transfer_with_the_same_number_is_refused() {
    let mut ledgers = Received(vec![(0, 1, grant(2, 0, 3))]).ledgers();
    assert_eq!(ledgers.insert(name(0), 1, grant(2, 0, 3)), Ok(false));
    assert!(ledgers.insert(name(0), 1, grant(1, 0, 3)).is_err());
    let ring = Ring::new(&known(), &space(), &ledgers, BTreeMap::new());
    assert_eq!(ring.owner_of(first()), Some(name(2)));
}

#[test]
fn heir_gets_whatever_the_removed_node_did_not_grant_in_time() {
    let all =
        Received(vec![(0, 1, grant(2, 0, 3)), (0, 2, grant(3, 4, 7)), (1, 1, grant(0, 8, 9))]);
    for (last, fifth) in [(1, name(1)), (2, name(3))] {
        let closing = Closing { last, heir: Some(name(1)) };
        let closings = BTreeMap::from([(name(0), closing)]);
        let ring = Ring::new(&known(), &space(), &all.ledgers(), closings);
        let owner = |at| ring.owner_of(first() + at).unwrap();
        assert_eq!([owner(0), owner(4), owner(8)], [name(2), fifth, name(1)]);
    }
}
