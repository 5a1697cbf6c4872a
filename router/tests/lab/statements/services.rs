//! Connections to a Service. A node translates the Service's address and port before it applies policies.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use super::cluster::{Cluster, PODS, X, Y};
use crate::harness::{PATIENCE, eventually};
use crate::outside::{bind, counted};
use crate::probe::{Attempt, Family, Kind, assert_verdicts};

/// The Service's addresses and port, which no Pod has. The Service leads to port 80 of x/b.
const ADDRESSES: [(Family, &str); 2] = [(Family::V4, "10.96.0.10"), (Family::V6, "fd00:96::10")];
const PORT: u16 = 8000;
/// The index of x/b in [`PODS`].
const BACKEND: usize = 1;

/// The clients: x/a on the other node, y/a on the same node as x/b, and y/b on the other node.
const CLIENTS: [usize; 3] = [0, 2, 3];

#[test]
fn policies_apply_to_the_pods_behind_a_service_and_their_ports() {
    let mut cluster = Cluster::up("services");
    translate(&cluster);
    for (family, service) in ADDRESSES {
        for kind in [Kind::Tcp, Kind::Udp] {
            let service: IpAddr = service.parse().expect("an address");
            let length = if service.is_ipv4() { 32 } else { 128 };
            let protocol = if kind == Kind::Tcp { "TCP" } else { "UDP" };
            let from_a = |port: u16| {
                format!(
                    "{{podSelector: {{}}, ingress: [{{from: [{{podSelector: {{matchLabels: {{pod: a}}}}}}], \
                     ports: [{{port: {port}, protocol: {protocol}}}]}}]}}"
                )
            };
            let to = |peer: &str, port: u16| {
                format!(
                    "{{podSelector: {{}}, policyTypes: [Egress], egress: [{{to: [{peer}], \
                     ports: [{{port: {port}, protocol: {protocol}}}]}}]}}"
                )
            };
            let block = format!("{{ipBlock: {{cidr: '{service}/{length}'}}}}");
            let of_x = "{namespaceSelector: {matchLabels: {ns: x}}}";
            for (what, namespace, spec, expected) in [
                ("open", Y, "{podSelector: {}, ingress: [{}]}".to_owned(), [true; 3]),
                // The backend's node sees the address of the client, and not that of the node that translates.
                ("ingress on the Pod's port", X, from_a(80), [true, false, false]),
                ("ingress on the Service's port", X, from_a(PORT), [false; 3]),
                ("egress to the Pod's port", Y, to(of_x, 80), [true; 3]),
                ("egress to the Service's port", Y, to(of_x, PORT), [true, false, false]),
                ("egress to the Service's address", Y, to(&block, 80), [true, false, false]),
            ] {
                cluster.set_policies(&[(namespace, spec)]);
                let arrives = cluster.address(BACKEND, family);
                let target = SocketAddr::new(service, PORT);
                let attempts = CLIENTS.map(|from| Attempt { from, target, arrives, kind });
                let what = format!("{what}, {kind:?}, {family:?}");
                assert_verdicts(&cluster.ask(&attempts), &expected, &what);
            }
        }
    }
}

/// A resolver sends two queries from one port. While the first one waits for a MAC address, it is not tracked yet, so the
/// second one can get another endpoint.
#[test]
fn queries_from_one_port_are_answered_by_different_endpoints() {
    const CLIENT: usize = 2;
    let mut cluster = Cluster::up("queries");
    translate(&cluster);
    cluster.set_policies(&[(Y, "{podSelector: {}, policyTypes: [Ingress]}".to_owned())]);
    let lab = &cluster.lab;
    let netns = |pod: usize| cluster.netns(PODS[pod].0, PODS[pod].1, PODS[pod].2);
    let receive = |what: &str, socket: &UdpSocket| {
        let mut buffer = [0; 2];
        eventually(what, PATIENCE, || socket.recv_from(&mut buffer).map_err(|it| it.to_string()))
    };
    for (family, address) in ADDRESSES {
        let service = SocketAddr::new(address.parse().expect("an address"), 53);
        let backend = cluster.address(BACKEND, family);
        let ip = if backend.is_ipv4() { "ip" } else { "ip6" };
        // The length of a query chooses the endpoint.
        let endpoints = [1, 2].map(|length: u16| {
            let (to, length) = (SocketAddr::new(backend, 5300 + length), 8 + length);
            let rule =
                format!("{ip} daddr {address} udp length {length} counter dnat {ip} to {to}");
            lab.shell(2, &format!("nft 'add rule inet service to {rule}'"));
            bind(&netns(BACKEND), backend, to.port())
        });
        let translated = || counted(lab, 2, "inet service to");
        let (client, before) =
            (bind(&netns(CLIENT), cluster.address(CLIENT, family), 0), translated());
        lab.shell(2, &format!("ip neigh replace {backend} dev weft nud incomplete"));
        for query in ["a", "aa"] {
            client.send_to(query.as_bytes(), service).expect("a route");
        }
        eventually("two translations", PATIENCE, || match translated() - before {
            2 => Ok(()),
            other => Err(other.to_string()),
        });
        let mac =
            format!("$(ip -n {} -br link | awk '/@/ && /UP/ {{ print $3 }}')", netns(BACKEND));
        lab.shell(2, &format!("ip neigh replace {backend} dev weft lladdr {mac} nud reachable"));
        for endpoint in &endpoints {
            let (length, from) = receive("a query", endpoint);
            endpoint.send_to(&vec![0; length], from).expect("a route");
        }
        let mut replies = [(); 2].map(|()| receive("a reply", &client));
        replies.sort_unstable();
        assert_eq!(replies, [(1, service), (2, service)]);
    }
}

/// Makes both nodes translate the Service's address, as kube-proxy does, and makes each client use its node as
/// default gateway.
fn translate(cluster: &Cluster) {
    let mut rules =
        "table inet service { chain to { type nat hook prerouting priority dstnat;".to_owned();
    for (family, service) in ADDRESSES {
        let backend = SocketAddr::new(cluster.address(BACKEND, family), 80);
        let ip = if backend.is_ipv4() { "ip" } else { "ip6" };
        for protocol in ["tcp", "udp"] {
            rules.push_str(&format!(
                "{ip} daddr {service} {protocol} dport {PORT} dnat {ip} to {backend};"
            ));
        }
    }
    rules.push_str("}; }");
    for host in [1, 2] {
        cluster.lab.ok(["exec", &host.to_string(), "nft", &rules]);
    }
    for client in CLIENTS {
        let (namespace, name, host) = PODS[client];
        let netns = cluster.netns(namespace, name, host);
        for (family, _) in ADDRESSES {
            let node = cluster.address(Cluster::host(host), family).to_string();
            let number = host.to_string();
            cluster
                .lab
                .ok(["exec", &number, "ip", "-n", &netns, "route", "add", "default", "via", &node]);
        }
    }
}
