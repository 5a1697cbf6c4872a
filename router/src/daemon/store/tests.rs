//! Tests of the data directory on real files: with killed processes, damaged bytes and a full disk.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::mpsc;

use weft_gossip::DiskWrite;

use super::*;

#[test]
fn identity_is_created_once_and_readable_by_its_owner_only() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("new");
    let first = Store::open(&path).unwrap().identity().unwrap().name();
    let store = Store::open(&path).unwrap();
    assert_eq!(store.identity().unwrap().name(), first);
    let mode = fs::metadata(path.join("identity")).unwrap().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn second_daemon_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let _held = Store::open(dir.path()).unwrap();
    assert!(matches!(Store::open(dir.path()), Err(StoreError::Locked { .. })));
}

#[test]
fn damaged_identity_is_reported_and_not_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    store.identity().unwrap();
    let path = dir.path().join("identity");
    let mut bytes = fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&path, &bytes).unwrap();
    let error = store.identity().unwrap_err();
    assert!(error.to_string().contains("identity is damaged"), "{error}");
    assert_eq!(fs::read(&path).unwrap(), bytes);
}

fn append(text: &str) -> Vec<u8> {
    let mut body = Vec::new();
    frame::put_entry(&mut body, Kind::Gossip, &DiskWrite::Append(text.as_bytes().to_vec()))
        .unwrap();
    body
}

/// Returns the words of the checkpoint and those appended after it.
fn words_of(recovered: &Recovered) -> Vec<String> {
    let Some(saved) = recovered.saved.get(&Kind::Gossip) else { return Vec::new() };
    let first = String::from_utf8(saved.snapshot.clone()).unwrap();
    let text = |bytes: &Vec<u8>| String::from_utf8(bytes.clone()).unwrap();
    let first = first.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    first.into_iter().chain(saved.appended.iter().map(text)).collect()
}

fn checkpoint(dir: &Path, generation: u64, words: &[String]) {
    let all = vec![(Kind::Gossip, words.join(" ").into_bytes())];
    journal::write_checkpoint(dir, generation, &all).unwrap();
}

/// Writes nine words: three before, between and after two checkpoints. Returns them.
fn fill(dir: &Path) -> Vec<String> {
    let (mut journal, _) = Journal::recover(dir).unwrap();
    let mut words = Vec::new();
    for round in 0..3 {
        if round > 0 {
            let generation = journal.rotate().unwrap();
            checkpoint(dir, generation, &words);
        }
        for n in 0..3 {
            words.push(format!("w{round}{n}"));
            journal.append(&append(words.last().unwrap())).unwrap();
        }
    }
    words
}

fn files(dir: &Path) -> Vec<String> {
    let mut names: Vec<String> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn appended_entries_survive_restarts_and_checkpoints() {
    let dir = tempfile::tempdir().unwrap();
    let words = fill(dir.path());
    let (_, recovered) = Journal::recover(dir.path()).unwrap();
    assert_eq!(words_of(&recovered), words);
    assert!(recovered.notes.is_empty());
    assert_eq!(
        files(dir.path()),
        ["checkpoint-00000002", "checkpoint-00000003", "journal-00000002", "journal-00000003"]
    );
}

#[test]
fn crash_before_a_checkpoint_is_written_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let words = fill(dir.path());
    fs::remove_file(dir.path().join("checkpoint-00000003")).unwrap();
    assert_eq!(words_of(&Journal::recover(dir.path()).unwrap().1), words);
    // The same is true if the new journal is still empty.
    let mut journal = Journal::recover(dir.path()).unwrap().0;
    journal.rotate().unwrap();
    fs::write(dir.path().join("journal-00000004"), b"").unwrap();
    assert_eq!(words_of(&Journal::recover(dir.path()).unwrap().1), words);
}

#[test]
fn damaged_checkpoint_is_reported_and_older_files_are_used() {
    let dir = tempfile::tempdir().unwrap();
    let words = fill(dir.path());
    let path = dir.path().join("checkpoint-00000003");
    let mut bytes = fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&path, bytes).unwrap();
    let (_, recovered) = Journal::recover(dir.path()).unwrap();
    assert_eq!(words_of(&recovered), words);
    assert!(
        recovered.notes[0].cause.contains("checkpoint-00000003 is damaged"),
        "{:?}",
        recovered.notes
    );
}

#[test]
fn incomplete_last_entry_is_reported_and_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let words = fill(dir.path());
    let path = dir.path().join("journal-00000003");
    let bytes = fs::read(&path).unwrap();
    fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
    let (mut journal, recovered) = Journal::recover(dir.path()).unwrap();
    assert_eq!(words_of(&recovered), words[..8]);
    assert!(recovered.notes[0].cause.contains("incomplete entry"), "{:?}", recovered.notes);
    journal.append(&append("again")).unwrap();
    let (_, recovered) = Journal::recover(dir.path()).unwrap();
    assert_eq!((words_of(&recovered).len(), words_of(&recovered)[8].as_str()), (9, "again"));
    assert!(recovered.notes.is_empty());
}

