//! Those who do not have the secret of a mesh: nodes of other meshes, and local users without privileges.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use crate::harness::{Lab, PATIENCE, Promise, eventually};

/// Writes a new secret to a file of a host. Returns its path.
fn other_secret(lab: &Lab, host: usize) -> PathBuf {
    let secret = lab.weft(host, &["secret", "new"]);
    assert_eq!(secret.code, 0, "{}", secret.stderr);
    let file = lab.host_dir(host).join("other-secret");
    std::fs::write(&file, secret.stdout).expect("the lab's directory is writable");
    lab.ok(["exec", &host.to_string(), "chmod", "0600", &file.display().to_string()]);
    file
}

/// Waits until a host's status names the secret as the reason why it has no peer.
fn await_reason(lab: &Lab, host: usize) {
    eventually("the reason in the node's status", PATIENCE, || {
        let status = lab.status(host)?;
        let connections = lab.json(host, &["status", "connections", "--json"])?;
        let text = format!("{} {connections}", status["warnings"]);
        if text.contains("secret") { Ok(()) } else { Err(text) }
    });
}

#[test]
fn node_with_another_secret_gets_no_peer() {
    let lab = Lab::up("stranger", 3);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1"]);
    let secret = other_secret(&lab, 3);
    lab.launch(3, &["h1", "h2", "--secret-file", &secret.display().to_string()]);
    let outsider = lab.status(3).expect("the daemon answers")["router"]["name"].clone();
    let outsider = outsider.as_str().expect("the name is text").to_owned();
    await_reason(&lab, 3);
    // The node retries by itself. These commands make it retry at once.
    lab.ok(["weft", "3", "forget", "203.0.113.1"]);
    lab.ok(["weft", "3", "connect", "203.0.113.1"]);
    lab.await_metric(1, "weft_admission_failures_total", 2.0);

    for host in [1, 2] {
        lab.await_status(host, "a mesh of the two other nodes", |status| {
            let router = &status["router"];
            router["peers"] == 2 && router["connections"]["established"] == 1
        });
    }
    let status = lab.status(3).expect("the daemon answers");
    Promise::Isolation.check(|| {
        assert_eq!(status["router"]["peers"], 1, "the outsider knows only itself: {status}");
    });
    Promise::Isolation.check(|| {
        assert_eq!(status["router"]["connections"]["established"], 0, "{status}");
    });
    Promise::Isolation.check(|| {
        assert_eq!(status["ipam"]["owned"], 0, "the outsider owns no address: {status}");
    });
    assert_eq!(status["ready"], false, "{status}");
    Promise::Isolation.check(|| {
        assert_eq!(lab.json(3, &["status", "ipam", "--json"]), Ok(serde_json::json!([])));
    });
    for host in [1, 2] {
        let peers = lab.json(host, &["status", "peers", "--json"]).expect("there is a table");
        Promise::Isolation.check(|| assert!(!peers.to_string().contains(&outsider), "{peers}"));
        let log = lab.log(host);
        let warnings: Vec<_> = log
            .lines()
            .filter(|line| line.contains("203.0.113.3") && line.contains("WARN"))
            .collect();
        assert_eq!(warnings.len(), 1, "host {host} logs the outsider once: {warnings:#?}");
    }
    let count = lab.counter(3, "weft_gossip_messages_total");
    Promise::Isolation.check(|| {
        assert_eq!(count, 0.0);
    });

    lab.pod(1, "a");
    let address = lab.pod(2, "a");
    lab.await_ping(1, "a", &address);
}

#[test]
fn nodes_with_different_secrets_exchange_no_gossip() {
    let lab = Lab::up("strange", 2);
    let file = lab.dir().join("wire.pcap");
    let path = file.display().to_string();
    let options = ["-Z", "root", "-i", "eth0", "-U", "--immediate-mode", "-w", &path];
    let capture = lab.spawn(1, &[&["tcpdump"], &options[..], &["udp port 6783"]].concat());
    eventually("the capture", PATIENCE, || {
        // tcpdump writes a header of 24 bytes as soon as it captures packets.
        let length = std::fs::metadata(&file).map_or(0, |data| data.len());
        if length >= 24 { Ok(()) } else { Err(format!("{length} bytes of it")) }
    });
    lab.launch(1, &["--ipalloc-init", "founder"]);
    let secret = other_secret(&lab, 2);
    lab.launch(2, &["h1", "--secret-file", &secret.display().to_string()]);
    await_reason(&lab, 2);
    lab.await_metric(1, "weft_admission_failures_total", 1.0);
    for host in [1, 2] {
        for metric in ["weft_gossip_messages_total", "weft_gossip_bytes_total"] {
            let count = lab.counter(host, metric);
            Promise::Isolation.check(|| {
                assert_eq!(count, 0.0, "{metric} of host {host}");
            });
        }
    }
    drop(capture);

    // Each attempt consists of a handshake, a proof and a refusal. They are much smaller than the limit below.
    let wire = std::fs::metadata(&file).expect("there is a capture").len();
    let after = lab.metric(1, "weft_admission_failures_total").expect("it was counted");
    println!("{wire} bytes on the wire for {after} attempts");
    assert!(wire > 1_000, "nothing was captured");
    // One more attempt may be in progress.
    assert!((wire as f64) < 16_384.0 * (after + 1.0), "{wire} bytes for {after} attempts");
}

#[test]
fn local_user_without_privileges_learns_no_names_and_no_keys() {
    let lab = Lab::single("localuser", &[]);
    lab.pod(1, "hidden");
    let name = lab.status(1).expect("the daemon answers")["router"]["name"].clone();
    for file in ["weft.sock", "data", "data/identity"] {
        let mode = std::fs::metadata(lab.host_dir(1).join(file)).expect("it exists").mode();
        Promise::Encryption.check(|| {
            assert_eq!(mode & 0o077, 0, "only root can use {file}: {mode:o}");
        });
    }
    for page in ["metrics", "readyz", "healthz"] {
        let get = "exec 3<>/dev/tcp/127.0.0.1/6782 && printf 'GET /PAGE HTTP/1.0\\r\\n\\r\\n' >&3 && cat <&3";
        let get = get.replace("PAGE", page);
        let user = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"];
        let reply = lab.exec(1, &[&user[..], &["bash", "-c", &get]].concat());
        assert!(reply.stdout.contains("200 OK"), "{page}: {} {}", reply.stdout, reply.stderr);
        let short = &name.as_str().expect("the name is text")[..10];
        Promise::Encryption.check(|| {
            assert!(
                !reply.stdout.contains("hidden") && !reply.stdout.contains(short),
                "{}",
                reply.stdout
            );
        });
    }
}
