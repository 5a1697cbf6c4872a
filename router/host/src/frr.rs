//! Notices that FRR has taken Weft's IPv6 forwarding for its own.
//!
//! FRR's `ipv6 forwarding` writes the sysctl only if it is 0. So Weft does not learn that the host is meant to be a router, and
//! drops its packets. Such drops alone prove nothing: any neighbour can send packets to a host that is no router.

use std::fs;

use weft_api::diagnosis::{Diagnosis, Fix};

use crate::forwarding::is_ipv6_confined;
use crate::netfilter::netlink::Netfilter;
use crate::tables::refused_ipv6_packets;

/// The state between two checks.
#[derive(Debug, Default)]
pub(crate) struct Frr {
    refused: u64,
    /// Whether FRR ran when the last packet was refused.
    is_affected: bool,
}

impl Frr {
    /// Returns the warning, if Weft has dropped IPv6 packets between other networks while FRR runs.
    pub(crate) fn check(&mut self, netlink: &mut Netfilter) -> Option<Diagnosis> {
        if !is_ipv6_confined() {
            *self = Self::default();
            return None;
        }
        let refused = refused_ipv6_packets(netlink);
        let has_grown = std::mem::replace(&mut self.refused, refused) < refused;
        self.is_affected = (has_grown || self.is_affected) && is_running();
        let cause = "weft drops IPv6 packets between this host's other networks, because FRR has not enabled forwarding itself";
        let fix = Fix::with(
            "enable it in /etc/sysctl.d, and at once",
            "sysctl -w net.ipv6.conf.all.forwarding=1",
        );
        self.is_affected.then(|| Diagnosis::new(cause).fix(fix.only_if("the host is a router")))
    }
}

/// Returns whether FRR's `zebra` has its socket in this network namespace.
fn is_running() -> bool {
    let sockets = fs::read("/proc/self/net/unix").unwrap_or_default();
    sockets.split(|byte| *byte == b'\n').any(|line| line.ends_with(b"/zebra.vty"))
}
