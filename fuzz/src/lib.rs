//! The fuzz targets.
//!
//! Each target is a function that handles arbitrary bytes and panics if an invariant is violated.
//! `fuzz/libfuzzer/` runs the targets with libFuzzer. `tests/replay.rs` runs them with the
//! committed corpora, and with small changes to them, as an ordinary test.

mod dns;
mod gossip;
mod stream;
mod text;

pub use weft_dataplane::fuzzing as dataplane;

/// A fuzz target.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name, as in `fuzz/corpus/NAME` and `fuzz/libfuzzer/fuzz_targets/NAME.rs`.
    pub name: &'static str,
    /// Handles an input.
    pub run: fn(&[u8]),
}

/// All targets. Together they cover every decoder of input from strangers, members, runtimes and
/// files.
pub const TARGETS: [Target; 10] = [
    Target { name: "datagrams", run: dataplane::datagrams },
    Target { name: "payloads", run: dataplane::payloads },
    Target { name: "bridge_frame", run: dataplane::bridge_frame },
    Target { name: "gossip_message", run: gossip::message },
    Target { name: "gossip_record", run: gossip::record },
    Target { name: "gossip_restore", run: gossip::restore },
    Target { name: "cni_config", run: text::cni_config },
    Target { name: "policy_yaml", run: text::policy_yaml },
    Target { name: "dns_message", run: dns::message },
    Target { name: "stream_message", run: stream::message },
];

/// Runs the target `name`.
///
/// # Panics
/// If there is no such target, or if it finds a violated invariant.
pub fn run(name: &str, data: &[u8]) {
    let target = TARGETS.into_iter().find(|target| target.name == name);
    (target.expect("a name in TARGETS").run)(data);
}
