//! The journal without its threads, for the benchmark of the address ring.

use std::path::Path;

use weft_engine::Kind;
use weft_gossip::DiskWrite;

use super::journal::{Journal, write_checkpoint};
use super::{StoreError, frame};

/// A journal that is written in the caller's thread, with one frame and one sync for each call.
#[derive(Debug)]
pub struct SyncJournal {
    journal: Journal,
    /// The length of all entries since the last checkpoint, in bytes.
    grown: u64,
}

impl SyncJournal {
    /// Opens the journal in an existing directory.
    ///
    /// # Errors
    /// See `StoreError`.
    pub fn open(dir: &Path) -> Result<Self, StoreError> {
        Ok(Self { journal: Journal::recover(dir)?.0, grown: 0 })
    }

    /// Appends writes of a gossip node. Returns the number of bytes since the last checkpoint.
    ///
    /// # Errors
    /// The write failed. See `StoreError`.
    pub fn write(&mut self, all: &[DiskWrite]) -> Result<u64, StoreError> {
        let mut body = Vec::new();
        for content in all {
            // The benchmark makes no entry that is too long.
            let _ = frame::put_entry(&mut body, Kind::Gossip, content);
        }
        self.journal.append(&body)?;
        self.grown += body.len() as u64;
        Ok(self.grown)
    }

    /// Starts a new journal and writes a checkpoint with the given state. Waits for both.
    ///
    /// # Errors
    /// The write failed. See `StoreError`.
    pub fn checkpoint(&mut self, dir: &Path, all: Vec<u8>) -> Result<(), StoreError> {
        let generation = self.journal.rotate()?;
        self.grown = 0;
        write_checkpoint(dir, generation, &[(Kind::Gossip, all)])
    }
}
