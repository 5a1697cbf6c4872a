//! The status says what test packets have found out about the host, whatever its rules look like.

use serde_json::{Value, json};

use crate::expose::{conflist, reaches_underlay};
use crate::harness::{DUAL_STACK, Lab, PATIENCE, eventually};

/// Waits until a host has problems with exactly these codes. Returns their messages.
#[track_caller]
pub(crate) fn await_codes(lab: &Lab, host: usize, expected: &[&str]) -> Vec<String> {
    eventually(&format!("the problems {expected:?}"), PATIENCE, || {
        let problems = lab.status(host)?["problems"].clone();
        let all = |key: &str| -> Vec<String> {
            let text = |problem: &Value| problem[key].as_str().map(str::to_owned);
            problems.as_array().into_iter().flatten().filter_map(text).collect()
        };
        if all("code") == expected { Ok(all("message")) } else { Err(problems.to_string()) }
    })
}

/// Runs the commands in a message on host 1.
fn follow(lab: &Lab, message: &str) {
    message.split('`').skip(1).step_by(2).for_each(|command| drop(lab.shell(1, command)));
}

fn http_status(lab: &Lab, path: &str) -> String {
    lab.shell(1, &format!("curl -so /dev/null -w '%{{http_code}}' http://127.0.0.1:6782/{path}"))
}

