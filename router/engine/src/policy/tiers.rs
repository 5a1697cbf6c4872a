//! The hosts that ClusterNetworkPolicies can name, and the check that all nodes enforce these policies.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use weft_api::diagnosis::{Diagnosis, few};
use weft_api::error::ErrorBody;
use weft_crypto::PeerName;
use weft_gossip::{Feature, Member, Node};
use weft_policy::{Cluster, Host, MeshAddresses};

use super::Policy;
use crate::Mesh;
use crate::errors::{conflict, not_ready};

impl Policy {
    /// Returns the addresses of the mesh. `own` are those of this host.
    pub(super) fn mesh_addresses(
        &self,
        node: &Node,
        own: &[IpAddr],
        further: BTreeSet<IpNet>,
    ) -> Arc<MeshAddresses> {
        let hosts = node.all_host_addresses().chain(own.iter().copied());
        Arc::new(MeshAddresses {
            ranges: self.ranges.clone(),
            hosts: hosts.collect(),
            further,
            standby: self.own_pods.standby.clone(),
        })
    }

    /// Returns whether the rules depend on the addresses that members announce.
    pub(crate) fn names_members(&self) -> bool {
        !self.is_api_mode && !self.ordered.cluster.tiers.hosts.is_empty()
    }

    /// Returns the present cluster, with all that any ClusterNetworkPolicy could need.
    pub(crate) fn cluster_for_preview(&self, mesh: &Mesh) -> Cluster {
        let (mut cluster, own) = (self.ordered.cluster.clone(), &self.ordered.gateway.addresses);
        cluster.tiers.set_hosts(member_hosts(mesh, own));
        cluster.tiers.mesh = Some(self.mesh_addresses(&mesh.node, own, BTreeSet::new()));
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
///
/// A member has a second host for the addresses that rest on its word alone.
pub(super) fn member_hosts(mesh: &Mesh, own: &[IpAddr]) -> Arc<[Host]> {
    let (node, us) = (&mesh.node, mesh.node.name());
    let borrowers = node.with_borrowed_nicknames();
    let mut hosts = Vec::new();
    for Member { name, nickname, .. } in node.members() {
        if node.ipam().is_gone(name) {
            continue;
        }
        let mut certain = if name == us { own.to_vec() } else { node.host_addresses(name) };
        let mut claimed = Vec::new();
        for address in node.announced_addresses(name).iter().map(SocketAddr::ip) {
            if name == us || node.may_claim(name, address) {
                certain.push(address);
            } else if !mesh.refutes(name, address) {
                claimed.push(address);
            }
        }
        if name != us && borrowers.contains(&name) {
            claimed.append(&mut certain);
        }
        // After a start, this node's own record counts only when it is on disk. The first rules can be earlier.
        let nickname =
            if name == us && nickname.is_empty() { mesh.own_nickname() } else { &nickname };
        let host = |addresses| Host::new(name.to_string(), nickname, addresses);
        hosts.push(host(certain));
        hosts.extend((!claimed.is_empty()).then(|| host(claimed).claimed()));
    }
    hosts.into()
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
