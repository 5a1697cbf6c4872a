//! Networks outside the mesh: gateways at sites, exits to the Internet, and Pods with further addresses.

mod claims;
mod clouds;
mod datagrams;
mod drains;
mod dropped;
mod exits;
mod guards;
mod health;
mod latches;
mod nodes;
mod numbers;
mod old_pods;
mod own_routes;
mod packets;
mod pods;
mod procedures;
mod sites;
mod traces;
mod ways;

use serde_json::{Value, json};
use weft_lab::namespace::{inside, run};

use crate::harness::{Background, Lab, PATIENCE, Promise, eventually};

/// The text that clients send. No capture of an uplink may have it.
const SECRET: &str = "in-clear-text";

/// The configuration of Pods that have a default route, and whose traffic to other networks is masqueraded.
const MASQUERADED: &str = r#""ipMasq": true"#;

/// Runs a script in a network namespace, and returns its output.
#[track_caller]
fn shell(namespace: &str, script: &str) -> String {
    run(inside(namespace, "sh").args(["-ec", script]), "")
        .unwrap_or_else(|error| panic!("{error:#}"))
}

/// Starts a server that answers with its name and the address of the client.
fn serve(namespace: &str, name: &str) -> Background {
    let answer = format!("SYSTEM:sed -n q; echo {name} $SOCAT_PEERADDR");
    let server = Background::start(
        inside(namespace, "socat").args(["TCP6-LISTEN:80,ipv6only=0,reuseaddr,fork", &answer]),
    );
    eventually("a listener", PATIENCE, || {
        (!shell(namespace, "ss -Hltn sport = :80").is_empty()).then_some(()).ok_or(String::new())
    });
    server
}

/// Connects to such a server once. Returns its name, and the client's address as the server sees it.
fn ask(namespace: &str, to: &str) -> Result<(String, String), String> {
    let to = if to.contains(':') { format!("[{to}]") } else { to.to_owned() };
    let mut client = inside(namespace, "socat");
    let answer =
        run(client.args(["-T2", "-t2", "-", &format!("TCP:{to}:80,connect-timeout=0.3")]), SECRET);
    let answer = answer.map_err(|error| format!("{error:#}"))?;
    let (name, seen) = answer.trim().split_once(' ').ok_or(format!("the answer {answer:?}"))?;
    let seen: std::net::IpAddr =
        seen.trim_matches(['[', ']']).parse().map_err(|_| answer.clone())?;
    Ok((name.to_owned(), seen.to_canonical().to_string()))
}

