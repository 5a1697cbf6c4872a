//! The format of files that are replaced as a whole: a header line, a checksum and the content.
//!
//! ```text
//! weft-file <version> <name>\n   magic, version of this file's content, name of the file
//! <64 hexadecimal digits>\n      SHA-256 of the content
//! content
//! ```
//!
//! From version 2 on, the first line ends with the release that wrote the file. Callers see only the newest version of the
//! content ([`super::versions`]).

use std::borrow::Cow;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use sha2::{Digest, Sha256};
use tempfile::NamedTempFile;

use super::StoreError;
use super::versions::{self, Migration};

const MAGIC: &str = "weft-file";

/// The length of the line with the checksum, in bytes.
const CHECKSUM_LINE: usize = 65;

/// Reads the content of a file. Returns `None` if there is no such file.
pub(super) fn read(dir: &Path, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
    read_with(dir, name, versions::migrations(name))
}

/// Replaces a file. If this returns `Ok`, the new content is on disk, otherwise the old one.
pub(super) fn write(dir: &Path, name: &str, content: &[u8]) -> Result<(), StoreError> {
    write_with(dir, name, content, versions::migrations(name))
}

/// Reads a file, and converts its content to the newest version. The file itself changes with the next write.
fn read_with(dir: &Path, name: &str, steps: &[Migration]) -> Result<Option<Vec<u8>>, StoreError> {
    let path = dir.join(name);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(StoreError::Io { action: "read", path, source }),
    };
    let damaged = |problem| StoreError::damaged(dir, name, problem);
    let (version, words) = versions::header_line(MAGIC, &bytes)
        .filter(|(version, words)| *version > 0 && words.first() == Some(&name))
        .ok_or_else(|| damaged("wrong header"))?;
    let Some(steps) = steps.get(version - 1..) else {
        let writer = words.get(1).unwrap_or(&"");
        return Err(versions::newer(&path, writer, format!("file version {version}")));
    };
    let content = checked(&bytes).map_err(damaged)?.to_vec();
    let newest = steps.iter().try_fold(content, |content, step| (step.forward)(&content));
    newest.map(Some).ok_or_else(|| damaged("its content has an unknown format"))
}

/// Writes a file in the oldest version that can hold the content, so that earlier releases can read it.
fn write_with(
    dir: &Path,
    name: &str,
    content: &[u8],
    steps: &[Migration],
) -> Result<(), StoreError> {
    let (mut version, mut content) = (steps.len() + 1, Cow::from(content));
    for step in steps.iter().rev() {
        let Some(older) = (step.back)(&content) else { break };
        (version, content) = (version - 1, older.into());
    }
    replace(dir, name, version, &content).map_err(StoreError::io("write", &dir.join(name)))
}

fn replace(dir: &Path, name: &str, version: usize, content: &[u8]) -> io::Result<()> {
    // `tempfile` creates the file with mode 0600.
    let mut file = NamedTempFile::with_prefix_in(format!(".{name}."), dir)?;
    let writer = if version == 1 { "" } else { concat!(" ", env!("CARGO_PKG_VERSION")) };
    let header = format!("{MAGIC} {version} {name}{writer}\n{}", checksum_line(content));
    file.write_all(header.as_bytes())?;
    file.write_all(content)?;
    file.as_file().sync_all()?;
    file.persist(dir.join(name)).map_err(|e| e.error)?;
    File::open(dir)?.sync_all()
}

fn checksum_line(content: &[u8]) -> String {
    weft_api::hex::encode(&Sha256::digest(content)) + "\n"
}

/// Returns the content of a file if its checksum is right.
fn checked(bytes: &[u8]) -> Result<&[u8], &'static str> {
    let rest = bytes.splitn(2, |byte| *byte == b'\n').nth(1).unwrap_or_default();
    let (line, content) = rest.split_at_checked(CHECKSUM_LINE).ok_or("truncated")?;
    if line == checksum_line(content).as_bytes() { Ok(content) } else { Err("wrong checksum") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_round_trips_and_truncated_files_are_errors() {
        let dir = tempfile::tempdir().unwrap();
        assert!(read(dir.path(), "x").unwrap().is_none());
        write(dir.path(), "x", b"one").unwrap();
        write(dir.path(), "x", b"two two").unwrap();
        assert_eq!(read(dir.path(), "x").unwrap().unwrap(), b"two two");
        let whole = fs::read(dir.path().join("x")).unwrap();
        for cut in 0..whole.len() {
            fs::write(dir.path().join("x"), &whole[..cut]).unwrap();
            assert!(read(dir.path(), "x").is_err(), "cut at {cut}");
        }
    }

    #[test]
    fn file_has_the_oldest_version_that_holds_its_content() {
        // Version 1 has one name, and version 2 a list.
        let list = Migration {
            forward: |name| Some([b"[", name, b"]"].concat()),
            back: |list| {
                let name = list.strip_prefix(b"[")?.strip_suffix(b"]")?;
                (!name.contains(&b',')).then(|| name.to_vec())
            },
        };
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        write(dir, "x", b"a").unwrap();
        assert_eq!(read_with(dir, "x", &[list]).unwrap().unwrap(), b"[a]");
        write_with(dir, "x", b"[b]", &[list]).unwrap();
        assert_eq!(read(dir, "x").unwrap().unwrap(), b"b");
        write_with(dir, "x", b"[a,b]", &[list]).unwrap();
        assert_eq!(read_with(dir, "x", &[list]).unwrap().unwrap(), b"[a,b]");
        let error = read(dir, "x").unwrap_err().to_string();
        assert!(error.contains(concat!("written by Weft ", env!("CARGO_PKG_VERSION"))), "{error}");
    }

    #[test]
    fn renamed_file_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), "x", b"content").unwrap();
        fs::rename(dir.path().join("x"), dir.path().join("y")).unwrap();
        assert!(read(dir.path(), "y").is_err());
    }
}
