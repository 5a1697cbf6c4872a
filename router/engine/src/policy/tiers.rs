//! The hosts that ClusterNetworkPolicies can name, and the check that all nodes enforce these policies.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::diagnosis::{Diagnosis, few};
use weft_api::error::ErrorBody;
use weft_crypto::PeerName;
use weft_gossip::{Feature, Node};
use weft_policy::{Cluster, Host, MeshAddresses};

use super::Policy;
use crate::errors::{conflict, not_ready};

impl Policy {
    /// Returns the addresses of the mesh. `own` are those of this host.
    pub(super) fn mesh_addresses(&self, node: &Node, own: &[IpAddr]) -> Arc<MeshAddresses> {
        let hosts = node.all_host_addresses().chain(own.iter().copied());
        Arc::new(MeshAddresses { ranges: self.ranges.clone(), hosts: hosts.collect() })
    }

    /// Returns the present cluster, with all that any ClusterNetworkPolicy could need.
    pub(crate) fn cluster_for_preview(&self, node: &Node) -> Cluster {
        let (mut cluster, own) = (self.ordered.cluster.clone(), &self.ordered.gateway.addresses);
        cluster.tiers.hosts = member_hosts(node, own);
        cluster.tiers.mesh = Some(self.mesh_addresses(node, own));
        cluster
    }

    /// Returns a warning if there are ClusterNetworkPolicies, and members that would ignore them.
    pub(super) fn ignored_tiers(&self, node: &Node) -> Option<Diagnosis> {
        if self.ordered.cluster.tiers.is_empty() {
            return None;
        }
        // After its first start, this node may know nothing of others but their addresses.
        let mut behind = node.held_back_by(Feature::TIERS.level);
        behind.retain(|it| *it != node.name() && node.nickname(*it).is_some());
        lack(node, &behind, "ClusterNetworkPolicies may not be in force for the Pods of")
    }
}

/// Returns the hosts of all members, for a mesh without Nodes. `own` are the addresses of this one in the mesh.
pub(super) fn member_hosts(node: &Node, own: &[IpAddr]) -> Arc<[Host]> {
    let members = node.members().into_iter().map(|it| it.name);
    let members: BTreeSet<_> = members.chain([node.name()]).collect();
    let host = |name: PeerName| {
        let inside = if name == node.name() { own.to_vec() } else { node.host_addresses(name) };
        let outside = node.announced_addresses(name).iter().map(|it| it.ip());
        let nickname = node.nickname(name).unwrap_or_default();
        Host::new(name.to_string(), nickname, inside.into_iter().chain(outside).collect())
    };
    members.into_iter().filter(|it| !node.ipam().is_gone(*it)).map(host).collect()
}

/// Refuses a ClusterNetworkPolicy while a member would ignore it, or while the members are unknown.
pub(super) fn check_members(node: &Node) -> Result<(), ErrorBody> {
    if node.uses(Feature::TIERS.level) {
        return Ok(());
    }
    if node.is_joining() {
        let cause = Diagnosis::new(
            "this node has not reached its mesh, so it cannot tell whether all nodes would enforce a ClusterNetworkPolicy",
        );
        return Err(not_ready(format!(
            "{}; nothing was written",
            cause.advise("see `weft status connections`")
        )));
    }
    let behind = node.held_back_by(Feature::TIERS.level);
    let why = lack(node, &behind, "a ClusterNetworkPolicy would be ignored by");
    why.map_or(Ok(()), |why| Err(conflict(format!("{why}; nothing was written"))))
}

fn lack(node: &Node, behind: &[PeerName], effect: &str) -> Option<Diagnosis> {
    let (names, release) = (few(behind.iter().map(|it| node.label(*it))), Feature::TIERS.release);
    let fix = format!("run Weft {release} or later there, without a lower --feature-level");
    (!behind.is_empty()).then(|| Diagnosis::new(format!("{effect} {names}")).advise(fix))
}
