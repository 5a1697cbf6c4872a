//! Writes the archives of a release, with the programs in `WEFT_BIN_DIR` or those of this build.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};
use weft_lab::namespace::run;

use super::{facts, launch, releases};
use crate::harness::{Lab, PATIENCE, binaries, eventually};

/// Writes an archive. `release` is the name of its directory, or `1` for the version of the programs.
pub(super) fn write(release: &str, kind: &str) {
    let version = run(Command::new(binaries().join("weft")).arg("version"), "").unwrap();
    let release = if release == "1" { version.trim().trim_start_matches("weft ") } else { release };
    let archive = releases().join(release).join(format!("{kind}.tar.gz"));
    assert!(!archive.exists(), "{} exists, and must never change", archive.display());
    let lab = Lab::on_lan("archive", 4);
    let secret = start(&lab, kind == "locked");
    fill(&lab);
    add_networks(&lab, secret.as_deref());
    add_isolation(&lab);
    lab.ok(["kill", "4"]);
    match &secret {
        Some(secret) => lab.weft_ok(1, &["revoke", "h4", "--secret-file", secret], ""),
        None => lab.weft_ok(1, &["rmpeer", "h4"], ""),
    };
    for host in 1..=3 {
        lab.await_status(host, "the removal", |it| it["ipam"]["removals"][0]["complete"] == true);
    }
    for host in 1..=3 {
        let facts = eventually("the same policies as on h1", PATIENCE, || {
            let (own, first) = (facts(&lab, host, release)?, facts(&lab, 1, release)?);
            let shared = [
                "policy get -o json",
                "status policy --json",
                "status ipam --json",
                "route list --json",
                "exit list --json",
                "/v1/members",
            ];
            let agree = shared.iter().all(|list| own[list] == first[list]);
            if agree { Ok(own) } else { Err(own.to_string()) }
        });
        fs::write(lab.host_dir(host).join("facts.json"), format!("{facts:#}\n")).unwrap();
    }
    let mut files = vec!["secret".to_owned()];
    files.extend(secret.map(|_| "token".to_owned()));
    for host in 1..=3 {
        lab.ok(["kill", &host.to_string()]);
        files.extend(["data", "facts.json"].map(|file| format!("h{host}/{file}")));
    }
    for file in ["checkpoint-00000002", "flows"] {
        assert!(lab.host_dir(1).join("data").join(file).exists(), "{file}");
    }
    fs::create_dir_all(archive.parent().unwrap()).unwrap();
    let mut tar = Command::new("tar");
    run(tar.arg("-czf").arg(&archive).arg("-C").arg(lab.dir()).args(files), "").unwrap();
}

/// Starts four nodes. In a locked mesh, the third one joins with a reusable token; then the result is the file with the secret.
fn start(lab: &Lab, is_locked: bool) -> Option<String> {
    for host in [1, 2, 4] {
        launch(lab, host, &[]);
        lab.ready(host).unwrap();
    }
    let secret = is_locked.then(|| lab.dir().join("operators").to_str().unwrap().to_owned());
    if let Some(secret) = &secret {
        fs::write(secret, lab.weft_ok(1, &["secret", "new"], "")).unwrap();
        lab.weft_ok(1, &["secret", "lock", secret], "");
        lab.settle(1);
        // Host 2 later starts with this token too. Further sponsors would become its targets.
        let new = format!(
            "token new --reusable --sponsors h1 --policies --address 10.99.0.1 --secret-file {secret}"
        );
        let line = lab.weft_ok(1, &Vec::from_iter(new.split(' ')), "");
        let token = line.split_whitespace().last().unwrap();
        fs::write(lab.dir().join("token"), token).unwrap();
        launch(lab, 3, &["--join", token]);
    } else {
        launch(lab, 3, &[]);
    }
    lab.await_mesh(PATIENCE);
    secret
}

