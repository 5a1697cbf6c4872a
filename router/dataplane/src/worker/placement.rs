//! The choice of processors for workers.

use std::num::NonZeroU8;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError, TryLockError};
use std::time::Duration;

use weft_netio::processors::Processors;
use weft_netio::steer::{Steering, steer};

use super::{QueuePair, Shared};

/// The time for which the data plane counts as busy after a worker was busy. Each change between the two modes can
/// reorder packets in flight, but a ping after bulk data is faster in the light mode
/// (`docs/dev/decisions/0014-queue-pairs.md`).
const BUSY: Duration = Duration::from_millis(500);

/// The load of the data plane, which all workers share.
///
/// A packet for a thread on an idle processor waits until that processor is awake. This takes tens of microseconds on a
/// virtual machine, and a request and its reply wake four workers. Under light load, each queue pair therefore keeps to
/// its own processors, and gets the packets that the kernel receives on them.
///
/// Under heavy load, one processor cannot do the work of the kernel, both workers and the Pod. Workers then run on any
/// free processor, and the kernel distributes packets among sockets by session and bucket. If it chose sockets by
/// processor, packets of a flow could overtake each other.
#[derive(Debug)]
pub(super) struct SharedLoad {
    /// The end of the busy time, in microseconds since the start.
    busy_until: AtomicU64,
    /// Whether the load is light, so that each worker keeps to the processors of its queue pair.
    light: AtomicBool,
    steering: Mutex<Steering>,
}

impl SharedLoad {
    pub(super) fn new() -> Self {
        Self {
            busy_until: AtomicU64::new(0),
            light: AtomicBool::new(false),
            steering: Mutex::new(Steering::BySession),
        }
    }

    /// Records a worker's load at `now`, the time since the start. Returns whether the load of all workers is light.
    fn all_light(&self, is_light: bool, now: Duration) -> bool {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        if !is_light {
            self.busy_until.fetch_max(micros(now + BUSY), Ordering::Relaxed);
        }
        self.busy_until.load(Ordering::Relaxed) <= micros(now)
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

/// The processors on which one worker runs.
#[derive(Debug)]
pub(super) struct Placement {
    /// The processors that the process could use at the start.
    allowed: Processors,
    /// The processors of the worker's queue pair, or `None` if the worker always runs on any processor.
    home: Option<Processors>,
    at_home: bool,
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
        Some(Self { allowed, home, at_home: false })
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
            let light = shared.load.all_light(is_light, shared.started.elapsed());
            let steering = if light { Steering::ByProcessor } else { Steering::BySession };
            shared.load.steer(queue_pair, shared.queue_pairs, steering);
            shared.load.light.store(light, Ordering::Relaxed);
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

    #[test]
    fn load_is_heavy_for_a_time_after_one_worker_was_busy() {
        let shared = SharedLoad::new();
        let at = Duration::from_millis;
        assert!(shared.all_light(true, at(0)));
        assert!(!shared.all_light(false, at(100)));
        assert!(!shared.all_light(true, at(200)));
        assert!(!shared.all_light(false, at(400)));
        assert!(!shared.all_light(true, at(899)));
        assert!(shared.all_light(true, at(900)));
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
