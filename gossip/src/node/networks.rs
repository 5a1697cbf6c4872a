//! The records in which nodes announce networks outside the mesh.

use std::net::IpAddr;

use bincode::{Decode, Encode};
use ipnet::IpNet;
use weft_crypto::PeerName;

use super::Node;
use crate::{
    Event, Time,
    codec::{self, Fields},
    limits::{MAX_EXPOSED_NETWORKS, MAX_PREFIXES},
    record::{Key, Kind, Record},
};

/// The number of the field with [`Networks::node_addresses`], and their maximum number.
const NODE_ADDRESSES: u16 = 0;
const MAX_NODE_ADDRESSES: usize = 8;

/// The networks of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Networks {
    /// The prefixes to which it leads, sorted and distinct. At most [`MAX_PREFIXES`].
    pub announced: Vec<Announcement>,
    /// The networks of its host that may open connections to Pods. Other nodes route only the replies of these
    /// connections to this node.
    pub exposed: Vec<IpNet>,
    /// If it is a node of Kubernetes, the addresses of its Node at which it accepts connections through the mesh. This needs
    /// [`crate::Feature::EXTENSIONS`].
    pub node_addresses: Option<Vec<IpAddr>>,
}

/// The announcement of one prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Announcement {
    /// The addresses under which the mesh knows the network.
    pub prefix: IpNet,
    /// The node's next hop to these addresses.
    pub behind: Behind,
    /// Whether the node cannot reach these addresses now.
    pub is_down: bool,
    /// The rank among the nodes with this prefix. A node raises it above all others when its Pod takes a shared address.
    pub claim: u32,
}

/// The next hop from a node to a prefix that it announces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Behind {
    /// The host's routing.
    Host {
        /// The first of the network's own addresses.
        network: IpAddr,
        /// Whether the network sees the host's address instead of those of Pods.
        masquerades: bool,
    },
    /// The Pod with this address.
    Pod(IpAddr),
}

/// The value of a record of [`Kind::NETWORKS`].
#[derive(Encode, Decode)]
struct Value {
    announced: Vec<((IpAddr, u8), Behind, bool, u32)>,
    exposed: Vec<(IpAddr, u8)>,
    fields: Fields,
}

impl From<&Networks> for Value {
    fn from(networks: &Networks) -> Self {
        let pack = |prefix: &IpNet| (prefix.addr(), prefix.prefix_len());
        let announced = networks.announced.iter().take(MAX_PREFIXES);
        let mut fields = Fields::default();
        if let Some(addresses) = &networks.node_addresses {
            fields.set(NODE_ADDRESSES, &Vec::from_iter(addresses.iter().take(MAX_NODE_ADDRESSES)));
        }
        Self {
            fields,
            announced: announced
                .map(|it| (pack(&it.prefix), it.behind, it.is_down, it.claim))
                .collect(),
            exposed: networks.exposed.iter().take(MAX_EXPOSED_NETWORKS).map(pack).collect(),
        }
    }
}

impl TryFrom<Value> for Networks {
    type Error = &'static str;

    fn try_from(Value { announced, exposed, fields }: Value) -> Result<Self, Self::Error> {
        let node_addresses: Option<Vec<IpAddr>> =
            fields.get(NODE_ADDRESSES).map_err(|_| "invalid addresses")?;
        if announced.len() > MAX_PREFIXES
            || exposed.len() > MAX_EXPOSED_NETWORKS
            || node_addresses.as_ref().is_some_and(|it| it.len() > MAX_NODE_ADDRESSES)
        {
            return Err("too many prefixes");
        }
        let unpack = |(address, len)| {
            IpNet::new(address, len).ok().filter(|it| *it == it.trunc()).ok_or("an invalid prefix")
        };
        let announced = announced.into_iter().map(|(prefix, behind, is_down, claim)| {
            Ok(Announcement { prefix: unpack(prefix)?, behind, is_down, claim })
        });
        let announced = announced.collect::<Result<Vec<_>, Self::Error>>()?;
        if !announced.is_sorted_by(|a, b| a.prefix < b.prefix) {
            return Err("prefixes out of order");
        }
        let exposed = exposed.into_iter().map(unpack).collect::<Result<_, _>>()?;
        Ok(Self { announced, exposed, node_addresses })
    }
}

