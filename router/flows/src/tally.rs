//! A count over the last day, in bounded memory. The older a part of it is, the less exact is its time.

use serde::{Deserialize, Serialize};

use crate::{DAY, Time};

const MAX_SPANS: usize = 24;

/// The length beyond which spans are not joined. They expire as a whole.
const MAX_LENGTH: Time = DAY / 8;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// The first time, the last time and the count of each span, oldest first.
    spans: Vec<(Time, Time, u32)>,
    /// The last time of any sign of life.
    pub(crate) last: Time,
}

impl Tally {
    /// Adds to the count. With 0, it only notes a sign of life.
    pub(crate) fn add(&mut self, count: u32, time: Time) {
        self.last = self.last.max(time);
        match self.spans.last_mut() {
            _ if count == 0 => {}
            Some((_, last, sum)) if *last >= time => *sum = sum.saturating_add(count),
            _ => {
                self.make_room(time);
                // Two sizes fragment the heap less than many.
                let room = if self.spans.is_empty() {
                    1
                } else {
                    MAX_SPANS.saturating_sub(self.spans.len())
                };
                self.spans.reserve_exact(room);
                self.spans.push((time, time, count));
            }
        }
    }

    /// Joins the two spans that are shortest for their age, if there is no room for another.
    fn make_room(&mut self, now: Time) {
        let cost = |place: &usize| {
            let ((first, ..), (_, last, _)) = (self.spans[place - 1], self.spans[*place]);
            let length = last.saturating_sub(first);
            (
                length > MAX_LENGTH,
                (u64::from(length) << 16) / u64::from(now.saturating_sub(last).max(1)),
            )
        };
        if self.spans.len() >= MAX_SPANS
            && let Some(place) = (1..self.spans.len()).min_by_key(cost)
        {
            let ((_, last, count), (first, _, sum)) =
                (self.spans.remove(place), self.spans[place - 1]);
            self.spans[place - 1] = (first, last, sum.saturating_add(count));
        }
    }

    /// Returns whether it has grown at several times.
    pub(crate) fn is_repeated(&self) -> bool {
        self.spans.len() > 1
    }

    /// Forgets what is older than a day. Returns whether anything is left.
    pub(crate) fn expire(&mut self, now: Time) -> bool {
        self.spans.retain(|(_, last, _)| now.saturating_sub(*last) <= DAY);
        now.saturating_sub(self.last) <= DAY
    }

    /// Returns the count from a time on. A span that begins before that counts in proportion.
    pub(crate) fn since(&self, start: Time) -> u64 {
        let part = |&(first, last, count): &(Time, Time, u32)| {
            let [inside, whole] =
                [first.max(start), first].map(|from| u64::from(last.saturating_sub(from)) + 1);
            (u64::from(count) * inside).div_ceil(whole)
        };
        self.spans.iter().filter(|(_, last, _)| *last >= start).map(part).sum()
    }
}
