//! The delay between attempts.

use std::time::Duration;

use weft_rate::{Backoff, Pauses};

/// The longest delay, together with the time for a new connection, is less than the 10 s within which a recovered API
/// server must be in use. Up to one half is subtracted at random, so that a thousand nodes that lost the API server at the
/// same moment do not all come back at once.
const PAUSES: Pauses = Pauses {
    first: Duration::from_millis(250),
    factor: 2.0,
    longest: Duration::from_secs(5),
    jitter: (0.5, 1.0),
};

/// Returns the delay before the next attempt.
pub(crate) fn next_delay(backoff: &mut Backoff) -> Duration {
    backoff.after_failure(&PAUSES, fraction())
}

/// Returns a random number from 0 to 1, or 0 if the kernel provides no randomness.
fn fraction() -> f64 {
    f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_grow_to_the_maximum_and_are_randomised() {
        let mut backoff = Backoff::default();
        let waits: Vec<Duration> = (0..40).map(|_| next_delay(&mut backoff)).collect();
        assert!(waits[0] >= PAUSES.first / 2 && waits[0] <= PAUSES.first, "{:?}", waits[0]);
        for wait in &waits[8..] {
            assert!(*wait >= PAUSES.longest / 2 && *wait <= PAUSES.longest, "{wait:?}");
        }
        assert!(waits[8..].windows(2).any(|pair| pair[0] != pair[1]), "no two waits differ");
        backoff.reset();
        assert!(next_delay(&mut backoff) <= PAUSES.first);
    }
}
