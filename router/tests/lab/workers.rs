//! The worker threads of the data plane.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::harness::{Lab, PATIENCE, eventually};
use crate::paths::await_path;
use crate::waits::await_success;

#[test]
fn realtime_option_sets_the_scheduling_of_workers() {
    let lab = Lab::alone("realtime", 2);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1", "--realtime", "off"]);
    let scheduling = |host| lab.status(host).expect("it runs")["router"]["scheduling"].clone();
    assert_eq!([scheduling(1), scheduling(2)], ["real-time", "ordinary"]);
    assert!(lab.log(2).contains("scheduling=ordinary"), "{}", lab.log(2));
}

/// Runs several workers and sends packets on direct, relayed and tunnelled paths. On these paths,
/// different workers handle the packets of the same session.
#[test]
fn several_workers_deliver_packets_on_every_kind_of_path() {
    let lab = Lab::up("workers", 3);
    for host in 1..=3 {
        let peers: Vec<_> = (1..host).map(|peer| format!("h{peer}")).collect();
        let mut arguments: Vec<_> = peers.iter().map(String::as_str).collect();
        arguments.extend(["--workers", "3"]);
        if host == 1 {
            arguments.extend(["--ipalloc-init", "founder"]);
        }
        lab.launch(host, &arguments);
    }
    lab.await_mesh(PATIENCE);
    for host in 1..=3 {
        assert_eq!(lab.status(host).expect("it runs")["router"]["workers"], 3);
    }
    let status = lab.weft(1, &["status", "--weave"]).stdout;
    assert!(status.contains("Workers: 3 in each direction"), "{status}");

    let pods: Vec<_> = (1..=3).map(|host| lab.pod(host, "a")).collect();
    let await_all_pings = || {
        for from in 1..=3 {
            for address in &pods {
                lab.await_ping(from, "a", address);
                lab.await_sized_ping(from, "a", address, "8000");
            }
        }
    };
    await_all_pings();
    await_parallel_streams(&lab, &pods[1]);
    lab.ok(["cut", "1", "2"]);
    await_path(&lab, [1, 2], "relay");
    await_all_pings();
    let before = PacketCounts::read(&lab);
    await_parallel_streams(&lab, &pods[1]);
    let after = PacketCounts::read(&lab);
    let [relayed, sent, received, written] = [
        after.relayed - before.relayed,
        after.sent - before.sent,
        after.received - before.received,
        after.written - before.written,
    ];
    let seen = format!("{sent} sent, {relayed} relayed, {received} received, {written} written");
    assert!(sent > 5_000.0 && relayed < 1.2 * sent, "packets are split in two: {seen}");
    assert!(written < received / 2.0, "segments are not joined: {seen}");
    lab.ok(["heal"]);
    await_path(&lab, [1, 2], "direct");
    for (one, other) in [("1", "2"), ("1", "3"), ("2", "3")] {
        lab.ok(["cut", one, other, "--data"]);
    }
    eventually("packets inside control connections", 2 * PATIENCE, || {
        let table = lab.json(1, &["status", "connections", "--json"])?;
        let rows = table.as_array().ok_or("no table")?;
        let inside = rows.iter().all(|row| row["transport"] == "quic" && row["path"] == "direct");
        if inside { Ok(()) } else { Err(table.to_string()) }
    });
    await_all_pings();
    for host in 1..=3 {
        let replays = lab.metric(host, "weft_dataplane_drops_total{reason=\"replayed\"}");
        assert_eq!(replays.unwrap_or(0.0), 0.0, "a worker rejected a packet as replayed");
    }
}

