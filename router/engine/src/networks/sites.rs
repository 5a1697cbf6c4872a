//! The traffic between the networks of two gateways. Both hosts must be exposed to the machine that opens a connection.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_desired::networks::{NetworkState, Sites};
use weft_gossip::Behind;

use super::prefixes::merged;
use super::{Networks, Offer};
use crate::{Mesh, Pods, Policy};

/// Returns [`NetworkState::nodes_in_lans`]. Other sites have the same addresses, so only those count at which a node replies.
pub(super) fn nodes_in_lans(mesh: &Mesh, state: &NetworkState) -> BTreeSet<IpAddr> {
    let kept = Vec::from_iter(state.gateway_to.iter().filter(|route| route.keep_addresses));
    let address = |(peer, _)| {
        let ip = mesh.paths().get(peer)?.live_address()?.ip().to_canonical();
        let is_in_lan = kept.iter().any(|route| route.network.contains(&ip));
        (is_in_lan && !mesh.node.host_addresses(peer).is_empty()).then_some(ip)
    };
    mesh.links().filter_map(address).collect()
}

impl Networks {
    /// Adds the rules of a gateway for the networks of others. This follows all other parts of the state.
    pub(super) fn add_sites(&self, pods: &Pods, policy: &Policy, state: &mut NetworkState) {
        let own =
            merged(self.routes().map(|it| it.network).filter(|it| !self.is_for_services(*it)));
        if !own.is_empty() {
            let announced: BTreeSet<IpNet> = self.routes().map(|it| it.prefix()).collect();
            let followed = self.offers.iter().filter(|(prefix, _)| !announced.contains(prefix));
            let followed =
                followed.filter_map(|(_, offers)| offers.iter().find(|it| it.refusal.is_none()));
            let is_site = |it: &&Offer| matches!(it.announcement.behind, Behind::Host { .. });
            let (others, of_pods): (Vec<_>, Vec<_>) = followed.partition(is_site);
            let prefixes = |offers: Vec<&Offer>| {
                Vec::from_iter(offers.iter().map(|it| it.announcement.prefix))
            };
            let nodes = state.nodes.iter().flat_map(|it| &it.others).map(|it| IpNet::from(*it));
            let old = state.old.iter().flat_map(|it| &it.ranges).copied();
            let local = policy.ports().values().flat_map(|port| &port.prefixes).copied();
            let of_pods = prefixes(of_pods).into_iter().chain(local).chain(nodes).chain(old);
            let admitted = merged(of_pods.chain(pods.gateway().exposed_to));
            state.sites = Some(Sites { own, others: merged(prefixes(others)), admitted });
        }
        if !state.routes.is_empty() {
            state.guests = pods.gateway().exposed_to;
        }
        let is_gateway = state.sites.is_some() || !state.remote_exit_users.is_empty();
        state.avoids_kernel_paths = is_gateway && !self.settings.trusted_subnets.is_empty();
        if state.avoids_kernel_paths || state.detours.is_some() {
            let of_pods = policy.own_pods().flat_map(|pod| &pod.addresses).copied();
            state.local = of_pods.chain(pods.host_addresses()).collect();
        }
    }
}
