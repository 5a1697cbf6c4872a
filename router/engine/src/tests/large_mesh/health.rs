//! The ranking of gateways and exits, and the promised time in which traffic leaves one that is half dead.

use weft_api::networks::{Exit, ExitRequest, LanRoute, RoutesRequest};
use weft_forwarding::Metered;
use weft_gossip::Evidence;

use super::*;

/// The promise.
const FAILOVER: Duration = Duration::from_secs(10);

const LAN: &str = "192.168.7.0/24";
const INTERNET: &str = "0.0.0.0/0";

/// Node 3 sends to a network, to which the nodes 1 and 2 lead.
struct Site {
    mesh: LargeMesh,
    network: IpNet,
}

impl Site {
    fn new(network: &str, configure: fn(&mut Settings)) -> Self {
        let mut mesh = LargeMesh::empty(CONN_LIMIT);
        (mesh.underlay.loss, mesh.configure) = (0.0, configure);
        (0..4).for_each(|_| _ = mesh.add(Place::default(), &[0]));
        mesh.await_that(60, LargeMesh::is_complete);
        let mut site = Self { mesh, network: network.parse().unwrap() };
        if network == LAN {
            site.announce([Some(1), Some(2)]);
        } else {
            let via = vec!["h1".into(), "h2".into()];
            let exit = Exit { namespace: Some("default".into()), via, ..Exit::default() };
            let add = ExitRequest { name: "out".into(), exit: Some(exit), can_sign: false };
            site.mesh.command(3, |engine, now| {
                attach(engine, request("client"), now);
                call(|caller| engine.change_exit(caller, &add, now));
            });
        }
        site.mesh.run(10);
        site
    }

    fn announce(&mut self, priorities: [Option<u8>; 2]) {
        for (host, priority) in [1, 2].into_iter().zip(priorities) {
            let request = RoutesRequest {
                add: vec![LanRoute { priority, ..LanRoute::to(self.network) }],
                remove: Vec::new(),
            };
            self.mesh.command(host, |engine, now| {
                call(|caller| {
                    engine.networks.change_routes(caller, &request, &mut engine.mesh, |_| true, now)
                })
            });
        }
        self.mesh.run(5);
    }

    /// Returns the node that gets new flows.
    fn best(&self) -> usize {
        let forwarding = self.mesh.hosts[3].engine.networks.forwarding();
        let place = forwarding.routed.values().chain(forwarding.exit_elsewhere.values()).next();
        self.mesh.names[&forwarding.gateways[*place.unwrap()].chosen[0]]
    }

    /// Opens flows for some seconds. Returns the time for which they got no reply.
    fn outage(&mut self, seconds: u32) -> Duration {
        let (step, mut outage) = (Duration::from_millis(100), Duration::ZERO);
        for _ in 0..10 * seconds {
            let best = self.best();
            self.mesh.start_talking(3, best);
            outage += step
                * u32::from(!self.mesh.hosts[best].outside.forward(self.network, self.mesh.now));
            self.mesh.run_until(self.mesh.now + step);
        }
        outage
    }

    fn set_dead(&mut self, host: usize, is_dead: bool) {
        self.mesh.hosts[host].outside.dead = is_dead.then_some(self.network).into_iter().collect();
    }

    fn problems(&self, host: usize) -> String {
        self.mesh.hosts[host].engine.status(self.mesh.now).warnings.concat()
    }
}

fn with_target(settings: &mut Settings) {
    let is_gateway = ["h1", "h2"].contains(&settings.nickname.as_str());
    settings.health_targets.extend(
        is_gateway.then(|| "198.51.100.7".parse::<weft_api::networks::HealthTarget>().unwrap()),
    );
}

