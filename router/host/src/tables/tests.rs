//! Snapshots of whole rulesets. After an intended change, run the tests with `INSTA_UPDATE=always`, and review the difference.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use weft_desired::host::HostState;
use weft_desired::networks::NetworkState;
use weft_layout::{Mac, TAP_NAME};
use weft_policy::nft::{self, Gateway, Port, Ruleset, Table};
use weft_policy::{Cluster, Family};

use super::*;

const BRIDGE: &str = "weft";
const HOST: Mac = Mac::new([0x0a, 0x59, 0, 0, 0, 1]);
const POD: [u8; 6] = [0x0a, 0x58, 10, 32, 0, 2];

fn all<T: std::str::FromStr<Err: std::fmt::Debug>, C: FromIterator<T>>(text: &str) -> C {
    text.split(' ').map(|word| word.parse().unwrap()).collect()
}

fn ranges() -> Vec<IpNet> {
    all("10.32.0.0/12 fd00:77::/48")
}

fn script(tables: impl IntoIterator<Item = Table>) -> String {
    tables.into_iter().map(|table| table.linked().transaction_from(None).to_string()).collect()
}

#[test]
fn host_with_an_isolated_pod() {
    let text = "
{apiVersion: v1, kind: Pod, metadata: {name: db, labels: {app: db}}, status: {podIPs: [{ip: 10.32.0.2}, {ip: 'fd00:77::2'}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}, status: {podIP: 10.40.0.2}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db}
spec:
  podSelector: {matchLabels: {app: db}}
  ingress: [{from: [{podSelector: {matchLabels: {app: web}}}], ports: [{port: 5432}]}]
  egress: [{to: [{ipBlock: {cidr: 192.168.1.0/24}}]}]
";
    let mut cluster = Cluster::default();
    cluster.add(weft_policy::parse("test", text).unwrap().objects).unwrap();
    let port = Port {
        mac: POD,
        addresses: all("10.32.0.2 fd00:77::2"),
        prefixes: all("192.168.9.0/24"),
        external: false,
        is_wired: true,
        is_chained: false,
    };
    let ports = BTreeMap::from([("wv0000000001".to_owned(), port)]);
    let gateway =
        Gateway { addresses: all("10.32.0.1 fd00:77::1"), exposed_to: all("192.168.1.0/24") };
    let mut policies = Ruleset::compile(&cluster, BRIDGE, |pod| pod.name == "db")
        .with_gateway(BRIDGE, &ranges(), &gateway, &BTreeSet::new())
        .with_prefixes(&ports, None);
    add_dns_port(&mut policies, &gateway.addresses);
    insta::assert_snapshot!(
        script([nft::ports(&ports), latch()]) + &policies.transaction_from(None).to_string()
    );
}

#[test]
fn host_that_translates_for_containers() {
    let host = HostState {
        addresses: all("10.32.0.1/12 fd00:77::1/48"),
        masquerade: true,
        exempt: all("10.32.0.7"),
        published: Some(vec![("8080:80".parse().unwrap(), [10, 32, 0, 2].into())]),
        serves_dns: true,
        ..HostState::default()
    };
    let routers =
        crate::forwarding::Routers { ipv4: Some(all("wg0")), ipv6: Some(BTreeSet::new()) };
    let mut table = host_nat(BRIDGE, &ranges(), &host, &routers, true, true);
    pass_to_pods(&mut table, BRIDGE, false);
    insta::assert_snapshot!(script([table, balanced(BRIDGE, &ranges(), &all("10.32.0.9"))]));
}

#[test]
fn gateway_and_exit_node() {
    use weft_desired::networks::{Detours, Sites, Watched};
    let state = NetworkState {
        routes: all::<IpNet, Vec<_>>("172.16.0.0/16 fd01::/64")
            .into_iter()
            .map(|it| (it, None))
            .collect(),
        gateway_to: all("192.168.1.0/24+as=10.201.1.0/24 192.168.2.0/24+keep-addresses"),
        served: vec![("10.201.1.0/24".parse().unwrap(), HOST)],
        returns: all("192.168.5.0/24"),
        guests: all("0.0.0.0/0"),
        exit_prefixes: [("192.168.9.0/24".parse().unwrap(), [10, 32, 0, 2].into())].into(),
        has_exits: true,
        exit_elsewhere: all("10.32.0.2"),
        local_exit_users: all("10.32.0.3"),
        remote_exit_users: all("10.40.0.2"),
        exit_bypass: all("10.32.0.0/12 172.16.0.0/16 192.168.0.0/22 fd00:77::/48"),
        exit_extras: vec![(all("10.32.0.2 10.40.0.2"), all("172.16.9.0/24"))],
        exit_unguarded: all("10.32.0.0/12 192.168.0.0/22 fd00:77::/48"),
        watched: [("192.168.1.0/24", "192.168.1.7"), ("0.0.0.0/0", "203.0.113.254")]
            .map(|(network, sample)| Watched {
                network: network.parse().unwrap(),
                sample: sample.parse().unwrap(),
            })
            .into(),
        detours: Some(Detours { prefixes: all("10.201.1.0/24"), exit_users: all("10.32.0.3") }),
        avoids_kernel_paths: true,
        mtu: Some(1415),
        local: all("10.32.0.1 10.32.0.2 10.32.0.3"),
        sites: Some(Sites {
            own: all("192.168.1.0/24 192.168.2.0/24"),
            others: all("172.16.0.0/16"),
            admitted: all("172.16.0.0/24"),
        }),
        host: Some(HOST),
        ..NetworkState::default()
    };
    let [guards, translations] = networks(BRIDGE, &ranges(), &state, true);
    let tables = [guards, translations, local_networks(&ranges(), &state)];
    insta::assert_snapshot!(script(tables.map(Option::unwrap)));
}

#[test]
fn node_of_kubernetes() {
    let nodes = weft_desired::networks::NodeRoutes {
        own: all("192.0.2.1 2001:db8::1"),
        others: all("192.0.2.2 192.168.7.3 2001:db8::2"),
        for_pods: all("192.0.2.2 192.168.7.3 2001:db8::2"),
        for_host: all("192.168.7.3"),
        masquerades: true,
        mesh_ports: vec![6783],
        control_ports: vec![2379, 2380, 6443],
        ..Default::default()
    };
    let state = NetworkState { host: Some(HOST), nodes: Some(nodes), ..NetworkState::default() };
    insta::assert_snapshot!(script(networks(BRIDGE, &ranges(), &state, true).map(Option::unwrap)));
}

#[test]
fn node_beside_an_old_network_and_gateway_to_services() {
    use weft_desired::networks::{OldNetwork, ServiceGateway};
    let old = OldNetwork {
        ranges: all("10.244.0.0/16"),
        here: all("10.244.1.2"),
        elsewhere: all("10.244.2.2"),
    };
    let services = ServiceGateway { networks: all("10.96.0.0/16"), local_pods: all("10.32.0.2") };
    let state = NetworkState {
        host: Some(HOST),
        old: Some(old),
        services: Some(services),
        ..NetworkState::default()
    };
    insta::assert_snapshot!(script(networks(BRIDGE, &ranges(), &state, true).map(Option::unwrap)));
}

#[test]
fn host_on_a_trusted_network() {
    let (card, ranges) = (Card { name: "eth0".to_owned(), mac: [2, 0, 0, 0, 0, 1] }, ranges());
    let [start, end] = [[10, 40, 0, 0], [10, 40, 0, 255]].map(IpAddr::from);
    let peer = Sender { address: [192, 0, 2, 2].into(), number: 2, is_confirmed: true };
    let (cards, owned) = ([("eth0", Family::V4)], [NumberedRange { start, end, owner: 2 }]);
    let ends = RouteEnds {
        card: &card,
        ranges: &ranges,
        tap: TAP_NAME,
        bridge: HOST.octets(),
        data_plane: [4; 6],
    };
    let hop = NextHop { mac: [2, 0, 0, 0, 0, 2], probes: [6; 6], ranges: vec![(start, end)] };
    let tables = [
        vxlan(BRIDGE, 6784, &cards, &[peer], &owned, Some((&card, &ranges))),
        plain_routes(ends, &[hop]),
    ];
    use weft_layout::rules::{LATCH, NAT, NETWORKS, POLICIES, PORTS, VXLAN};
    let fixed = [LATCH, NAT, NETWORKS, POLICIES, PORTS, VXLAN].map(|table| table.hooks.len());
    let of_routes = script([tables[1].clone()]).matches(" hook ").count();
    assert!(fixed.iter().sum::<usize>() + of_routes <= 24, "decision 55 limits the base chains");
    insta::assert_snapshot!(script(tables));
}
