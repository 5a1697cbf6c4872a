//! Tests with the two ends of a simulated path.

use std::collections::BTreeMap;

use weft_forwarding::Path;

use super::*;
use crate::mesh::paths::cadence::{Cadence, PROBE_LEN};

const MS: Duration = Duration::from_millis(1);

/// A simulated path between two monitors. `delivers` decides for each packet whether it arrives, given the end that
/// sent it and the time.
struct SimulatedPath<F: FnMut(usize, Time) -> bool> {
    ends: [Monitor; 2],
    delay: Duration,
    delivers: F,
    /// Earlier packets wait until then, as they do for the answer to ARP.
    held_until: Time,
    /// Packets in flight, by the time of arrival and the order in which they were sent. Each has the end that receives
    /// it.
    in_flight: BTreeMap<(Time, u32), (usize, Packet)>,
    sent: u32,
    changes: Vec<(Time, usize, PathChange)>,
    now: Time,
}

#[derive(Clone, Copy)]
enum Packet {
    Probe { token: u32, urgent: bool },
    Reply(u32),
}

impl<F: FnMut(usize, Time) -> bool> SimulatedPath<F> {
    fn new(delay: Duration, address: &str, delivers: F) -> Self {
        let interval = interval(address);
        let ends =
            [PathEnd::Low, PathEnd::High].map(|end| Monitor::new(end, interval, Time::START));
        Self {
            ends,
            delay,
            delivers,
            held_until: Time::START,
            in_flight: BTreeMap::new(),
            sent: 0,
            changes: Vec::new(),
            now: Time::START,
        }
    }

    fn send(&mut self, from: usize, packet: Packet) {
        self.sent += 1;
        if (self.delivers)(from, self.now) {
            let arrival = self.now.max(self.held_until) + self.delay;
            self.in_flight.insert((arrival, self.sent), (1 - from, packet));
        }
    }

    fn run(&mut self, until: Duration) {
        let until = Time::from_start(until);
        loop {
            for end in 0..2 {
                let change = self.ends[end].handle_timeout(self.now);
                self.changes.extend(change.map(|change| (self.now, end, change)));
                while let Some(kind) = self.ends[end].poll_probe(self.sent, self.now) {
                    let urgent = kind == ProbeKind::Urgent;
                    self.send(end, Packet::Probe { token: self.sent, urgent });
                }
            }
            let arrival = self.in_flight.keys().next().map(|(at, _)| *at);
            let next = self.ends.iter().map(Monitor::poll_timeout).chain(arrival).min();
            let next = next.expect("each end always has a timer");
            if next > until {
                self.now = until;
                return;
            }
            // A timer in the past would cause an endless loop.
            self.now = self.now.max(next);
            while let Some(entry) = self.in_flight.first_entry()
                && entry.key().0 <= self.now
            {
                let (to, packet) = entry.remove();
                match packet {
                    Packet::Probe { token, urgent } => {
                        self.send(to, Packet::Reply(token));
                        self.ends[to].handle_probe(urgent, self.now);
                    }
                    Packet::Reply(token) => {
                        let change = self.ends[to].handle_reply(token, self.now);
                        self.changes.extend(change.map(|change| (self.now, to, change)));
                    }
                }
            }
        }
    }

    fn failures(&self) -> Vec<(Time, usize)> {
        let down = self.changes.iter().filter(|(.., change)| *change == PathChange::Down);
        down.map(|(at, end, _)| (*at, *end)).collect()
    }
}

/// Returns the interval of a watched path.
fn interval(address: &str) -> Duration {
    let mut cadence = Cadence::new(true);
    cadence.watched = Some(1);
    cadence.interval(&Path::Direct(address.parse::<std::net::SocketAddr>().unwrap().into()))
}

