//! Detects two daemons with the same identity, which happens when a data directory is copied.
//!
//! Both daemons sign records in the name of the same node. A boot ID is higher for a later start, so all nodes agree
//! which of the two is the copy: the one with the higher boot ID. The original publishes the copy's boot ID in its own
//! record. The copy gives way only to this record, for three reasons:
//!
//! - Only a holder of the identity's key can sign it, so other members cannot silence a node.
//! - The record names a number that was chosen when the copy started. So the original was alive after that, and the
//!   record is not left from an earlier run.
//! - All nodes see it.

use super::Node;
use crate::{
    Event, Time, codec,
    limits::MAX_COPIES,
    membership::NodeInfo,
    record::{Kind, Record},
};

/// The other daemons with this node's identity.
#[derive(Debug, Default)]
pub(super) struct Copies {
    /// The boot IDs of daemons that run on copies of this node's data directory, the latest last.
    pub(super) found: Vec<u64>,
    /// Whether this daemon itself runs on a copy.
    is_copy: bool,
}

impl Node {
    /// Returns whether this node's identity belongs to another daemon, which started earlier and still runs. Then this
    /// daemon runs on a copy of its data directory, and must stop. [`Event::MemberChanged`] announces a change.
    pub fn is_copy(&self) -> bool {
        self.copies.is_copy
    }

    /// Handles a handshake with another daemon that has this node's identity. It is alive, so one of the two must stop.
    pub fn handle_copy(&mut self, boot_id: u64, now: Time) {
        self.handle_other_start(boot_id, true);
        self.settle(now);
    }

    /// Examines a record with this node's name that another daemon may have signed.
    pub(super) fn look_for_copy(&mut self, record: &Record) {
        if record.key().kind != Kind::NODE {
            return;
        }
        let Some(Ok(info)) = record.value().map(codec::decode::<NodeInfo>) else { return };
        self.handle_other_start(info.boot_id, info.copies.contains(&self.config.boot_id));
    }

    /// Handles the boot ID of another daemon with this node's identity. `is_alive` is false if that may be an earlier
    /// run.
    fn handle_other_start(&mut self, boot_id: u64, is_alive: bool) {
        let Copies { found, is_copy } = &mut self.copies;
        if boot_id < self.config.boot_id && is_alive {
            *is_copy = true;
            self.events.push_back(Event::MemberChanged(self.name));
        }
        // Each copy is named once, so a repeated old record has no effect.
        if boot_id > self.config.boot_id && !found.contains(&boot_id) {
            if found.len() >= MAX_COPIES {
                found.remove(0);
            }
            found.push(boot_id);
            self.publish_node();
        }
    }
}
