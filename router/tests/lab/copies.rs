//! Copied data directories: cloned virtual machines, golden images and restored backups. Two daemons with the same
//! identity would assign the same addresses, so the later one must become another node.

use std::process::Command;

use serde_json::json;

use crate::harness::{Lab, PATIENCE, Promise, eventually};
use crate::members::{Locked, await_peers};
use crate::paths::{assert_answered, name, pings};

/// Copies the data directory of a host to another one, as cloning its disk does.
pub(crate) fn copy(lab: &Lab, from: usize, to: usize) {
    let [from, to] = [from, to].map(|host| lab.host_dir(host).join("data"));
    // `cp` fails if the daemon renames a temporary file in the meantime.
    eventually("a complete copy", PATIENCE, || {
        std::fs::remove_dir_all(&to).expect("the lab's files are ours");
        let copied = Command::new("cp").arg("-a").args([&from, &to]).output().expect("cp starts");
        if copied.status.success() { Ok(()) } else { Err(format!("{copied:?}")) }
    });
}

/// Gives a host the `/etc/machine-id` of another machine. Otherwise, all hosts of a lab have the same one.
fn change_machine(lab: &Lab, host: usize) {
    let id = format!("{host:032x}\n");
    std::fs::write(lab.host_dir(host).join("machine-id"), id).expect("the lab's files are ours");
}

/// Waits until a host is another node than the one with this name, and ready.
#[track_caller]
fn await_new_node(lab: &Lab, host: usize, former: &str) {
    eventually(&format!("a new identity of h{host}"), PATIENCE, || {
        let status = lab.status(host)?;
        let is_new = status["router"]["name"] != former && status["ready"] == true;
        if is_new { Ok(()) } else { Err(status.to_string()) }
    });
    lab.await_warning(host, "this host started with a copy of the data directory of");
}

/// Checks that no node lost its connection to a host, whose copy was started.
fn assert_never_disconnected(lab: &Lab, by: usize, original: &str) {
    let label = &original[..10];
    let log = lab.log(by);
    let lost = log.lines().find(|line| line.contains("peer disconnected") && line.contains(label));
    assert_eq!(lost, None, "h{by} lost the original");
}

/// Starts a copy of host 2 on host 3, while host 2 runs. Host 2 must not notice.
fn copy_becomes_a_new_node(tag: &str, on_another_machine: bool) {
    let lab = Lab::up(tag, 3);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1"]);
    await_peers(&lab, 1, 2);
    lab.pod(1, "a");
    let address = lab.pod(2, "a");
    lab.await_ping(1, "a", &address);
    let original = name(&lab, 2);
    let pings = pings(&lab, 1, "a", &address);

    copy(&lab, 2, 3);
    if on_another_machine {
        change_machine(&lab, 3);
    }
    lab.launch(3, &["h1"]);
    await_new_node(&lab, 3, &original);
    let noticed = lab.log(3).contains("the data directory was last used on another machine");
    assert_eq!(noticed, on_another_machine, "{}", lab.log(3));
    for host in [1, 2] {
        lab.await_warning(host, "another host started with a copy of the data directory of");
    }
    lab.await_mesh(PATIENCE);
    let other = lab.pod(3, "b");
    Promise::Durability.check(|| assert_ne!(other, address));
    lab.await_ping(1, "a", &other);

    assert_eq!(name(&lab, 2), original);
    assert_never_disconnected(&lab, 1, &original);
    lab.await_ping(1, "a", &address);
    assert_answered(pings);
}

#[test]
fn copy_on_another_machine_is_noticed_at_its_start() {
    copy_becomes_a_new_node("copydisk", true);
}

#[test]
fn copy_on_a_cloned_machine_is_noticed_by_the_mesh() {
    copy_becomes_a_new_node("copyvm", false);
}