/// Creates Pods and policies. Host 3 has no Pod in the end, but an address of its own.
fn fill(lab: &Lab) {
    let pod = |host, app: &str, more: &[&str]| {
        let label = format!("app={app}");
        lab.attach(
            host,
            app,
            &[&["--namespace", "shop", "--pod", app, "--label", &label], more].concat(),
        )
    };
    pod(1, "web", &["--port", "http=80/tcp"]);
    pod(4, "lost", &[]);
    pod(3, "detached", &[]);
    let detached = format!("/run/netns/{}", lab.pod_namespace(3, "detached"));
    lab.weft_ok(3, &["detach", "--netns", &detached], "");
    lab.weft_ok(3, &["expose"], "");
    lab.weft_ok(3, &["connect", "10.99.0.2"], "");

    let apply = |host, object: Value| {
        lab.weft_ok(host, &["policy", "apply", "-f", "-"], &object.to_string())
    };
    // The journal grows until a checkpoint replaces it. Everything after this is in the next journal.
    for round in 0..10 {
        let mut large = policy("deleted", "web", "none");
        large["metadata"]["annotations"] = json!({"filler": round.to_string().repeat(30_000)});
        apply(1, large);
    }
    lab.weft_ok(1, &["policy", "delete", "shop/deleted"], "");
    pod(1, "cache", &[]);
    let db = pod(2, "db", &["--port", "sql=5432/tcp"]);
    // This becomes part of the record of flows.
    lab.await_ping(1, "web", &db[0]);
    apply(
        1,
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop", "labels": {"team": "a"}}}),
    );
    apply(1, policy("db", "db", "other"));
    // Another node replaces this version.
    let get = ["policy", "get", "-o", "json"];
    lab.await_json(3, &get, "the first version", |all| all.to_string().contains("other"));
    apply(3, policy("db", "db", "web"));
    lab.await_json(1, &get, "the second version", |all| !all.to_string().contains("other"));
}

/// Adds rights, a gateway, an exit, and two containers of Docker, of which one has stopped.
fn add_networks(lab: &Lab, secret: Option<&str>) {
    let weft = |host, line: &str| lab.weft_ok(host, &line.split(' ').collect::<Vec<_>>(), "");
    if let Some(secret) = secret {
        let rights = "--namespaces shop,edge --policies off --networks 10.201.0.0/16";
        weft(2, &format!("member set h2 {rights} --secret-file {secret}"));
    }
    lab.add_lan(2);
    weft(2, "route add 192.168.7.0/24 --as 10.201.7.0/24 --keep-addresses --priority 10");
    lab.await_routes(1, &["active"]);
    weft(
        1,
        "exit add out --via h2 --namespace shop --label app=cache --local-dns --also-to 10.201.9.0/24",
    );
    lab.attach(1, "front", &["--namespace", "shop", "--pod", "front", "--publish", "8080:80"]);
    start_container(lab, "running");
    start_container(lab, "stopped");
    let socket = lab.host_dir(1).join("weft.sock");
    let url = "http://localhost/v1/attachments?container=stopped";
    lab.shell(1, &format!("curl -fsS -X DELETE --unix-socket {} {url}", socket.display()));
}

/// Adds a Pod on isolated networks, and a ClusterNetworkPolicy that keeps it from a network.
fn add_isolation(lab: &Lab) {
    lab.attach(
        1,
        "vault",
        &[
            "--namespace",
            "edge",
            "--pod",
            "vault",
            "--network",
            "edge_front",
            "--internal-network",
            "edge_back",
        ],
    );
    let policy = json!({
        "apiVersion": "policy.networking.k8s.io/v1alpha2",
        "kind": "ClusterNetworkPolicy",
        "metadata": {"name": "no-printers"},
        "spec": {
            "tier": "Admin",
            "priority": 10,
            "subject": {"namespaces": {"matchLabels": {"kubernetes.io/metadata.name": "edge"}}},
            "egress": [{"action": "Deny", "to": [{"networks": ["192.0.2.0/24"]}]}],
        },
    });
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &policy.to_string());
    lab.settle(1);
}

/// Attaches a container on host 1 with the request that the driver for Docker sends. Returns the reply.
pub(super) fn start_container(lab: &Lab, name: &str) -> Value {
    let request = json!({
        "container": name, "pod": name, "ifname": format!("ep-{name}"), "network": "docker:back", "hairpin": true,
        "description": {"labels": {"com.docker.compose.project": "shop"}, "aliases": ["store"]},
        "outbound": {"masquerade": true},
    });
    lab.request(1, "/v1/attachments", Some(&request)).unwrap()
}

/// Returns a policy that lets only the Pods of one application reach those of another.
fn policy(name: &str, to: &str, from: &str) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": name, "namespace": "shop"},
        "spec": {
            "podSelector": {"matchLabels": {"app": to}},
            "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": from}}}]}],
        },
    })
}
