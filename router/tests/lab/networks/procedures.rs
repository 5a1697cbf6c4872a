//! Resets, locks and merges keep policies, exits and rights, or say what is lost.

use serde_json::{Value, json};

use super::{await_answer, serve};
use crate::harness::{Lab, PATIENCE, Promise};
use crate::members::Locked;
use crate::policies::{pod, policy};

const DENY: &str = "{podSelector: {}, policyTypes: [Ingress]}";

fn apply(lab: &Lab, host: usize, name: &str, spec: &str) {
    lab.weft_ok(host, &["policy", "apply", "-f", "-"], &policy(name, spec));
}

/// Resets a host whose daemon has stopped. Returns what the command says.
fn reset(lab: &Lab, host: usize) -> String {
    let dir = lab.host_dir(host).join("data");
    lab.command(host, &format!("reset --force --data-dir {}", dir.display()))
}

#[test]
fn policies_and_exits_outlive_a_change_of_the_range_and_a_lock() {
    let lab = Lab::pair("newrange", &[]);
    let _server = serve(&lab.lan(2, "db", &[["172.20.0.1/24", "172.20.0.5/24"]]), "db");
    apply(&lab, 2, "deny", DENY);
    apply(&lab, 1, "old", "{podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8}}]}]}");
    lab.settle(1);
    // The founder of the new mesh misses these two changes.
    lab.ok(["kill", "1"]);
    lab.command(2, "policy delete x/old");
    lab.command(2, "exit add out --via h2 --namespace x --also-to 172.20.0.0/24");
    lab.ok(["kill", "2"]);
    let said = [1, 2].map(|host| reset(&lab, host));

    lab.launch(1, &["--ipalloc-range", "10.64.0.0/12"]);
    lab.launch(2, &["--ipalloc-range", "10.64.0.0/12", "h1"]);
    let [_, closed] = [1, 2].map(|host| pod(&lab, host, "a", &[]));
    lab.settle(2);
    lab.assert_ping_denied(2, (1, "a"), &closed);
    await_answer(&lab.pod_namespace(1, "a"), "172.20.0.5", "db", "172.20.0.1");
    assert!(said[0].contains("adapt the addresses in: NetworkPolicy x/old"), "{said:?}");

    let lab = Locked::of(lab, 2).lab;
    lab.settle(1);
    await_answer(&lab.pod_namespace(1, "a"), "172.20.0.5", "db", "172.20.0.1");

    lab.ok(["kill", "1"]);
    let said = reset(&lab, 1);
    assert!(said.contains("x/deny") && said.contains("(h2): announces 172.20.0.0/24"), "{said}");
    let refused = lab.run(1, &[]);
    assert!(refused.code == 1 && refused.stderr.contains("before the lock"), "{}", refused.stderr);
}

#[test]
fn last_node_keeps_its_policies_through_resets() {
    let lab = Lab::single("lastnode", &[]);
    apply(&lab, 1, "deny", DENY);
    lab.command(1, "reset --force");
    lab.ok(["kill", "1", "-9"]);
    reset(&lab, 1);
    reset(&lab, 1);
    lab.launch(1, &[]);
    let [_, closed] = ["a", "b"].map(|name| pod(&lab, 1, name, &[]));
    lab.assert_ping_denied(1, (1, "a"), &closed);
}

#[test]
fn second_lock_keeps_rights_and_revocations_and_waits_for_absent_members() {
    let mesh = Locked::new("relock", 2);
    let (lab, next) = (&mesh.lab, mesh.new_secret("next"));
    let stranger = weft_crypto::Identity::from_seed([7; 32]).name().to_string();
    mesh.signed_on(1, &["member", "revoke", &stranger], "");
    mesh.signed_on(1, &["member", "set", "h2", "--policies", "on"], "");
    lab.ok(["kill", "2"]);
    await_member(lab, 1, &["status", "peers", "--json"], "h2", ("reachable", json!(false)));
    let refused = mesh.signed(&["secret", "lock", &next]);
    assert!(refused.code == 1 && refused.stderr.contains("(h2)"), "{}", refused.stderr);
    mesh.signed_on(1, &["secret", "lock", "--force", &next], "");
    await_member(lab, 1, &MEMBERS, "h2", ("policies", json!(true)));
    let admit = format!("member set {stranger} --policies on --secret-file {next}");
    Promise::Isolation.check(|| lab.says(1, &admit, 1, "was revoked"));
}

const MEMBERS: [&str; 3] = ["member", "list", "--json"];

#[track_caller]
fn await_member(
    lab: &Lab,
    host: usize,
    list: &[&str],
    nickname: &str,
    (key, value): (&str, Value),
) {
    lab.await_json(host, list, &format!("{nickname} with {key} {value}"), |rows| {
        rows.as_array()
            .into_iter()
            .flatten()
            .any(|row| row["nickname"] == nickname && row[key] == value)
    });
}

#[test]
fn merge_keeps_removals_and_names_replaced_policies() {
    let lab = Lab::up("mergekeep", 4);
    for (founder, second, spec) in [(1, 2, DENY), (3, 4, "{podSelector: {}, ingress: [{}]}")] {
        lab.launch(founder, &["--ipalloc-init", "founder"]);
        lab.launch(second, &[&format!("h{founder}")]);
        lab.pod(second, "a");
        apply(&lab, founder, "both", spec);
        apply(&lab, founder, "equal", DENY);
    }
    lab.command(3, "connect 203.0.113.1");
    lab.await_mesh(PATIENCE);
    // Both removals are ordered in the ring that does not remain.
    for host in ["2", "4"] {
        let nickname = format!("h{host}");
        lab.ok(["kill", host]);
        await_member(
            &lab,
            3,
            &["status", "peers", "--json"],
            &nickname,
            ("reachable", json!(false)),
        );
    }
    lab.command(3, "member remove h2 h4");
    let said = lab.command(3, "merge --join h1");
    for (host, removed) in [(1, "h2"), (1, "h4"), (3, "h2"), (3, "h4")] {
        await_member(&lab, host, &MEMBERS, removed, ("gone", json!(true)));
    }
    assert!(said.contains("x/both, as written on") && !said.contains("x/equal"), "{said}");
}
