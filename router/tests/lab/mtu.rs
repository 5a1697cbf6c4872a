//! Underlays that silently drop packets, although these are not larger than the MTU of the interfaces.

use std::time::{Duration, Instant};

use crate::harness::{Background, DUAL_STACK, Lab, PATIENCE, eventually};
use crate::paths::connection;

/// The number of bytes around a Pod's packet on an IPv4 underlay: IP, UDP, the tunnel and Ethernet.
const OVERHEAD: u64 = 20 + 8 + 43 + 14;

/// Waits until both hosts use this MTU for their connection.
#[track_caller]
fn await_mtu(lab: &Lab, mtu: u64, patience: Duration) {
    for (host, to) in [(1, 2), (2, 1)] {
        let what = format!("an MTU of {mtu} from h{host} to h{to}");
        eventually(&what, patience, || match connection(lab, host, to)? {
            row if row["mtu"] == mtu => Ok(()),
            row => Err(row.to_string()),
        });
    }
}

/// Waits until a ping with this number of bytes is answered. Returns how long that took.
#[track_caller]
fn await_large_ping(lab: &Lab, address: &str, size: &str, patience: Duration) -> Duration {
    let started = Instant::now();
    eventually(&format!("a {size}-byte ping to {address}"), patience, || {
        let ping = ["ping", "-n", "-c", "1", "-W", "1", "-s", size, address];
        let ping = lab.podexec(1, "a", &ping);
        if ping.code == 0 { Ok(()) } else { Err(ping.stdout) }
    });
    started.elapsed()
}

/// Returns the addresses of a host's Pod "a", IPv4 first.
fn addresses(lab: &Lab, host: usize) -> [String; 2] {
    let pods = lab.ps(host).expect("the daemon answers");
    let ips = pods[0]["ips"].as_array().expect("a Pod has addresses");
    let ip = |v6| {
        let mut all = ips.iter().filter_map(|ip| ip.as_str()?.split_once('/').map(|(ip, _)| ip));
        all.find(|ip| ip.contains(':') == v6).expect("an address of either family").to_owned()
    };
    [ip(false), ip(true)]
}

/// Creates two hosts with a Pod each. Also returns the second Pod's addresses.
pub(crate) fn pair(name: &str) -> (Lab, [String; 2]) {
    let lab = Lab::pair(name, &DUAL_STACK);
    for host in [1, 2] {
        lab.pod(host, "a");
    }
    let two = addresses(&lab, 2);
    for address in &two {
        lab.await_ping(1, "a", address);
    }
    (lab, two)
}

/// Starts a transfer from the first Pod to the second one, which does not end by itself. Also returns the file with
/// the received data.
fn transfer(lab: &Lab, to: &str) -> ([Background; 2], std::path::PathBuf) {
    let file = lab.dir().join("received");
    let path = file.to_str().expect("a path of ours is text");
    let open = format!("OPEN:{path},creat,trunc");
    let server = lab.podspawn(2, "a", &["socat", "-u", "TCP-LISTEN:5000", &open]);
    eventually("a listener", PATIENCE, || {
        let listening = lab.podexec(2, "a", &["ss", "-Hltn", "sport = :5000"]).stdout;
        if listening.is_empty() { Err(listening) } else { Ok(()) }
    });
    let client =
        format!("while head -c 200000 /dev/zero; do sleep 0.1; done | socat -u - TCP:{to}:5000");
    let client = lab.podspawn(1, "a", &["sh", "-c", &client]);
    ([server, client], file)
}

/// Waits until this number of further bytes has arrived.
#[track_caller]
fn await_bytes(file: &std::path::Path, more: u64, patience: Duration) {
    let size = || std::fs::metadata(file).map(|data| data.len()).map_err(|e| e.to_string());
    let before = size().unwrap_or(0);
    eventually("bytes of a transfer", patience, || match size()? {
        now if now >= before + more => Ok(()),
        now => Err(format!("{} bytes", now - before)),
    });
}

/// Returns the path MTU to an address that the kernel of the first host's Pod has learnt.
fn path_mtu(lab: &Lab, address: &str) -> Option<u64> {
    let route = lab.podexec(1, "a", &["ip", "route", "get", address]).stdout;
    let mut words = route.split_whitespace().skip_while(|word| *word != "mtu");
    words.nth(1)?.parse().ok()
}

