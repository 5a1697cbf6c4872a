//! Finds the peers in the host's own subnet, and their MAC addresses.
//!
//! The daemon sends sealed packets to each peer all the time. So the host's neighbour table has an entry for the peer's
//! address exactly if no router lies between them. Probes then show whether the network carries the packets of Pods.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::link::LinkLayerType;
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState,
};
use weft_desired::kernel_paths::KernelState;
use weft_wiring::messages::{entry_mac, mac_of};

use super::cards::TrustedCards;
use super::port::{neighbours, rule_name};
use crate::tables::Card;
use crate::{Bridge, HostError, link_at};

/// An entry of the neighbour table. Of several for one address, a reachable one is the greatest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Neighbour {
    address: IpAddr,
    is_reachable: bool,
    interface: u32,
    mac: [u8; 6],
}

/// The peers that are neighbours of this host. Plain routes use one network card: that which reaches most of them.
#[derive(Debug, Default)]
pub(super) struct Subnet {
    /// The index and the properties of the network card.
    card: Option<(u32, Card)>,
    /// The interface and the MAC address for the address of each neighbour.
    known: BTreeMap<IpAddr, (u32, [u8; 6])>,
    /// The addresses of the peers to which no plain route works. Only their entries may be missing or outdated.
    unrouted: BTreeSet<IpAddr>,
}

impl Subnet {
    /// Returns the network card, if any peer is in its subnet.
    pub(super) fn card(&self) -> Option<&Card> {
        self.card.as_ref().map(|(_, card)| card)
    }

    /// Returns the index of that card.
    pub(super) fn card_index(&self) -> Option<u32> {
        self.card.as_ref().map(|(index, _)| *index)
    }

    /// Returns the MAC address of a peer in the card's subnet.
    pub(super) fn mac_of(&self, address: IpAddr) -> Option<[u8; 6]> {
        let (interface, mac) = *self.known.get(&address)?;
        (Some(interface) == self.card_index()).then_some(mac)
    }

    /// Returns whether a search may find something new.
    pub(super) fn is_incomplete(&self) -> bool {
        !self.unrouted.is_empty()
    }

    /// Takes over the current peers. Returns whether they need a search now.
    pub(super) fn set_peers(&mut self, state: &KernelState) -> bool {
        let all: BTreeSet<IpAddr> = state.peers.values().map(|peer| peer.address.0).collect();
        self.known.retain(|address, _| all.contains(address));
        let unrouted = state.peers.values().filter(|peer| !peer.route.carries_pods);
        let before = std::mem::take(&mut self.unrouted);
        self.unrouted = unrouted.map(|peer| peer.address.0).collect();
        !self.unrouted.is_subset(&before)
    }

    /// Reads the neighbour table and the network card again. Returns whether anything has changed.
    pub(super) async fn search(
        &mut self,
        bridge: &Bridge,
        ranges: &[IpNet],
        cards: &TrustedCards,
    ) -> Result<bool, HostError> {
        // The rules would take the packets of a host with an address in the mesh's ranges for those of Pods.
        let is_wanted = |found: &Neighbour| {
            self.unrouted.contains(&found.address)
                && cards.contains(found.interface, found.address)
                && !ranges.iter().any(|range| range.contains(&found.address))
        };
        let select = |entry| neighbour(&entry).filter(is_wanted);
        let found = neighbours(bridge, AddressFamily::Unspec, select).await?;
        let mut known = self.known.clone();
        known.retain(|address, (interface, _)| cards.contains(*interface, *address));
        known.extend(found.iter().map(|found| (found.address, (found.interface, found.mac))));
        let mut counts: BTreeMap<u32, usize> = BTreeMap::new();
        for (interface, _) in known.values() {
            *counts.entry(*interface).or_default() += 1;
        }
        let is_current = |interface: u32| Some(interface) == self.card_index();
        let best =
            counts.into_iter().max_by_key(|(interface, count)| (*count, is_current(*interface)));
        let card = match best {
            Some((interface, _)) => card(bridge, interface).await.map(|card| (interface, card)),
            None => None,
        };
        let is_changed = (&known, &card) != (&self.known, &self.card);
        (self.known, self.card) = (known, card);
        Ok(is_changed)
    }
}

/// Reads an entry. The kernel reports a MAC address only if it is valid.
fn neighbour(entry: &NeighbourMessage) -> Option<Neighbour> {
    let address = entry.attributes.iter().find_map(|attribute| match attribute {
        NeighbourAttribute::Destination(NeighbourAddress::Inet(ip)) => Some((*ip).into()),
        NeighbourAttribute::Destination(NeighbourAddress::Inet6(ip)) => Some((*ip).into()),
        _ => None,
    })?;
    let mac = entry_mac(entry).filter(|mac| !mac.is_group())?.octets();
    let is_reachable = entry.header.state == NeighbourState::Reachable;
    Some(Neighbour { address, is_reachable, interface: entry.header.ifindex, mac })
}

/// Returns an interface if it exists, has Ethernet frames, and has a name that rules can contain.
async fn card(bridge: &Bridge, index: u32) -> Option<Card> {
    let link = link_at(bridge.handle(), index).await.ok()??;
    let name = rule_name(&link)?;
    let mac = mac_of(&link).filter(|_| link.header.link_layer_type == LinkLayerType::Ether)?;
    Some(Card { name, mac: mac.octets() })
}
