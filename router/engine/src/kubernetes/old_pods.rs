//! The Pods that are still on the network from which the cluster moves. The API is the only source about them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::diagnosis::{Diagnosis, Fix, few};
use weft_crypto::PeerName;
use weft_policy::{Pod, PodGroup};

use super::ApiMode;

impl ApiMode {
    /// Returns whether the cluster moves from another network.
    pub(super) fn is_moving(&self) -> bool {
        !self.settings.old_ranges.is_empty()
    }

    /// Returns a warning if Pods of this Node have their addresses from another network, although the cluster does not move.
    pub(super) fn foreign_pods(&self) -> Option<Diagnosis> {
        let ranges = || self.node_settings.ranges.iter().chain(&self.settings.old_ranges);
        let pods = few(self.cache.pods.iter().filter_map(|(key, known)| {
            let (_, addresses) = known.place().filter(|(node, _)| *node == self.settings.node)?;
            let address =
                addresses.first().filter(|it| !ranges().any(|range| range.contains(*it)))?;
            Some(format!("{}/{} at {address}", key.namespace, key.name))
        }));
        (!pods.is_empty()).then(|| {
            let cause = format!("Pods of this node have addresses of another network, so weft neither encrypts nor filters their traffic ({pods})");
            Diagnosis::new(cause)
                .fix(Fix::with("move the cluster to weft", "weft-cluster migrate"))
                .fix(Fix::manual("create these Pods again").only_if("that network is gone"))
        })
    }

    /// Returns the running Pods that have an address in the old ranges, each with the peer of its Node if that is known.
    fn each_old_pod(&self) -> impl Iterator<Item = (Pod, Option<PeerName>)> {
        let mut peers: BTreeMap<_, _> =
            self.named_peers().map(|(peer, node)| (node, peer)).collect();
        peers.insert(&self.settings.node, self.node_settings.name);
        let is_old = |it: &IpAddr| self.settings.old_ranges.iter().any(|range| range.contains(it));
        self.cache.pods.iter().filter_map(move |(key, known)| {
            let (node, addresses) = known.place().filter(|(_, all)| all.iter().any(is_old))?;
            let peer = peers.get(node).copied();
            let node = peer.map(|it| it.to_string());
            Some((Pod { addresses: addresses.to_vec(), node, ..known.unattached(key) }, peer))
        })
    }

    /// Returns the old Pods in the form that policies use, if the cluster moves.
    pub(crate) fn old_pods(&self) -> Option<PodGroup> {
        self.is_moving().then(|| self.each_old_pod().map(|(pod, _)| Arc::new(pod)).collect())
    }

    /// Returns the peer on whose host each old address is.
    pub(super) fn old_addresses(&self) -> BTreeMap<IpAddr, PeerName> {
        let placed = self.each_old_pod().filter_map(|(pod, peer)| Some((pod.addresses, peer?)));
        placed.flat_map(|(all, peer)| all.into_iter().map(move |it| (it, peer))).collect()
    }
}
