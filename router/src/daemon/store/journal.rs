//! The journal and its checkpoints. Changes are appended to a journal. When it has grown long, a new journal starts,
//! and a checkpoint records the complete state at that point.
//!
//! | file | content |
//! |---|---|
//! | `checkpoint-N` | an [`envelope`] with the complete state at the start of journal N |
//! | `journal-N` | the changes after that, in [`frame`]s |
//!
//! The current state consists of the newest valid checkpoint N and all journals from N on. Without a checkpoint it
//! consists of all journals from 1 on. The previous generation is kept as a spare: if the newest checkpoint is damaged,
//! the previous one and two journals contain the same state.
//!
//! A checkpoint is written after its journal has started, and nothing waits for it. After a crash in between, the
//! previous checkpoint and two journals contain the state. Journal N starts only when all of journal N - 1 is synced.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use weft_api::diagnosis::Diagnosis;
use weft_engine::Kind;
use weft_gossip::{DiskWrite, Level, Saved};

use super::frame::{self, JournalEnd, Marker};
use super::{StoreError, envelope, open_private, versions};
use crate::daemon::random::random;

pub(super) const JOURNAL: &str = "journal-";
pub(super) const CHECKPOINT: &str = "checkpoint-";

/// The problem of a journal that once had at least its header.
const EMPTY: &str = "it is empty or missing, although this node has used it";

/// The state that was read from the journals and their checkpoint.
#[derive(Debug, Default)]
pub(in crate::daemon) struct Recovered {
    pub(in crate::daemon) saved: BTreeMap<Kind, Saved>,
    /// Damage to the files that could be repaired, as warnings for the operator.
    pub(in crate::daemon) notes: Vec<Diagnosis>,
    /// The length of the journals that were read, in bytes.
    pub(in crate::daemon) bytes: u64,
}

impl Recovered {
    /// Applies the entries of a body from the file at `path`.
    ///
    /// # Errors
    /// [`StoreError::Newer`]. The checksum of the body was right, so whatever is unknown in it is no damage.
    fn apply(&mut self, body: &[u8], path: &Path) -> Result<(), StoreError> {
        let entries = frame::entries(body);
        let is_known = entries.is_ok();
        for (kind, content) in entries.unwrap_or_else(|known| known) {
            self.saved.entry(kind).or_default().write(content);
        }
        let writer = self.saved.get(&Kind::Gossip).map(Saved::writer).unwrap_or_default();
        let format = match writer.level {
            level if level > Level::LATEST => format!("feature level {level}"),
            _ if is_known => return Ok(()),
            _ => "a new kind of entry".to_owned(),
        };
        Err(versions::newer(path, &writer.version, format))
    }
}

/// The newest journal, open for writing.
#[derive(Debug)]
pub(in crate::daemon) struct Journal {
    dir: PathBuf,
    generation: u64,
    marker: Marker,
    /// `None` while the disk does not allow writing. Each write tries to open it.
    file: Option<File>,
    /// The offset of the next frame. Bytes after it are the rest of a failed write.
    length: u64,
    /// The number of the next frame.
    number: u64,
}

impl Journal {
    /// Reads the saved state and opens the newest journal for writing. An incomplete frame at its end is removed.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] if a confirmed write cannot be read.
    pub(super) fn recover(dir: &Path) -> Result<(Self, Recovered), StoreError> {
        let (mut journal, recovered) = Self::read(dir)?;
        let has_header = journal.length > 0;
        match journal.open() {
            // Existing Pods need the node, and it has their state.
            Err(error) if has_header && error.kind() == io::ErrorKind::ReadOnlyFilesystem => {}
            Err(source) => {
                return Err(StoreError::Io { action: "open", path: journal.path(), source });
            }
            Ok(_) => {}
        }
        Ok((journal, recovered))
    }

    /// Reads the saved state, and changes nothing. `was_used` says that a daemon is known to have opened the journal.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], also if a used journal is gone. A node that took this for a first start would found a
    /// ring, or assign addresses twice.
    pub(super) fn inspect(dir: &Path, was_used: bool) -> Result<Recovered, StoreError> {
        match Self::read(dir)? {
            (Self { generation: 1, length: 0, .. }, _) if was_used => {
                Err(StoreError::damaged(dir, &name(JOURNAL, 1), EMPTY))
            }
            (_, recovered) => Ok(recovered),
        }
    }

