//! Restarts of all nodes at once, and of one node without a network.

use crate::harness::{Lab, PATIENCE, Promise};

#[test]
fn killed_nodes_keep_their_pods_after_a_restart() {
    let lab = Lab::mesh("allback");
    for host in 1..=3 {
        lab.pod(host, "a");
    }
    let before: Vec<_> = (1..=3).map(|host| lab.ps(host).expect("the daemon answers")).collect();
    for host in ["1", "2", "3"] {
        lab.ok(["kill", host, "-9"]);
    }
    // The founder starts last and finds the ring that it created.
    lab.launch(3, &["h2"]);
    lab.launch(2, &["h1"]);
    lab.launch(1, &["h3", "--ipalloc-init", "founder"]);
    lab.await_mesh(2 * PATIENCE);
    for (host, before) in (1..).zip(before) {
        Promise::Durability.check(|| assert_eq!(lab.ps(host), Ok(before), "host {host}"));
        let status = lab.status(host).expect("the daemon answers");
        assert_eq!(status["warnings"], serde_json::json!([]), "{status}");
        lab.pod(host, "b");
    }
    lab.await_pings(30);
}

#[test]
fn node_that_restarts_without_an_underlay_serves_its_pods() {
    let lab = Lab::pair("alone", &[]);
    let old = lab.pod(2, "old");
    for host in ["1", "2"] {
        lab.ok(["kill", host, "-9"]);
    }
    let down = lab.exec(2, &["ip", "link", "set", "eth0", "down"]);
    assert_eq!(down.code, 0, "{}", down.stderr);

    lab.launch(2, &["h1"]);
    let ready = lab.status(2).expect("the daemon answers");
    assert_eq!(ready["ready"], true, "{ready}");
    let (a, b) = (lab.pod(2, "a"), lab.pod(2, "b"));
    for (pod, address) in [("a", &b), ("b", &a), ("a", &old), ("old", &b)] {
        lab.await_ping(2, pod, address);
    }
    lab.ok(["unpod", "2", "a"]);
    let again = lab.pod(2, "c");
    Promise::Durability.check(|| {
        assert!(![&old, &a, &b].contains(&&again), "{again} is cooling down or in use");
    });
    lab.await_ping(2, "c", &b);
    lab.ok(["unpod", "2", "old"]);
}

#[test]
fn pods_that_outlive_the_data_directory_are_named_until_they_are_recreated() {
    let lab = Lab::pair("orphans", &[]);
    let (remote, lost) = (lab.pod(1, "a"), lab.pod(2, "b"));
    for loses_data in [true, false] {
        lab.ok(["kill", "2"]);
        if loses_data {
            std::fs::remove_dir_all(lab.host_dir(2).join("data"))
                .expect("the lab's files are ours");
        }
        lab.launch(2, &["h1"]);
        lab.await_warning(2, &format!("lost or replaced while they ran ({lost} at wv"));
    }
    lab.unpod(2, "b").expect("the plugin removes an unknown Pod");
    lab.pod(2, "b");
    lab.await_ping(2, "b", &remote);
    lab.await_status(2, "no lost Pod", |status| {
        !status["problems"].to_string().contains("pod-disconnected")
    });
}