#[test]
fn mtu_follows_changes_of_the_path() {
    let (lab, [v4, v6]) = pair("narrow");
    let overlay = lab.status(1).expect("the daemon answers")["router"]["mtu"].clone();
    let overlay = overlay.as_u64().expect("an MTU");
    await_mtu(&lab, overlay, PATIENCE);
    let (_transfer, received) = transfer(&lab, &v4);
    await_bytes(&received, 1_000_000, PATIENCE);

    lab.ok(["cut", "1", "2", "--over", "700"]);
    let took = await_large_ping(&lab, &v4, "10000", PATIENCE);
    println!("a 10,000-byte ping passes {took:?} after all above 700 bytes is dropped");
    await_large_ping(&lab, &v6, "10000", PATIENCE);
    await_bytes(&received, 1_000_000, PATIENCE);
    await_mtu(&lab, 700 - OVERHEAD, PATIENCE);
    // The daemon reports the MTU to the Pod, so that TCP packets need no fragments.
    eventually("the path MTU in the Pod", PATIENCE, || match path_mtu(&lab, &v4) {
        Some(mtu) if mtu == 700 - OVERHEAD => Ok(()),
        other => Err(format!("{other:?}")),
    });
    let reported = lab.metric(1, "weft_dataplane_too_big_told_total");
    assert!(reported > Some(0.0), "{reported:?}");
    // Every IPv6 link must carry packets of 1,280 bytes, so a ping of that size must pass. The IPv4 transfer must
    // continue.
    await_large_ping(&lab, &v6, "1232", PATIENCE);
    await_bytes(&received, 1_000_000, PATIENCE);
    lab.assert_stayed_connected([1, 2]);

    lab.ok(["heal"]);
    await_mtu(&lab, overlay, 4 * PATIENCE);
    await_large_ping(&lab, &v4, "10000", PATIENCE);
    await_bytes(&received, 1_000_000, PATIENCE);
}

#[test]
fn path_mtu_of_1280_bytes_is_measured_exactly() {
    let (lab, [v4, v6]) = pair("ipv6least");
    lab.ok(["cut", "1", "2", "--over", "1280"]);
    await_large_ping(&lab, &v4, "10000", PATIENCE);
    await_large_ping(&lab, &v6, "10000", PATIENCE);
    await_mtu(&lab, 1280 - OVERHEAD, PATIENCE);
    let largest = (1280 - OVERHEAD - 28).to_string();
    await_large_ping(&lab, &v4, &largest, PATIENCE);
}

/// Each round starts with a wide path, shrinks it, and measures how long large packets are lost. The rounds differ in
/// the width of the path, the number of workers and the address family of the Pods.
///
/// `WEFT_MTU_ROUNDS=30 cargo test -p weft-router --test lab shrinks -- --nocapture` runs 30 rounds and prints the
/// result of each.
#[test]
fn large_packets_pass_soon_after_the_path_mtu_shrinks() {
    let rounds = std::env::var("WEFT_MTU_ROUNDS").map_or(3, |text| text.parse().expect("a number"));
    let (lab, addresses) = pair("shrinks");
    for round in 0..rounds {
        let limit = ["1280", "1000", "700"][round % 3];
        let workers = (1 + (round + round / 3) % 3).to_string();
        let address = &addresses[round % 2];
        // A restarted daemon does not know the path MTU yet.
        lab.ok(["heal"]);
        for host in [1, 2] {
            lab.ok(["kill", &host.to_string()]);
        }
        for host in [1, 2] {
            lab.launch(host, &[&["--workers", &workers], &DUAL_STACK[..]].concat());
        }
        lab.await_mesh(PATIENCE);
        await_large_ping(&lab, address, "8000", PATIENCE);
        lab.ok(["cut", "1", "2", "--over", limit]);
        let took = await_large_ping(&lab, address, "8000", PATIENCE);
        println!("{limit} bytes, {workers} workers, {address}: {:.1} s", took.as_secs_f64());
        let lost = lab.counter(2, "weft_dataplane_drops_total{reason=\"fragment_overflow\"}");
        assert_eq!(lost, 0.0, "fragments displaced each other");
    }
}

#[test]
fn lost_fragments_are_counted_and_shown() {
    let (lab, [v4, _]) = pair("lostfragments");
    lab.ok(["cut", "1", "2", "--over", "700"]);
    await_large_ping(&lab, &v4, "8000", PATIENCE);
    lab.ok(["shape", "lossy=20"]);
    eventually("incomplete datagrams in `weft policy drops`", PATIENCE, || {
        lab.podexec(1, "a", &["ping", "-q", "-n", "-c", "10", "-i", "0.1", "-s", "8000", &v4]);
        let shown = lab.weft(2, &["policy", "drops"]).stdout;
        if shown.contains("fragment_timeout") { Ok(()) } else { Err(shown) }
    });
}
