//! Networks and faults that a large mesh must survive.

use weft_desired::kernel_paths::KERNEL_USE_INTERVAL;

use super::*;

/// Returns the number of nodes. Even half of them are too many for a full mesh.
fn nodes() -> usize {
    setting("WEFT_MESH_NODES", 64)
}

impl LargeMesh {
    /// Runs until the nodes are one mesh, and the links that were needed for that have ended.
    #[track_caller]
    fn settled(mut self) -> Self {
        let time = self.await_that(180, Self::is_complete);
        println!("one mesh after {time:?} and {} dials", self.dials);
        self.stays_complete(120);
        self
    }

    #[track_caller]
    fn stays_complete(&mut self, seconds: u64) {
        for second in 0..seconds {
            self.run(1);
            assert!(self.is_complete(), "fell apart after {second} s:\n{}", self.describe());
        }
    }

    /// Returns the gossip that a node sends in the next minute, in bytes per second.
    fn gossip_rate(&mut self) -> usize {
        let before = self.sum(|host| host.sent);
        self.run(60);
        let rate = (self.sum(|host| host.sent) - before) / self.living().count() / 60;
        println!("{rate} bytes of gossip per second");
        rate
    }

    /// Lets the Pods of two nodes talk. Returns the time until their packets get through.
    #[track_caller]
    fn talk(&mut self, from: usize, to: usize) -> Duration {
        let (caller, peer) = (self.name(from), self.name(to));
        self.command(from, |engine, now| engine.mesh.want_session(peer, now));
        self.hosts[from].talks_to.insert(peer);
        let works =
            |mesh: &Self, at: usize, peer| mesh.hosts[at].engine.mesh.paths().is_established(peer);
        // The data plane holds the first packets for that long.
        let time = self.await_that(10, |mesh| works(mesh, from, peer) && works(mesh, to, caller));
        self.hosts[to].talks_to.insert(caller);
        time
    }

    /// Returns the longest time until packets get through, for some pairs of nodes.
    #[track_caller]
    fn slowest_session(&mut self) -> Duration {
        let last = self.hosts.len() - 1;
        let slowest = (5..20).map(|from| self.talk(from, last - from - from / 8)).max().unwrap();
        println!("the slowest session took {slowest:?}");
        slowest
    }

    /// Attaches a Pod on each living node.
    fn add_pods(&mut self, container: &str) {
        let living: Vec<usize> =
            (0..self.hosts.len()).filter(|at| self.hosts[*at].is_alive).collect();
        let add = |at| self.command(at, |engine, now| attach(engine, request(container), now));
        let calls: Vec<_> = living.into_iter().map(add).collect();
        self.await_that(30, |_| !calls.iter().any(Call::is_waiting));
        calls.into_iter().for_each(|call| drop(call.reply().unwrap()));
    }

    /// Returns the addresses of all Pods on living nodes. None may be in use twice.
    #[track_caller]
    fn addresses(&self) -> BTreeSet<IpNet> {
        let pods = self.living().flat_map(|host| host.engine.pods.connected());
        let all: Vec<_> = pods.flat_map(|pod| pod.ips.clone()).collect();
        let distinct: BTreeSet<_> = all.iter().copied().collect();
        assert_eq!(all.len(), distinct.len());
        distinct
    }
}

#[test]
fn thirty_nodes_with_six_connections_each_are_one_mesh() {
    let mut mesh = LargeMesh::new(30, 6);
    // At first, newcomers displace the links of others.
    mesh.run(60);
    mesh.stays_complete(120);
    assert!(mesh.all(|engine| engine.mesh.links().count() <= 6));
}

#[test]
fn status_warns_while_pods_need_more_connections_than_allowed() {
    let mut mesh = LargeMesh::new(16, 6);
    let warns = |mesh: &LargeMesh, host: usize| {
        mesh.hosts[host].engine.status(mesh.now).warnings.concat().contains("raise conn-limit")
    };
    // Newcomers displace links too, but no Pod misses them.
    mesh.run(30);
    assert!(!(0..16).any(|host| warns(&mesh, host)));
    mesh.hosts[1].talks_to = (2..16).map(|host| mesh.name(host)).collect();
    mesh.await_that(30, |mesh| warns(mesh, 1));
    mesh.hosts[1].talks_to.clear();
    mesh.await_that(90, |mesh| !warns(mesh, 1));
}

#[test]
fn mesh_becomes_sparse_and_quiet_although_all_dial_one_node() {
    let mut mesh = LargeMesh::new(nodes(), CONN_LIMIT).settled();
    let most = 2 * (nodes().ilog2() as usize + 6);
    assert!(mesh.all(|engine| engine.mesh.links().count() <= most), "{}", mesh.describe());
    assert!(mesh.gossip_rate() < 250);
}

