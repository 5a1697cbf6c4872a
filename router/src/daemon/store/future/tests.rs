//! Tests of files from the future.

use std::collections::BTreeMap;
use std::fs;

use weft_gossip::DiskWrite;

use super::super::journal::{Journal, write_checkpoint};
use super::super::{Store, frame, versions};
use super::*;

fn contents(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
    entries
        .map(|it| (it.file_name().into_string().unwrap(), fs::read(it.path()).unwrap()))
        .collect()
}

/// Returns a directory with every file, and a journal that a start would truncate.
fn complete_directory() -> tempfile::TempDir {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let store = Store::open(dir).unwrap();
    store.identity().unwrap();
    let files = Kind::ALL.into_iter().filter(|kind| !kind.in_journal()).map(Kind::file_name);
    for name in files.chain([ADMISSIONS, PERMITS, SETTINGS, reset::NAME]) {
        envelope::write(dir, name, b"{}").unwrap();
    }
    let generation = store.recover().unwrap().0.rotate().unwrap();
    write_checkpoint(dir, generation, &[]).unwrap();
    let journal = dir.join("journal-00000002");
    fs::write(&journal, [fs::read(&journal).unwrap(), b"torn".to_vec()].concat()).unwrap();
    temporary
}

#[track_caller]
fn assert_refused(dir: &Path, file: &str, writer: &str) {
    let before = contents(dir);
    let text = Store::open(dir).unwrap_err().to_string();
    assert!(text.contains(&format!("{file} was written by {writer} (")), "{text}");
    assert!(text.contains("nothing is wrong") && !text.contains("damaged"), "{text}");
    assert!(contents(dir) == before, "{file}: the directory has changed");
}

#[test]
fn any_file_from_the_future_names_its_writer_and_nothing_changes() {
    let temporary = complete_directory();
    let dir = temporary.path();
    let mut files = contents(dir);
    files.remove("lock");
    assert_eq!(files.len(), 18, "{:?}", files.keys());
    for (name, bytes) in files {
        let (line, rest) = bytes.split_at(bytes.iter().position(|byte| *byte == b'\n').unwrap());
        let line = str::from_utf8(line)
            .unwrap()
            .replace("file 1", &format!("file {}", versions::migrations(&name).len() + 2))
            .replace("journal 2", "journal 3");
        for (word, writer) in
            [(" 0.9.1", "Weft 0.9.1"), ("", "a newer Weft"), (" \x1b[2J", "a newer Weft")]
        {
            fs::write(dir.join(&name), [line.as_bytes(), word.as_bytes(), rest].concat()).unwrap();
            assert_refused(dir, &name, writer);
        }
        fs::write(dir.join(&name), bytes).unwrap();
    }
}

#[test]
fn unknown_kind_of_entry_is_no_damage() {
    let dir = tempfile::tempdir().unwrap();
    drop(Store::open(dir.path()).unwrap());
    let mut body = Vec::new();
    frame::put_entry(&mut body, Kind::Attachments, &DiskWrite::Append(b"[]".to_vec())).unwrap();
    body[0] = 200;
    Journal::recover(dir.path()).unwrap().0.append(&body).unwrap();
    assert_refused(dir.path(), "journal-00000001", "a newer Weft");
}

#[test]
fn unknown_file_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("cache"), "weft-file 7 cache 0.9.1\n").unwrap();
    Store::open(dir.path()).unwrap().recover().unwrap();
}
