//! A command returns when its change is in force on its node, and `weft wait` when it is on all reachable ones. These tests
//! never repeat a check: the first look after a command must show the change.

use std::os::unix::fs::PermissionsExt;

use serde_json::Value;

use crate::harness::{Lab, Promise};
use crate::members::Locked;
use crate::policies::{pod, policy};

/// Puts a line of shell before each transaction of a host's daemon.
fn before_nft(lab: &Lab, host: usize, line: &str) {
    let dir = lab.host_dir(host).join("bin");
    let script =
        format!("#!/bin/sh\nif [ $1 = -f ]; then {line}; fi\nPATH=${{PATH#*:}} exec nft \"$@\"\n");
    let install = || {
        std::fs::create_dir_all(&dir)?;
        std::fs::write(dir.join("new"), &script)?;
        std::fs::set_permissions(dir.join("new"), PermissionsExt::from_mode(0o755))?;
        std::fs::rename(dir.join("new"), dir.join("nft"))
    };
    install().expect("the lab's directory is writable");
}

/// Makes the transactions of a host so slow that a reply which does not wait for them comes first.
fn slow_down(lab: &Lab, host: usize) {
    before_nft(lab, host, "sleep 0.3");
}

fn weft(lab: &Lab, host: usize, line: &str) -> String {
    lab.weft_ok(host, &line.split(' ').collect::<Vec<_>>(), "")
}

/// Returns a policy whose rules contain this port.
fn with_port(port: u16) -> String {
    policy("db", &format!("{{podSelector: {{}}, ingress: [{{ports: [{{port: {port}}}]}}]}}"))
}

/// Returns the rules, routes and names of a host, without those that follow from paths.
fn in_force(lab: &Lab, host: usize) -> String {
    let routes = lab.shell(host, "ip rule; ip -4 route show table all");
    lab.ruleset(host, &[]) + &routes + &weft(lab, host, "dns list")
}

/// Runs each kind of change on host 2. The state after the command must be new, and must be the final one.
#[test]
fn each_change_is_in_force_on_its_node_when_its_command_returns() {
    let mesh = Locked::new("done", 2);
    let lab = &mesh.lab;
    pod(lab, 2, "db", &[]);
    lab.add_lan(2);
    let signed = format!("--secret-file {}", mesh.secret);
    weft(lab, 2, &format!("member set h2 --policies on --networks 192.168.7.0/24 {signed}"));
    let file = lab.dir().join("policy.yaml");
    std::fs::write(&file, with_port(54321)).expect("the lab's directory is writable");
    lab.settle(2);
    slow_down(lab, 2);
    let mut before = in_force(lab, 2);
    for line in [
        &format!("policy apply -f {}", file.display()),
        "policy delete x/db",
        "route add 192.168.7.0/24",
        "route remove 192.168.7.0/24",
        "exit add out --via h1 --namespace x",
        "exit remove out",
        "dns add store x/db",
        "expose",
        &format!("member set h2 --policies off --name two {signed}"),
        &format!("policy apply -f {} {signed}", file.display()),
        &format!("detach --netns /run/netns/{}", lab.pod_namespace(2, "db")),
    ] {
        weft(lab, 2, line);
        let after = in_force(lab, 2);
        assert_ne!(after, before, "weft {line} has no effect yet");
        lab.settle(2);
        before = in_force(lab, 2);
        // An exit gets its address when it hears of its task.
        let own = |state: &str| {
            state.lines().filter(|it| !it.contains(".node.")).collect::<Vec<_>>().join("\n")
        };
        assert_eq!(own(&after), own(&before), "weft {line} has returned too early");
    }
}

#[test]
fn wait_on_any_node_covers_the_changes_of_all_others() {
    let lab = Lab::up("barrier", 3);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1"]);
    lab.launch(3, &["h2"]);
    assert_eq!(weft(&lab, 3, "wait"), "all changes are in force on 3 nodes\n");
    pod(&lab, 3, "db", &[]);
    slow_down(&lab, 3);
    for (writer, waiter, port) in [(1, 1, 54321), (1, 2, 54322), (2, 3, 54323)] {
        lab.weft_ok(writer, &["policy", "apply", "-f", "-"], &with_port(port));
        lab.settle(waiter);
        let rules = lab.ruleset(3, &[]);
        Promise::Isolation.check(|| assert!(rules.contains(&port.to_string()), "{rules}"));
    }
    // The exit reacts with a record of its own: its address.
    weft(&lab, 1, "exit add out --via h3 --namespace x");
    lab.settle(2);
    let own = lab.json(3, &["ps", "--json"]).expect("it runs")[0].clone();
    assert_eq!(own["container"], "weft:expose");
    let address = own["ips"][0].as_str().and_then(|it| it.split('/').next()).expect("an address");
    assert!(weft(&lab, 1, "dns list").split_whitespace().any(|word| word == address));
}

#[test]
fn node_that_cannot_follow_is_named_with_its_reason() {
    let lab = Lab::pair("stuck", &[]);
    pod(&lab, 2, "db", &[]);
    before_nft(&lab, 2, "echo out of memory >&2; exit 1");
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &with_port(54321));
    lab.await_warning(2, "out of memory");
    let failed = lab.weft(1, &["wait", "--timeout", "5", "--json"]);
    assert!(
        failed.code == 1
            && failed.stderr.contains("(h2): cannot enforce policies: nft: out of memory"),
        "{failed:?}"
    );
    let report: Value = serde_json::from_str(&failed.stdout).expect("JSON");
    assert!(report["pending"].to_string().contains("h2"), "{report}");
    let refused = lab.weft(2, &["exit", "add", "out", "--via", "h1", "--namespace", "x"]);
    assert!(refused.code == 1 && refused.stderr.contains("saved, but not in force"), "{refused:?}");

    before_nft(&lab, 2, "true");
    lab.settle(1);
    assert!(lab.ruleset(2, &[]).contains("54321"));
    lab.ok(["kill", "2"]);
    let alone = lab.weft(1, &["wait"]);
    assert!(alone.code == 0 && alone.stderr.contains("(h2) is unreachable"), "{alone:?}");
    assert_eq!(lab.weft(2, &["wait", "--timeout", "0"]).code, 3);
    assert_eq!(lab.weft(1, &["wait", "--timeout", "0", "--nodes", "2"]).code, 1);
    lab.launch(2, &[]);
    assert_eq!(weft(&lab, 1, "wait --nodes 2"), "all changes are in force on 2 nodes\n");
}

#[test]
fn wait_fails_on_a_node_that_has_not_joined() {
    let lab = Lab::up("unjoined", 2);
    lab.launch(2, &["h1"]);
    let failed = lab.weft(2, &["wait", "--timeout", "5"]);
    assert!(failed.code == 1 && failed.stderr.contains("not part of a mesh"), "{failed:?}");
}