    /// Reads the saved state, and returns it with the newest journal, which is not open yet. Changes nothing.
    fn read(dir: &Path) -> Result<(Self, Recovered), StoreError> {
        let mut recovered = Recovered::default();
        let journals = generations(dir, JOURNAL)?;
        let base = load_checkpoint(dir, &journals, &mut recovered)?;
        let newest = journals.last().copied().unwrap_or(0).max(base).max(1);
        let mut last = None;
        for generation in base.max(1)..=newest {
            let damaged = |problem| StoreError::damaged(dir, &name(JOURNAL, generation), problem);
            let path = dir.join(name(JOURNAL, generation));
            let bytes = match fs::read(&path) {
                Ok(bytes) => bytes,
                // There is no journal on the first start. Later, each journal is created before its checkpoint.
                Err(e) if e.kind() == io::ErrorKind::NotFound && base == 0 && newest == 1 => {
                    Vec::new()
                }
                Err(e) if e.kind() == io::ErrorKind::NotFound => {
                    return Err(damaged("it is missing, although newer files exist"));
                }
                Err(source) => return Err(StoreError::Io { action: "read", path, source }),
            };
            let parsed = frame::parse(generation, &bytes);
            match parsed.end {
                JournalEnd::Incomplete(_) if parsed.valid_len == 0 && generation == base => {
                    return Err(damaged(EMPTY));
                }
                JournalEnd::Complete => {}
                JournalEnd::Incomplete(lost) if generation == newest => {
                    if parsed.valid_len > 0 {
                        recovered.notes.push(Diagnosis::new(format!(
                            "{} ended with {lost} bytes of an incomplete entry, left by a crash or \
                             power failure: the entry was dropped, and nothing depended on it",
                            path.display()
                        )));
                    }
                }
                JournalEnd::Incomplete(_) => {
                    return Err(damaged("it is truncated, although newer files exist"));
                }
                JournalEnd::Damaged(0) => return Err(damaged("wrong header")),
                JournalEnd::Damaged(_) => return Err(damaged("an entry has a wrong checksum")),
            }
            parsed.bodies.iter().try_for_each(|body| recovered.apply(body, &path))?;
            recovered.bytes += bytes.len() as u64;
            let (length, number) = (parsed.valid_len as u64, parsed.bodies.len() as u64 + 1);
            last =
                Some(Self { marker: parsed.marker, length, number, ..Self::new(dir, generation) });
        }
        let journal =
            last.expect("invariant: the loop runs at least once, because newest >= base.max(1)");
        Ok((journal, recovered))
    }

    /// Returns an empty journal that is not open yet.
    fn new(dir: &Path, generation: u64) -> Self {
        let (dir, marker) = (dir.to_path_buf(), Marker::default());
        Self { dir, generation, marker, file: None, length: 0, number: 1 }
    }

    /// Starts an empty journal.
    pub(super) fn create(dir: &Path, generation: u64) -> Result<Self, StoreError> {
        let mut journal = Self::new(dir, generation);
        if let Err(source) = journal.open() {
            // An empty newer journal would turn an incomplete frame at the end of the previous one into an error.
            let _ = fs::remove_file(journal.path());
            return Err(StoreError::Io { action: "create", path: journal.path(), source });
        }
        Ok(journal)
    }

    /// Returns the file. If it is not open yet, opens it and truncates it to its valid length. If that is zero, starts it with
    /// another marker.
    fn open(&mut self) -> io::Result<&File> {
        if let Some(file) = self.file.take() {
            return Ok(self.file.insert(file));
        }
        let file = open_private(&self.path())?;
        file.set_len(self.length)?;
        if self.length == 0 {
            self.marker = random();
            let header = frame::header(self.marker);
            file.write_all_at(&header, 0)?;
            self.length = header.len() as u64;
        }
        file.sync_all()?;
        File::open(&self.dir)?.sync_all()?;
        Ok(self.file.insert(file))
    }

    /// Appends a frame. If this returns `Ok`, the frame is on disk. Otherwise the journal is unchanged, and the next
    /// frame takes the place of the failed one.
    pub(super) fn append(&mut self, body: &[u8]) -> Result<(), StoreError> {
        let result = match self.try_append(body) {
            Err(e) if e.kind() == io::ErrorKind::StorageFull && self.remove_spare() => {
                self.try_append(body)
            }
            result => result,
        };
        result.map_err(|source| {
            // The next frame overwrites the rest of this one anyway. Without this call, a restart would log a warning.
            let _ = self.file.as_ref().map(|file| file.set_len(self.length));
            StoreError::Io { action: "write", path: self.path(), source }
        })
    }

    fn try_append(&mut self, body: &[u8]) -> io::Result<()> {
        let frame = frame::frame(self.marker, self.generation, self.number, body)
            .ok_or_else(|| io::Error::other("too large for one entry"))?;
        let (offset, file) = (self.length, self.open()?);
        file.write_all_at(&frame, offset)?;
        file.sync_data()?;
        self.length += frame.len() as u64;
        self.number += 1;
        Ok(())
    }

