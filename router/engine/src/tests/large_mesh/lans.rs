//! The nodes that share a LAN.

use weft_api::networks::{LanRoute, RoutesRequest};
use weft_desired::network::HostNetwork;
use weft_forwarding::Metered;

use super::underlay::{LAN, address_on};
use super::*;

const PREFIX: &str = "10.7.0.0/16";

impl LargeMesh {
    /// Starts a node behind the NAT of a LAN.
    fn add_to_lan(&mut self, lan: usize) -> usize {
        let host =
            self.add(Place { nat: Some(Nat::Symmetric), lan: Some(lan), ..Place::default() }, &[0]);
        self.report_lan(host);
        host
    }

    fn report_lan(&mut self, host: usize) {
        let (own, prefix) = (address_on(host, LAN).ip(), PREFIX.parse().unwrap());
        let network = HostNetwork {
            addresses: [own].into(),
            dialable: vec![IpNet::new(own, 16).unwrap()],
            lans: vec![prefix],
            networks: [prefix].into(),
            uplink_networks: [prefix].into(),
            ..HostNetwork::default()
        };
        self.command(host, |engine, _| engine.mesh.handle_network(network));
    }

    fn shares_lan(&self, one: usize, other: usize) -> bool {
        let (mesh, peer) = (&self.hosts[one].engine.mesh, self.name(other));
        mesh.is_neighbour(peer) && mesh.is_lan_neighbour(peer)
    }
}

#[test]
fn metered_gateway_is_the_neighbour_of_its_lan_and_keeps_to_its_budget() {
    for other in [Metered::Never, Metered::Always] {
        let mut mesh = LargeMesh::calm(20, Place::default());
        mesh.metered = other;
        // The second one has the same prefix at another site.
        let [near, _] = [1, 2].map(|lan| mesh.add_to_lan(lan));
        mesh.metered = Metered::Always;
        let gateway = mesh.add_to_lan(1);
        mesh.await_that(60, |mesh| mesh.shares_lan(gateway, near));
        let request =
            RoutesRequest { add: vec![LanRoute::to(PREFIX.parse().unwrap())], remove: Vec::new() };
        mesh.command(gateway, |engine, now| {
            call(|caller| {
                engine.networks.change_routes(caller, &request, &mut engine.mesh, |_| true, now)
            })
        });
        mesh.run(400);
        assert!(mesh.daily(gateway, 3600) <= 2.0, "{}", mesh.describe());
        assert!(mesh.hosts[gateway].outside.checks > 0 && mesh.shares_lan(gateway, near));
        let engine = &mesh.hosts[gateway].engine;
        assert_eq!(engine.mesh.connections(&|_| None, mesh.now).len(), 3, "{}", mesh.describe());
        assert_eq!(engine.status(mesh.now).warnings, [""; 0]);
    }
}

#[test]
fn nodes_of_a_lan_find_each_other_after_a_start_without_their_uplink() {
    for (nodes, metered) in [(3, Metered::Never), (3, Metered::Always), (40, Metered::Never)] {
        let mut mesh = LargeMesh::calm(nodes, Place::default());
        mesh.metered = metered;
        let [one, other] = [(); 2].map(|()| mesh.add_to_lan(1));
        mesh.await_that(60, |mesh| mesh.shares_lan(one, other));
        mesh.run(30);
        // Each of them has run without the other.
        for (stopped, running) in [(one, other), (other, one)] {
            mesh.hosts[stopped].is_alive = false;
            mesh.restart(running);
            mesh.report_lan(running);
            mesh.run(120);
        }
        for (site, host) in [(1, one), (2, other)] {
            mesh.underlay.places[host].site = site;
            mesh.restart(host);
            mesh.report_lan(host);
        }
        mesh.await_that(15, |mesh| mesh.shares_lan(one, other));
        [one, other].into_iter().for_each(|host| mesh.underlay.places[host].site = 0);
        mesh.await_that(90, LargeMesh::is_complete);
    }
}

#[test]
fn metered_nodes_in_a_large_lan_keep_few_neighbours() {
    let mut mesh = LargeMesh::calm(3, Place::default());
    mesh.metered = Metered::Always;
    let hosts = [(); 16].map(|()| mesh.add_to_lan(1));
    mesh.run(400);
    let dials = mesh.dials;
    mesh.run(400);
    let counts = hosts.map(|host| hosts.iter().filter(|it| mesh.shares_lan(host, **it)).count());
    assert!(
        counts.iter().all(|it| *it >= 2) && counts.iter().sum::<usize>() <= 4 * hosts.len(),
        "{counts:?}"
    );
    assert_eq!(mesh.dials, dials);
}

#[test]
fn full_hub_makes_room_for_nodes_that_reach_only_its_listener() {
    let mut mesh = LargeMesh::empty(6);
    mesh.configure = |it| it.listening = Some(Listening::Port(443));
    let hub = mesh.add(Place { lan: Some(1), ..Place::default() }, &[]);
    mesh.report_lan(hub);
    mesh.configure = |_| {};
    for _ in 0..12 {
        mesh.add(Place::default(), &[hub]);
    }
    mesh.await_that(120, LargeMesh::is_complete);
    mesh.run(120);
    for _ in 0..2 {
        mesh.add_to_lan(1);
        mesh.run(60);
    }
    mesh.configure = |it| {
        it.launch_peers =
            [format!("https://{}", SocketAddr::new(address_on(0, 0).ip(), 443))].into();
    };
    // The hub has chosen two neighbours, so all its other links must give way.
    for _ in 0..4 {
        let edge = mesh.add(Place { lacks_udp: true, ..Place::default() }, &[]);
        mesh.await_that(30, |mesh| mesh.hosts[hub].engine.mesh.is_neighbour(mesh.name(edge)));
    }
    mesh.run(60);
    let mut edges = mesh.hosts.iter().rev().take(4);
    assert!(
        edges.all(|it| mesh.hosts[hub].engine.mesh.is_neighbour(it.engine.name())),
        "{}",
        mesh.describe()
    );
}
