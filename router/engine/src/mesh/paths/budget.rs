//! The state that all paths of this node share: the signs that its host or its uplink is overloaded, and one budget for quick probes.

use std::time::Duration;

use weft_api::diagnosis::Diagnosis;
use weft_gossip::Time;

use super::TRAFFIC_INTERVAL;

/// The time that replies may take in addition while this host is busy, as a multiple of the delay of its own timers. A
/// reply waits for several threads of both hosts.
const LAG_SLACK: u32 = 4;

/// The maximum delay that counts, so that a host that was suspended soon notices dead paths.
const MAX_LAG: Duration = Duration::from_secs(2);

/// The mean delay of timers from which operators are warned, and the number of checks for the mean. A single pause causes
/// no warning.
const OVERLOAD_LAG: Duration = Duration::from_millis(300);
const LAG_CHECKS: u32 = 64;

/// The maximum queueing delay that extends the timeouts of idle paths, and of paths in use.
/// The queue may be that of one distant peer, which must not
/// delay the failover of others by much.
const MAX_QUEUE: Duration = Duration::from_secs(4);
const MAX_QUEUE_IN_USE: Duration = Duration::from_millis(300);

/// The time between two quick probes of this node, on whatever paths: 17 kB per second. It grows by this fraction of the queueing
/// delay, to 0.5 kB per second behind a queue of two seconds.
const PROBE_GAP: Duration = Duration::from_millis(4);
const QUEUE_PARTS: u32 = 16;

/// The maximum time between two quick probes on one path.
const MAX_PACE: Duration = Duration::from_secs(1);

/// The allowances while this host or its network seems to be the cause of missing replies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Patience {
    /// The time that replies may take in addition, on a path in use and on an idle one.
    pub(super) slack: Duration,
    pub(super) idle_slack: Duration,
    /// The minimum interval between probes on a path that is not known to work.
    pub(super) pace: Duration,
}

/// The load of this node.
#[derive(Debug, Default)]
pub(super) struct Budget {
    /// The time of the last check of the traffic, and the recent delay of these checks. It shows how busy this host is.
    checked: Option<Time>,
    lag: Duration,
    /// The mean delay over about [`LAG_CHECKS`] checks.
    mean_lag: Duration,
    /// The longest time that a reply has recently spent in queues.
    queue: Duration,
}

impl Budget {
    /// Handles a check of the traffic.
    pub(super) fn handle_check(&mut self, now: Time) {
        if let Some(before) = self.checked.replace(now) {
            let late = now.since(before).saturating_sub(TRAFFIC_INTERVAL).min(MAX_LAG);
            self.lag = late.max(self.lag / 2);
            self.mean_lag = (self.mean_lag * (LAG_CHECKS - 1) + late) / LAG_CHECKS;
        }
        self.queue = self.queue * 7 / 8;
    }

    /// Handles a reply that took this much longer than the quickest one on its path.
    pub(super) fn handle_delay(&mut self, delay: Duration) {
        self.queue = self.queue.max(delay.min(MAX_QUEUE));
    }

    /// Returns the time that replies may take in addition, because this host is busy.
    pub(super) fn slack(&self) -> Duration {
        LAG_SLACK * self.lag
    }

    /// Returns the allowances while this number of paths is probed quickly.
    pub(super) fn patience(&self, hurried: usize) -> Patience {
        let gap = PROBE_GAP + self.queue / QUEUE_PARTS;
        let pace = gap.saturating_mul(u32::try_from(hurried).unwrap_or(u32::MAX)).min(MAX_PACE);
        Patience {
            slack: self.slack() + self.queue.min(MAX_QUEUE_IN_USE),
            idle_slack: self.slack() + self.queue,
            pace: pace.max(self.lag),
        }
    }

    /// Returns a warning if this host has been too busy for a while.
    pub(super) fn overload_warning(&self) -> Option<Diagnosis> {
        (self.mean_lag >= OVERLOAD_LAG).then(|| {
            Diagnosis::new(format!(
                "this host is overloaded: the daemon's timers are {} ms late on average, so it notices failures later, \
                 and other nodes may take it for dead",
                self.mean_lag.as_millis()
            )).advise("reduce the load").advise("raise the daemon's CPU limit")
        })
    }
}
