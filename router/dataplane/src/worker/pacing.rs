//! Measures the load of a worker, and lets packets gather while that costs no throughput.
//!
//! A real-time worker interrupts the sender of each packet, and such a wake-up can cost more than the packet. So a busy one tries what
//! happens if it pauses whenever its queues are empty, as network cards do with their interrupts. Flows that wait for replies become
//! slower, and then it stops. The rule compares rates and shares of time, so it suits any processor. An ordinary worker never
//! pauses: its packets gather while it waits for a processor.

use std::time::{Duration, Instant};

use crate::Traffic;

/// The length of a pause, and so the most that a worker delays a packet on purpose.
pub(super) const PAUSE: Duration = Duration::from_micros(150);

/// The least time that a measurement covers.
const PERIOD: Duration = Duration::from_millis(4);

/// The most that one sleep adds to a measurement. A sender on a busy host runs in bursts, and the gaps are no sign of a light load.
const GAP: Duration = Duration::from_micros(500);

/// The length of a sleep after which the load is light.
const IDLE: Duration = Duration::from_millis(100);

/// A worker is busy from this share of its time, in per cent.
const BUSY_PERCENT: u32 = 15;

/// Packets queue up if a hundred batches have more than this number.
const QUEUED_PERCENT: u64 = 125;

/// From this number of flows on, packets could queue up even if each flow waits for its replies.
const MANY_FLOWS: u32 = 3;

/// The share of the throughput without pauses that must remain with them, in per cent. The rest is noise.
const KEPT_PERCENT: u128 = 90;

/// The greatest number of measurements between two trials.
const MAX_SPACING: u32 = 64;

/// The average length of a packet from which the traffic counts as bulk data, in bytes. Acknowledgements count too.
const BULK_LEN: u64 = 800;

/// The load of a worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Load {
    /// There is little work, or the packets of a few flows come one by one.
    Light,
    /// Small packets queue up, or belong to many flows.
    Packets,
    /// Long packets queue up, or belong to many flows.
    Bytes,
}

/// The work of a worker since the last measurement.
#[derive(Clone, Copy, Default, Debug)]
struct Work {
    moved: Traffic,
    /// The number of batches that had any packets.
    batches: u64,
    /// See [`super::Batch::flows`].
    flows: u64,
    awake: Duration,
    asleep: Duration,
}

/// Measures the load of one worker, and decides about its pauses.
#[derive(Debug)]
pub(super) struct Pacer {
    work: Work,
    /// The time of the last wake-up, or that at which the queues were empty after it.
    changed_at: Instant,
    is_pausing: bool,
    /// During a trial, the bytes per second before it.
    before_trial: Option<u128>,
    /// The number of measurements until the next trial, and between the last two.
    until_trial: u32,
    spacing: u32,
    is_dense: bool,
}

