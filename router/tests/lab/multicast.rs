//! Multicast goes to the nodes whose Pods joined the group, and to no others.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;

use serde_json::json;
use weft_netio::netns::Netns;

use crate::harness::{Lab, PATIENCE, eventually};
use crate::policies::{apply, pod, policy};

// The groups of ROS 2, of Hazelcast, of a whole site, and of mDNS in both address families.
const ROS: &str = "239.255.0.1";
const HAZELCAST: &str = "224.2.2.3";
const SITE: &str = "ff05::1:3";
const MDNS: [&str; 2] = ["224.0.0.251", "ff02::fb"];

/// The number of datagrams in a stream.
const STREAM: u32 = 500;
/// The limit for frames of other traffic that may arrive at the same time.
const OTHER: f64 = 20.0;

/// A UDP socket in a Pod.
struct Endpoint(UdpSocket);

impl Endpoint {
    /// Opens a socket and joins `groups`.
    fn new(lab: &Lab, host: usize, pod: &str, groups: &[&str]) -> Self {
        let namespace = Netns::open(&Path::new("/run/netns").join(lab.pod_namespace(host, pod)));
        let open = || {
            let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 5007))?;
            socket.set_nonblocking(true)?;
            Ok::<_, std::io::Error>(socket)
        };
        let socket = namespace.and_then(|namespace| namespace.run(open)?);
        let endpoint = Self(socket.expect("a socket in the Pod"));
        groups.iter().for_each(|group| endpoint.join(group));
        endpoint
    }

    fn join(&self, group: &str) {
        let joined = match group.parse().expect("an address") {
            IpAddr::V4(group) => self.0.join_multicast_v4(&group, &Ipv4Addr::UNSPECIFIED),
            IpAddr::V6(group) => self.0.join_multicast_v6(&group, 0),
        };
        joined.unwrap_or_else(|error| panic!("cannot join {group}: {error}"));
    }

    fn leave(&self, group: &str) {
        let group: Ipv4Addr = group.parse().expect("an IPv4 address");
        self.0.leave_multicast_v4(&group, &Ipv4Addr::UNSPECIFIED).expect("it was joined");
    }

    fn send(&self, group: &str) {
        let to = match group.parse().expect("an address") {
            IpAddr::V4(group) => group.to_ipv6_mapped(),
            IpAddr::V6(group) => group,
        };
        self.0.send_to(group.as_bytes(), SocketAddr::from((to, 5007))).expect("it can be sent");
    }

    /// Returns the groups of the datagrams that have arrived.
    fn received(&self) -> BTreeSet<String> {
        let mut groups = BTreeSet::new();
        let mut buffer = [0; 64];
        while let Ok((len, _)) = self.0.recv_from(&mut buffer) {
            groups.insert(String::from_utf8_lossy(&buffer[..len]).into_owned());
        }
        groups
    }
}

/// Sends datagrams to a group until one arrives.
fn await_delivery(from: &Endpoint, to: &Endpoint, group: &str) {
    eventually(&format!("a datagram to {group}"), PATIENCE, || {
        from.send(group);
        if to.received().contains(group) { Ok(()) } else { Err("no datagram arrived".to_owned()) }
    });
}

/// Waits until a host knows the groups that the Pods of other hosts joined.
fn await_groups(lab: &Lab, host: usize, expected: &[(&str, &[&str])]) {
    lab.await_json(host, &["status", "peers", "--json"], "the announced groups", |peers| {
        expected.iter().all(|(nickname, groups)| {
            let mut peers = peers.as_array().into_iter().flatten();
            peers.any(|peer| peer["nickname"] == *nickname && peer["groups"] == json!(groups))
        })
    });
}

/// The number of frames that a host has received from its peers.
const RECEIVED: &str = "weft_dataplane_packets_total{direction=\"in\"}";

fn received_frames(lab: &Lab, host: usize) -> f64 {
    lab.metric(host, RECEIVED).expect("the daemon counts packets")
}

