//! CNI networks with their own subnet of the address space, and address spaces without free addresses.

use serde_json::{Value, json};

use super::{Sandbox, network};
use crate::harness::{DUAL_STACK, Lab, Promise};

fn network_with_subnet(subnet: &Value) -> Value {
    let mut config = network();
    config["subnet"] = subnet.clone();
    config
}

#[test]
fn pods_get_addresses_from_the_subnet_of_their_network() {
    let lab = Lab::single("subnet", &DUAL_STACK);
    let pods = ["a", "b", "c", "d", "e"].map(|name| Sandbox::new(&lab, name));

    let mut red = network_with_subnet(&json!("10.32.8.0/24"));
    assert_eq!(pods[0].add(&lab, &red)[0], "10.32.8.1");
    let both = network_with_subnet(&json!(["fd00:77:0:9::/64", "10.32.9.0/24"]));
    assert_eq!(pods[1].add(&lab, &both), ["10.32.9.1", "fd00:77:0:9::1"]);
    // All networks share one segment, so the prefix length is that of the whole pool.
    let inside = lab.exec(1, &["ip", "-n", pods[1].id(), "address", "show", "eth0"]).stdout;
    assert!(inside.contains("10.32.9.1/12") && inside.contains("fd00:77:0:9::1/48"), "{inside}");
    lab.ok(["exec", "1", "ip", "netns", "exec", pods[0].id(), "ping", "-c1", "-W2", "10.32.9.1"]);

    red["runtimeConfig"] = json!({"ips": ["10.32.8.77"]});
    assert_eq!(pods[2].add(&lab, &red)[0], "10.32.8.77");
    red["runtimeConfig"] = json!({"ips": ["10.32.9.77"]});
    assert_eq!(
        pods[3].call(&lab, 1, "ADD", &red).failed(7),
        "10.32.9.77 cannot be assigned from 10.32.8.0/24"
    );

    let refused =
        |subnet: Value| pods[3].call(&lab, 1, "ADD", &network_with_subnet(&subnet)).failed(7);
    let ranges = "10.32.0.0/12,fd00:77::/48";
    for outside in ["192.168.0.0/24", "10.0.0.0/8", "fd00:78::/64"] {
        let text = format!("{outside} is not a part of the range {ranges}");
        assert_eq!(refused(json!(outside)), text);
    }
    assert_eq!(
        refused(json!(["10.32.8.0/24", "10.32.9.0/24"])),
        "10.32.9.0/24 is the second subnet of the same range: an interface has one address of each \
         range"
    );
    assert_eq!(refused(json!("here")), "invalid subnet \"here\": not in CIDR notation");

    // The option also works with `weft-ipam`, which assigns addresses for other plugins.
    let foreign = json!({"cniVersion": "1.1.0", "name": "lan", "type": "bridge",
        "ipam": {"type": "weft-ipam", "subnet": "10.32.10.0/24"}});
    let given = pods[4].start(&lab, (1, "weft-ipam", "ADD"), &foreign, &[]).wait();
    assert_eq!(given.addresses()[0], "10.32.10.1");

    for pod in &pods {
        pod.call(&lab, 1, "DEL", &network()).ok();
    }
    assert_eq!(lab.ps(1), Ok(json!([])));
}

#[test]
fn every_host_assigns_addresses_from_the_same_subnet() {
    let lab = Lab::pair("parts", &DUAL_STACK);
    let config = network_with_subnet(&json!(["10.32.8.0/24", "fd00:77:0:8::/64"]));
    let pods = ["a", "b"].map(|name| Sandbox::new(&lab, name));
    let addresses = [0, 1].map(|pod| {
        let added = pods[pod].call(&lab, pod + 1, "ADD", &config).addresses();
        assert!(
            added[0].starts_with("10.32.8.") && added[1].starts_with("fd00:77:0:8:"),
            "{added:?}"
        );
        added
    });
    Promise::Durability.check(|| assert_ne!(addresses[0], addresses[1]));
    for (pod, there) in [("a", &addresses[1]), ("b", &addresses[0])] {
        for ip in there {
            lab.await_ping(1, pod, ip);
        }
    }
}

#[test]
fn exhausted_subnet_and_address_space_are_reported() {
    let lab = Lab::single("full", &["--ipalloc-range", "10.40.0.0/28"]);
    let mut anywhere = network();
    // With a default route, the host would need an address for itself.
    anywhere["defaultRoute"] = false.into();
    let mut part = anywhere.clone();
    part["subnet"] = "10.40.0.8/30".into();

    let pods: Vec<_> = (0..16).map(|pod| Sandbox::new(&lab, &format!("p{pod}"))).collect();
    let (last, pods) = pods.split_last().expect("there are some");
    let (waits, pods) = pods.split_last().expect("there are some");
    for (number, pod) in pods.iter().enumerate() {
        let address = pod.add(&lab, if number < 2 { &part } else { &anywhere }).remove(0);
        let expected = [9, 10, 1, 2, 3, 4, 5, 6, 7, 8, 11, 12, 13, 14];
        assert_eq!(address, format!("10.40.0.{}", expected[number]));
    }
    // Both calls wait for as long as a released address could become free.
    let calls = [(waits, &part), (last, &anywhere)]
        .map(|(pod, config)| pod.start(&lab, (1, "weft-net", "ADD"), config, &[]));
    let texts = calls.map(|call| call.wait().failed(11));
    assert!(texts[0].contains("waiting for a free address of 10.40.0.8/30"), "{}", texts[0]);
    assert!(texts[1].contains("all are in use"), "{}", texts[1]);

    for pod in pods {
        pod.call(&lab, 1, "DEL", &anywhere).ok();
    }
    assert_eq!(lab.ps(1), Ok(json!([])));
}
