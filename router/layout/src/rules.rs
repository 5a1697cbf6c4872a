//! Weft's places in the kernel's packet path: nftables tables with their hooks and priorities, marks, routing tables, and the
//! priorities of routing rules. `weft_policy::nft` and `weft_host::tables` generate the rules.
//!
//! The ways of a packet, with the priority of each base chain. Decision 55 explains the choke points, marked `*`.
//!
//! ```text
//!  Pod, or the mesh (TAP, VXLAN device, netdev weft_routes)          another interface
//!   |* bridge prerouting -300 weft_ports     checks the source        |
//!   +-----------------------------------------------------------------+
//!   |  inet prerouting   -300 weft_vxlan     exempts VXLAN from tracking
//!   |                    -103 weft_nat       translates destinations
//!   |*                    -90 weft_networks  admits from the mesh, and chooses the way
//!   +---------------------+
//!   | bridged             |  bridge input -200 weft_ports, 1000 weft_latch; the bridge's latch; routing
//!   |  bridge forward     +----------+
//!   |    -200 weft_ports  | routed   | to the host
//!   +---------------------+          |  inet input  -150 weft_vxlan
//!   |                                +- IPVS ------+         +- the host's own packets
//!   |  inet forward                  |* 1000       +---------+
//!   |*   -5 weft_policy              v  weft_policy|  inet output  -450 weft_policy, -300 weft_vxlan,
//!   |    -3 weft_nat  observes                     |               -103 weft_nat, -90 weft_networks
//!   |                                              |*                -5 weft_policy
//!   +----------------------------------------------+
//!   |* inet postrouting    97 weft_networks  keeps packets for the mesh off other interfaces
//!   |                      98 weft_nat       drops packets that would escape translation
//!   |                      99 weft_nat       translates sources
//!   |                     300 weft_vxlan     drops forged VXLAN
//!   |  bridge postrouting   0 weft_ports, 1000 weft_latch (for bridged packets, before inet postrouting)
//!   |* the latch of the port
//!   v
//!  Pod, the mesh, or another interface
//! ```

use std::fmt;
use std::net::IpAddr;

/// The table at the Pods' ports.
pub const PORTS: TableId = TableId {
    family: TableFamily::Bridge,
    name: "weft_ports",
    hooks: &[
        // Frames from Pods, before any other rule sees them.
        hook("from_pods", "filter hook prerouting priority -300", &["to_router"]),
        // Frames between ports: each copy of a flooded frame by itself, and packets after reassembly. This chain comes
        // before br_netfilter, which sends the packet through the table of policies.
        hook("to_pods", "filter hook forward priority -200", &[]),
        // Frames from Pods to the host, after reassembly as well.
        hook("to_host", "filter hook input priority -200", &[]),
        // Frames that leave the bridge, also those from the host.
        hook("to_nodes", "filter hook postrouting priority 0", &[]),
    ],
};

/// The table of policies. Each of its rules names its stage.
pub const POLICIES: TableId = TableId {
    family: TableFamily::Inet,
    name: "weft_policy",
    hooks: &[
        // After DNAT, and before the filter rules of other software.
        hook("forward", "filter hook forward priority -5", &[]),
        // After IPVS has taken the packets for Services, and after the rules of other software.
        hook("input", "filter hook input priority 1000", &[]),
        // IPVS sends these packets on from here.
        hook("output", "filter hook output priority -5", &[]),
        // Before everything else.
        hook("answers", "filter hook output priority -450", &[]),
    ],
};

/// The table that notes the addresses and ports of new flows, while the host tracks many.
pub const FLOWS: TableId = TableId {
    family: TableFamily::Inet,
    name: "weft_flows",
    // After all translations and filters, and before connection tracking confirms a flow.
    hooks: &[
        hook("input", "filter hook input priority 10000", &[]),
        hook("postrouting", "filter hook postrouting priority 10000", &[]),
    ],
};