#[test]
fn traffic_leaves_a_half_dead_gateway_or_exit_within_ten_seconds() {
    let plain: fn(&mut Settings) = |_| {};
    for (network, configure, is_firewall) in [
        (LAN, plain, false),
        (LAN, plain, true),
        (INTERNET, plain, false),
        (INTERNET, with_target, false),
    ] {
        for pause in [0, 20, 21, 57] {
            let mut site = Site::new(network, configure);
            assert_eq!((site.outage(pause), site.best()), (Duration::ZERO, 1));
            site.set_dead(1, !is_firewall);
            site.mesh.hosts[1].outside.is_deliberate = pause % 2 == 1;
            site.mesh.hosts[1].outside.blocked.extend(is_firewall.then_some(site.network));
            let outage = site.outage(50);
            println!("{network}, firewall {is_firewall}, after {pause} s: {outage:?}");
            assert!(
                !outage.is_zero() && outage <= FAILOVER,
                "{outage:?} to {network} after {pause} s"
            );
        }
    }
}

#[test]
fn failed_node_gets_no_flows_while_its_checks_fail_and_returns_when_they_pass() {
    let plain: fn(&mut Settings) = |_| {};
    for (network, configure) in [(LAN, plain), (INTERNET, with_target)] {
        let mut site = Site::new(network, configure);
        site.set_dead(1, true);
        assert!(site.outage(600) <= FAILOVER, "{network}");
        assert!(site.problems(1).contains("has taken over"), "{}", site.problems(1));
        site.set_dead(1, false);
        assert_eq!(
            (site.outage(15), site.best(), site.problems(1)),
            (Duration::ZERO, 1, String::new())
        );
    }
}

#[test]
fn dead_exit_without_a_target_is_tried_ever_more_rarely() {
    let mut site = Site::new(INTERNET, |_| {});
    site.set_dead(1, true);
    assert!(site.outage(30) <= FAILOVER);
    // Streams that return to a node have had no reply there.
    site.mesh.hosts[1].outside.is_one_way = true;
    let outages = [site.outage(1800), site.outage(1800)];
    assert!(outages[0] <= 6 * FAILOVER && outages[1] <= 2 * FAILOVER, "{outages:?}");
    site.set_dead(1, false);
    assert_eq!((site.outage(1000), site.best()), (Duration::ZERO, 1));
}

#[test]
fn trace_doubts_an_exit_that_gets_only_streams_without_replies() {
    let mut site = Site::new(INTERNET, |_| {});
    site.mesh.hosts[1].outside.is_one_way = true;
    for is_dead in [true, false] {
        site.set_dead(1, is_dead);
        site.outage(10);
        let health = site.mesh.hosts[1].engine.networks.own_health([198, 51, 100, 9].into());
        assert_eq!((health.unwrap().failing, site.best()), (is_dead, 1));
    }
}

#[test]
fn flapping_gateway_causes_few_outages() {
    let mut site = Site::new(LAN, |_| {});
    let mut flap = |times: u32| -> Duration {
        let half = |number: u32| {
            site.set_dead(1, number.is_multiple_of(2));
            site.outage(20)
        };
        (0..2 * times).map(half).sum()
    };
    assert!(flap(3) <= 3 * FAILOVER);
    assert_eq!(flap(20), Duration::ZERO);
}

#[test]
fn priority_counts_before_cost_and_cost_before_the_name() {
    for spare in [1, 2] {
        let first: fn(&mut Settings) =
            |it| it.metered = if it.nickname == "h1" { Metered::Always } else { Metered::Never };
        let second: fn(&mut Settings) =
            |it| it.metered = if it.nickname == "h2" { Metered::Always } else { Metered::Never };
        let mut site = Site::new(LAN, if spare == 1 { first } else { second });
        site.announce([None, None]);
        assert_eq!((site.outage(20), site.best()), (Duration::ZERO, 3 - spare));
        site.announce([1, 2].map(|host| (host == spare).then_some(99)));
        assert_eq!((site.outage(20), site.best()), (Duration::ZERO, spare));
    }
}

#[test]
fn nearer_of_two_equal_gateways_is_preferred() {
    for far in [1, 2] {
        let mut site = Site::new(LAN, |_| {});
        site.announce([None, None]);
        // Its packets take a relay.
        site.mesh.underlay.losses.insert([3, far], 1.0);
        site.mesh.start_talking(3, far);
        site.mesh.run(30);
        assert!(site.mesh.passes(3, far));
        assert_eq!(site.best(), 3 - far);
    }
}