#[test]
fn rule_that_does_not_name_the_bridge_is_noticed_by_every_diagnosis() {
    let lab = Lab::single("blocked", &DUAL_STACK);
    let (a, b) = (lab.attach(1, "a", &[]), lab.attach(1, "b", &[]));
    let table = |family: &str, rule: &str| {
        let chain = format!("chain theirs {{ type filter hook forward priority 10; {rule}; }}");
        (
            format!("nft 'table {family} theirs {{ {chain}; }}'"),
            format!("nft delete table {family} theirs"),
        )
    };
    let legacy =
        |verb| format!("iptables-legacy -w -t mangle -{verb} FORWARD -d 10.32.0.0/12 -j DROP");
    for ((block, unblock), family, named) in [
        (
            table("ip", "ip saddr 10.0.0.0/8 drop"),
            0,
            "table ip theirs, chain theirs, handle 2 [ip saddr",
        ),
        (table("inet", "meta nfproto ipv6 drop"), 1, "table inet theirs, chain theirs"),
        (
            table("bridge", "oifname != weft-tap ether type ip drop"),
            0,
            "table bridge theirs, chain theirs",
        ),
        ((legacy("A"), legacy("D")), 0, "last seen at the forward hook"),
    ] {
        lab.shell(1, &block);
        let messages = await_codes(&lab, 1, &["pods-blocked"]);
        let cause = format!("{} packets between Pods ({named}", ["IPv4", "IPv6"][family]);
        assert!(messages[0].contains(&cause), "{block}: {messages:?}");
        assert_eq!([http_status(&lab, "readyz"), http_status(&lab, "healthz")], ["503", "200"]);
        assert_eq!(lab.metric(1, r#"weft_problems{code="pods-blocked"}"#), Some(1.0));
        let (trace, check) =
            (lab.weft(1, &["trace", &a[family], &b[family], "80"]), lab.weft(1, &["check"]));
        assert!(trace.code == 1 && trace.stderr.contains(named), "{trace:?}");
        assert!(check.stdout.contains("FAIL firewall"), "{check:?}");
        lab.shell(1, &unblock);
        await_codes(&lab, 1, &[]);
        assert_eq!(http_status(&lab, "readyz"), "200");
    }
}

#[test]
fn protective_rules_cause_no_warning_and_are_not_overruled() {
    let lab = Lab::up("protect", 1);
    let rules = "iptables -P FORWARD DROP
        iptables -A FORWARD -i weft -d 10.32.0.99 -j DROP
        iptables -A FORWARD -s 10.32.0.0/12 -j ACCEPT
        iptables -A FORWARD -m conntrack --ctstate ESTABLISHED -j ACCEPT
        iptables -A INPUT -i weft -p udp --dport 53 -j DROP";
    lab.shell(1, rules);
    let before = lab.shell(1, "iptables -S FORWARD");
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.ok(["pod", "1", "a", &conflist(&lab, "masq", &json!({"ipMasq": true}))]);
    let other = lab.pod(1, "b");
    lab.await_ping(1, "a", &other);
    assert!(reaches_underlay(&lab, 1, "a").0);
    // This shows that the daemon has had the time to test all ways.
    await_codes(&lab, 1, &["dns-blocked"]);
    assert_eq!(lab.shell(1, "iptables -S FORWARD"), before);
    lab.weft_ok(1, &["trace", &other, &other, "80"], "");
}

#[test]
fn drop_that_comes_while_weft_opens_the_firewall_is_not_overruled() {
    let lab = Lab::up("overtake", 1);
    let bin = lab.host_dir(1).join("bin").display().to_string();
    // The operator's rule comes after the daemon has read the chain, and before it inserts its own.
    let install = format!(
        r#"mkdir -p {bin}; cat > {bin}/nft <<END
#!/bin/sh
test "\$*" = "-f -" || exec $(command -v nft) "\$@"
script=\$(cat)
case \$script in "insert rule ip filter FORWARD"*) iptables -I FORWARD -i weft -o weft -j DROP; esac
printf '%s\n' "\$script" | $(command -v nft) -f -
END
chmod +x {bin}/nft"#
    );
    lab.shell(1, &install);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.pod(1, "a");
    lab.shell(1, "iptables -P FORWARD DROP");
    await_codes(&lab, 1, &["pods-blocked"]);
    let wanted = "-P FORWARD DROP\n-A FORWARD -i weft -o weft -j DROP";
    eventually("the operator's rules alone", PATIENCE, || {
        let rules = lab.shell(1, "iptables -S FORWARD");
        if rules.trim() == wanted { Ok(()) } else { Err(rules) }
    });
}

#[test]
fn closed_way_to_other_networks_does_not_stop_a_trace_between_pods() {
    let lab = Lab::up("traced", 1);
    lab.shell(1, "iptables -P FORWARD DROP");
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.ok(["pod", "1", "a", &conflist(&lab, "masq", &json!({"ipMasq": true}))]);
    let (b, c) = (lab.pod(1, "b"), lab.pod(1, "c"));
    await_codes(&lab, 1, &["outside-blocked"]);
    lab.weft_ok(1, &["trace", &b, &c, "80"], "");
    assert_eq!(lab.weft(1, &["trace", &b, "203.0.113.254", "80"]).code, 1);
}

#[test]
fn command_in_the_warning_lets_dns_queries_pass() {
    let lab = Lab::single("dnsfw", &[]);
    lab.attach(1, "a", &[]);
    let host = lab.weft_ok(1, &["expose"], "");
    let server =
        format!("TCP:{}:53,connect-timeout=1", host.split('/').next().expect("an address"));
    let connects = || lab.podexec(1, "a", &["socat", "-u", "/dev/null", &server]).code == 0;
    let closed = |program: &str| {
        format!("{program} -w -P INPUT DROP; {program} -w -A INPUT -i lo -j ACCEPT")
    };
    let own = "nft 'table inet theirs { chain in { type filter hook input priority 0; iif lo accept; reject; }; }'";
    for firewall in [closed("iptables-legacy"), own.to_owned()] {
        lab.shell(1, &firewall);
        let messages = await_codes(&lab, 1, &["dns-blocked"]);
        assert!(!connects());
        assert_eq!(http_status(&lab, "readyz"), "200");
        follow(&lab, &messages[0]);
        await_codes(&lab, 1, &[]);
        assert!(connects(), "{messages:?}");
    }
}
