//! The versions of files, and their migrations. `docs/dev/formats.md` has the rules.

use std::path::Path;

use super::StoreError;

/// The step from one version of a file to the next.
#[derive(Debug, Clone, Copy)]
pub(super) struct Migration {
    /// Converts content to the next version. Returns `None` if it is invalid.
    pub(super) forward: fn(&[u8]) -> Option<Vec<u8>>,
    /// Converts content of the next version back. Returns `None` if it uses what only that version can hold.
    pub(super) back: fn(&[u8]) -> Option<Vec<u8>>,
}

/// The files that have more than one version, each with its steps from version 1 on.
const MIGRATIONS: &[(&str, &[Migration])] = &[("networks", &[ISOLATION])];

/// Version 2 of `networks` can say that Pods are on isolated networks.
const ISOLATION: Migration = Migration {
    forward: |content| Some(content.to_vec()),
    back: |content| {
        let saved = serde_json::from_slice::<serde_json::Value>(content).unwrap_or_default();
        saved.get("isolates").is_none().then(|| content.to_vec())
    },
};

/// Returns the steps from version 1 of a file to its newest version.
pub(super) fn migrations(name: &str) -> &'static [Migration] {
    MIGRATIONS.iter().find(|(file, _)| *file == name).map_or(&[], |(_, steps)| steps)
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
