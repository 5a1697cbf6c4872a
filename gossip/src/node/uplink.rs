//! The records in which nodes announce their place on the underlay.

use std::net::SocketAddr;

use bincode::{Decode, Encode};
use weft_crypto::PeerName;

use super::Node;
use crate::{
    Event, Time,
    codec::{self, Fields},
    limits::MAX_CANDIDATES,
    membership::is_dialable,
    record::{Key, Kind, Record},
};

/// The value of a record of [`Kind::UPLINK`].
#[derive(Debug, Default, Encode, Decode)]
pub(super) struct Uplink {
    addresses: Vec<SocketAddr>,
    is_metered: bool,
    fields: Fields,
}

/// The field with the addresses that the operator has named.
const NAMED: u16 = 1;

impl Node {
    /// Announces the addresses at which this node listens, the most useful first, and whether each byte costs money.
    /// `named` are those at which the operator says that others reach it.
    pub fn set_uplink(
        &mut self,
        mut addresses: Vec<SocketAddr>,
        named: &[SocketAddr],
        is_metered: bool,
        now: Time,
    ) {
        addresses.truncate(MAX_CANDIDATES);
        let mut fields = Fields::default();
        // Every release that knows this kind of record skips further fields.
        if !named.is_empty() {
            fields.set(NAMED, &Vec::from_iter(named.iter().copied().take(MAX_CANDIDATES)));
        }
        let has_news = is_metered || !addresses.is_empty() || !named.is_empty();
        let value = has_news.then(|| codec::encode(&Uplink { addresses, is_metered, fields }));
        self.stage_if_new(Key::of(Kind::UPLINK), value);
        self.settle(now);
    }

    /// Returns the addresses that a node has announced. They change with [`Event::UplinksChanged`].
    pub fn announced_addresses(&self, node: PeerName) -> &[SocketAddr] {
        self.decoded.uplinks.get(&node).map_or(&[], |uplink| &uplink.addresses)
    }

    /// Returns the addresses at which the operator of a node says that others reach it.
    pub fn named_addresses(&self, node: PeerName) -> Vec<SocketAddr> {
        let uplink = self.decoded.uplinks.get(&node);
        let named = uplink.and_then(|uplink| uplink.fields.get::<Vec<SocketAddr>>(NAMED).ok()?);
        named.into_iter().flatten().take(MAX_CANDIDATES).filter(is_of_other_host).collect()
    }

    /// Returns the nodes that have announced an address, or whose operators have named it.
    pub fn announcers_of(&self, address: SocketAddr) -> impl Iterator<Item = PeerName> {
        let is_there = move |(_, uplink): &(&PeerName, &Uplink)| {
            let named = || uplink.fields.get::<Vec<SocketAddr>>(NAMED).ok().flatten();
            uplink.addresses.contains(&address) || named().is_some_and(|all| all.contains(&address))
        };
        self.decoded.uplinks.iter().filter(is_there).map(|(node, _)| *node)
    }

    /// Returns whether a node has announced that its uplink is metered.
    pub fn is_metered(&self, node: PeerName) -> bool {
        self.decoded.uplinks.get(&node).is_some_and(|uplink| uplink.is_metered)
    }

    /// Applies a record of [`Kind::UPLINK`].
    pub(super) fn apply_uplink(&mut self, record: &Record, now: Time) -> Result<(), String> {
        self.decoded.uplinks.remove(&record.origin());
        self.events.push_back(Event::UplinksChanged);
        if record.origin() != self.name {
            self.cache.schedule(Kind::UPLINK, now);
        }
        if let Some(mut uplink) = record.value_as::<Uplink>()? {
            if uplink.addresses.len() > MAX_CANDIDATES {
                return Err("too many addresses".into());
            }
            uplink.addresses.retain(is_of_other_host);
            self.decoded.uplinks.insert(record.origin(), uplink);
        }
        Ok(())
    }
}

fn is_of_other_host(address: &SocketAddr) -> bool {
    is_dialable(address) && !address.ip().to_canonical().is_loopback()
}
