//! Tests with the kernel, each in its own network namespace. They need root, `nft`, `conntrack`, `ip` and `socat`.

mod intervals;
mod ports;
mod transaction;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;

use weft_desired::host::HostState;
use weft_desired::networks::NetworkState;
use weft_desired::policy::{Basis, PolicyState};
use weft_layout::rules::NAT;
use weft_netio::netns::Netns;
use weft_policy::nft::{Gateway, Port, Ruleset};
use weft_policy::{Cluster, parse};

use super::Options;
use super::kernel::{Damage, Kernel};
use crate::netfilter::conntrack::{Conntrack, Ending, Flow, Usage};
use crate::netfilter::netlink::Netfilter;
use crate::netfilter::transaction::run as nft;
use crate::netfilter::{compare, objects};

/// Runs a test in its own network namespace.
fn alone(test: impl FnOnce() + Send) {
    Netns::unshared().unwrap().run(test).unwrap();
}

/// Runs a line of the shell.
fn shell(line: &str) -> String {
    let output = std::process::Command::new("sh").args(["-euc", line]).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn kernel() -> Kernel {
    let ranges = vec!["10.32.0.0/12".parse().unwrap()];
    Kernel::new(Options { bridge: "weft".to_owned(), ranges, ..Options::default() }, false)
}

/// Returns a host that masquerades all Pods except these.
fn masquerading(exempt: &[IpAddr]) -> HostState {
    let addresses = vec!["10.32.0.1/12".parse().unwrap()];
    HostState { addresses, masquerade: true, exempt: exempt.to_vec(), ..HostState::default() }
}

#[test]
#[ignore = "needs root"]
fn changes_of_the_tables_are_detected_and_named() {
    let cases = [
        ("add table inet weft_policy { flags dormant; }", "table inet weft_policy was disabled"),
        (
            "flush chain bridge weft_ports check_arp",
            "table bridge weft_ports was changed: chain check_arp has 0 rules instead of 8",
        ),
        (
            "insert rule bridge weft_ports check accept",
            "table bridge weft_ports was changed: chain check has 7 rules instead of 6",
        ),
        (
            "delete chain bridge weft_ports to_pods",
            "table bridge weft_ports was changed: chain to_pods is missing",
        ),
        (
            "add chain inet weft_policy more",
            "table inet weft_policy was changed: chain more was added",
        ),
        (
            "flush chain bridge weft_ports drop_mac; add rule bridge weft_ports drop_mac counter accept",
            "table bridge weft_ports was changed: chain drop_mac has another content",
        ),
        (
            "chain inet weft_policy forward { policy drop; }",
            "table inet weft_policy was changed: chain forward has another content",
        ),
        (
            "add element bridge weft_ports ports { wv0123456789 }",
            "table bridge weft_ports was changed: set ports has other elements",
        ),
        (
            "add element inet weft_nat mesh_ip { 192.0.2.0/24 }",
            "table inet weft_nat was changed: set mesh_ip has another content",
        ),
        ("delete table inet weft_policy", "table inet weft_policy was removed"),
        ("delete table bridge weft_ports", "table bridge weft_ports was removed"),
        ("delete table inet weft_nat", "table inet weft_nat was removed"),
    ];
    alone(move || {
        let mut kernel = kernel();
        for (command, expected) in cases {
            kernel.invalidate();
            kernel.enforce(Arc::default()).unwrap();
            kernel.configure_host(&masquerading(&[]), &Default::default()).unwrap();
            // Other tables do not matter.
            nft("table inet other { chain more { accept; }; }").unwrap();
            assert_eq!(kernel.interference(), None, "{command}");
            nft(command).unwrap();
            assert_eq!(
                kernel.interference(),
                Some(Damage::Table(expected.to_owned())),
                "{command}"
            );
        }
    });
}

#[test]
#[ignore = "needs root"]
fn table_for_masquerading_of_an_earlier_daemon_is_removed() {
    alone(|| {
        let tables = || shell("nft list tables");
        kernel().configure_host(&masquerading(&[]), &Default::default()).unwrap();
        assert_eq!(tables(), "table inet weft_nat\n");
        kernel().configure_host(&HostState::default(), &Default::default()).unwrap();
        assert_eq!(tables(), "");
        kernel().configure_host(&masquerading(&[]), &Default::default()).unwrap();
        kernel().remove().unwrap();
        assert_eq!(tables(), "");
    });
}

#[test]
#[ignore = "needs root"]
fn all_tables_return_in_one_transaction() {
    alone(|| {
        let returns = vec!["192.168.2.0/24".parse().unwrap()];
        let host = Some("02:00:00:00:00:01".parse().unwrap());
        let networks = Arc::new(NetworkState { returns, host, ..NetworkState::default() });
        let mut kernel = kernel();
        let state = Arc::new(PolicyState { networks, ..PolicyState::default() });
        kernel.enforce(state.clone()).unwrap();
        kernel.configure_host(&masquerading(&[]), &Default::default()).unwrap();
        nft("flush ruleset").unwrap();
        kernel.invalidate();
        let generation = || compare::generation(&mut Netfilter::default()).unwrap().unwrap();
        let before = generation();
        kernel.enforce(state).unwrap();
        assert_eq!((shell("nft list tables").lines().count(), generation() - before), (4, 1));
    });
}

#[test]
#[ignore = "needs root"]
fn latches_stay_closed_while_newer_policies_are_expected() {
    let manifests = "
{apiVersion: v1, kind: Pod, metadata: {name: a, namespace: x}, status: {podIP: 10.32.0.1}}
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: q, namespace: x}, spec: {podSelector: {}}}
";
    let mut isolated = PolicyState::default();
    isolated.cluster.add(parse("test", manifests).unwrap().objects).unwrap();
    isolated.cluster.pods.iter_mut().for_each(|pod| Arc::make_mut(pod).node = Some(String::new()));
    let addresses = [IpAddr::from([10, 32, 0, 1])].into();
    let (mac, prefixes) = ([0x0a, 0x58, 10, 32, 0, 1], BTreeSet::new());
    let port =
        Port { mac, addresses, prefixes, external: false, is_wired: true, is_chained: false };
    isolated.ports.insert("wv0".to_owned(), port);
    let open = PolicyState { ports: isolated.ports.clone(), ..PolicyState::default() };
    alone(|| {
        shell("ip link add wv0 type veth peer name eth0");
        let is_latched = || !shell("tc filter show dev wv0 egress").is_empty();
        let is_opened = || shell("nft list tables").contains("weft_latch");
        for (saved, stays) in [(&isolated, true), (&open, false)] {
            kernel().enforce(Arc::new(isolated.clone())).unwrap();
            nft("flush ruleset").unwrap();
            let mut next = kernel();
            for (basis, expected) in
                [(Basis::Provisional, (true, false)), (Basis::Stored, (stays, stays))]
            {
                next.enforce(Arc::new(PolicyState { basis, ..saved.clone() })).unwrap();
                next.apply_latches(true);
                assert_eq!((is_latched(), is_opened()), expected, "{basis:?}");
            }
        }
    });
}

