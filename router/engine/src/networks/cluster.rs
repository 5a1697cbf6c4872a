//! The parts of a cluster that are outside the mesh's ranges: its Services, and the Pods of the network from which it moves.

use std::net::IpAddr;

use ipnet::IpNet;
use weft_desired::networks::{NetworkState, OldNetwork, ServiceGateway};

use super::Networks;
use super::ranking::Gateways;
use super::view::Forwarding;
use crate::Policy;

impl Networks {
    /// Returns whether kube-proxy leads to a network, so that the host needs no route to it.
    pub(super) fn is_for_services(&self, network: IpNet) -> bool {
        self.cluster.services.iter().any(|it| it.contains(&network))
    }

    /// Adds the rules of a gateway to the Services.
    pub(super) fn add_services(&self, policy: &Policy, state: &mut NetworkState) {
        let networks = state.gateway_to.iter().map(|it| it.network);
        let networks: Vec<_> = networks.filter(|it| self.is_for_services(*it)).collect();
        state.services = (!networks.is_empty()).then(|| ServiceGateway {
            networks,
            local_pods: policy.own_pods().flat_map(|it| &it.addresses).copied().collect(),
        });
    }

    /// Adds the next hops and the rules for the old Pods. Each is reached through the host on which it runs.
    pub(super) fn add_old_pods(&self, forwarding: &mut Forwarding, state: &mut NetworkState) {
        let ranges = self.settings.kubernetes.as_ref().map(|it| it.old_ranges.clone());
        let Some((ranges, host)) = ranges.filter(|it| !it.is_empty()).zip(state.host) else {
            return;
        };
        let mut pods: Vec<(_, IpAddr)> =
            self.cluster.old_pods.iter().map(|(address, peer)| (*peer, *address)).collect();
        // Neighbours in this order share their entry for the next hop.
        pods.sort_unstable();
        forwarding.served.extend(ranges.iter().map(|it| (*it, host)));
        let mut old = OldNetwork { ranges, ..OldNetwork::default() };
        for (peer, address) in pods {
            if peer == self.settings.name {
                old.here.insert(address);
                continue;
            }
            let group = Gateways { chosen: vec![peer], all: vec![peer], expected: Vec::new() };
            let place = forwarding.place_of(group);
            forwarding.adjacent.push((address.into(), place));
            old.elsewhere.insert(address);
        }
        state.old = Some(old);
    }
}
