//! Statements about connections: replies, ICMP errors, traffic of nodes, neighbour discovery, and changes of labels.

use std::net::{SocketAddr, UdpSocket};

use super::cluster::{Cluster, PODS, X, Y};
use super::{ISOLATED, NO_INGRESS, OPEN};
use crate::harness::{PATIENCE, eventually};
use crate::probe::{Attempt, Family, Kind, assert_verdicts, open};

const FAMILIES: [Family; 2] = [Family::V4, Family::V6];
const CLOSED: &str = "{podSelector: {}, policyTypes: [Ingress, Egress]}";

#[test]
fn replies_and_icmp_errors_pass_and_pings_match_no_port() {
    let mut cluster = Cluster::up("answers");
    // Deny ingress to x and egress from y.
    let closed = [
        (X, "{podSelector: {}}".to_owned()),
        (Y, "{podSelector: {}, policyTypes: [Egress]}".to_owned()),
    ];
    cluster.set_policies(&closed);
    for family in FAMILIES {
        // C1: replies of y to x pass.
        for kind in [Kind::Tcp, Kind::Udp] {
            let expected = ["-X..", "X-..", "XX-X", "XXX-"];
            cluster.await_matrix("replies", kind, 80, family, &expected);
        }
        // ICMP errors about allowed packets pass, from the other node and from the same one.
        for to in [2, 3] {
            eventually("an ICMP error", PATIENCE, || port_unreachable(&cluster, 0, to, family));
        }
        // R14: policies apply to an echo request as to any other packet, and its reply passes.
        assert!(ping(&cluster, 0, 2, family), "{family:?}");
        assert_ping_denied(&cluster, 2, [2, 0], family);
        await_echo_dropped(&cluster, 2, "y/a", "x/a");
    }
    // An echo request has no port, so a rule with ports does not match it.
    cluster.set_policies(&[(Y, "{podSelector: {}, ingress: [{ports: [{port: 80}]}]}".to_owned())]);
    for family in FAMILIES {
        assert_ping_denied(&cluster, 1, [0, 3], family);
    }
    await_echo_dropped(&cluster, 1, "x/a", "y/b");
    let from_x =
        "{podSelector: {}, ingress: [{from: [{namespaceSelector: {matchLabels: {ns: x}}}]}]}";
    cluster.set_policies(&[(Y, from_x.to_owned())]);
    for family in FAMILIES {
        assert!(ping(&cluster, 0, 3, family), "{family:?}");
        assert_ping_denied(&cluster, 1, [2, 3], family);
    }
}

#[test]
fn policies_exempt_the_own_node_and_neighbour_discovery() {
    let mut cluster = Cluster::up("nodes");
    let (a, b) = (0, 1);
    let [h1, h2] = [1, 2].map(Cluster::host);
    let ask = |cluster: &mut Cluster, pairs: &[(usize, usize)], family| {
        let attempt = |&(from, to): &(usize, usize)| {
            let arrives = cluster.address(to, family);
            Attempt { from, target: SocketAddr::new(arrives, 80), arrives, kind: Kind::Tcp }
        };
        let attempts: Vec<_> = pairs.iter().map(attempt).collect();
        cluster.ask(&attempts)
    };
    cluster.set_policies(&[(X, CLOSED.to_owned())]);
    // C14: a Pod can resolve the MAC address of another Pod, even if policies deny connections between them.
    for pod in [0, 3] {
        let (namespace, name, host) = PODS[pod];
        let netns = cluster.netns(namespace, name, host);
        cluster.lab.ok(["exec", &host.to_string(), "ip", "-n", &netns, "neigh", "flush", "all"]);
    }
    for family in FAMILIES {
        // A probe counts as denied only if its packet reached a host. Before that, the client must have resolved the
        // neighbour.
        cluster.await_matrix("neighbours", Kind::Tcp, 80, family, &ISOLATED);
        // C2: a Pod and its own node reach each other. A Pod and another node do not.
        let pairs =
            [(h1, a), (a, h1), (h2, b), (b, h2), (h2, a), (a, h2), (h1, b), (b, h1), (h1, h2)];
        let expected = [true, true, true, true, false, false, false, false, true];
        assert_verdicts(&ask(&mut cluster, &pairs, family), &expected, &format!("{family:?}"));
    }
    for (statement, spec, expected) in [
        ("R1", "{podSelector: {}, ingress: [{}]}", [true, true]),
        ("R5", "{podSelector: {}, ingress: [{from: [{namespaceSelector: {}}]}]}", [true, false]),
    ] {
        cluster.set_policies(&[(X, spec.to_owned())]);
        for family in FAMILIES {
            let got = ask(&mut cluster, &[(2, a), (h2, a)], family);
            assert_verdicts(&got, &expected, &format!("{statement}, {family:?}"));
        }
    }
    // R6: an `ipBlock` can select a node.
    for family in FAMILIES {
        let node = cluster.address(h2, family);
        let cidr = format!("'{node}/{}'", if node.is_ipv4() { 32 } else { 128 });
        let spec =
            format!("{{podSelector: {{}}, ingress: [{{from: [{{ipBlock: {{cidr: {cidr}}}}}]}}]}}");
        cluster.set_policies(&[(X, spec)]);
        let got = ask(&mut cluster, &[(2, a), (h2, a)], family);
        assert_verdicts(&got, &[false, true], &format!("{family:?}"));
    }
}

