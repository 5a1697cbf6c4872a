//! Nodes and Pods with different MTUs.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use serde_json::json;

use crate::expose::conflist;
use crate::harness::{DUAL_STACK, Lab, PATIENCE, Promise};
use crate::passage::await_codes;
use crate::paths::connection;
use crate::probe::open;

/// Checks that the first datagram of each size arrives unchanged, from the Pod `a` of host 2 at a Pod of host 1.
#[track_caller]
fn assert_all_sizes_arrive(lab: &Lab, pod: &str) {
    let bind = |host, pod| {
        open(&lab.pod_namespace(host, pod))
            .run(|| UdpSocket::bind("[::]:0"))
            .expect("the namespace exists")
            .expect("the socket works")
    };
    let (sender, receiver) = (bind(2, "a"), bind(1, pod));
    receiver.set_read_timeout(Some(PATIENCE)).expect("it is not zero");
    let addresses = lab.podexec(1, pod, &["hostname", "-I"]).stdout;
    let addresses: Vec<IpAddr> =
        addresses.split_whitespace().map(|ip| ip.parse().expect("an address")).collect();
    assert_eq!(addresses.len(), 2);
    for address in addresses {
        lab.await_ping(2, "a", &address.to_string());
        let to = SocketAddr::new(address, receiver.local_addr().expect("the socket works").port());
        for size in (1230..1400).step_by(7).chain([3000, 20_000, 65_000]) {
            let (sent, mut received): (Vec<u8>, _) =
                ((0..=250).cycle().take(size).collect(), vec![0; 65_536]);
            sender.send_to(&sent, to).expect("the socket works");
            let len = receiver
                .recv(&mut received)
                .unwrap_or_else(|_| panic!("{size} bytes to {address} are lost"));
            Promise::Durability.check(|| {
                assert!(received[..len] == sent, "{size} bytes to {address} were changed");
            });
        }
    }
}

fn launch(lab: &Lab, host: usize, more: &[&str]) {
    let first: &[&str] = if host == 1 { &["--ipalloc-init", "founder"] } else { &["h1"] };
    lab.launch(host, &[first, &DUAL_STACK, more].concat());
}

#[test]
fn packets_of_every_size_reach_pods_with_a_smaller_mtu() {
    let lab = Lab::up("unequal", 2);
    launch(&lab, 1, &["--mtu", "1345"]);
    launch(&lab, 2, &[]);
    // Host 2 must not use a kernel path, on which nothing would divide its packets.
    lab.await_status(2, "a ready node", |status| status["ready"] == true);
    [1, 2].into_iter().for_each(|host| drop(lab.pod(host, "a")));
    assert_all_sizes_arrive(&lab, "a");
    assert_eq!(connection(&lab, 2, 1).unwrap()["mtu"], 1345);
    await_codes(&lab, 1, &[]);

    lab.ok(["pod", "1", "narrow", &conflist(&lab, "narrow", &json!({"mtu": 1280}))]);
    let messages = await_codes(&lab, 1, &["pod-mtu"]);
    assert!(messages[0].contains("an MTU of 1280"), "{messages:?}");
    assert_all_sizes_arrive(&lab, "narrow");
    lab.ok(["unpod", "1", "narrow"]);
    await_codes(&lab, 1, &[]);
}

#[test]
fn node_keeps_the_mtu_of_its_pods_unless_the_operator_sets_another_one() {
    let lab = Lab::up("keptmtu", 1);
    let mtu_after_restart = |more: &[&str]| {
        lab.ok(["kill", "1"]);
        launch(&lab, 1, more);
        lab.status(1).unwrap()["router"]["mtu"].clone()
    };
    launch(&lab, 1, &[]);
    lab.pod(1, "a");
    lab.shell(1, "ip link set eth0 mtu 1450");
    assert_eq!(mtu_after_restart(&[]), 1395);
    assert_eq!(mtu_after_restart(&["--mtu", "1300"]), 1300);
    await_codes(&lab, 1, &["pod-mtu"]);
    lab.ok(["unpod", "1", "a"]);
    assert_eq!(mtu_after_restart(&[]), 1345);
}
