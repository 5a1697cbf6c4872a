//! Wrong clocks. Neighbours tell each other their time of day, so that operators learn of a wrong clock before it matters:
//! it decides which version of a policy counts, and whether a join token has expired.

use weft_crypto::PeerName;
use weft_diagnosis::Diagnosis;

use super::{Node, objects::duration_text};
use crate::{Time, limits::MIN_REPORTED_SKEW, message::Message};

impl Node {
    /// Tells a neighbour this node's time of day.
    pub(super) fn send_clock(&mut self, to: PeerName, now: Time) {
        if self.shared.knows_time() {
            let millis = self.shared.wall(now);
            self.send(to, &Message::Clock(millis));
        }
    }

    /// Handles the time of day of a neighbour.
    pub(super) fn handle_clock(&mut self, from: PeerName, millis: u64, now: Time) {
        let own = self.shared.wall(now);
        if let Some(neighbour) = self.neighbours.get_mut(&from) {
            neighbour.clock = Some(i128::from(millis) - i128::from(own));
        }
    }

    /// Handles a change of this node's clock by a number of milliseconds.
    pub(super) fn handle_clock_change(&mut self, by: i128, now: Time) {
        for neighbour in self.neighbours.values_mut() {
            neighbour.clock = neighbour.clock.map(|ahead| ahead - by);
        }
        let neighbours: Vec<PeerName> = self.neighbours.keys().copied().collect();
        neighbours.into_iter().for_each(|to| self.send_clock(to, now));
    }

    /// Returns warnings about clocks that differ from this node's. If most neighbours agree with each other, only this
    /// node's clock is wrong.
    pub(super) fn wrong_clocks(&self) -> Vec<Diagnosis> {
        let known = self.neighbours.iter().filter_map(|(name, it)| Some((*name, it.clock?)));
        let known: Vec<(PeerName, i128)> = known.collect();
        let differs = |ahead: i128| ahead.unsigned_abs() > u128::from(MIN_REPORTED_SKEW);
        let text = |ahead: i128| duration_text(ahead.unsigned_abs().try_into().unwrap_or(u64::MAX));
        let wrong: Vec<_> = known.iter().filter(|(_, ahead)| differs(*ahead)).collect();
        if let [(_, first), _, ..] = wrong[..]
            && 2 * wrong.len() > known.len()
            && wrong.iter().all(|(_, ahead)| !differs(ahead - first))
        {
            let side = if *first > 0 { "behind" } else { "ahead of" };
            let (by, count) = (text(*first), wrong.len());
            let cause = format!("the clock of this node is {by} {side} those of {count} others");
            return vec![Diagnosis::new(cause).advise("set it")];
        }
        let warning = |(name, ahead): &(PeerName, i128)| {
            let side = if *ahead > 0 { "ahead of" } else { "behind" };
            let (name, by) = (self.label(*name), text(*ahead));
            let cause = format!("the clock of {name} is {by} {side} this node's");
            Diagnosis::new(cause).advise("set the wrong one")
        };
        wrong.into_iter().map(warning).collect()
    }
}
