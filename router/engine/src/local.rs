//! The addresses at this host's bridge.

use std::net::IpAddr;

use weft_api::attach::{Attachment, EXPOSED};
use weft_layout::{Mac, mac_for};

use crate::Engine;

impl Engine {
    /// Returns the host's own addresses on the bridge.
    pub fn gateways(&self) -> Vec<IpAddr> {
        let own = self.pods.iter().filter(|it| it.container == EXPOSED && it.fenced.is_none());
        own.flat_map(|attachment| &attachment.ips).map(|ip| ip.addr()).collect()
    }

    /// Returns the name of the bridge.
    pub fn bridge(&self) -> &str {
        &self.settings.bridge
    }

    /// Returns the MTU of this node.
    pub fn mtu(&self) -> u32 {
        self.settings.mtu
    }

    /// Returns whether datagrams get the DSCP of the packets in them.
    pub fn copies_dscp(&self) -> bool {
        self.settings.copy_dscp
    }

    /// Returns the MAC address for each address of a Pod on this node, and of the host itself.
    pub fn local_addresses(&self) -> Vec<(IpAddr, Mac)> {
        let mut local = Vec::new();
        for attachment in self.pods.iter().filter(|attachment| attachment.fenced.is_none()) {
            // The interface's MAC address is derived from its first address.
            if let Some(first) = attachment.ips.first() {
                let host = attachment.container == EXPOSED;
                let mac =
                    if host { self.settings.bridge_mac } else { own_mac(attachment, first.addr()) };
                local.extend(attachment.ips.iter().map(|ip| (ip.addr(), mac)));
            }
        }
        local
    }
}

/// Returns the MAC address of an interface. If another CNI plugin created the interface, it is the one that the plugin
/// reported, otherwise it is derived from the first address.
fn own_mac(attachment: &Attachment, first: IpAddr) -> Mac {
    attachment.mac.parse().unwrap_or_else(|_| mac_for(first))
}
