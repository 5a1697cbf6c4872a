//! A benchmark of the address ring. It measures how long it takes to assign and release an address, depending on the
//! number of addresses in use, and to handle a transfer, depending on the number of ranges. Prints JSON.
//!
//! `cargo bench -p weft-router --bench ipam -- DIRECTORY [SECONDS]` writes the journal to DIRECTORY, on the disk to
//! measure. Each measurement takes SECONDS (default: 3). `scripts/bench ipam` creates a table from the result.

// A benchmark reads the clock, and panics if it cannot continue.
#![allow(clippy::disallowed_methods, clippy::expect_used, clippy::unwrap_used)]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_crypto::{Identity, PeerName};
use weft_gossip::ipam::{
    AddressRange, AllocatorRecord, Founding, Init, Ipam, IpamConfig, RawPool, Request, Transfer,
    TransferKind,
};
use weft_gossip::{Config, DiskWrite, Event, Node, Time, Trust};
use weft_router::daemon::SyncJournal;

/// The numbers of addresses in use.
const HELD: [u64; 4] = [100, 1_000, 10_000, 100_000];

/// The numbers of ranges in the ring.
const RANGES: [u64; 4] = [10, 100, 1_000, 10_000];

/// The maximum number of owners in the ring. All have the same number of ranges.
const OWNERS: u64 = 100;