#[test]
fn stream_is_sent_only_to_nodes_with_members() {
    let lab = Lab::mesh("groups");
    for host in 1..=3 {
        lab.pod(host, "a");
    }
    let sender = Endpoint::new(&lab, 1, "a", &[]);
    let member = Endpoint::new(&lab, 2, "a", &[HAZELCAST, ROS, SITE]);
    let other = Endpoint::new(&lab, 3, "a", &[]);
    await_groups(&lab, 1, &[("h2", &[HAZELCAST, ROS, SITE]), ("h3", &[])]);

    for group in [ROS, HAZELCAST, SITE] {
        let before = [received_frames(&lab, 2), received_frames(&lab, 3)];
        (0..STREAM).for_each(|_| sender.send(group));
        lab.await_metric(2, RECEIVED, before[0] + f64::from(STREAM));
        assert_eq!(member.received(), BTreeSet::from([group.to_owned()]));
        let cost = received_frames(&lab, 3) - before[1];
        assert!(cost < OTHER, "{cost} frames of {group} at a node without members");
    }

    // One Pod joins later, and the other one leaves.
    other.join(ROS);
    await_delivery(&sender, &other, ROS);
    member.leave(ROS);
    await_groups(&lab, 1, &[("h2", &[HAZELCAST, SITE]), ("h3", &[ROS])]);
    let before = received_frames(&lab, 2);
    (0..STREAM).for_each(|_| sender.send(ROS));
    await_delivery(&sender, &other, ROS);
    let cost = received_frames(&lab, 2) - before;
    assert!(cost < OTHER, "{cost} frames at a node whose Pod left the group");

    // Membership reports are not sent to other nodes. They are counted as dropped.
    assert!(lab.metric(2, "weft_dataplane_drops_total{reason=\"membership\"}") > Some(0.0));
    assert!(lab.metric(1, "weft_dataplane_drops_total{reason=\"no_listener\"}") >= Some(0.0));
}

#[test]
fn mdns_queries_reach_members_on_every_node() {
    let lab = Lab::up("mdns", 3);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1"]);
    lab.pod(1, "a");
    lab.pod(2, "a");
    let member = Endpoint::new(&lab, 1, "a", &MDNS);
    let client = Endpoint::new(&lab, 2, "a", &[]);
    for group in MDNS {
        await_delivery(&client, &member, group);
    }

    // A node that comes later learns the groups without a new report.
    lab.launch(3, &["h2"]);
    lab.pod(3, "a");
    let late = Endpoint::new(&lab, 3, "a", &[]);
    for group in MDNS {
        await_delivery(&late, &member, group);
    }
}

#[test]
fn pod_without_egress_can_join_groups() {
    let lab = Lab::pair("noegress", &[]);
    pod(&lab, 1, "talker", &["app=talker"]);
    pod(&lab, 2, "listener", &["app=listener"]);
    let spec = "{podSelector: {matchLabels: {app: listener}}, policyTypes: [Egress]}";
    apply(&lab, &policy("noegress", spec), 1);
    let member = Endpoint::new(&lab, 2, "listener", &[ROS, SITE]);
    let sender = Endpoint::new(&lab, 1, "talker", &[]);
    await_groups(&lab, 1, &[("h2", &[ROS, SITE])]);
    for group in [ROS, SITE] {
        await_delivery(&sender, &member, group);
    }
}

#[test]
fn restarted_daemon_learns_the_groups_of_its_pods_again() {
    let lab = Lab::pair("regroup", &[]);
    lab.pod(1, "a");
    lab.pod(2, "a");
    let member = Endpoint::new(&lab, 2, "a", &[ROS]);
    let sender = Endpoint::new(&lab, 1, "a", &[]);
    await_delivery(&sender, &member, ROS);
    await_groups(&lab, 1, &[("h2", &[ROS])]);
    lab.ok(["kill", "2", "-9"]);
    // With multicast snooping, the bridge would not forward reports and neighbour discovery to all ports that need
    // them.
    let snoop = ["ip", "link", "set", "weft", "type", "bridge", "mcast_snooping", "1"];
    assert_eq!(lab.exec(2, &snoop).code, 0);
    lab.launch(2, &["h1"]);
    let bridge = lab.exec(2, &["ip", "-details", "link", "show", "weft"]).stdout;
    assert!(bridge.contains("mcast_snooping 0"), "{bridge}");
    await_delivery(&sender, &member, ROS);
    // The new daemon asked for these reports. The Pod does not send any by itself.
    lab.await_metric(2, "weft_multicast_groups", 1.0);
    await_groups(&lab, 1, &[("h2", &[ROS])]);
    await_delivery(&sender, &member, ROS);
}

#[test]
fn link_local_group_reaches_a_member_on_a_node_without_a_connection() {
    const VRRP: &str = "224.0.0.18";
    let lab = Lab::up("vrrp", 4);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1"]);
    for host in [3, 4] {
        lab.nat(host, weft_lab::Nat::Restricted).expect("the NAT is set up");
        lab.launch(host, &["h1", "--metered", "on"]);
        lab.pod(host, "a");
    }
    let (sender, member) = (Endpoint::new(&lab, 3, "a", &[]), Endpoint::new(&lab, 4, "a", &[VRRP]));
    await_groups(&lab, 3, &[("h4", &[VRRP])]);
    let connections = lab.json(3, &["status", "connections", "--json"]).expect("the daemon runs");
    assert!(
        connections.as_array().is_some_and(|all| all.iter().all(|it| it["nickname"] != "h4")),
        "{connections}"
    );
    // A query is often sent only once.
    sender.send(VRRP);
    eventually("the first datagram", PATIENCE, || {
        member.received().contains(VRRP).then_some(()).ok_or(String::new())
    });
}
