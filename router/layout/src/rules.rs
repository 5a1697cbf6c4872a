//! Weft's places in the kernel's packet path: nftables tables with their hooks and priorities, marks, routing tables, and the
//! priorities of routing rules. `weft_policy::nft` and `weft_host::tables` generate the rules.
//!
//! The path of a Pod's packet, with the priority of each chain:
//!
//! ```text
//!  Pod
//!   |  bridge prerouting   -300 weft_ports           checks the source
//!   |                      -290 weft_networks_local  redirects frames of Pods without a gateway
//!   |  inet prerouting     -300 weft_vxlan           exempts VXLAN from tracking
//!   |                      -200 (connection tracking)
//!   |                      -103 weft_nat             keeps DNS queries for Weft's server
//!   |                      -101 weft_networks        translates aliases
//!   |                      -100 weft_nat             translates published ports
//!   |                       -90 weft_networks        marks packets for exits and Nodes, and replies
//!   +--------------------------+---------------------------------+
//!   | to a Pod, bridged        | to another network, routed      | to the host
//!   |                          |  routing rules 6780 to 6791,    |  bridge input  -200 weft_ports
//!   |  bridge forward          |  the main table, table 73       |  inet input    -150 weft_vxlan
//!   |    -200 weft_ports       |                                 |                  -5 weft_policy
//!   +--------------------------+                                 |                1000 weft_policy
//!   |  inet forward          -5 weft_policy          policies    |                1001 weft_nat
//!   |                        -4 weft_networks        guards      |
//!   |                        -3 weft_nat             transit     v
//!   |                        -2 weft_networks        observes the flows of gateways and exits
//!   |  bridge postrouting     0 weft_ports           checks the kernel path of a bridged packet, if there can be any
//!   |  inet postrouting      96 weft_networks        observes their replies
//!   |                        97 weft_networks        guards the packets to Nodes
//!   |                        99 weft_networks        masquerades for gateways and exits
//!   |                       100 weft_nat             masquerades for Pods
//!   |                       101 weft_nat             drops packets that escaped translation, and transit from other bridges
//!   |                       300 weft_vxlan           drops forged VXLAN
//!   v
//!  Pod, TAP, VXLAN device, plain route (netdev weft_routes), or another interface
//! ```
//!
//! The host's own packets enter at `inet output`: `weft_vxlan` at -300, `weft_networks` at -102, -101 and -90, `weft_nat` at -450, -103
//! and -100, `weft_policy` at -5.

use std::fmt;
use std::net::IpAddr;

/// The table at the Pods' ports.
pub const PORTS: TableId = TableId {
    family: TableFamily::Bridge,
    name: "weft_ports",
    hooks: &[
        // Frames from Pods, before any other rule sees them.
        ("from_pods", "filter hook prerouting priority -300"),
        // Frames between ports: each copy of a flooded frame by itself, and packets after reassembly. This chain comes
        // before br_netfilter, which sends the packet through the table of policies.
        ("to_pods", "filter hook forward priority -200"),
        // Frames from Pods to the host, after reassembly as well.
        ("to_host", "filter hook input priority -200"),
        // Frames that leave the bridge, also those from the host.
        ("to_nodes", "filter hook postrouting priority 0"),
    ],
};

/// The table of policies.
pub const POLICIES: TableId = TableId {
    family: TableFamily::Inet,
    name: "weft_policy",
    hooks: &[
        // After DNAT, and before the filter rules of other software.
        ("forward", "filter hook forward priority -5"),
        ("input", "filter hook input priority -5"),
        ("output", "filter hook output priority -5"),
        // After the rules of other software.
        ("arrived", "filter hook input priority 1000"),
    ],
};

/// The table for masquerading, published ports and DNS queries. It also confines the forwarding that Weft has enabled.
pub const NAT: TableId = TableId {
    family: TableFamily::Inet,
    name: "weft_nat",
    hooks: &[
        ("prerouting", "nat hook prerouting priority -100"),
        ("output", "nat hook output priority -100"),
        ("postrouting", "nat hook postrouting priority srcnat"),
        // After NAT, which leaves packets alone that belong to no connection, such as a late FIN.
        ("untranslated", "filter hook postrouting priority 101"),
        // Before the translations of other software.
        ("to_server", "nat hook prerouting priority -103"),
        ("own_to_server", "nat hook output priority -103"),
        // After and before everything else.
        ("input", "filter hook input priority 1001"),
        ("answers", "filter hook output priority -450"),
        // After the policies, which count forged packets.
        ("forward", "filter hook forward priority -3"),
    ],
};