#[test]
fn new_node_is_soon_known_to_all() {
    let mut mesh = LargeMesh::new(nodes(), CONN_LIMIT).settled();
    mesh.underlay.loss = 0.0;
    let new = mesh.add(Place::default(), &[0]);
    // Without a push of its certificate, the others refuse its records until they compare theirs, every two seconds.
    mesh.await_that(2, |mesh| mesh.all(|it| it.mesh.node.topology().is_reachable(mesh.name(new))));
}

#[test]
fn session_is_opened_for_packets_and_closed_when_idle() {
    let mut mesh = LargeMesh::new(nodes(), CONN_LIMIT).settled();
    mesh.underlay.loss = 0.0;
    let link =
        |mesh: &LargeMesh, to| mesh.hosts[1].engine.mesh.link_to(mesh.name(to)).map(|it| it.id);
    let far = (2..).find(|to| link(&mesh, *to).is_none()).unwrap();
    assert!(mesh.hosts[1].engine.mesh.is_awaited(mesh.name(far)));
    assert!(mesh.talk(1, far) < Duration::from_secs(1));
    let session = link(&mesh, far);
    mesh.run(150);
    assert_eq!(link(&mesh, far), session);
    assert!(!mesh.hosts[1].engine.mesh.is_neighbour(mesh.name(far)));
    mesh.hosts.iter_mut().for_each(|host| host.talks_to.clear());
    mesh.await_that(80, |mesh| link(mesh, far).is_none());
    assert!(mesh.is_complete());
}

#[test]
fn session_stays_open_while_one_end_sends_on_a_kernel_path() {
    let mut mesh = LargeMesh::new(40, CONN_LIMIT).settled();
    let link =
        |mesh: &LargeMesh, to| mesh.hosts[1].engine.mesh.link_to(mesh.name(to)).map(|it| it.id);
    let far = (2..).find(|to| link(&mesh, *to).is_none()).unwrap();
    mesh.talk(1, far);
    mesh.hosts.iter_mut().for_each(|host| host.talks_to.clear());
    let (session, peer) = (link(&mesh, far), mesh.name(far));
    for _ in 0..8 {
        mesh.run(KERNEL_USE_INTERVAL.as_secs());
        mesh.command(1, |engine, now| engine.mesh.handle_kernel_use(peer, now));
    }
    assert_eq!(link(&mesh, far), session);
    mesh.await_that(80, |mesh| link(mesh, far).is_none());
}

#[test]
fn two_sites_stay_one_mesh_through_their_gateways() {
    let mut mesh = LargeMesh::empty(CONN_LIMIT);
    // Even and odd nodes are in different sites. Nodes 0 and 1 are one pair of gateways, 2 and 3 another.
    for node in 0..nodes() {
        let place = Place { site: node % 2, is_gateway: node < 4, ..Place::default() };
        mesh.add(place, &[place.site, if place.is_gateway { node ^ 1 } else { place.site }]);
    }
    let mut mesh = mesh.settled();
    // Half of the neighbours that a node tries are in the other site.
    mesh.stays_complete(120);
    assert!(mesh.gossip_rate() < 500);
    mesh.slowest_session();
    mesh.hosts[0].is_alive = false;
    mesh.await_that(30, LargeMesh::is_complete);
    mesh.stays_complete(30);
    // The sessions have found the other gateways.
    mesh.slowest_session();
}

#[test]
fn nodes_behind_nats_are_one_mesh_and_reach_each_other() {
    let mut mesh = LargeMesh::empty(CONN_LIMIT);
    for node in 0..nodes() {
        let nat = if node % 2 == 0 { Nat::Restricted } else { Nat::Symmetric };
        mesh.add(Place { nat: (node % 10 != 0).then_some(nat), ..Place::default() }, &[0, 10]);
    }
    let mut mesh = mesh.settled();
    // Most nodes try thirty others before they have their neighbours.
    mesh.stays_complete(120);
    assert!(mesh.gossip_rate() < 500);
    mesh.slowest_session();
    mesh.hosts[0].is_alive = false;
    mesh.await_that(60, LargeMesh::is_complete);
}

#[test]
fn all_nodes_restart_at_once_without_their_target() {
    let mut mesh = LargeMesh::new(nodes(), CONN_LIMIT).settled();
    mesh.add_pods("a");
    // A node with few addresses requests more after its first Pod. That grant must not count as a change by the restart.
    mesh.run(10);
    mesh.hosts[0].is_alive = false;
    let (routes, addresses) = (mesh.hosts[0].engine.routes(), mesh.addresses());
    (1..nodes()).for_each(|node| mesh.restart(node));
    let time = mesh.await_that(30, LargeMesh::is_complete);
    println!("one mesh again after {time:?}");
    assert_eq!((mesh.hosts[1].engine.routes(), mesh.addresses()), (routes, addresses));
}

