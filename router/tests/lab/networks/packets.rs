//! The real packet of `weft trace`: what it shows, and where it must not go.

use weft_lab::namespace::inside;

use super::{Capture, MASQUERADED, await_answer, serve, shell};
use crate::harness::{Background, DUAL_STACK, Lab, PATIENCE, Promise, eventually};

/// Replaces the table `theirs` of a host with one that has these rules at a hook.
pub(super) fn filter(lab: &Lab, host: usize, hook: &str, rules: &str) {
    let chain = format!("chain office {{ type filter hook {hook} priority 10; {rules}; }}");
    lab.shell(
        host,
        &format!(
            "nft 'table inet theirs; delete table inet theirs; table inet theirs {{ {chain}; }}'"
        ),
    );
}

#[track_caller]
fn await_no_remains(lab: &Lab, host: usize) {
    eventually("the end of all traces", PATIENCE, || {
        let state = lab.shell(host, "nft list tables; ip -br link; conntrack -L");
        let remains =
            ["weft_trace", "weft-t-", "dport=5432 "].iter().any(|part| state.contains(part));
        if remains { Err(state) } else { Ok(()) }
    });
}

#[test]
fn trace_passes_a_stateful_firewall_and_reaches_no_pod_program_or_machine() {
    let lab = Lab::on_lan("traceheld", 2).with_pair(&DUAL_STACK);
    let device = lab.lan(2, "device", &[["192.168.7.1/24", "192.168.7.50/24"]]);
    lab.command(2, "route add 192.168.7.0/24");
    let exposed = lab.command(2, "expose");
    let hosts = Vec::from_iter(exposed.lines().filter_map(|line| line.split('/').next()));
    let (client, a) = lab.pod_with(1, "a", MASQUERADED);
    let b = lab.attach(2, "b", &[]);
    let namespaces = [client, lab.pod_namespace(2, "b"), device];
    let captures = namespaces.each_ref().map(|namespace| Capture::start(&lab, namespace));
    let received = lab.dir().join("received");
    let mut program = inside(&lab.namespace(2), "socat");
    let _program =
        Background::logged(program.args(["-u", "UDP6-RECV:5432,ipv6only=0", "-"]), &received);
    let stateful = "ct state invalid drop; th sport 5432 ct state != established drop";
    [1, 2].into_iter().for_each(|host| filter(&lab, host, "postrouting", stateful));
    let (all, lan) = (&["tcp", "udp", "sctp"], "192.168.7.50");
    for (from, to, protocols, end) in [
        (&*a, &*b[0], &all[..], "the mesh to the Pod"),
        ("a", &b[1], all, "the mesh to the Pod"),
        (&a, lan, all, "the mesh to the Pod"),
        (lan, &a, all, "the mesh to lan"),
        (&a, hosts[0], &all[..2], "the mesh to the Pod"),
        ("a", hosts[1], &all[..2], "the mesh to the Pod"),
        (hosts[0], &a, &all[..2], "the mesh to the host"),
        (&a, "10.99.0.2", &all[..2], "eth0 to the Pod"),
    ] {
        for protocol in protocols {
            let line = format!("trace {from} {to} 5432/{protocol}");
            lab.await_saying(1, &line, 0, "reply");
            let trace = lab.command(2, &line);
            let replies = Vec::from_iter(trace.lines().filter(|row| row.starts_with("reply")));
            assert!(matches!(replies[..], [_, last] if last.contains(end)), "{line}: {trace}");
        }
    }
    for (rule, protocol) in [("reject", "udp"), ("reject with tcp reset", "tcp")] {
        filter(&lab, 1, "forward", &format!("{protocol} dport 5432 {rule}"));
        lab.says(1, &format!("trace {lan} {a} 5432/{protocol}"), 1, &format!("5432 {rule}]"));
    }
    [1, 2].into_iter().for_each(|host| await_no_remains(&lab, host));
    // Later packets show that the captures and the program have had their turn.
    eventually("the later packets", PATIENCE, || {
        for to in [format!("{}:99", b[0]), format!("{lan}:99"), "10.99.0.2:5432,sp=99".to_owned()] {
            shell(&namespaces[0], &format!("echo later | socat -u - UDP:{to}"));
        }
        let text = std::fs::read(&received).unwrap_or_default();
        let is_done = captures.iter().all(|capture| !capture.packets("port 99").is_empty());
        (is_done && text.ends_with(b"later\n")).then_some(()).ok_or(format!("{text:?}"))
    });
    Promise::Isolation.check(|| {
        assert!(std::fs::read(&received).unwrap().starts_with(b"later"));
        for capture in &captures {
            assert_eq!(
                capture.packets("(port 5432 and not port 99) or (icmp and icmp[30:2] = 5432)"),
                ""
            );
        }
    });
}

