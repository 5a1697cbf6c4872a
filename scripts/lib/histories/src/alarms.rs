//! The problems that `weft status` may report in a settled mesh.

use crate::Model;
use crate::world::{Host, lan_of};

impl Model {
    /// Returns whether the history has given a host of a healthy mesh the cause of the problem with this code.
    pub fn has_cause_for(&self, host: Host, code: &str) -> bool {
        match code {
            "host-repaired" => self.disturbed.contains(&host),
            "connection-limit" => self.mesh.low_limit,
            // The target is on the Internet, so a gateway that is no exit ignores it.
            "health-target" => {
                let is_exit = self.orders.exit.iter().any(|exit| exit.via.contains(&host));
                self.mesh.targets && self.orders.routes.contains_key(&host) && !is_exit
            }
            // An exit outlasts the removal of its last node, and its Pods then have no way out.
            "network-down" => self
                .orders
                .exit
                .iter()
                .any(|exit| !exit.via.iter().any(|node| self.members.contains(node))),
            // The hosts of a LAN meet only on the Internet, just like those of two sites with the same addresses.
            "network-ignored" => {
                let mut others = self.orders.routes.keys().filter(|gateway| **gateway != host);
                !self.mesh.trusted && others.any(|gateway| lan_of(*gateway) == lan_of(host))
            }
            _ => false,
        }
    }

    /// Returns whether all members are present, and reach their LAN and the Internet.
    pub fn is_healthy(&self) -> bool {
        self.members.iter().all(|&host| {
            self.is_present(host) && self.reaches_lan(host) && self.reaches_internet(host)
        })
    }
}
