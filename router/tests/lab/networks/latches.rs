//! Isolated Pods on a host that has lost its nftables tables.

use std::sync::atomic::{AtomicU16, Ordering};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::datagrams::Port;
use super::{MASQUERADED, shell};
use crate::denial::assert_dropped;
use crate::harness::{DUAL_STACK, Lab, PATIENCE, Promise, eventually};
use crate::policies::policy;
use crate::tiers::admin;
use crate::waits::await_text;

const CLOSED: &str = "{podSelector: {}, policyTypes: [Ingress, Egress]}";

fn sum(counts: &str) -> u64 {
    counts.lines().map(|count| count.parse::<u64>().expect("a number")).sum()
}

/// Flushes h1 and breaks its `nft`, so that the daemon carries packets but repairs nothing. Returns the file to delete.
fn flush_for_good(lab: &Lab) -> String {
    let nft = lab.host_dir(1).join("bin/nft").display().to_string();
    lab.shell(1, &format!("mkdir -p $(dirname {nft}); ln -s /bin/false {nft}; nft flush ruleset"));
    nft
}

/// Checks that a latch of h1 drops the datagrams.
#[track_caller]
fn assert_latched(lab: &Lab, [from, to]: [&str; 2], address: &str) {
    let drops = || sum(&lab.shell(1, "tc -s qdisc | grep -A1 clsact | grep -Po 'dropped \\K\\d+'"));
    // A child of another test may still hold an earlier socket.
    static NEXT: AtomicU16 = AtomicU16::new(5000);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let [from, to] = [from, to].map(|namespace| Port::open(namespace, number));
    assert_dropped(&format!("a datagram to {address}"), drops, || {
        from.send(address);
        !to.senders().is_empty()
    });
    assert_eq!(to.senders(), [""; 0]);
}

#[test]
fn isolated_pod_neither_gets_nor_sends_anything_after_a_flush() {
    let lab = Lab::pair("latch", &DUAL_STACK);
    let own = lab.attach(1, "closed", &["--namespace", "x"]);
    let closed = lab.pod_namespace(1, "closed");
    let others =
        [1, 2].map(|host| (lab.pod_namespace(host, "open"), lab.attach(host, "open", &[])));
    let reach_all = || {
        for (host, (_, addresses)) in (1..).zip(&others) {
            addresses.iter().for_each(|address| lab.await_ping(1, "closed", address));
            own.iter().for_each(|address| lab.await_ping(host, "open", address));
        }
    };
    reach_all();
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &policy("closed", CLOSED));
    lab.ok(["kill", "1", "-9"]);
    lab.shell(1, "nft flush ruleset");
    let (near, addresses) = &others[0];
    shell(near, "ip neighbour flush all");
    for address in &own {
        assert_latched(&lab, [near, &closed], address);
        await_text("lladdr", || shell(near, &format!("ip neighbour show {address}")));
    }
    addresses.iter().for_each(|address| assert_latched(&lab, [&closed, near], address));
    assert_latched(&lab, [near, &closed], "10.47.255.255");
    let mac = shell(
        &closed,
        "ip -br link show eth0 | awk '{ print $3 }'; ip link set eth0 address 2:0:0:0:0:1",
    );
    assert_latched(&lab, [&closed, near], "10.47.255.255");
    shell(&closed, &format!("ip link set eth0 address {mac}"));

    lab.launch(1, &DUAL_STACK);
    lab.settle(1);
    let nft = flush_for_good(&lab);
    let (far, addresses) = &others[1];
    assert_latched(&lab, [far, &closed], &own[0]);
    assert_latched(&lab, [&closed, far], &addresses[0]);
    lab.await_ping(1, "open", &addresses[0]);
    lab.shell(1, &format!("rm {nft}"));

    lab.await_warning(1, "weft restored it");
    lab.command(1, "policy delete x/closed");
    let left = lab.shell(
        1,
        "nft list tables; for it in $(ls /proc/sys/net/ipv4/conf | grep ^w); do
        tc filter show dev $it ingress; tc filter show dev $it egress; done",
    );
    assert!(!left.contains("bpf") && !left.contains("latch"), "{left}");
    reach_all();
}