fn main() {
    // Cargo adds the argument `--bench`.
    let given: Vec<String> = std::env::args().skip(1).filter(|a| a != "--bench").collect();
    let dir = given.first().map_or_else(std::env::temp_dir, PathBuf::from);
    let seconds = given.get(1).and_then(|text| text.parse().ok()).unwrap_or(3);
    let limit = Duration::from_secs(seconds);
    let bare = bare_sync(&dir, limit);
    let held: Vec<_> = HELD.iter().map(|held| allocations(&dir, *held, limit)).collect();
    let records: Vec<_> = RANGES.iter().map(|ranges| transfers(*ranges, limit)).collect();
    let report =
        serde_json::json!({ "bare_sync_us": bare, "allocations": held, "merges": records });
    println!("{report}");
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

fn micros(started: Instant) -> f64 {
    started.elapsed().as_secs_f64() * 1e6
}

/// Measures the median time to append and sync 200 bytes without a journal, in µs.
fn bare_sync(dir: &Path, limit: Duration) -> f64 {
    use std::io::Write;
    let mut file = tempfile::tempfile_in(dir).unwrap();
    let started = Instant::now();
    let mut times = Vec::new();
    while started.elapsed() < limit {
        let one = Instant::now();
        file.write_all(&[7; 200]).unwrap();
        file.sync_data().unwrap();
        times.push(micros(one));
    }
    median(times)
}

/// A gossip node with its journal.
struct JournaledNode {
    node: Node,
    journal: SyncJournal,
    dir: PathBuf,
    /// The length of the last checkpoint, in bytes. As in the daemon, the next one is due when the journal is twice as
    /// long.
    checkpoint: u64,
    syncs: u64,
    written: u64,
    now: Time,
}

impl JournaledNode {
    /// Executes the node's writes and discards its messages. Returns whether an address was assigned.
    fn drain(&mut self) -> bool {
        let mut writes = Vec::new();
        let mut token = 0;
        while let Some(persist) = self.node.poll_persist() {
            let (DiskWrite::Snapshot(bytes) | DiskWrite::Append(bytes)) = &persist.what;
            self.written += bytes.len() as u64;
            token = persist.token;
            writes.push(persist.what);
        }
        if !writes.is_empty() {
            let grown = self.journal.write(&writes).unwrap();
            self.syncs += 1;
            self.node.persisted(token, self.now);
            if grown > (256 << 10).max(2 * self.checkpoint) {
                let all = self.node.snapshot();
                self.checkpoint = all.len() as u64;
                self.journal.checkpoint(&self.dir, all).unwrap();
            }
        }
        while self.node.poll_transmit().is_some() {}
        let mut allocated = false;
        while let Some(event) = self.node.poll_event() {
            allocated |= matches!(event, Event::Allocated { result: Ok(_), .. });
        }
        allocated
    }

    fn allocate(&mut self, key: &str) {
        let deadline = self.now + Duration::from_secs(30);
        self.node.allocate(key, Request::default(), deadline, self.now);
    }
}

/// Repeatedly assigns and releases one address on a node with `held` other addresses in use.
fn allocations(dir: &Path, held: u64, limit: Duration) -> serde_json::Value {
    let temporary = tempfile::tempdir_in(dir).unwrap();
    let config = Config {
        nickname: "bench".into(),
        version: "bench".into(),
        level: weft_gossip::Level::LATEST,
        boot_id: 1,
        port: 6783,
        ranges: vec!["10.32.0.0/12".parse().unwrap()],
        init: Init::Founder,
        targets: 0,
        cool_down: Duration::from_secs(30),
        trust: Trust::default(),
    };
    let identity = Arc::new(Identity::from_seed([7; 32]));
    let node = Node::new(config, identity, [7; 32], None, Time::START).unwrap();
    let journal = SyncJournal::open(temporary.path()).unwrap();
    let dir = temporary.path().to_path_buf();
    let mut bench =
        JournaledNode { node, journal, dir, checkpoint: 0, syncs: 0, written: 0, now: Time::START };
    for pod in 0..held {
        bench.allocate(&format!("3f2a9c71d8e4/{pod:08}/eth0"));
        // This part is not measured, so a few large writes are enough.
        if pod % 1000 == 999 {
            bench.drain();
        }
    }
    bench.drain();
    (bench.syncs, bench.written) = (0, 0);
    let started = Instant::now();
    let (mut pairs, mut times, mut allocate_times) = (0_u32, Vec::new(), Vec::new());
    while started.elapsed() < limit || pairs < 50 {
        let one = Instant::now();
        bench.allocate("measured/eth0");
        allocate_times.push(micros(one));
        assert!(bench.drain(), "no address was assigned");
        bench.node.release("measured/eth0", bench.now);
        bench.drain();
        times.push(micros(one));
        pairs += 1;
        bench.now += Duration::from_millis(20);
        bench.node.handle_timeout(bench.now);
        bench.drain();
    }
    let rate = f64::from(pairs) / started.elapsed().as_secs_f64();
    serde_json::json!({
        "held": held,
        "pairs_per_second": rate,
        "pair_us": median(times),
        "allocate_in_memory_us": median(allocate_times),
        "bytes_per_pair": bench.written as f64 / f64::from(pairs),
        "syncs_per_pair": bench.syncs as f64 / f64::from(pairs),
    })
}

/// Repeatedly handles a transfer in a ring with `ranges` ranges.
fn transfers(ranges: u64, limit: Duration) -> serde_json::Value {
    let names: Vec<PeerName> = (0..OWNERS.min(ranges))
        .map(|n| PeerName::from_bytes([u8::try_from(n + 1).unwrap(); 32]))
        .collect();
    let founding = Founding { founders: vec![*names[0].as_bytes()], nonce: [0; 16] };
    let ring = founding.id();
    let grant = |to: PeerName, range| {
        let kind = TransferKind::Grant { to: *to.as_bytes(), range };
        Transfer { ring, kind }
    };
    let first = 0xffff_0a20_0000_u128;
    let size = (1_u128 << 20) / u128::from(ranges);
    let range = |index: u64| {
        let start = first + u128::from(index) * size;
        AddressRange { start, end: start + size - 1 }
    };
    let owner = |index: u64| names[usize::try_from(index).unwrap() % names.len()];
    let granted = (0..ranges).filter(|index| owner(*index) != names[0]);
    let known: Vec<_> =
        (1..).zip(granted).map(|(n, i)| (names[0], n, grant(owner(i), range(i)))).collect();
    let config = IpamConfig {
        name: PeerName::from_bytes([255; 32]),
        pools: vec!["10.32.0.0/12".parse().unwrap()],
        init: Init::Observer,
        targets: 1,
        cool_down: Duration::from_secs(30),
        confirmed_only: false,
    };
    let mut ipam = Ipam::new(config, None, known, [7; 32], Time::START).unwrap();
    let pools = vec![RawPool { start: first, prefix_len: 12 }];
    let record = AllocatorRecord { pools, ring: Some(founding), ..AllocatorRecord::default() };
    ipam.handle_record(names[0], Some(record.into()), Time::START).unwrap();
    assert!(ipam.routes().len() as u64 >= ranges.min(2), "the ring is complete");
    let started = Instant::now();
    let mut times = Vec::new();
    let mut number = 0;
    // Two owners pass the second range to each other.
    let (mut from, mut to) = (owner(1), owner(2));
    while started.elapsed() < limit.min(Duration::from_secs(1)) || times.len() < 20 {
        if from == owner(1) {
            number += 1;
        }
        let one = Instant::now();
        ipam.handle_transfer(from, number, grant(to, range(1)), Time::START).unwrap();
        times.push(micros(one));
        std::mem::swap(&mut from, &mut to);
    }
    serde_json::json!({ "tokens": ranges, "owners": names.len(), "merge_us": median(times) })
}