/// The table with all translations. It also observes the flows of gateways and exits.
pub const NAT: TableId = TableId {
    family: TableFamily::Inet,
    name: "weft_nat",
    hooks: &[
        // Before the translations of other software.
        hook("prerouting", "nat hook prerouting priority -103", &["to_server", "aliases"]),
        hook("output", "nat hook output priority -103", &["own_to_server", "own_aliases"]),
        hook("postrouting", "nat hook postrouting priority 99", &["balanced", "sources"]),
        // After the policies, and before the firewall of other software: a flow that it drops counts as unanswered.
        hook("forward", "filter hook forward priority -3", &["requests"]),
        // After that firewall. NAT leaves packets alone that belong to no connection, such as a late FIN.
        hook("untranslated", "filter hook postrouting priority 98", &["replies", "untracked"]),
    ],
};

/// The table that chooses and guards the way of routed packets into the mesh.
pub const NETWORKS: TableId = TableId {
    family: TableFamily::Inet,
    name: "weft_networks",
    hooks: &[
        // After DNAT, so that Services stay in the mesh.
        hook("divert", "filter hook prerouting priority -90", &[]),
        // After DNAT. A new mark leads to another route.
        hook("own_divert", "route hook output priority -90", &[]),
        // Before the sources are translated.
        hook("leaving", "filter hook postrouting priority 97", &[]),
    ],
};

/// The table that opens the latches. Release 0.4.0 leaves it alone, so they stay open after a rollback.
pub const LATCH: TableId = TableId {
    family: TableFamily::Bridge,
    name: "weft_latch",
    hooks: &[
        hook("to_ports", "filter hook postrouting priority 1000", &[]),
        hook("to_host", "filter hook input priority 1000", &[]),
    ],
};

/// The table that checks packets between nodes over VXLAN.
pub const VXLAN: TableId = TableId {
    family: TableFamily::Inet,
    name: "weft_vxlan",
    hooks: &[
        // After reassembly, and before the filter rules of other software.
        hook("input", "filter hook input priority -150", &[]),
        // Before connection tracking. Each flow between Pods has a UDP source port of its own, so it would occupy two
        // entries.
        hook("prerouting", "filter hook prerouting priority -300", &[]),
        hook("output", "filter hook output priority -300", &[]),
        // After masquerading.
        hook("postrouting", "filter hook postrouting priority 300", &[]),
    ],
};

/// The table for plain routes. Its two base chains are named after their interfaces; see [`INGRESS`].
pub const PLAIN_ROUTES: TableId =
    TableId { family: TableFamily::Netdev, name: "weft_routes", hooks: &[] };

/// The tables of earlier releases. A host that was upgraded without a reboot still has them, with rules that nothing
/// updates.
pub const FORMER: &[TableId] = &[
    TableId { family: TableFamily::Inet, name: "weft-policy", hooks: &[] },
    TableId { family: TableFamily::Bridge, name: "weft-port", hooks: &[] },
    TableId { family: TableFamily::Bridge, name: "weft_networks_local", hooks: &[] },
];

/// The number of the routing table for routing daemons. The kernel itself uses 253 to 255.
pub const ROUTES_TABLE: u8 = 67;

/// The number of the table with only the addresses that this node owns. It is filled if the node tries plain routes.
pub const OWN_ROUTES_TABLE: u8 = 68;

/// The usual numbers of the routing tables for announced networks, and for packets that rules have diverted to the data
/// plane. If other software uses one of these or of the next four, Weft takes another.
pub const NETWORKS_TABLE: u8 = 69;
/// See [`NETWORKS_TABLE`].
pub const DIVERTED_TABLE: u8 = 70;

/// The number of the table that refuses packets to announced networks if [`NETWORKS_TABLE`] has lost their route.
pub const GUARD_TABLE: u8 = 71;

/// The number of the table for Pods that take an exit. It works without nftables.
pub const EXIT_TABLE: u8 = 72;

/// The number of the table that refuses packets from the mesh to a LAN which the host has lost.
pub const LAN_TABLE: u8 = 73;

/// The number of the table with the addresses of the other Nodes of Kubernetes.
pub const NODES_TABLE: u8 = 74;

