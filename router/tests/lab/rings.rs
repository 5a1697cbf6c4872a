//! Merging two meshes that were started separately: `weft merge`, here by its alias `weft heal`.

use serde_json::Value;

use crate::harness::{Lab, PATIENCE, Promise, eventually};
use crate::removal::owners;

/// Returns the entry of a Pod in `weft ps`.
fn entry(lab: &Lab, host: usize, pod: &str) -> Value {
    let ps = lab.ps(host).expect("the daemon answers");
    let entries = ps.as_array().expect("ps is a list");
    entries
        .iter()
        .find(|entry| entry["pod"] == pod)
        .cloned()
        .unwrap_or_else(|| panic!("no {pod}: {ps}"))
}

/// Attaches a Pod with this address.
fn pod(lab: &Lab, host: usize, name: &str, ip: &str) {
    let cidr = format!("{ip}/12");
    let arguments = ["--namespace", "default", "--pod", name, "--ip", &cidr];
    assert_eq!(lab.attach(host, name, &arguments), [ip]);
}

/// Waits until a host warns that this number of peers belongs to another ring, and until it has this number of
/// connections.
fn await_another_ring(lab: &Lab, host: usize, others: usize, connections: usize) {
    lab.await_status(host, "a warning of another ring", |status| {
        let warnings = status["warnings"].as_array().into_iter().flatten();
        warnings.filter(|line| line.to_string().contains("another ring")).count() == others
            && status["router"]["connections"]["established"] == connections
    });
}

#[test]
fn separate_rings_keep_working_until_they_are_merged() {
    let lab = Lab::up("apart", 4);
    for (founder, second) in [(1, 2), (3, 4)] {
        lab.launch(founder, &["--ipalloc-init", "founder"]);
        lab.launch(second, &[&format!("h{founder}")]);
    }
    let clash = "10.37.0.5";
    let unique = ["10.33.0.1", "10.34.0.2", "10.35.0.3", "10.36.0.4"];
    for (host, ip) in (1..).zip(unique) {
        pod(&lab, host, "own", ip);
    }
    for host in [1, 3] {
        pod(&lab, host, "clash", clash);
    }
    for (from, to) in [(1, 2), (2, 1), (3, 4), (4, 3)] {
        lab.await_ping(from, "own", unique[to - 1]);
    }

    lab.ok(["weft", "3", "connect", "203.0.113.1"]);
    for host in 1..=4 {
        await_another_ring(&lab, host, 2, 3);
    }
    // Each ring keeps working with its own addresses.
    for (from, to) in [(1, 2), (3, 4)] {
        lab.await_ping(from, "own", unique[to - 1]);
        let later = lab.pod(to, "later");
        lab.await_ping(from, "own", &later);
        lab.ok(["unpod", &to.to_string(), "later"]);
    }

    for (peer, words) in [
        ("nobody", "unknown node \"nobody\""),
        ("h1", "(h1) is this node itself"),
        ("h2", "is already in the same ring as this node"),
    ] {
        let refused = lab.weft(1, &["heal", peer]);
        assert_eq!((refused.code, refused.stderr.lines().count()), (1, 1), "{}", refused.stderr);
        assert!(refused.stderr.contains(words), "{}", refused.stderr);
    }
    let output = lab.ok(["weft", "1", "heal", "h4"]);
    assert!(output.contains("(h4)") && output.contains("join"), "{output}");

    eventually("one ring on all hosts", PATIENCE, || {
        let rings = (1..=4).map(|host| owners(&lab, host)).collect::<Result<Vec<_>, _>>()?;
        let total: u64 = rings[0].iter().map(|(_, count)| count).sum();
        let one = rings.iter().all(|ring| *ring == rings[0]) && total == 1 << 20;
        for host in 1..=4 {
            let status = lab.status(host)?;
            let warned = status["warnings"].to_string().contains("ring");
            if !one || warned || status["ipam"]["state"] != "ready" {
                return Err(format!("{rings:?} {status}"));
            }
        }
        Ok(())
    });
    // Pods with a unique address keep it, and all hosts reach them.
    for host in 1..=4 {
        let own = entry(&lab, host, "own");
        Promise::Durability.check(|| {
            assert_eq!(own["ips"][0], format!("{}/12", unique[host - 1]), "{own}");
        });
        Promise::Durability.check(|| assert_eq!(own["fenced"], Value::Null, "{own}"));
    }
    for from in 1..=4 {
        for to in (1..=4).filter(|to| *to != from) {
            lab.await_ping(from, "own", unique[to - 1]);
        }
    }
    // Of the two Pods with the same address, one is disconnected, and a warning names it.
    let lost: Vec<usize> = [1, 3]
        .into_iter()
        .filter(|host| !entry(&lab, *host, "clash")["fenced"].is_null())
        .collect();
    Promise::Durability.check(|| assert!(!lost.is_empty(), "two Pods have {clash}"));
    let [loser] = lost[..] else { panic!("one of the two loses its address: {lost:?}") };
    let status = lab.status(loser).expect("the daemon answers");
    let warnings = status["warnings"].to_string();
    assert!(warnings.contains("Pod default/clash (") && warnings.contains(clash), "{status}");
    lab.await_ping(2, "own", clash);
    // Repeating the command changes nothing.
    let again = lab.weft(1, &["heal", "h4"]);
    assert_eq!(again.code, 1);
    assert!(again.stderr.contains("already in the same ring as this node"), "{}", again.stderr);
}
