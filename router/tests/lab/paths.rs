//! Paths that fail silently, because the network drops all packets. Traffic then takes another path.

use std::time::UNIX_EPOCH;

use serde_json::Value;

use crate::harness::{Background, Lab, PATIENCE, Promise, eventually};

/// Returns a host's connection to another one, from `weft status connections`.
pub(crate) fn connection(lab: &Lab, host: usize, to: usize) -> Result<Value, String> {
    let table = lab.json(host, &["status", "connections", "--json"])?;
    let rows = table.as_array().ok_or("no table")?;
    let nickname = format!("h{to}");
    let row = rows.iter().find(|row| row["nickname"] == nickname.as_str());
    row.cloned().ok_or_else(|| format!("host {host} has no connection to {nickname}: {table}"))
}

/// Waits until both hosts have an established connection to each other on this kind of path.
#[track_caller]
pub(crate) fn await_path(lab: &Lab, hosts: [usize; 2], path: &str) {
    for (host, to) in [(hosts[0], hosts[1]), (hosts[1], hosts[0])] {
        eventually(&format!("{path} path from h{host} to h{to}"), 2 * PATIENCE, || {
            let row = connection(lab, host, to)?;
            if row["path"] == path && row["state"] == "established" {
                Ok(())
            } else {
                Err(row.to_string())
            }
        });
    }
}

/// Returns the name of a node, which is its public key.
pub(crate) fn name(lab: &Lab, host: usize) -> String {
    let status = lab.status(host).expect("the daemon answers");
    status["router"]["name"].as_str().expect("a node has a name").to_owned()
}

/// Starts a ping that sends ten packets a second until it is stopped.
pub(crate) fn pings(lab: &Lab, host: usize, pod: &str, address: &str) -> Background {
    lab.podspawn(host, pod, &["ping", "-n", "-DO", "-i", "0.1", "-W", "1", "-w", "600", address])
}

/// Checks that [`pings`] get more than ten replies from now on, and stops them.
#[track_caller]
pub(crate) fn assert_answered(mut pings: Background) {
    let start = UNIX_EPOCH.elapsed().expect("the clock is set").as_secs_f64();
    let time_of = |line: &str| line.strip_prefix('[')?.split_once(']')?.0.parse::<f64>().ok();
    let lines = std::iter::repeat_with(|| pings.read_lines(1)).take_while(|line| !line.is_empty());
    // An unanswered ping prints a line too.
    let new = lines.filter(|line| time_of(line) > Some(start)).take(100);
    let replies = new.filter(|line| line.contains("bytes from")).take(11).count();
    assert!(replies > 10, "{replies} further pings were answered");
}

#[test]
#[should_panic(expected = "further pings were answered")]
fn replies_from_before_an_outage_do_not_count() {
    let lab = Lab::up("earlier", 1);
    let target = lab.address(1);
    let line = ["-n", "-DO", "-i", "0.01", "-w", "60", &target];
    let pings = Background::start(weft_lab::namespace::inside(&lab.switch(), "ping").args(line));
    lab.shell(1, "ping -n -c 40 -i 0.01 203.0.113.254; sysctl -w net.ipv4.icmp_echo_ignore_all=1");
    assert_answered(pings);
}

#[test]
fn traffic_is_relayed_until_the_direct_path_works_again() {
    let lab = Lab::mesh("cutpath");
    lab.pod(1, "a");
    let two = lab.pod(2, "a");
    lab.await_ping(1, "a", &two);
    await_path(&lab, [1, 2], "direct");
    let third = name(&lab, 3);
    for direction in [None, Some("--one-way")] {
        let pings = pings(&lab, 1, "a", &two);
        let cut = ["cut", "1", "2"];
        lab.ok(cut.iter().copied().chain(direction));
        await_path(&lab, [1, 2], "relay");
        for (host, to) in [(1, 2), (2, 1)] {
            let row = connection(&lab, host, to).expect("a connection");
            assert_eq!(row["via"], third.as_str(), "{row}");
            let detail = row["detail"].as_str().unwrap_or_default();
            assert!(detail.contains("the direct path failed"), "{row}");
        }
        // A full-sized packet passes too, in two fragments.
        lab.await_sized_ping(1, "a", &two, "8000");
        lab.ok(["heal"]);
        await_path(&lab, [1, 2], "direct");
        lab.await_ping(1, "a", &two);
        assert_answered(pings);
    }
    lab.assert_stayed_connected([1, 2]);
    assert!(lab.metric(3, "weft_dataplane_relayed_packets_total") > Some(0.0));
}

