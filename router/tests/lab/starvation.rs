//! Clients that hold connections cannot keep a node from enforcing policies or from answering others. A repair of the
//! rules that fails is reported, and repeated.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;

use weft_netio::netns::Netns;

use crate::harness::{Background, Lab, PATIENCE, eventually};
use crate::policies::{pod, policy};
use crate::waits::{await_success, await_text};

const STATUS_PORT: &str = "127.0.0.1:6782";

/// Opens connections from a namespace. Each sends `text`, and nothing else.
fn hold(namespace: &str, address: &str, count: usize, text: &[u8]) -> Vec<TcpStream> {
    let address: SocketAddr = address.parse().expect("an address");
    let open = |_| {
        let mut stream = TcpStream::connect_timeout(&address, PATIENCE).expect("a connection");
        // The server may have closed it already.
        let _ = stream.write_all(text);
        stream
    };
    let namespace = Netns::open(&Path::new("/run/netns").join(namespace)).expect("it exists");
    namespace.run(|| (0..count).map(open).collect()).expect("the test is root")
}

/// Returns whether the server has closed a non-blocking connection.
fn is_closed(mut stream: impl Read) -> bool {
    !stream.read_to_end(&mut Vec::new()).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

fn count_open(streams: &[TcpStream]) -> usize {
    let is_open = |stream: &&TcpStream| stream.set_nonblocking(true).is_ok() && !is_closed(*stream);
    streams.iter().filter(is_open).count()
}

fn limit_files(lab: &Lab, limit: usize) {
    let pid = lab.daemon(1).running().expect("the daemon runs").to_string();
    let set = lab.exec(1, &["prlimit", "--pid", &pid, &format!("--nofile={limit}")]);
    assert_eq!(set.code, 0, "{}", set.stderr);
}

/// Returns the HTTP status of a GET request on host 1.
fn get(lab: &Lab, url: &str) -> String {
    lab.exec(1, &["curl", "-so", "/dev/null", "-w", "%{http_code}", "--max-time", "5", url]).stdout
}

/// Returns the metric of the connections that a listener has closed.
fn closed(listener: &str, reason: &str) -> String {
    format!("weft_listener_{reason}_total{{listener=\"{listener}\"}}")
}

fn shell(lab: &Lab, line: &str) {
    let done = lab.exec(1, &["sh", "-ec", line]);
    assert_eq!(done.code, 0, "{line}: {}", done.stderr);
}

fn await_table(lab: &Lab, table: &str) {
    await_success(table, || lab.exec(1, &["nft", &format!("list table {table}")]));
}

#[test]
fn idle_status_connections_stop_neither_probes_nor_repairs() {
    let lab = Lab::single("idle", &[]);
    lab.pod(1, "a");
    limit_files(&lab, 256);
    let _held = hold(&lab.namespace(1), STATUS_PORT, 300, b"");
    for path in ["healthz", "readyz", "metrics"] {
        assert_eq!(get(&lab, &format!("http://{STATUS_PORT}/{path}")), "200", "{path}");
    }
    shell(&lab, "nft flush ruleset");
    await_table(&lab, "inet weft_policy");
    lab.await_metric(1, &closed("status", "evictions"), 1.0);
}

#[test]
fn idle_dns_connections_of_many_pods_stop_neither_queries_nor_repairs() {
    let lab = Lab::single("idledns", &[]);
    let pods = ["a", "b", "c", "d", "e", "f"];
    for name in pods {
        lab.attach(1, name, &["--pod", name]);
    }
    let exposed = lab.weft_ok(1, &["expose"], "");
    let server = format!("{}:53", exposed.split('/').next().expect("an address").trim());
    await_text(":678 ", || lab.exec(1, &["ss", "-ltn"]).stdout);
    limit_files(&lab, 300);
    let from =
        |name: &str, count, text: &[u8]| hold(&lab.pod_namespace(1, name), &server, count, text);
    let _held: Vec<_> = pods[1..].iter().map(|name| from(name, 66, b"")).collect();

    let query = b"\0\x21\0\x07\x01\0\0\x01\0\0\0\0\0\0\x01a\x04weft\x08internal\0\0\x01\0\x01";
    let mut client = from("a", 1, query).remove(0);
    client.set_read_timeout(Some(PATIENCE)).expect("a socket");
    let mut start = [0; 4];
    client.read_exact(&mut start).expect("an answer");
    assert_eq!(start[2..], [0, 7]);
    lab.await_metric(1, &closed("dns", "evictions"), 1.0);
    lab.await_metric(1, "weft_dns_queries_total{result=\"too_many\"}", 1.0);
    shell(&lab, "nft flush ruleset");
    await_table(&lab, "inet weft_policy");
}

#[test]
fn idle_control_connections_do_not_lock_out_commands() {
    let lab = Lab::single("idlectl", &[]);
    limit_files(&lab, 640);
    let socket = lab.host_dir(1).join("weft.sock");
    let _held: Vec<_> =
        (0..700).map(|_| UnixStream::connect(&socket).expect("it listens")).collect();
    lab.status(1).expect("the daemon answers");
    lab.await_metric(1, &closed("control", "evictions"), 1.0);
}

#[test]
fn idle_connections_to_the_ui_do_not_lock_out_the_browser() {
    let lab = Lab::single("idleui", &[]);
    let _ui = Background::start(&mut lab.weft_command(1, &["ui", "--port", "8099"]).expect("h1"));
    await_text("200", || get(&lab, "http://127.0.0.1:8099/"));
    let held = hold(&lab.namespace(1), "127.0.0.1:8099", 200, b"");
    assert_eq!(get(&lab, "http://127.0.0.1:8099/"), "200");
    assert!(count_open(&held) <= 64);
}

#[test]
fn incomplete_requests_time_out() {
    let lab = Lab::single("slow", &[]);
    let held = [&b""[..], b"GET /healthz HTTP/1.1\r\nHo", b"GET /healthz HTTP/1.1\r\n\r\n"]
        .map(|text| hold(&lab.namespace(1), STATUS_PORT, 1, text).remove(0));
    eventually("closed connections", 2 * PATIENCE, || match count_open(&held) {
        0 => Ok(()),
        open => Err(format!("{open} are open")),
    });
    lab.await_metric(1, &closed("status", "timeouts"), 3.0);
}

/// Starts a daemon through `prlimit`, with the usual soft limit of open files. Its `nft` refuses the scripts that match a
/// line of the lab's file `refused`. It logs to the lab's file `log`.
fn launch_with_faulty_nft(lab: &Lab, arguments: &[&str]) -> Background {
    let (dir, path) = (lab.dir(), std::env::var("PATH").expect("a PATH"));
    let script = format!(
        "#!/bin/sh\nPATH='{path}'\n[ \"$1\" = -f ] || exec nft \"$@\"\nscript=$(cat)\n\
         if printf %s \"$script\" | grep -qsf {}/refused; then echo 'Error: out of order' >&2; exit 1; fi\n\
         printf '%s\\n' \"$script\" | nft \"$@\"\n",
        dir.display()
    );
    fs::write(dir.join("nft"), script).expect("the lab's directory is writable");
    fs::set_permissions(dir.join("nft"), fs::Permissions::from_mode(0o755)).expect("it exists");
    let launch = lab.launch_command(1, &[&["--ipalloc-init", "founder"], arguments].concat());
    let launch = launch.expect("the host exists");
    let mut limited = std::process::Command::new("prlimit");
    limited.arg("--nofile=1024:").arg(launch.get_program()).args(launch.get_args());
    limited.env("PATH", format!("{}:{path}", dir.display()));
    let daemon = Background::logged(&mut limited, &dir.join("log"));
    lab.await_status(1, "a ready node", |status| status["ready"] == true);
    daemon
}

fn refuse(lab: &Lab, pattern: &str) {
    fs::write(lab.dir().join("refused"), pattern).expect("the lab's directory is writable");
}

#[test]
fn failed_repair_of_any_table_is_reported_and_repeated() {
    let lab = Lab::on_lan("repair", 1);
    let _daemon = launch_with_faulty_nft(&lab, &["--trusted-subnets", "10.99.0.0/24"]);
    let network = lab.dir().join("network.conflist");
    let list = r#"{"cniVersion": "1.0.0", "name": "weft", "plugins": [{"type": "weft-net", "ipMasq": true}]}"#;
    fs::write(&network, list).expect("the lab's directory is writable");
    lab.ok(["pod", "1", "a", &network.to_string_lossy()]);
    let log = || fs::read_to_string(lab.dir().join("log")).expect("the log exists");
    let repairs = || log().matches("weft restored it").count();
    let tables = ["inet weft_nat", "inet weft_vxlan", "inet weft_policy", "bridge weft_ports"];
    for (done, table) in tables.into_iter().enumerate() {
        await_table(&lab, table);
        refuse(&lab, table);
        shell(&lab, &format!("nft delete table {table}"));
        lab.await_status(1, &format!("the failed repair of {table}"), |status| {
            let warnings = status["warnings"].to_string();
            status["ready"] == false
                && warnings.contains(&format!("{table} was removed"))
                && warnings.contains("out of order")
                && !warnings.contains("weft restored it")
        });
        assert_eq!(get(&lab, &format!("http://{STATUS_PORT}/readyz")), "503");
        assert_eq!(repairs(), done, "{}", log());

        refuse(&lab, "");
        lab.await_warning(1, &format!("{table} was removed; weft restored it"));
        lab.await_status(1, "a ready node", |status| status["ready"] == true);
        shell(&lab, &format!("nft list table {table}"));
    }
}

#[test]
fn failed_change_of_the_hosts_firewall_is_repeated() {
    let lab = Lab::up("refw", 1);
    let _daemon = launch_with_faulty_nft(&lab, &[]);
    refuse(&lab, "theirs");
    shell(
        &lab,
        "nft 'add table inet theirs; add chain inet theirs forward { type filter hook forward priority 0; policy drop; }'",
    );
    lab.await_warning(1, "out of order");
    refuse(&lab, "");
    await_text("weft", || lab.exec(1, &["nft", "list table inet theirs"]).stdout);
}

#[test]
fn setting_that_cannot_be_repaired_makes_the_node_not_ready() {
    const SETTING: &str = "/proc/sys/net/ipv4/conf/eth0/forwarding";
    let lab = Lab::up("resysctl", 1);
    // With a machine ID of its own, the daemon gets a mount namespace of its own.
    fs::write(lab.host_dir(1).join("machine-id"), "1".repeat(32)).expect("the host exists");
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.pod(1, "a");
    let pid = lab.daemon(1).running().expect("the daemon runs");
    let mounts = |process: &str| fs::read_link(format!("/proc/{process}/ns/mnt")).expect("it runs");
    assert_ne!(mounts(&pid.to_string()), mounts("self"));
    let inside = format!("nsenter --target {pid} --mount");
    shell(&lab, &format!("{inside} mount --bind -o ro {SETTING} {SETTING}; echo 0 > {SETTING}"));
    lab.await_status(1, "the failed repair", |status| {
        status["ready"] == false && status["warnings"].to_string().contains("net.ipv4.ip_forward=1")
    });
    shell(&lab, &format!("{inside} umount --lazy {SETTING}"));
    lab.await_status(1, "a ready node", |status| status["ready"] == true);
    shell(&lab, &format!("grep -x 67 {SETTING}"));
}

#[test]
fn daemon_raises_its_limit_of_open_files() {
    let lab = Lab::up("nofile", 1);
    let _daemon = launch_with_faulty_nft(&lab, &[]);
    let sockets = lab.exec(1, &["ss", "-ltnp"]).stdout;
    let pid = sockets.split("pid=").nth(1).and_then(|rest| rest.split(',').next());
    let query = ["prlimit", "--nofile", "--noheadings", "-o", "SOFT", "--pid", pid.expect("a PID")];
    assert_eq!(lab.exec(1, &query).stdout.trim(), "16384");
}

#[test]
fn drops_are_logged_after_a_reset() {
    let lab = Lab::single("redrops", &[]);
    lab.weft_ok(1, &["reset", "--force"], "");
    lab.await_status(1, "the new node", |status| status["ready"] == true);
    let address = pod(&lab, 1, "db", &[]);
    pod(&lab, 1, "other", &[]);
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &policy("deny", "{podSelector: {}}"));
    let _ping = lab.podspawn(1, "other", &["ping", "-i", "0.2", &address]);
    lab.await_drop(1, "a dropped ping", |drop| drop["destination_pod"] == "x/db");
}

#[test]
fn host_that_cannot_trace_says_unknown_and_keeps_no_rule() {
    let lab = Lab::up("notrace", 1);
    refuse(&lab, "nftrace");
    let _daemon = launch_with_faulty_nft(&lab, &[]);
    let (client, server) = (lab.pod(1, "a"), lab.pod(1, "b"));
    lab.await_ping(1, "a", &server);
    let trace = || lab.weft(1, &["trace", &client, &server, "80"]);
    let refused = trace();
    let is_unknown =
        |row: &str| row.contains(" unknown ") && row.contains("cannot follow a packet");
    assert!(refused.code == 1 && refused.stdout.lines().any(is_unknown), "{refused:?}");
    assert!(!lab.shell(1, "nft list tables").contains("weft_trace"));
    refuse(&lab, "");
    await_success("a trace", trace);
}
