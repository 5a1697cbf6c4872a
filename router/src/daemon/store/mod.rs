//! The data directory, which contains the state that survives a restart of the daemon.
//!
//! | file | content | written |
//! |---|---|---|
//! | `lock` | nothing; locked while a daemon runs | at start |
//! | `identity` | the seed of the Ed25519 key, mode 0600 | once |
//! | `checkpoint-N`, `journal-N` | the gossip node (own ranges, allocations, record versions) and the Pods' interfaces | before any message or reply that depends on it is sent |
//! | the same files | policies, namespaces and Pods that other nodes published | with a delay; one changed record costs one append |
//! | `targets` | the targets, as JSON | before the reply to `connect` |
//! | `kubernetes` | namespaces, policies and this node's Pods from the Kubernetes API, and the peers that its Nodes name, as JSON | with a delay |
//! | `kubernetes-changes` | what has changed since `kubernetes` was written, as JSON | in its place, while that is little |
//! | `membership` | the accepted authorities and the node's certificates, as JSON | when they change |
//! | `permits` | the permits with which the node may admit others, as JSON | before a new node gets its certificate |
//! | `admissions` | the nodes that it has admitted with reusable tokens, as JSON | the same |
//! | `start` | the number of the last start, its machine and its boot, as JSON | at start |
//! | `peers` | the last known addresses of the other members, as JSON | when they change |
//! | `addresses` | the addresses that Pods which have ended get back, as JSON | when they change |
//! | `networks` | the routes of `weft route add`, and the shared addresses that Pods have taken, as JSON | before the reply to `route add` |
//! | `claims` | the addresses in the host's LANs at which limited members were found or not, as JSON | when they change |
//! | `inheritance` | the shared objects of the former node; empty once the new one knows its mesh | by a reset |
//! | `settings` | the ConfigMap and the Node's labels with which the daemon has last worked, as JSON | when it has shown that |
//! | `flows` | the record of flows, as JSON | at a stop; at most hourly if it has new rows |
//! | `reset` | the new identity and the state that a reset keeps; deleted when the reset is complete | before a reset deletes anything |
//!
//! All files except `lock` and the journals are [`envelope`]s: a header with a checksum, then the content. Each is
//! replaced as a whole: the new content is written to a temporary file and synced, the file is renamed, and the
//! directory is synced. After a crash at any point, the file has either the old or the new content.
//!
//! Each file has a version of its own ([`versions`]). A directory with a file of a newer release is not opened, and one of
//! format 0 is migrated ([`format0`]).
//!
//! State that changes often is in the [`journal`]. An allocation costs one append and one sync, however many addresses
//! are in use, and allocations that arrive during a sync share the next one. An address and its interface are appended
//! in one frame, so after a crash either both exist or neither does. A client that got no reply sends its request
//! again, or detaches the Pod.
//!
//! If the disk is full or read-only, requests for addresses are refused, but nothing is lost: failed writes stay in memory, in their
//! order, and are tried again every second.

mod envelope;
pub(super) mod format0;
mod frame;
mod future;
mod inspect;
mod journal;
mod reset;
mod sync_journal;
mod versions;
mod writer;

#[cfg(test)]
mod tests;

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use serde::Serialize;
use serde::de::DeserializeOwned;
use weft_api::diagnosis::Diagnosis;
use weft_crypto::Identity;
use weft_engine::Kind;

use crate::daemon::random::random;
pub(super) use future::check_versions;
pub(super) use inspect::{check_owner, check_unlocked, inspect, saved_trust};
pub(super) use journal::{Journal, Recovered};
pub(super) use reset::read_inheritance;
pub use sync_journal::SyncJournal;
pub(super) use writer::{SavedUpTo, WriteRequest, WriteResult, Writer};

/// The file with the seed of the node's key.
const IDENTITY: &str = "identity";

/// The file with the permits with which the node may admit others.
pub(super) const PERMITS: &str = "permits";

/// The file with the nodes that it has admitted with reusable tokens.
pub(super) const ADMISSIONS: &str = "admissions";

/// The file with the last good settings of a node of Kubernetes.
pub(super) const SETTINGS: &str = "settings";