/// Under light load, the workers of a queue pair run only on its own processors. Under heavy load, they may run on
/// all processors.
#[test]
fn workers_are_bound_to_processors_only_under_light_load() {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    assert!(processors > 1, "this test needs two processors");
    let lab = Lab::alone("placement", 2);
    lab.launch(1, &["--ipalloc-init", "founder", "--workers", "2"]);
    lab.launch(2, &["h1", "--workers", "2"]);
    lab.await_mesh(PATIENCE);
    let (one, two) = (lab.pod(1, "a"), lab.pod(2, "a"));
    lab.await_ping(1, "a", &two);
    let await_workers = |what: &str, wanted: &dyn Fn(usize) -> bool| {
        let mut before = workers(&lab, 2);
        // When a machine stalls, ping sends what it missed at once. Such a burst counts as heavy load for ten seconds.
        eventually(what, 4 * PATIENCE, || {
            let now = workers(&lab, 2);
            // A worker checks its placement when it wakes up, so an idle worker never does.
            let worked = now.iter().filter(|(name, worker)| {
                before.get(*name).is_none_or(|then| then.wakeups + 100 < worker.wakeups)
            });
            let has_worked = worked.clone().next().is_some();
            let all = worked.clone().all(|(_, worker)| wanted(worker.allowed));
            let seen = format!("{before:?}, then {now:?}");
            if has_worked {
                before = now;
                if all { Ok(()) } else { Err(seen) }
            } else {
                Err(seen)
            }
        });
    };
    let ping = || lab.podspawn(1, "a", &["ping", "-q", "-n", "-i", "0.01", &two]);
    let pings = ping();
    await_workers("workers on their own processors", &|allowed| allowed < processors);
    drop(pings);
    let server = lab.podspawn(1, "a", &["iperf3", "-s"]);
    await_success("the server", || lab.podexec(2, "a", &["iperf3", "-c", &one, "-n", "1M"]));
    let stream = lab.podspawn(2, "a", &["iperf3", "-c", &one, "-t", "150", "-P", "4"]);
    await_workers("workers on all processors", &|allowed| allowed == processors);
    drop((server, stream));
    let _pings = ping();
    await_workers("workers on their own processors again", &|allowed| allowed < processors);
}

/// The receiver's kernel counts the TCP segments that arrive out of order. Without Weft, there are none on the lab's
/// underlay.
#[test]
fn tcp_streams_keep_their_order_under_light_and_heavy_load() {
    let lab = Lab::alone("order", 2);
    lab.launch(1, &["--ipalloc-init", "founder", "--workers", "2"]);
    lab.launch(2, &["h1", "--workers", "2"]);
    lab.await_mesh(PATIENCE);
    let (_, to) = (lab.pod(1, "a"), lab.pod(2, "a"));
    lab.await_ping(1, "a", &to);
    let _server = lab.podspawn(2, "a", &["iperf3", "-s"]);
    // The last rate is near the limit between the two modes of the workers.
    for rate in ["20M", "100M", "250M"] {
        let before = reordered_segments(&lab);
        let client = ["iperf3", "-c", &to, "-t", "3", "-b", rate, "--connect-timeout", "1000"];
        await_success("a TCP stream", || lab.podexec(1, "a", &client));
        let reordered = reordered_segments(&lab) - before;
        println!("{rate}bit/s: {reordered} segments out of order");
        // A change of mode can cause a few. If two workers shared a stream, there would be hundreds.
        assert!(reordered < 20.0, "{rate}: {reordered} segments out of order");
    }
}

#[test]
fn streams_between_two_nodes_use_all_workers_and_keep_their_order() {
    let lab = Lab::alone("buckets", 2);
    lab.launch(1, &["--ipalloc-init", "founder", "--workers", "2"]);
    lab.launch(2, &["h1", "--workers", "2"]);
    lab.await_mesh(PATIENCE);
    let (_, to) = (lab.pod(1, "a"), lab.pod(2, "a"));
    lab.await_ping(1, "a", &to);
    let _server = lab.podspawn(2, "a", &["iperf3", "-s"]);
    // With 16 streams, a bucket is hardly ever empty. The rate is a heavy load, but causes no losses.
    let client = ["iperf3", "-c", &to, "-t", "600", "-P", "16", "-b", "25M"];
    await_success("the server", || lab.podexec(1, "a", &["iperf3", "-c", &to, "-n", "1M"]));
    let _streams = lab.podspawn(1, "a", &client);
    let received = || lab.metric(2, "weft_dataplane_packets_total{direction=\"in\"}");
    let await_packets = |more: f64| {
        let end = received().expect("it runs") + more;
        eventually("packets", 2 * PATIENCE, || match received().ok_or("no metric")? {
            packets if packets >= end => Ok(()),
            packets => Err(format!("{packets} of {end}")),
        });
    };
    // By then, the workers have noticed the load.
    await_packets(30_000.0);
    let (before, reordered) = (workers(&lab, 2), reordered_segments(&lab));
    await_packets(100_000.0);
    let (after, reordered) = (workers(&lab, 2), reordered_segments(&lab) - reordered);
    let shares = ["weft-worker", "weft-worker-1"].map(|name| after[name].ran - before[name].ran);
    println!("the workers ran for {shares:?} ns, and {reordered} segments were out of order");
    assert!(shares.iter().all(|share| share * 20 > shares.iter().sum()), "{shares:?}");
    assert!(reordered < 100.0, "{reordered} segments out of order");
}

