//! Tests of Pods whose interface is gone.

use weft_desired::host::{HostEvent, PortNews};
use weft_layout::host_ifname;

use super::*;

/// An engine with its disk.
struct Node {
    engine: Engine,
    disk: BTreeMap<Kind, Saved>,
}

impl Node {
    /// Starts a node with the Pods `veth`, whose caller creates Weft's veth, `plain`, whose caller does not say so, and
    /// `external`.
    fn new() -> Self {
        let mut node = Self { engine: founder(1, Restored::default()), disk: BTreeMap::new() };
        node.attach(AttachRequest { hairpin: Some(true), ..request("veth") }, 0).unwrap();
        node.attach(request("plain"), 0).unwrap();
        node.attach(AttachRequest { external: true, ..request("external") }, 0).unwrap();
        node
    }

    fn attach(&mut self, request: AttachRequest, second: u64) -> Result<AttachReply, ErrorBody> {
        let call = attach(&mut self.engine, request, at(second));
        drain(&mut self.engine, &mut self.disk, at(second));
        call.reply()
    }

    fn report(&mut self, pod: &str, news: PortNews, second: u64) {
        self.engine
            .handle_host(HostEvent::Ports(vec![(host_ifname(pod, "eth0"), news)]), at(second));
        drain(&mut self.engine, &mut self.disk, at(second));
    }

    fn restart(&mut self, host: Option<HostAtStart>) {
        self.engine = founder(1, Restored { host, ..restored(&self.disk) });
    }

    /// Returns the Pods at a time.
    fn pods(&mut self, second: u64) -> Vec<String> {
        self.engine.handle_timeout(at(second));
        drain(&mut self.engine, &mut self.disk, at(second));
        let pods: Vec<_> = self.engine.pods.iter().map(|it| it.container.clone()).collect();
        assert_eq!(self.engine.mesh.node.allocations().count(), pods.len());
        pods
    }
}

const PRESENT: PortNews = PortNews::Present { hairpin: Some(false), mtu: None };

#[test]
fn interface_that_never_appears_is_released_only_if_it_was_promised() {
    let mut node = Node::new();
    node.report("veth", PortNews::Missing, 0);
    node.report("plain", PortNews::Missing, 0);
    assert_eq!(node.pods(59), ["external", "plain", "veth"]);
    assert_eq!(node.pods(60), ["external", "plain"]);
    assert_eq!(node.pods(9999), ["external", "plain"]);
    assert!(
        node.engine
            .status(at(9999))
            .warnings
            .concat()
            .contains("no longer exist (number of Pods: 1)")
    );
}

#[test]
fn interface_that_was_seen_is_released_unless_it_returns() {
    let mut node = Node::new();
    for pod in ["veth", "plain"] {
        node.report(pod, PRESENT, 0);
        node.report(pod, PortNews::Missing, 5);
    }
    node.report("veth", PRESENT, 5);
    assert_eq!(node.pods(6), ["external", "veth"]);
}

#[test]
fn repeated_request_has_time_for_a_new_interface() {
    let mut node = Node::new();
    node.report("veth", PRESENT, 0);
    node.report("veth", PortNews::Missing, 5);
    node.attach(AttachRequest { hairpin: Some(true), ..request("veth") }, 5).unwrap();
    assert_eq!(node.pods(30), ["external", "plain", "veth"]);
}

#[test]
fn successor_gets_a_fixed_address_as_soon_as_the_interface_is_gone() {
    let mut node = Node::new();
    let ips = node.engine.select(&query("veth"))[0].ips.clone();
    let successor = || AttachRequest { ips: ips.clone(), ..request("successor") };
    node.report("veth", PRESENT, 0);
    assert!(node.attach(successor(), 1).is_err());
    node.report("veth", PortNews::Missing, 2);
    assert_eq!(node.attach(successor(), 2).unwrap().attachment.ips, ips);
}

#[test]
fn start_releases_only_pods_that_are_certainly_gone() {
    let veth = BTreeSet::from([host_ifname("veth", "eth0")]);
    let host = |is_new_boot, is_new_bridge, interfaces| {
        Some(HostAtStart { is_new_boot, is_new_bridge, interfaces, ..HostAtStart::default() })
    };
    for (host, left) in [
        (None, &["external", "plain", "veth"][..]),
        (host(false, false, BTreeSet::new()), &["external", "plain", "veth"]),
        (host(false, true, veth), &["external", "plain", "veth"]),
        (host(false, true, BTreeSet::new()), &["external", "plain"]),
        (host(true, true, BTreeSet::new()), &["plain"]),
    ] {
        let mut node = Node::new();
        node.restart(host.clone());
        assert_eq!(node.pods(0), left, "{host:?}");
    }
}

#[test]
fn port_of_an_earlier_release_is_recorded_when_it_is_seen() {
    let mut node = Node::new();
    node.report("plain", PRESENT, 0);
    node.restart(Some(HostAtStart { is_new_bridge: true, ..HostAtStart::default() }));
    assert_eq!(node.pods(0), ["external"]);
}

#[test]
fn pod_with_a_label_of_an_earlier_release_stays_with_a_warning() {
    let mut stored = restored(&Node::new().disk);
    stored.attachments[0].labels.insert("app".into(), "db,tier=back".into());
    let mut engine = founder(1, stored);
    engine.settle(at(1));
    let problems = engine.problems(at(1));
    let warning = problems.iter().find(|it| it.code == "invalid-pod").unwrap();
    assert!(
        warning.to_string().contains("the label app: \"db,tier=back\" is no value of a label"),
        "{warning:?}"
    );
    assert_eq!(engine.policy.state().cluster.pods.len(), 3);
}

#[test]
fn tunnels_wait_for_the_first_rules_only_after_a_flush() {
    for (has_policies, is_new_bridge, links) in
        [(false, false, 0), (true, false, 1), (false, true, 1)]
    {
        let host = Some(HostAtStart { has_policies, is_new_bridge, ..HostAtStart::default() });
        let mut engine = founder(1, Restored { host, ..Restored::default() });
        engine.mesh.handle_admitted(&link(1, 2, false, 5, 1), at(0));
        drain_except(&mut engine, &mut BTreeMap::new(), at(0), |it| {
            matches!(it, Output::Policy { .. })
        });
        engine.take_tables_changed();
        assert_eq!(engine.table_plan().links.len(), links);

        engine.policy.handle_event(enforced(engine.policy.last_order()));
        engine.settle(at(0));
        assert!(engine.take_tables_changed() || links == 1);
        assert_eq!(engine.table_plan().links.len(), 1);
    }
}