#[test]
fn any_changed_byte_is_reported_or_irrelevant() {
    let original = tempfile::tempdir().unwrap();
    let words = fill(original.path());
    for file in files(original.path()) {
        let good = fs::read(original.path().join(&file)).unwrap();
        for at in 0..good.len() {
            let dir = tempfile::tempdir().unwrap();
            for other in files(original.path()) {
                fs::copy(original.path().join(&other), dir.path().join(&other)).unwrap();
            }
            let mut bad = good.clone();
            bad[at] ^= 0x10;
            fs::write(dir.path().join(&file), &bad).unwrap();
            match Journal::recover(dir.path()) {
                Ok((_, recovered)) => {
                    let read = words_of(&recovered);
                    assert!(words.starts_with(&read) && read.len() >= 8, "{file} {at}: {read:?}");
                    // A missing word is reported. Damage to the spare files is not even noticed.
                    assert!(read == words || !recovered.notes.is_empty(), "{file} {at}");
                }
                Err(StoreError::Damaged { path, .. }) => {
                    assert!(path.ends_with(&file), "{file} {at}");
                    assert_eq!(fs::read(dir.path().join(&file)).unwrap(), bad, "it is kept");
                }
                Err(e) => panic!("{file} {at}: {e}"),
            }
        }
    }
}

#[test]
fn missing_journal_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path());
    fs::remove_file(dir.path().join("journal-00000003")).unwrap();
    assert!(matches!(Journal::recover(dir.path()), Err(StoreError::Damaged { .. })));
}

fn write(token: u64, text: &str) -> WriteRequest {
    WriteRequest { kind: Kind::Gossip, token, content: DiskWrite::Append(text.as_bytes().to_vec()) }
}

/// Starts a writer. Returns it with its results.
fn writer(dir: &Path) -> (Store, Writer, mpsc::Receiver<WriteResult>) {
    let store = Store::open(dir).unwrap();
    let (journal, _) = store.recover().unwrap();
    let (sender, outcomes) = mpsc::channel();
    let writer = Writer::start(&store, journal, move |outcome| drop(sender.send(outcome)));
    (store, writer, outcomes)
}

#[test]
fn each_kind_outside_the_journal_has_its_own_file() {
    let dir = tempfile::tempdir().unwrap();
    let (store, writer, outcomes) = writer(dir.path());
    let files: Vec<Kind> = Kind::ALL.into_iter().filter(|kind| !kind.in_journal()).collect();
    for kind in &files {
        let content = DiskWrite::Snapshot(format!("{kind:?}").into_bytes());
        writer.save(vec![WriteRequest { kind: *kind, token: 1, content }]);
    }
    writer.finish();
    assert_eq!(outcomes.iter().count(), files.len());
    for kind in files {
        assert_eq!(
            envelope::read(store.dir(), kind.file_name()).unwrap(),
            Some(format!("{kind:?}").into_bytes())
        );
    }
}

#[test]
fn writer_keeps_the_order_confirms_all_writes_and_shares_syncs() {
    let dir = tempfile::tempdir().unwrap();
    let (store, writer, outcomes) = writer(dir.path());
    for token in 1..=200 {
        writer.save(vec![write(token, &token.to_string())]);
        if token == 100 {
            let all: Vec<String> = (1..=100).map(|n: u64| n.to_string()).collect();
            writer.checkpoint(vec![(Kind::Gossip, all.join(" ").into_bytes())]);
        }
        let bytes = token.to_string().into_bytes();
        let content = DiskWrite::Snapshot(bytes);
        writer.save(vec![WriteRequest { kind: Kind::Targets, token, content }]);
    }
    writer.finish();
    let mut newest: [u64; 2] = [0; 2];
    let mut syncs = 0;
    for outcome in outcomes {
        let WriteResult::Saved(all) = outcome else { panic!("{outcome:?}") };
        for SavedUpTo { kind, token } in all {
            let place = usize::from(kind == Kind::Targets);
            assert!(token > newest[place]);
            newest[place] = token;
            syncs += 1 - place;
        }
    }
    assert_eq!(newest, [200, 200]);
    assert!(syncs < 200, "{syncs} syncs for 200 writes");
    let expected: Vec<String> = (1..=200).map(|n: u64| n.to_string()).collect();
    assert_eq!(words_of(&store.recover().unwrap().1), expected);
    assert_eq!(store.load_json::<u64>(Kind::Targets).unwrap(), Some(200));
    assert!(dir.path().join("checkpoint-00000002").exists());
}

struct TinyDisk(tempfile::TempDir);

