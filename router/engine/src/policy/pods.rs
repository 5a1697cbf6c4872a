//! Pods as policies see them: those of this node, and those that other nodes publish.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::IpNet;
use weft_api::attach::Attachment;
use weft_crypto::PeerName;
use weft_gossip::{PodChange, PodInfo};
use weft_layout::{Mac, host_ifname, mac_for};
use weft_policy::nft::Port;
use weft_policy::{Labels, NamedPort, Pod, PodGroup, Protocol, link_local};

use crate::pods::forms::number_of;
use crate::pods::record;

/// Returns the port of a Pod and its name. An attachment with an invalid MAC address has no port, so nothing gets
/// through.
pub(crate) fn port(attachment: &Attachment, annotated: &[IpNet]) -> Option<(String, Port)> {
    let mac: Mac = attachment.mac.parse().ok()?;
    let name = host_ifname(&attachment.container, &attachment.ifname);
    // These must be the addresses in `Pod::all_addresses`. A Pod may use only addresses that policies know.
    let assigned = attachment.ips.iter().map(IpNet::addr);
    let port = Port {
        mac: mac.octets(),
        addresses: assigned.chain([link_local(mac.octets()).into()]).collect(),
        prefixes: attachment.allowed_addresses.iter().chain(annotated).copied().collect(),
        external: attachment.external,
        is_wired: !attachment.external && attachment.hairpin.is_some(),
        is_chained: attachment.network.is_some() && attachment.memberships().next().is_none(),
    };
    Some((name, port))
}

/// The Pods of all other nodes. A change of one Pod converts only that Pod. All others are shared with the previous
/// state, so that the policy engine recognises them as unchanged.
#[derive(Debug, Default)]
pub(super) struct RemotePods {
    nodes: BTreeMap<PeerName, RemoteNode>,
    /// The labels, which replicas share, and the number of them after unused ones were last dropped.
    labels: BTreeSet<Arc<Labels>>,
    used_labels: usize,
}

#[derive(Debug)]
struct RemoteNode {
    /// The node's full name.
    name: String,
    /// The Pods by the slots in which the node publishes them.
    pods: BTreeMap<u16, Arc<Pod>>,
    /// The same Pods as a group for the policy engine; `None` after a change.
    group: Option<PodGroup>,
    /// Whether a Pod of that group is on isolated networks alone.
    has_confined: bool,
}

impl RemotePods {
    /// Applies a change of one Pod.
    pub(super) fn apply(&mut self, change: PodChange) {
        let PodChange { node, slot, pod } = change;
        let node_pods = self.nodes.entry(node).or_insert_with(|| RemoteNode {
            name: node.to_string(),
            pods: BTreeMap::new(),
            group: None,
            has_confined: false,
        });
        if self.labels.len() > 2 * self.used_labels {
            self.labels.retain(|labels| Arc::strong_count(labels) > 1);
            self.used_labels = self.labels.len();
        }
        let share = |pod: Pod| {
            let labels = self.labels.get(&pod.labels).unwrap_or(&pod.labels).clone();
            self.labels.insert(labels.clone());
            Pod { labels, ..pod }
        };
        match pod.map(|pod| remote_pod(pod, &node_pods.name)).map(share) {
            // A change of the ring that was reverted can report a Pod that is still the same.
            Some(pod) if node_pods.pods.get(&slot).is_some_and(|known| **known == pod) => return,
            Some(pod) => drop(node_pods.pods.insert(slot, Arc::new(pod))),
            None => drop(node_pods.pods.remove(&slot)),
        }
        node_pods.group = None;
        if node_pods.pods.is_empty() {
            self.nodes.remove(&node);
        }
    }

    /// Returns the Pods of one node.
    pub(super) fn of(&self, node: PeerName) -> impl Iterator<Item = &Pod> {
        self.nodes.get(&node).into_iter().flat_map(|of| of.pods.values()).map(|pod| &**pod)
    }

    /// Returns the nodes that have Pods.
    pub(super) fn nodes(&self) -> impl Iterator<Item = PeerName> {
        self.nodes.keys().copied()
    }

