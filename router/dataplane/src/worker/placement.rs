//! The choice of processors for workers.

use std::num::NonZeroU8;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError, TryLockError};
use std::time::Duration;

use weft_netio::priority::processor_time;
use weft_netio::processors::Processors;
use weft_netio::steer::{Steering, steer};

use super::{QueuePair, Shared};

/// The time for which the data plane counts as busy after a worker was busy. Each change between the two modes can
/// reorder packets in flight, but a ping after bulk data is faster in the light mode
/// (`docs/dev/decisions/0014-queue-pairs.md`).
const BUSY: Duration = Duration::from_millis(500);

/// The share of a processor from which one worker needs the help of the others, in per cent.
const SATURATED_PERCENT: u32 = 65;

/// The least time over which that share is measured. Shorter bursts can wait in the socket.
const WINDOW: Duration = Duration::from_millis(20);

/// The load that one worker has measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Demand {
    Light,
    /// It has this share of a processor.
    Heavy {
        percent: u32,
    },
}

/// The load of the data plane, which all workers share.
///
/// A packet for a thread on an idle processor waits until that processor is awake. This takes tens of microseconds on a
/// virtual machine, and a request and its reply wake four workers. Under light load, each queue pair therefore keeps to
/// its own processors, and gets the packets that the kernel receives on them.
///
/// Under heavy load, one processor cannot do the work of the kernel, both workers and the Pod. Workers then run on any
/// free processor. One of them gets all packets while it keeps up, because larger batches need fewer wake-ups. Beyond that,
/// the kernel distributes packets among sockets by session and bucket. If it chose sockets by processor, packets of a flow
/// could overtake each other.
#[derive(Debug)]
pub(super) struct SharedLoad {
    /// The end of the busy time, in microseconds since the start.
    busy_until: AtomicU64,
    /// The same for the time in which one worker is not enough.
    saturated_until: AtomicU64,
    /// Whether the load is light, so that each worker keeps to the processors of its queue pair.
    light: AtomicBool,
    steering: Mutex<Steering>,
}

impl SharedLoad {
    pub(super) fn new() -> Self {
        Self {
            busy_until: AtomicU64::new(0),
            saturated_until: AtomicU64::new(0),
            light: AtomicBool::new(false),
            steering: Mutex::new(Steering::BySession),
        }
    }

    /// Records the load of one of `workers` at `now`, the time since the start. Returns the steering that suits all of them.
    fn steering(&self, demand: Demand, workers: NonZeroU8, now: Duration) -> Steering {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let lasts = |until: &AtomicU64| until.load(Ordering::Relaxed) > micros(now);
        if let Demand::Heavy { percent } = demand {
            // While the packets are distributed, the others may have as much work.
            let sharing = if lasts(&self.saturated_until) { workers.get().into() } else { 1 };
            if percent * sharing >= SATURATED_PERCENT {
                self.saturated_until.fetch_max(micros(now + BUSY), Ordering::Relaxed);
            }
            self.busy_until.fetch_max(micros(now + BUSY), Ordering::Relaxed);
        }
        match (lasts(&self.busy_until), lasts(&self.saturated_until)) {
            (_, true) => Steering::BySession,
            (true, false) => Steering::First,
            (false, false) => Steering::ByProcessor,
        }
    }

    /// Sets the way in which the kernel chooses sockets. Does nothing while another worker does this.
    fn steer(&self, queue_pair: &QueuePair, queue_pairs: NonZeroU8, wanted: Steering) {
        let mut steering = match self.steering.try_lock() {
            Ok(steering) => steering,
            Err(TryLockError::Poisoned(poisoned)) => PoisonError::into_inner(poisoned),
            Err(TryLockError::WouldBlock) => return,
        };
        // If the kernel refuses, the old steering stays, and the next call tries again.
        if *steering != wanted && steer(&queue_pair.socket, queue_pairs, wanted).is_ok() {
            *steering = wanted;
        }
    }
}

/// Measures the share of a processor that a worker has. Time in which it waits for one does not count, because further workers
/// would wait as well.
#[derive(Debug, Default)]
struct Usage {
    /// The start of the current window, and the worker's processor time at that moment.
    start: (Duration, Duration),
    percent: u32,
}

impl Usage {
    /// Returns the share in the last complete window. If the time is unknown, the worker counts as saturated.
    fn percent(&mut self, now: Duration, used: impl FnOnce() -> Option<Duration>) -> u32 {
        let length = now.saturating_sub(self.start.0);
        if length >= WINDOW {
            let used = used().unwrap_or(now);
            let percent = used.saturating_sub(self.start.1).as_micros() * 100 / length.as_micros();
            *self = Self {
                start: (now, used),
                percent: u32::try_from(percent.min(100)).unwrap_or(100),
            };
        }
        self.percent
    }
}