impl TinyDisk {
    fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for TinyDisk {
    fn drop(&mut self) {
        // If this fails, the file system disappears with its namespace.
        let _ = nix::mount::umount2(self.path(), nix::mount::MntFlags::MNT_DETACH);
    }
}

/// Mounts a file system of 64 KiB in a new mount namespace of this thread. Needs root.
fn tiny_disk() -> TinyDisk {
    use nix::mount::{MsFlags, mount};
    let dir = tempfile::tempdir().unwrap();
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS)
        .expect("a mount namespace can be made: CAP_SYS_ADMIN");
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).expect("CAP_SYS_ADMIN");
    mount(Some("tmpfs"), dir.path(), Some("tmpfs"), MsFlags::empty(), Some("size=64k"))
        .expect("tmpfs can be mounted");
    TinyDisk(dir)
}

#[test]
#[ignore = "needs root"]
fn writes_that_fail_on_a_full_disk_succeed_when_there_is_room() {
    let dir = tiny_disk();
    let ballast = dir.path().join("ballast");
    let (store, writer, outcomes) = writer(dir.path());
    writer.save(vec![write(1, "before")]);
    assert!(matches!(outcomes.recv().unwrap(), WriteResult::Saved(_)));
    let _ = fs::write(&ballast, vec![1; 1 << 20]);
    let long = "x".repeat(8 << 10);
    writer.save(vec![write(2, &long)]);
    let WriteResult::Failed { kind: Kind::Gossip, error } = outcomes.recv().unwrap() else {
        panic!("nothing was written")
    };
    assert!(error.to_string().contains("No space left"), "{error}");
    // A daemon that starts now finds all confirmed writes, and no damage.
    assert_eq!(words_of(&store.recover().unwrap().1), ["before"]);
    writer.save(vec![write(3, "after")]);
    fs::remove_file(&ballast).unwrap();
    let saved = outcomes.iter().find_map(|outcome| match outcome {
        WriteResult::Saved(all) => Some(all),
        WriteResult::Failed { .. } => None,
    });
    assert_eq!(saved.unwrap(), [SavedUpTo { kind: Kind::Gossip, token: 3 }]);
    writer.finish();
    assert_eq!(words_of(&store.recover().unwrap().1), ["before", long.as_str(), "after"]);
}

#[test]
#[ignore = "needs root"]
fn spare_generation_is_deleted_when_the_disk_is_full() {
    let dir = tiny_disk();
    let (mut journal, _) = Journal::recover(dir.path()).unwrap();
    let words: Vec<String> = (0..3).map(|n| format!("{n}{}", "x".repeat(12 << 10))).collect();
    for (word, generation) in words.iter().zip(2..) {
        journal.append(&append(word)).unwrap();
        assert_eq!(journal.rotate().unwrap(), generation);
        checkpoint(dir.path(), generation, &["all".to_owned()]);
    }
    let mut grown = 0;
    while journal.append(&append(&words[0])).is_ok() {
        grown += 1;
    }
    assert!(grown >= 3, "{grown}: only 28 KiB are left beside the spare generation");
    assert!(!dir.path().join("checkpoint-00000003").exists());
    assert_eq!(words_of(&Journal::recover(dir.path()).unwrap().1).len(), 1 + grown);
}

/// The variable with the data directory of [`write_until_killed`].
const WRITER_DIR: &str = "WEFT_TEST_STORE_WRITER_DIR";

/// Writes numbers until the process is killed, and prints each confirmed one.
#[test]
#[ignore = "run by killed_process_loses_no_confirmed_write"]
fn write_until_killed() {
    let dir = std::env::var_os(WRITER_DIR).expect("another test starts this one");
    let (_store, writer, outcomes) = writer(Path::new(&dir));
    let first = words_of(&Journal::recover(Path::new(&dir)).unwrap().1).len() as u64;
    for token in first.. {
        writer.save(vec![write(token, &token.to_string())]);
        if token % 7 == 0 {
            let all: Vec<String> = (0..=token).map(|n| n.to_string()).collect();
            writer.checkpoint(vec![(Kind::Gossip, all.join(" ").into_bytes())]);
        }
        let WriteResult::Saved(_) = outcomes.recv().unwrap() else { panic!("a write failed") };
        println!("confirmed {token}");
    }
}

#[test]
fn killed_process_loses_no_confirmed_write() {
    use std::io::{BufRead, BufReader};
    let dir = tempfile::tempdir().unwrap();
    for round in 0..20_usize {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "daemon::store::tests::write_until_killed"]);
        command.args(["--ignored", "--nocapture"]);
        command.env(WRITER_DIR, dir.path()).stdout(std::process::Stdio::piped()).process_group(0);
        let mut process = command.spawn().unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let confirmed = |line: io::Result<String>| {
            line.unwrap().rsplit_once("confirmed ").map(|(_, n)| n.parse::<u64>().unwrap())
        };
        let mut last = lines.by_ref().filter_map(confirmed).nth(round * 2).unwrap();
        process.kill().unwrap();
        last = lines.filter_map(confirmed).last().unwrap_or(last);
        process.wait().unwrap();
        let read = words_of(&Journal::recover(dir.path()).unwrap().1);
        let expected: Vec<String> = (0..read.len()).map(|n| n.to_string()).collect();
        assert_eq!(read, expected);
        assert!(read.len() as u64 > last, "{} of {last}", read.len());
    }
}