    /// Returns all Pods, one group for each node.
    pub(super) fn groups(&mut self) -> Vec<PodGroup> {
        let group = |node_pods: &mut RemoteNode| {
            let pods = &node_pods.pods;
            let group = node_pods.group.get_or_insert_with(|| {
                node_pods.has_confined = pods.values().any(|pod| pod.is_confined());
                pods.values().cloned().collect()
            });
            group.clone()
        };
        self.nodes.values_mut().map(group).collect()
    }

    /// Returns whether a Pod of the last [`Self::groups`] is on isolated networks alone.
    pub(super) fn has_confined(&self) -> bool {
        self.nodes.values().any(|it| it.has_confined)
    }
}

/// Converts a Pod of another node to the form that policies use. Named ports of unknown protocols are left out.
fn remote_pod(pod: PodInfo, node: &str) -> Pod {
    let ports = pod.ports.into_iter().filter_map(|port| {
        let known = |protocol: &Protocol| number_of(*protocol) == port.protocol;
        let protocol = Protocol::ALL.into_iter().find(known)?;
        Some(NamedPort { name: port.name, protocol, number: port.number })
    });
    Pod {
        namespace: pod.namespace,
        name: pod.name,
        ports: ports.collect(),
        // The Pod's node derives the MAC address in the same way. If a runtime requested another one there, this node
        // does not know the Pod's link-local address, and no rule that selects the Pod allows it.
        mac: pod.addresses.first().map(|address| mac_for(*address).octets()),
        addresses: pod.addresses,
        node: Some(node.to_owned()),
        ..record::pod_with(pod.labels)
    }
}

#[cfg(test)]
mod tests {
    use weft_crypto::Identity;

    use super::*;

    fn change(node: u8, slot: u16, app: Option<&str>) -> PodChange {
        let pod = app.map(|app| PodInfo {
            namespace: "default".into(),
            name: format!("p{slot}"),
            labels: vec![("app".into(), app.into())],
            ..PodInfo::default()
        });
        PodChange { node: Identity::from_seed([node; 32]).name(), slot, pod }
    }

    fn apps(groups: &[PodGroup]) -> Vec<String> {
        let pods = groups.iter().flat_map(|group| group.iter());
        let mut apps: Vec<_> =
            pods.map(|pod| format!("{} {}", pod.name, pod.labels["app"])).collect();
        apps.sort();
        apps
    }

    #[test]
    fn changed_pod_leaves_other_pods_shared() {
        let mut pods = RemotePods::default();
        for (node, slot) in [(1, 0), (1, 1), (1, 2), (2, 3), (2, 4)] {
            pods.apply(change(node, slot, Some("web")));
        }
        let before = pods.groups();
        assert_eq!(before.len(), 2);
        pods.apply(change(1, 1, Some("db")));
        let after = pods.groups();
        assert_eq!(apps(&after), ["p0 web", "p1 db", "p2 web", "p3 web", "p4 web"]);
        let shared = |group: &PodGroup| before.iter().any(|known| Arc::ptr_eq(known, group));
        assert_eq!(
            after.iter().filter(|group| shared(group)).count(),
            1,
            "only the group of the other node is shared"
        );
        let known: Vec<_> = before.iter().flat_map(|group| group.iter()).collect();
        let is_new = |pod: &&Arc<Pod>| !known.iter().any(|known| Arc::ptr_eq(known, pod));
        assert_eq!(after.iter().flat_map(|group| group.iter()).filter(is_new).count(), 1);

        // Publishing the same Pod again changes nothing. A node without Pods has no group.
        pods.apply(change(2, 3, Some("web")));
        assert!(pods.groups().iter().zip(&after).all(|(new, old)| Arc::ptr_eq(new, old)));
        for slot in [3, 4, 5] {
            pods.apply(change(2, slot, None));
        }
        assert_eq!(apps(&pods.groups()), ["p0 web", "p1 db", "p2 web"]);
        assert_eq!(pods.groups().len(), 1);
    }
}
