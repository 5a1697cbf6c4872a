//! Classes of round-trip times. Nodes publish only the class for each link, so that small changes need no new record.

use std::time::Duration;

/// The upper bound of class 0. Smaller differences do not matter, because each relay costs at least as much.
const UNIT: Duration = Duration::from_millis(1);

/// The highest class. It begins at 4 s and has no upper bound.
const MAX: u8 = 13;

/// The least age of a class before an urgent change, and before any other. Each change costs every node a record.
const URGENT_AGE: Duration = Duration::from_secs(10);
const USUAL_AGE: Duration = Duration::from_secs(600);

/// The round-trip time from which a slower link is urgent. A busy host can cause less, and so it does when a mesh starts.
const SLOW: Duration = Duration::from_millis(16);

/// Returns the class of a round-trip time. The upper bound of a class is [`UNIT`] times 2^class.
pub(super) fn from_rtt(rtt: Duration) -> u8 {
    (0..MAX).find(|class| rtt <= to_rtt(*class)).unwrap_or(MAX)
}

/// Returns the class after a new measurement. It changes only if the round-trip time is far outside the old class.
pub(super) fn update(old: u8, age: Duration, rtt: Duration) -> u8 {
    if age < if rtt > to_rtt(old).max(SLOW) { URGENT_AGE } else { USUAL_AGE } {
        return old;
    }
    let upper = to_rtt(old) + to_rtt(old) / 2;
    let lower = to_rtt(old) / 3;
    if (rtt > upper && old < MAX) || (rtt < lower && old > 0) { from_rtt(rtt) } else { old }
}

/// Returns the upper bound of a class, which stands for its round-trip times in sums.
pub(super) fn to_rtt(class: u8) -> Duration {
    UNIT * 2_u32.pow(class.min(MAX).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_link_that_became_slow_is_published_soon() {
        let after = |seconds, old, millis| {
            update(old, Duration::from_secs(seconds), Duration::from_millis(millis))
        };
        assert_eq!([after(9, 0, 100), after(10, 0, 100)], [0, 7]);
        assert_eq!([after(599, 0, 5), after(599, 7, 1), after(600, 7, 1)], [0, 7, 0]);
    }

    #[test]
    fn small_rtt_changes_keep_the_class() {
        let (us, update) = (Duration::from_micros, |old, rtt| update(old, USUAL_AGE, rtt));
        assert_eq!(
            [us(0), us(1000), us(1001), us(4000), us(80_000)].map(from_rtt),
            [0, 0, 1, 2, 7]
        );
        assert_eq!(from_rtt(Duration::from_secs(60)), MAX);
        for class in 0..=MAX {
            assert_eq!(from_rtt(to_rtt(class)), class);
            assert_eq!(update(class, to_rtt(class) * 5 / 4), class);
            assert_eq!(update(class, to_rtt(class) * 2 / 5), class);
        }
        assert_eq!(update(2, us(6001)), 3);
        assert_eq!(update(2, us(1200)), 1);
        assert_eq!(update(0, us(0)), 0);
    }
}
