//! The scheduling priority of workers.

use std::cell::OnceCell;
use std::fmt;
use std::io;
use std::time::{Duration, Instant};

use weft_netio::priority::{RunQueueClock, RunQueues, set_realtime, try_realtime};

use super::pacing::Load;

/// The number of batches in a row, without an empty queue in between, after which a worker loses its real-time
/// priority: about 10 ms of bulk data or 50 ms of small frames. This is an arbitrary value, far above the length of
/// bursts.
const DEMOTE_AFTER: u32 = 256;

/// The number of such batches after which a worker counts as overloaded: a few milliseconds of work. This is an
/// arbitrary value too.
const OVERLOADED_AFTER: u32 = 32;

/// The scheduling of the workers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Scheduling {
    /// Real-time priority, while a worker keeps up with its queue.
    Realtime,
    /// Ordinary priority, as configured.
    Ordinary,
    /// Ordinary priority, because the kernel refused real-time priority. The text tells the operator why.
    Refused(String),
}

impl Scheduling {
    /// Detects whether workers can have real-time priority, if `wanted`.
    pub(super) fn detect(wanted: bool) -> Self {
        if !wanted {
            return Self::Ordinary;
        }
        match try_realtime() {
            Ok(()) => Self::Realtime,
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                let why = "CAP_SYS_NICE is missing, or the control group has no real-time budget";
                Self::Refused(why.to_owned())
            }
            Err(error) => Self::Refused(error.to_string()),
        }
    }
}

/// Writes one line for the log and the status.
impl fmt::Display for Scheduling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Realtime => f.write_str("real-time"),
            Self::Ordinary => f.write_str("ordinary"),
            Self::Refused(why) => write!(f, "ordinary: {why}"),
        }
    }
}

/// The time that an ordinary worker may wait for a processor beyond a share of its time, and that share in per cent.
const PATIENCE: Duration = Duration::from_millis(4);
const WAITING_PERCENT: u32 = 65;

/// A host is crowded above this number of runnable threads for each processor. The traffic alone causes up to two. A worker does not
/// try ordinary priority there, because each trial would stop its packets for several time slices.
const CROWD: u64 = 3;

/// The shortest and the longest time for which a worker stays real-time after it had to wait.
const HOLD: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(8)];

/// The time for which a worker stays ordinary after the last period with many small packets.
const LINGER: Duration = Duration::from_millis(50);

/// The scheduling priority of the calling worker.
///
/// A packet waits until its worker runs. On a busy host this takes milliseconds, because each ordinary thread may first
/// use up its time slice. A worker is therefore a real-time thread, with two exceptions:
///
/// - It does not keep up with its queues. Otherwise a flood of packets could take the processors away from all other programs. The
///   kernel does the same with its own packet processing.
/// - It has many small packets, and the host has room. A real-time thread interrupts their sender even if another processor is idle.
pub(super) struct Priority {
    /// Whether the process may use real-time priority.
    allowed: bool,
    raised: bool,
    /// The number of batches since the queues were empty.
    busy: u32,
    /// The clock of this thread, and the host's queues. They are opened when they are first needed.
    clock: OnceCell<Option<RunQueueClock>>,
    queues: OnceCell<Option<RunQueues>>,
    courtesy: Courtesy,
}

impl Priority {
    /// Creates the state of a worker with ordinary priority.
    pub(super) fn new(allowed: bool, now: Instant) -> Self {
        Self {
            allowed,
            raised: false,
            busy: 0,
            clock: OnceCell::new(),
            queues: OnceCell::new(),
            courtesy: Courtesy::new(now),
        }
    }

    /// Records that the queues were empty, and sets the priority. `load` is present if it has just been measured.
    pub(super) fn handle_wake_up(&mut self, load: Option<Load>, now: Instant) {
        self.busy = 0;
        if !self.allowed {
            return;
        }
        let waited = || self.clock.get_or_init(|| RunQueueClock::open().ok()).as_ref()?.read();
        let runnable = || self.queues.get_or_init(|| RunQueues::open().ok()).as_ref()?.length();
        let is_wanted = !self.courtesy.update(load, now, waited, runnable);
        if is_wanted != self.raised {
            // A process that was refused once will be refused again. A thread may always lower its priority.
            self.allowed = set_realtime(is_wanted).is_ok();
            self.raised = is_wanted && self.allowed;
        }
    }

    /// Returns whether the worker has real-time priority now.
    pub(super) fn is_raised(&self) -> bool {
        self.raised
    }

    /// Returns whether the worker seems overloaded: its queues have not been empty for some time.
    pub(super) fn is_overloaded(&self) -> bool {
        self.busy >= OVERLOADED_AFTER
    }

