//! The plugin is killed at each of its steps, or the daemon is killed during a call.

use std::os::unix::net::UnixListener;

use serde_json::json;
use weft_wiring::fault::ADD_STEPS;

use super::{Sandbox, network};
use crate::harness::{DUAL_STACK, Lab, PATIENCE, Promise, eventually};

type HostState = (Vec<String>, String, String);

/// Returns a host's network interfaces, its nftables rules without counters and rate limits, and the bridge's entries
/// for Pods.
fn host_state(lab: &Lab) -> HostState {
    let rules = lab.ruleset(1, &[]);
    let entries = lab.ok(["exec", "1", "bridge", "fdb", "show", "br", "weft"]);
    let ours = entries.lines().filter(|entry| entry.contains("0a:58:"));
    (lab.links(1), rules, ours.map(|entry| format!("{entry}\n")).collect())
}

/// Waits until a host's state is this one. The daemon removes rules for masquerading after it has answered.
#[track_caller]
fn await_host_state(lab: &Lab, expected: &HostState, what: &str) {
    eventually(what, PATIENCE, || {
        let state = host_state(lab);
        if state == *expected { Ok(()) } else { Err(format!("{state:?} is not {expected:?}")) }
    });
}

#[test]
fn del_and_gc_clean_up_after_a_killed_add() {
    let lab = Lab::single("kill", &DUAL_STACK);
    // This Pod is masqueraded and stays. A second Pod that is not masqueraded then has a rule of its own.
    let mut masqueraded = network();
    masqueraded["ipMasq"] = true.into();
    let stays = Sandbox::new(&lab, "stays");
    stays.add(&lab, &masqueraded);
    let before = (lab.ps(1).expect("the daemon answers"), host_state(&lab));

    let victim = Sandbox::new(&lab, "victim");
    for verb in ["DEL", "GC"] {
        for step in ADD_STEPS {
            let fault = [("WEFT_CNI_FAULT", step)];
            let add = victim.start(&lab, (1, "weft-net", "ADD"), &network(), &fault);
            assert!(add.wait().died(), "ADD is killed at \"{step}\"");
            if step == "wired" {
                assert_ne!(host_state(&lab), before.1, "there is something to remove");
            }
            let mut config = network();
            config["cni.dev/valid-attachments"] =
                json!([{"containerID": stays.id(), "ifname": "eth0"}]);
            victim.call(&lab, 1, verb, &config).ok();
            Promise::Durability.check(|| {
                assert_eq!(lab.ps(1).as_ref(), Ok(&before.0), "{verb} after \"{step}\"");
            });
            await_host_state(
                &lab,
                &before.1,
                &format!("the state before, {verb} after \"{step}\""),
            );
        }
    }
    victim.add(&lab, &network());
    victim.call(&lab, 1, "DEL", &network()).ok();
    await_host_state(&lab, &before.1, "the state before, after ADD and DEL");
}

#[test]
fn add_waits_for_a_daemon_that_restarts_but_not_forever() {
    let lab = Lab::single("absent", &[]);
    let founder = ["--ipalloc-init", "founder"];
    let (early, late) = (Sandbox::new(&lab, "early"), Sandbox::new(&lab, "late"));
    let socket = lab.host_dir(1).join("weft.sock");

    lab.ok(["kill", "1", "-9"]);
    std::fs::remove_file(&socket).expect("a killed daemon leaves its socket");
    let mut long_retry = network();
    long_retry["retrySeconds"] = 120.into();
    let adding = early.start(&lab, (1, "weft-net", "ADD"), &long_retry, &[]);
    // This listener accepts a call and closes it without a reply. So the test knows that the plugin is already trying
    // to reach a daemon.
    let listener = UnixListener::bind(&socket).expect("the path is free");
    listener.set_nonblocking(true).expect("a socket can be non-blocking");
    eventually("a call of the plugin", PATIENCE, || listener.accept().map_err(|e| e.to_string()));
    drop(listener);
    lab.launch(1, &founder);
    assert_eq!(adding.wait().addresses().len(), 1);
    early.call(&lab, 1, "DEL", &network()).ok();

    let attached = early.add(&lab, &network());
    lab.ok(["kill", "1", "-9"]);
    let text = late.call(&lab, 1, "ADD", &network()).failed(11);
    assert!(text.contains("is not reachable") && text.contains("weft.sock"), "{text}");
    assert!(lab.exec(1, &["ip", "-n", late.id(), "link", "show", "eth0"]).code != 0);
    let mut no_retry = network();
    no_retry["retrySeconds"] = 0.into();
    let text = early.call(&lab, 1, "DEL", &no_retry).failed(11);
    assert!(text.contains("is not reachable"), "{text}");
    lab.launch(1, &founder);
    let known = lab.ps(1).expect("the daemon answers");
    Promise::Durability.check(|| {
        assert!(known[0]["ips"].to_string().contains(&attached[0]), "{known}");
    });
    early.call(&lab, 1, "DEL", &network()).ok();
    eventually("no Pod", PATIENCE, || match lab.ps(1)? {
        rest if rest == json!([]) => Ok(()),
        rest => Err(rest.to_string()),
    });
}
