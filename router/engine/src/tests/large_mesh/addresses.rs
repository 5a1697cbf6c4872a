//! The addresses at which nodes try each other.

use weft_desired::network::HostNetwork;

use super::*;

#[test]
fn public_host_tries_private_addresses_only_along_a_route() {
    let mut mesh = LargeMesh::calm(2, Place::default());
    let late = mesh.add(Place::default(), &[0]);
    // The peer's own dials would show the way.
    mesh.underlay.places[1].nat = Some(Nat::Symmetric);
    mesh.underlay.places[late].nat = Some(Nat::Symmetric);
    let (peer, uplink) = (mesh.name(1), "203.0.113.2/32".parse().unwrap());
    for routed in [None, Some("10.0.0.0/8".parse().unwrap())] {
        let host = HostNetwork {
            uplink_networks: [uplink].into(),
            routed: routed.into_iter().collect(),
            ..HostNetwork::default()
        };
        let mut underlay = mesh::Underlay::default();
        underlay.host = host;
        mesh.run(60);
        let tried =
            underlay.addresses_of(&mesh.hosts[late].engine.mesh.node, mesh.name(late), peer);
        assert_eq!(tried.is_empty(), routed.is_none(), "{tried:?}");
    }
}
