//! The versions of files: their migrations, and the check that no file comes from a newer release.
//! `docs/dev/formats.md` has the rules.

use std::path::Path;

use super::journal::{self, CHECKPOINT};
use super::{IDENTITY, Kind, PERMITS, StoreError, envelope, reset};

/// The step from one version of a file to the next.
#[derive(Debug, Clone, Copy)]
pub(super) struct Migration {
    /// Converts content to the next version. Returns `None` if it is invalid.
    pub(super) forward: fn(&[u8]) -> Option<Vec<u8>>,
    /// Converts content of the next version back. Returns `None` if it uses what only that version can hold.
    pub(super) back: fn(&[u8]) -> Option<Vec<u8>>,
}

/// The files that have more than one version, each with its steps from version 1 on.
const MIGRATIONS: &[(&str, &[Migration])] = &[];

/// Returns the steps from version 1 of a file to its newest version.
pub(super) fn migrations(name: &str) -> &'static [Migration] {
    MIGRATIONS.iter().find(|(file, _)| *file == name).map_or(&[], |(_, steps)| steps)
}

/// Checks that this software can read all files of a directory. Changes nothing.
///
/// # Errors
/// [`StoreError::Newer`]. Other problems show when the files are used, and some of them can be repaired then.
pub(in crate::daemon) fn check_versions(dir: &Path) -> Result<(), StoreError> {
    let kinds = Kind::ALL.into_iter().filter(|kind| !kind.in_journal()).map(Kind::file_name);
    let files = kinds.chain([IDENTITY, PERMITS, reset::NAME]).map(str::to_owned);
    let checkpoints = journal::generations(dir, CHECKPOINT).unwrap_or_default().into_iter();
    let files = files.chain(checkpoints.map(|generation| journal::name(CHECKPOINT, generation)));
    let errors = files.filter_map(|name| envelope::read(dir, &name).err());
    let newer = errors
        .chain(journal::check_versions(dir).err())
        .find(|error| matches!(error, StoreError::Newer { .. }));
    newer.map_or(Ok(()), Err)
}

/// Returns the error for a file of a newer release. `writer` is the version of that release, or empty if it is unknown.
pub(super) fn newer(path: &Path, writer: &str, format: String) -> StoreError {
    let is_version = |c: char| c.is_ascii_alphanumeric() || ".-+~".contains(c);
    let is_known = !writer.is_empty() && writer.chars().all(is_version);
    let writer = if is_known { format!("Weft {writer}") } else { "a newer Weft".to_owned() };
    StoreError::Newer { path: path.to_path_buf(), writer, format }
}

/// Parses a header line, `MAGIC VERSION WORD...`. Returns the version and the words.
pub(super) fn header_line<'a>(magic: &str, bytes: &'a [u8]) -> Option<(usize, Vec<&'a str>)> {
    let line = bytes.get(..bytes.iter().position(|byte| *byte == b'\n')?)?;
    let mut words = str::from_utf8(line).ok()?.split(' ');
    words.next().filter(|word| *word == magic)?;
    Some((words.next()?.parse().ok()?, words.collect()))
}

#[cfg(test)]
mod tests;