#[test]
fn trace_follows_a_service_and_names_the_place_of_each_loss() {
    let lab = Lab::on_lan("traceloss", 2).with_pair(&[]);
    let ((client, a), (server, b)) =
        (lab.pod_with(1, "a", MASQUERADED), lab.pod_with(2, "b", MASQUERADED));
    let _server = serve(&server, "b");
    // This port gets a copy of each frame for the other node.
    lab.shell(1, "ip link add foreign up master weft type veth peer end; ip link set end up");
    lab.shell(1, &format!("iptables-nft -t nat -A PREROUTING -d 10.96.0.9 -j DNAT --to {b}"));
    await_answer(&client, "10.96.0.9", "b", &a);
    let trace = format!("trace {a} 10.96.0.9 80");
    lab.await_saying(2, &trace, 0, &format!("10.96.0.9 leads to {b}:80"));
    for (host, hook, rules, place) in [
        (
            2,
            "forward",
            "tcp dport 80 drop",
            "host: dropped by table inet theirs, chain office, handle 2 [tcp dport 80 drop]",
        ),
        (2, "forward", "tcp dport 80 ct state established drop", "after the reply: dropped by"),
        (1, "prerouting", "tcp sport 80 drop", "reply: dropped by table inet theirs"),
        (
            2,
            "postrouting",
            "policy drop; meta l4proto != tcp accept",
            "chain office, default policy",
        ),
        (2, "postrouting", "tcp sport 80 tcp sport set 81", "instead of 10.96.0.9:80"),
    ] {
        filter(&lab, host, hook, rules);
        lab.await_saying(2, &trace, 1, place);
        lab.shell(host, "nft delete table inet theirs");
    }
    filter(&lab, 1, "postrouting", "tcp dport 80 ip saddr set 10.47.255.77");
    lab.await_saying(1, &trace, 1, "whose tables refuse it: spoofed");
    lab.shell(1, "nft delete table inet theirs");
    lab.shell(1, "ip rule add to 10.99.0.254 iif weft blackhole");
    lab.await_saying(2, &format!("trace {a} 10.99.0.254 80"), 1, "last seen before routing");
    lab.shell(2, "iptables-legacy -w -A FORWARD -p tcp --dport 80 -j DROP");
    lab.await_saying(1, &trace, 1, "unknown  packet    last seen at the forward hook");
    lab.await_saying(1, &trace, 1, "the rules of iptables-legacy cannot be traced");
}

#[test]
fn traces_run_side_by_side_and_leave_nothing_when_they_are_killed() {
    let lab = Lab::on_lan("tracekill", 2).with_pair(&[]);
    let pods = [lab.pod(1, "a"), lab.pod(2, "b")];
    lab.await_ping(1, "a", &pods[1]);
    filter(&lab, 2, "forward", "tcp dport 81 drop");
    std::thread::scope(|scope| {
        for (host, from, to) in [(2, &pods[0], &pods[1]), (1, &pods[1], &pods[0])] {
            for (port, code, part) in [(80, 0, "reply"), (81, 1, "[tcp dport 81 drop]")] {
                let lab = &lab;
                scope.spawn(move || {
                    lab.says(host, &format!("trace {from} {to} {port}"), code, part)
                });
            }
        }
    });
    // A trace waits for a packet that has disappeared.
    lab.shell(2, "iptables-legacy -w -A FORWARD -p tcp --dport 5432 -j DROP");
    let saved = lab.dir().join("nftables.conf").display().to_string();
    for kills_daemon in [false, true] {
        let trace = eventually("the rules of a trace", PATIENCE, || {
            let mut command = lab.weft_command(1, &["trace", &pods[0], &pods[1], "5432"]).unwrap();
            let trace = Background::start(&mut command);
            let wait =
                &format!("until nft list ruleset > {saved} && grep weft_trace {saved}; do :; done");
            let found = lab.exec(2, &["timeout", "5", "sh", "-c", wait]);
            (found.code == 0).then_some(trace).ok_or(found.stderr)
        });
        drop(trace);
        if kills_daemon {
            lab.ok(["kill", "1", "-9"]);
            lab.shell(1, "conntrack -F");
        }
        [1, 2].into_iter().for_each(|host| await_no_remains(&lab, host));
    }
    lab.shell(2, &format!("(echo flush ruleset; cat {saved}) | nft -f -"));
    await_no_remains(&lab, 2);
}

#[test]
fn trace_shows_that_a_vpn_takes_the_replies_of_a_published_port() {
    let lab = Lab::on_lan("tracevpn", 1).with_founder(&[]);
    lab.attach(1, "web", &["--publish", "80:80"]);
    lab.shell(1, "ip route replace default via 10.99.0.254");
    let trace = "trace 203.0.113.9 10.99.0.1 80";
    lab.await_saying(1, trace, 0, "from the Pod to eth0");
    let _vpn = lab.lan(1, "vpn", &[["192.168.7.1/24", "192.168.7.2/24"]]);
    lab.shell(1, "ip route add 128.0.0.0/1 via 192.168.7.2; sysctl net.ipv4.conf.eth0.rp_filter=2");
    lab.await_saying(1, trace, 1, "which is not the way that the request came");
}