/// Returns a random number between 0 and 1. The generator (splitmix64) is deterministic, so that tests can be repeated.
fn chance(seed: &mut u64) -> f64 {
    *seed = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut z = *seed;
    z = (z ^ z >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    f64::from(u32::try_from((z ^ z >> 31) >> 32).unwrap()) / f64::from(u32::MAX)
}

const V4: &str = "192.0.2.1:6783";
const V6: &str = "[2001:db8::1]:6783";

#[test]
fn new_path_needs_no_timeout_if_one_end_had_no_keys_for_the_first_probe() {
    let mut path = SimulatedPath::new(MS, V4, |from, now| from == 1 || now > Time::START);
    path.run(3 * MS);
    assert!(path.ends.iter().all(Monitor::is_alive));
}

#[test]
fn probes_that_waited_for_arp_do_not_delay_noticing_the_next_failure() {
    let at = |ms: u32| Time::from_start(ms * MS);
    // A new path, and one that has worked for five seconds and was then dead.
    for (works_until, held_from) in [(0, 0), (5_000, 20_000)] {
        for held in [300, 1_000, 2_000, 2_900] {
            let fails = held_from + held + 2_500;
            let mut path = SimulatedPath::new(MS, V4, |_, now| {
                now < at(works_until) || (at(held_from)..at(fails)).contains(&now)
            });
            if held_from > 0 {
                path.run(held_from * MS);
            }
            path.held_until = at(held_from + held);
            path.run(fails * MS);
            for end in &path.ends {
                assert!(end.is_alive());
                assert_eq!(end.quality().rtt(), Some(2 * MS), "from {held_from} for {held} ms");
            }
            path.run((fails + 3_000) * MS);
            assert!(!path.ends.iter().any(Monitor::is_alive), "from {held_from} for {held} ms");
        }
    }
}

#[test]
fn probes_of_the_peer_cause_only_one_early_probe_on_a_new_path() {
    let mut end = Monitor::new(PathEnd::Low, interval(V4), Time::START);
    let sent = (0..10).filter_map(|token| {
        end.handle_probe(false, Time::START);
        end.poll_probe(token, Time::START)
    });
    assert_eq!(sent.count(), 2);
}

#[test]
fn idle_path_costs_less_than_100_bytes_per_second() {
    for (address, headers) in [(V4, 28), (V6, 48)] {
        for delay in [MS / 10, 20 * MS, 150 * MS, 500 * MS, 2000 * MS] {
            let mut path = SimulatedPath::new(delay, address, |_, _| true);
            path.run(Duration::from_secs(30));
            let before = path.sent;
            path.run(Duration::from_secs(630));
            let bytes = (path.sent - before) * (PROBE_LEN + headers);
            assert!(bytes < 600 * 100, "{address} {delay:?}: {} bytes/s", bytes / 600);
            assert!(path.ends.iter().all(|end| end.is_alive() && end.quality().rtt().is_some()));
        }
    }
}

#[test]
fn both_ends_detect_a_failure_in_either_direction() {
    for address in [V4, V6] {
        for delay in [MS / 10, 10 * MS, 50 * MS] {
            for (cut_low, cut_high) in [(true, true), (true, false), (false, true)] {
                for begin in (20_000..24_000).step_by(93) {
                    let cut = Time::from_start(begin * MS);
                    let mut path = SimulatedPath::new(delay, address, |from, now| {
                        now < cut || !(if from == 0 { cut_low } else { cut_high })
                    });
                    path.run(begin * MS + Duration::from_secs(6));
                    let failures = path.failures();
                    assert_eq!(
                        failures.len(),
                        2,
                        "{address} {delay:?} {cut_low} {cut_high}: {failures:?}"
                    );
                    let bound = interval(address) + 1100 * MS + 6 * delay;
                    for (at, end) in failures {
                        let took = at.since(cut);
                        assert!(took <= bound, "end {end}, {address}, {delay:?}: {took:?}");
                    }
                }
            }
        }
    }
}

#[test]
fn random_loss_does_not_fail_the_path() {
    for (loss, hours) in [(0.05, 100), (0.1, 24)] {
        let mut seed = 7;
        let mut path = SimulatedPath::new(20 * MS, V4, |_, _| chance(&mut seed) >= loss);
        path.run(Duration::from_secs(3600 * hours));
        assert_eq!(path.failures(), [], "at a loss of {loss}");
        let percent = path.ends[0].quality().loss_percent().unwrap();
        assert!(percent < 60, "{percent} %");
    }
}

/// Prints the false alarms of one day at 5 % loss. `scripts/bench gossip` sets `WEFT_MESH_LINKS` to the number of links in a
/// mesh. A node counts as dead only if all its links do.
#[test]
fn figures_of_a_lossy_day() {
    let setting = |name| std::env::var(name).map_or(1, |text| text.parse::<u64>().unwrap());
    let (links, mut seed) = (setting("WEFT_MESH_LINKS"), setting("WEFT_MESH_SEED"));
    let day = |_| {
        let mut path = SimulatedPath::new(50 * MS, V4, |_, _| chance(&mut seed) >= 0.05);
        path.run(Duration::from_secs(24 * 3600));
        path.failures().len()
    };
    let false_alarms: usize = (0..links).map(day).sum();
    println!("{}", serde_json::json!({ "false_alarms": false_alarms }));
    // The benchmark judges the figure itself.
    assert!(false_alarms == 0 || links > 1);
}

#[test]
fn path_with_very_late_replies_still_fails() {
    let cut = Time::from_start(Duration::from_secs(60));
    let mut path = SimulatedPath::new(700 * MS, V4, |_, now| now < cut);
    path.run(Duration::from_secs(75));
    assert_eq!(path.failures().len(), 2);
    assert!(path.failures().iter().all(|(at, _)| *at > cut));
}

#[test]
fn flapping_path_needs_longer_trials() {
    // The path is dead for 5 s out of every 25 s.
    let mut path = SimulatedPath::new(MS, V4, |_, now| now.since_start().as_secs() % 25 < 20);
    path.run(Duration::from_secs(20 * 25));
    let recoveries: Vec<Time> = path
        .changes
        .iter()
        .filter(|(_, end, change)| *end == 0 && *change == PathChange::Up)
        .map(|(at, ..)| *at)
        .collect();
    let repaired = Duration::from_secs(25);
    let first = recoveries[1].since_start() - repaired;
    assert!(first < Duration::from_millis(2200), "{first:?}");
    // Each trial is twice as long as the one before, until the path does not work long enough to pass one. It begins with
    // the first probe after the repair.
    let delays =
        recoveries[1..].iter().zip(1..).map(|(at, round)| at.since_start() - repaired * round);
    let delays: Vec<_> = delays.collect();
    assert_eq!(delays.len(), 5, "{recoveries:?}");
    for (delay, trial) in delays.iter().zip([1, 2, 4, 8, 16].map(Duration::from_secs)) {
        assert!((trial..trial + DEAD_INTERVAL + 2 * TRIAL_INTERVAL).contains(delay), "{delays:?}");
    }
}

#[test]
fn unexpected_replies_are_ignored() {
    let mut monitor = Monitor::new(PathEnd::Low, interval(V4), Time::START);
    assert_eq!(monitor.handle_reply(1, Time::START), None);
    assert_eq!(monitor.poll_probe(1, Time::START), Some(ProbeKind::Normal));
    assert_eq!(monitor.poll_probe(2, Time::START), None);
    assert_eq!(monitor.handle_reply(2, Time::START), None);
    assert_eq!(monitor.handle_reply(1, Time::START), Some(PathChange::Up));
    assert_eq!(monitor.handle_reply(1, Time::START), None);
    assert!(monitor.is_alive());
}

#[test]
fn path_without_replies_stays_unconfirmed() {
    let mut path = SimulatedPath::new(MS, V4, |_, _| false);
    path.run(Duration::from_secs(900));
    assert_eq!(path.changes, []);
    assert!(!path.ends[0].is_alive() && path.ends[0].dead_since().is_none());
    assert_eq!(path.ends[0].pending.len(), MAX_PENDING);
    assert_eq!(path.ends[0].quality().loss_percent(), Some(100));
}

#[test]
fn failure_under_traffic_is_detected_within_a_second() {
    for busy in [[true, true], [true, false], [false, true]] {
        for delay in [MS / 10, 10 * MS] {
            for begin in (20_000..22_000).step_by(47) {
                let cut = Time::from_start(begin * MS);
                let mut path = SimulatedPath::new(delay, V4, |_, now| now < cut);
                for (end, busy) in path.ends.iter_mut().zip(busy) {
                    end.handle_traffic(if busy { Load::Busy } else { Load::Idle }, Time::START);
                }
                path.run(begin * MS + Duration::from_secs(6));
                let failures = path.failures();
                assert_eq!(failures.len(), 2, "{busy:?} {delay:?}: {failures:?}");
                for (at, end) in failures.into_iter().filter(|(_, end)| busy[*end]) {
                    let took = at.since(cut);
                    assert!(took <= 1050 * MS + 4 * delay, "end {end}, {delay:?}: {took:?}");
                }
            }
        }
    }
}

#[test]
fn late_reply_revives_a_path_at_once_and_is_expected_from_then_on() {
    let mut path = SimulatedPath::new(MS, V4, |_, _| true);
    for (minute, delay) in (1..=20).zip([MS, 1000 * MS].into_iter().cycle()) {
        path.delay = delay;
        path.run(Duration::from_secs(60 * minute));
    }
    let failures = path.failures();
    assert!((1..=2).contains(&failures.len()), "{failures:?}");
    let (last, ..) = path.changes.last().unwrap();
    assert!(last.since(failures[0].0) < Duration::from_secs(4), "{:?}", path.changes);
}

#[test]
fn data_keeps_a_path_alive_for_a_while_without_replies() {
    let cut = Time::from_start(Duration::from_secs(5));
    let mut path = SimulatedPath::new(MS, V4, |_, now| now < cut);
    path.ends[0].handle_traffic(Load::Busy, Time::START);
    for step in 1..500 {
        let before = path.now;
        path.run(step * 50 * MS);
        path.ends[0].handle_data(before, path.now);
    }
    let (at, _) = path.failures().into_iter().find(|(_, end)| *end == 0).unwrap();
    assert!((14..17).contains(&at.since(cut).as_secs()), "{:?}", at.since(cut));
}
