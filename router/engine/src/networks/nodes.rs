//! The addresses of the Nodes of Kubernetes. Connections to them take the mesh if both ends are ready for that.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::networks::{Exit, check_prefix};
use weft_crypto::PeerName;
use weft_desired::networks::{NetworkState, NodeRoutes};
use weft_gossip::{Feature, Node, Time};

use super::ranking::Gateways;
use super::view::Forwarding;
use super::{Networks, prefixes};
use crate::{Mesh, NodeTraffic, Pods};

/// The port of an API server that does not tell another, and the ports of etcd.
const API_PORT: u16 = 6443;
const ETCD_PORTS: [u16; 2] = [2379, 2380];

/// The ports of RKE2's supervisor and of MicroK8s's datastore. Without them, these start no kubelet, and so no daemon.
const BOOT_PORTS: [u16; 2] = [9345, 19_001];

/// What the networks need of a cluster.
#[derive(Debug, Default)]
pub(crate) struct ClusterView {
    /// The addresses of the Node of each peer.
    pub(crate) addresses: BTreeMap<PeerName, Vec<IpAddr>>,
    /// The ports of the API servers, as far as they are known.
    pub(crate) api_ports: Vec<u16>,
    /// See [`weft_desired::kubernetes::ClusterRanges::boot_ports`].
    pub(crate) boot_ports: Vec<u16>,
    /// The ranges of the Services, as far as they are known.
    pub(crate) services: Vec<IpNet>,
    /// The addresses of the Pods on the network from which the cluster moves, each with its peer.
    pub(crate) old_pods: BTreeMap<IpAddr, PeerName>,
    /// The declared exits by their names.
    pub(crate) exits: BTreeMap<String, Exit>,
}

impl Networks {
    pub(crate) fn set_cluster(&mut self, cluster: ClusterView, node: &Node, now: Time) {
        self.reached.retain(|peer| cluster.addresses.contains_key(peer));
        self.cluster = cluster;
        self.handle_objects_changed(node, now);
    }

    fn node_traffic(&self) -> NodeTraffic {
        self.settings.kubernetes.as_ref().map_or(NodeTraffic::Off, |it| it.node_traffic)
    }

    /// Returns the first address of each family that a peer's Node has, if the mesh can carry it.
    fn node_addresses(&self, peer: PeerName) -> impl Iterator<Item = IpAddr> {
        let all = self.cluster.addresses.get(&peer).map_or(&[][..], Vec::as_slice);
        let first = [true, false].map(|is_ipv4| all.iter().find(|it| it.is_ipv4() == is_ipv4));
        let first = first.into_iter().flatten().copied();
        first.filter(|it| check_prefix((*it).into(), &self.settings.ranges).is_ok())
    }

    /// Returns the addresses at which this node accepts connections through the mesh.
    fn own_node_addresses(&self, mesh: &Mesh) -> Vec<IpAddr> {
        let is_on = self.node_traffic() != NodeTraffic::Off;
        let own = self.node_addresses(self.settings.name);
        own.filter(|it| is_on && mesh.network().has_address(*it)).collect()
    }

    /// Returns [`weft_gossip::Networks::node_addresses`]. It has only those whose rules are in the kernel.
    pub(super) fn announced_node_addresses(
        &self,
        mesh: &mut Mesh,
        now: Time,
    ) -> Option<Vec<IpAddr>> {
        self.settings.kubernetes.as_ref()?;
        let mut own = self.own_node_addresses(mesh);
        own.retain(|address| match &self.in_force {
            Some(state) => state.nodes.as_ref().is_some_and(|it| it.own.contains(address)),
            None => self.inherits_translations,
        });
        let level = Feature::EXTENSIONS.level;
        (mesh.node.uses(level) || !own.is_empty() && mesh.node.require(level, now)).then_some(own)
    }

