//! A limit on relayed traffic for each origin.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_forwarding::ShortId;
use weft_rate::{Allowance, Rate};

/// The limit for datagrams of one origin while the worker is overloaded, in bytes. The rate is half a gigabit per second,
/// so that one member cannot use up a relay's processor.
const RATE: Rate = Rate { per_second: 64 << 20, burst: 8 << 20 };

/// The maximum number of origins with a counter. Further ones replace origins that were quiet, if there are any.
const MAX_ORIGINS: usize = 256;

/// The relayed bytes of each origin.
#[derive(Default)]
pub(super) struct OriginLimits {
    origins: BTreeMap<ShortId, Allowance>,
}

impl OriginLimits {
    /// Returns whether `len` bytes of an origin may be relayed at `now`, the time since some start. `overloaded` is
    /// whether the worker is overloaded. If it is not, all datagrams of origins with a counter may pass.
    pub(super) fn allow(
        &mut self,
        origin: ShortId,
        len: usize,
        now: Duration,
        overloaded: bool,
    ) -> bool {
        if self.origins.len() >= MAX_ORIGINS && !self.origins.contains_key(&origin) {
            self.origins.retain(|_, allowance| !allowance.is_unused(now));
            if self.origins.len() >= MAX_ORIGINS {
                return false;
            }
        }
        let allowance = self.origins.entry(origin).or_default();
        if !allowance.try_take(RATE, len, now) {
            if overloaded {
                return false;
            }
            allowance.take_rest(RATE, now);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overloaded_worker_limits_the_rate_of_each_origin() {
        let mut limits = OriginLimits::default();
        let mut passed = 0;
        for millis in 0..10_000 {
            for _ in 0..100 {
                let now = Duration::from_millis(millis);
                passed += u64::from(limits.allow(ShortId([1; 8]), 1400, now, true)) * 1400;
            }
        }
        let steady = 10 * RATE.per_second;
        assert!((steady..steady + 2 * RATE.burst).contains(&passed), "{passed}");
        let now = Duration::from_secs(10);
        assert!(limits.allow(ShortId([2; 8]), 1400, now, true));
        assert!((0..10_000).all(|_| limits.allow(ShortId([1; 8]), 1400, now, false)));
        assert!(!limits.allow(ShortId([1; 8]), 1400, now, true));
    }

    #[test]
    fn new_origins_replace_quiet_ones() {
        let mut limits = OriginLimits::default();
        let origin = |n: u16| {
            ShortId([n.to_le_bytes(), [0; 2], [0; 2], [0; 2]].concat().try_into().unwrap())
        };
        for n in 0..256 {
            assert!(limits.allow(origin(n), 1400, Duration::ZERO, false));
        }
        assert!(!limits.allow(origin(256), 1400, Duration::ZERO, false));
        assert!(limits.allow(origin(256), 1400, Duration::from_secs(1), false));
        assert!(limits.origins.len() <= MAX_ORIGINS);
    }
}
