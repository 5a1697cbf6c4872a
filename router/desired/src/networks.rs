//! The role of this host in the traffic with networks outside the mesh.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::networks::LanRoute;
use weft_layout::Mac;

/// The routes and rules that announcements and exits need on this host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkState {
    /// The announced addresses that the host must not route as usual. Each prefix leads to a Pod of this node, or else to
    /// the data plane. The longest one applies.
    pub routes: BTreeMap<IpNet, Option<IpAddr>>,
    /// The networks to which this host is the gateway, and which it reaches.
    pub gateway_to: Vec<LanRoute>,
    /// The other nodes in those of them that keep addresses. Packets to these are masqueraded nevertheless, because
    /// their replies would enter the mesh by their own bridge.
    pub nodes_in_lans: BTreeSet<IpAddr>,
    /// The announced networks that the host reaches without the mesh, or should. Packets of Pods to them never take a default
    /// route.
    pub lans: BTreeSet<IpNet>,
    /// The addresses of this node's Pods without a default gateway, if there are such networks or [`Self::local_exit_users`].
    pub without_gateway: BTreeSet<IpAddr>,
    /// The prefixes that are reached through this node, each with the MAC address of its next hop: the host or a Pod.
    /// The prefixes do not overlap.
    pub served: Vec<(IpNet, Mac)>,
    /// The networks from which other hosts let connections into the mesh. Replies go back through the mesh.
    pub returns: Vec<IpNet>,
    /// The sources on the host's other bridges that follow [`Self::routes`].
    pub guests: Vec<IpNet>,
    /// Whether the mesh has any exit.
    pub has_exits: bool,
    /// The addresses of this node's Pods that take an exit on another node.
    pub exit_elsewhere: BTreeSet<IpAddr>,
    /// The addresses of this node's Pods whose exit is this node.
    pub local_exit_users: BTreeSet<IpAddr>,
    /// The further prefixes of this node's Pods that take an exit, each with the address of its Pod.
    pub exit_prefixes: BTreeMap<IpNet, IpAddr>,
    /// The addresses of other nodes' Pods that may use this node as their exit.
    pub remote_exit_users: BTreeSet<IpAddr>,
    /// The destinations that are not the Internet, if this host is an exit or any Pod takes one here. The prefixes do not overlap.
    pub exit_bypass: Vec<IpNet>,
    /// The parts of them that some Pods reach through their exit nevertheless, with the addresses of these Pods.
    pub exit_extras: Vec<(BTreeSet<IpAddr>, Vec<IpNet>)>,
    /// The parts of them that any Pod in [`Self::exit_elsewhere`] reaches without its exit.
    pub exit_unguarded: Vec<IpNet>,
    /// The networks whose flows are observed. See [`crate::evidence`].
    pub watched: Vec<Watched>,
    /// The MTU of the mesh, if this host is a gateway or an exit.
    pub mtu: Option<u32>,
    /// The traffic of local Pods that takes another gateway or exit when this one fails; `None` if there is no other.
    pub detours: Option<Detours>,
    /// Whether packets from this host's networks and exits must pass the data plane, although there may be kernel paths. Only it
    /// lets the receiver know the gateway of a flow.
    pub avoids_kernel_paths: bool,
    /// The addresses of this node's Pods and of the host, if one of the last two fields needs them.
    pub local: BTreeSet<IpAddr>,
    /// The traffic between this host's networks and those of other gateways, if it has any.
    pub sites: Option<Sites>,
    /// The MAC address of the host, if it has an address in the mesh.
    pub host: Option<Mac>,
    /// The traffic to the addresses of the other Nodes of Kubernetes, if any takes the mesh.
    pub nodes: Option<NodeRoutes>,
    /// The Services of Kubernetes, if this host is a gateway to them.
    pub services: Option<ServiceGateway>,
    /// The network from which the cluster moves.
    pub old: Option<OldNetwork>,
}

/// A network whose flows are observed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Watched {
    /// The network.
    pub network: IpNet,
    /// The destination of test packets. They never leave the host.
    pub sample: IpAddr,
}

/// The packets of this node's Pods that take another node, because this one has failed. TCP connections keep their way.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Detours {
    /// The prefixes that this node announces, as far as it has failed there or lost its route.
    pub prefixes: Vec<IpNet>,
    /// The addresses among [`NetworkState::local_exit_users`] for whose family it has failed as an exit.
    pub exit_users: BTreeSet<IpAddr>,
}

/// The networks at both ends of the traffic between LANs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sites {
    /// The networks to which this host is the gateway, whether or not it reaches them.
    pub own: Vec<IpNet>,
    /// The prefixes of the other gateways.
    pub others: Vec<IpNet>,
    /// The sources outside the mesh's ranges that may open connections to this host's networks.
    pub admitted: Vec<IpNet>,
}

/// A gateway to the Services. The replies to other nodes' Pods must return through it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceGateway {
    /// The announced ranges of Services.
    pub networks: Vec<IpNet>,
    /// The addresses of this node's Pods, which keep them.
    pub local_pods: BTreeSet<IpAddr>,
}