#[test]
fn shaped_pod_is_latched_and_stays_shaped_beside_rules_that_replace_marks() {
    let lab = Lab::single("latchshape", &[]);
    let device = lab.lan(1, "device", &[["192.168.7.1/24", "192.168.7.50/24"]]);
    let port = "protocols: [{udp: {destinationPort: {range: {start: 5000, end: 5999}}}}]";
    let rules = format!(
        "ingress: [{{action: Deny, from: [{{namespaces: {{}}}}], {port}}}], \
        egress: [{{action: Deny, to: [{{networks: [0.0.0.0/0]}}], {port}}}]"
    );
    let (other, _) = lab.pod_with(1, "other", MASQUERADED);
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &admin("port", &rules));
    let shaped = r#""ipMasq": true}, {"type": "bandwidth", "ingressRate": 80000000, "ingressBurst": 8000000,
        "egressRate": 80000000, "egressBurst": 8000000"#;
    let (pod, address) = lab.pod_with(1, "shaped", shaped);
    lab.settle(1);
    for hook in ["prerouting", "forward", "output", "postrouting"] {
        lab.shell(1, &format!("nft 'table ip theirs {{ chain c{hook} {{ type filter hook {hook} priority -150; meta mark set ct mark; }}; }}'"));
    }
    let shaped = || lab.shell(1, "grep bwp /proc/net/dev");
    let before = shaped();
    lab.await_ping(1, "other", &address);
    lab.await_ping(1, "shaped", "192.168.7.50");
    assert_ne!(shaped(), before);
    lab.ok(["podcheck", "1", "shaped"]);
    assert_eq!(lab.status(1).expect("it answers")["problems"], serde_json::json!([]));

    let daemon = Pid::from_raw(lab.daemon(1).running().expect("it runs").cast_signed());
    kill(daemon, Signal::SIGSTOP).expect("it runs");
    lab.shell(1, "nft flush ruleset");
    assert_latched(&lab, [&other, &pod], &address);
    assert_latched(&lab, [&pod, &device], "192.168.7.50");
    assert_latched(&lab, [&pod, &lab.namespace(1)], "192.168.7.1");
    for way in weft_layout::marks::Way::ALL {
        let chain = format!("type filter hook prerouting priority -90; {}", way.statement());
        lab.shell(1, &format!("nft 'table inet late {{ chain c {{ {chain}; }}; }}'"));
        assert_latched(&lab, [&pod, &lab.namespace(1)], "192.168.7.1");
        lab.shell(1, "nft delete table inet late");
    }
    kill(daemon, Signal::SIGCONT).expect("it runs");
    lab.await_ping(1, "shaped", "192.168.7.50");
}

#[test]
fn flow_that_was_tracked_during_a_flush_stays_closed() {
    let flags = ["--policy-established", "keep"];
    let lab = Lab::single("latchflow", &flags);
    let [from, to] = ["a", "b"].map(|pod| lab.attach(1, pod, &["--namespace", "x"]).remove(0));
    let [client, server] = ["a", "b"].map(|pod| Port::open(&lab.pod_namespace(1, pod), 5000));
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &policy("closed", CLOSED));
    lab.ok(["kill", "1", "-9"]);
    lab.shell(1, "nft 'flush ruleset; table inet theirs { chain c { type filter hook forward priority 0; ct state invalid drop; }; }'");
    await_text("5000", || {
        client.send(&to);
        server.send(&from);
        lab.shell(1, "conntrack -L -u SEEN_REPLY")
    });
    lab.launch(1, &flags);
    lab.settle(1);
    let drops = || {
        sum(&lab.shell(1, "nft list table inet weft_policy | grep -Po 'packets \\K\\d+(?= bytes \\d+ (drop|goto drop))'"))
    };
    assert_dropped("the flow", drops, || {
        client.send(&to);
        !server.senders().is_empty()
    });
}

#[test]
fn deleted_or_overwritten_latch_returns() {
    let lab = Lab::single("latchgone", &[]);
    let address = lab.attach(1, "closed", &["--namespace", "x"]).remove(0);
    let port = lab.shell(1, "ls /proc/sys/net/ipv4/conf | grep ^wv").trim().to_owned();
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &policy("closed", CLOSED));
    for (kind, name, place) in [("filter", &*port, "egress"), ("qdisc", "weft", "clsact")] {
        lab.shell(1, &format!("tc {kind} delete dev {name} {place}"));
        lab.await_warning(1, &format!("the latch of {name} was deleted; weft restored it"));
    }
    lab.attach(1, "open", &[]);
    let show = || lab.shell(1, &format!("tc filter show dev {port} egress"));
    let latch = show();
    let pass_all = "prio 67 protocol all handle 6783 bpf bytecode '1,6 0 0 0' da";
    lab.shell(1, &format!("tc filter change dev {port} egress {pass_all}"));
    eventually("the overwritten latch", PATIENCE, || match show() {
        shown if shown == latch => Ok(()),
        shown => Err(shown),
    });
    lab.ok(["kill", "1", "-9"]);
    lab.shell(1, "nft flush ruleset");
    assert_latched(
        &lab,
        [&lab.pod_namespace(1, "open"), &lab.pod_namespace(1, "closed")],
        &address,
    );
}

