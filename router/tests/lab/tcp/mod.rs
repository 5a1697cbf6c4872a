//! Nodes behind firewalls that block UDP, which reach the mesh through listeners on TCP.

mod changes;
mod proxies;

use weft_lab::Nat;
use weft_lab::namespace::nft;

use crate::harness::{Lab, PATIENCE, eventually};
use crate::members::await_peers;
use crate::paths::connection;

/// The rule of a firewall that lets nothing out but HTTPS.
const ONLY_HTTPS: &str = "tcp dport 443 accept";

const LISTENING: [&str; 2] = ["--tcp-listen", "443"];

/// Creates hosts, of which `edges` are behind routers that forward only what a rule accepts.
fn sites(name: &str, hosts: usize, edges: &[usize], rule: &str) -> Lab {
    let lab = Lab::up(name, hosts);
    for edge in edges {
        lab.nat(*edge, Nat::Restricted).expect("the NAT is set up");
        lab.restrict(*edge, rule);
    }
    lab
}

impl Lab {
    /// Lets the router of a host forward only what a rule accepts, and replies to TCP.
    fn restrict(&self, host: usize, rule: &str) {
        let table = format!(
            "table inet wall {{}}; delete table inet wall
            table inet wall {{ chain forward {{
                type filter hook forward priority -1; policy drop
                {rule}
                iifname eth0 meta l4proto tcp accept
            }}; }}"
        );
        nft(&self.router(host), &table).expect("the firewall is set up");
    }

    /// Starts host 1 as the founder of a mesh.
    fn found(&self, arguments: &[&str]) {
        self.launch(1, &[&["--ipalloc-init", "founder"], arguments].concat());
    }

    /// Returns a new token of host 1, as a user gets it.
    fn new_token(&self) -> String {
        // The host refuses while it lacks the feature level of a member that has just connected.
        let line = eventually("a token", PATIENCE, || match self.weft(1, &["token", "new"]) {
            it if it.code == 0 => Ok(it.stdout),
            it => Err(it.stderr),
        });
        line.split_whitespace().last().expect("the output is a command").to_owned()
    }

    /// Waits until the packets from one host to another take this transport and kind of path.
    #[track_caller]
    fn await_way(&self, [host, to]: [usize; 2], transport: &str, path: &str) {
        eventually(&format!("{transport}, {path} from h{host} to h{to}"), 4 * PATIENCE, || {
            let row = connection(self, host, to)?;
            let is_it = row["transport"] == transport
                && row["path"] == path
                && row["state"] == "established";
            if is_it { Ok(()) } else { Err(row.to_string()) }
        });
    }

    /// Waits until a host has this number of TCP connections to port 443.
    #[track_caller]
    fn await_streams(&self, host: usize, count: usize) {
        eventually(&format!("{count} streams"), 2 * PATIENCE, || {
            let sockets = self.shell(host, "ss -Htn state established dport = :443");
            if sockets.lines().count() == count { Ok(()) } else { Err(sockets) }
        });
    }

    /// Returns the output of `weft check --peer` for a host that runs a daemon, and its exit code.
    fn check_peer(&self, host: usize, peer: &str, environment: &[&str]) -> (String, i32) {
        let weft = crate::harness::binaries().join("weft").display().to_string();
        let done =
            self.exec(host, &[&["env"], environment, &[&weft, "check", "--peer", peer]].concat());
        (done.stdout + &done.stderr, done.code)
    }
}

