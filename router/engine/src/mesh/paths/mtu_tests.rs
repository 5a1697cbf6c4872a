//! Tests with a simulated path.

use super::*;

const FULL: usize = 1452;
const REPLY_TIMEOUT: Duration = Duration::from_millis(50);
const STEP: Duration = Duration::from_millis(10);
const RTT: Duration = Duration::from_millis(20);

/// A simulated path that carries datagrams of up to `capacity` bytes.
struct Sim {
    mtu: PathMtu,
    now: Time,
    capacity: usize,
    /// Whether short probes get replies.
    alive: bool,
    /// Whether long packets are sent.
    long_packets: bool,
    last_alive: Time,
    /// One of this many probes is lost; 0 means none.
    lose_one_of: u64,
    token: u32,
    replies: Vec<(Time, u32)>,
    sent: usize,
    changes: Vec<usize>,
}

impl Sim {
    fn new(capacity: usize) -> Self {
        let now = Time::from_start(Duration::from_secs(1));
        Self {
            mtu: PathMtu::new(FULL, now),
            now,
            capacity,
            alive: true,
            long_packets: true,
            last_alive: now,
            lose_one_of: 0,
            token: 0,
            replies: Vec::new(),
            sent: 0,
            changes: Vec::new(),
        }
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += STEP;
            let now = self.now;
            if self.alive {
                self.last_alive = now;
            }
            if self.long_packets {
                self.mtu.handle_long_packets(MANY_PACKETS, Duration::ZERO, now);
            }
            let (due, later): (Vec<_>, Vec<_>) =
                self.replies.drain(..).partition(|(at, _)| *at <= now);
            self.replies = later;
            let mut changed = false;
            for (_, token) in due {
                changed |= self.mtu.handle_reply(token, now);
            }
            changed |= self.mtu.handle_timeout(self.last_alive, now);
            if changed {
                self.changes.push(self.mtu.limit());
            }
            while let Some(probe) = self.mtu.poll_probe(self.token, REPLY_TIMEOUT, now) {
                self.token += 1;
                self.sent += 1;
                let lost = self.lose_one_of > 0
                    && u64::from(probe.token).wrapping_mul(2_654_435_761) % self.lose_one_of == 0;
                if self.alive && probe.len <= self.capacity && !lost {
                    self.replies.push((now + RTT, probe.token));
                }
            }
            assert!(self.mtu.limit() <= FULL);
        }
    }
}

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn full_size_is_probed_once_and_confirmed_only_while_used() {
    let mut sim = Sim::new(FULL);
    sim.long_packets = false;
    sim.run(3600 * SECOND);
    assert_eq!((sim.sent, sim.mtu.limit(), sim.mtu.is_reduced()), (1, FULL, false));
    assert_eq!(sim.mtu.poll_timeout(), None);
    sim.long_packets = true;
    sim.run(10 * SECOND);
    assert!((18..=21).contains(&sim.sent), "{}", sim.sent);
    assert!(sim.changes.is_empty(), "{:?}", sim.changes);
}

#[test]
fn mtu_black_hole_is_detected_and_measured() {
    for capacity in [672, 1252, 1451, SURE_DATAGRAM, 400] {
        let mut sim = Sim::new(FULL);
        sim.run(10 * SECOND);
        sim.capacity = capacity;
        sim.run(2 * SECOND + SECOND / 2);
        assert_eq!(sim.changes.first(), Some(&SURE_DATAGRAM), "{capacity}: {:?}", sim.changes);
        sim.run(8 * SECOND);
        assert_eq!(sim.mtu.limit(), capacity.max(SURE_DATAGRAM));
        assert!(sim.mtu.is_known() && sim.mtu.is_reduced());
        assert!(sim.changes.is_sorted(), "the limit never exceeds the path MTU: {:?}", sim.changes);
    }
}

#[test]
fn reduced_mtu_is_measured_before_use() {
    let mut sim = Sim::new(672);
    sim.long_packets = false;
    sim.run(10 * SECOND);
    assert_eq!(sim.mtu.limit(), 672);
}

#[test]
fn changes_of_the_path_mtu_are_followed() {
    let mut sim = Sim::new(FULL);
    for capacity in [1252, 672] {
        sim.capacity = capacity;
        sim.run(12 * SECOND);
        assert_eq!(sim.mtu.limit(), capacity);
    }
    sim.capacity = 1000;
    sim.run(60 * SECOND);
    assert_eq!(sim.mtu.limit(), 1000);
    sim.capacity = FULL;
    sim.run(660 * SECOND);
    assert_eq!(sim.mtu.limit(), FULL);
    assert!(!sim.mtu.is_reduced());
}

#[test]
fn searches_for_a_higher_mtu_become_rare() {
    let mut sim = Sim::new(672);
    sim.long_packets = false;
    sim.run(3600 * SECOND);
    let before = sim.sent;
    sim.run(3600 * SECOND);
    // There are six searches with about ten lengths each. Most lengths are probed three times.
    assert!(sim.sent - before <= 6 * 40, "{}", sim.sent - before);
}

#[test]
fn dead_path_keeps_its_mtu() {
    let mut sim = Sim::new(FULL);
    sim.run(5 * SECOND);
    sim.alive = false;
    sim.run(10 * SECOND);
    assert!(sim.changes.is_empty(), "{:?}", sim.changes);
    sim.alive = true;
    sim.run(10 * SECOND);
    assert_eq!((sim.mtu.limit(), sim.changes.len()), (FULL, 0));
}

#[test]
fn random_loss_does_not_reduce_the_mtu() {
    let mut sim = Sim::new(FULL);
    sim.lose_one_of = 20;
    sim.run(3600 * SECOND);
    assert!(sim.changes.is_empty(), "{:?}", sim.changes);
    sim.capacity = 1252;
    sim.run(12 * SECOND);
    assert_eq!(sim.mtu.limit(), 1252);
}

#[test]
fn late_replies_count_and_unknown_replies_do_not() {
    let now = Time::from_start(SECOND);
    let mut mtu = PathMtu::new(FULL, now);
    let first = mtu.poll_probe(7, REPLY_TIMEOUT, now).unwrap();
    assert_eq!(first, MtuProbe { token: 7, len: FULL, is_repeated: false });
    let later = mtu.poll_timeout().unwrap();
    assert!(!mtu.handle_timeout(later, later));
    assert!(mtu.poll_probe(8, REPLY_TIMEOUT, later).unwrap().is_repeated);
    assert!(!mtu.handle_reply(9, later) && mtu.poll_timeout().is_some(), "no such probe was sent");
    assert!(!mtu.handle_reply(7, later) && mtu.poll_timeout().is_none(), "a late reply counts");
    assert!(!mtu.handle_reply(8, later) && mtu.limit() == FULL);
}
