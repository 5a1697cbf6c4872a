//! The secret of a mesh is changed on one node after the other, while Pods communicate.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use crate::harness::{Lab, PATIENCE, Promise, eventually};
use crate::waits::CONNECTIONS;

/// Returns a new secret with a line break.
pub(crate) fn new_secret(lab: &Lab) -> String {
    let secret = lab.weft(1, &["secret", "new"]);
    assert_eq!(secret.code, 0, "{}", secret.stderr);
    secret.stdout
}

fn secret_file(lab: &Lab, host: usize) -> PathBuf {
    lab.host_dir(host).join("own-secret")
}

pub(crate) fn write_secret(lab: &Lab, host: usize, text: &str) {
    let file = secret_file(lab, host);
    std::fs::write(&file, text).expect("the lab's directory is writable");
    let mode = std::fs::Permissions::from_mode(0o600);
    std::fs::set_permissions(&file, mode).expect("the lab's files are ours");
}

pub(crate) fn launch(lab: &Lab, host: usize, arguments: &[&str]) {
    let file = secret_file(lab, host).display().to_string();
    lab.launch(host, &[arguments, &["--secret-file", &file]].concat());
}

/// Returns whether a host warns that two secrets are accepted.
fn warns(lab: &Lab, host: usize) -> bool {
    let status = lab.status(host).expect("the daemon answers");
    status["warnings"].to_string().contains("two secrets are accepted")
}

#[test]
fn secret_rotation_loses_no_packets_and_nodes_can_join_at_any_time() {
    let lab = Lab::up("rotate", 3);
    let (old, new) = (new_secret(&lab), new_secret(&lab));
    for host in 1..=3 {
        write_secret(&lab, host, &old);
    }
    launch(&lab, 1, &["--ipalloc-init", "founder"]);
    launch(&lab, 2, &["h1"]);
    launch(&lab, 3, &["h1", "h2"]);
    lab.await_mesh(PATIENCE);
    lab.pod(1, "a");
    let address = lab.pod(2, "a");
    lab.await_ping(1, "a", &address);

    let (stop, report) = (lab.dir().join("stop"), lab.dir().join("pings"));
    let pings = format!(
        "while [ ! -e {stop} ]; do ping -n -q -i 0.002 -c 500 -W 5 {address}; done > {report}; \
         echo over >> {report}",
        stop = stop.display(),
        report = report.display(),
    );
    let pinging = lab.podspawn(1, "a", &["sh", "-c", &pings]);

    // An invalid file is rejected, and the old secret stays valid.
    write_secret(&lab, 1, &format!("{old}password\n"));
    let refused = lab.weft(1, &["secret", "reload"]);
    assert_eq!(refused.code, 1, "{}", refused.stdout);
    assert!(refused.stderr.contains("line 2: not a mesh secret"), "{}", refused.stderr);
    Promise::Encryption.check(|| {
        assert!(!refused.stderr.contains("password"), "{}", refused.stderr);
    });
    assert!(!warns(&lab, 1));

    let both = format!("{old}{new}");
    for (text, accepted, changing) in
        [(&both, "accepts 2 secrets", true), (&new, "accepts one secret", false)]
    {
        for host in 1..=3 {
            write_secret(&lab, host, text);
            let reload = lab.weft(host, &["secret", "rotate"]);
            assert_eq!(reload.code, 0, "{}", reload.stderr);
            assert!(reload.stdout.contains(accepted), "{}", reload.stdout);
            assert_eq!(warns(&lab, host), changing, "host {host}");
            // A node that starts now must connect to nodes before and after the change, in both directions.
            lab.ok(["kill", "3", "-9"]);
            launch(&lab, 3, &["h1", "h2"]);
            lab.await_mesh(PATIENCE);
        }
    }
    std::fs::write(&stop, "").expect("the lab's directory is writable");
    let report = eventually("the last ping", PATIENCE, || {
        let text = std::fs::read_to_string(&report).map_err(|error| error.to_string())?;
        if text.contains("over") { Ok(text) } else { Err(text) }
    });
    drop(pinging);
    let rounds: Vec<_> = report.lines().filter(|line| line.contains("packet loss")).collect();
    println!("{} rounds of 500 pings, the last: {:?}", rounds.len(), rounds.last());
    assert!(!rounds.is_empty(), "{report}");
    assert!(rounds.iter().all(|round| round.contains(" 0% packet loss")), "{rounds:#?}");

    // A node with only the old secret can no longer join.
    lab.ok(["kill", "3", "-9"]);
    write_secret(&lab, 3, &old);
    launch(&lab, 3, &["h1", "h2"]);
    lab.await_json(3, &CONNECTIONS, "the refusal of the old secret", |connections| {
        connections.to_string().contains("different secret")
    });
    let status = lab.status(3).expect("the daemon answers");
    Promise::Isolation.check(|| {
        assert_eq!(status["router"]["connections"]["established"], 0, "{status}");
    });
}