/// Waits until the server with this name answers, and sees this address.
#[track_caller]
fn await_answer(namespace: &str, to: &str, name: &str, seen: &str) {
    let what = format!("{name} at {to} to see {seen}");
    eventually(&what, PATIENCE, || match ask(namespace, to)? {
        answer if (answer.0.as_str(), answer.1.as_str()) == (name, seen) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

/// Checks that host `at` drops connections from a namespace once all changes are in force. It sees the source `from`.
#[track_caller]
fn assert_blocked(lab: &Lab, at: usize, namespace: &str, [from, to]: [&str; 2]) {
    lab.settle(at);
    let packet = json!({"source": from, "destination": to, "port": 80});
    lab.assert_denied(at, &packet, || ask(namespace, to).is_ok());
}

/// A capture of all packets on an uplink.
struct Capture(
    std::path::PathBuf,
    #[expect(dead_code, reason = "it runs until it is dropped")] Background,
);

impl Capture {
    fn start(lab: &Lab, namespace: &str) -> Self {
        let file = lab.dir().join(format!("{namespace}.pcap"));
        let tcpdump = Background::start(
            inside(namespace, "tcpdump")
                .args(["-i", "eth0", "--immediate-mode", "-U", "-w"])
                .arg(&file),
        );
        eventually("a capture", PATIENCE, || {
            std::fs::metadata(&file).map(drop).map_err(|error| error.to_string())
        });
        Self(file, tcpdump)
    }

    /// Returns the packets so far that match a filter.
    fn packets(&self, filter: &str) -> String {
        let read =
            std::process::Command::new("tcpdump").arg("-nr").arg(&self.0).arg(filter).output();
        String::from_utf8_lossy(&read.expect("tcpdump runs").stdout).into_owned()
    }

    /// Checks that the capture has packets of the tunnel, and none of Pods.
    #[track_caller]
    fn assert_encrypted(&self) {
        assert_ne!(self.packets("udp port 6783"), "", "{}", self.0.display());
        Promise::Encryption.check(|| {
            assert_eq!(
                self.packets("tcp or icmp[icmptype] = icmp-echo or net 10.32.0.0/12"),
                "",
                "{}",
                self.0.display()
            );
        });
        let bytes = std::fs::read(&self.0).expect("the capture");
        Promise::Encryption.check(|| assert!(!String::from_utf8_lossy(&bytes).contains(SECRET)));
    }
}

impl Lab {
    /// Creates a namespace that is no Pod, and returns its name.
    fn machine(&self, name: &str) -> String {
        let namespace = self.pod_namespace(1, name);
        self.shell(1, &format!("ip netns add {namespace}; ip -n {namespace} link set lo up"));
        namespace
    }

    /// Connects a host by its interface `lan` to a new machine. The host has the first of each pair of addresses.
    fn lan(&self, host: usize, name: &str, addresses: &[[&str; 2]]) -> String {
        let machine = self.machine(name);
        self.shell(host, &format!("ip link add lan up type veth peer name eth0 netns {machine}; ip -n {machine} link set eth0 up"));
        for [own, other] in addresses {
            let flag = if own.contains(':') { "nodad" } else { "" };
            self.shell(host, &format!("ip address add {own} dev lan {flag}; ip -n {machine} address add {other} dev eth0 {flag}"));
        }
        machine
    }

    /// Creates a Pod with the plugin and these further keys. Returns its namespace and its address.
    fn pod_with(&self, host: usize, name: &str, keys: &str) -> (String, String) {
        let file = self.dir().join(format!("{host}-{name}.conflist"));
        let list = format!(
            r#"{{"cniVersion": "1.0.0", "name": "weft", "plugins": [{{"type": "weft-net", {keys}}}]}}"#
        );
        std::fs::write(&file, list).expect("the lab's directory can be written");
        let address = self.ok(["pod", &host.to_string(), name, file.to_str().expect("UTF-8")]);
        (self.pod_namespace(host, name), address)
    }

    /// Runs a command of `weft` that must succeed.
    #[track_caller]
    fn command(&self, host: usize, line: &str) -> String {
        self.weft_ok(host, &line.split(' ').collect::<Vec<_>>(), "")
    }

    /// Runs a command of `weft`, and checks its exit code and a part of what it prints.
    #[track_caller]
    fn says(&self, host: usize, line: &str, code: i32, part: &str) {
        if let Err(other) = self.compare(host, line, code, part) {
            panic!("{other}");
        }
    }

    /// Repeats a command that changes nothing until it has this result. What it reports may still be on its way to the host.
    #[track_caller]
    fn await_saying(&self, host: usize, line: &str, code: i32, part: &str) {
        eventually(part, PATIENCE, || self.compare(host, line, code, part));
    }

    fn compare(&self, host: usize, line: &str, code: i32, part: &str) -> Result<(), String> {
        let outcome = self.weft(host, &line.split(' ').collect::<Vec<_>>());
        let text = outcome.stdout + &outcome.stderr;
        let is_expected = outcome.code == code && text.contains(part);
        is_expected.then_some(()).ok_or(format!("weft {line}: exit {}: {text}", outcome.code))
    }

    /// Waits until the announcements that a host knows have these states.
    #[track_caller]
    pub(crate) fn await_routes(&self, host: usize, states: &[&str]) -> Value {
        self.await_json(
            host,
            &["route", "list", "--json"],
            &format!("the states {states:?}"),
            |rows| rows.as_array().into_iter().flatten().map(|row| &row["state"]).eq(states),
        )
    }
}
