//! Tests of single components against simple models, and with arbitrary input.

use proptest::prelude::*;

use super::*;
use crate::ipam::{
    address_space::{address, number},
    range_set::RangeSet,
};

#[test]
fn addresses_and_numbers_round_trip() {
    for text in ["0.0.0.0", "10.32.0.1", "255.255.255.255", "fd00::1", "2001:db8::ffff"] {
        assert_eq!(address(number(ip(text))), ip(text));
    }
    assert!(number(ip("10.32.0.255")) + 1 == number(ip("10.32.1.0")));
}

const SIZE: u128 = 16;

fn range() -> impl Strategy<Value = AddressRange> {
    (0..SIZE, 0..SIZE).prop_map(|(a, b)| AddressRange { start: a.min(b), end: a.max(b) })
}

proptest! {
    #[test]
    fn range_set_agrees_with_a_set_of_addresses(ops in prop::collection::vec((any::<bool>(), range()), 0..40)) {
        let mut ranges = RangeSet::default();
        let mut model: BTreeSet<u128> = BTreeSet::new();
        for (insert, range) in ops {
            let inside = (range.start..=range.end).filter(|at| model.contains(at)).count();
            let all = usize::try_from(range.end - range.start + 1).unwrap();
            prop_assert_eq!(ranges.clipped(range.start, range.end).next().is_some(), inside > 0);
            prop_assert_eq!(ranges.covers(range), inside == all);
            if insert && inside == 0 {
                ranges.insert(range);
                model.extend(range.start..=range.end);
            } else if !insert {
                ranges.remove(range.start, range.end);
                model.retain(|at| !(range.start..=range.end).contains(at));
            }
            for at in 0..=SIZE {
                prop_assert_eq!(ranges.contains(at), model.contains(&at));
            }
            let list: Vec<AddressRange> = ranges.iter().collect();
            for (a, b) in list.iter().zip(list.iter().skip(1)) {
                prop_assert!(a.end + 1 < b.start, "disjoint and not adjacent");
            }
        }
    }

    #[test]
    fn arbitrary_records_do_not_panic(
        ranges in prop::collection::vec((any::<u128>(), any::<u128>()), 0..4),
        near in prop::collection::vec((0..20_u128, 0..20_u128), 0..4),
        numbers in prop::collection::vec(any::<u32>(), 8),
        request in (any::<u8>(), any::<u64>(), any::<bool>()),
        founders in prop::collection::vec(0..3_u8, 0..3),
        round in any::<u64>(),
    ) {
        let mut ipam = start(config(0, &["10.32.0.0/28"], Init::Consensus(Some(2)), 1));
        let base = number(ip("10.32.0.0"));
        let far = ranges.into_iter().map(|(start, end)| AddressRange { start, end });
        let close = near.into_iter().map(|(a, b)| AddressRange { start: base + a, end: base + b });
        let all: Vec<AddressRange> = close.chain(far).collect();
        let founding = Founding { founders: founders.into_iter().map(raw).collect(), nonce: [0; 16] };
        let record = AllocatorRecord { trustee: Trustee::default(),
            pools: ipam.record().pools,
            ring: Some(founding.clone()),
            tentative: request.2,
            leaving: !request.2,
            successor: Some(raw(0)),
            carried: all.clone(),
            refused: vec![Refusal { to: raw(0), seq: request.1, range: all.first().copied().unwrap_or(AddressRange { start: 5, end: 1 }), holder: "x".into() }],
            free: vec![request.1],
            active: request.1,
        };
        let ballot = Ballot { round, by: raw(1) };
        let paxos = PaxosRegister { electorate: u32::from(request.0), promised: ballot, accepted: Some((ballot, founding.clone())) };
        let pool = PoolRequest { pool: request.0, count: request.1, urgent: request.2, within: all.first().copied() };
        let asked = RangeRequest { seq: request.1, granter: raw(0), pools: vec![pool] };
        ipam.handle_reachable(&BTreeSet::from([name(1)]), Time::START);
        for _ in 0..2 {
            let _ = ipam.handle_record(name(1), Some(record.clone().into()), Time::START);
            let _ = ipam.handle_paxos(name(1), Some(paxos.clone()), Time::START);
            let _ = ipam.handle_request(name(1), Some(asked.clone()), Time::START);
            for (number, range) in numbers.iter().zip(&all) {
                let kind = TransferKind::Grant { to: raw(2), range: *range };
                let _ = ipam.handle_transfer(name(1), *number, Transfer { ring: founding.id(), kind }, Time::START);
                let kind = TransferKind::Close { node: raw(1), order: [0; 16], last: *number };
                let _ = ipam.handle_transfer(name(2), 1, Transfer { ring: founding.id(), kind }, Time::START);
            }
            let acks = numbers.iter().map(|number| Ack { order: [0; 16], known: *number, own: *number });
            ipam.handle_acks(name(1), acks.collect(), Time::START);
            ipam.handle_timeout(secs(5));
            ipam.check_invariants();
        }
    }
}
