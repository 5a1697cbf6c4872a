//! Slow, metered and double uplinks.

use weft_desired::network::{Egress, HostNetwork};
use weft_forwarding::{Local, Metered, Path};

use super::underlay::{Line, address_on};
use super::*;

impl LargeMesh {
    /// Returns an idle mesh without loss. The first node has a public address, and the others are at this place.
    pub(super) fn calm(nodes: usize, place: Place) -> Self {
        let mut mesh = Self::empty(CONN_LIMIT);
        mesh.underlay.loss = 0.0;
        for node in 0..nodes {
            mesh.add(if node == 0 { Place::default() } else { place }, &[0]);
        }
        mesh.await_that(60, Self::is_complete);
        mesh.run(300);
        mesh
    }

    /// Runs for a time, and returns the bytes that a host has sent and received in it, in MB a day.
    pub(super) fn daily(&mut self, host: usize, seconds: u32) -> f64 {
        let before = self.underlay.bytes[host];
        self.run(seconds.into());
        let rate =
            (self.underlay.bytes[host] - before) as f64 / f64::from(seconds) * 86_400.0 / 1e6;
        println!("h{host}: {rate:.1} MB a day");
        rate
    }

    /// Tells a host which of its uplinks work, the preferred one first.
    fn set_uplinks(&mut self, host: usize, uplinks: &'static [u8]) {
        self.underlay.places[host].uplinks = uplinks;
        let addresses = uplinks.iter().map(|uplink| address_on(host, *uplink).ip());
        let network = HostNetwork {
            addresses: addresses.collect(),
            uplinks: uplinks.iter().map(|uplink| u32::from(*uplink) + 1).collect(),
            names: [(1, "fibre".to_owned()), (2, "lte".to_owned())].into(),
            ..HostNetwork::default()
        };
        self.command(host, |engine, _| engine.mesh.handle_network(network));
    }

    /// Does what the event loop does after a change of the paths.
    pub(super) fn follow_routes(&mut self, host: usize) {
        let uplink = self.underlay.places[host].uplinks.first();
        let egress = uplink.map(|it| Egress {
            source: address_on(host, *it).ip(),
            interface: u32::from(*it) + 1,
            is_inside: false,
        });
        let engine = &mut self.hosts[host].engine;
        engine.mesh.follow_routes(|_, _| egress, self.now);
        // A host that was told nothing about its networks reaches all.
        let network = engine.mesh.network();
        engine.networks.follow_routes(network, |to| {
            network.networks.is_empty() || network.networks.iter().any(|it| it.contains(&to))
        });
    }

    /// Returns whether the packets of two hosts get through in both directions.
    pub(super) fn passes(&mut self, one: usize, other: usize) -> bool {
        [(one, other), (other, one)].into_iter().all(|(from, to)| {
            self.selected(from, to).is_some_and(|path| self.travel(from, to, &path).is_some())
        })
    }

    /// Runs for a time, and returns for how long the packets between two hosts were lost.
    pub(super) fn gap(&mut self, one: usize, other: usize, seconds: u64) -> Duration {
        let (end, mut gap) = (self.now + Duration::from_secs(seconds), Duration::ZERO);
        while self.now < end {
            self.run_until(self.now + self.underlay.latency);
            gap += self.underlay.latency * u32::from(!self.passes(one, other));
        }
        gap
    }

    pub(super) fn start_talking(&mut self, one: usize, other: usize) {
        for (from, to) in [(one, other), (other, one)] {
            let peer = self.name(to);
            self.hosts[from].talks_to.insert(peer);
        }
    }
}

#[test]
fn idle_nodes_keep_to_their_budget() {
    let behind = |nat| Place { nat: Some(nat), ..Place::default() };
    for (nodes, place, limit) in [
        (2, Place::default(), 10.0),
        (20, Place::default(), 30.0),
        (20, behind(Nat::Symmetric), 30.0),
    ] {
        let mut mesh = LargeMesh::calm(nodes, place);
        for host in [0, nodes - 1] {
            assert!(mesh.daily(host, 900) <= limit, "h{host} of {nodes}, {place:?}");
        }
        assert!(mesh.is_complete());
    }
}