#[test]
fn node_finds_the_mesh_again_after_its_target_and_all_neighbours_have_died() {
    let mut mesh = LargeMesh::new(nodes(), CONN_LIMIT).settled();
    let dead: Vec<usize> =
        mesh.hosts[9].engine.mesh.links().map(|(peer, _)| mesh.names[&peer]).collect();
    // Meanwhile the node is cut off, so that it cannot replace them one by one.
    mesh.underlay.places[9].site = 1;
    dead.into_iter().chain([0]).for_each(|node| mesh.hosts[node].is_alive = false);
    mesh.run(30);
    mesh.underlay.places[9].site = 0;
    mesh.await_that(60, LargeMesh::is_complete);
}

/// `WEFT_MESH_MINUTES` changes the duration of the partition.
#[test]
fn halves_grow_apart_and_find_each_other_again() {
    let mut mesh = LargeMesh::new(nodes(), CONN_LIMIT).settled();
    mesh.add_pods("before");
    mesh.underlay.places.iter_mut().step_by(2).for_each(|place| place.site = 1);
    let unreachable =
        |engine: &Engine| engine.mesh.members().iter().filter(|it| !it.reachable).count();
    mesh.await_that(60, |mesh| mesh.all(|engine| unreachable(engine) == nodes() / 2));
    for target in [2, 3] {
        mesh.add(mesh.underlay.places[target], &[target]);
    }
    mesh.add_pods("during");
    mesh.run(60 * setting("WEFT_MESH_MINUTES", 3));
    let addresses = mesh.addresses();
    mesh.underlay.places.fill(Place::default());
    assert_eq!(mesh.settled().addresses(), addresses);
}

#[test]
fn overloaded_node_does_not_disturb_the_others() {
    let mut mesh = LargeMesh::new(nodes(), CONN_LIMIT).settled();
    mesh.hosts[7].stall = Duration::from_secs(2);
    mesh.run(120);
    assert!(mesh.gossip_rate() < 500);
    mesh.stays_complete(60);
    mesh.add_pods("a");
    assert_eq!(mesh.addresses().len(), nodes());
    let warnings = |at: usize| mesh.hosts[at].engine.status(mesh.now).warnings;
    assert!(warnings(7).iter().any(|it| it.contains("overloaded")), "{:?}", warnings(7));
    assert_eq!(warnings(8), [""; 0]);
}

#[test]
fn no_address_is_lost_or_used_twice_while_nodes_are_replaced() {
    let mut mesh = LargeMesh::new(nodes(), CONN_LIMIT).settled();
    for round in 0..5 {
        mesh.add_pods(&format!("p{round}"));
        // The founder dies first, and each later round kills the heir of the one before.
        let dead = 4 * round..4 * (round + 1);
        dead.clone().for_each(|node| mesh.hosts[node].is_alive = false);
        let addresses = mesh.addresses();
        for node in dead.clone() {
            mesh.add(Place::default(), &[nodes() - 1 - node]);
            mesh.remove(node, dead.end);
        }
        let owners = |mesh: &LargeMesh| mesh.hosts[dead.end].engine.mesh.node.owners().len();
        mesh.await_that(60, |mesh| mesh.is_complete() && owners(mesh) == nodes());
        assert_eq!(mesh.addresses(), addresses);
    }
}

#[test]
fn both_ends_learn_at_once_that_a_relayed_session_is_closed() {
    let mut mesh = LargeMesh::new(40, CONN_LIMIT).settled();
    mesh.underlay.loss = 0.0;
    let hidden = Place { nat: Some(Nat::Symmetric), ..Place::default() };
    let [one, other] = [(); 2].map(|()| mesh.add(hidden, &[0]));
    mesh.run(120);
    let has_link = |mesh: &LargeMesh, from: usize, to| {
        mesh.hosts[from].engine.mesh.link_to(mesh.name(to)).is_some()
    };
    mesh.talk(one, other);
    assert!(matches!(mesh.selected(one, other), Some(weft_forwarding::Path::Relay(_))));
    mesh.hosts.iter_mut().for_each(|host| host.talks_to.clear());
    mesh.await_that(80, |mesh| !has_link(mesh, one, other) || !has_link(mesh, other, one));
    mesh.await_that(1, |mesh| !has_link(mesh, one, other) && !has_link(mesh, other, one));
}
