//! The worker threads of the data plane. `scripts/bench scheduling` checks their placement.

use crate::harness::{Lab, PATIENCE, eventually};
use crate::paths::await_path;
use crate::waits::await_success;

#[test]
fn realtime_option_sets_the_scheduling_of_workers() {
    let lab = Lab::up("realtime", 2);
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
    assert!(status.contains("Workers: 3\n"), "{status}");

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
    await_parallel_streams(&lab, &pods[1]);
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
        let replays = lab.counter(host, "weft_dataplane_drops_total{reason=\"replayed\"}");
        assert_eq!(replays, 0.0, "a worker rejected a packet as replayed");
    }
}

/// Sends parallel TCP streams from host 1's Pod to host 2's Pod, so that more than one queue has work.
fn await_parallel_streams(lab: &Lab, address: &str) {
    let server = lab.podspawn(2, "a", &["iperf3", "-s"]);
    let client = ["iperf3", "-c", address, "-n", "16M", "-P", "8", "--connect-timeout", "1000"];
    await_success("the streams", || lab.podexec(1, "a", &client));
    drop(server);
}