/// The processors on which one worker runs.
#[derive(Debug)]
pub(super) struct Placement {
    /// The processors that the process could use at the start.
    allowed: Processors,
    /// The processors of the worker's queue pair, or `None` if the worker always runs on any processor.
    home: Option<Processors>,
    at_home: bool,
    usage: Usage,
}

impl Placement {
    /// Creates the placement of a worker before it runs. Returns `None` if the worker is never restricted to certain
    /// processors.
    pub(super) fn new(place: usize, queue_pairs: NonZeroU8) -> Option<Self> {
        if queue_pairs == NonZeroU8::MIN {
            return None;
        }
        let allowed = Processors::allowed().ok()?;
        // With more workers than processors, some share one.
        let homes = usize::from(queue_pairs.get()).min(allowed.count()).max(1);
        let home = allowed.every(homes, place % homes);
        Some(Self { allowed, home, at_home: false, usage: Usage::default() })
    }

    /// Moves the calling worker to the processors that suit the current load. `is_light` tells the worker's own load, if
    /// it has just been measured.
    ///
    /// Every worker moves at its next wake-up after a change. Until then, the kernel could receive the packets of one
    /// flow on several processors, and reorder them.
    pub(super) fn follow(
        &mut self,
        is_light: Option<bool>,
        shared: &Shared,
        queue_pair: &QueuePair,
    ) {
        if let Some(is_light) = is_light {
            let now = shared.started.elapsed();
            let demand = match is_light {
                true => Demand::Light,
                false => Demand::Heavy { percent: self.usage.percent(now, processor_time) },
            };
            let steering = shared.load.steering(demand, shared.queue_pairs, now);
            shared.load.steer(queue_pair, shared.queue_pairs, steering);
            shared.load.light.store(steering == Steering::ByProcessor, Ordering::Relaxed);
        }
        let light = shared.load.light.load(Ordering::Relaxed);
        let Some(home) = &self.home else { return };
        if light != self.at_home {
            let processors = if light { home } else { &self.allowed };
            // The kernel refuses if the process has been restricted to other processors. The worker then stays on those.
            let _ = processors.confine();
            self.at_home = light;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the steering after each measurement of one of four workers. The numbers are milliseconds, and the per cent of a heavy load.
    fn assert_steering(steps: &[(u64, Option<u32>, Steering)]) {
        let (shared, four) = (SharedLoad::new(), NonZeroU8::new(4).unwrap());
        for (at, percent, expected) in steps {
            let demand = percent.map_or(Demand::Light, |percent| Demand::Heavy { percent });
            assert_eq!(
                shared.steering(demand, four, Duration::from_millis(*at)),
                *expected,
                "{at}"
            );
        }
    }

    #[test]
    fn load_is_heavy_for_a_time_after_one_worker_was_busy() {
        use Steering::{ByProcessor, First};
        assert_steering(&[
            (0, None, ByProcessor),
            (100, Some(20), First),
            (200, None, First),
            (400, Some(64), First),
            (899, None, First),
            (900, None, ByProcessor),
        ]);
    }

    #[test]
    fn workers_share_the_packets_for_as_long_as_one_would_not_keep_up() {
        use Steering::{ByProcessor, BySession, First};
        assert_steering(&[
            (0, Some(65), BySession),
            (400, Some(17), BySession),
            (899, Some(16), BySession),
            (900, Some(40), First),
            (1000, Some(100), BySession),
            (1500, None, ByProcessor),
        ]);
    }

    #[test]
    fn share_of_a_processor_is_measured_over_whole_windows() {
        let (mut usage, at) = (Usage::default(), Duration::from_millis);
        let shares = [(1000, 10), (1010, 20), (1020, 26), (1030, 26), (1060, 30)]
            .map(|(now, used)| usage.percent(at(now), || Some(at(used))));
        assert_eq!(shares, [1, 1, 80, 80, 10]);
    }

    #[test]
    fn only_several_queue_pairs_have_their_own_processors() {
        assert!(Placement::new(0, NonZeroU8::MIN).is_none());
        let two = NonZeroU8::new(2).unwrap();
        let homes = [0, 1].map(|place| Placement::new(place, two).unwrap().home);
        assert!(homes.iter().any(Option::is_some));
        assert_ne!(homes[0], homes[1]);
    }
}