#[test]
fn copies_in_separated_parts_of_a_mesh_are_noticed_when_the_parts_meet() {
    let lab = Lab::up("copypart", 4);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1"]);
    lab.launch(4, &["h1"]);
    let others = [1, 2, 4].map(|host| {
        await_peers(&lab, host, 3);
        lab.pod(host, "a")
    });
    let original = name(&lab, 2);
    copy(&lab, 2, 3);
    lab.ok(["partition", "1,2", "3,4"]);
    lab.launch(3, &["h4"]);
    eventually("a connection from the copy to h4", PATIENCE, || {
        let status = lab.status(3)?;
        let established = status["router"]["connections"]["established"].as_u64();
        if established > Some(0) { Ok(()) } else { Err(status.to_string()) }
    });
    // Neither part can know that the other one uses the same addresses.
    assert_eq!(name(&lab, 3), original);
    let (kept, lost) = (lab.pod(2, "b"), lab.pod(3, "b"));
    println!("the Pod of the original has {kept}, that of the copy {lost}");

    lab.ok(["heal"]);
    await_new_node(&lab, 3, &original);
    lab.await_warning(3, "whose data directory was copied to this host: delete and recreate it");
    for host in [1, 2, 4] {
        lab.await_warning(host, "another host started with a copy of the data directory of");
    }
    lab.await_mesh(PATIENCE);
    assert_eq!(name(&lab, 2), original);
    for host in [1, 4] {
        lab.await_ping(host, "a", &kept);
    }
    let ping = lab.podexec(3, "b", &["ping", "-n", "-c", "1", "-W", "1", &others[0]]);
    Promise::Isolation.check(|| {
        assert_ne!(ping.code, 0, "the Pod with the address of another one is disconnected");
    });
}

#[test]
fn hosts_from_one_image_become_different_nodes() {
    let lab = Lab::up("copyimage", 3);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    let original = name(&lab, 1);
    for host in [2, 3] {
        copy(&lab, 1, host);
        lab.launch(host, &["h1"]);
    }
    for host in [2, 3] {
        await_new_node(&lab, host, &original);
    }
    lab.await_mesh(PATIENCE);
    assert_eq!(name(&lab, 1), original);
}

#[test]
fn copy_in_a_locked_mesh_stops_and_asks_for_a_token() {
    let mesh = Locked::new("copylock", 4);
    let lab = &mesh.lab;
    let token = mesh.token();
    lab.launch(3, &["--join", &token]);
    await_peers(lab, 3, 3);
    let address = lab.pod(3, "a");
    let original = name(lab, 3);

    copy(lab, 3, 4);
    let stopped = lab.run(4, &["--join", &token]);
    Promise::Isolation.check(|| assert_eq!(stopped.code, 1, "{}", stopped.stdout));
    let reason = "the data directory was a copy of that of";
    assert!(stopped.stderr.contains(reason), "{}", stopped.stderr);
    assert!(stopped.stderr.contains("weft token new"), "{}", stopped.stderr);
    for host in 1..=3 {
        lab.await_warning(host, "expel it with `weft member revoke");
    }
    // It stays out after a restart.
    let again = lab.run(4, &["--join", &token]);
    Promise::Isolation.check(|| {
        assert!(again.stderr.contains("used before"), "{}", again.stderr);
    });
    lab.launch(4, &["--join", &mesh.token()]);
    lab.await_mesh(PATIENCE);
    assert_eq!(name(lab, 3), original);
    assert_never_disconnected(lab, 1, &original);
    lab.await_ping(2, "a", &address);
}

#[test]
fn restarted_and_moved_nodes_keep_their_identity() {
    let lab = Lab::up("copynone", 3);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1"]);
    await_peers(&lab, 1, 2);
    let address = lab.pod(2, "a");
    let (original, before) = (name(&lab, 2), lab.ps(2));
    let no_warnings = |host| {
        lab.await_status(host, "no warnings", |status| status["warnings"] == json!([]));
    };
    for signal in ["-9", "-TERM"] {
        lab.ok(["kill", "2", signal]);
        lab.launch(2, &["h1"]);
        await_peers(&lab, 1, 2);
        no_warnings(1);
        no_warnings(2);
    }

    // The first machine is off before the second one starts.
    lab.ok(["kill", "2", "-9"]);
    copy(&lab, 2, 3);
    change_machine(&lab, 3);
    lab.launch(3, &["h1"]);
    assert!(lab.log(3).contains("last used on another machine"), "{}", lab.log(3));
    let other = lab.pod(3, "b");
    Promise::Durability.check(|| assert_ne!(other, address));
    Promise::Durability.check(|| assert_eq!(name(&lab, 3), original));
    let after = lab.ps(3).expect("the daemon answers");
    Promise::Durability.check(|| assert_eq!(after[0], before.expect("the daemon answered")[0]));
    no_warnings(1);
    lab.await_status(3, "a warning about the Pod that did not move", |status| {
        let warnings = status["warnings"].as_array().into_iter().flatten();
        warnings.map(|text| text.to_string().contains("Pods that no longer exist")).eq([true])
    });
    assert!(lab.log(3).contains("the data directory was moved here"), "{}", lab.log(3));
}