    /// Starts the next journal and returns its generation. The caller must then call [`write_checkpoint`].
    pub(super) fn rotate(&mut self) -> Result<u64, StoreError> {
        *self = Self::create(&self.dir, self.generation + 1)?;
        Ok(self.generation)
    }

    fn path(&self) -> PathBuf {
        self.dir.join(name(JOURNAL, self.generation))
    }

    /// Deletes the spare generation, which is only needed if the newest checkpoint is damaged. Returns whether there
    /// was one.
    fn remove_spare(&self) -> bool {
        let newest = generations(&self.dir, CHECKPOINT).ok().and_then(|all| all.last().copied());
        newest.is_some_and(|newest| remove_before(&self.dir, newest))
    }
}

/// Reads the journals and their checkpoint without changing them, to find out whether a newer release wrote them.
pub(super) fn check_versions(dir: &Path) -> Result<(), StoreError> {
    for generation in generations(dir, JOURNAL)? {
        let path = dir.join(name(JOURNAL, generation));
        if let Some((version, writer)) = frame::newer_version(&fs::read(&path).unwrap_or_default())
        {
            return Err(versions::newer(&path, writer, format!("journal version {version}")));
        }
    }
    Journal::read(dir).map(drop)
}

/// Writes `all`, the complete state at the start of that generation's journal. Then deletes the generations that are no
/// longer needed.
pub(super) fn write_checkpoint(
    dir: &Path,
    generation: u64,
    all: &[(Kind, Vec<u8>)],
) -> Result<(), StoreError> {
    let path = name(CHECKPOINT, generation);
    let mut body = Vec::new();
    for (kind, bytes) in all {
        frame::put_entry(&mut body, *kind, &DiskWrite::Snapshot(bytes.clone()))
            .ok_or_else(|| io::Error::other("too large for one entry"))
            .map_err(StoreError::io("write", &dir.join(&path)))?;
    }
    envelope::write(dir, &path, &body)?;
    let older = generations(dir, CHECKPOINT)?.into_iter().rev().find(|other| *other < generation);
    remove_before(dir, older.unwrap_or(0));
    Ok(())
}

/// Loads the newest valid checkpoint and returns its generation. Returns 0 if there is none, and the journals contain
/// the complete state.
fn load_checkpoint(
    dir: &Path,
    journals: &BTreeSet<u64>,
    recovered: &mut Recovered,
) -> Result<u64, StoreError> {
    let mut damage = None;
    for generation in generations(dir, CHECKPOINT)?.into_iter().rev() {
        let file = name(CHECKPOINT, generation);
        match envelope::read(dir, &file) {
            Ok(Some(body)) => {
                recovered.apply(&body, &dir.join(file))?;
                recovered.notes.extend(damage.map(repaired_note));
                return Ok(generation);
            }
            Ok(None) => {}
            Err(e @ StoreError::Damaged { .. }) => damage = damage.or(Some(e)),
            Err(e) => return Err(e),
        }
    }
    match damage {
        Some(e) if !journals.contains(&1) => Err(e),
        damage => {
            recovered.notes.extend(damage.map(repaired_note));
            Ok(0)
        }
    }
}

fn repaired_note(damage: StoreError) -> Diagnosis {
    let StoreError::Damaged { path, problem, .. } = damage else { return damage.into() };
    let path = path.display();
    let cause =
        format!("{path} is damaged ({problem}): older files were used, and nothing is lost");
    Diagnosis::new(cause).advise(super::CHECK_DISK)
}

/// Deletes the checkpoints and journals of all generations before this one. Returns whether there were any.
fn remove_before(dir: &Path, generation: u64) -> bool {
    let mut any = false;
    for prefix in [CHECKPOINT, JOURNAL] {
        let all = generations(dir, prefix).unwrap_or_default();
        for old in all.into_iter().take_while(|other| *other < generation) {
            // A file that remains is ignored at the next start. The next checkpoint tries to delete it again.
            any |= fs::remove_file(dir.join(name(prefix, old))).is_ok();
        }
    }
    any
}

pub(super) fn name(prefix: &str, generation: u64) -> String {
    format!("{prefix}{generation:08}")
}

pub(super) fn generations(dir: &Path, prefix: &str) -> Result<BTreeSet<u64>, StoreError> {
    let fail = StoreError::io("read", dir);
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(dir).map_err(fail)? {
        let file = entry.map_err(fail)?.file_name();
        let number = file.to_str().and_then(|file| file.strip_prefix(prefix));
        found.extend(number.and_then(|number| number.parse::<u64>().ok()));
    }
    Ok(found)
}
