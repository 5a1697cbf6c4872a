//! Addresses that Pods get back, or take to another node.

use crate::harness::{ANSWER, Lab, Promise};
use crate::policies::{apply, policy};
use crate::reboot::cut_power;
use crate::waits::await_text;

fn end(lab: &Lab, host: usize, pod: &str) {
    let namespace = lab.pod_namespace(host, pod);
    lab.weft_ok(host, &["detach", "--netns", &format!("/run/netns/{namespace}")], "");
    lab.exec(host, &["ip", "netns", "del", &namespace]);
}

#[test]
fn pod_gets_its_address_back_after_its_end_and_after_a_power_cut() {
    let lab = Lab::single("kept", &[]);
    let attach = |name: &str| lab.attach(1, name, &["--pod", name]);
    let before = ["db", "web"].map(attach);
    end(&lab, 1, "db");
    Promise::Durability.check(|| assert_eq!(attach("db"), before[0]));
    cut_power(&lab, 1, &["db", "web"]);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    // This daemon knows the addresses only from the disk.
    lab.ok(["kill", "1"]);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    Promise::Durability.check(|| {
        assert_eq!([attach("web"), attach("db")], [before[1].clone(), before[0].clone()]);
    });
}

#[test]
fn successor_at_a_fixed_address_does_not_inherit_a_flow() {
    let lab = Lab::pair("heir", &["--policy-established", "keep"]);
    let db = lab
        .attach(1, "db", &["--namespace", "x", "--pod", "db", "--label", "app=db"])
        .swap_remove(0);
    let _server = lab.podspawn(1, "db", &["socat", "UDP4-RECVFROM:53,fork", ANSWER]);
    let spec = "{podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]}";
    apply(&lab, &policy("db", spec), 1);
    let start = |host, name: &str, label| {
        lab.attach(
            host,
            name,
            &["--namespace", "x", "--pod", name, "--label", label, "--ip", "10.32.0.50/12"],
        );
    };
    let ask = |host, pod| {
        lab.podexec(
            host,
            pod,
            &["sh", "-c", &format!("echo ask | socat -T1 -t1 - UDP:{db}:53,sourceport=4000")],
        )
        .stdout
    };
    // The address moves from the first node to the second, stays there, and returns.
    start(1, "web0", "app=web");
    end(&lab, 1, "web0");
    start(2, "web1", "app=web");
    await_text("hello", || ask(2, "web1"));
    end(&lab, 2, "web1");
    start(2, "other", "app=other");
    let packet = serde_json::json!({"source": "10.32.0.50", "destination": db, "port": 53});
    lab.assert_denied(1, &packet, || !ask(2, "other").is_empty());
    end(&lab, 2, "other");
    start(1, "web2", "app=web");
    await_text("hello", || ask(1, "web2"));
}
