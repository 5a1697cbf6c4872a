//! Meshes of different releases: feature levels, upgrades and rollbacks.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use weft_crypto::{Identity, MeshSecret};
use weft_gossip::ipam::Init;
use weft_gossip::rehearsal::{self, NEXT};
use weft_gossip::{Config, DiskWrite, Level, Node, Time, Trust};
use weft_lab::namespace::run;
use weft_router::daemon::SyncJournal;

use crate::harness::{Lab, PATIENCE, Promise, eventually};
use crate::members::{Locked, await_peers};
use crate::policies::policy;
use crate::releases::{build_release, numbers, to_upgrade};
use crate::waits::{CONNECTIONS, await_text};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Gives host 1 the data directory of the next release, in which that has founded a ring and written its additions. If
/// `level` is [`NEXT`], it has also used a feature that this release lacks.
fn store_as_next_release(lab: &Lab, level: Level) {
    lab.launch(1, &["--ipalloc-init", "observer"]);
    lab.ok(["kill", "1"]);
    let dir = lab.host_dir(1).join("data");
    let seed = *fs::read(dir.join("identity")).unwrap().last_chunk().unwrap();
    let identity = Arc::new(Identity::from_seed(seed));
    let secret = MeshSecret::parse(&fs::read_to_string(lab.dir().join("secret")).unwrap()).unwrap();
    let config = Config {
        nickname: "h1".to_owned(),
        version: "9.9.0".to_owned(),
        level: NEXT,
        boot_id: 1,
        port: 6783,
        ranges: vec!["10.32.0.0/12".parse().unwrap()],
        init: Init::Founder,
        targets: 0,
        cool_down: Duration::ZERO,
        trust: Trust::from_secrets(&secret.into(), identity.name()),
    };
    let mut node = Node::new(config, identity, [1; 32], None, Time::START).unwrap();
    assert!(rehearsal::write(&mut node, 7, Time::START) && node.require(level, Time::START));
    SyncJournal::open(&dir).unwrap().write(&[DiskWrite::Snapshot(node.snapshot())]).unwrap();
}

/// Returns the names and contents of all files in a directory.
fn contents(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect();
    files.sort();
    files
}

#[test]
fn status_shows_who_holds_a_feature_back_and_whether_a_rollback_is_possible() {
    let lab = Lab::up("heldback", 2);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1", "--feature-level", "1"]);
    lab.await_mesh(PATIENCE);
    let text = lab.weft_ok(1, &["status"], "");
    let versions =
        format!("{VERSION} on 2 nodes; feature level 1, rollback possible down to 0.1.0\n");
    assert!(text.contains(&versions) && text.contains("no problems"), "{text}");
    assert!(text.contains("extensions (level 2, Weft 0.2.0) is held back by h2\n"), "{text}");

    lab.ok(["kill", "2"]);
    lab.launch(2, &["h1"]);
    lab.await_status(1, "no node that holds a feature back", |status| {
        status["upgrade"]["features"][1]["held_back_by"] == json!([])
    });
}

#[test]
fn mesh_that_uses_a_feature_refuses_a_node_without_it_and_names_the_fix() {
    let lab = Lab::up("level", 2);
    store_as_next_release(&lab, Level(2));
    lab.launch(1, &["--feature-level", "1"]);
    lab.await_warning(1, "--feature-level 1 has no effect");
    lab.launch(2, &["h1", "--feature-level", "1"]);
    lab.await_warning(1, "feature level 2, which the peer lacks: run Weft 0.2.0 or later there");
    await_text("feature level 2, which this node lacks", || lab.weft(2, &["status"]).stdout);

    lab.ok(["kill", "2"]);
    lab.launch(2, &["h1"]);
    lab.await_mesh(PATIENCE);
    lab.await_status(2, "the level of the mesh", |status| {
        let upgrade = &status["upgrade"];
        upgrade["features"][1]["in_use"] == true && upgrade["rollback_to"] != "0.1.0"
    });
    let address = lab.pod(1, "a");
    lab.pod(2, "b");
    lab.await_ping(2, "b", &address);
}

