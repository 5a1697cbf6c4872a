//! Ports of the host that lead to Pods.

use std::net::UdpSocket;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::harness::{ANSWER, DUAL_STACK, Lab, PATIENCE, Promise, eventually};
use crate::probe::open;
use crate::waits::await_text;

#[test]
fn published_ports_answer_from_everywhere_and_open_nothing_else() {
    let lab = Lab::on_lan("publish", 2);
    lab.launch(1, &[&["--ipalloc-init", "founder"], &DUAL_STACK[..]].concat());
    let ask = |to: &str| format!("echo ask | socat -T1 -t1 - {to}");
    let from_outside = |to: &str| lab.exec(2, &["sh", "-c", &ask(to)]).stdout;
    // The host tracks this flow before the port is published.
    let datagram = "UDP:10.99.0.1:5353,sourceport=4000";
    lab.shell(1, "sysctl -qw net.netfilter.nf_conntrack_udp_timeout=600");
    lab.attach(1, "first", &["--publish", "1:1"]);
    assert_eq!(from_outside(datagram), "");

    lab.attach(
        1,
        "web",
        &["--publish", "8080:80", "--publish", "127.0.0.1:8081:80", "--publish", "5353:53/udp"],
    );
    let _servers = ["TCP6-LISTEN:80,reuseaddr,fork", "UDP4-RECVFROM:53,fork"]
        .map(|at| lab.podspawn(1, "web", &["socat", at, ANSWER]));
    for to in ["TCP:10.99.0.1:8080", "TCP6:[fd99::1]:8080", datagram] {
        await_text("hello", || from_outside(to));
    }
    for to in ["TCP:127.0.0.1:8080", "TCP:127.0.0.1:8081", "TCP:10.99.0.1:8080"] {
        await_text("hello", || lab.exec(1, &["sh", "-c", &ask(to)]).stdout);
    }
    for pod in ["web", "first"] {
        await_text("hello", || {
            lab.podexec(1, pod, &["sh", "-c", &ask("TCP:10.99.0.1:8080")]).stdout
        });
    }

    // A neighbour and a Pod route the loopback addresses to the host.
    let reroute = "sysctl -qw net.ipv4.conf.all.route_localnet=1; ip address flush dev lo; ip route add 127.0.0.0/8 via";
    lab.shell(2, &format!("{reroute} 10.99.0.1"));
    Promise::Isolation.check(|| {
        assert_eq!(from_outside("TCP:127.0.0.1:8081,connect-timeout=1"), "");
    });
    Promise::Isolation.check(|| assert_eq!(from_outside("TCP:10.99.0.1:8081"), ""));
    let script = format!(
        "{reroute} $(ip route show default | cut -d' ' -f3) && curl -sm 1 127.0.0.1:6782/healthz"
    );
    Promise::Isolation.check(|| {
        assert_eq!(lab.podexec(1, "first", &["sh", "-c", &script]).code, 28, "curl must time out");
    });

    for (port, error) in [
        ("0.0.0.0:8080:1", "leads to"),
        ("6783:1/udp", "a program on this host"),
        ("192.0.2.1:1:1", "does not have the address"),
    ] {
        let netns = format!("/run/netns/{}", lab.pod_namespace(1, "first"));
        let said = lab
            .weft(1, &["attach", "--netns", &netns, "--ifname", "eth1", "--publish", port])
            .stderr;
        assert!(said.contains(error), "{said}");
    }
    assert_eq!(lab.status(1).unwrap()["warnings"], serde_json::json!([]));
}

/// The streams begin before the daemon repairs the rules.
#[test]
fn streams_leave_an_ended_pod_whose_ports_a_firewall_has_restored() {
    let lab = Lab::up("oldports", 2);
    lab.launch(1, &[&["--ipalloc-init", "founder"], &DUAL_STACK[..]].concat());
    lab.attach(1, "stays", &["--publish", "1:1"]);
    lab.attach(1, "ends", &["--publish", "5353:53/udp", "--publish", "203.0.113.1:5354:53/udp"]);
    let saved = lab.dir().join("nftables.conf").display().to_string();
    lab.shell(1, &format!("(echo flush ruleset; nft list ruleset) > {saved}"));
    lab.weft_ok(
        1,
        &["detach", "--netns", &format!("/run/netns/{}", lab.pod_namespace(1, "ends"))],
        "",
    );
    lab.settle(1);
    let bind = |host, port| {
        let socket = open(&lab.namespace(host)).run(|| UdpSocket::bind(("::", port)));
        socket.unwrap().inspect(|it| it.set_nonblocking(true).unwrap()).unwrap()
    };
    let streams =
        [("::ffff:203.0.113.1", 5353), ("3fff:99::1", 5353), ("::ffff:203.0.113.1", 5354)];
    let client = bind(2, 4000);
    let daemon = Pid::from_raw(lab.daemon(1).running().expect("it runs").cast_signed());
    kill(daemon, Signal::SIGSTOP).unwrap();
    lab.shell(1, &format!("nft -f {saved}"));
    await_text("3", || {
        streams.iter().for_each(|to| _ = client.send_to(b"old", to).unwrap());
        lab.shell(1, "grep -c 'sport=4000 .* sport=53 ' /proc/net/nf_conntrack || true")
    });
    kill(daemon, Signal::SIGCONT).unwrap();
    for to in streams {
        let server = bind(1, to.1);
        eventually(&format!("a datagram to {to:?}"), PATIENCE, || {
            client.send_to(b"new", to).unwrap();
            server.recv(&mut [0; 3]).map_err(|error| error.to_string())
        });
    }
}

#[test]
fn port_in_a_family_that_the_pod_lacks_causes_a_warning() {
    let lab = Lab::single("pubfamily", &[]);
    let pod = lab.pod_namespace(1, "a");
    lab.shell(1, &format!("ip netns add {pod}"));
    let outcome = lab.weft(1, &["attach", "--netns", &pod, "--publish", "[::1]:8080:80"]);
    assert!(
        outcome.code == 0 && outcome.stderr.contains("nothing answers at"),
        "{}",
        outcome.stderr
    );
}