/// The file with the record of flows.
pub(super) const FLOWS: &str = "flows";

/// The advice about damage that the daemon found at its start, and could do without.
const CHECK_DISK: &str = "check the disk, then restart weft to end this warning";

/// The data directory cannot be used. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.diagnosis())]
pub enum StoreError {
    /// The directory belongs to another user.
    Owner {
        /// The directory.
        path: PathBuf,
        /// The user ID of its owner.
        owner: u32,
        /// The user ID of the daemon.
        us: u32,
    },
    /// Another daemon uses the directory.
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// A file is damaged.
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        problem: &'static str,
        /// The data directory.
        dir: PathBuf,
    },
    /// A newer release wrote a file in a form that this one cannot read.
    Newer {
        /// The file.
        path: PathBuf,
        /// The release that wrote it.
        writer: String,
        /// The part of its form that is unknown here.
        format: String,
    },
    /// An operation on a file failed.
    Io {
        /// The operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
}

impl StoreError {
    /// Returns a function that converts the error of an operation on a file.
    fn io(action: &'static str, path: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |source| Self::Io { action, path: path.to_path_buf(), source }
    }

    /// Returns the error for a damaged file of the data directory `dir`.
    fn damaged(dir: &Path, file: &str, problem: &'static str) -> Self {
        Self::Damaged { path: dir.join(file), problem, dir: dir.to_path_buf() }
    }

    fn diagnosis(&self) -> Diagnosis {
        let unusable = |path: &Path, state: &str, fix| {
            let cause = format!("data directory {} is {state}", path.display());
            Diagnosis::new(cause).advise(fix).advise("set another --data-dir")
        };
        match self {
            Self::Owner { path, owner, us } => {
                let state = format!("owned by uid {owner}, but the daemon runs as uid {us}");
                unusable(path, &state, "change its owner")
            }
            Self::Locked { path } => unusable(path, "in use by another weft daemon", "stop it"),
            Self::Damaged { path, problem, dir } => {
                Diagnosis::new(format!("{} is damaged ({problem})", path.display())).advise(
                    format!(
                        "run `weft reset --force --data-dir {}` to start as a new node, then \
                         `weft member remove NODE` with the old name on another node, in a locked mesh with \
                         --secret-file FILE",
                        weft_input::for_shell(dir.display())
                    ),
                )
            }
            Self::Newer { path, writer, format } => Diagnosis::new(format!(
                "{} was written by {writer} ({format}), and this is Weft {}: nothing is wrong with \
                 the data directory, and nothing was changed",
                path.display(),
                env!("CARGO_PKG_VERSION")
            ))
            .advise("run that version or a later one"),
            Self::Io { action, path, source } => {
                Diagnosis::new(format!("cannot {action} {}: {source}", path.display()))
            }
        }
    }
}

impl From<StoreError> for Diagnosis {
    fn from(error: StoreError) -> Self {
        error.diagnosis()
    }
}

/// An open data directory. It is locked until this is dropped.
#[derive(Debug)]
pub(super) struct Store {
    dir: PathBuf,
    _lock: Flock<File>,
}

impl Store {
    /// Opens and locks the directory, checks the versions of its files, and finishes an interrupted reset. Creates the
    /// directory (mode 0700) if it does not exist.
    pub(super) fn open(dir: &Path) -> Result<Self, StoreError> {
        if !dir.exists() {
            let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
            created.map_err(StoreError::io("create", dir))?;
        }
        check_owner(dir)?;
        let path = dir.join("lock");
        let file = match open_private(&path) {
            // A lock needs no write access.
            Err(e) if e.kind() == io::ErrorKind::ReadOnlyFilesystem => File::open(&path),
            opened => opened,
        };
        let file = file.map_err(StoreError::io("open", &path))?;
        let lock = Flock::lock(file, FlockArg::LockExclusiveNonblock)
            .map_err(|_| StoreError::Locked { path: dir.to_path_buf() })?;
        let store = Self { dir: dir.to_path_buf(), _lock: lock };
        check_versions(dir)?;
        store.finish_reset()?;
        Ok(store)
    }

    /// Returns whether a node has ever started with this directory.
    pub(super) fn has_identity(dir: &Path) -> bool {
        dir.join(IDENTITY).exists()
    }

