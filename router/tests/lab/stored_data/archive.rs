//! Writes the archives of a release, with the programs in `WEFT_BIN_DIR` or those of this build.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};
use weft_lab::namespace::run;

use super::{FORMAT_0, facts, launch, releases};
use crate::harness::{Lab, PATIENCE, binaries, eventually};

/// Writes the archives. `release` is the name of their directory, or `1` for the version of the programs.
pub(super) fn write_all(release: &str) {
    let version = run(Command::new(binaries().join("weft")).arg("version"), "").unwrap();
    let release = if release == "1" { version.trim().trim_start_matches("weft ") } else { release };
    write(release, "simple");
    if release != FORMAT_0 {
        write(release, "locked");
    }
}

fn write(release: &str, kind: &str) {
    let archive = releases().join(release).join(format!("{kind}.tar.gz"));
    assert!(!archive.exists(), "{} exists, and must never change", archive.display());
    let lab = Lab::up("archive", 4);
    let secret = start(&lab, kind == "locked");
    fill(&lab);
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
            let shared = ["policy get -o json", "status policy --json", "status ipam --json"];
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
    assert!(lab.host_dir(1).join("data/checkpoint-00000002").exists());
    fs::create_dir_all(archive.parent().unwrap()).unwrap();
    let mut tar = Command::new("tar");
    run(tar.arg("-czf").arg(&archive).arg("-C").arg(lab.dir()).args(files), "").unwrap();
}

/// Starts four nodes. In a locked mesh, the third one joins with a token; then the result is the file with the secret.
fn start(lab: &Lab, is_locked: bool) -> Option<String> {
    for host in [1, 2, 4] {
        launch(lab, host, &[]);
        lab.ready(host).unwrap();
    }
    let secret = is_locked.then(|| lab.dir().join("operators").to_str().unwrap().to_owned());
    if let Some(secret) = &secret {
        fs::write(secret, lab.weft_ok(1, &["secret", "new"], "")).unwrap();
        lab.weft_ok(1, &["secret", "lock", secret], "");
        let new = ["token", "new", "--policies", "--address", "10.99.0.1", "--secret-file", secret];
        let line = lab.weft_ok(1, &new, "");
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
        );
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
    pod(2, "db", &["--port", "sql=5432/tcp"]);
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
