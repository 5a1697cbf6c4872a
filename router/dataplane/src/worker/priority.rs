//! The scheduling priority of workers.

use std::fmt;
use std::io;

use weft_netio::priority::{set_realtime, try_realtime};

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

/// The scheduling priority of the calling worker.
///
/// A packet waits until its worker runs. On a busy host this takes milliseconds, because each ordinary thread may first
/// use up its time slice. A worker is therefore a real-time thread, but only while it keeps up with its queue. An
/// overloaded worker becomes an ordinary thread, so that a flood of packets cannot take the processors away from all
/// other programs. The kernel does the same with its own packet processing.
pub(super) struct Priority {
    /// Whether the process may use real-time priority.
    allowed: bool,
    raised: bool,
    /// The number of batches since the queue was empty.
    busy: u32,
}

impl Priority {
    /// Creates the state of a worker with ordinary priority.
    pub(super) fn new(allowed: bool) -> Self {
        Self { allowed, raised: false, busy: 0 }
    }

    /// Records that the queue was empty, and sets real-time priority if it is allowed.
    pub(super) fn queue_emptied(&mut self) {
        self.busy = 0;
        if self.allowed && !self.raised {
            self.raised = set_realtime(true).is_ok();
            // A process that was refused once will be refused again.
            self.allowed = self.raised;
        }
    }

    /// Returns whether the worker seems overloaded: its queue has not been empty for some time.
    pub(super) fn is_overloaded(&self) -> bool {
        self.busy >= OVERLOADED_AFTER
    }

    /// Records a batch after which there may be more, and gives up real-time priority under overload.
    pub(super) fn batch_done(&mut self) {
        self.busy = self.busy.saturating_add(1);
        if self.raised && self.busy >= DEMOTE_AFTER {
            // A thread may always lower its priority.
            self.raised = set_realtime(false).is_err();
        }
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
}
