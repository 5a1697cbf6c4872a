//! Writes state to disk, delays replies until it is there, and handles failed writes.

use std::collections::VecDeque;

use tracing::{error, info, warn};
use weft_api::diagnosis::Diagnosis;
use weft_api::error::ErrorBody;
use weft_gossip::{DiskWrite, Node, Persist, Time};

use super::orders::Orders;
use super::output::{Caller, HeldReply, Output};
use super::pods::Pods;
use crate::errors::not_ready;
use crate::saved::{Kind, SavedTargets};

/// The minimum length of a journal before a checkpoint replaces it, in bytes. The number is arbitrary: some hundreds of
/// attached and detached Pods.
const MIN_JOURNAL: u64 = 256 << 10;

/// The approximate length of a write in the journal without its content, in bytes.
const OVERHEAD: u64 = 40;

/// The state of the journal, and the writes of the gossip node and of the targets.
#[derive(Default)]
pub(super) struct Saving {
    gossip: Orders<HeldReply>,
    targets: Orders<HeldReply>,
    /// The length of the journal since the last checkpoint, in bytes.
    journal: u64,
    /// The length of the last checkpoint, in bytes.
    checkpoint: u64,
    /// The error while the journal cannot be written.
    failure: Option<Diagnosis>,
    outputs: VecDeque<Output>,
}

impl Saving {
    pub(super) fn new(journal: u64, checkpoint: u64) -> Self {
        Self { journal, checkpoint, ..Self::default() }
    }

    /// Records a requested write, which makes the journal longer.
    pub(super) fn note_write(&mut self, kind: Kind, what: &DiskWrite) {
        if kind.in_journal() {
            let (DiskWrite::Snapshot(bytes) | DiskWrite::Append(bytes)) = what;
            self.journal += bytes.len() as u64 + OVERHEAD;
        }
    }

    /// Returns the error while the journal cannot be written.
    pub(super) fn failure(&self) -> Option<Diagnosis> {
        self.failure.clone()
    }

    /// Returns the next output.
    pub(super) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Requests a write of the targets.
    pub(super) fn save_targets(&mut self, targets: &SavedTargets) {
        let token = self.targets.start();
        self.outputs.push_back(Output::save_json(Kind::Targets, token, targets));
    }

    /// Replies to a caller when the last targets are on disk.
    pub(super) fn reply_when_targets_saved<T: Send + 'static>(
        &mut self,
        caller: Caller<T>,
        reply: T,
    ) {
        let ready = self.targets.wait(HeldReply::new(caller, reply));
        self.outputs.extend(ready.map(|reply| reply.complete(Ok(()))));
    }

    /// Requests the writes of the gossip node.
    pub(super) fn write_node(&mut self, node: &mut Node) {
        while let Some(Persist { token, what }) = node.poll_persist() {
            self.gossip.started(token);
            self.outputs.push_back(Output::Save { kind: Kind::Gossip, token, what });
        }
    }

    /// Replies to a caller when all changes of the gossip node so far are on disk. An error is returned at once.
    pub(super) fn reply_when_durable<T: Send + 'static>(
        &mut self,
        caller: Caller<T>,
        result: Result<T, ErrorBody>,
        node: &mut Node,
    ) {
        let Ok(reply) = result else {
            return self.outputs.push_back(Output::reply(caller, result));
        };
        self.write_node(node);
        let ready = self.gossip.wait(HeldReply::new(caller, reply));
        self.outputs.extend(ready.map(|reply| reply.complete(Ok(()))));
    }

    /// Handles the completion of all writes of a kind up to this token.
    pub(super) fn handle_saved(&mut self, kind: Kind, token: u64, node: &mut Node, now: Time) {
        if kind.in_journal() && self.failure.take().is_some() {
            info!("the data directory is writable again");
        }
        let replies = match kind {
            Kind::Gossip => {
                node.persisted(token, now);
                self.gossip.finish(token)
            }
            Kind::Targets => self.targets.finish(token),
            _ => Vec::new(),
        };
        self.outputs.extend(replies.into_iter().map(|reply| reply.complete(Ok(()))));
    }

    /// Handles a failed write, which is retried until it succeeds. The waiting calls fail, but their changes may still
    /// happen. Returns their error.
    pub(super) fn handle_save_failed(&mut self, kind: Kind, why: &str) -> ErrorBody {
        let failure = Diagnosis::new(format!("cannot save the node's state: {why}"))
            .advise("free disk space")
            .advise("repair the disk");
        let body = not_ready(failure.to_string());
        let replies = if kind.in_journal() {
            if self.failure.replace(failure).is_none() {
                error!("{}", body.message);
            }
            self.gossip.fail(u64::MAX)
        } else {
            warn!("{failure}");
            if kind == Kind::Targets { self.targets.fail(u64::MAX) } else { Vec::new() }
        };
        self.outputs.extend(replies.into_iter().map(|reply| reply.complete(Err(body.clone()))));
        body
    }

    /// Returns a checkpoint if the journal has grown so long that the cost of a checkpoint is small in comparison.
    pub(super) fn poll_checkpoint(&mut self, pods: &Pods, node: &Node) -> Option<Output> {
        let due = self.journal > MIN_JOURNAL.max(2 * self.checkpoint);
        if !due || self.failure.is_some() {
            return None;
        }
        let all = vec![
            (Kind::Gossip, node.snapshot()),
            (Kind::Attachments, pods.snapshot()),
            (Kind::PeerRecords, node.peer_records()),
        ];
        self.checkpoint = all.iter().map(|(_, bytes)| bytes.len() as u64).sum();
        self.journal = 0;
        Some(Output::Checkpoint(all))
    }
}
