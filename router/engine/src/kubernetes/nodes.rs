//! The Nodes of the cluster. Their addresses are targets, their number counts for the vote on a new ring, and they must
//! not use addresses of the mesh's ranges.
//!
//! A node without a ring does not vote before it knows the Nodes. It also does not vote while a peer that a Node names
//! is unreachable. A daemon publishes its mesh name on its Node only when it knows a ring ([`super::node_status`]), so
//! such a peer may have one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use weft_api::diagnosis::{Diagnosis, few};
use weft_api::networks::{DeclaredExit, Exit};
use weft_crypto::PeerName;
use weft_desired::kubernetes::{ClusterRanges, NodeInfo, selects};
use weft_gossip::{Connector, Node, Time};

use super::hosts::SelectableNode;
use super::{ApiMode, SavedKubernetes};
use crate::networks::ClusterView;

/// The last known Nodes.
#[derive(Debug, Default)]
pub(super) struct Nodes {
    /// The Nodes by name; `None` before the first list.
    pub(super) listed: Option<BTreeMap<String, NodeInfo>>,
    /// The number of other nodes that the gossip node last received; `None` if it must wait.
    target_count: Option<usize>,
    /// Unreachable peers that may have a ring, each with the name of its Node.
    pub(super) unreachable_peers: Vec<(PeerName, String)>,
    /// The addresses of the Nodes, by the full names of their peers. Before the first list, they are those on disk.
    pub(super) addresses: BTreeMap<String, Vec<IpAddr>>,
    /// The Nodes, while a ClusterNetworkPolicy names any. They are saved like the addresses.
    pub(super) selectable: Option<Vec<SelectableNode>>,
    /// Whether the hosts of the policies are up to date.
    pub(super) are_hosts_known: bool,
    /// The full names of the nodes of each declared exit, and the ports of the API servers. They are saved like the addresses.
    exits: BTreeMap<String, Vec<String>>,
    api_ports: Vec<u16>,
    /// Whether the networks have the present [`ClusterView`].
    pub(super) is_view_known: bool,
}

impl Nodes {
    pub(super) fn restored(saved: &mut SavedKubernetes) -> Self {
        Self {
            addresses: std::mem::take(&mut saved.addresses),
            selectable: saved.nodes.take(),
            exits: std::mem::take(&mut saved.exits),
            api_ports: std::mem::take(&mut saved.api_ports),
            ..Self::default()
        }
    }

    pub(super) fn save(&self, saved: &mut SavedKubernetes) {
        saved.addresses.clone_from(&self.addresses);
        saved.nodes.clone_from(&self.selectable);
        saved.exits.clone_from(&self.exits);
        saved.api_ports.clone_from(&self.api_ports);
    }

    /// Returns all Nodes except this node's own.
    pub(super) fn others<'a>(&'a self, own: &'a str) -> impl Iterator<Item = &'a NodeInfo> {
        self.listed.iter().flat_map(BTreeMap::values).filter(move |node| node.name != own)
    }
}

impl ApiMode {
    /// Returns this node's Node, if it is listed.
    pub(super) fn own_node(&self) -> Option<&NodeInfo> {
        self.nodes.listed.as_ref()?.get(&self.settings.node)
    }

    /// Returns the labels of this node's Node, if it is listed.
    pub fn node_labels(&self) -> Option<&BTreeMap<String, String>> {
        self.own_node().map(|it| &it.labels)
    }

    /// Returns what the networks need of the cluster, if it has changed since the last call.
    pub(crate) fn take_cluster(&mut self) -> Option<ClusterView> {
        if std::mem::replace(&mut self.nodes.is_view_known, true) {
            return None;
        }
        let Nodes { addresses, exits, api_ports, .. } = &self.nodes;
        let exit = |it: &DeclaredExit| {
            let via = exits.get(&it.name).cloned().unwrap_or_default();
            (it.name.clone(), Exit { via, ..it.exit.clone() })
        };
        let addresses =
            addresses.iter().filter_map(|(peer, all)| Some((peer.parse().ok()?, all.clone())));
        Some(ClusterView {
            addresses: addresses.collect(),
            api_ports: api_ports.clone(),
            boot_ports: self.cluster_ranges.boot_ports.clone(),
            services: self.cluster_ranges.services.clone(),
            old_pods: self.old_addresses(),
            exits: self.settings.exits.iter().map(exit).collect(),
        })
    }

    /// Handles the ports of the API servers. There are none if the API does not tell them.
    pub(super) fn handle_api_ports(&mut self, ports: &[u16], now: Time) {
        if !ports.is_empty() && self.nodes.api_ports != ports {
            (self.nodes.api_ports, self.nodes.is_view_known) = (ports.to_vec(), false);
            self.save_later(now);
        }
    }

    /// Returns the peers that other Nodes name, each with the name of its Node.
    pub(super) fn named_peers(&self) -> impl Iterator<Item = (PeerName, &str)> {
        self.nodes
            .others(&self.settings.node)
            .filter_map(|node| Some((node.peer.as_ref()?.parse().ok()?, node.name.as_str())))
    }

