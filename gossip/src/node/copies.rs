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

use crate::limits::MAX_COPIES;

/// The other daemons with this node's identity. Invariant: `found` has at most [`MAX_COPIES`] boot IDs, each once, and all
/// are higher than this daemon's.
#[derive(Debug)]
pub(super) struct Copies {
    /// The boot ID of this daemon.
    boot_id: u64,
    found: Vec<u64>,
    is_copy: bool,
}

impl Copies {
    pub(super) fn new(boot_id: u64) -> Self {
        Self { boot_id, found: Vec::new(), is_copy: false }
    }

    /// Returns the boot IDs of daemons that run on copies of this node's data directory, the latest last.
    pub(super) fn found(&self) -> &[u64] {
        &self.found
    }

    /// Returns whether this daemon itself runs on a copy.
    pub(super) fn is_copy(&self) -> bool {
        self.is_copy
    }

    /// Handles the boot ID of a daemon that is alive. Returns whether it started earlier, so that this one is the copy.
    pub(super) fn yield_to(&mut self, boot_id: u64) -> bool {
        let is_earlier = boot_id < self.boot_id;
        self.is_copy |= is_earlier;
        is_earlier
    }

    /// Adds a daemon that started later. Returns whether it is new, so a repeated old record has no effect.
    pub(super) fn add(&mut self, boot_id: u64) -> bool {
        let is_new = boot_id > self.boot_id && !self.found.contains(&boot_id);
        if is_new {
            if self.found.len() >= MAX_COPIES {
                self.found.remove(0);
            }
            self.found.push(boot_id);
        }
        is_new
    }
}
