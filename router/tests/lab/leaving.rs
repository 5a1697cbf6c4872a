//! Hosts that are taken out of service leave nothing behind in the status of the others.

use serde_json::{Value, json};

use crate::faults::problems;
use crate::harness::{Lab, PATIENCE, Promise, eventually};
use crate::members::{Locked, await_peers};
use crate::paths::name;

/// Waits until a host knows only this number of nodes, and shows no problem and no attempt to connect.
#[track_caller]
fn await_no_ghost(lab: &Lab, host: usize, nodes: usize) {
    eventually("a status without the retired host", PATIENCE, || {
        let problems = problems(lab, host)?;
        let count = |table| {
            let rows = lab.json(host, &["status", table, "--json"])?;
            Ok::<_, String>(rows.as_array().map_or(0, Vec::len))
        };
        let counts = [count("nodes")?, count("peers")?, count("connections")? + 1];
        let targets = lab.json(host, &["status", "targets", "--json"])?;
        let is_fine = |target: &Value| target["state"] == "established";
        let are_fine = targets.as_array().into_iter().flatten().all(is_fine);
        if problems.is_empty() && counts == [nodes; 3] && are_fine {
            Ok(())
        } else {
            Err(format!("{problems} {counts:?} {targets}"))
        }
    });
}

/// Does what the how-to says.
fn retire(lab: &Lab, host: &str) {
    lab.ok(["weft", host, "reset"]);
    lab.ok(["kill", host]);
}

#[test]
fn retired_host_is_neither_a_node_nor_a_target() {
    let lab = Lab::mesh("retired");
    // The new identity of host 3 has got addresses when it is stopped. That of the founder is stopped at once.
    lab.ok(["weft", "3", "reset"]);
    lab.await_mesh(PATIENCE);
    lab.ok(["kill", "3"]);
    [1, 2].into_iter().for_each(|host| await_no_ghost(&lab, host, 2));
    retire(&lab, "1");
    await_no_ghost(&lab, 2, 1);
    lab.ok(["kill", "2"]);
    lab.launch(2, &["h1"]);
    await_no_ghost(&lab, 2, 1);
    assert_eq!(lab.status(2).expect("the daemon answers")["ipam"]["owned"], 1 << 20);

    // The host is a target again when it returns.
    lab.launch(1, &[]);
    lab.await_status(2, "the target", |it| it["router"]["targets"] == json!(["203.0.113.1:6783"]));
}

#[test]
fn retired_host_that_never_owned_addresses_is_forgotten() {
    let lab = Lab::up("observer", 2);
    lab.launch(1, &["--ipalloc-init", "founder", "--feature-level", "1"]);
    lab.launch(2, &["h1", "--ipalloc-init", "observer"]);
    lab.await_mesh(PATIENCE);
    retire(&lab, "2");
    await_no_ghost(&lab, 1, 1);
    lab.ok(["kill", "1"]);
    lab.launch(1, &[]);
    await_no_ghost(&lab, 1, 1);
}

#[test]
fn hosts_of_a_locked_mesh_end_after_a_reset() {
    let mesh = Locked::new("lockedreset", 3);
    let lab = &mesh.lab;
    lab.launch(3, &["--join", &mesh.token()]);
    await_peers(lab, 3, 3);
    lab.ok(["unpod", "2", "a"]);
    // Host 3 has a used token, and host 2 the former secret.
    for host in [3, 2] {
        let said = lab.weft_ok(host, &["reset"], "");
        assert!(said.contains("run `weft token new --secret-file FILE` on a member"), "{said}");
        await_no_ghost(lab, 1, host - 1);
    }
}

#[test]
fn node_keeps_its_identity_after_a_reset_once_it_had_a_pod() {
    let lab = Lab::pair("usedreset", &[]);
    lab.ok(["weft", "2", "reset"]);
    lab.await_mesh(PATIENCE);
    let used = name(&lab, 2);
    lab.pod(2, "a");
    lab.ok(["unpod", "2", "a"]);
    lab.ok(["kill", "2"]);
    lab.launch(2, &["h1"]);
    Promise::Durability.check(|| assert_eq!(name(&lab, 2), used));
}

#[test]
fn rmpeer_of_a_shared_nickname_removes_only_the_missing_node() {
    let lab = Lab::pair("namesake", &[]);
    lab.ok(["weft", "2", "reset"]);
    lab.await_mesh(PATIENCE);
    let refused = lab.weft(1, &["rmpeer", "h2"]);
    assert_eq!(refused.code, 1, "{}", refused.stdout);
    lab.ok(["weft", "1", "status", "--node", "h2"]);

    // The host is installed again, so there are three identities.
    let lost = name(&lab, 2);
    lab.ok(["kill", "2", "-9"]);
    std::fs::remove_dir_all(lab.host_dir(2).join("data")).expect("the lab's files are ours");
    lab.launch(2, &["h1"]);
    lab.await_json(1, &["status", "nodes", "--json"], "the old and the new node", |nodes| {
        let nodes = || nodes.as_array().into_iter().flatten();
        nodes().any(|it| it["peer"] == *lost && it["state"] == "unreachable")
            && nodes().any(|it| it["state"] == "reachable")
    });
    for _ in 0..2 {
        let said = lab.ok(["weft", "1", "rmpeer", "h2"]);
        assert!(said.starts_with(&format!("{}(h2) ", &lost[..10])), "{said}");
    }
    await_no_ghost(&lab, 1, 2);
}

#[test]
fn uninstall_leaves_only_the_files_of_the_operator() {
    let lab = Lab::up("uninstall", 1);
    let (data, cni) = (lab.dir().join("data"), lab.dir().join("cni"));
    let [data_dir, cni] = [&data, &cni].map(|dir| dir.display().to_string());
    lab.launch(1, &["--data-dir", &data_dir]);
    lab.pod(1, "a");
    std::fs::write(data.join("notes"), "mine").unwrap();
    let uninstall = |more: &[&str]| {
        lab.weft(
            1,
            &[&["uninstall", "--data-dir", &data_dir, "--bin-dir", &cni, "--conf-dir", &cni], more]
                .concat(),
        )
    };
    assert_eq!(uninstall(&["--force"]).code, 1, "the daemon runs");
    lab.ok(["kill", "1"]);
    let refused = uninstall(&[]).stderr;
    assert!(refused.contains("Pods are attached (1)"), "{refused}");
    let done = uninstall(&["--force"]);
    assert!(done.stdout.contains("removed the interface weft\n"), "{}{}", done.stdout, done.stderr);
    let left = lab.ok(["exec", "1", "sh", "-c", "ip -br link; nft list tables"]);
    assert!(
        !format!("{left:?}").contains("weft") && !format!("{left:?}").contains("wv"),
        "{left:?}"
    );
    let files: Vec<_> =
        std::fs::read_dir(&data).unwrap().map(|it| it.unwrap().file_name()).collect();
    Promise::Durability.check(|| assert_eq!(files, ["notes"]));
    assert_eq!(uninstall(&[]).stdout, "there was nothing to remove\n");
}
