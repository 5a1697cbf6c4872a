//! Makes room for new records if the store is full.
//!
//! A node can sign any number of records, and whoever knows the secret can also invent members. So nobody is refused
//! because others came first. Instead, those who take the most give way:
//!
//! 1. Members that are not connected to this node have a quarter of the room. If they take more, those with the fewest
//!    addresses in the ring give way, and among these the latest to arrive.
//! 2. Otherwise the host gives way whose members take the most. Members that one host invents therefore compete with
//!    each other.
//!
//! A node that has ever owned addresses keeps its transfers, because the owners of addresses follow from them. It may
//! also write again, but slowly.
//!
//! `docs/dev/decisions/0021-bounds-for-members.md` explains why.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
};

use weft_crypto::PeerName;

use super::Node;
use crate::{
    Time,
    limits::ABSENT_WEIGHT,
    record::{Kind, Record},
    store::{NoRoom, Origin},
};

/// Returns the address that stands for a host. An IPv6 host usually has a whole /64, and can use any address in it.
pub fn host_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
        v4 @ IpAddr::V4(_) => v4,
    }
}

impl Node {
    /// Stores a record with a valid signature. Returns false if the stored record is at least as new.
    ///
    /// # Errors
    /// The record exceeds the share of its origin. Nothing was changed.
    pub(super) fn store_record(&mut self, record: &Arc<Record>, now: Time) -> Result<bool, NoRoom> {
        if self.store.is_full_for(record) {
            self.make_room(now);
        }
        self.store.merge(Arc::clone(record))
    }

    /// Drops the records of some origins.
    fn make_room(&mut self, now: Time) {
        let owned: BTreeMap<PeerName, u64> =
            self.ipam.owners().into_iter().map(|owner| (owner.name, owner.addresses)).collect();
        let mut absent = Vec::new();
        let mut absent_weight = 0;
        let mut hosts: BTreeMap<IpAddr, HostMembers> = BTreeMap::new();
        for (name, origin) in self.store.origins() {
            if name == self.name || self.rights.is_authority(name) {
                continue;
            }
            if let Some(neighbour) = self.neighbours.get(&name) {
                hosts.entry(host_of(neighbour.address.ip())).or_default().add(name, origin);
            } else {
                let addresses = owned.get(&name).copied().unwrap_or(0);
                absent.push((addresses, Reverse(origin.added()), name, origin.weight()));
                absent_weight += origin.weight();
            }
        }
        // The first to give way comes last.
        absent.sort_unstable_by(|a, b| b.cmp(a));
        while self.store.is_nearly_full() {
            let gives_way = if absent_weight > ABSENT_WEIGHT || hosts.is_empty() {
                absent.pop().map(|(_, _, name, weight)| {
                    absent_weight -= weight;
                    name
                })
            } else {
                hosts.values_mut().max_by_key(|host| host.weight).and_then(HostMembers::pop)
            };
            let Some(origin) = gives_way else { return };
            tracing::debug!(?origin, "the store is full, dropping the records of a node");
            self.stats.origins_dropped += 1;
            let is_needed = self.ipam.needs_transfers_of(origin);
            // New nodes accept grants to this one only with its certificate.
            let is_kept = |kind: Kind| kind.is_permanent() || is_needed && kind == Kind::NODE;
            self.drop_origin(origin, is_kept, now);
            if is_needed {
                self.store.slow_down(origin, now);
            } else {
                self.ipam.forget_transfers_of(origin, now);
                self.own.forget(origin, Kind::is_permanent);
                self.store.decline(origin);
            }
        }
    }
}

/// The members that are connected from one host.
#[derive(Default)]
struct HostMembers {
    weight: usize,
    /// The members, each with its weight.
    members: Vec<(usize, PeerName)>,
}

impl HostMembers {
    fn add(&mut self, name: PeerName, origin: &Origin) {
        self.weight += origin.weight();
        self.members.push((origin.weight(), name));
    }

    /// Removes and returns the member that takes the most.
    fn pop(&mut self) -> Option<PeerName> {
        let at = (0..self.members.len()).max_by_key(|at| self.members.get(*at))?;
        let (weight, name) = self.members.swap_remove(at);
        self.weight -= weight;
        Some(name)
    }
}
