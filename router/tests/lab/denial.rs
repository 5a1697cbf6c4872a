//! Checks that packets are denied. A timeout proves nothing on a busy machine, so a host must record the drop.
//!
//! The rules must already be in force: see [`Lab::settle`].

use serde_json::{Value, json};

use crate::harness::{Lab, PATIENCE, Promise, eventually};

/// Repeats an attempt until the value of `drops` grows. No attempt may succeed.
#[track_caller]
pub(crate) fn assert_dropped<T: PartialOrd>(
    what: &str,
    drops: impl Fn() -> T,
    succeeds: impl Fn() -> bool,
) {
    let before = drops();
    eventually(&format!("a drop of {what}"), PATIENCE, || {
        let has_passed = succeeds();
        Promise::Isolation.check(|| assert!(!has_passed, "{what} was not denied"));
        if drops() > before { Ok(()) } else { Err("neither answered nor dropped".to_owned()) }
    });
}

impl Lab {
    /// Returns the sequence number of the last entry of `weft policy drops` that has all fields of `packet`.
    pub(crate) fn last_drop(&self, host: usize, packet: &Value) -> Option<u64> {
        let fields = packet.as_object().expect("an object");
        let log = self.json(host, &["policy", "drops", "--json"]).expect("the daemon answers");
        let entries = log.as_array().expect("a list").iter();
        entries
            .filter(|entry| fields.iter().all(|(key, value)| entry.get(key) == Some(value)))
            .filter_map(|entry| entry["sequence"].as_u64())
            .max()
    }

    /// Repeats an attempt until host `at` logs a new drop with all fields of `packet`. No attempt may succeed.
    #[track_caller]
    pub(crate) fn assert_denied(&self, at: usize, packet: &Value, succeeds: impl Fn() -> bool) {
        assert_dropped(&format!("{packet} on h{at}"), || self.last_drop(at, packet), succeeds);
    }

    /// Checks that host `at` drops the pings from a Pod to an address.
    #[track_caller]
    pub(crate) fn assert_ping_denied(&self, at: usize, (host, pod): (usize, &str), to: &str) {
        let is_v6 = to.contains(':');
        let own = self.podexec(host, pod, &["hostname", "-I"]).stdout;
        let from = own.split_whitespace().find(|it| it.contains(':') == is_v6).expect("an address");
        let protocol = if is_v6 { "ICMPv6" } else { "ICMP" };
        let packet = json!({"source": from, "destination": to, "protocol": protocol});
        let ping = ["ping", "-n", "-c", "1", "-W", "0.2", to];
        self.assert_denied(at, &packet, || self.podexec(host, pod, &ping).code == 0);
    }
}
