//! Other ways to start a mesh: all nodes at once without a founder, and over IPv6.

use crate::chains::fetch;
use crate::harness::{ANSWER, DUAL_STACK, Lab, PATIENCE, Promise, eventually};

#[test]
fn nodes_started_at_once_without_a_founder_agree_on_one_ring() {
    let lab = Lab::up("symmetric", 4);
    std::thread::scope(|scope| {
        for host in 1..=4 {
            let lab = &lab;
            scope.spawn(move || lab.launch(host, &["h1", "h2", "h3", "h4"]));
        }
    });
    lab.await_mesh(PATIENCE);
    let addresses: Vec<_> = (1..=4).map(|host| lab.pod(host, "a")).collect();
    let mut distinct = addresses.clone();
    distinct.sort();
    distinct.dedup();
    Promise::Durability.check(|| assert_eq!(distinct.len(), 4, "{addresses:?}"));
    lab.await_pings(12);
    for host in 1..=4 {
        let ipam = lab.json(host, &["status", "ipam", "--json"]).expect("there is a table");
        let owners = ipam.as_array().expect("a table is a list").iter();
        let total: u64 = owners.filter_map(|owner| owner["addresses"].as_u64()).sum();
        assert_eq!(total, 1 << 20, "a /12 has one owner for each address: {ipam}");
    }
}

#[test]
fn underlay_without_ipv4_carries_pods_of_both_families() {
    let lab = Lab::up("sixes", 2);
    for host in ["1", "2"] {
        lab.ok(["exec", host, "ip", "-4", "address", "flush", "dev", "eth0"]);
    }
    let ipv4_ping = lab.exec(2, &["ping", "-n", "-c", "1", "-W", "1", "203.0.113.1"]);
    assert_ne!(ipv4_ping.code, 0, "the underlay has IPv4: {}", ipv4_ping.stdout);
    lab.launch(1, &[&DUAL_STACK[..], &["--ipalloc-init", "founder"]].concat());
    lab.launch(2, &[&DUAL_STACK[..], &["[3fff:99::1]"]].concat());
    lab.await_mesh(PATIENCE);
    let connections = lab.json(2, &["status", "connections", "--json"]).expect("there is a table");
    assert_eq!(connections[0]["address"], "[3fff:99::1]:6783", "{connections}");
    let server = ["socat", "TCP6-LISTEN:8080,ipv6only=0,reuseaddr,fork", ANSWER];
    let _servers = [1, 2].map(|host| {
        lab.pod(host, "a");
        lab.podspawn(host, "a", &server)
    });
    for (from, to) in [(1, 2), (2, 1)] {
        let ps = lab.ps(to).expect("the daemon answers");
        let ips = ps[0]["ips"].as_array().expect("a Pod has addresses").clone();
        assert_eq!(ips.len(), 2, "{ps}");
        for ip in ips {
            let ip = ip.as_str().and_then(|ip| ip.split('/').next()).expect("an address");
            lab.await_ping(from, "a", ip);
            lab.await_sized_ping(from, "a", ip, "8000");
            let server =
                if ip.contains(':') { format!("[{ip}]:8080") } else { format!("{ip}:8080") };
            eventually("the page", PATIENCE, || fetch(&lab, from, Some("a"), &server));
        }
    }
}
