//! Plays seeds, and shortens a history that fails.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::exemptions::Skipped;
use crate::{Change, Mesh, Model, Step};

/// A mesh, and the steps in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The mesh.
    pub mesh: Mesh,
    /// The steps.
    pub steps: Vec<Step>,
}

/// The kind of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// A denied packet has arrived.
    Admitted,
    /// A protected packet was readable on an uplink.
    Readable,
    /// A connection was cut without a reason.
    Cut,
    /// A flow has paused during a step that does not concern it.
    Paused,
    /// The player has not seen its own clear text on an uplink, so it would miss a leak.
    Blind,
    /// The name of a living Pod had no address.
    Nameless,
    /// Flows or names do not come to agree with the model.
    Unsettled,
    /// Published state differs from the same state computed from nothing.
    Stale,
    /// `weft trace` or `weft policy explain` disagrees with a flow.
    Diagnosis,
    /// `weft flows` disagrees with the connections that were made.
    Record,
    /// A settled, healthy mesh reports a problem.
    Alarm,
    /// A packet that has nothing to do with the mesh meets another fate than without Weft.
    Disturbed,
    /// A command has failed, or one that must fail has not.
    Command,
}

/// The first broken promise of a history.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The number of steps that had begun.
    pub steps: usize,
    /// The kind.
    pub fault: Fault,
    /// The observation.
    pub detail: String,
}

impl History {
    /// Returns the steps with their states. Steps that make no sense in their state are left out.
    pub fn changes(&self) -> impl Iterator<Item = Change> {
        let mut model = Model::new(self.mesh);
        self.steps.iter().filter_map(move |step| {
            let before = model.allows(step).then(|| model.clone())?;
            model.apply(step);
            Some(Change::new(before, step.clone(), model.clone()))
        })
    }

    /// Leaves out ever smaller runs of steps, as long as the history fails in the same way and there is time.
    fn shorten(
        mut self,
        failure: &Failure,
        time: Duration,
        play: &impl Fn(&Self) -> Result<(), Failure>,
    ) -> Self {
        self.steps.truncate(failure.steps);
        let (deadline, mut run) = (Instant::now() + time, self.steps.len() / 2);
        while run > 0 {
            let mut end = self.steps.len().saturating_sub(1);
            while end > 0 && Instant::now() < deadline {
                let (mut shorter, start) = (self.clone(), end.saturating_sub(run));
                shorter.steps.drain(start..end);
                shorter.steps = shorter.changes().map(|change| change.step).collect();
                if let Some(again) = play(&shorter).err().filter(|it| it.fault == failure.fault) {
                    shorter.steps.truncate(again.steps);
                    self = shorter;
                }
                end = start.min(self.steps.len().saturating_sub(1));
            }
            run /= 2;
        }
        self
    }
}

/// A search for failing histories. The environment overrides each field, as `docs/dev/testing.md` describes.
#[derive(Debug)]
pub struct Search {
    /// The seeds.
    pub seeds: Vec<u64>,
    /// The length of each history.
    pub steps: usize,
    /// The number of histories that are played at the same time.
    pub jobs: usize,
    /// The time after which the shortening of a history ends, in seconds.
    pub shortening: u64,
}

fn setting<T: std::str::FromStr>(name: &str, default: T) -> T {
    let parse = |text: String| text.parse().unwrap_or_else(|_| panic!("{name} must be a number"));
    std::env::var(name).map_or(default, parse)
}

impl Search {
    /// Returns seeds that no earlier run has played.
    pub fn new_seeds(count: u64) -> Vec<u64> {
        let first = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), ()) >> 24;
        (first..first + count).collect()
    }

    /// Plays all histories, or the one in `WEFT_HISTORY`. Prints and returns their failures.
    ///
    /// # Panics
    /// If a variable of the environment is invalid, or if `play` panics.
    pub fn run(self, play: impl Fn(&History) -> Result<(), Failure> + Sync) -> Vec<Failure> {
        if let Ok(text) = std::env::var("WEFT_HISTORY") {
            let history =
                serde_json::from_str(&text).expect("WEFT_HISTORY must be a printed history");
            let result = play(&history).inspect_err(|failure| println!("{failure:?}"));
            print!("{}", Skipped::take());
            return result.err().into_iter().collect();
        }
        let count = setting("WEFT_HISTORY_COUNT", self.seeds.len());
        let seeds: Vec<u64> = match std::env::var_os("WEFT_HISTORY_SEED") {
            None if count <= self.seeds.len() => self.seeds[..count].into(),
            _ => (setting("WEFT_HISTORY_SEED", self.seeds[0])..).take(count).collect(),
        };
        let steps = setting("WEFT_HISTORY_STEPS", self.steps);
        let time = Duration::from_secs(setting("WEFT_HISTORY_SHORTENING", self.shortening));
        println!("{count} histories of {steps} steps, from seed {:?}", &seeds[..count.min(4)]);
        let total = Mutex::new(Skipped::default());
        let try_seed = |seed| {
            let history = History::generate(seed, steps);
            let result = play(&history);
            total.lock().expect("no job panics").add(Skipped::take());
            let failure = result.err()?;
            let Failure { steps, fault, detail } = &failure;
            let step = history.steps[..*steps].last();
            println!("seed {seed} fails at step {steps}, {step:?}: {fault:?}: {detail}");
            let short = history.shorten(&failure, time, &play);
            // Replays do not count.
            Skipped::take();
            println!(
                "to replay seed {seed} in {} steps: WEFT_HISTORY='{}'",
                short.steps.len(),
                serde_json::json!(short)
            );
            Some(failure)
        };
        let next = AtomicUsize::new(0);
        let work = || {
            let seeds = std::iter::from_fn(|| seeds.get(next.fetch_add(1, Ordering::Relaxed)));
            seeds.copied().filter_map(try_seed).collect::<Vec<_>>()
        };
        let failures = std::thread::scope(|scope| {
            let jobs: Vec<_> = (0..setting("WEFT_HISTORY_JOBS", self.jobs).max(1))
                .map(|_| scope.spawn(work))
                .collect();
            jobs.into_iter()
                .flat_map(|job| job.join().expect("the player does not panic"))
                .collect()
        });
        print!("{}", total.lock().expect("no job panics"));
        failures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortened_history_has_only_the_steps_that_the_failure_needs() {
        let play = |history: &History| {
            let is_fatal = |it: Change| {
                matches!(it.step, Step::Restart(2, _))
                    && it.before.pods().any(|(_, pod)| pod.host == 2)
            };
            let failure =
                |index| Failure { steps: index + 1, fault: Fault::Cut, detail: String::new() };
            history.changes().position(is_fatal).map(failure).map_or(Ok(()), Err)
        };
        let history = History::generate(1, 300);
        let failure = play(&history).expect_err("it fails");
        let short = history.shorten(&failure, Duration::from_secs(3600), &play);
        assert!(matches!(short.steps[..], [Step::Attach(..), Step::Restart(2, _)]), "{short:?}");
        assert_eq!(serde_json::from_value::<History>(serde_json::json!(short)).ok(), Some(short));
    }
}
