//! Names of Pods and nodes. Pods resolve them with the C library, as real programs do.

use std::collections::BTreeSet;
use std::process::Command;

use weft_lab::namespace::run as feed;

use crate::denial::assert_dropped;
use crate::harness::{Lab, Outcome, PATIENCE, eventually};
use crate::policies::{apply, policy};
use crate::waits::await_text;

/// Attaches a Pod that can resolve names.
fn client(lab: &Lab, host: usize, name: &str) {
    lab.attach(host, name, &["--pod", name, "--write-resolv-conf", &resolv_conf(lab, host, name)]);
}

fn resolv_conf(lab: &Lab, host: usize, pod: &str) -> String {
    lab.dir().join(format!("{host}-{pod}.resolv.conf")).display().to_string()
}

/// Runs a command in a Pod that has its own `resolv.conf`, as in a container.
fn run(lab: &Lab, host: usize, pod: &str, command: &[&str]) -> Outcome {
    let script = "mount --bind \"$0\" /etc/resolv.conf && exec \"$@\"";
    let file = resolv_conf(lab, host, pod);
    lab.podexec(host, pod, &[&["unshare", "--mount", "sh", "-c", script, &file], command].concat())
}

/// Returns the addresses in many answers, because one answer may leave out some.
fn resolve(lab: &Lab, host: usize, pod: &str, name: &str) -> BTreeSet<String> {
    let script = "for i in $(seq 12); do getent ahostsv4 \"$0\"; done";
    let found = run(lab, host, pod, &["sh", "-c", script, name]).stdout;
    found.lines().filter_map(|line| Some(line.split_whitespace().next()?.to_owned())).collect()
}

/// Waits until a name has exactly these addresses.
#[track_caller]
fn await_addresses(lab: &Lab, (host, pod): (usize, &str), name: &str, expected: &BTreeSet<String>) {
    eventually(&format!("{name} at {expected:?}"), PATIENCE, || {
        match resolve(lab, host, pod, name) {
            found if found == *expected => Ok(()),
            found => Err(format!("{found:?}")),
        }
    });
}

#[test]
fn replicas_share_the_load_and_dead_or_separated_nodes_are_skipped() {
    let lab = Lab::mesh("dns");
    let mut servers = Vec::new();
    let mut addresses = [BTreeSet::new(), BTreeSet::new()];
    for host in [1, 2] {
        for name in ["web-0", "web-1"] {
            let own = lab.attach(host, name, &["--pod", name, "--name", "web"]);
            let pages = lab.dir().join(format!("{host}-{name}"));
            std::fs::create_dir(&pages).expect("the lab's directory exists");
            std::fs::write(pages.join("index.html"), &own[0]).expect("it was just made");
            let server = ["busybox", "httpd", "-f", "-h", &pages.display().to_string()];
            servers.push(lab.podspawn(host, name, &server));
            addresses[host - 1].extend(own);
        }
    }
    client(&lab, 1, "client");
    client(&lab, 3, "client");
    let all: BTreeSet<_> = addresses.iter().flatten().cloned().collect();
    let get = || run(&lab, 3, "client", &["curl", "-sS", "--max-time", "2", "http://web"]);
    let mut served = BTreeSet::new();
    eventually("answers of all replicas", PATIENCE, || {
        served.insert(get().stdout);
        if served.is_superset(&all) { Ok(()) } else { Err(format!("{served:?}")) }
    });

    lab.ok(["partition", "1", "2,3"]);
    await_addresses(&lab, (3, "client"), "web", &addresses[1]);
    await_addresses(&lab, (1, "client"), "web", &addresses[0]);
    lab.ok(["heal"]);
    await_addresses(&lab, (3, "client"), "web", &all);

    lab.ok(["kill", "1", "-9"]);
    await_addresses(&lab, (3, "client"), "web", &addresses[1]);
    for _ in 0..10 {
        let answer = get();
        assert!(addresses[1].contains(&answer.stdout), "{answer:?}");
    }
}

