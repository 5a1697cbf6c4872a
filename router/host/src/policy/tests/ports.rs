//! The port checks, with frames on a real bridge.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde_json::Value;
use weft_desired::policy::PolicyState;
use weft_policy::Cluster;
use weft_policy::nft::{self as tables, PORTS, Port, Table};

use super::{alone, kernel, nft, shell};
use crate::netfilter::netlink::Netfilter;
use crate::netfilter::transaction;

#[path = "../../../../tests/lab/advertisement.rs"]
mod advertisement;

fn port(last: u8) -> Port {
    let mac = [0x0a, 0x58, 0x0a, 0x20, 0, last];
    let link_local = weft_policy::link_local(mac).into();
    let addresses =
        [[10, 32, 0, last].into(), format!("fd00::{last:x}").parse().unwrap(), link_local];
    Port {
        prefixes: Default::default(),
        mac,
        addresses: addresses.into(),
        external: false,
        is_wired: true,
        is_chained: false,
    }
}

/// Elements that come with the table, by `nft` and by a batch are the same to the kernel.
#[test]
#[ignore = "needs root"]
fn table_and_both_kinds_of_changes_agree() {
    alone(|| {
        let ports = |last: u8| tables::ports(&BTreeMap::from([(format!("wv{last}"), port(last))]));
        // The elements of this set expire.
        let flush = "nft flush set bridge weft_ports probed";
        let list = || shell(&format!("{flush}; nft list table bridge weft_ports"));
        let create = |table: &Table| nft(&table.transaction_from(None).to_string()).unwrap();
        create(&ports(2));
        let expected = list();
        assert_eq!(expected.matches("\"wv2\"").count(), 7, "{expected}");
        let change = ports(2).transaction_from(Some(&ports(1)));
        create(&ports(1));
        nft(&change.to_string()).unwrap();
        assert_eq!(list(), expected, "by nft");
        create(&ports(1));
        let batch = transaction::batch(&[change]).unwrap();
        Netfilter::default().commit(&batch).unwrap();
        assert_eq!(list(), expected, "by a batch");
    });
}

/// Makes a bridge with the ports of three Pods, whose interfaces `pod1` to `pod3` are in the same namespace, and applies
/// these policies of the namespace `default`. Pod 3 has the label `app: db`.
fn segment(policies: &str) {
    shell("ip link add weft type bridge mcast_snooping 0 && ip link set weft up");
    let mut cluster = Cluster::default();
    cluster.add(weft_policy::parse("test", policies).unwrap().objects).unwrap();
    let mut ports = BTreeMap::new();
    for last in 1..=3 {
        shell(&format!(
            "ip link add wv{last} type veth peer name pod{last} address 0a:58:0a:20:00:0{last}
             ip link set wv{last} master weft up && ip link set pod{last} up"
        ));
        let port = port(last);
        let labels =
            if last == 3 { [("app".to_owned(), "db".to_owned())].into() } else { [].into() };
        cluster.pods.push(
            weft_policy::Pod {
                namespace: "default".to_owned(),
                name: last.to_string(),
                labels: Arc::new(labels),
                addresses: vec![IpAddr::from([10, 32, 0, last])],
                mac: Some(port.mac),
                node: Some("here".to_owned()),
                ..weft_policy::Pod::default()
            }
            .into(),
        );
        ports.insert(format!("wv{last}"), port);
    }
    // Counts the frames of each Pod, without the IPv6 messages that the interfaces send by themselves.
    nft("table bridge seen {
           counter pod2 { }; counter pod3 { }
           chain sent {
             type filter hook postrouting priority 0
             oifname wv2 ether type { ip, arp } counter name pod2
             oifname wv3 ether type { ip, arp } counter name pod3
           }
         }")
    .unwrap();
    let state = PolicyState { cluster, node: "here".to_owned(), ports, ..PolicyState::default() };
    kernel().enforce(Arc::new(state)).unwrap();
}

/// Sends a frame from Pod 1 a number of times.
fn send(frame: &[u8], times: usize) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, frame.repeat(times)).unwrap();
    let (length, path) = (frame.len(), file.path().display());
    shell(&format!("socat -u -b {length} OPEN:{path} INTERFACE:pod1,type=3"));
}

