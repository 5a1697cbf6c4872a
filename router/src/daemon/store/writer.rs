//! The threads that write to disk, so that a sync never delays the event loop.
//!
//! One thread appends to the journal. Requests that arrive during a sync share the next frame, so a hundred requests at
//! once cause only a few syncs. The other thread replaces whole files and writes checkpoints, so that the journal does
//! not wait for them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use tracing::{error, warn};
use weft_engine::Kind;
use weft_gossip::DiskWrite;

use super::journal::{Journal, write_checkpoint};
use super::{Store, StoreError, envelope, frame};

/// The delay before a failed write is tried again.
const RETRY: Duration = Duration::from_secs(1);

/// The length of a frame's body, in bytes, above which further requests wait for the next frame. A sync of this size
/// takes no longer than an empty one.
const MAX_BODY: usize = 256 << 10;

const THREAD_ENDED: &str =
    "the storage thread has ended, so the node's state is no longer saved: restart weft";

/// A confirmation that all writes of a kind up to a token are on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::daemon) struct SavedUpTo {
    pub(in crate::daemon) kind: Kind,
    pub(in crate::daemon) token: u64,
}

/// The result of one or more writes.
#[derive(Debug)]
pub(in crate::daemon) enum WriteResult {
    /// The writes are on disk. They were written atomically.
    Saved(Vec<SavedUpTo>),
    /// A write failed. It is tried again until it succeeds.
    Failed {
        /// The kind of the write. All kinds in the journal fail together, as [`Kind::Gossip`].
        kind: Kind,
        error: StoreError,
    },
}

/// A request to write to disk.
#[derive(Debug)]
pub(in crate::daemon) struct WriteRequest {
    pub(in crate::daemon) kind: Kind,
    /// The number by which [`SavedUpTo`] confirms the write.
    pub(in crate::daemon) token: u64,
    pub(in crate::daemon) content: DiskWrite,
}

enum JournalRequest {
    Append(Vec<WriteRequest>),
    Checkpoint(Vec<(Kind, Vec<u8>)>),
}

enum FileRequest {
    Replace { kind: Kind, token: u64, bytes: Vec<u8> },
    Checkpoint { generation: u64, all: Vec<(Kind, Vec<u8>)> },
}

type OnResult = Arc<dyn Fn(WriteResult) + Send + Sync>;

/// The handle of the threads that write to disk.
///
/// Writes to the journal keep their order, and those of one request are atomic. For a kind with its own file, only the
/// newest waiting write is executed, because each one contains the complete content. It confirms the older ones as
/// well.
#[derive(Debug)]
pub(in crate::daemon) struct Writer {
    journal: mpsc::Sender<JournalRequest>,
    files: mpsc::Sender<FileRequest>,
    threads: [thread::JoinHandle<()>; 2],
}

impl Writer {
    /// Starts the threads. They call `on_result` after each write.
    pub(in crate::daemon) fn start(
        store: &Store,
        journal: Journal,
        on_result: impl Fn(WriteResult) + Send + Sync + 'static,
    ) -> Self {
        let on_result: OnResult = Arc::new(on_result);
        let (to_journal, journal_queue) = mpsc::channel();
        let (to_files, files_queue) = mpsc::channel();
        let start = |name: &str, run: Box<dyn FnOnce() + Send>| {
            let started = thread::Builder::new().name(name.into()).spawn(run);
            started.expect("invariant: a thread can be started at launch")
        };
        let dir = store.dir().to_path_buf();
        let appender = Appender {
            journal,
            checkpoints: to_files.clone(),
            on_result: on_result.clone(),
            body: Vec::new(),
            unconfirmed: Vec::new(),
        };
        let threads = [
            start("weft-journal", Box::new(move || appender.run(&journal_queue))),
            start("weft-files", Box::new(move || replace_files(&dir, &files_queue, &on_result))),
        ];
        Self { journal: to_journal, files: to_files, threads }
    }

    /// Requests writes. `on_result` reports when they are on disk. Those of the journal are written atomically.
    pub(in crate::daemon) fn save(&self, writes: Vec<WriteRequest>) {
        let (journal, files): (Vec<_>, Vec<_>) =
            writes.into_iter().partition(|write| write.kind.in_journal());
        let mut gone = false;
        if !journal.is_empty() {
            gone |= self.journal.send(JournalRequest::Append(journal)).is_err();
        }
        for WriteRequest { kind, token, content } in files {
            let (DiskWrite::Snapshot(bytes) | DiskWrite::Append(bytes)) = content;
            gone |= self.files.send(FileRequest::Replace { kind, token, bytes }).is_err();
        }
        if gone {
            error!("{THREAD_ENDED}");
        }
    }

    /// Starts a new journal with a checkpoint. `all` is the complete state after all writes that were requested so far.
    pub(in crate::daemon) fn checkpoint(&self, all: Vec<(Kind, Vec<u8>)>) {
        if self.journal.send(JournalRequest::Checkpoint(all)).is_err() {
            error!("{THREAD_ENDED}");
        }
    }

