//! The engine's part of the forwarding tables. The event loop adds the keys and counters of the links.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use weft_crypto::PeerName;
use weft_forwarding::{Avoided, Path, PeerGroups, RelayRoute};
use weft_gossip::ipam::RingRoute;
use weft_layout::Mac;

use crate::{Engine, Forwarding, LinkId, PeerPaths};

/// Everything in the forwarding tables that can change. [`Engine::take_tables_changed`] reports each change.
#[derive(Debug, Default, PartialEq)]
pub struct TablePlan {
    /// The links on which packets may travel.
    pub links: BTreeMap<PeerName, PlannedLink>,
    /// The owners of the address ranges.
    pub routes: Vec<RingRoute>,
    /// The nodes whose packets wait for a tested path, each with its multicast groups.
    pub awaited: BTreeMap<PeerName, PeerGroups>,
    /// The routes to addresses outside the mesh.
    pub forwarding: Forwarding,
    /// The networks from which other hosts let connections into the mesh.
    pub returns: Vec<IpNet>,
    /// The addresses at this host's bridge.
    pub local: Vec<(IpAddr, Mac)>,
    /// The local addresses whose Pods have a smaller MTU than the node, each with that MTU.
    pub narrow: BTreeMap<IpAddr, u32>,
    /// The host's own addresses at the bridge.
    pub gateways: Vec<IpAddr>,
    /// The routes through relays.
    pub relays: Vec<(PeerName, Arc<RelayRoute>)>,
    /// The indices of the uplinks.
    pub uplinks: Vec<u32>,
    /// Whether the uplink is metered.
    pub is_metered: bool,
}

/// The link to one peer.
#[derive(Debug, PartialEq)]
pub struct PlannedLink {
    /// Its ID.
    pub id: LinkId,
    /// The selected path, its longest datagram, and whether that length was measured.
    pub path: Option<(Path, usize, bool)>,
    /// The multicast that the peer receives.
    pub groups: PeerGroups,
    /// Whether the peer may send from addresses outside the mesh.
    pub outside_sources: bool,
    /// Whether the peer passes marks of congestion on.
    pub knows_ecn: bool,
    /// See [`crate::SharedSettings::reads_compact`].
    pub reads_compact: bool,
    /// Whether the path leads through this host's uplink.
    pub uses_uplink: bool,
    /// Whether the path carries only datagrams that are sent one by one.
    pub loses_batches: bool,
    /// The paths on which the peer's probes get no reply.
    pub avoided: Avoided,
}

impl Engine {
    /// Returns the present plan.
    pub fn table_plan(&self) -> TablePlan {
        let (mesh, routes, forwarding) =
            (&self.mesh, self.routes(), self.networks.forwarding().clone());
        // While Pods with revoked addresses are still connected, no packet may go to or come from a peer.
        // Nor may one while nothing is tracked: its reply would open the flow in the wrong direction, past later policies.
        let is_open = !self.pods.has_pods_to_disconnect() && !self.is_flushed;
        let links = mesh.links().filter(|_| is_open).map(|(name, link)| {
            let selected = mesh.paths().for_data(name);
            let planned = PlannedLink {
                id: link.id,
                path: selected.map(|(path, limit)| (path.clone(), limit.bytes, limit.known)),
                groups: mesh.groups_of(name),
                outside_sources: link.outside_sources,
                knows_ecn: link.settings.knows_uplinks,
                reads_compact: link.settings.reads_compact,
                uses_uplink: mesh.uses_uplink(name),
                avoided: mesh.avoided(name),
                loses_batches: mesh.paths().get(name).is_some_and(PeerPaths::loses_batches),
            };
            (name, planned)
        });
        let gateways = forwarding.gateways.iter().flat_map(|group| group.chosen.iter().copied());
        let owners: BTreeSet<PeerName> = routes.iter().map(|it| it.owner).chain(gateways).collect();
        let awaited = owners.into_iter().filter(|owner| is_open && mesh.is_awaited(*owner));
        TablePlan {
            links: links.collect(),
            routes,
            awaited: awaited.map(|owner| (owner, mesh.groups_of(owner))).collect(),
            forwarding,
            returns: self.networks.state().returns.clone(),
            local: self.local_addresses(),
            narrow: self.pods.narrow_addresses(),
            gateways: self.gateways(),
            relays: mesh.paths().relays().collect(),
            uplinks: mesh.network().uplinks.clone(),
            is_metered: mesh.is_metered(),
        }
    }
}
