//! Hosts with unusual kernels, tools or settings.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use serde_json::json;

use crate::expose::conflist;
use crate::harness::{Background, Lab, PATIENCE, Promise, eventually, repository};
use crate::passage::await_codes;
use crate::probe::{await_policies, open};
use crate::waits::await_success;

/// A policy that isolates all Pods, and lets them accept TCP on port 80.
const WEB: &str = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: web}, spec: \
                   {podSelector: {}, ingress: [{ports: [{port: 80}]}]}}";

/// Opens a connection from one namespace to port 80 of another one. Returns both ends.
pub(crate) fn connect(from: &str, to: &str, address: &str) -> (TcpStream, TcpStream) {
    let listener = open(to)
        .run(|| TcpListener::bind("0.0.0.0:80"))
        .expect("the namespace exists")
        .expect("the socket works");
    let server = format!("{address}:80").parse().expect("an address");
    let client = open(from)
        .run(|| TcpStream::connect_timeout(&server, PATIENCE))
        .expect("the namespace exists")
        .expect("the socket works");
    client.set_read_timeout(Some(PATIENCE)).expect("it is not zero");
    (client, listener.accept().expect("the socket works").0)
}

#[test]
fn connection_that_the_host_has_forgotten_is_reset() {
    let lab = Lab::pair("forgotten", &[]);
    let server = lab.attach(1, "server", &["--namespace", "default"]);
    lab.attach(2, "client", &["--namespace", "other"]);
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], WEB);
    await_policies(&lab, 1);
    let (mut client, _server) =
        connect(&lab.pod_namespace(2, "client"), &lab.pod_namespace(1, "server"), &server[0]);
    lab.shell(1, "conntrack -D -p tcp --dport 80");
    client.write_all(b"again").unwrap();
    assert_eq!(
        client.read(&mut [0]).map_err(|error| error.kind()),
        Err(ErrorKind::ConnectionReset)
    );
}

#[test]
fn late_packet_does_not_leave_the_host_with_the_address_of_a_pod() {
    let lab = Lab::up("late", 2);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.ok(["pod", "1", "a", &conflist(&lab, "masq", &json!({"ipMasq": true}))]);
    let count =
        "chain in { type filter hook prerouting priority -400; ip saddr 10.32.0.0/12 counter; }";
    lab.shell(2, &format!("nft 'table ip wire {{ {count}; }}'"));
    let (client, _server) = connect(&lab.pod_namespace(1, "a"), &lab.namespace(2), "203.0.113.2");
    lab.shell(1, "conntrack -D -p tcp --dport 80");
    drop(client);
    let dropped = || lab.shell(1, "nft list chain inet weft_nat untranslated | grep exempt");
    eventually("a dropped FIN", PATIENCE, || match dropped() {
        rules if rules.contains("counter packets 0 ") => Err(rules),
        _ => Ok(()),
    });
    Promise::Encryption.check(|| {
        assert!(lab.shell(2, "nft list table ip wire").contains("counter packets 0 "));
    });
}

#[test]
fn host_with_a_strict_rp_filter_reaches_remote_pods_from_any_of_its_addresses() {
    let lab = Lab::pair("strict", &[]);
    let pod = lab.pod(2, "a");
    lab.weft_ok(1, &["expose"], "");
    lab.shell(1, "sysctl -w net.ipv4.conf.all.rp_filter=1");
    await_success("a reply", || {
        lab.exec(1, &["ping", "-n", "-c1", "-W1", "-I", "203.0.113.1", &pod])
    });
}

#[test]
fn nodes_with_different_dns_domains_say_so() {
    let lab = Lab::up("domains", 2);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1", "--dns-domain", "example.test"]);
    for host in [1, 2] {
        let messages = await_codes(&lab, host, &["settings-differ"]);
        assert!(messages[0].contains("example.test") && messages[0].contains("weft.internal"));
    }
    lab.ok(["kill", "2"]);
    lab.launch(2, &["h1"]);
    lab.await_mesh(PATIENCE);
    await_codes(&lab, 1, &[]);
}

