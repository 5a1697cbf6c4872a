//! Changes the session keys of each link: provides time, randomness and frames for [`weft_crypto::Epochs`].

use std::time::Duration;

use bytes::Bytes;
use tracing::debug;
use weft_crypto::{EpochSeed, KeysExpired, ReceiverIndex};
use weft_engine::{CloseCode, LinkId};
use zeroize::Zeroizing;

use super::frame::FrameType;
use super::{ControlLinks, Counters};
use crate::daemon::random::random;

impl ControlLinks {
    /// Returns the time since the daemon's start at which [`ControlLinks::handle_timeout`] must be called.
    pub(in crate::daemon) fn poll_timeout(&self) -> Option<Duration> {
        self.links.values().map(|link| link.epochs.poll_timeout()).min()
    }

    /// Handles the timers of all session keys. Closes links whose keys have expired, and returns their IDs. No event
    /// follows for them.
    pub(in crate::daemon) fn handle_timeout(&mut self, now: Duration) -> Vec<LinkId> {
        let due: Vec<LinkId> = self
            .links
            .iter()
            .filter(|(_, link)| link.epochs.poll_timeout() <= now)
            .map(|(id, _)| *id)
            .collect();
        let mut expired = Vec::new();
        for id in due {
            let index = self.free_index();
            let Some(link) = self.links.get_mut(&id) else { continue };
            if let Err(KeysExpired) = link.epochs.handle_timeout(&mut || fresh(index), now) {
                Counters::add(&self.shared.counters.sessions_expired, 1);
                expired.push(id);
            }
        }
        for id in &expired {
            self.close(*id, CloseCode::Expired);
        }
        expired
    }

    /// Handles a rekey message of a peer. An invalid one changes nothing except the counter. In this case, returns the
    /// reason.
    pub(in crate::daemon) fn handle_rekey(
        &mut self,
        id: LinkId,
        bytes: &[u8],
        now: Duration,
    ) -> Option<String> {
        let index = self.free_index();
        let link = self.links.get_mut(&id)?;
        let before = link.epochs.number();
        let result = link.epochs.handle_message(bytes, &mut || fresh(index), now);
        if result.is_err() {
            Counters::add(&self.shared.counters.rekeys_refused, 1);
        }
        let epoch = link.epochs.number();
        if epoch != before {
            debug!(link = id, epoch, "new session keys");
            Counters::add(&self.shared.counters.rekeys, 1);
        }
        result.err().map(|error| error.to_string())
    }

    /// Returns whether the keys of any link have changed since the last call.
    pub(in crate::daemon) fn take_keys_changed(&mut self) -> bool {
        let mut changed = false;
        for link in self.links.values_mut() {
            changed |= link.epochs.take_changed();
        }
        changed
    }

    /// Sends pending rekey messages. Before this call, the data plane must have the current keys, because peers rely on
    /// that.
    pub(in crate::daemon) fn send_rekeys(&mut self) {
        for link in self.links.values_mut() {
            while let Some(message) = link.epochs.poll_message() {
                link.send(FrameType::REKEY, Bytes::from(message), &self.shared.counters);
            }
        }
    }

    /// Returns a random receiver index that no session of this node uses.
    fn free_index(&self) -> ReceiverIndex {
        loop {
            let index = ReceiverIndex(u32::from_le_bytes(random()));
            let mut taken = self.links.values().flat_map(|link| link.epochs.openers());
            if taken.all(|(other, _)| other != index) {
                return index;
            }
        }
    }
}

fn fresh(index: ReceiverIndex) -> EpochSeed {
    let jitter = u16::from_le_bytes(random());
    EpochSeed { index, secret: Zeroizing::new(random()), jitter }
}
