//! The times that the manual states for ended Pods and lost nodes, which the model does not know.

use weft_api::networks::{LanRoute, RoutesRequest};
use weft_histories::world::{MACHINE, Network};
use weft_histories::{End, Mesh, Name, Namespace, Pod, Step};

use super::kernel::is_guarded;
use super::names::resolve;
use super::steps::prefix;
use super::*;

const ROUTER: Pod = Pod {
    host: 3,
    namespace: Namespace::Shop,
    app: 0,
    is_web: false,
    has_gateway: true,
    publishes: false,
    is_router: true,
    networks: 0,
};

/// Starts the Pod 0 with further addresses on h3, and takes these steps.
fn after(steps: &[Step]) -> Simulation {
    let steps = [&[Step::Attach(0, ROUTER)], steps].concat();
    simulate(&History { mesh: Mesh::default(), steps }).unwrap()
}

impl Simulation {
    fn guards_further_addresses(&self) -> [bool; 3] {
        let ends = [Network::Internet, Network::Further(0)].map(|it| it.address(MACHINE, false));
        [1, 2, 3].map(|host| is_guarded(&self.shell(host).published.kernel.routes, ends))
    }

    fn change_routes(&mut self, host: Host, request: &RoutesRequest) {
        let reply = self.call(host, |engine, caller, now| {
            engine.networks.change_routes(caller, request, &mut engine.mesh, |_| true, now)
        });
        reply.unwrap();
        self.run(5_000);
    }
}

#[test]
fn further_addresses_stay_guarded_for_ten_minutes_after_their_pod_and_a_restart() {
    let mut simulation = after(&[Step::Detach(0), Step::Restart(3, End::PowerCut)]);
    simulation.run(590_000);
    assert_eq!(simulation.guards_further_addresses(), [true; 3]);
    simulation.run(15_000);
    assert_eq!(simulation.guards_further_addresses(), [false; 3]);
}

#[test]
fn status_names_an_ended_pod_that_hides_a_network_until_its_route_is_removed() {
    let mut simulation = after(&[Step::Detach(0)]);
    let warnings = |simulation: &Simulation| {
        let all = simulation.mesh.hosts[0].engine.problems(simulation.mesh.now).into_iter();
        all.filter(|it| it.is(Code::NetworkDown)).map(|it| it.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(warnings(&simulation), [""; 0]);

    let network = "172.20.96.0/20".parse().unwrap();
    simulation.mesh.command(1, |engine, _| {
        let mut host = engine.mesh.network().clone();
        host.networks.insert(network);
        engine.mesh.handle_network(host);
    });
    let add = vec![LanRoute::to(network)];
    simulation.change_routes(2, &RoutesRequest { add, remove: Vec::new() });
    let found = warnings(&simulation);
    assert!(found.concat().contains("run `weft route remove 172.20.100.0/24` on"), "{found:?}");

    let remove = vec![prefix(Network::Further(0), false)];
    simulation.change_routes(3, &RoutesRequest { add: Vec::new(), remove });
    assert_eq!(warnings(&simulation), [""; 0]);
}

#[test]
fn only_name_of_a_pod_outlasts_its_node_by_ten_seconds() {
    let mut simulation = after(&[]);
    simulation.node(3).is_alive = false;
    let answers = [10_000, 5_000].map(|millis| {
        simulation.run(millis);
        resolve(&simulation.shell(1).published, Name::Pod(Namespace::Shop, 0)).map(|it| it.len())
    });
    assert_eq!(answers, [Some(1), Some(0)]);
}
