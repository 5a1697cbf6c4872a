//! Faults as operators see them. Each test provokes one that the manual lists. `weft status` must name its
//! cause, and show no problem after the cure. [`crate::advice`] has a row for each code.

use std::fs;
use std::time::Instant;

use crate::harness::{Lab, PATIENCE, eventually};
use crate::host::launch_after;
use crate::rotate::{launch, new_secret, write_secret};

/// Returns the lines of `weft status` that need attention.
pub(crate) fn problems(lab: &Lab, host: usize) -> Result<String, String> {
    let status = lab.weft(host, &["status"]);
    if status.code != 0 {
        return Err(status.stderr);
    }
    let problems = status.stdout.lines().filter(|line| line.starts_with("! "));
    Ok(problems.map(|line| format!("{line}\n")).collect())
}

/// Waits until `weft status` names a cause. Prints the time that this took.
#[track_caller]
fn await_cause(lab: &Lab, host: usize, cause: &str) {
    let start = Instant::now();
    eventually(cause, PATIENCE, || match problems(lab, host)? {
        problems if problems.contains(cause) => Ok(()),
        problems => Err(problems),
    });
    println!("named after {:.1} s: {cause}", start.elapsed().as_secs_f32());
}

/// Waits until `weft status` shows no problem any more.
#[track_caller]
fn await_health(lab: &Lab, host: usize) {
    let start = Instant::now();
    eventually("no problems", PATIENCE, || match problems(lab, host)? {
        problems if problems.is_empty() => Ok(()),
        problems => Err(problems),
    });
    println!("gone after {:.1} s", start.elapsed().as_secs_f32());
}

fn run(lab: &Lab, host: usize, script: &str) {
    let outcome = lab.exec(host, &["sh", "-euc", script]);
    assert_eq!(outcome.code, 0, "{script}: {}", outcome.stderr);
}

#[test]
fn secret_that_one_node_did_not_get_is_named() {
    let lab = Lab::up("forgotten", 3);
    let (old, new) = (new_secret(&lab), new_secret(&lab));
    (1..=3).for_each(|host| write_secret(&lab, host, &old));
    launch(&lab, 1, &["--ipalloc-init", "founder"]);
    launch(&lab, 2, &["h1"]);
    launch(&lab, 3, &["h1", "h2"]);
    lab.await_mesh(PATIENCE);
    let reload = |hosts: &[usize], text: &str| {
        for host in hosts {
            write_secret(&lab, *host, text);
            lab.ok(["weft", &host.to_string(), "secret", "reload"]);
        }
    };
    reload(&[1, 2], &format!("{old}{new}"));
    await_cause(&lab, 1, "some nodes have only one of them (");
    // The node that is behind must not ask for the old secret to be added to the others.
    await_cause(&lab, 1, "if they have only the new one, remove the old one here");
    reload(&[1, 2], &new);
    await_cause(&lab, 1, "hosts with a different secret cannot connect (203.0.113.3)");
    await_cause(&lab, 3, "has a different secret: one of the two hosts lacks the current secret");
    lab.ok(["weft", "1", "connect", "203.0.113.3"]);
    await_cause(&lab, 3, "either they or this host lack the current secret");
    for (host, peer) in [(1, "203.0.113.3"), (3, "203.0.113.1")] {
        let advice = lab.weft(host, &["check", "--peer", peer]).stdout;
        assert!(advice.contains("missed the change"), "{advice}");
        assert!(!advice.contains("scp") && !advice.contains("copy"), "{advice}");
    }
    reload(&[3], &new);
    (1..=3).for_each(|host| await_health(&lab, host));
}

#[test]
fn blocked_port_is_named() {
    let lab = Lab::up("blocked", 2);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    run(&lab, 1, "iptables -A INPUT -p udp --dport 6783 -j DROP");
    lab.launch(2, &["h1"]);
    await_cause(&lab, 2, "no connection to 203.0.113.1:6783");
    await_cause(&lab, 2, "check the address and the firewalls");
    run(&lab, 1, "iptables -F INPUT");
    await_health(&lab, 2);
}

#[test]
fn dead_node_is_named() {
    let lab = Lab::mesh("dead");
    lab.ok(["kill", "3", "-9"]);
    await_cause(&lab, 1, "h3 is unreachable");
    // Host 1 goes on dialling it, because it is among its targets.
    lab.ok(["weft", "1", "rmpeer", "h3"]);
    await_health(&lab, 1);
}

#[test]
fn cut_link_and_black_hole_are_shown_with_the_path() {
    let lab = Lab::mesh("cutlink");
    let row = |part: &str| {
        eventually(part, PATIENCE, || match lab.weft(1, &["status"]).stdout {
            text if text.lines().any(|line| line.starts_with("h2 ") && line.contains(part)) => {
                Ok(())
            }
            text => Err(text),
        });
    };
    lab.ok(["cut", "1", "2"]);
    row("via h3");
    lab.ok(["heal"]);
    row("direct");
    lab.pod(1, "a");
    let address = lab.pod(2, "a");
    lab.ok(["cut", "1", "2", "--over", "1300"]);
    lab.await_sized_ping(1, "a", &address, "4000");
    row("the path takes only packets of ");
}

#[test]
fn missing_kernel_module_is_named() {
    let lab = Lab::up("nomodule", 1);
    // Without the module, this directory does not exist. The machine can load no modules, or they are built in.
    let (settings, loaded) = ("/proc/sys/net/bridge", lab.dir().join("loaded"));
    let script = format!(
        "mount -t tmpfs none {settings}; (until [ -e {} ]; do sleep 0.1; done; umount {settings}) & true",
        loaded.display()
    );
    let _daemon = launch_after(&lab, &script);
    await_cause(&lab, 1, "run `modprobe br_netfilter` on the host");
    fs::write(&loaded, "").expect("the lab's directory is writable");
    await_health(&lab, 1);
}

#[test]
fn deleted_rules_are_restored_and_named() {
    let lab = Lab::single("flushed", &[]);
    lab.pod(1, "a");
    run(&lab, 1, "nft flush ruleset");
    await_cause(&lab, 1, "was removed; weft restored it: find the software that changes it");
    run(&lab, 1, "nft list table bridge weft_ports");
}

#[test]
fn node_with_other_ranges_is_named_but_not_called_faulty() {
    let lab = Lab::up("otherranges", 2);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1", "--ipalloc-init", "founder", "--ipalloc-range", "10.128.0.0/16"]);
    await_cause(&lab, 1, "uses the address space 10.128.0.0/16");
    let problems = problems(&lab, 1).expect("the daemon runs");
    assert!(!problems.contains("faulty-node"), "{problems}");
}