#[test]
fn policies_follow_changes_of_pod_and_namespace_labels() {
    let mut cluster = Cluster::up("labels");
    let clients = "{podSelector: {}, ingress: [{from: [{namespaceSelector: {matchLabels: {team: t}}, \
                   podSelector: {matchLabels: {role: client}}}]}]}";
    cluster.set_policies(&[(X, clients.to_owned())]);
    let from_ya = ["-X..", "X-..", "..-.", "XX.-"];
    let check = |cluster: &mut Cluster, what: &str, expected: [&str; 4]| {
        for family in FAMILIES {
            cluster.await_matrix(what, Kind::Tcp, 80, family, &expected);
        }
    };
    check(&mut cluster, "no Pod has the labels", NO_INGRESS);
    cluster.label_namespace(Y, &[("team", "t")]);
    cluster.relabel(2, &["role=client"]);
    check(&mut cluster, "a Pod and its namespace have them", from_ya);
    cluster.label_namespace(Y, &[]);
    check(&mut cluster, "the namespace has lost its label", NO_INGRESS);
    cluster.label_namespace(Y, &[("team", "t")]);
    check(&mut cluster, "the namespace has its label again", from_ya);
    cluster.relabel(2, &[]);
    check(&mut cluster, "the Pod has lost its label", NO_INGRESS);
    // The same for a Pod that the policy selects.
    cluster.set_policies(&[(X, "{podSelector: {matchLabels: {role: server}}}".to_owned())]);
    check(&mut cluster, "no Pod is selected", OPEN);
    cluster.relabel(0, &["role=server"]);
    check(&mut cluster, "one Pod is selected", ["-...", "X-..", "X.-.", "X..-"]);
    cluster.relabel(0, &[]);
    check(&mut cluster, "no Pod is selected any more", OPEN);
}

/// Sends a datagram to a port without a listener. Returns an error unless the sender is told that the port is closed.
fn port_unreachable(
    cluster: &Cluster,
    from: usize,
    to: usize,
    family: Family,
) -> Result<(), String> {
    let (namespace, name, host) = PODS[from];
    let namespace = open(&cluster.netns(namespace, name, host));
    let target = SocketAddr::new(cluster.address(to, family), 82);
    let any = SocketAddr::new(if target.is_ipv4() { [0; 4].into() } else { [0_u16; 8].into() }, 0);
    let outcome = namespace.run(|| {
        let socket = UdpSocket::bind(any)?;
        socket.connect(target)?;
        socket.set_read_timeout(Some(std::time::Duration::from_millis(500)))?;
        socket.send(b"probe")?;
        socket.recv(&mut [0; 16])
    });
    match outcome.expect("the namespace can be entered") {
        Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => Ok(()),
        other => Err(format!("{other:?}")),
    }
}

/// Returns whether a Pod gets a reply to a ping.
fn ping(cluster: &Cluster, from: usize, to: usize, family: Family) -> bool {
    let (namespace, name, host) = PODS[from];
    let address = cluster.address(to, family).to_string();
    let ping = ["ping", "-n", "-c", "2", "-i", "0.2", "-W", "1", &address];
    cluster.lab.podexec(host, &format!("{namespace}{name}"), &ping).code == 0
}

/// Checks that host `at` drops the pings from one Pod to another.
#[track_caller]
fn assert_ping_denied(cluster: &Cluster, at: usize, [from, to]: [usize; 2], family: Family) {
    let (namespace, name, host) = PODS[from];
    let address = cluster.address(to, family).to_string();
    cluster.lab.assert_ping_denied(at, (host, &format!("{namespace}{name}")), &address);
}

/// Waits until a host's `weft policy drops` shows an echo request from one Pod to another.
#[track_caller]
fn await_echo_dropped(cluster: &Cluster, host: usize, from: &str, to: &str) {
    cluster.lab.await_drop(host, "a dropped echo", |drop| {
        drop["source_pod"] == from
            && drop["destination_pod"] == to
            && drop["protocol"].as_str().is_some_and(|name| name.starts_with("ICMP"))
    });
}
