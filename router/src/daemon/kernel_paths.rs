//! Decides from the engine's state which packets the kernel carries, by VXLAN or by plain routes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::{IpNet, IpSubnets, Ipv4Subnets, Ipv6Subnets};
use weft_crypto::PeerName;
use weft_dataplane::{KernelPath, Mac};
use weft_gossip::ipam::Route;

use super::engine::Engine;
use super::host::{KernelState, PathUse, TrustedPeer, vxlan_port};
use super::tables;

/// Returns the peers in trusted networks, and the MAC addresses of their Pods if a kernel path works.
pub(super) fn build(engine: &Engine) -> KernelState {
    // While Pods with revoked addresses are still connected, no packet may go to or come from a peer.
    if engine.pods.has_pods_to_disconnect() {
        return KernelState::default();
    }
    // A MAC address can follow from several IPv6 addresses. The encrypted path then delivers by the IP address.
    let mut owners: BTreeMap<Mac, Option<(PeerName, KernelPath)>> =
        tables::local(engine).into_iter().map(|(_, mac)| (mac, None)).collect();
    let mut peers = BTreeMap::new();
    for (name, _) in engine.links() {
        let Some(paths) = engine.paths().get(name) else { continue };
        let Some((address, port)) = paths.trusted_address() else { continue };
        let Some(port) = vxlan_port(port) else { continue };
        let used = paths.kernel_path();
        let [vxlan, route] = [false, true].map(|is_route| PathUse {
            is_confirmed: paths.confirmed_kernel_paths().any(|path| path.is_route() == is_route),
            carries_pods: used.is_some_and(|path| path.is_route() == is_route),
            macs: BTreeSet::new(),
        });
        peers.insert(name, TrustedPeer { address: (address, port), vxlan, route });
        let pods = engine.policy.macs_of(name).filter_map(|mac| Some((mac, used?)));
        let probes = [KernelPath::Vxlan, KernelPath::Route4];
        for (mac, path) in pods.chain(probes.map(|path| (path.probe_mac(&name), path))) {
            let owner = owners.entry(mac).or_insert(Some((name, path)));
            *owner = owner.filter(|owner| *owner == (name, path));
        }
    }
    for (mac, (name, path)) in owners.into_iter().filter_map(|(mac, owner)| Some((mac, owner?))) {
        if let Some(peer) = peers.get_mut(&name) {
            if path.is_route() { &mut peer.route } else { &mut peer.vxlan }.macs.insert(mac);
        }
    }
    let routes = engine.routes();
    let announced = own_prefixes(&routes, engine.name(), &tables::gateways(engine));
    KernelState { peers, routes, announced }
}

/// Returns the prefixes that cover exactly the ranges of a node. Its host forwards packets to Pods only in the address
/// families of its `gateways`.
fn own_prefixes(routes: &[Route], node: PeerName, gateways: &[IpAddr]) -> BTreeSet<IpNet> {
    let forwards = |route: &Route| gateways.iter().any(|ip| ip.is_ipv4() == route.start.is_ipv4());
    let own = routes.iter().filter(|route| route.owner == node && forwards(route));
    let prefixes = own.filter_map(|route| match (route.start, route.end) {
        (IpAddr::V4(start), IpAddr::V4(end)) => {
            Some(IpSubnets::V4(Ipv4Subnets::new(start, end, 0)))
        }
        (IpAddr::V6(start), IpAddr::V6(end)) => {
            Some(IpSubnets::V6(Ipv6Subnets::new(start, end, 0)))
        }
        _ => None,
    });
    prefixes.flatten().collect()
}