#[test]
#[ignore = "needs root"]
fn exempt_addresses_change_without_replacing_the_table() {
    alone(|| {
        let table = || shell("nft -a list table inet weft_nat");
        let handle = |table: &str| table.lines().next().map(str::to_owned);
        let address = IpAddr::from([10, 32, 0, 7]);
        let mut kernel = kernel();
        kernel.configure_host(&masquerading(&[]), &Default::default()).unwrap();
        let before = table();
        kernel.configure_host(&masquerading(&[address]), &Default::default()).unwrap();
        let after = table();
        assert!(after.contains("elements = { 10.32.0.7 }"), "{after}");
        assert_eq!(handle(&after), handle(&before));
        nft("delete table inet weft_nat").unwrap();
        kernel.configure_host(&masquerading(&[]), &Default::default()).unwrap();
        assert!(!table().contains("elements = { 10.32.0.7 }"));
    });
}

#[test]
#[ignore = "needs root"]
fn counters_are_added_up_by_policy() {
    let manifests = "
{apiVersion: v1, kind: Pod, metadata: {name: a, namespace: x}, status: {podIP: 10.32.0.1}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: p, namespace: x}
spec: {podSelector: {}, ingress: [{ports: [{port: 80}]}, {ports: [{port: 443}]}]}
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: q, namespace: x}, spec: {podSelector: {}}}
";
    let mut cluster = Cluster::default();
    cluster.add(parse("test", manifests).unwrap().objects).unwrap();
    let ruleset = Ruleset::compile(&cluster, "weft", |_| true);
    let script = ruleset.transaction_from(None).to_string();
    let script = script
        .replace("counter return", "counter packets 3 bytes 180 return")
        .replace("counter goto drop_ingress", "counter packets 5 bytes 300 goto drop_ingress");
    alone(|| {
        nft(&script).unwrap();
        let counts = compare::counts(&mut Netfilter::default(), &ruleset).unwrap();
        let expected = [("x/p".to_owned(), (6, 5)), ("x/q".to_owned(), (0, 5))];
        assert_eq!(counts, BTreeMap::from(expected));
    });
}

