//! The records in which nodes agree to their removal after an absence.

use std::time::Duration;

use weft_crypto::PeerName;

use super::Node;
use crate::{
    Event, Time, codec,
    record::{Key, Kind, Record},
};

/// The shortest absence that counts. A restart of the daemon takes less.
pub const MIN_ABSENCE: Duration = Duration::from_secs(60);

impl Node {
    /// Announces the absence after which other nodes should remove this one, if there is any.
    pub fn set_ephemeral(&mut self, absence: Option<Duration>, now: Time) {
        self.ipam.set_ephemeral(absence.is_some());
        let seconds = absence.map(|it| u32::try_from(it.as_secs()).unwrap_or(u32::MAX));
        self.stage_if_new(Key::of(Kind::EPHEMERAL), seconds.map(|it| codec::encode(&it)));
        self.settle(now);
    }

    /// Returns the other members that have announced such an absence. They change with [`Event::MemberChanged`].
    pub fn ephemeral_peers(&self) -> impl Iterator<Item = (PeerName, Duration)> {
        let all = self.decoded.ephemeral.iter().map(|(node, absence)| (*node, *absence));
        all.filter(|(node, _)| self.is_present_peer(*node) && !self.ipam.is_removed(*node))
    }

    /// Applies a record of [`Kind::EPHEMERAL`].
    pub(super) fn apply_ephemeral(&mut self, record: &Record, now: Time) -> Result<(), String> {
        self.decoded.ephemeral.remove(&record.origin());
        self.events.push_back(Event::MemberChanged(record.origin()));
        self.cache.schedule(Kind::EPHEMERAL, now);
        if let Some(seconds) = record.value_as::<u32>()? {
            let absence = Duration::from_secs(seconds.into()).max(MIN_ABSENCE);
            self.decoded.ephemeral.insert(record.origin(), absence);
        }
        Ok(())
    }
}
