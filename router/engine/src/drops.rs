//! Notices reasons for which the data plane keeps dropping packets.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_api::diagnosis::Diagnosis;
use weft_api::problem::{Code, Problem};
use weft_gossip::Time;

/// The time between two readings of the counters.
const PERIOD: Duration = Duration::from_secs(5);

/// Drops are steady after this many periods in a row, each with this many. A restart of a peer takes less.
const MIN_PERIODS: u32 = 3;
const MIN_DROPS: u64 = 3;

/// The packets that the data plane has dropped so far for one reason.
#[derive(Debug, Clone)]
pub struct DropCounter {
    /// The reason, as in the metrics.
    pub reason: &'static str,
    /// The reason in plain words, with the direction.
    pub meaning: String,
    /// Whether the packets should have passed. Otherwise, the operator may want them dropped.
    pub is_fault: bool,
    /// The number of packets.
    pub packets: u64,
}

/// A counter, the number of periods in a row in which it has grown, and its growth in the last one.
#[derive(Debug)]
struct Streak {
    counter: DropCounter,
    periods: u32,
    recent: u64,
}

/// The recent drops of the data plane.
#[derive(Debug, Default)]
pub(crate) struct SteadyDrops {
    due: Time,
    streaks: BTreeMap<&'static str, Streak>,
}

impl SteadyDrops {
    /// Reads the counters if that is due.
    pub(crate) fn check(&mut self, read: impl FnOnce() -> Vec<DropCounter>, now: Time) {
        if now < self.due {
            return;
        }
        self.due = now + PERIOD;
        for counter in read() {
            let known = self.streaks.get(counter.reason);
            let (before, periods) =
                known.map_or((0, 0), |known| (known.counter.packets, known.periods));
            let recent = counter.packets.saturating_sub(before);
            let periods = if recent >= MIN_DROPS { periods.saturating_add(1) } else { 0 };
            self.streaks.insert(counter.reason, Streak { counter, periods, recent });
        }
    }

    /// Returns the steady drops of packets that should have passed.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = Problem> {
        let fix = "check the host's interfaces, and restart weft if that does not help";
        Code::SteadyDrops.each(self.describe(true).map(move |cause| cause.advise(fix)))
    }

    /// Returns the other steady drops.
    pub(crate) fn notes(&self) -> impl Iterator<Item = Problem> {
        let fix = "unless that is intended, check the sender, and this host's routes and firewall";
        Code::SteadyDrops.each(self.describe(false).map(move |cause| cause.advise(fix)))
    }

    fn describe(&self, faults: bool) -> impl Iterator<Item = Diagnosis> {
        let is_shown = move |streak: &&Streak| {
            streak.periods >= MIN_PERIODS && streak.counter.is_fault == faults
        };
        self.streaks.values().filter(is_shown).map(|Streak { counter, recent, .. }| {
            let (DropCounter { reason, meaning, .. }, seconds) = (counter, PERIOD.as_secs());
            Diagnosis::new(format!(
                "the data plane keeps dropping packets as {reason}, {recent} in {seconds} s ({meaning})"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_steady_drops_are_shown_and_only_faults_are_problems() {
        let mut drops = SteadyDrops::default();
        for second in 0..60 {
            let counter = |reason, is_fault, packets| DropCounter {
                reason,
                meaning: String::new(),
                is_fault,
                packets,
            };
            let counters = vec![
                counter("burst", true, second.min(8) * 1000),
                counter("trickle", true, second / 5),
                counter("fault", true, second.min(30)),
                counter("guard", false, second.min(40)),
            ];
            drops.check(|| counters, Time::START + Duration::from_secs(second));
            let expected = [15..35, 15..45].map(|time| usize::from(time.contains(&second)));
            assert_eq!(
                [drops.warnings().count(), drops.notes().count()],
                expected,
                "at {second} s"
            );
        }
    }
}