#[test]
fn another_relay_replaces_a_dead_one() {
    let lab = Lab::up("relays", 4);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    for host in 2..=4 {
        lab.launch(host, &["h1"]);
    }
    lab.await_mesh(PATIENCE);
    lab.pod(1, "a");
    let two = lab.pod(2, "a");
    lab.await_ping(1, "a", &two);
    lab.ok(["cut", "1", "2"]);
    await_path(&lab, [1, 2], "relay");
    lab.await_ping(1, "a", &two);
    let via = connection(&lab, 1, 2).expect("a connection")["via"].clone();
    let [first, second] = if via == name(&lab, 3).as_str() { [3, 4] } else { [4, 3] };
    let successor = name(&lab, second);
    lab.ok(["kill", &first.to_string(), "-9"]);
    for (host, to) in [(1, 2), (2, 1)] {
        eventually("the other relay", PATIENCE, || {
            let row = connection(&lab, host, to)?;
            let replaced = row["via"] == successor.as_str() && row["state"] == "established";
            if replaced { Ok(()) } else { Err(row.to_string()) }
        });
    }
    lab.await_ping(1, "a", &two);
    lab.assert_stayed_connected([1, 2]);
}

#[test]
fn packets_pass_several_relays_that_cannot_read_them() {
    let lab = Lab::up("line", 4);
    lab.ok(["shape", "line"]);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    for (host, peer) in [(2, "h1"), (3, "h2"), (4, "h3")] {
        lab.launch(host, &[peer]);
    }
    lab.await_mesh(3 * PATIENCE);
    for (one, other, path) in [(1, 2, "direct"), (1, 3, "relay"), (1, 4, "relay"), (2, 4, "relay")]
    {
        await_path(&lab, [one, other], path);
    }
    for host in 1..=4 {
        lab.pod(host, "a");
    }
    let four = crate::mesh::address_of(&lab, 4, "a");
    lab.await_ping(1, "a", &four);
    lab.await_pings(12);

    // Relays see packets that are encrypted twice, and never the data of the Pods.
    let capture = lab.dir().join("the capture");
    let capture = capture.to_str().expect("a path of ours is text");
    let dump = lab.spawn(2, &["tcpdump", "-i", "any", "-s", "0", "-U", "-w", capture, "udp"]);
    eventually("the capture", PATIENCE, || {
        lab.podexec(1, "a", &["ping", "-n", "-c", "3", "-p", "5745465453", &four]);
        let bytes = std::fs::read(capture).map_err(|e| e.to_string())?;
        if bytes.len() > 2000 { Ok(()) } else { Err(format!("{} bytes", bytes.len())) }
    });
    dump.stop();
    let bytes = std::fs::read(capture).expect("there is a capture");
    Promise::Encryption.check(|| {
        assert!(
            !bytes.windows(10).any(|window| window == b"WEFTSWEFTS"),
            "the relay can read the Pods' data"
        );
    });
}

#[test]
fn connection_survives_a_new_address_of_the_dialled_host() {
    let lab = Lab::on_lan("readdress", 2);
    lab.launch(2, &["--ipalloc-init", "founder"]);
    lab.launch(1, &["h2"]);
    lab.await_mesh(PATIENCE);
    await_path(&lab, [1, 2], "direct");
    lab.pod(1, "a");
    let two = lab.pod(2, "a");
    lab.await_ping(1, "a", &two);
    for (action, address) in [("del", "10.99.0.2/24"), ("add", "10.99.0.22/24")] {
        lab.ok(["exec", "2", "ip", "address", action, address, "dev", "eth0"]);
    }
    lab.await_ping(1, "a", &two);
    // Gossip uses the control connection, as this question does.
    eventually("an answer over the control connection", PATIENCE, || {
        let asked = lab.weft(1, &["status", "--node", "h2"]);
        if asked.code == 0 { Ok(()) } else { Err(asked.stderr) }
    });
    lab.assert_stayed_connected([1, 2]);
}