#[test]
fn target_that_never_answers_is_reported_and_changes_nothing() {
    let mut site = Site::new(INTERNET, |_| {});
    site.mesh.configure = with_target;
    site.mesh.restart(1);
    site.mesh.hosts[1].outside.has_mute_targets = true;
    site.mesh.run(300);
    assert_eq!((site.outage(120), site.best()), (Duration::ZERO, 1));
    assert!(
        site.problems(1).contains("198.51.100.7 does not answer, so it is ignored"),
        "{}",
        site.problems(1)
    );
}

#[test]
fn metered_spare_soon_finds_a_target_that_it_has_missed_from_the_start() {
    let mut site = Site::new(INTERNET, |settings| {
        with_target(settings);
        settings.metered = if settings.nickname == "h2" { Metered::Always } else { Metered::Never };
    });
    site.mesh.restart(2);
    site.set_dead(2, true);
    site.mesh.run(100);
    assert!(site.problems(2).contains("so it is ignored"), "{}", site.problems(2));
    site.set_dead(2, false);
    site.mesh.run(60);
    assert_eq!(site.problems(2), "");
}

#[test]
fn sleeping_lan_is_no_problem_and_works_as_soon_as_a_machine_wakes() {
    let mut site = Site::new(LAN, |_| {});
    [1, 2].into_iter().for_each(|host| site.mesh.hosts[host].outside.is_asleep = true);
    site.mesh.run(600);
    assert_eq!([0, 1, 2, 3].map(|host| site.problems(host)), [""; 4]);
    assert_eq!((site.outage(20), site.best()), (Duration::ZERO, 1));
}

#[test]
fn best_of_gateways_that_have_all_failed_stays_in_use() {
    let mut site = Site::new(LAN, |_| {});
    [1, 2].into_iter().for_each(|host| site.set_dead(host, true));
    site.outage(120);
    assert_eq!(site.best(), 1);
    assert!(site.problems(3).contains("no gateway is better"), "{}", site.problems(3));
    site.set_dead(2, false);
    assert!(site.outage(60) <= FAILOVER);
}

#[test]
fn standby_that_knows_no_living_machine_still_stands_in() {
    let mut site = Site::new(LAN, |_| {});
    site.mesh.hosts[2].outside.is_asleep = true;
    assert_eq!(site.outage(120), Duration::ZERO);
    site.set_dead(1, true);
    assert!(site.outage(60) <= FAILOVER);
}

#[test]
fn gateway_finds_a_neighbour_after_one_short_flow_at_any_time() {
    for pause in 0..8 {
        let mut site = Site::new(LAN, |_| {});
        site.mesh.restart(1);
        site.mesh.hosts[1].outside.lacks_neighbours = true;
        site.announce([Some(1), Some(2)]);
        site.mesh.run(55 + pause);
        let evidence = |site: &Site| {
            let node = &site.mesh.hosts[1].engine.mesh.node;
            node.reach(node.name(), site.network).evidence
        };
        assert_eq!(evidence(&site), Evidence::None);
        assert!(site.mesh.hosts[1].outside.forward(site.network, site.mesh.now));
        site.mesh.run(10);
        assert!(matches!(evidence(&site), Evidence::Neighbour(_)), "after {pause} s");
    }
}

#[test]
fn exit_fails_for_a_second_silent_server_but_not_for_one() {
    let mut site = Site::new(INTERNET, |_| {});
    site.mesh.hosts[1].outside.dead.insert(site.network);
    site.mesh.hosts[1].outside.only_server = Some([0, 0, 0, 1].into());
    assert_eq!(site.outage(60), Duration::from_secs(60));
    site.mesh.hosts[1].outside.only_server = Some([0, 0, 0, 2].into());
    assert!(site.outage(30) <= FAILOVER);
}
