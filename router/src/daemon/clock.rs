//! The clock of the event loop. The state machines read no clock, but get the current [`Time`], which counts from the
//! daemon's start.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant, SystemTime};

use weft_gossip::Time;

/// The shortest time that the event loop sleeps, so that timers close to each other need only one wake-up.
const RESOLUTION: Duration = Duration::from_millis(1);

/// A monotonic clock that counts from the daemon's start.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clock {
    start: Instant,
}

impl Clock {
    /// Creates a clock that starts now.
    pub(super) fn start() -> Self {
        Self { start: Instant::now() }
    }

    /// Returns the current time.
    pub(super) fn now(&self) -> Time {
        Time::from_start(self.start.elapsed())
    }

    /// Returns the number of milliseconds since the Unix epoch, for the timestamps of objects. Returns 0 if the system
    /// clock is set to an earlier time.
    pub(super) fn unix_millis() -> u64 {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        since.ok().and_then(|since| u64::try_from(since.as_millis()).ok()).unwrap_or(0)
    }

    /// Returns the number of seconds since the Unix epoch.
    pub(super) fn unix_seconds() -> u64 {
        Self::unix_millis() / 1000
    }

    /// Blocks this thread until the future is ready, and returns its result. Returns `None` at the deadline.
    ///
    /// A timer of tokio would also wake the runtime's worker, several times. That was an eighth of an idle daemon's
    /// processor time.
    pub(super) fn wait_until<T>(
        &self,
        deadline: Time,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        thread_local! {
            static WAKER: Waker = Arc::new(Unpark(thread::current())).into();
        }
        let deadline = deadline.max(self.now() + RESOLUTION);
        let mut future = pin!(future);
        loop {
            if let Poll::Ready(result) =
                WAKER.with(|waker| future.as_mut().poll(&mut Context::from_waker(waker)))
            {
                return Some(result);
            }
            thread::park_timeout(deadline.since(self.now()));
            if self.now() >= deadline {
                return None;
            }
        }
    }
}

/// Wakes a thread that waits in [`Clock::wait_until`].
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn, ready};

    use super::*;

    #[test]
    fn other_thread_ends_the_wait() {
        let (clock, mut waking) = (Clock::start(), None);
        let event = poll_fn(|context| {
            if waking.is_some() {
                return Poll::Ready(());
            }
            let waker = context.waker().clone();
            waking = Some(thread::spawn(|| waker.wake()));
            Poll::Pending
        });
        assert_eq!(clock.wait_until(clock.now() + Duration::from_secs(30), event), Some(()));
    }

    #[test]
    fn waiting_event_is_handled_even_after_the_deadline() {
        let clock = Clock::start();
        assert_eq!(clock.wait_until(Time::START, ready(1)), Some(1));
        assert_eq!(clock.wait_until(Time::START, pending::<u8>()), None);
    }
}