/// The usual priority of the first routing rule. If the rules of a VPN would take Weft's packets, or other software
/// uses one of the priorities, all but the last two move down, in steps of [`RULE_SPAN`].
///
/// | priority | packets | table |
/// |---|---|---|
/// | 6780 | marked with [`Way::Diverted`](crate::marks::Way) | [`DIVERTED_TABLE`] |
/// | 6780 | marked with [`Way::Announced`](crate::marks::Way) | [`NETWORKS_TABLE`] |
/// | 6780 | marked with [`Way::Node`](crate::marks::Way) | [`NODES_TABLE`] |
/// | 6781 to 6784 | from the mesh, from a gateway's networks, or without a source yet, except the daemon's own | [`NETWORKS_TABLE`] |
/// | 6785 to 6789 | the same | [`GUARD_TABLE`] |
/// | 6790 | of Pods with an exit, without [`FROM_OUTSIDE`](crate::marks::FROM_OUTSIDE) | [`EXIT_TABLE`] |
/// | 6790 | to a part of the mesh | a VPN's, if it has a longer route |
/// | 6791 | to the mesh, if a rule of other software could take them | the main table |
/// | 32764 | from the mesh, or from the bridge | the main table, without its default routes |
/// | 32765 | from the mesh, or from the bridge | [`LAN_TABLE`] |
pub const FIRST_RULE: u32 = 6780;

/// The number of priorities that move. [`FIRST_RULE`] is a multiple of it.
pub const RULE_SPAN: u32 = 12;

/// The priority of the kernel's rule for the main table.
pub const MAIN_RULE: u32 = 32766;

/// In the family `netdev`, a chain whose name begins like this gets the frames from the interface with the rest of the
/// name.
pub const INGRESS: &str = "ingress_";

/// The identity of a table.
#[derive(Debug, PartialEq, Eq)]
pub struct TableId {
    /// Its family.
    pub family: TableFamily,
    /// Its name.
    pub name: &'static str,
    /// Its base chains.
    pub hooks: &'static [Hook],
}

/// A base chain.
#[derive(Debug, PartialEq, Eq)]
pub struct Hook {
    /// Its name.
    pub chain: &'static str,
    /// Its type, hook and priority.
    pub place: &'static str,
    /// The chains that it calls before its own rules, in this order, as far as they exist.
    pub parts: &'static [&'static str],
}

const fn hook(chain: &'static str, place: &'static str, parts: &'static [&'static str]) -> Hook {
    Hook { chain, place, parts }
}

/// The family of a table, with its number in the kernel (`linux/netfilter.h`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TableFamily {
    /// IPv4 and IPv6.
    Inet = 1,
    /// Frames as they arrive at an interface.
    Netdev = 5,
    /// Frames in a bridge.
    Bridge = 7,
}

impl fmt::Display for TableId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let family = match self.family {
            TableFamily::Inet => "inet",
            TableFamily::Netdev => "netdev",
            TableFamily::Bridge => "bridge",
        };
        write!(f, "{family} {}", self.name)
    }
}

impl TableId {
    /// Returns the type, hook and priority of a base chain.
    pub fn hook(&self, chain: &str) -> Option<String> {
        if self.family == TableFamily::Netdev {
            let interface = chain.strip_prefix(INGRESS)?;
            return Some(format!("filter hook ingress device \"{interface}\" priority 0"));
        }
        self.hooks.iter().find(|hook| hook.chain == chain).map(|hook| hook.place.to_owned())
    }
}

/// The words of `nft` for an address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FamilyWords {
    /// The name of its header, as in `ip6 saddr`.
    pub ip: &'static str,
    /// Its value of `meta nfproto`.
    pub nfproto: &'static str,
    /// The type of its addresses in a set.
    pub address_type: &'static str,
}

impl FamilyWords {
    /// IPv4.
    pub const V4: Self = Self { ip: "ip", nfproto: "ipv4", address_type: "ipv4_addr" };
    /// IPv6.
    pub const V6: Self = Self { ip: "ip6", nfproto: "ipv6", address_type: "ipv6_addr" };

    /// Returns the words for the family of an address.
    pub const fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }
}
