//! Finds the interfaces that lead to trusted networks: those on which the host has an address in a trusted subnet.
//!
//! Routes cannot identify them: when such an interface fails, the route to a peer leads through another one.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::address::AddressAttribute;
use netlink_packet_route::link::LinkFlags;
use weft_policy::Family;

use super::port::rule_name;
use crate::{Bridge, HostError, link_at, list};

/// The trusted interfaces: their names, by their index and the address family of the subnet.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TrustedCards(BTreeMap<(u32, Family), String>);

impl TrustedCards {
    /// Reads the host's addresses. The bridge never counts, because all Pods are behind it.
    pub(super) async fn find(bridge: &Bridge, subnets: &[IpNet]) -> Result<Self, HostError> {
        let handle = bridge.handle();
        let all = list("list the host's addresses", || handle.address().get().execute()).await?;
        let mut cards = BTreeMap::new();
        for message in all {
            let trusted = message.attributes.iter().find_map(|attribute| match attribute {
                AddressAttribute::Address(ip) | AddressAttribute::Local(ip) => {
                    subnets.iter().any(|subnet| subnet.contains(ip)).then_some(*ip)
                }
                _ => None,
            });
            let index = message.header.index;
            let Some(address) = trusted.filter(|_| index != bridge.index()) else { continue };
            // The interface may have been deleted meanwhile.
            if let Ok(Some(link)) = link_at(handle, index).await
                && !link.header.flags.contains(LinkFlags::Loopback)
                && let Some(name) = rule_name(&link)
            {
                cards.insert((index, Family::of(address)), name);
            }
        }
        Ok(Self(cards))
    }

    /// Returns whether an interface is trusted for packets from and to this peer.
    pub(super) fn contains(&self, interface: u32, peer: IpAddr) -> bool {
        self.0.contains_key(&(interface, Family::of(peer)))
    }

    /// Returns whether any interface is trusted for this peer.
    pub(super) fn serve(&self, peer: IpAddr) -> bool {
        self.0.keys().any(|(_, family)| *family == Family::of(peer))
    }

    /// Returns the names, each with its address family.
    pub(super) fn names(&self) -> Vec<(&str, Family)> {
        self.0.iter().map(|((_, family), name)| (name.as_str(), *family)).collect()
    }
}