    /// Records a batch after which there may be more, and gives up real-time priority under overload.
    pub(super) fn batch_done(&mut self) {
        self.busy = self.busy.saturating_add(1);
        if self.raised && self.busy >= DEMOTE_AFTER {
            self.raised = set_realtime(false).is_err();
        }
    }
}

/// Decides when a worker with many small packets does without real-time priority: until it has to wait for a processor.
#[derive(Debug)]
struct Courtesy {
    /// The time until which the load is known to be of that kind.
    wanted_until: Instant,
    /// While the worker is ordinary: the last reading of the clock, its time, and the waiting beyond the share.
    reading: Option<(Duration, Instant, Duration)>,
    /// The end of the time in which it stays real-time, and the length of the next one.
    held_until: Instant,
    hold: Duration,
}

impl Courtesy {
    fn new(now: Instant) -> Self {
        Self { wanted_until: now, reading: None, held_until: now, hold: HOLD[0] }
    }

    /// Returns whether the worker is to be ordinary. `waited` returns the time for which it has ever waited for a processor,
    /// and `runnable` the number of threads that want each processor now.
    fn update(
        &mut self,
        load: Option<Load>,
        now: Instant,
        waited: impl FnOnce() -> Option<Duration>,
        runnable: impl FnOnce() -> Option<u64>,
    ) -> bool {
        match load {
            Some(Load::Packets) if runnable() <= Some(CROWD) => self.wanted_until = now + LINGER,
            Some(Load::Packets | Load::Bytes) => self.wanted_until = now,
            Some(Load::Light) | None => {}
        }
        let before = self.reading.take();
        let is_due = before.is_some() || (self.held_until..self.wanted_until).contains(&now);
        let Some(waited) = is_due.then(waited).flatten() else { return false };
        let (earlier, then, excess) = before.unwrap_or((waited, now, Duration::ZERO));
        let excess = (excess + waited.saturating_sub(earlier))
            .saturating_sub((now - then) * WAITING_PERCENT / 100);
        if excess > PATIENCE {
            let is_repeated = now < self.held_until + 2 * HOLD[0];
            self.hold = if is_repeated { HOLD[1].min(2 * self.hold) } else { HOLD[0] };
            self.held_until = now + self.hold;
        } else if now < self.wanted_until {
            self.reading = Some((waited, now, excess));
        }
        self.reading.is_some()
    }
}

#[cfg(test)]
mod tests {
    use caps::{CapSet, Capability};

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn refused_priority_names_the_missing_capability() {
        let asked = std::thread::spawn(|| {
            caps::drop(None, CapSet::Effective, Capability::CAP_SYS_NICE).unwrap();
            [Scheduling::detect(true), Scheduling::detect(false)]
        });
        let [wanted, unwanted] = asked.join().unwrap();
        assert!(wanted.to_string().starts_with("ordinary: CAP_SYS_NICE is missing"), "{wanted}");
        assert_eq!(unwanted, Scheduling::Ordinary);
        assert_eq!(Scheduling::detect(true).to_string(), "real-time", "needs CAP_SYS_NICE");
    }

    /// Returns in how many of 10,000 milliseconds a worker is ordinary, if it then waits for this share of the time.
    fn ordinary(load: Load, percent: Option<u32>) -> usize {
        let (start, step) = (Instant::now(), Duration::from_millis(1));
        let (mut courtesy, mut waited) = (Courtesy::new(start), percent.map(|_| Duration::ZERO));
        let is_ordinary = |turn: &u32| {
            let is_ordinary =
                courtesy.update(Some(load), start + step * *turn, || waited, || Some(1));
            waited = waited
                .zip(percent)
                .map(|(sum, share)| sum + step * share * u32::from(is_ordinary) / 100);
            is_ordinary
        };
        (0..10_000).filter(is_ordinary).count()
    }

    #[test]
    fn worker_with_small_packets_is_ordinary_only_while_it_hardly_waits() {
        assert_eq!(ordinary(Load::Packets, Some(50)), 10_000);
        assert!((1..100).contains(&ordinary(Load::Packets, Some(95))));
        assert_eq!(ordinary(Load::Packets, None), 0);
        assert_eq!([Load::Light, Load::Bytes].map(|load| ordinary(load, Some(0))), [0, 0]);
    }

    #[test]
    fn worker_on_a_crowded_host_does_not_try_ordinary_priority() {
        let now = Instant::now();
        let tries = |runnable| {
            Courtesy::new(now).update(
                Some(Load::Packets),
                now,
                || Some(Duration::ZERO),
                || runnable,
            )
        };
        assert_eq!([None, Some(CROWD), Some(CROWD + 1)].map(tries), [true, true, false]);
    }
}