/// Returns the number of TCP segments that have arrived out of order at the Pod of host 2.
fn reordered_segments(lab: &Lab) -> f64 {
    let counters = lab.podexec(2, "a", &["nstat", "-asz", "TcpExtTCPOFOQueue"]).stdout;
    let line = counters.lines().find_map(|line| line.strip_prefix("TcpExtTCPOFOQueue"));
    let count = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
    count.expect("nstat prints the counter")
}

/// A worker thread.
#[derive(Debug)]
struct Worker {
    /// The number of processors on which it may run.
    allowed: usize,
    /// The number of its voluntary context switches. Each one ends with a wake-up.
    wakeups: u64,
    /// Its processor time in nanoseconds.
    ran: u64,
}

/// Returns the workers of a host's daemon by thread name.
fn workers(lab: &Lab, host: usize) -> BTreeMap<String, Worker> {
    let pid = std::fs::read_to_string(lab.host_dir(host).join("weft.pid")).expect("it runs");
    let pid = pid.split_whitespace().next().expect("a process");
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).expect("it runs");
    let mut workers = BTreeMap::new();
    for task in tasks.flatten() {
        let status = std::fs::read_to_string(task.path().join("status")).unwrap_or_default();
        let field = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            line.map(|text| text.trim().to_owned())
        };
        let Some(name) = field("Name:") else { continue };
        if name.starts_with("weft-worker") {
            // This is a bit mask in hexadecimal digits, with commas.
            let mask = field("Cpus_allowed:").expect("each thread has a mask");
            let bits = mask.chars().filter_map(|digit| digit.to_digit(16)).map(u32::count_ones);
            let wakeups = field("voluntary_ctxt_switches:").and_then(|count| count.parse().ok());
            let times = std::fs::read_to_string(task.path().join("schedstat")).unwrap_or_default();
            let ran = times.split(' ').next().and_then(|time| time.parse().ok()).unwrap_or(0);
            let worker =
                Worker { allowed: bits.sum::<u32>() as usize, wakeups: wakeups.unwrap_or(0), ran };
            workers.insert(name, worker);
        }
    }
    workers
}

/// The numbers of packets so far between host 1 and host 2, with host 3 as relay.
struct PacketCounts {
    relayed: f64,
    /// Sent by hosts 1 and 2.
    sent: f64,
    /// Received by host 2.
    received: f64,
    /// Frames that host 2 wrote to its TAP device.
    written: f64,
}

impl PacketCounts {
    fn read(lab: &Lab) -> Self {
        let metric = |host, prefix| lab.metric(host, prefix).expect("it runs");
        let sent = |host| metric(host, "weft_dataplane_packets_total{direction=\"out\"}");
        let tap = lab.exec(2, &["ip", "-j", "-s", "link", "show", "dev", "weft-tap"]).stdout;
        let tap: Value = serde_json::from_str(&tap).expect("JSON");
        Self {
            relayed: metric(3, "weft_dataplane_relayed_packets_total"),
            sent: sent(1) + sent(2),
            received: metric(2, "weft_dataplane_packets_total{direction=\"in\"}"),
            written: tap[0]["stats64"]["rx"]["packets"].as_f64().expect("a number"),
        }
    }
}

/// Sends parallel TCP streams from host 1's Pod to host 2's Pod, so that more than one queue has work.
fn await_parallel_streams(lab: &Lab, address: &str) {
    let server = lab.podspawn(2, "a", &["iperf3", "-s"]);
    let client = ["iperf3", "-c", address, "-n", "16M", "-P", "8", "--connect-timeout", "1000"];
    await_success("the streams", || lab.podexec(1, "a", &client));
    drop(server);
}