    /// Executes the remaining requests and ends the threads. A write that fails now is not tried again.
    pub(in crate::daemon) fn finish(self) {
        drop((self.journal, self.files));
        for thread in self.threads {
            if thread.join().is_err() {
                error!("a storage thread panicked");
            }
        }
    }
}

/// The state of the thread that appends to the journal.
struct Appender {
    journal: Journal,
    checkpoints: mpsc::Sender<FileRequest>,
    on_result: OnResult,
    /// The body of the next frame.
    body: Vec<u8>,
    /// The confirmations to send when that frame is on disk.
    unconfirmed: Vec<SavedUpTo>,
}

impl Appender {
    fn run(mut self, queue: &mpsc::Receiver<JournalRequest>) {
        while let Ok(first) = queue.recv() {
            let mut next = Some(first);
            while let Some(message) = next.take() {
                match message {
                    JournalRequest::Append(writes) => self.collect(writes),
                    JournalRequest::Checkpoint(all) => {
                        // The checkpoint contains the collected writes, so the old journal must contain them too.
                        self.append(queue);
                        if self.unconfirmed.is_empty() {
                            self.rotate(all);
                        }
                    }
                }
                if self.body.len() < MAX_BODY {
                    next = queue.try_recv().ok();
                }
            }
            self.append(queue);
        }
        // With an empty frame at the end, later damage to the last real frame is recognised as such, and not taken for
        // an interrupted write.
        if let Err(e) = self.journal.append(&[]) {
            warn!(error = %e, "cannot close the journal");
        }
    }

    fn collect(&mut self, writes: Vec<WriteRequest>) {
        for WriteRequest { kind, token, content } in writes {
            if frame::put_entry(&mut self.body, kind, &content).is_none() {
                error!(?kind, "a change is too large and was not saved");
            }
            match self.unconfirmed.iter_mut().find(|saved| saved.kind == kind) {
                Some(saved) => saved.token = saved.token.max(token),
                None => self.unconfirmed.push(SavedUpTo { kind, token }),
            }
        }
    }

    /// Appends the collected writes. Tries again until it succeeds or the daemon stops.
    fn append(&mut self, queue: &mpsc::Receiver<JournalRequest>) {
        while !self.unconfirmed.is_empty() {
            match self.journal.append(&self.body) {
                Ok(()) => {
                    self.body.clear();
                    (self.on_result)(WriteResult::Saved(std::mem::take(&mut self.unconfirmed)));
                }
                Err(error) => {
                    (self.on_result)(WriteResult::Failed { kind: Kind::Gossip, error });
                    match queue.recv_timeout(RETRY) {
                        Ok(JournalRequest::Append(writes)) => self.collect(writes),
                        // The disk is probably full. The next checkpoint will contain this state as well.
                        Ok(JournalRequest::Checkpoint(_)) => {}
                        Err(mpsc::RecvTimeoutError::Timeout) => {}
                        Err(mpsc::RecvTimeoutError::Disconnected) => return,
                    }
                }
            }
        }
    }

    fn rotate(&mut self, all: Vec<(Kind, Vec<u8>)>) {
        match self.journal.rotate() {
            Ok(generation) => {
                // The other thread outlives this one.
                let _ = self.checkpoints.send(FileRequest::Checkpoint { generation, all });
            }
            Err(e) => warn!(error = %e, "cannot start a new journal, so the current one keeps \
                 growing"),
        }
    }
}

/// Runs the thread that replaces whole files and writes checkpoints.
fn replace_files(dir: &Path, queue: &mpsc::Receiver<FileRequest>, on_result: &OnResult) {
    // The token and the content of the newest waiting write of each kind. It confirms the older writes as well.
    let mut waiting: BTreeMap<Kind, (u64, Vec<u8>)> = BTreeMap::new();
    loop {
        let next = if waiting.is_empty() {
            queue.recv().map_err(|_| mpsc::RecvTimeoutError::Disconnected)
        } else {
            queue.recv_timeout(RETRY)
        };
        if matches!(next, Err(mpsc::RecvTimeoutError::Disconnected)) {
            return;
        }
        let mut checkpoint = None;
        for message in next.into_iter().chain(queue.try_iter()) {
            match message {
                FileRequest::Replace { kind, token, bytes } => {
                    waiting.insert(kind, (token, bytes));
                }
                // A newer checkpoint replaces an older one.
                FileRequest::Checkpoint { generation, all } => checkpoint = Some((generation, all)),
            }
        }
        waiting.retain(|&kind, (token, bytes)| {
            let result = envelope::write(dir, kind.file_name(), bytes);
            let must_retry = result.is_err();
            on_result(match result {
                Ok(()) => WriteResult::Saved(vec![SavedUpTo { kind, token: *token }]),
                Err(error) => WriteResult::Failed { kind, error },
            });
            must_retry
        });
        if let Some((generation, all)) = checkpoint
            && let Err(e) = write_checkpoint(dir, generation, &all)
        {
            // Nothing is lost: both journals are kept until a later checkpoint succeeds.
            warn!(error = %e, "cannot write a checkpoint, so the old journals are kept");
        }
    }
}