#[test]
fn open_pod_gets_no_broadcast_from_an_isolated_network_of_another_node_after_a_flush() {
    let lab = Lab::pair("latchfar", &[]);
    lab.attach(1, "open", &[]);
    lab.attach(1, "near", &["--network", "back"]);
    lab.attach(2, "far", &["--network", "back"]);
    lab.attach(2, "open", &[]);
    lab.settle(1);
    flush_for_good(&lab);
    let open = [2, 1].map(|host| lab.pod_namespace(host, "open"));
    assert_latched(&lab, [&lab.pod_namespace(2, "far"), &open[1]], "10.47.255.255");
    Port::open(&open[0], 4000).reach(&Port::open(&open[1], 4000), "10.47.255.255");
}

#[test]
fn further_address_of_an_open_pod_gets_nothing_from_an_isolated_network_after_a_flush() {
    let lab = Lab::pair("latchfurther", &DUAL_STACK);
    let further = ["172.20.9.50", "fd20:9::50"];
    let allowed = ["--allowed-addresses", "172.20.9.0/24", "--allowed-addresses", "fd20:9::/64"];
    // Any published port gives a Pod a gateway.
    lab.attach(1, "router", &[&allowed[..], &["--publish", "81:80"]].concat());
    lab.attach(2, "far", &["--network", "back", "--publish", "81:80"]);
    lab.attach(2, "open", &["--publish", "82:80"]);
    let [router, far, open] =
        [(1, "router"), (2, "far"), (2, "open")].map(|(host, pod)| lab.pod_namespace(host, pod));
    shell(&router, "ip link set lo up");
    for address in further {
        shell(&router, &format!("ip address add {address} dev lo"));
        lab.await_ping(2, "open", address);
    }
    lab.settle(1);
    flush_for_good(&lab);
    for (port, address) in (4000..).zip(further) {
        Port::open(&open, port).reach(&Port::open(&router, port), address);
        assert_latched(&lab, [&far, &router], address);
    }
}

#[test]
fn daemon_that_starts_after_a_flush_carries_nothing_of_an_isolated_pod() {
    let lab = Lab::pair("latchstart", &[]);
    lab.attach(1, "closed", &["--namespace", "x"]);
    let address = lab.attach(2, "open", &[]).remove(0);
    lab.await_ping(1, "closed", &address);
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &policy("closed", CLOSED));
    lab.ok(["kill", "1", "-9"]);
    let nft = flush_for_good(&lab);
    lab.launch(1, &[]);
    assert_latched(
        &lab,
        [&lab.pod_namespace(1, "closed"), &lab.pod_namespace(2, "open")],
        &address,
    );
    lab.shell(1, &format!("rm {nft}"));
    lab.settle(1);
    lab.command(1, "policy delete x/closed");
    lab.await_ping(1, "closed", &address);
}

#[test]
fn nothing_passes_at_the_instant_of_a_flush() {
    let lab = Lab::single("latchnow", &[]);
    lab.command(1, "expose");
    let [_, to] = ["a", "b"].map(|pod| lab.attach(1, pod, &["--namespace", "x"]).remove(0));
    let [client, server] = ["a", "b"].map(|pod| Port::open(&lab.pod_namespace(1, pod), 5000));
    client.reach(&server, &to);
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &policy("closed", CLOSED));
    lab.ok(["kill", "1", "-9"]);
    server.senders();
    // As in a repair, the policies return first.
    const FLUSHES: &str = r#"first=$(nft list table inet weft_policy)
        rest=$(nft list table inet weft_nat; nft list table bridge weft_latch); conntrack -F
        for _ in $(seq 40); do nft flush ruleset; echo "$first" | nft -f -; echo "$rest" | nft -f -; done"#;
    std::thread::scope(|scope| {
        let flushes = scope.spawn(|| lab.shell(1, FLUSHES));
        while !flushes.is_finished() {
            client.send(&to);
        }
    });
    Promise::Isolation.check(|| assert_eq!(server.senders().len(), 0));
}
