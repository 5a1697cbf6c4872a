//! The names of Pods and nodes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_api::dns::NAME_LABEL;
use weft_crypto::PeerName;
use weft_dns::{Named, Port};
use weft_engine::{Engine, PeerLink, is_virtual};
use weft_path::Path;
use weft_policy::{Pod, Protocol};

/// Returns the names of a Pod, or `None` if it has ended. They are its own, and those that it was given by labels.
pub(super) fn pod(pod: &Pod) -> Option<Named> {
    let own = format!("{}.{}.pod", pod.name, pod.namespace);
    let given = pod.labels.keys().filter_map(|label| label.strip_prefix(NAME_LABEL));
    let given = given.filter_map(|name| weft_dns::given_name(name).ok());
    let port = |port: &weft_policy::NamedPort| Port {
        name: port.name.to_ascii_lowercase(),
        protocol: match port.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        },
        number: port.number,
    };
    (!pod.finished && !pod.host_network).then(|| Named {
        names: std::iter::once(own).chain(given).collect(),
        addresses: pod.addresses.clone(),
        ports: pod.ports.iter().map(port).collect(),
    })
}

/// Returns all nodes to which a path works, each with its link.
fn linked(engine: &Engine) -> impl Iterator<Item = (PeerName, &PeerLink)> {
    engine.mesh.links().filter(|(peer, _)| engine.mesh.paths().is_established(*peer))
}

/// Returns the nodes whose names [`nodes`] returns.
pub(in crate::daemon) fn reachable(engine: &Engine) -> impl Iterator<Item = PeerName> {
    std::iter::once(engine.name()).chain(linked(engine).map(|(peer, _)| peer))
}

/// Returns the names of this node and of all nodes to which a path works. A node without an address in the mesh
/// has the one at which this node reaches it, so nobody can claim the address of another.
pub(in crate::daemon) fn nodes(engine: &Engine) -> Vec<(PeerName, Named)> {
    let own = engine.pods.host_addresses();
    let peers = linked(engine).filter_map(|(peer, link)| {
        let (path, _) = engine.mesh.paths().selected(peer)?;
        let address = if let Path::Direct(pair) = path { pair.remote } else { link.address };
        // The address of a peer that was found through a relay may be unknown.
        let known = (!is_virtual(&address)).then(|| address.ip().to_canonical());
        Some((peer, host(engine, peer, known.into_iter().collect())))
    });
    std::iter::once((engine.name(), host(engine, engine.name(), own))).chain(peers).collect()
}

/// Returns the names of the reachable nodes that are no neighbours. More than half of a node's own neighbours, and at least
/// two, must see it at the same address, so no single node can claim one.
pub(super) fn distant(engine: &Engine) -> BTreeMap<PeerName, Named> {
    let topology = engine.mesh.node.topology();
    let distant = topology.reachable().filter(|node| topology.link(engine.name(), *node).is_none());
    let named = distant.map(|node| {
        let mut seen: Vec<IpAddr> = topology.sightings(node).map(|address| address.ip()).collect();
        seen.sort_unstable();
        let agreed = seen.chunk_by(IpAddr::eq).filter(|same| same.len() > (seen.len() / 2).max(1));
        (node, host(engine, node, agreed.flatten().take(1).copied().collect()))
    });
    named.collect()
}

/// Returns the names of a node. Its addresses in the mesh take the place of `addresses`.
fn host(engine: &Engine, node: PeerName, addresses: Vec<IpAddr>) -> Named {
    let in_mesh = engine.mesh.node.host_addresses(node);
    let addresses = if in_mesh.is_empty() || node == engine.name() { addresses } else { in_mesh };
    let full = node.to_string();
    let short = full.get(..10).unwrap_or(&full);
    let names = [engine.mesh.node.nickname(node).unwrap_or(short), short];
    let names = names.map(|name| format!("{name}.node")).into();
    Named { names, addresses, ports: Vec::new() }
}