#[test]
fn control_traffic_is_idle_again_soon_after_an_overload() {
    for (rate, queue) in [(16_000, 2), (32_000, 1), (16_000, 5)] {
        let mut mesh = LargeMesh::calm(20, Place::default());
        let idle = mesh.daily(19, 100);
        let dials = mesh.dials;
        mesh.underlay.lines.insert(19, Line::new(rate, Duration::from_secs(queue), mesh.now));
        for is_first in [true, false] {
            let changes = mesh.hosts[1].engine.mesh.gossip_stats().records_merged;
            mesh.underlay.set_load(19, rate + rate / 10, mesh.now);
            mesh.start_talking(0, 19);
            // At first, idle paths do not know that replies can be so late.
            mesh.run(if is_first { 20 } else { 0 });
            let during = mesh.daily(19, 60) * 1e6 / 86_400.0;
            assert!(during < f64::from(rate) / 10.0, "{during} bytes per second");
            assert!(mesh.is_complete() && mesh.dials == dials, "{}", mesh.describe());
            println!(
                "{} records",
                mesh.hosts[1].engine.mesh.gossip_stats().records_merged - changes
            );
            mesh.underlay.set_load(19, 0, mesh.now);
            mesh.hosts.iter_mut().for_each(|host| host.talks_to.clear());
            mesh.run(30);
            assert!(mesh.daily(19, 100) < 1.25 * idle);
            mesh.run(600);
        }
    }
}

#[test]
fn metered_node_is_left_alone_but_can_be_reached() {
    for nodes in [20, 40] {
        let mut mesh = LargeMesh::calm(nodes, Place::default());
        mesh.metered = Metered::Always;
        let edge = mesh.add(Place { nat: Some(Nat::Restricted), ..Place::default() }, &[0]);
        mesh.run(400);
        let links = |mesh: &LargeMesh| mesh.hosts[edge].engine.mesh.links().count();
        assert_eq!(links(&mesh), 2, "{}", mesh.describe());
        assert!(mesh.daily(edge, 1800) <= 2.0);
        let far = (1..)
            .find(|it| mesh.hosts[edge].engine.mesh.link_to(mesh.name(*it)).is_none())
            .unwrap();
        let name = mesh.name(edge);
        mesh.hosts[far].talks_to.insert(name);
        mesh.await_that(10, |mesh| mesh.hosts[far].engine.mesh.paths().is_established(name));
        mesh.hosts[far].talks_to.clear();
        mesh.await_that(90, |mesh| links(mesh) == 2);
        // It finds others when both neighbours have died.
        let dead: Vec<usize> =
            mesh.hosts[edge].engine.mesh.links().map(|(peer, _)| mesh.names[&peer]).collect();
        dead.into_iter().for_each(|host| mesh.hosts[host].is_alive = false);
        mesh.await_that(120, LargeMesh::is_complete);
    }
}

#[test]
fn metered_node_is_no_relay() {
    let mut mesh = LargeMesh::empty(CONN_LIMIT);
    mesh.metered = Metered::Always;
    mesh.add(Place::default(), &[]);
    mesh.metered = Metered::Never;
    for _ in 0..2 {
        mesh.add(Place { nat: Some(Nat::Symmetric), ..Place::default() }, &[0]);
    }
    mesh.await_that(60, LargeMesh::is_complete);
    mesh.start_talking(1, 2);
    mesh.run(30);
    assert_eq!(mesh.selected(1, 2), None);
    let relay = mesh.add(Place::default(), &[0]);
    mesh.await_that(60, |mesh| matches!(mesh.selected(1, 2), Some(Path::Relay(route)) if route.first == mesh.name(relay)));
}

#[test]
fn paths_follow_the_preferred_uplink_and_its_price() {
    // The first peer has a public address, and the second one is behind a NAT too.
    let mut mesh = LargeMesh::calm(2, Place { nat: Some(Nat::Restricted), ..Place::default() });
    mesh.metered = Metered::On(vec!["lte".to_owned()]);
    let edge = mesh.add(Place { nat: Some(Nat::Restricted), ..Place::default() }, &[0]);
    mesh.set_uplinks(edge, &[0, 1]);
    mesh.await_that(60, LargeMesh::is_complete);
    for peer in [0, 1] {
        mesh.start_talking(peer, edge);
        mesh.run(30);
        let dials = mesh.dials;
        for (uplinks, longest) in [(&[1][..], 3000), (&[0, 1], 100), (&[0], 0)] {
            mesh.set_uplinks(edge, uplinks);
            let gap = mesh.gap(peer, edge, 30);
            assert!(gap <= Duration::from_millis(longest), "{gap:?} to h{peer} with {uplinks:?}");
            assert_eq!(
                mesh.selected(peer, edge),
                Some(Path::Direct(address_on(edge, uplinks[0]).into()))
            );
            assert!(
                matches!(mesh.selected(edge, peer), Some(Path::Direct(pair)) if pair.local == Local::Routed)
            );
            assert!(mesh.all(|engine| engine.mesh.node.is_metered(mesh.name(edge)) == (uplinks[0] == 1)));
        }
        assert_eq!(mesh.dials, dials);
        mesh.set_uplinks(edge, &[0, 1]);
    }
}