    /// Returns the addresses of other Nodes that their peers announce, each with its peer. Two sites may use the same address.
    fn other_nodes(&self, mesh: &Mesh, own: &[IpAddr]) -> BTreeMap<IpAddr, PeerName> {
        let (mut found, mut ambiguous) = (BTreeMap::new(), BTreeSet::new());
        for (peer, networks) in mesh.node.networks() {
            let is_usable = |address: &IpAddr| {
                networks.node_addresses.as_ref().is_some_and(|it| it.contains(address))
                    && mesh.node.may_announce(peer, (*address).into())
                    && own.iter().any(|it| it.is_ipv4() == address.is_ipv4())
                    && !mesh.network().has_address(*address)
            };
            for address in self.node_addresses(peer).filter(is_usable) {
                ambiguous.extend(found.insert(address, peer).map(|_| address));
            }
        }
        found.retain(|address, _| !ambiguous.contains(address));
        found
    }

    /// Notes which peers the host reaches at the addresses of their Nodes. Without a tested path, the last result stays.
    fn update_reached(&mut self, mesh: &Mesh) {
        let host = mesh.network();
        for (peer, addresses) in &self.cluster.addresses {
            let is_on_link = addresses.iter().any(|it| host.is_on_link(*it));
            let is_reached = match mesh.paths().get(*peer).filter(|it| it.is_established()) {
                Some(paths) => paths.live_address().is_some_and(|live| {
                    let live = live.ip().to_canonical();
                    addresses.contains(&live) || is_on_link && host.is_on_link(live)
                }),
                None => is_on_link || self.reached.contains(peer),
            };
            match is_reached {
                true => self.reached.insert(*peer),
                false => self.reached.remove(peer),
            };
        }
    }

    /// Adds the next hops and the rules for the addresses of Nodes.
    pub(super) fn add_nodes(
        &mut self,
        mesh: &Mesh,
        pods: &Pods,
        forwarding: &mut Forwarding,
        state: &mut NetworkState,
    ) {
        let own = self.own_node_addresses(mesh);
        let Some(host) = state.host.filter(|_| !own.is_empty()) else { return };
        self.update_reached(mesh);
        let port = self.settings.port;
        let api_ports = Some(&self.cluster.api_ports[..]).filter(|it| !it.is_empty());
        let control_ports = ETCD_PORTS.iter().chain(api_ports.unwrap_or(&[API_PORT])).copied();
        let mut nodes = NodeRoutes {
            masquerades: pods.host_state().masquerade,
            mesh_ports: [port].into_iter().chain(weft_forwarding::vxlan_port(port)).collect(),
            control_ports: BTreeSet::from_iter(control_ports).into_iter().collect(),
            ..NodeRoutes::default()
        };
        // In the other modes, the host takes the mesh only where it has no other way.
        if self.node_traffic() == NodeTraffic::All {
            nodes.boot_ports = [&BOOT_PORTS[..], &self.cluster.boot_ports].concat();
        }
        for (address, peer) in self.other_nodes(mesh, &own) {
            let (prefix, all) = (IpNet::from(address), vec![peer]);
            let place =
                forwarding.place_of(Gateways { chosen: all.clone(), all, expected: Vec::new() });
            forwarding.adjacent.push((prefix, place));
            // A gateway may announce the network in which the Node is.
            if prefixes::around(prefix).any(|it| forwarding.routed.contains_key(&it)) {
                forwarding.routed.insert(prefix, place);
            }
            let is_reached = self.reached.contains(&peer);
            let is_trusted =
                is_reached && self.settings.trusted_subnets.iter().any(|it| it.contains(&address));
            let for_host = match self.node_traffic() {
                NodeTraffic::All => !is_trusted,
                // Without its daemon, the host may still answer on the underlay.
                NodeTraffic::Auto | NodeTraffic::Off => !is_reached && mesh.is_alive(peer),
            };
            nodes.others.insert(address);
            nodes.near.extend((is_reached && !is_trusted).then_some(address));
            nodes.for_pods.extend((!is_trusted).then_some(address));
            nodes.for_host.extend(for_host.then_some(address));
        }
        forwarding.served.extend(own.iter().map(|it| (IpNet::from(*it), host)));
        state.nodes = Some(NodeRoutes { own, ..nodes });
    }

    /// Returns the peer whose Node has an address.
    pub(crate) fn node_at(&self, address: IpAddr) -> Option<PeerName> {
        let mut nodes = self.cluster.addresses.iter();
        nodes.find(|(_, all)| all.contains(&address)).map(|(peer, _)| *peer)
    }
}
