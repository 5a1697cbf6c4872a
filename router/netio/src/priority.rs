//! The scheduling policy of the calling thread, and its competition for a processor.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use nix::time::ClockId;

/// The lowest real-time priority. It precedes all ordinary threads, but no real-time thread of
/// other software.
const LOWEST: libc::c_int = 1;

/// Switches the calling thread to real-time scheduling (`SCHED_RR`), or back to ordinary
/// scheduling. Threads and processes that it creates always have ordinary scheduling.
///
/// # Errors
/// `EPERM` without `CAP_SYS_NICE`, or in a control group without a real-time budget; then nothing
/// has changed.
pub fn set_realtime(on: bool) -> io::Result<()> {
    let policy = if on { libc::SCHED_RR } else { libc::SCHED_OTHER };
    let parameters = libc::sched_param { sched_priority: if on { LOWEST } else { 0 } };
    let policy = policy | libc::SCHED_RESET_ON_FORK;
    // SAFETY: the kernel reads one `sched_param`, which outlives the call; 0 is the calling thread.
    let result = unsafe { libc::sched_setscheduler(0, policy, &raw const parameters) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Returns the time for which the calling thread has had a processor.
pub fn processor_time() -> Option<Duration> {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().ok().map(Duration::from)
}

/// The time for which one thread has waited for a processor.
#[derive(Debug)]
pub struct RunQueueClock(File);

impl RunQueueClock {
    /// Opens the clock of the calling thread.
    ///
    /// # Errors
    /// The kernel lacks `CONFIG_SCHED_INFO`.
    pub fn open() -> io::Result<Self> {
        File::open("/proc/thread-self/schedstat").map(Self)
    }

    /// Returns the time, unless the kernel does not count it.
    pub fn read(&self) -> Option<Duration> {
        let mut bytes = [0; 64];
        let len = self.0.read_at(&mut bytes, 0).ok()?;
        let text = str::from_utf8(bytes.get(..len)?).ok().filter(|text| *text != "0 0 0\n")?;
        text.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
    }
}

/// The threads of the whole host that run or wait for a processor.
#[derive(Debug)]
pub struct RunQueues {
    loadavg: File,
    processors: u64,
}

impl RunQueues {
    /// Opens the kernel's count.
    ///
    /// # Errors
    /// `/proc` hides it.
    pub fn open() -> io::Result<Self> {
        // SAFETY: takes a number and touches no memory.
        let online = unsafe { libc::sysconf(libc::_SC_NPROCESSORS_ONLN) };
        let processors = u64::try_from(online).unwrap_or(0).max(1);
        Ok(Self { loadavg: File::open("/proc/loadavg")?, processors })
    }

    /// Returns their current number for each processor, rounded up.
    pub fn length(&self) -> Option<u64> {
        let mut bytes = [0; 64];
        let len = self.loadavg.read_at(&mut bytes, 0).ok()?;
        Some(runnable(str::from_utf8(bytes.get(..len)?).ok()?)?.div_ceil(self.processors))
    }
}

/// Returns the number of runnable threads in the text of `/proc/loadavg`.
fn runnable(loadavg: &str) -> Option<u64> {
    loadavg.split([' ', '/']).nth(3)?.parse().ok()
}

/// Checks whether this process may use [`set_realtime`], on a thread that ends afterwards.
///
/// # Errors
/// The same as [`set_realtime`], or the error of creating a thread.
pub fn try_realtime() -> io::Result<()> {
    let trial = std::thread::Builder::new().spawn(|| set_realtime(true))?;
    trial.join().unwrap_or_else(|_| Err(io::Error::other("the test thread panicked")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_queues_count_the_runnable_threads() {
        assert!(RunQueues::open().unwrap().length() >= Some(1), "this thread runs");
        assert_eq!(["0.52 12.00 0.59 7/1234 56789\n", ""].map(runnable), [Some(7), None]);
    }

    #[test]
    #[ignore = "needs root"]
    fn realtime_scheduling_applies_only_to_the_calling_thread() {
        let policy = || {
            // SAFETY: asks about the calling thread and touches no memory.
            unsafe { libc::sched_getscheduler(0) & !libc::SCHED_RESET_ON_FORK }
        };
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                set_realtime(true).expect("this test needs CAP_SYS_NICE");
                let up = policy();
                set_realtime(false).unwrap();
                (up, policy())
            });
            assert_eq!(thread.join().unwrap(), (libc::SCHED_RR, libc::SCHED_OTHER));
        });
        assert_eq!(policy(), libc::SCHED_OTHER);
        try_realtime().unwrap();
        assert_eq!(policy(), libc::SCHED_OTHER);
    }
}
