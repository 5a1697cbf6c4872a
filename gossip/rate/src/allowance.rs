//! Limits the rate at which one party makes another work.

use std::time::Duration;

/// A rate, and the amount that may be used at once. The caller chooses the unit, for example bytes or queries.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    /// The average amount in each second.
    pub per_second: u64,
    /// The amount that may be used at once after a quiet time.
    pub burst: u64,
}

impl Rate {
    #[inline]
    fn time_for(self, amount: u64) -> Duration {
        Duration::from_nanos(amount.saturating_mul(1_000_000_000) / self.per_second.max(1))
    }

    #[inline]
    fn burst_time(self) -> Duration {
        self.time_for(self.burst)
    }
}

/// The use of a [`Rate`] by one party, as a leaky bucket (the virtual scheduling algorithm of ITU-T I.371).
#[derive(Clone, Copy, Debug, Default)]
pub struct Allowance {
    /// The time at which everything so far would have arrived at the average rate.
    due: Duration,
}

impl Allowance {
    /// Returns whether any part of the burst is left.
    pub fn is_left(self, rate: Rate, now: Duration) -> bool {
        self.due.saturating_sub(now) < rate.burst_time()
    }

    /// Returns whether the whole burst is available, so that nothing is lost if this allowance is forgotten.
    pub fn is_unused(self, now: Duration) -> bool {
        self.due <= now
    }

    /// Uses an amount, even if less is left.
    #[inline]
    pub fn take(&mut self, rate: Rate, amount: usize, now: Duration) {
        let amount = u64::try_from(amount).unwrap_or(u64::MAX);
        self.due = self.due.max(now).saturating_add(rate.time_for(amount));
    }

    /// Uses an amount if that much is left, and returns whether it was.
    #[inline]
    pub fn try_take(&mut self, rate: Rate, amount: usize, now: Duration) -> bool {
        let mut after = *self;
        after.take(rate, amount, now);
        let is_enough = after.debt(rate, now).is_zero();
        if is_enough {
            *self = after;
        }
        is_enough
    }

    /// Uses all that is left.
    pub fn take_rest(&mut self, rate: Rate, now: Duration) {
        self.due = self.due.max(now.saturating_add(rate.burst_time()));
    }

    /// Returns the time until the amount that [`Self::take`] used beyond the burst is paid back at the average rate.
    #[inline]
    pub fn debt(self, rate: Rate, now: Duration) -> Duration {
        self.due.saturating_sub(now).saturating_sub(rate.burst_time())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: Rate = Rate { per_second: 10, burst: 100 };

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn burst_is_allowed_once_and_then_refills_at_the_rate() {
        let mut allowance = Allowance::default();
        let mut used = |now| {
            let mut used = 0;
            while allowance.is_left(RATE, now) {
                allowance.take(RATE, 5, now);
                used += 5;
            }
            used
        };
        assert_eq!(
            [0, 0, 1, 3, 1000, 1000].map(|seconds| used(at(seconds))),
            [100, 0, 10, 20, 100, 0]
        );
    }

    #[test]
    fn refused_amount_costs_nothing() {
        let mut allowance = Allowance::default();
        let taken = [101, 60, 41, 40, 1].map(|amount| allowance.try_take(RATE, amount, at(5)));
        assert_eq!(taken, [false, true, false, true, false]);
        assert!(!allowance.is_unused(at(14)) && allowance.is_unused(at(15)));
    }

    #[test]
    fn use_beyond_the_burst_is_a_debt() {
        let mut allowance = Allowance::default();
        allowance.take_rest(RATE, at(5));
        assert_eq!(allowance.debt(RATE, at(5)), Duration::ZERO);
        allowance.take(RATE, 30, at(5));
        assert_eq!([5, 7, 9].map(|now| allowance.debt(RATE, at(now))), [3, 1, 0].map(at));
    }
}