#[test]
fn nodes_with_nothing_but_https_join_by_tokens_and_reach_all_pods() {
    let lab = sites("onlytcp", 4, &[3, 4], ONLY_HTTPS);
    lab.found(&LISTENING);
    lab.launch(2, &["--join", &lab.new_token()]);
    let tokens = [3, 4].map(|host| {
        let token = lab.new_token();
        assert!(token.contains(",https://203.0.113.1:443"), "{token}");
        lab.launch(host, &["--join", &token]);
        token
    });
    let pods = [1, 2, 3, 4].map(|host| lab.pod(host, "a"));
    lab.await_pings(12);
    lab.await_sized_ping(3, "a", &pods[3], "8000");
    for (ends, transport, path) in [
        ([3, 1], "tcp", "direct"),
        ([1, 3], "tcp", "direct"),
        ([3, 4], "tcp", "relay"),
        ([2, 3], "udp", "relay"),
        ([2, 1], "udp", "direct"),
    ] {
        lab.await_way(ends, transport, path);
    }
    lab.await_streams(2, 0);
    lab.await_streams(3, 1);
    for host in 1..=4 {
        crate::waits::await_text("no problems", || lab.weft(host, &["status"]).stdout);
    }
    let status = lab.weft(3, &["status"]).stdout;
    assert!(status.contains("direct, tcp") && status.contains("via h1, tcp"), "{status}");
    let (checked, _) = lab.check_peer(3, "203.0.113.1", &[]);
    assert!(checked.contains("allow UDP to port 6783 of 203.0.113.1"), "{checked}");
    assert!(checked.contains("answers at https://203.0.113.1:443"), "{checked}");

    for (host, arguments) in [(3, ["--join", &tokens[0]]), (1, LISTENING)] {
        lab.ok(["kill", &host.to_string()]);
        lab.launch(host, &arguments);
        lab.await_pings(12);
    }
}

#[test]
fn strangers_at_the_listener_cost_little_and_keep_no_member_out() {
    let lab = sites("tcpflood", 3, &[3], ONLY_HTTPS);
    lab.found(&LISTENING);
    let page = lab.shell(2, "curl -ksi https://203.0.113.1/");
    assert!(page.starts_with("HTTP/1.1 404") && !page.to_lowercase().contains("weft"), "{page}");
    lab.await_metric(1, "weft_tcp_failures_total{reason=\"stranger\"}", 1.0);
    lab.shell(2, "head -c 100000 /dev/zero | socat -u - TCP:203.0.113.1:443 || true");
    lab.await_metric(1, "weft_tcp_failures_total{reason=\"no_tls\"}", 1.0);

    const SILENT: &str = "import signal, socket\nall = [socket.create_connection(('203.0.113.1', 443)) for _ in range(600)]\nsignal.pause()";
    let _silent = lab.spawn(2, &["python3", "-c", SILENT]);
    lab.await_metric(1, "weft_listener_evictions_total{listener=\"tcp\"}", 300.0);
    lab.launch(3, &["https://203.0.113.1"]);
    await_peers(&lab, 3, 2);
    lab.await_metric(1, "weft_listener_timeouts_total{listener=\"tcp\"}", 200.0);
    let _more = lab.spawn(2, &["python3", "-c", SILENT]);
    lab.await_metric(1, "weft_listener_evictions_total{listener=\"tcp\"}", 650.0);
    lab.await_way([3, 1], "tcp", "direct");
    assert!(!lab.log(3).contains("the stream has ended"), "{}", lab.log(3));
    lab.assert_short_log(1);

    let taken = lab.run(2, &["--tcp-listen", "192.0.2.1:443"]);
    assert!(
        taken.code != 0 && taken.stderr.contains("cannot listen on TCP 192.0.2.1:443"),
        "{}",
        taken.stderr
    );
}

#[test]
#[ignore = "run by scripts/test --long"]
fn node_of_the_first_release_reaches_one_that_has_only_tcp() {
    let programs = crate::releases::build_release("0.1.0");
    let lab = sites("tcpold", 3, &[3], ONLY_HTTPS);
    let tag = lab.dir().file_name().expect("the lab's tag").to_string_lossy().into_owned();
    let old = weft_lab::Lab::new(&tag, &programs).expect("a tag");
    lab.found(&[&LISTENING[..], &["--feature-level", "1"]].concat());
    old.launch(2, &["h1"]).expect("it starts");
    lab.launch(3, &["https://203.0.113.1"]);
    old.pod(2, "a", None).expect("a Pod");
    lab.pod(1, "a");
    lab.pod(3, "a");
    lab.await_pings(6);
    lab.await_status(2, "no warning", |status| status["warnings"] == serde_json::json!([]));
    lab.assert_stayed_connected([1, 2]);
}
