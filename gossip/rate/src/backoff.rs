//! Pauses that grow with each failure.

use std::time::Duration;

/// The lengths of the pauses between attempts.
#[derive(Clone, Copy, Debug)]
pub struct Pauses {
    /// The pause after the first failure.
    pub first: Duration,
    /// The factor by which each further failure lengthens the pause. It must be at least 1.
    pub factor: f64,
    /// The longest pause, before jitter.
    pub longest: Duration,
    /// The least and the greatest factor by which each pause is multiplied at random. This keeps nodes that failed together
    /// from retrying together.
    pub jitter: (f64, f64),
}

impl Pauses {
    fn jittered(&self, pause: Duration, unit: f64) -> Duration {
        let (least, greatest) = self.jitter;
        pause.mul_f64(least + (greatest - least) * unit)
    }
}

/// The current pause of one series of attempts. In each call, `unit` is a random number from 0 to 1.
#[derive(Debug, Default)]
pub struct Backoff {
    /// The last pause before jitter, or `None` before the first failure.
    last: Option<Duration>,
}

impl Backoff {
    /// Returns the pause after another failure.
    pub fn after_failure(&mut self, pauses: &Pauses, unit: f64) -> Duration {
        let longer = |last: Duration| last.mul_f64(pauses.factor).min(pauses.longest);
        pauses.jittered(*self.last.insert(self.last.map_or(pauses.first, longer)), unit)
    }

    /// Returns the longest pause, and keeps it for later failures.
    pub fn longest(&mut self, pauses: &Pauses, unit: f64) -> Duration {
        pauses.jittered(*self.last.insert(pauses.longest), unit)
    }

    /// Starts again from the first pause.
    pub fn reset(&mut self) {
        self.last = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_the_longest_within_their_jitter() {
        let [first, longest] = [4, 20].map(Duration::from_secs);
        let pauses = Pauses { first, factor: 2.0, longest, jitter: (0.5, 1.5) };
        let mut backoff = Backoff::default();
        let units = [0.5, 0.0, 1.0, 0.5, 0.5];
        let seconds = units.map(|unit| backoff.after_failure(&pauses, unit).as_secs());
        assert_eq!(seconds, [4, 4, 24, 20, 20]);
        backoff.reset();
        assert_eq!(backoff.after_failure(&pauses, 0.5), first);
        assert_eq!(backoff.longest(&pauses, 0.5), longest);
        assert_eq!(backoff.after_failure(&pauses, 0.5), longest);
    }
}
