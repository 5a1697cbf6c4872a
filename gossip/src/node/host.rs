//! The addresses that hosts have in the mesh. The DNS names of nodes resolve to them.

use std::net::IpAddr;

use weft_crypto::PeerName;

use super::Node;
use crate::{
    Event, Time, codec,
    record::{Key, Kind, Record},
};

/// The maximum number of addresses of a host: one of each family.
const MAX_ADDRESSES: usize = 2;

impl Node {
    /// Announces the addresses of this node's host. Announcing the same ones again has no effect.
    pub fn set_host_addresses(&mut self, addresses: &[IpAddr], now: Time) {
        let value = (!addresses.is_empty()).then(|| codec::encode(&addresses));
        self.stage_if_new(Key::of(Kind::HOST), value);
        self.settle(now);
    }

    /// Returns the addresses of a node's host, as far as the node owns them. They change with [`Event::HostsChanged`] and
    /// [`Event::RoutesChanged`].
    pub fn host_addresses(&self, node: PeerName) -> Vec<IpAddr> {
        let claimed = self.decoded.hosts.get(&node).into_iter().flatten().copied();
        claimed.filter(|address| self.owner_of(*address) == Some(node)).collect()
    }

    /// Returns the [addresses](Self::host_addresses) of all hosts.
    pub fn all_host_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.decoded.hosts.keys().flat_map(|node| self.host_addresses(*node))
    }

    /// Applies a record of [`Kind::HOST`].
    pub(super) fn apply_host(&mut self, record: &Record, now: Time) -> Result<(), String> {
        self.decoded.hosts.remove(&record.origin());
        self.events.push_back(Event::HostsChanged);
        if record.origin() != self.name {
            self.cache.schedule(Kind::HOST, now);
        }
        if let Some(addresses) = record.value_as::<Vec<IpAddr>>()? {
            if addresses.len() > MAX_ADDRESSES {
                return Err("too many addresses".into());
            }
            self.decoded.hosts.insert(record.origin(), addresses);
        }
        Ok(())
    }
}
