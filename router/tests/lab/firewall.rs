//! Hosts whose own firewall drops forwarded packets.

use serde_json::json;

use crate::expose::{conflist, reaches_underlay};
use crate::harness::{Lab, PATIENCE, Promise, eventually};

/// The rules of Docker 27 without a container.
const DOCKER: &str = "
-P FORWARD DROP
-N DOCKER
-N DOCKER-ISOLATION-STAGE-1
-N DOCKER-USER
-A FORWARD -j DOCKER-USER
-A FORWARD -j DOCKER-ISOLATION-STAGE-1
-A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -o docker0 -j DOCKER
-A FORWARD -i docker0 ! -o docker0 -j ACCEPT
-A FORWARD -i docker0 -o docker0 -j ACCEPT
-A DOCKER-ISOLATION-STAGE-1 -j RETURN
-A DOCKER-USER -j RETURN";

/// Returns a script that makes these rules for IPv4 and IPv6, with `iptables-nft` or `iptables-legacy`.
pub(crate) fn docker(variant: &str) -> String {
    let rules = DOCKER.lines().filter(|rule| !rule.is_empty());
    rules
        .map(|rule| format!("iptables-{variant} -w {rule}\nip6tables-{variant} -w {rule}\n"))
        .collect()
}

/// A firewall as operators write it into /etc/nftables.conf.
const NFTABLES: &str = "nft 'table inet filter {
    chain forward {
        type filter hook forward priority filter
        ct state established,related accept
        iifname eth1 oifname eth0 accept
        reject with icmpx admin-prohibited
    }
}'";

/// Waits for status warnings that contain each of these texts, and no others.
pub(crate) fn await_warnings(lab: &Lab, expected: &[&str]) -> Vec<String> {
    eventually(&format!("the warnings {expected:?}"), PATIENCE, || {
        let warnings = lab.status(1)?["warnings"].clone();
        let warnings: Vec<String> = serde_json::from_value(warnings).expect("a list of texts");
        let found = expected.iter().all(|text| warnings.iter().any(|one| one.contains(text)));
        if found && warnings.len() == expected.len() {
            Ok(warnings)
        } else {
            Err(warnings.concat())
        }
    })
}

/// Checks that Pods reach each other on a host with this firewall, also after `flush` deleted its rules, and that nothing
/// of Weft is left in `listing` when it has stopped.
fn pods_pass(name: &str, firewall: &str, flush: &str, listing: &str) {
    let lab = Lab::up(name, 1);
    lab.shell(1, firewall);
    let before = lab.shell(1, listing);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.pod(1, "a");
    let address = lab.pod(1, "b");
    lab.await_ping(1, "a", &address);
    await_warnings(&lab, &[]);
    // As a reload does.
    lab.shell(1, &format!("{flush}\n{firewall}"));
    lab.await_ping(1, "a", &address);
    lab.ok(["unpod", "1", "a"]);
    lab.ok(["unpod", "1", "b"]);
    lab.ok(["kill", "1", "-9"]);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    assert_ne!(lab.shell(1, listing), before);
    lab.ok(["kill", "1", "-TERM"]);
    assert_eq!(lab.shell(1, listing), before);
}

#[test]
fn pods_pass_the_firewall_of_docker() {
    pods_pass("docker", &docker("nft"), "nft flush ruleset", "iptables-nft -S; ip6tables-nft -S");
}

#[test]
fn pods_pass_the_firewall_of_docker_with_legacy_iptables() {
    let flush =
        "for program in iptables-legacy ip6tables-legacy; do $program -F; $program -X; done";
    pods_pass("legacy", &docker("legacy"), flush, "iptables-legacy -S; ip6tables-legacy -S");
}

#[test]
fn pods_pass_a_firewall_that_rejects_in_its_last_rule() {
    pods_pass("reject", NFTABLES, "nft delete table inet filter", "nft list table inet filter");
}

#[test]
fn command_in_the_warning_opens_the_way_to_other_networks() {
    let lab = Lab::up("outside", 1);
    lab.shell(1, &docker("nft"));
    lab.launch(1, &["--ipalloc-init", "founder"]);
    await_warnings(&lab, &[]);
    let masq = conflist(&lab, "masq", &json!({"ipMasq": true}));
    lab.ok(["pod", "1", "masq", &masq]);
    let text = "drops packets from Pods to other networks (table ip filter, chain FORWARD)";
    let warnings = await_warnings(&lab, &[text]);
    Promise::Isolation.check(|| assert_eq!(reaches_underlay(&lab, 1, "masq"), (false, false)));
    for command in warnings[0].split('`').skip(1).step_by(2) {
        lab.shell(1, command);
    }
    await_warnings(&lab, &[]);
    assert!(reaches_underlay(&lab, 1, "masq").0);
}
