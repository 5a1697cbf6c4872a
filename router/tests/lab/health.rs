//! Every node shows the health of the whole mesh.

use serde_json::json;

use crate::harness::{Lab, Outcome};
use crate::policies::{apply, pod, policy};
use crate::waits::await_text;

/// Runs `weft check --all` on host 1, without regard to the CNI plugins of the machine.
fn check_all(lab: &Lab) -> Outcome {
    lab.weft(1, &["check", "--all", "--conf-dir", lab.dir().to_str().expect("UTF-8")])
}

/// Lets other software drop these packets at a host's bridge.
pub(crate) fn drop_forwarded(lab: &Lab, host: usize, packets: &str) {
    let chain = format!("chain theirs {{ type filter hook forward priority 0; {packets} drop; }}");
    lab.shell(host, &format!("nft 'table bridge theirs {{ {chain}; }}'"));
}

#[test]
fn broken_node_is_named_by_the_commands_of_another() {
    let lab = Lab::pair("broken", &[]);
    pod(&lab, 1, "a", &[]);
    lab.await_ping(1, "a", &pod(&lab, 2, "b", &[]));
    await_text("2 of 2 packets between the Pods of 2 nodes arrived", || check_all(&lab).stdout);

    // Only a real packet finds this rule.
    drop_forwarded(&lab, 2, "tcp dport 80");
    let check = check_all(&lab);
    assert!(check.code == 1 && check.stdout.contains("FAIL paths"), "{check:?}");

    drop_forwarded(&lab, 2, "");
    let line = "h2 is NOT READY: see `weft status --node h2`";
    await_text(line, || lab.weft_ok(1, &["status"], ""));
    await_text(line, || lab.weft(1, &["ping", "h2"]).stdout);
    await_text(line, || lab.weft(1, &["wait"]).stderr);
    assert!(lab.weft_ok(1, &["status", "--node", "h2"], "").contains("[pods-blocked]"));
    lab.await_status(1, "no problem of its own", |status| {
        status["ready"] == true && status["problems"] == json!([])
    });
    let check = check_all(&lab);
    let fails = |name| check.stdout.contains(&format!("FAIL {name}"));
    assert!(check.code == 1 && fails("nodes") && fails("paths"), "{check:?}");

    lab.shell(2, "nft delete table bridge theirs");
    await_text("no problems\n", || lab.weft_ok(1, &["status"], ""));
}

#[test]
fn denials_are_counted_and_fail_no_check() {
    let lab = Lab::pair("denials", &[]);
    pod(&lab, 1, "a", &[]);
    let address = pod(&lab, 2, "b", &["role=closed"]);
    lab.await_ping(1, "a", &address);
    let metric = r#"weft_policy_denied_packets_total{reason="ingress"}"#;
    assert_eq!(lab.metric(2, metric), Some(0.0));
    let spec = "{podSelector: {matchLabels: {role: closed}}}";
    apply(&lab, &policy("closed", spec), 1);
    lab.settle(1);
    lab.podexec(1, "a", &["ping", "-c", "5", "-i", "0.01", "-W", "0.1", &address]);
    lab.await_metric(2, metric, 5.0);
    // The count survives a change, and two policies do not double it.
    apply(&lab, &policy("again", spec), 2);
    // `weft top` and the map read this.
    let traffic = lab.request(1, "/v1/at/h2/traffic", None).expect("h2 answers");
    let mut drops = traffic["drops"].as_array().expect("drops").iter();
    let denied = drops.find(|drop| drop["reason"] == "denied_ingress").expect("denials");
    assert!(denied["packets"] == 5 && denied["normal"] == false, "{denied}");

    let check = check_all(&lab);
    assert!(check.code == 0 && check.stdout.contains("policies denied 1"), "{check:?}");

    apply(&lab, &policy("mute", "{podSelector: {}, policyTypes: [Egress]}"), 3);
    let Outcome { code, stdout, .. } = check_all(&lab);
    assert!(code == 0 && stdout.contains("not tested") && !stdout.contains("arrived"), "{stdout}");
}

#[test]
fn lost_data_and_steady_drops_are_named_with_their_place() {
    // Only sealed packets are counted.
    let lab = Lab::pair("lost", &["--trusted-subnets", "192.0.2.0/24"]);
    pod(&lab, 1, "a", &[]);
    let address = pod(&lab, 2, "b", &[]);
    lab.await_ping(1, "a", &address);
    // Probes are shorter or longer than these packets, and QUIC has another first byte.
    let rule = "udp dport 6783 udp length 700-800 @th,65,1 0 drop";
    lab.shell(1, &format!("nft 'table inet theirs {{ chain theirs {{ type filter hook output priority 0; {rule}; }}; }}'"));
    let _pings = lab.podspawn(1, "a", &["ping", "-q", "-i", "0.1", "-s", "650", &address]);
    lab.await_warning(1, "(h2) (udp to ");
    lab.await_status(1, "a note", |status| status["notes"].to_string().contains("as send_failed"));
    await_text("`weft status --node h1` [packets-lost]", || lab.weft_ok(2, &["status"], ""));
    assert!(!lab.status(2).expect("h2 answers")["problems"].to_string().contains("packets-lost"));
}