    /// Returns a warning for each range that overlaps the Nodes or the Services, or that kube-proxy does not know.
    pub(super) fn overlaps(&self) -> Vec<Diagnosis> {
        let mut warnings = Vec::new();
        let overlap = |cause: String| Diagnosis::new(cause).advise("set another --ipalloc-range");
        for range in &self.node_settings.ranges {
            let nodes = self.nodes.listed.iter().flat_map(BTreeMap::values);
            let inside = few(nodes.filter_map(|node| {
                let address = node.all_addresses().find(|address| range.contains(*address))?;
                Some(format!("{} ({address})", node.name))
            }));
            if !inside.is_empty() {
                warnings.push(overlap(format!(
                    "the range {range} contains addresses of the cluster's nodes, which Pods may not reach ({inside})"
                )));
            }
            let ClusterRanges { proxy, services, .. } = &self.cluster_ranges;
            let known = proxy.iter().find(|known| known.addr().is_ipv4() == range.addr().is_ipv4());
            // During a move, `weft-cluster migrate` changes that setting.
            if let Some(known) = known.filter(|known| !known.contains(range) && !self.is_moving()) {
                let cause = format!(
                    "kube-proxy expects Pods in {known}, but they are in {range}, so policies do not recognise Pods \
                     that use a Service"
                );
                warnings.push(Diagnosis::new(cause).advise(format!(
                    "set clusterCIDR in the ConfigMap kube-proxy to {range}, or its flag --cluster-cidr, and restart kube-proxy; weft notices that \
                     within five minutes, or at its next start"
                )));
            }
            let cause = format!("the range {range} overlaps the cluster's Services");
            if let Some(services) =
                services.iter().find(|it| it.contains(range) || range.contains(*it))
            {
                warnings.push(overlap(format!(
                    "{cause} ({services}), so some of them cannot be reached"
                )));
            } else if let Some(service) = self.settings.service.filter(|ip| range.contains(ip)) {
                warnings.push(overlap(format!("{cause} (the API server's is {service})")));
            }
        }
        warnings
    }

    /// Handles a new list of all Nodes.
    pub(super) fn handle_nodes(
        &mut self,
        nodes: Vec<NodeInfo>,
        connector: &mut Connector,
        now: Time,
    ) {
        let addresses =
            nodes.iter().filter_map(|node| Some((node.peer.clone()?, node.addresses.clone())));
        let addresses = addresses.collect();
        let members = |exit: &DeclaredExit| {
            let selected = nodes.iter().filter(|node| selects(&exit.nodes, &node.labels));
            (exit.name.clone(), selected.filter_map(|node| node.peer.clone()).collect())
        };
        let exits = self.settings.exits.iter().map(members).collect();
        if self.nodes.addresses != addresses || self.nodes.exits != exits {
            (self.nodes.addresses, self.nodes.exits) = (addresses, exits);
            self.nodes.is_view_known = false;
            self.invalidate_hosts();
            self.save_later(now);
        }
        self.nodes.is_view_known &= !self.is_moving();
        let nodes = nodes.into_iter().map(|node| (node.name.clone(), node)).collect();
        self.nodes.listed = Some(nodes);
        self.update_selectable(now);
        let port = self.node_settings.port;
        let target = |ip: &IpAddr| SocketAddr::new(*ip, port).to_string();
        let others = self.nodes.others(&self.settings.node);
        let found = others.flat_map(|node| node.all_addresses().map(target)).collect();
        connector.set_discovered_targets(found, now);
        // One connection serves all addresses of a Node.
        for node in self.nodes.others(&self.settings.node) {
            let Some(Ok(peer)) = node.peer.as_deref().map(str::parse) else { continue };
            node.all_addresses().for_each(|ip| connector.set_peer_at(target(ip), peer));
        }
        self.update_deleted_nodes(now);
    }

    /// Updates the number of other nodes for the vote on a new ring. If it is not reliable, the gossip node must wait.
    /// Returns whether the number changed.
    pub(crate) fn update_target_count(
        &mut self,
        gossip: &mut Node,
        connector: &Connector,
        now: Time,
    ) -> bool {
        if gossip.knows_ring() {
            self.nodes.unreachable_peers.clear();
            return false;
        }
        let reachable = |peer| gossip.topology().is_reachable(peer);
        let own = self.node_settings.name;
        let unreachable_peers: Vec<(PeerName, String)> = self
            .named_peers()
            .filter(|(peer, _)| *peer != own && !reachable(*peer))
            .map(|(peer, node)| (peer, node.to_owned()))
            .collect();
        let nodes = self.nodes.others(&self.settings.node).count();
        // The operator may have given Nodes as peers too.
        let all = self.nodes.listed.iter().flat_map(BTreeMap::values);
        let hosts: BTreeSet<_> = all
            .flat_map(|node| node.all_addresses().map(IpAddr::to_string).chain([node.name.clone()]))
            .collect();
        let is_outside = |target: &&String| {
            !hosts.contains(crate::link::host_of_target(target).trim_matches(['[', ']']))
        };
        let given =
            crate::count_targets(&connector.targets().iter().filter(is_outside).cloned().collect());
        let known = self.nodes.listed.is_some() && unreachable_peers.is_empty();
        let count = known.then_some(nodes + given);
        self.nodes.unreachable_peers = unreachable_peers;
        let changed = self.nodes.target_count != count;
        if changed {
            self.nodes.target_count = count;
            gossip.set_targets(count, now);
        }
        changed
    }
}