#[test]
fn data_directory_of_a_newer_release_is_explained_and_left_alone() {
    let lab = Lab::up("future", 1);
    store_as_next_release(&lab, NEXT);
    let dir = lab.host_dir(1).join("data");
    let before = contents(&dir);
    let reset = ["reset", "--force", "--data-dir", dir.to_str().unwrap()];
    for outcome in [lab.run(1, &[]), lab.run(1, &["--stand-by"]), lab.weft(1, &reset)] {
        let text = &outcome.stderr;
        assert_eq!(outcome.code, 1, "{text}");
        assert!(
            text.contains("written by Weft 9.9.0") && text.contains("nothing is wrong"),
            "{text}"
        );
        assert!(!text.contains("damaged") && !text.contains("reset"), "{text}");
    }
    Promise::Durability.check(|| assert!(contents(&dir) == before));
}

#[test]
#[ignore = "run by scripts/test --long"]
fn live_mesh_is_upgraded_from_each_release_and_rolled_back() {
    for version in to_upgrade("0.1.0") {
        println!("from {version}");
        upgrade_and_roll_back(&version);
    }
}

fn upgrade_and_roll_back(version: &str) {
    const DENY: &str = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny, \
                        namespace: closed}, spec: {podSelector: {}, policyTypes: [Ingress]}}";
    let programs = build_release(version);
    let lab = Lab::up("rolling", 3);
    let old =
        weft_lab::Lab::new(lab.dir().file_name().unwrap().to_str().unwrap(), &programs).unwrap();
    let arguments = |host| if host == 1 { vec![] } else { vec!["h1"] };
    (1..=3).for_each(|host| old.launch(host, &arguments(host)).unwrap());
    lab.await_mesh(PATIENCE);
    let closed = lab.attach(1, "closed", &["--namespace", "closed"]).remove(0);
    lab.weft_ok(2, &["policy", "apply", "-f", "-"], DENY);
    // All other Pods are isolated too, so they have latches.
    const ALLOW: &str = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: allow}, \
                         spec: {podSelector: {}, ingress: [{}], egress: [{}]}}";
    lab.weft_ok(2, &["policy", "apply", "-f", "-"], ALLOW);

    // Each host sends an endless stream to the next one, over a single connection that must never break.
    let addresses = [1, 2, 3].map(|host| old.pod(host, "stream", None).unwrap());
    let received = |host| lab.host_dir(host).join("received");
    let mut streams = Vec::new();
    for (host, address) in (1..).zip(&addresses) {
        let file = format!("CREATE:{}", received(host).display());
        streams.push(lab.podspawn(host, "stream", &["socat", "-u", "TCP-LISTEN:9", &file]));
        let to = format!("TCP:{address}:9,retry=100,interval=0.1");
        let send = ["socat", "-u", "SYSTEM:while seq 1000; do sleep 0.02; done", &to];
        streams.push(lab.podspawn(host % 3 + 1, "stream", &send));
    }
    let length = |host| fs::metadata(received(host)).map_or(0, |file| file.len());

    // The programs of both releases take turns, so each also meets the daemon of the other.
    let steps = [
        (2, true),
        (2, false),
        (2, true),
        (1, true),
        (3, true),
        (1, false),
        (3, false),
        (2, false),
    ];
    let mut used = vec![closed.clone()];
    for (step, (host, is_new)) in steps.into_iter().enumerate() {
        let (daemon, clients) = if is_new { (&*lab, &old) } else { (&old, &*lab) };
        if !is_new {
            let oldest = lab.status(host).unwrap()["upgrade"]["rollback_to"].clone();
            assert!(numbers(oldest.as_str().unwrap()) <= numbers(version), "{oldest}");
        }
        lab.ok(["kill", &host.to_string()]);
        daemon.launch(host, &arguments(host)).unwrap();
        lab.await_mesh(PATIENCE);
        let name = format!("step{step}");
        let address = clients.pod(host, &name, None).unwrap();
        assert!(!used.contains(&address) && !addresses.contains(&address), "{address}");
        for other in 1..=3 {
            lab.await_ping(other, "stream", &address);
            await_text(&format!("{name}."), || lab.weft(other, &["dns", "list"]).stdout);
            let before = length(other);
            eventually("more of the stream", PATIENCE, || {
                (length(other) > before).then_some(()).ok_or(name.clone())
            });
            let status = run(&mut clients.weft_command(other, &["status"]).unwrap(), "").unwrap();
            assert!(status.contains("no problems"), "{status}");
            let rows = lab.json(other, &CONNECTIONS).unwrap();
            assert!(
                rows.as_array().unwrap().iter().all(|row: &Value| row["faults"] == json!({})),
                "{rows}"
            );
        }
        lab.assert_ping_denied(1, (host, &name), &closed);
        if step == 0 {
            // Only this host has the new release.
            for ends in [[&address, &addresses[0]], [&addresses[0], &address]] {
                let trace = lab.weft(host, &["trace", ends[0], ends[1], "80"]);
                let is_old = numbers(version) <= numbers("0.4.0");
                assert_eq!(trace.stdout.contains("does not support it"), is_old, "{trace:?}");
                assert!(!trace.stdout.contains("STOPPED"), "{trace:?}");
            }
        }
        used.push(address);
    }
}

