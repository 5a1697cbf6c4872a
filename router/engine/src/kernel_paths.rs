//! Decides from the engine's state which packets the kernel carries, by VXLAN or by plain routes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::{IpNet, IpSubnets, Ipv4Subnets, Ipv6Subnets};
use weft_crypto::PeerName;
use weft_desired::kernel_paths::{KernelState, OwnedRange, PathUse, TrustedPeer};
use weft_forwarding::{KernelPath, vxlan_port};
use weft_gossip::ipam::RingRoute;
use weft_layout::{Mac, mac_for};

use crate::Engine;

impl Engine {
    /// Returns the peers in trusted networks, and the MAC addresses of their Pods if a kernel path works.
    pub fn kernel_state(&self) -> KernelState {
        // While Pods with revoked addresses are still connected, no packet may go to or come from a peer.
        if self.pods.has_pods_to_disconnect() {
            return KernelState::default();
        }
        let mut claims = Claims::new(self.local_addresses().into_iter().map(|(_, mac)| mac));
        let mut peers = BTreeMap::new();
        for (name, _) in self.mesh.links() {
            let Some(paths) = self.mesh.paths().get(name) else { continue };
            let Some((address, port)) = paths.trusted_address() else { continue };
            let Some(port) = vxlan_port(port) else { continue };
            let used = paths.kernel_path();
            let [vxlan, route] = [false, true].map(|is_route| PathUse {
                is_confirmed: paths.confirmed_kernel_paths().any(|it| it.is_route() == is_route),
                carries_pods: used.is_some_and(|path| path.is_route() == is_route),
                macs: BTreeSet::new(),
            });
            peers.insert(name, TrustedPeer { address: (address, port), vxlan, route });
            for path in [KernelPath::Vxlan, KernelPath::Route4] {
                claims.add(path.probe_mac(&name), name, path);
            }
            if let Some(path) = used {
                for address in self.policy.addresses_of(name) {
                    claims.add_pod(address, name, path, self.ranges());
                }
            }
        }
        if self.ranges().iter().any(|range| range.addr().is_ipv6()) {
            for node in self.policy.nodes_with_pods() {
                self.policy.addresses_of(node).for_each(|address| claims.contest(address, node));
            }
        }
        for (mac, (name, path)) in claims.uncontested() {
            if let Some(peer) = peers.get_mut(&name) {
                if path.is_route() { &mut peer.route } else { &mut peer.vxlan }.macs.insert(mac);
            }
        }
        let routes = self.routes();
        let is_exposed = !self.pods.gateway().exposed_to.is_empty();
        let gateways = if is_exposed { self.gateways() } else { Vec::new() };
        let announced = own_prefixes(&routes, self.name(), &gateways);
        let owned = |RingRoute { start, end, owner }| OwnedRange { start, end, owner };
        let routes = routes.into_iter().map(owned).collect();
        KernelState { peers, routes, announced }
    }
}

/// The node and the path for frames to each MAC address.
///
/// Pods send to the MAC address that follows from the destination's IP address. Several IPv6 addresses lead to the same
/// one, and a compromised node can choose its addresses accordingly. Such frames must take the encrypted path, which
/// delivers by the IP address.
struct Claims(BTreeMap<Mac, Option<(PeerName, KernelPath)>>);

impl Claims {
    /// Begins with the MAC addresses at this host's bridge, which no peer gets.
    fn new(local: impl Iterator<Item = Mac>) -> Self {
        Self(local.map(|mac| (mac, None)).collect())
    }

    fn add(&mut self, mac: Mac, node: PeerName, path: KernelPath) {
        let owner = self.0.entry(mac).or_insert(Some((node, path)));
        *owner = owner.filter(|owner| *owner == (node, path));
    }

    /// Adds the address of a Pod. An IPv6 address never gets the MAC address of an IPv4 address in the mesh's `ranges`.
    fn add_pod(&mut self, address: IpAddr, node: PeerName, path: KernelPath, ranges: &[IpNet]) {
        let mac = mac_for(address);
        let is_in_mesh = |four: IpAddr| ranges.iter().any(|range| range.contains(&four));
        if address.is_ipv4() || !mac.pod_ipv4().map(IpAddr::V4).is_some_and(is_in_mesh) {
            self.add(mac, node, path);
        }
    }

    /// Withdraws the claims of other nodes to the MAC address of an IPv6 address, whatever the path to its node is.
    fn contest(&mut self, address: IpAddr, node: PeerName) {
        if address.is_ipv6()
            && let Some(owner) = self.0.get_mut(&mac_for(address))
        {
            *owner = owner.filter(|(owner, _)| *owner == node);
        }
    }

    fn uncontested(self) -> impl Iterator<Item = (Mac, (PeerName, KernelPath))> {
        self.0.into_iter().filter_map(|(mac, owner)| Some((mac, owner?)))
    }
}

/// Returns the prefixes that cover exactly the ranges of a node. Its host forwards packets to Pods only in the address
/// families of its `gateways`.
fn own_prefixes(routes: &[RingRoute], node: PeerName, gateways: &[IpAddr]) -> BTreeSet<IpNet> {
    let forwards =
        |route: &RingRoute| gateways.iter().any(|ip| ip.is_ipv4() == route.start.is_ipv4());
    let own = routes.iter().filter(|route| route.owner == node && forwards(route));
    let prefixes = own.filter_map::<IpSubnets, _>(|route| match (route.start, route.end) {
        (IpAddr::V4(start), IpAddr::V4(end)) => Some(Ipv4Subnets::new(start, end, 0).into()),
        (IpAddr::V6(start), IpAddr::V6(end)) => Some(Ipv6Subnets::new(start, end, 0).into()),
        _ => None,
    });
    prefixes.flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn captured_node_does_not_get_the_mac_address_of_another_pod() {
        let [compromised, honest] = [1, 2].map(|byte| PeerName::from_bytes([byte; 32]));
        // Of some hundred thousand addresses, two have the same MAC address.
        let mut seen = BTreeMap::new();
        let spread = |n: u128| n.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39d) & ((1 << 80) - 1);
        let addresses = (0..).map(|n| IpAddr::V6((0xfd00_0077 << 96 | spread(n)).into()));
        let mut pairs = addresses.filter_map(|ip| Some((seen.insert(mac_for(ip), ip)?, ip)));
        let (chosen, victim) = pairs.next().unwrap();
        let claimed = |ranges: &[IpNet], other: Option<IpAddr>| {
            let mut claims = Claims::new(std::iter::empty());
            claims.add_pod(chosen, compromised, KernelPath::Vxlan, ranges);
            claims.contest(chosen, compromised);
            other.into_iter().for_each(|address| claims.contest(address, honest));
            claims.uncontested().count() == 1
        };
        assert!(claimed(&[], None));
        assert!(!claimed(&[], Some(victim)));
        let four = IpAddr::V4(mac_for(chosen).pod_ipv4().unwrap());
        assert!(!claimed(&[IpNet::new(four, 12).unwrap()], None));
    }
}