    /// Returns the time at which the inode of the identity's file last changed, in seconds and nanoseconds.
    pub(super) fn identity_changed(&self) -> Option<(i64, i64)> {
        fs::metadata(self.dir.join(IDENTITY)).ok().map(|file| (file.ctime(), file.ctime_nsec()))
    }

    /// Returns the node's identity. On the first start, creates and saves one.
    pub(super) fn identity(&self) -> Result<Identity, StoreError> {
        if let Some(identity) = read_identity(&self.dir)? {
            return Ok(identity);
        }
        let identity = Identity::from_seed(random());
        self.save_identity(&identity)?;
        Ok(identity)
    }

    /// Writes the identity of a new node. It is on disk when this returns.
    pub(super) fn save_identity(&self, identity: &Identity) -> Result<(), StoreError> {
        envelope::write(&self.dir, IDENTITY, identity.seed())
    }

    /// Reads the state from the journal, and opens the journal for writing.
    pub(super) fn recover(&self) -> Result<(Journal, Recovered), StoreError> {
        Journal::recover(&self.dir)
    }

    /// Reads a file that the node can do without. If it is damaged, adds a warning with `consequence` to `notes`.
    pub(super) fn load_cache<T: DeserializeOwned>(
        &self,
        kind: Kind,
        consequence: &str,
        notes: &mut Vec<Diagnosis>,
    ) -> Result<Option<T>, StoreError> {
        match self.load_json(kind) {
            Err(StoreError::Damaged { path, problem, .. }) => {
                let cause = format!("{} was damaged ({problem}), so {consequence}", path.display());
                notes.push(Diagnosis::new(cause).advise(CHECK_DISK));
                Ok(None)
            }
            loaded => loaded,
        }
    }

    /// Writes the file of a kind as JSON. It is on disk when this returns.
    pub(super) fn save_json(&self, kind: Kind, value: &impl Serialize) -> Result<(), StoreError> {
        write_json(&self.dir, kind.file_name(), value)
    }

    /// Reads the file of a kind and decodes it from JSON. Returns `None` if it was never written.
    pub(super) fn load_json<T: DeserializeOwned>(
        &self,
        kind: Kind,
    ) -> Result<Option<T>, StoreError> {
        read_json(&self.dir, kind.file_name())
    }

    /// Returns the error for state that has a valid checksum, but cannot be decoded.
    pub(super) fn invalid_json(&self, kind: Kind) -> StoreError {
        invalid_json(&self.dir, kind)
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }
}

/// Returns the error for state that cannot be decoded, without an open [`Store`].
pub(super) fn invalid_json(dir: &Path, kind: Kind) -> StoreError {
    let file = if kind.in_journal() { "journal" } else { kind.file_name() };
    StoreError::damaged(dir, file, "invalid JSON")
}

/// Opens a file for writing, and keeps its content. Creates it with mode 0600 if it does not exist.
fn open_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(path)
}

/// Reads the identity of the node with this data directory. Returns `None` if no node has ever started with it.
pub(super) fn read_identity(dir: &Path) -> Result<Option<Identity>, StoreError> {
    let Some(bytes) = envelope::read(dir, IDENTITY)? else { return Ok(None) };
    let seed =
        bytes.try_into().map_err(|_| StoreError::damaged(dir, IDENTITY, "not a 32-byte seed"))?;
    Ok(Some(Identity::from_seed(seed)))
}

/// Writes a file of the data directory as JSON. It is on disk when this returns.
pub(super) fn write_json(dir: &Path, name: &str, value: &impl Serialize) -> Result<(), StoreError> {
    envelope::write(dir, name, &json(value))
}

fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("invariant: maps of strings and numbers are always JSON")
}

/// Reads such a file. Returns `None` if it was never written.
pub(super) fn read_json<T: DeserializeOwned>(
    dir: &Path,
    name: &str,
) -> Result<Option<T>, StoreError> {
    let Some(bytes) = envelope::read(dir, name)? else { return Ok(None) };
    serde_json::from_slice(&bytes)
        .map(Some)
        .map_err(|_| StoreError::damaged(dir, name, "invalid JSON"))
}
