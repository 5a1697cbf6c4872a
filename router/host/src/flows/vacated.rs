//! The addresses of other nodes' Pods that have ended, for as long as the kernel may track their flows.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_flows::Time;

/// The maximum number of addresses.
const MAX_ADDRESSES: usize = 16_384;

/// Each address with the last time at which it was added, or had a flow in a listing.
#[derive(Debug, Default)]
pub(super) struct Vacated(BTreeMap<IpAddr, Time>);

impl Vacated {
    pub(super) fn contains(&self, address: IpAddr) -> bool {
        self.0.contains_key(&address)
    }

    pub(super) fn add(&mut self, address: IpAddr, now: Time) {
        if self.0.len() >= MAX_ADDRESSES && !self.contains(address) {
            self.0.pop_first();
        }
        self.0.insert(address, now);
    }

    /// Adds an address that may never have had a Pod. Any Pod can call many of these, so they leave half of the room.
    pub(super) fn add_unowned(&mut self, address: IpAddr, now: Time) {
        if self.0.len() < MAX_ADDRESSES / 2 {
            self.add(address, now);
        }
    }

    pub(super) fn note_listed(&mut self, address: IpAddr, now: Time) {
        self.0.entry(address).and_modify(|time| *time = now);
    }

    /// Forgets the addresses without a flow since a time. A complete listing must have begun after it.
    pub(super) fn forget_before(&mut self, time: Time) {
        self.0.retain(|_, last| *last >= time);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(number: u32) -> IpAddr {
        IpAddr::V4((0x0a20_0000 + number).into())
    }

    #[test]
    fn address_is_forgotten_with_its_last_flow() {
        let mut vacated = Vacated::default();
        vacated.add(address(1), 10);
        vacated.add(address(2), 10);
        vacated.note_listed(address(2), 20);
        vacated.note_listed(address(3), 20);
        vacated.forget_before(20);
        assert_eq!([1, 2, 3].map(|it| vacated.contains(address(it))), [false, true, false]);
    }

    #[test]
    fn calls_to_unused_addresses_displace_no_pod_that_has_ended() {
        let mut vacated = Vacated::default();
        vacated.add(address(0), 0);
        (2..100_000).for_each(|number| vacated.add_unowned(address(number), 0));
        vacated.add(address(1), 0);
        assert!(vacated.contains(address(0)) && vacated.contains(address(1)));
        (2..100_000).for_each(|number| vacated.add(address(number), 0));
        assert_eq!(vacated.0.len(), MAX_ADDRESSES);
    }
}
