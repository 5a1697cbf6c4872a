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

#[test]
fn new_node_that_loses_its_hub_finds_a_node_that_it_never_reached() {
    // After a minute, no link shows the address of that node any more.
    for absence in [0, 60] {
        let mut mesh = LargeMesh::calm(2, Place::default());
        let report = |mesh: &mut LargeMesh, host| {
            let own = IpNet::from(address(host).ip());
            let network = HostNetwork {
                addresses: [own.addr()].into(),
                dialable: [own].into(),
                uplink_networks: [own].into(),
                ..HostNetwork::default()
            };
            mesh.command(host, |engine, _| engine.mesh.handle_network(network));
        };
        report(&mut mesh, 1);
        mesh.run(10);
        mesh.underlay.places[1].site = 1;
        mesh.run(absence);
        let new = mesh.add(Place { nat: Some(Nat::Symmetric), ..Place::default() }, &[0]);
        report(&mut mesh, new);
        mesh.await_that(5, |mesh| mesh.hosts[new].engine.mesh.node.ready());
        mesh.hosts[0].is_alive = false;
        mesh.run(30);
        mesh.underlay.places[1].site = 0;
        mesh.await_that(60, LargeMesh::is_complete);
    }
}