/// Prints the addresses of a name, as the C library finds them.
const RESOLVER: &str = r#"
#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>
int main(int count, char **arguments) {
    struct addrinfo want = {.ai_family = AF_INET, .ai_socktype = SOCK_STREAM}, *found;
    char text[INET_ADDRSTRLEN];
    if (count != 2 || getaddrinfo(arguments[1], 0, &want, &found)) return 1;
    for (; found; found = found->ai_next)
        puts(inet_ntop(AF_INET, &((struct sockaddr_in *)found->ai_addr)->sin_addr, text, sizeof text));
}
"#;

#[test]
#[ignore = "needs musl-gcc"]
fn programs_with_musl_resolve_names() {
    let lab = Lab::single("dnsmusl", &[]);
    let own = lab.attach(1, "db", &["--pod", "db-0", "--name", "db"]);
    client(&lab, 1, "client");
    let program = lab.dir().join("resolve").display().to_string();
    let compiler = &mut Command::new("musl-gcc");
    feed(compiler.args(["-static", "-x", "c", "-o", &program, "-"]), RESOLVER)
        .expect("it compiles");
    for name in ["db", "db.weft.internal", "db-0"] {
        eventually(&format!("{name} with musl"), PATIENCE, || {
            let found = run(&lab, 1, "client", &[&program, name]);
            if found.stdout.lines().eq(&own) { Ok(()) } else { Err(format!("{found:?}")) }
        });
    }
}

#[test]
fn names_follow_pods_nodes_and_operators() {
    let lab = Lab::pair("dnsnames", &[]);
    let names = ["--pod", "db-0", "--namespace", "shop", "--name", "main.weft.internal"];
    let own = lab.attach(1, "db", &names);
    client(&lab, 2, "client");
    let own = BTreeSet::from_iter(own);
    let from = (2, "client");
    await_addresses(&lab, from, "db-0.shop.pod.weft.internal", &own);
    await_addresses(&lab, from, "main", &own);
    await_addresses(
        &lab,
        from,
        "h1.node.weft.internal",
        &BTreeSet::from(["203.0.113.1".to_owned()]),
    );
    let address = own.first().expect("an address");
    let reverse = run(&lab, 2, "client", &["getent", "hosts", address]);
    assert!(reverse.stdout.contains("db-0.shop.pod.weft.internal"), "{reverse:?}");

    lab.weft_ok(1, &["dns", "add", "DB.weft.Internal", address], "");
    await_addresses(&lab, from, "db", &own);
    await_text("db.weft.internal", || lab.weft_ok(2, &["dns", "list"], ""));
    let elsewhere = lab.weft(2, &["dns", "add", "other", address]);
    assert!(elsewhere.stderr.contains("run the command on the Pod's node"), "{elsewhere:?}");
    lab.ok(["kill", "1", "-9"]);
    lab.launch(1, &[]);
    await_addresses(&lab, from, "db", &own);
    lab.weft_ok(1, &["dns", "remove", "db", address], "");
    // The dot at the end prevents queries for other names, which nobody answers here.
    await_addresses(&lab, from, "db.weft.internal.", &BTreeSet::new());

    // A Pod that may not send anything needs one rule to resolve names.
    let closed = ["--namespace", "x", "--write-resolv-conf", &resolv_conf(&lab, 2, "closed")];
    lab.attach(2, "closed", &[&closed[..], &["--pod", "closed", "--label", "app=closed"]].concat());
    let (closed, name) = ((2, "closed"), "db-0.shop.pod.weft.internal.");
    await_addresses(&lab, closed, name, &own);
    let deny = policy("closed", "{podSelector: {}, policyTypes: [Ingress, Egress]}");
    let preview = lab.weft_ok(1, &["policy", "apply", "--dry-run", "-f", "-"], &deny);
    assert!(preview.contains("53/udp"), "{preview}");
    apply(&lab, &deny, 1);
    let refused = || lab.counter(2, "weft_dns_queries_total{result=\"refused\"}");
    assert_dropped("a query", refused, || !resolve(&lab, 2, "closed", name).is_empty());
    let denied = crate::flows::read(&lab, 1, "--outcome denied --port 53").unwrap().flows;
    let server = denied[0].to.addresses.unwrap().addr().to_string();
    let explained = lab.weft_ok(1, &["policy", "explain", "x/closed", &server, "53/udp"], "");
    assert!(explained.starts_with("denied"), "{explained}");
    let suggested = lab.weft_ok(1, &["policy", "suggest", "x"], "");
    apply(&lab, &suggested, 3);
    await_addresses(&lab, closed, name, &own);
    lab.weft_ok(1, &["policy", "delete", "-f", "-"], &suggested);
    let rule =
        "{podSelector: {}, policyTypes: [Egress], egress: [{ports: [{port: 53, protocol: UDP}]}]}";
    apply(&lab, &policy("dns", rule), 2);
    await_addresses(&lab, closed, name, &own);
}