/// Returns the first counter in a listing.
fn packets(list: &str) -> u64 {
    let listed: Value = serde_json::from_str(&shell(&format!("nft -j list {list}"))).unwrap();
    let mut objects = listed["nftables"].as_array().unwrap().iter();
    let counter = objects.find_map(|object| {
        let mut parts = object["rule"]["expr"].as_array().into_iter().flatten();
        let of_rule = parts.find_map(|part| part["counter"]["packets"].as_u64());
        of_rule.or_else(|| object["counter"]["packets"].as_u64())
    });
    counter.unwrap()
}

/// A fragment that has got past the checks at the port is of no use to a Pod.
#[test]
#[ignore = "needs root"]
fn packets_are_checked_again_once_they_are_whole() {
    alone(|| {
        segment("");
        let advertise = |first| {
            for frame in advertisement::in_fragments(port(1).mac, first) {
                send(&frame, 1);
            }
        };
        let dropped =
            || ["drop_header", "drop_nd"].map(|chain| packets(&format!("chain {PORTS} {chain}")));
        advertise(advertisement::HIDDEN);
        assert_eq!(dropped(), [1, 0]);
        nft(&format!("insert rule {PORTS} check_ipv6 accept")).unwrap();
        advertise(2 * advertisement::HIDDEN);
        // On the way to two other Pods, and to the host.
        assert_eq!(dropped(), [1, 3]);
    });
}

/// Returns a UDP packet from Pod 1 in a frame.
fn udp(mac: [u8; 6], to: [u8; 4], to_port: u16) -> Vec<u8> {
    let mut header = [0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17, 0, 0, 10, 32, 0, 1, 0, 0, 0, 0];
    header[16..].copy_from_slice(&to);
    let sum = advertisement::checksum(&header);
    header[10..12].copy_from_slice(&sum);
    let ethernet = [&mac[..], &port(1).mac, &[8, 0]].concat();
    [&ethernet, &header[..], &[0x30, 0x39], &to_port.to_be_bytes(), &[0, 8, 0, 0]].concat()
}

#[test]
#[ignore = "needs root"]
fn each_receiver_decides_on_packets_without_its_address() {
    alone(|| {
        segment(
            "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db}
spec: {podSelector: {matchLabels: {app: db}}, ingress: [{ports: [{port: 7, protocol: UDP}]}]}",
        );
        let seen = || ["pod2", "pod3"].map(|pod| packets(&format!("counter bridge seen {pod}")));
        let before = seen();
        let (all, group) = ([0xff; 6], [1, 0, 0x5e, 0, 0, 1]);
        let docker = [172, 17, 0, 1];
        for (mac, to, expected) in [
            (all, [255; 4], [[1, 0], [1, 1]]),
            (all, [10, 47, 255, 255], [[1, 0], [1, 1]]),
            (group, [224, 0, 0, 1], [[1, 0], [1, 1]]),
            // To an address that the receiver gave itself.
            (port(2).mac, docker, [[1, 0], [1, 0]]),
            (port(3).mac, docker, [[0, 0], [0, 1]]),
            (port(3).mac, [255; 4], [[0, 0], [0, 1]]),
        ] {
            for (to_port, expected) in [9, 7].into_iter().zip(expected) {
                let [two, three] = seen();
                // The second one belongs to the same flow for connection tracking.
                send(&udp(mac, to, to_port), 2);
                let now = seen();
                let got = [now[0] - two, now[1] - three];
                assert_eq!(got, expected.map(|times: u64| 2 * times), "{mac:x?} {to:?} {to_port}");
            }
        }
        assert!(seen() > before);
    });
}

#[test]
#[ignore = "needs root"]
fn broadcasts_are_limited_and_leave_neighbour_discovery_alone() {
    alone(|| {
        segment("");
        let seen = || packets("counter bridge seen pod2");
        let before = seen();
        send(&udp([0xff; 6], [255; 4], 9), 100_000);
        let passed = seen() - before;
        assert!((1_000..50_000).contains(&passed), "{passed} of 100,000 passed");
        assert_eq!(packets(&format!("chain {PORTS} drop_rate")), 100_000 - passed);
        let own = port(1).mac;
        let request =
            [&[0, 1, 8, 0, 6, 4, 0, 1], &own[..], &[10, 32, 0, 1], &[0; 6], &[10, 32, 0, 2]];
        let before = seen();
        send(&[&[0xff; 6][..], &own, &[8, 6], &request.concat()].concat(), 500);
        assert_eq!(seen() - before, 500);
    });
}
