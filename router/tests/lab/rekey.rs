//! Session keys change while data packets are in flight. No packet may be lost.

use crate::harness::{Lab, PATIENCE, Promise, eventually};
use crate::waits::await_text;

/// The maximum age of session keys in use, in seconds.
const INTERVAL: &str = "2";
/// The minimum number of rekeys during the traffic.
const REKEYS: f64 = 4.0;

/// Returns the number of a host's rekeys.
fn rekeys(lab: &Lab, host: usize) -> f64 {
    lab.counter(host, "weft_rekeys_total")
}

#[test]
fn rekeying_loses_no_packets() {
    let lab = Lab::pair("rekey", &["--rekey-interval", INTERVAL]);
    lab.pod(1, "a");
    let address = lab.pod(2, "a");
    lab.await_ping(1, "a", &address);

    let (data, copy) = (lab.dir().join("data"), lab.dir().join("copy"));
    let path = data.display();
    lab.ok(["exec", "1", "dd", "if=/dev/urandom", &format!("of={path}"), "bs=1M", "count=4"]);
    let file = format!("OPEN:{},creat", copy.display());
    let receiver = lab.podspawn(2, "a", &["socat", "-u", "TCP4-LISTEN:5000", &file]);
    await_text(":5000", || lab.podexec(2, "a", &["ss", "-ltn"]).stdout);
    // This stream sends a block every 200 ms, so it lasts longer than the first rekeys.
    let blocks = format!(
        "for i in $(seq 0 63); do dd if={path} bs=64K skip=$i count=1 status=none; sleep 0.2; done"
    );
    let stream = format!("({blocks}) | socat -u - TCP4:{address}:5000");
    let sender = lab.podspawn(1, "a", &["sh", "-c", &stream]);

    let before = rekeys(&lab, 1);
    let mut pings = 0;
    eventually("rekeys under traffic", PATIENCE, || {
        let ping = ["ping", "-n", "-q", "-i", "0.002", "-c", "1000", "-W", "5", &address];
        let report = lab.podexec(1, "a", &ping).stdout;
        assert!(report.contains(" 0% packet loss"), "{report}");
        pings += 1000;
        let done = rekeys(&lab, 1) - before;
        if done >= REKEYS { Ok(()) } else { Err(format!("{done} rekeys")) }
    });
    eventually("all of the stream at the other end", PATIENCE, || {
        let length = std::fs::metadata(&copy).map_or(0, |data| data.len());
        if length == 4 << 20 { Ok(()) } else { Err(format!("{length} bytes")) }
    });
    drop((sender, receiver));
    println!("{pings} pings through {} rekeys, none lost", rekeys(&lab, 1) - before);
    let read = |file| std::fs::read(file).expect("it is readable");
    Promise::Durability.check(|| assert!(read(data) == read(copy), "the stream was altered"));
    for host in [1, 2] {
        for metric in ["weft_sessions_expired_total", "weft_rekeys_refused_total"] {
            assert_eq!(lab.metric(host, metric), Some(0.0), "{metric} of host {host}");
        }
    }
}