#[test]
#[ignore = "run by scripts/test --long"]
fn locked_mesh_of_the_first_release_is_upgraded_without_losing_a_member() {
    let programs = build_release("0.1.0");
    let mut mesh = Locked { lab: Lab::up("oldlock", 4), secret: String::new() };
    let lab = &mesh.lab;
    let old =
        weft_lab::Lab::new(lab.dir().file_name().unwrap().to_str().unwrap(), &programs).unwrap();
    let old_weft = |host, arguments: &[&str], input: &str| {
        run(&mut old.weft_command(host, arguments).unwrap(), input).unwrap()
    };
    old.launch(1, &[]).unwrap();
    old.launch(2, &["h1"]).unwrap();
    old.pod(2, "a", None).unwrap();
    mesh.secret = mesh.new_secret("operators");
    old_weft(1, &["secret", "lock", &mesh.secret], "");
    old_weft(1, &["policy", "apply", "-f", "-"], &policy("deny", "{podSelector: {}}"));
    await_text("is a member", || lab.weft(2, &["log"]).stdout);
    let new = ["token", "new", "--address", "203.0.113.2", "--secret-file", &mesh.secret];
    let [used, open] =
        [0, 1].map(|_| old_weft(2, &new, "").split_whitespace().last().unwrap().to_owned());
    let arguments = [vec![], vec!["h1"], vec!["--join", &used]];
    old.launch(3, &arguments[2]).unwrap();
    // Members of 0.1.0 keep their freedom, such as that to use any namespace.
    lab.attach(3, "free", &["--namespace", "billing", "--pod", "free"]);

    for (host, notice) in [(2, "wait for"), (3, "wait for"), (1, "weft member confirm")] {
        lab.ok(["kill", &host.to_string()]);
        lab.launch(host, &arguments[host - 1]);
        await_text(notice, || lab.weft(host, &["status"]).stdout);
        for other in 1..=3 {
            await_peers(lab, other, 3);
            await_text("free.billing.", || lab.weft(other, &["dns", "list"]).stdout);
            await_text("x/deny", || lab.weft(other, &["policy", "get"]).stdout);
        }
    }
    mesh.signed_on(2, &["member", "confirm"], "");
    lab.launch(4, &["--join", &open]);
    await_peers(lab, 1, 4);
    // The sponsor goes, and so does the writer. Their members and policies stay.
    mesh.signed_on(3, &["revoke", "h1", "h2"], "");
    for host in [3, 4] {
        await_peers(lab, host, 2);
        lab.await_status(host, "the new rules", |status| {
            status["upgrade"]["pending"].is_null() && status["policy"]["policies"] == 1
        });
    }
}
