//! The hosts of the Nodes, as policies know them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use weft_desired::kubernetes::NodeInfo;
use weft_gossip::{Node, Time};
use weft_policy::Host;

use super::ApiMode;
use crate::policy::hosts::HostAddresses;

/// The fields of a Node that the peer `nodes` of a ClusterNetworkPolicy needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SelectableNode {
    name: String,
    peer: Option<String>,
    labels: BTreeMap<String, String>,
    addresses: Vec<IpAddr>,
}

impl From<&NodeInfo> for SelectableNode {
    fn from(node @ NodeInfo { name, peer, labels, .. }: &NodeInfo) -> Self {
        let addresses = node.all_addresses().copied().collect();
        Self { name: name.clone(), peer: peer.clone(), labels: labels.clone(), addresses }
    }
}

impl ApiMode {
    /// Notes that the addresses of hosts in the mesh may have changed.
    pub(crate) fn invalidate_hosts(&mut self) {
        self.nodes.are_hosts_known = false;
    }

    /// Follows a change of the Nodes or of the policies. The Nodes are kept and saved only while a policy names any.
    pub(super) fn update_selectable(&mut self, now: Time) {
        let selectable = match &self.nodes.listed {
            _ if !self.cache.policy_set.tiers.names_nodes() => None,
            Some(listed) => Some(listed.values().map(SelectableNode::from).collect()),
            None => return,
        };
        if self.nodes.selectable != selectable {
            self.nodes.selectable = selectable;
            self.changed = true;
            self.invalidate_hosts();
            self.save_later(now);
        }
    }

    /// Returns whether the policies name Nodes, and those are not known yet.
    pub(super) fn lacks_nodes(&self) -> bool {
        self.nodes.selectable.is_none() && self.cache.policy_set.tiers.names_nodes()
    }

    /// Passes the addresses of all hosts to the policies, if they have changed.
    pub(crate) fn update_hosts(&mut self, gossip: &Node, now: Time) {
        if std::mem::replace(&mut self.nodes.are_hosts_known, true) {
            return;
        }
        let hosts = self.nodes.addresses.iter().filter_map(|(node, outside)| {
            let inside = gossip.host_addresses(node.parse().ok()?);
            Some(HostAddresses { node: node.clone(), outside: outside.clone(), inside })
        });
        let host = |node| self.host_of(node, gossip);
        let (hosts, node_hosts) =
            (hosts.collect(), self.nodes.selectable.iter().flatten().map(host).collect());
        if self.cache.hosts != hosts || self.cache.node_hosts != node_hosts {
            (self.cache.hosts, self.cache.node_hosts) = (hosts, node_hosts);
            self.cache.update_policy_set();
            self.invalidate_mirror(now);
            self.changed = true;
        }
    }

    /// Returns the hosts of all Nodes, even if no policy names any.
    pub(crate) fn listed_hosts(&self, gossip: &Node) -> Arc<[Host]> {
        let listed = self.nodes.listed.iter().flat_map(|all| all.values());
        listed.map(|node| self.host_of(&node.into(), gossip)).collect()
    }

    fn host_of(
        &self,
        SelectableNode { name, peer, labels, addresses }: &SelectableNode,
        gossip: &Node,
    ) -> Host {
        // This node's own Node names it only when it has a ring.
        let own = (*name == self.settings.node).then_some(self.node_settings.name);
        let peer = own.or_else(|| peer.as_ref()?.parse().ok());
        let inside = peer.map(|it| gossip.host_addresses(it)).unwrap_or_default();
        Host {
            node: peer.map(|it| it.to_string()).unwrap_or_default(),
            name: name.clone(),
            labels: labels.clone(),
            addresses: [&inside[..], addresses].concat(),
        }
    }
}
