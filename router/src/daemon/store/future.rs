//! The check that no file comes from a newer release.

use std::path::Path;

use weft_engine::Kind;

use super::journal::{self, CHECKPOINT};
use super::{ADMISSIONS, FLOWS, IDENTITY, PERMITS, SETTINGS, StoreError, envelope, reset};

/// Checks that this software can read all files of a directory. Changes nothing.
///
/// # Errors
/// [`StoreError::Newer`]. Other problems show when the files are used, and some of them can be repaired then.
pub(in crate::daemon) fn check_versions(dir: &Path) -> Result<(), StoreError> {
    let kinds = Kind::ALL.into_iter().filter(|kind| !kind.in_journal()).map(Kind::file_name);
    let files = kinds
        .chain([ADMISSIONS, FLOWS, IDENTITY, PERMITS, SETTINGS, reset::NAME])
        .map(str::to_owned);
    let checkpoints = journal::generations(dir, CHECKPOINT).unwrap_or_default().into_iter();
    let files = files.chain(checkpoints.map(|generation| journal::name(CHECKPOINT, generation)));
    let errors = files.filter_map(|name| envelope::read(dir, &name).err());
    let newer = errors
        .chain(journal::check_versions(dir).err())
        .find(|error| matches!(error, StoreError::Newer { .. }));
    newer.map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests;
