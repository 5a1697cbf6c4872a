//! Finds out which tables are in the kernel, whichever daemon has put them there.

use weft_layout::rules::{NAT, NETWORKS};
use weft_policy::nft::{self, TableId};

use crate::netfilter::netlink::Netfilter;

/// Returns whether the tables that enforce policies are in the kernel. A reload of the firewall removes them.
pub fn has_policies() -> bool {
    has_rules(&nft::POLICIES) && has_rules(&nft::PORTS)
}

/// Returns whether the tables for networks and exits are in the kernel.
pub fn has_translations() -> bool {
    has_rules(&NETWORKS) && has_rules(&NAT)
}

pub(super) fn has_rules(table: &TableId) -> bool {
    let mut found = false;
    crate::netfilter::objects::rules(&mut Netfilter::default(), table, |_, _| found = true).is_ok()
        && found
}