/// The network from which a cluster moves. The mesh carries the connections between its Pods and those of the mesh.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OldNetwork {
    /// Its ranges.
    pub ranges: Vec<IpNet>,
    /// The addresses of its Pods on this host.
    pub here: BTreeSet<IpAddr>,
    /// The addresses of its Pods on other hosts.
    pub elsewhere: BTreeSet<IpAddr>,
}

/// The connections to the addresses of other Nodes that take the mesh. Their replies do too.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeRoutes {
    /// The addresses of this host's Node, at most one of each family.
    pub own: Vec<IpAddr>,
    /// The addresses of the other Nodes that accept such connections.
    pub others: BTreeSet<IpAddr>,
    /// Those of them that are reached without the mesh too.
    pub near: BTreeSet<IpAddr>,
    /// Those of them that Pods reach through the mesh.
    pub for_pods: BTreeSet<IpAddr>,
    /// Those of them that the host reaches through the mesh.
    pub for_host: BTreeSet<IpAddr>,
    /// Whether the connections of Pods get the address of this host's Node.
    pub masquerades: bool,
    /// The UDP ports of the mesh itself.
    pub mesh_ports: Vec<u16>,
    /// The TCP ports that must work while the mesh is down.
    pub control_ports: Vec<u16>,
    /// Those that must work only for the host itself.
    pub boot_ports: Vec<u16>,
}

impl NetworkState {
    /// Returns whether some connections are marked for the way to another node.
    pub fn marks_for_nodes(&self) -> bool {
        self.nodes.is_some() || self.old.is_some() || self.services.is_some()
    }

    /// Returns whether rules may divert packets to the data plane, whatever their destination is.
    pub fn diverts(&self) -> bool {
        self.has_exits
            || self.detours.is_some()
            || self.avoids_kernel_paths
            || self.answers_outside()
    }

    /// Returns whether rules may lead packets along [`Self::routes`], whatever their source is.
    pub fn marks_for_routes(&self) -> bool {
        !self.guests.is_empty() || !self.exit_prefixes.is_empty()
    }

    /// Returns whether the host's own replies to machines outside the mesh could miss their way back through it.
    pub fn answers_outside(&self) -> bool {
        !self.returns.is_empty() || self.sites.is_some()
    }

    /// Returns whether a packet takes the exit of its Pod, if that has one.
    pub fn is_for_exit(&self, source: IpAddr, destination: IpAddr) -> bool {
        let is_in = |prefixes: &[IpNet]| prefixes.iter().any(|it| it.contains(&destination));
        !is_in(&self.exit_bypass)
            || self
                .exit_extras
                .iter()
                .any(|(pods, prefixes)| pods.contains(&source) && is_in(prefixes))
    }

    /// Returns the address of the Pod with an exit that has this further address.
    pub fn exit_user_of(&self, address: IpAddr) -> Option<IpAddr> {
        self.exit_prefixes.iter().find(|(prefix, _)| prefix.contains(&address)).map(|(_, pod)| *pod)
    }

    /// Returns whether a new flow of a Pod takes one of the [`Detours`]. `destination` may be an alias.
    pub fn takes_detour(&self, source: IpAddr, destination: IpAddr) -> bool {
        self.detours.as_ref().is_some_and(|Detours { prefixes, exit_users }| {
            self.local.contains(&source) && prefixes.iter().any(|it| it.contains(&destination))
                || exit_users.contains(&source) && self.is_for_exit(source, destination)
        })
    }

    /// Returns whether an address is in a network of another gateway, as far as this host is a gateway itself.
    pub fn is_at_other_site(&self, address: IpAddr) -> bool {
        self.sites.iter().flat_map(|it| &it.others).any(|it| it.contains(&address))
    }
}

/// The treatment of a packet from the mesh that this host routes to an address outside it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Departure {
    /// This host is the gateway to the destination.
    Lan {
        /// Whether the packet gets the host's address.
        masquerades: bool,
    },
    /// The packet is diverted to an exit on another node, or takes a detour.
    ExitElsewhere,
    /// This host is the exit, and masquerades the packet.
    ExitHere,
    /// The packet is dropped, because it has come to this exit for a private network.
    Refused,
    /// No announcement or exit applies.
    Usual,
}

impl NetworkState {
    /// Returns what the rules that are built from this state do with a packet. `destination` is no alias.
    pub fn departure(&self, source: IpAddr, destination: IpAddr) -> Departure {
        if self.takes_detour(source, destination) {
            return Departure::ExitElsewhere;
        }
        let lans = self.gateway_to.iter().filter(|it| it.network.contains(&destination));
        if let Some(route) = lans.max_by_key(|it| it.network.prefix_len()) {
            let masquerades = !route.keep_addresses || self.nodes_in_lans.contains(&destination);
            return Departure::Lan { masquerades };
        }
        let is_remote = self.remote_exit_users.contains(&source);
        if !self.is_for_exit(source, destination) {
            let is_served = self.served.iter().any(|(prefix, _)| prefix.contains(&destination));
            if is_remote && !is_served { Departure::Refused } else { Departure::Usual }
        } else if self.exit_elsewhere.contains(&source) {
            Departure::ExitElsewhere
        } else if is_remote || self.local_exit_users.contains(&source) {
            Departure::ExitHere
        } else {
            Departure::Usual
        }
    }
}