/// The table for routed packets to networks outside the mesh, and to exits.
pub const NETWORKS: TableId = TableId {
    family: TableFamily::Inet,
    name: "weft_networks",
    hooks: &[
        ("aliases", "nat hook prerouting priority -101"),
        ("own_aliases", "nat hook output priority -101"),
        // After DNAT, so that Services stay in the mesh.
        ("divert", "filter hook prerouting priority -90"),
        // After the policies.
        ("guard", "filter hook forward priority -4"),
        // Before DNAT, because the output interface no longer matches the destination after it.
        ("from_host", "filter hook output priority -102"),
        // After DNAT. A new mark leads to another route.
        ("own_divert", "route hook output priority -90"),
        ("to_nodes", "filter hook postrouting priority 97"),
        // Before and after the firewall of other software, so that a flow which it drops counts as unanswered.
        ("requests", "filter hook forward priority -2"),
        ("replies", "filter hook postrouting priority 96"),
        // NAT passes over packets that connection tracking cannot place.
        ("untracked", "filter hook postrouting priority 98"),
        // Before all other masquerading.
        ("sources", "nat hook postrouting priority 99"),
    ],
};

/// The table for frames that Pods without a gateway send to the data plane, although their destination is behind this bridge.
pub const LOCAL_NETWORKS: TableId = TableId {
    family: TableFamily::Bridge,
    name: "weft_networks_local",
    // After the checks at the ports.
    hooks: &[("from_pods", "filter hook prerouting priority -290")],
};

/// The table that checks packets between nodes over VXLAN.
pub const VXLAN: TableId = TableId {
    family: TableFamily::Inet,
    name: "weft_vxlan",
    hooks: &[
        // After reassembly, and before the filter rules of other software.
        ("input", "filter hook input priority -150"),
        // Before connection tracking. Each flow between Pods has a UDP source port of its own, so it would occupy two
        // entries.
        ("prerouting", "filter hook prerouting priority -300"),
        ("output", "filter hook output priority -300"),
        // After masquerading.
        ("postrouting", "filter hook postrouting priority 300"),
    ],
};

/// The table for plain routes. Its base chains are named after their interfaces; see [`INGRESS`].
pub const PLAIN_ROUTES: TableId =
    TableId { family: TableFamily::Netdev, name: "weft_routes", hooks: &[] };

/// The tables of policies and ports under the names that they had before the first release. A host that was upgraded
/// without a reboot still has them, with rules that nothing updates.
pub const FORMER: &[TableId] = &[
    TableId { family: TableFamily::Inet, name: "weft-policy", hooks: &[] },
    TableId { family: TableFamily::Bridge, name: "weft-port", hooks: &[] },
];

/// The number of the routing table for routing daemons. The kernel itself uses 253 to 255.
pub const ROUTES_TABLE: u8 = 67;

/// The number of the table with only the addresses that this node owns. It is filled if the node tries plain routes.
pub const OWN_ROUTES_TABLE: u8 = 68;

/// The numbers of the routing tables for announced networks, and for packets that rules have diverted to the data plane.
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

/// The lowest byte in the marks of connections between Nodes that take the mesh, and of their packets.
pub const NODE_MARK: u32 = 0x20;

/// The bit in the marks of replies from Pods that take an exit. They leave by the interface on which the request
/// arrived.
pub const REPLY_MARK: u32 = 0x40;

/// The bit in the marks of diverted packets, and of connections whose replies are diverted. Kubernetes, Calico, Cilium and
/// Tailscale use higher ones. On the daemon's own streams, it means that announced networks do not apply.
pub const DIVERTED_MARK: u32 = 0x80;

/// The lowest byte in the marks of packets that must pass the data plane, and come from the host or its other interfaces.
pub const INBOUND_MARK: u32 = DIVERTED_MARK | REPLY_MARK;

/// The usual priority of the first routing rule. If the rules of a VPN would take Weft's packets, all but the last two move
/// before them, in steps of [`RULE_SPAN`].
///
/// | priority | packets | table |
/// |---|---|---|
/// | 6780 | with [`DIVERTED_MARK`], from the bridge | [`DIVERTED_TABLE`] |
/// | 6780 | with [`INBOUND_MARK`] | [`DIVERTED_TABLE`] |
/// | 6780 | with [`NODE_MARK`] | [`NODES_TABLE`] |
/// | 6781 to 6784 | from the mesh, from a gateway's networks, or without a source yet, except the daemon's own | [`NETWORKS_TABLE`] |
/// | 6785 to 6789 | the same | [`GUARD_TABLE`] |
/// | 6790 | of Pods with an exit, without [`REPLY_MARK`] | [`EXIT_TABLE`] |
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
    /// Its base chains, each with its type, hook and priority.
    pub hooks: &'static [(&'static str, &'static str)],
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
        self.hooks.iter().find(|(name, _)| *name == chain).map(|(_, hook)| (*hook).to_owned())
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