impl Pacer {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            work: Work::default(),
            changed_at: now,
            is_pausing: false,
            before_trial: None,
            until_trial: 0,
            spacing: 1,
            is_dense: false,
        }
    }

    /// Counts a batch in one direction.
    pub(super) fn add_batch(&mut self, traffic: Traffic, flows: u64) {
        self.work.flows |= flows;
        self.work.moved.packets += traffic.packets;
        self.work.moved.bytes += traffic.bytes;
        self.work.batches += u64::from(traffic.packets > 0);
    }

    /// Records that the queues are empty.
    pub(super) fn handle_sleep(&mut self, now: Instant) {
        self.work.awake +=
            now.saturating_duration_since(std::mem::replace(&mut self.changed_at, now));
    }

    /// Returns whether, at the last measurement, packets followed each other so closely that one could overtake another
    /// if different workers received them. Requests that wait for their replies do not.
    pub(super) fn is_dense(&self) -> bool {
        self.is_dense
    }

    /// Returns whether the worker must pause when its queues are empty.
    pub(super) fn is_pausing(&self) -> bool {
        self.is_pausing
    }

    /// Records a wake-up. Returns the load, if a measurement is due.
    pub(super) fn handle_wake_up(&mut self, is_realtime: bool, now: Instant) -> Option<Load> {
        let slept = now.saturating_duration_since(std::mem::replace(&mut self.changed_at, now));
        if slept >= IDLE {
            *self = Self::new(now);
            return Some(Load::Light);
        }
        self.work.asleep += slept.min(GAP);
        let time = Some(self.work.awake + self.work.asleep).filter(|it| *it >= PERIOD)?;
        let Work { moved: Traffic { packets, bytes }, batches, flows, awake, .. } =
            std::mem::take(&mut self.work);
        self.is_dense = packets * 100 > batches * QUEUED_PERCENT;
        let is_busy = awake * 100 >= time * BUSY_PERCENT;
        let could_gather = self.is_dense || flows.count_ones() >= MANY_FLOWS;
        // A pause that gathers fewer packets saves no wake-up.
        let is_frequent = u128::from(packets) * PAUSE.as_nanos() >= 2 * time.as_nanos();
        let was_pausing = self.is_pausing;
        self.decide(
            u128::from(bytes) * 1_000_000 / time.as_micros(),
            is_realtime && is_frequent,
            is_busy,
        );
        Some(match was_pausing && self.is_pausing || is_busy && could_gather && !was_pausing {
            false => Load::Light,
            true if bytes >= packets * BULK_LEN => Load::Bytes,
            true => Load::Packets,
        })
    }

    /// Starts and ends trials. `rate` is in bytes per second.
    fn decide(&mut self, rate: u128, may_pause: bool, is_busy: bool) {
        if let Some(before) = self.before_trial.take() {
            let (with, without) = if self.is_pausing { (rate, before) } else { (before, rate) };
            let pays = with * 100 >= without * KEPT_PERCENT && (self.is_pausing || is_busy);
            // A result that confirms the last one makes trials rarer.
            self.spacing =
                if pays == self.is_pausing { 1 } else { MAX_SPACING.min(2 * self.spacing) };
            (self.is_pausing, self.until_trial) = (pays, self.spacing);
        } else if !may_pause || !self.is_pausing && !is_busy {
            self.is_pausing = false;
        } else if self.until_trial > 1 {
            self.until_trial -= 1;
        } else {
            (self.before_trial, self.is_pausing) = (Some(rate), !self.is_pausing);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The packets of a period, their number in each batch, and the share of the time that they take, in per cent.
    type Flow = (u64, u64, u32);

    /// Runs 1,000 periods of a flow, with and without pauses. Returns the number of those with pauses, and the last load.
    fn run(pacer: &mut Pacer, len: u64, without: Flow, with: Flow) -> (usize, Load) {
        run_flows(pacer, true, 1, len, without, with)
    }

    /// Does the same with this priority, for the flows with these bits.
    fn run_flows(
        pacer: &mut Pacer,
        is_realtime: bool,
        flows: u64,
        len: u64,
        without: Flow,
        with: Flow,
    ) -> (usize, Load) {
        let (mut paused, mut load) = (0, Load::Light);
        for _ in 0..1000 {
            paused += usize::from(pacer.is_pausing());
            let (packets, each, percent) = if pacer.is_pausing() { with } else { without };
            (0..packets / each)
                .for_each(|_| pacer.add_batch(Traffic { packets: each, bytes: each * len }, flows));
            let step = PERIOD / 10;
            for turn in 0..10 {
                let woken = pacer.changed_at;
                pacer.handle_sleep(woken + step * percent / 100);
                let measured = pacer.handle_wake_up(is_realtime, woken + step);
                assert_eq!(measured.is_some(), turn == 9);
                load = measured.unwrap_or(load);
            }
        }
        (paused, load)
    }

    #[test]
    fn pauses_stay_if_they_cost_no_throughput_whatever_the_speed_of_the_processor() {
        for packets in [100, 4000] {
            let (paused, load) =
                run(&mut Pacer::new(Instant::now()), 64, (packets, 1, 30), (2 * packets, 20, 10));
            assert!(paused > 950 && load == Load::Packets, "{packets}: {paused}, {load:?}");
        }
        let bulk = run(&mut Pacer::new(Instant::now()), 1400, (1600, 40, 50), (1600, 80, 40));
        assert!(bulk.0 > 950 && bulk.1 == Load::Bytes, "{bulk:?}");
    }

    #[test]
    fn requests_that_wait_for_replies_end_the_pauses() {
        let mut pacer = Pacer::new(Instant::now());
        run(&mut pacer, 64, (400, 1, 30), (800, 20, 10));
        let (paused, load) = run(&mut pacer, 64, (400, 4, 30), (200, 8, 10));
        assert!(paused < 100 && load == Load::Packets, "{paused}, {load:?}");
        let (paused, load) = run(&mut pacer, 64, (100, 1, 30), (40, 1, 10));
        assert!(paused < 30 && load == Load::Light, "{paused}, {load:?}");
    }

    #[test]
    fn requests_on_many_connections_are_a_heavy_load_unless_they_are_rare() {
        let load = |flows, percent| {
            let mut pacer = Pacer::new(Instant::now());
            run_flows(&mut pacer, true, flows, 64, (40, 1, percent), (20, 1, percent)).1
        };
        assert_eq!([load(0b11, 30), load(0b111, 10)], [Load::Light; 2]);
        assert_eq!(load(0b111, 30), Load::Packets);
    }

    #[test]
    fn gap_between_bursts_does_not_end_the_pauses_but_idleness_does() {
        let mut pacer = Pacer::new(Instant::now());
        run(&mut pacer, 64, (400, 1, 30), (800, 20, 10));
        pacer.add_batch(Traffic { packets: 20, bytes: 1280 }, 1);
        assert_eq!(pacer.handle_wake_up(true, pacer.changed_at + IDLE / 2), None);
        assert!(pacer.is_pausing());
        assert_eq!(pacer.handle_wake_up(true, pacer.changed_at + IDLE), Some(Load::Light));
        assert!(!pacer.is_pausing());
    }

    #[test]
    fn pauses_end_with_real_time_priority() {
        let (mut pacer, without, with) = (Pacer::new(Instant::now()), (400, 2, 30), (800, 20, 10));
        assert!(run(&mut pacer, 64, without, with).0 > 950);
        let (paused, load) = run_flows(&mut pacer, false, 1, 64, without, with);
        assert!(paused <= 1 && load == Load::Packets, "{paused}, {load:?}");
    }

    #[test]
    fn worker_with_time_to_spare_never_pauses() {
        assert_eq!(
            run(&mut Pacer::new(Instant::now()), 64, (400, 2, 10), (400, 20, 5)),
            (0, Load::Light)
        );
    }
}
