//! Reads a data directory that a daemon may be using. Nothing here writes.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::fcntl::{Flock, FlockArg};
use weft_crypto::{Identity, Secrets};
use weft_engine::{Kind, SavedMembership, SavedStart};
use weft_gossip::Trust;

use super::{Journal, Recovered, StoreError, format0, invalid_json, read_json, reset};

/// Checks that the directory belongs to the user of this process.
pub(in crate::daemon) fn check_owner(dir: &Path) -> Result<(), StoreError> {
    let owner = fs::metadata(dir).map_err(StoreError::io("read", dir))?.uid();
    let us = nix::unistd::geteuid().as_raw();
    if owner != us {
        return Err(StoreError::Owner { path: dir.to_path_buf(), owner, us });
    }
    Ok(())
}

/// Checks that no daemon uses the directory.
pub(in crate::daemon) fn check_unlocked(dir: &Path) -> Result<(), StoreError> {
    let Ok(file) = File::open(dir.join("lock")) else { return Ok(()) };
    let lock = Flock::lock(file, FlockArg::LockSharedNonblock);
    lock.map(drop).map_err(|_| StoreError::Locked { path: dir.to_path_buf() })
}

/// Returns the state in the journal, or `None` if the next start will first replace it, by a reset or a migration.
pub(in crate::daemon) fn inspect(dir: &Path) -> Result<Option<Recovered>, StoreError> {
    if dir.join(reset::NAME).exists() || format0::is_pending(dir)? {
        return Ok(None);
    }
    let last = read_json::<SavedStart>(dir, Kind::Start.file_name()).ok().flatten();
    // Only daemons that open the journal before they record their start write the place.
    let was_used = last.is_some_and(|last| last.place.is_some());
    // A running daemon may change the files during the first attempt.
    Journal::inspect(dir, was_used).or_else(|_| Journal::inspect(dir, was_used)).map(Some)
}

/// Returns the trusted authorities and this node's certificates: from the secret of the mesh, or from an earlier start.
pub(in crate::daemon) fn saved_trust(
    dir: &Path,
    secrets: Option<&Secrets>,
    identity: &Identity,
) -> Result<Option<Trust>, StoreError> {
    if let Some(secrets) = secrets {
        return Ok(Some(Trust::from_secrets(secrets, identity.name())));
    }
    let saved = read_json::<SavedMembership>(dir, Kind::Membership.file_name())?;
    saved.map(|saved| saved.trust().ok_or_else(|| invalid_json(dir, Kind::Membership))).transpose()
}