#[test]
#[ignore = "needs root"]
fn idle_connections_of_the_pod_with_the_most_are_deleted() {
    alone(|| {
        shell("ip link set lo up");
        nft("table inet track { chain output { type filter hook output priority 0; ct state new accept; }; }")
            .unwrap();
        let address = |last| IpAddr::from([127, 0, 0, last]);
        let open = |last, ports: std::ops::Range<u16>| {
            for port in ports {
                let socket = UdpSocket::bind((address(last), 0)).unwrap();
                socket.send_to(b"x", (address(1), port)).unwrap();
            }
        };
        // Those that were opened before the change expire first.
        let timeout = "/proc/sys/net/netfilter/nf_conntrack_udp_timeout";
        std::fs::write(timeout, "100").unwrap();
        open(2, 1..16);
        open(3, 1..11);
        std::fs::write(timeout, "200").unwrap();
        open(2, 16..31);
        let port = |last| Port {
            prefixes: Default::default(),
            mac: [0x0a, 0x58, 127, 0, 0, last],
            addresses: [address(last)].into(),
            external: false,
            is_wired: true,
            is_chained: false,
        };
        let ports = BTreeMap::from([("wv2".to_owned(), port(2)), ("wv3".to_owned(), port(3))]);
        let mut conntrack = Conntrack::default();
        assert_eq!(conntrack.relieve(&ports, 120).unwrap(), None);
        assert_eq!(conntrack.relieve(&ports, 100).unwrap(), Some((&ports["wv2"], 30)));
        let left = |source: &str, ports: std::ops::Range<u16>| {
            let table = std::fs::read_to_string("/proc/thread-self/net/nf_conntrack").unwrap();
            let is_left = |port: &u16| {
                table.lines().any(|line| {
                    line.contains(&format!("src={source} dst=127.0.0.1 "))
                        && line.contains(&format!(" dport={port} "))
                })
            };
            ports.filter(is_left).count()
        };
        assert_eq!([left("127.0.0.2", 1..16), left("127.0.0.2", 16..31)], [0, 15]);
        assert_eq!(left("127.0.0.3", 1..11), 10);
        // These were all used at the same time. Half of them must remain.
        assert_eq!(conntrack.relieve(&ports, 50).unwrap(), Some((&ports["wv2"], 15)));
        assert_eq!(left("127.0.0.2", 16..31), 7);
    });
}

#[test]
#[ignore = "needs root"]
fn connection_to_the_own_host_survives_while_other_software_has_removed_its_address() {
    let manifests = "
{apiVersion: v1, kind: Pod, metadata: {name: a, namespace: x}, spec: {nodeName: here}, status: {podIP: 10.32.0.2}}
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: p, namespace: x}, spec: {podSelector: {}, policyTypes: [Egress]}}
";
    let gateway = Gateway { addresses: vec![[10, 32, 0, 1].into()], exposed_to: Vec::new() };
    let mut state = PolicyState { node: "here".to_owned(), gateway, ..PolicyState::default() };
    state.cluster.add(parse("test", manifests).unwrap().objects).unwrap();
    alone(|| {
        let flow = "-p tcp -s 10.32.0.2 --sport 40000 --dport 80 --state ESTABLISHED -t 100";
        shell(&format!("for to in 1 3; do conntrack -I {flow} -d 10.32.0.$to; done"));
        let options = Options { bridge: "weft".to_owned(), cut: true, ..Options::default() };
        Kernel::new(options, false).enforce(Arc::new(state)).unwrap();
        let left = shell("conntrack -L");
        assert!(left.contains("dst=10.32.0.1 ") && !left.contains("dst=10.32.0.3 "), "{left}");
    });
}