impl Node {
    /// Announces this node's networks. Announcing the same ones again has no effect.
    pub fn set_networks(&mut self, networks: &Networks, now: Time) {
        let value =
            (*networks != Networks::default()).then(|| codec::encode(&Value::from(networks)));
        self.stage_if_new(Key::of(Kind::NETWORKS), value);
        self.settle(now);
    }

    /// Returns the networks of the other members that have any, whether or not they [may](Self::may_announce) announce
    /// them. They change with [`Event::NetworksChanged`].
    pub fn networks(&self) -> impl Iterator<Item = (PeerName, &Networks)> {
        let all = self.decoded.networks.iter().map(|(node, networks)| (*node, networks));
        all.filter(|(node, _)| self.is_present_peer(*node))
    }

    /// Returns whether a node may announce a prefix. In a locked mesh, its certificate must allow that.
    pub fn may_announce(&self, node: PeerName, prefix: IpNet) -> bool {
        self.rights_of(node)
            .is_some_and(|it| !self.trust().is_locked() || it.allows_network(prefix))
    }

    /// Returns whether a node has the right to call an address outside the mesh its own: it may announce the address,
    /// send from it, or change the policies that name it.
    pub fn may_claim(&self, node: PeerName, address: IpAddr) -> bool {
        self.may_announce(node, address.into())
            || self.rights_of(node).is_some_and(|rights| rights.policies || rights.outside_sources)
    }

    /// Applies a record of [`Kind::NETWORKS`].
    pub(super) fn apply_networks(&mut self, record: &Record, now: Time) -> Result<(), String> {
        self.decoded.networks.remove(&record.origin());
        self.events.push_back(Event::NetworksChanged);
        self.cache.schedule(Kind::NETWORKS, now);
        if let Some(value) = record.value_as::<Value>()? {
            self.decoded.networks.insert(record.origin(), value.try_into()?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;
    use crate::limits::MAX_VALUE;

    fn most() -> Networks {
        let prefix = |number: usize| {
            IpNet::from(IpAddr::from(Ipv6Addr::from_bits(0xfd << 120 | number as u128)))
        };
        let announcement = |number| Announcement {
            prefix: prefix(number),
            behind: Behind::Host { network: prefix(number).addr(), masquerades: true },
            is_down: false,
            claim: u32::MAX,
        };
        Networks {
            announced: (0..MAX_PREFIXES).map(announcement).collect(),
            exposed: (0..MAX_EXPOSED_NETWORKS).map(prefix).collect(),
            node_addresses: Some((0..MAX_NODE_ADDRESSES).map(|it| prefix(it).addr()).collect()),
        }
    }

    #[test]
    fn most_networks_fit_into_a_record() {
        let bytes = codec::encode(&Value::from(&most()));
        assert!(bytes.len() <= MAX_VALUE, "{}", bytes.len());
        assert_eq!(codec::decode::<Value>(&bytes).unwrap().try_into(), Ok(most()));
    }

    #[test]
    fn faulty_values_are_refused() {
        type Damage = fn(&mut Value);
        let faults: [(Damage, &str); 5] = [
            (|it| it.fields.set(NODE_ADDRESSES, &vec![9_u8]), "invalid addresses"),
            (|it| it.exposed.push(it.exposed[0]), "too many prefixes"),
            (|it| it.announced[1].0 = it.announced[0].0, "prefixes out of order"),
            (|it| it.announced[1].0.1 = 64, "an invalid prefix"),
            (|it| it.exposed[0].1 = 129, "an invalid prefix"),
        ];
        for (damage, why) in faults {
            let mut value = Value::from(&most());
            damage(&mut value);
            assert_eq!(Networks::try_from(value), Err(why));
        }
    }
}
