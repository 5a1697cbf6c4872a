//! Free addresses that are kept for Pods which have ended. Their clients may still send to them, so they are granted only to
//! members that could run these Pods.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_crypto::PeerName;

use super::{Ipam, address_space::number, wire::AddressRange};

#[derive(Clone, Debug, Default)]
pub(super) struct Kept {
    /// The namespace for each address.
    addresses: BTreeMap<u128, String>,
    /// The allowed namespaces of each member whose namespaces are limited.
    limited: BTreeMap<PeerName, BTreeSet<String>>,
}

impl Kept {
    /// Returns the addresses from `low` to `high` that a node must not get.
    pub(super) fn withheld_from(
        &self,
        node: PeerName,
        (low, high): (u128, u128),
    ) -> impl Iterator<Item = AddressRange> {
        self.limited.get(&node).into_iter().flat_map(move |allowed| {
            let within =
                self.addresses.range(low..).take_while(move |(address, _)| **address <= high);
            within
                .filter(|(_, namespace)| !allowed.contains(*namespace))
                .map(|(address, _)| AddressRange { start: *address, end: *address })
        })
    }
}

impl Ipam {
    pub(crate) fn set_kept<'a>(&mut self, kept: impl Iterator<Item = (IpAddr, &'a str)>) {
        self.kept.addresses =
            kept.map(|(ip, namespace)| (number(ip), namespace.to_owned())).collect();
    }

    /// Sets the namespaces that a member may use. `None` means all.
    pub(crate) fn set_namespaces(
        &mut self,
        member: PeerName,
        namespaces: Option<BTreeSet<String>>,
    ) {
        match namespaces {
            Some(namespaces) => self.kept.limited.insert(member, namespaces),
            None => self.kept.limited.remove(&member),
        };
    }
}