#[test]
fn newer_nft_takes_over_only_if_the_usual_one_crashes() {
    let lab = Lab::up("crashing", 1);
    let script = repository().join("scripts/lib/newer-nft");
    let install = r#""$0" "$1" "$(dpkg --print-architecture)" && ln -s sbin "$1/bin""#;
    let installed =
        Command::new("sh").args(["-c", install]).arg(script).arg(lab.host_dir(1)).status();
    assert!(installed.is_ok_and(|status| status.success()));
    // The daemon has the nft of Debian 11, whichever one this machine has.
    let old = Command::new(repository().join("scripts/old-nft"))
        .args(["sh", "-c", "command -v nft"])
        .output()
        .unwrap();
    let (old, bin) = (String::from_utf8(old.stdout).unwrap(), lab.host_dir(1).join("bin"));
    std::os::unix::fs::symlink(old.trim(), bin.join("nft")).unwrap();
    let nft = |program: &str, script: &str| {
        lab.exec(1, &[&bin.join(program).to_string_lossy(), script]).code
    };

    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.attach(1, "a", &["--namespace", "other"]);
    let server = lab.attach(1, "server", &["--namespace", "default"]);
    assert_eq!(nft("nft", "list ruleset"), 0);
    assert_eq!(nft("nft-newer", "table ip theirs { set names { type ifname; }; }"), 0);
    assert_ne!(nft("nft", "list ruleset"), 0, "it no longer crashes");
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], WEB);
    lab.assert_ping_denied(1, (1, "a"), &server[0]);
    await_codes(&lab, 1, &[]);
    connect(&lab.pod_namespace(1, "a"), &lab.pod_namespace(1, "server"), &server[0]);
}

/// Starts a daemon for which `socket(AF_INET6, ...)` fails, as it does with the kernel parameter `ipv6.disable=1`.
fn launch_without_ipv6(lab: &Lab, host: usize, arguments: &[&str]) -> Background {
    use nix::libc::{AF_INET6, EAFNOSUPPORT, SYS_socket};
    let script = format!(
        "import ctypes, os, struct, sys
LOAD, EQUALS, RETURN, ERRNO, ALLOW, SET_SECCOMP, FILTER = 0x20, 0x15, 0x06, 0x50000, 0x7FFF0000, 22, 2
steps = [(LOAD, 0, 0, 16), (EQUALS, 0, 2, {AF_INET6}), (LOAD, 0, 0, 0), (EQUALS, 1, 0, {SYS_socket}),
         (RETURN, 0, 0, ALLOW), (RETURN, 0, 0, ERRNO | {EAFNOSUPPORT})]
code = ctypes.c_char_p(b''.join(struct.pack('HBBI', *step) for step in steps))
program = struct.pack('HP', len(steps), ctypes.cast(code, ctypes.c_void_p).value)
sys.exit(ctypes.CDLL(None).prctl(SET_SECCOMP, FILTER, program) or os.execvp(sys.argv[1], sys.argv[1:]))"
    );
    let launch = lab.launch_command(host, arguments).expect("the host exists");
    let mut python = Command::new("python3");
    python.args(["-c", &script]).arg(launch.get_program()).args(launch.get_args());
    Background::logged(&mut python, &lab.host_dir(host).join("log"))
}

#[test]
fn nodes_without_ipv6_join_with_a_token_and_use_a_relay() {
    let lab = Lab::up("noipv6", 3);
    lab.ok(["cut", "2", "3"]);
    let _first = launch_without_ipv6(&lab, 1, &["--ipalloc-init", "founder"]);
    lab.await_status(1, "a ready node", |status| status["ready"] == true);
    let _others = [2, 3].map(|host| {
        let printed = lab.weft_ok(1, &["token", "new", "--address", "203.0.113.1"], "");
        let daemon = launch_without_ipv6(
            &lab,
            host,
            &["--join", printed.split_whitespace().last().unwrap()],
        );
        lab.await_status(host, "a ready node", |status| status["ready"] == true);
        daemon
    });
    assert_eq!(lab.shell(2, "ss -Hlun6"), "");
    lab.attach(2, "a", &[]);
    lab.await_ping(2, "a", &lab.attach(3, "a", &[])[0]);
}