#[test]
#[ignore = "needs root"]
fn port_of_a_kernel_path_from_an_earlier_daemon_is_noticed() {
    alone(|| {
        shell("ip link add other type veth peer name other-end");
        assert!(!crate::has_kernel_ports());
        shell("ip link add weft-vxlan4 type vxlan id 6783 dstport 6784");
        assert!(crate::has_kernel_ports());
    });
}

#[test]
fn table_is_nearly_full_at_nine_tenths() {
    let nearly_full = |count| Usage { count, max: 1000 }.is_nearly_full();
    assert_eq!([0, 899, 900, 1000].map(nearly_full), [false, false, true, true]);
}

#[test]
#[ignore = "needs root"]
fn one_call_forgets_an_ipv6_address_and_ends_judged_flows_but_keeps_others() {
    alone(|| {
        shell(
            "ip link set lo up; for last in 1 2 3; do ip address add fd00::$last dev lo nodad; done",
        );
        nft("table inet t { chain c { type filter hook output priority 0; ct state new; }; }\n")
            .unwrap();
        let addresses = ["fd00::1", "fd00::2", "fd00::3"].map(|it| it.parse::<IpAddr>().unwrap());
        for address in addresses {
            UdpSocket::bind((address, 0)).unwrap().send_to(b"x", (address, 9)).unwrap();
        }
        let mut conntrack = Conntrack::default();
        let [moved, _, judged] = addresses.map(|address| BTreeSet::from([address]));
        let judge = |flow: &Flow| (!moved.contains(&flow.source)).then_some(Ending::Delete);
        conntrack.forget_and_end(&moved, Some(&judged), judge).unwrap();
        let left = std::cell::RefCell::new(Vec::new());
        let note = |flow: &Flow| {
            // The flow that tests the kernel's filters stays for some seconds if it was not found.
            left.borrow_mut().extend(addresses.contains(&flow.source).then_some(flow.source));
            false
        };
        conntrack.delete(None, note).unwrap();
        assert_eq!(left.into_inner(), [addresses[1]]);
    });
}

#[test]
#[ignore = "needs root"]
fn deletion_at_some_addresses_keeps_the_flows_of_others() {
    alone(|| {
        shell("ip link set lo up");
        nft("table inet t { chain c { type filter hook output priority 0; ct state new; }; }\n")
            .unwrap();
        let address = |last| IpAddr::from([127, 0, 0, last]);
        for [from, to] in [[2, 1], [1, 3], [1, 100]] {
            UdpSocket::bind((address(from), 0)).unwrap().send_to(b"x", (address(to), 9)).unwrap();
        }
        let mut conntrack = Conntrack::default();
        // These are too many for the kernel's filters.
        let doomed = (2..50).map(address).collect();
        assert_eq!(conntrack.delete(Some(&doomed), |_| true).unwrap(), 2);
        assert_eq!(conntrack.delete(None, |flow| flow.destination == address(100)).unwrap(), 1);
    });
}

#[test]
#[ignore = "needs root"]
fn aliases_of_any_length_are_read_from_the_kernel() {
    let ranges = ["10.32.0.0/12", "fd00:77::/48"].map(|range| range.parse().unwrap());
    let routes = [
        "192.168.0.0/16+as=10.201.0.0/16",
        "172.16.4.0/22+as=10.202.4.0/22",
        "172.17.0.9/32+as=10.203.0.9/32",
        "fd01::/64+as=fd02::/64",
        "fd10::/29+as=fd08::/29",
    ]
    .map(|route| route.parse().unwrap());
    let host = Some(weft_layout::ROUTER_MAC);
    let state = NetworkState { gateway_to: routes.into(), host, ..NetworkState::default() };
    let [_, table] = crate::tables::networks("weft", &ranges, &state, true);
    alone(|| {
        nft(&table.unwrap().linked().transaction_from(None).to_string()).unwrap();
        let mut found = BTreeSet::new();
        let each = |rule: &[u8]| found.extend(objects::translated_prefix(rule));
        objects::rules_of(&mut Netfilter::default(), &NAT, crate::tables::ALIASES, each).unwrap();
        assert_eq!(found, state.gateway_to.iter().filter_map(|route| route.alias).collect());
    });
}
