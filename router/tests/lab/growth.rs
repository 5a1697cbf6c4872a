//! Counts the cost of a change before and after the state has grown tenfold. `scripts/bench growth` shows the counts.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::json;
use weft_api::attach::AttachRequest;
use weft_client::Client;

use crate::harness::{Lab, PATIENCE};
use crate::hostile::on_host;
use crate::waits::await_text;

const ARGUMENTS: [&[&str]; 2] = [&["--ipalloc-init", "founder", "--log-level", "debug"], &["h1"]];

/// The bytes by which two measurements may differ because of a round of gossip.
const NOISE: u64 = 8000;

/// The bytes of gossip received, the bytes in the data directory, whole compilations, and walks through tracked flows.
type Counts = [u64; 4];

fn counts(lab: &Lab) -> Counts {
    let log = std::fs::read_to_string(lab.host_dir(1).join("log")).expect("a log");
    let files = std::fs::read_dir(lab.host_dir(1).join("data")).expect("a directory").flatten();
    let received = lab.counter(1, "weft_gossip_bytes_total{direction=\"in\"}");
    [
        received.to_string().parse().expect("a whole number"),
        files.flat_map(|file| file.metadata()).map(|file| file.len()).sum(),
        log.matches("compiling the whole cluster").count() as u64,
        log.matches("walking through the tracked flows").count() as u64,
    ]
}

fn wait(lab: &Lab) {
    for host in [2, 1] {
        lab.weft_ok(host, &["wait", "--nodes", "2"], "");
    }
}

fn restart(lab: &Lab, host: usize) {
    lab.ok(["kill", &host.to_string()]);
    lab.launch(host, ARGUMENTS[host - 1]);
    wait(lab);
}

fn policy(namespace: &str, port: u32) -> String {
    let policy = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"namespace": namespace, "name": "p"},
        "spec": {"podSelector": {}, "ingress": [{"from": [{"podSelector": {}}], "ports": [{"port": port}]}]},
    });
    format!("---\n{policy}\n")
}

/// Gives host 2 these Pods and as many policies, and host 1 thirty times as many flows.
fn grow(lab: &Lab, numbers: Range<u32>) {
    let policies: String = numbers.clone().map(|n| policy(&format!("team-{n}"), 1)).collect();
    lab.weft_ok(2, &["policy", "apply", "-f", "-"], &policies);
    on_host(lab, 1, async || {
        let client = Client::new(lab.host_dir(2).join("weft.sock"));
        for n in numbers.clone() {
            let request = AttachRequest {
                container: format!("web-{n}"),
                ifname: "eth0".into(),
                ..AttachRequest::default()
            };
            client.attach(&request, PATIENCE).await.expect("an address");
            let socket = std::net::UdpSocket::bind("127.0.0.1:0").expect("a socket");
            (2000..2030).for_each(|port| drop(socket.send_to(b"", ("127.0.0.1", port))));
        }
    });
    wait(lab);
    // A stop writes what waits.
    restart(lab, 1);
}

fn measure(lab: &Lab, round: u32) -> BTreeMap<&'static str, Counts> {
    let pod = |host: usize| {
        let name = format!("job{round}");
        lab.pod(host, &name);
        wait(lab);
        lab.ok(["unpod", &host.to_string(), &name]);
    };
    let route = || {
        for verb in ["add", "remove"] {
            lab.weft_ok(2, &["route", verb, "192.168.7.0/24"], "");
            wait(lab);
        }
    };
    let changes: [(&str, &dyn Fn()); 6] = [
        ("a remote Pod comes and goes", &|| pod(2)),
        ("an own Pod comes and goes", &|| pod(1)),
        ("a port of a policy changes", &|| {
            drop(lab.weft_ok(2, &["policy", "apply", "-f", "-"], &policy("default", round)))
        }),
        ("a remote route comes and goes", &route),
        ("the other node restarts", &|| restart(lab, 2)),
        (OWN_RESTART, &|| restart(lab, 1)),
    ];
    let cost = |(name, change): (&'static str, &dyn Fn())| {
        let mut before = counts(lab);
        before[0] *= u64::from(name != OWN_RESTART);
        change();
        wait(lab);
        let after = counts(lab);
        (name, std::array::from_fn(|at| after[at].saturating_sub(before[at])))
    };
    changes.into_iter().map(cost).collect()
}

const OWN_RESTART: &str = "the node restarts";

#[test]
fn costs_follow_the_change_and_not_the_size() {
    let lab = &Lab::up("growth", 2);
    (1..=2).for_each(|host| lab.launch(host, ARGUMENTS[host - 1]));
    lab.pod(1, "a");
    lab.shell(1, "sysctl -qw net.netfilter.nf_conntrack_udp_timeout=900");
    lab.shell(2, "ip link add lan up type veth peer name lan2; ip link set lan2 up; ip address add 192.168.7.1/24 dev lan");
    lab.weft_ok(2, &["policy", "apply", "-f", "-"], &policy("default", 1));
    grow(lab, 0..40);
    let small = measure(lab, 2);
    grow(lab, 40..400);
    await_text("weft_flows", || lab.shell(1, "nft list tables"));
    let large = measure(lab, 3);
    println!("{}", json!({"40": small, "400": large}));
    for (name, [received, written, compilations, walks]) in large {
        assert!(received <= 2 * small[name][0] + NOISE, "{name}");
        assert!(written <= 2 * small[name][1] + NOISE, "{name}");
        assert!(name == OWN_RESTART || (compilations, walks) == (0, 0), "{name}");
    }

    // A port that has flows is still checked, and a selector that is new needs all Pods.
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &policy("default", 2000));
    let before = counts(lab);
    let other = policy("default", 1).replace(r#"[{"podSelector""#, r#"[{"namespaceSelector""#);
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &other);
    let after = counts(lab);
    assert!(after[2] > before[2] && after[3] > before[3], "{before:?} {after:?}");
}