#[test]
fn hundreds_of_replicas_arrive_over_tcp() {
    const COUNT: usize = 200;
    let lab = Lab::single("dnsmany", &[]);
    client(&lab, 1, "client");
    // Addresses without interfaces are enough for names.
    let request = r#"{"container": "c'$i'", "ifname": "eth0", "external": true, "labels": {"dns.weft.internal/web": ""}}"#;
    let socket = lab.host_dir(1).join("weft.sock").display().to_string();
    let url = "http://weft/v1/attachments";
    let post = format!("curl -sS --unix-socket {socket} --json '{request}' {url}");
    let attached = lab.exec(1, &["sh", "-c", &format!("for i in $(seq {COUNT}); do {post}; done")]);
    // An answer over UDP has less than 80 addresses. One over TCP has all, except those that the client would prefer.
    eventually("an answer over TCP", PATIENCE, || {
        let found = run(&lab, 1, "client", &["getent", "ahostsv4", "web"]).stdout;
        let count = found.lines().filter(|line| line.contains("STREAM")).count();
        if count > 100 { Ok(()) } else { Err(format!("{count} {attached:?}")) }
    });
}

#[test]
fn flood_of_one_pod_does_not_stop_the_answers_for_others() {
    let lab = Lab::single("dnsflood", &[]);
    for name in ["client", "flooder"] {
        client(&lab, 1, name);
    }
    let conf = std::fs::read_to_string(resolv_conf(&lab, 1, "flooder")).expect("it was written");
    let server = conf.split_whitespace().nth(1).expect("a name server");
    let query = r"\0\1\1\0\0\1\0\0\0\0\0\0\6client\7default\3pod\4weft\10internal\0\0\1\0\1";
    let flood = "exec 3>/dev/udp/$0/53; while :; do printf \"$1\" >&3; done";
    let _floods =
        [(); 2].map(|()| lab.podspawn(1, "flooder", &["bash", "-c", flood, server, query]));
    lab.await_metric(1, "weft_dns_queries_total", 10_000.0);
    for _ in 0..100 {
        // A search for IPv6 addresses would end at the host's name servers, which a lab cannot reach.
        let found = run(&lab, 1, "client", &["getent", "ahostsv4", "flooder"]);
        assert_eq!(found.code, 0, "{found:?}");
    }
}

#[test]
fn server_answers_beside_another_one_and_without_checksums() {
    let lab = Lab::single("dnsbeside", &[]);
    client(&lab, 1, "client");
    let conf = std::fs::read_to_string(resolv_conf(&lab, 1, "client")).expect("it was written");
    let server = conf.split_whitespace().nth(1).expect("a name server");
    let _other = ["UDP-RECVFROM:53,fork", "TCP-LISTEN:53,fork"]
        .map(|it| lab.spawn(1, &["socat", it, "SYSTEM:echo other"]));
    await_text("2", || lab.shell(1, "ss -Hlntu sport = :53 | wc -l"));
    let query = r"\0\1\1\0\0\1\0\0\0\0\0\0\6client\0\0\1\0\1";
    // The socket option is SO_NO_CHECK.
    for (length, to) in [
        ("", "UDP:$0:53"),
        ("", "UDP:$0:53,setsockopt-int=1:11:1"),
        (r"\0\30", "TCP:$0:53"),
        ("", "UDP:169.254.0.53:53"),
    ] {
        let script = format!(
            "ip route replace default via $0; printf '{length}{query}' | socat -t 1 - {to} | strings"
        );
        await_text("client", || lab.podexec(1, "client", &["sh", "-c", &script, server]).stdout);
    }
}
