//! Holds back new Pods and rules until this node has caught up with the mesh. Decision 47 has the reasons.
//!
//! | the node | new Pods | the rules in the kernel |
//! |---|---|---|
//! | is joining | wait | follow the records |
//! | has just founded a tentative ring, and may be dialled by a mesh | wait | follow the records |
//! | has restarted, and expects or reads a neighbour | wait | stay as they are |
//! | has restarted, and is alone | start | follow its disk |

use std::collections::VecDeque;
use std::time::Duration;

use tracing::{info, warn};
use weft_api::attach::AttachmentQuery;
use weft_api::diagnosis::Diagnosis;
use weft_api::problem::{Code, Problem};
use weft_desired::policy::Basis;
use weft_gossip::{Node, Time};

use crate::Output;
use crate::errors::not_ready;
use crate::pods::AttachCall;

/// The time for which a restarted node expects a neighbour, and the longer time if it may have to fall back to TCP
/// first.
const ALONE_AFTER: Duration = Duration::from_secs(3);
const ALONE_AFTER_WITH_TCP: Duration = Duration::from_secs(6);

/// The longest time for which a restarted node receives its neighbours' records, in total. No member can stall it for
/// longer.
const READING_TIME: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Joining,
    /// The node waits for a neighbour or for the Kubernetes API until this time.
    Expecting(Time),
    /// The node receives records until this time.
    Reading(Time),
    Alone,
    /// The node has caught up, or knows no node that could be ahead of it.
    Current,
}

pub(super) struct CatchUp {
    stage: Stage,
    /// Whether no run of this node has caught up yet.
    is_new: bool,
    /// Whether the last run knew other nodes.
    had_peers: bool,
    alone_at: Time,
    /// The part of [`READING_TIME`] that is left.
    reading_time: Duration,
    /// The time from which a node that is still joining is worth a warning.
    overdue_at: Time,
    waiting: Vec<AttachCall>,
    outputs: VecDeque<Output>,
}

impl CatchUp {
    pub(super) fn new(node: &mut Node, is_new: bool, has_saved_peers: bool, now: Time) -> Self {
        if is_new {
            node.mark_new();
        }
        let had_peers =
            !is_new && (has_saved_peers || node.routes().iter().any(|it| it.owner != node.name()));
        let alone_at = now
            + if node.listeners().next().is_some() { ALONE_AFTER_WITH_TCP } else { ALONE_AFTER };
        Self {
            stage: Stage::Current,
            is_new,
            had_peers,
            alone_at,
            reading_time: READING_TIME,
            overdue_at: now + READING_TIME,
            waiting: Vec::new(),
            outputs: VecDeque::new(),
        }
    }

    /// Derives the stage from the state of the gossip node. Returns whether the stage has changed.
    pub(super) fn update(&mut self, node: &mut Node, awaits_kubernetes: bool, now: Time) -> bool {
        if matches!(self.stage, Stage::Reading(until) if until <= now) && !node.is_caught_up() {
            warn!("the records of other nodes arrive slowly: going on with those that are known");
            node.skip_catching_up(now);
        }
        if let Stage::Reading(until) = self.stage {
            self.reading_time = until.max(now).since(now);
        }
        let is_behind = self.had_peers && !node.is_caught_up();
        let stage = match self.stage {
            _ if node.is_joining() => Stage::Joining,
            _ if is_behind && node.can_catch_up() => Stage::Reading(now + self.reading_time),
            _ if (is_behind || self.had_peers && awaits_kubernetes) && now < self.alone_at => {
                Stage::Expecting(self.alone_at)
            }
            _ if is_behind => Stage::Alone,
            _ => Stage::Current,
        };
        let has_changed = std::mem::replace(&mut self.stage, stage) != stage;
        match stage {
            Stage::Alone if has_changed => info!("no other node answers: using the saved policies"),
            Stage::Current if has_changed && node.is_caught_up() => {
                info!("caught up with the mesh")
            }
            _ => {}
        }
        has_changed
    }

    pub(super) fn is_new(&self) -> bool {
        self.is_new
    }

    /// Returns whether a new node has caught up since the last call.
    pub(super) fn take_joined(&mut self, node: &Node) -> bool {
        node.is_caught_up() && std::mem::take(&mut self.is_new)
    }

    /// Returns how current the records are from which rules would be built now.
    pub(super) fn basis(&self) -> Basis {
        match self.stage {
            Stage::Expecting(_) | Stage::Reading(_) => Basis::Provisional,
            Stage::Alone => Basis::Stored,
            Stage::Joining | Stage::Current => Basis::Current,
        }
    }

    /// Returns the reason why new Pods must wait, if they must.
    pub(super) fn why_waiting(&self) -> Option<&'static str> {
        let is_waiting = !matches!(self.stage, Stage::Alone | Stage::Current);
        is_waiting.then_some("the policies and Pods of the other nodes have not arrived yet")
    }

    /// Returns a warning if a new node has a ring, but has waited for the records of other nodes for too long.
    pub(super) fn warning(&self, node: &Node, now: Time) -> Option<Problem> {
        let is_overdue =
            self.stage == Stage::Joining && node.knows_ring() && now >= self.overdue_at;
        let why = self.why_waiting().filter(|_| is_overdue)?;
        let cause = Diagnosis::new(format!("new Pods wait, because {why}"));
        Some(
            Code::CatchingUp.with(
                cause.advise("wait if the line is slow").advise("see `weft status connections`"),
            ),
        )
    }

    /// Keeps a request until [`Self::release_attaches`] returns it.
    pub(super) fn hold(&mut self, call: AttachCall) {
        self.waiting.push(call);
    }

    /// Returns the requests that may go on, and refuses those that have waited for too long.
    pub(super) fn release_attaches(&mut self, node: &Node, now: Time) -> Vec<AttachCall> {
        let Some(why) = self.why_waiting() else {
            return self
                .waiting
                .extract_if(.., |call| !node.ipam().awaits_callers(call.deadline))
                .collect();
        };
        for call in self.waiting.extract_if(.., |call| call.deadline <= now) {
            let why = if node.knows_ring() {
                why.to_owned()
            } else {
                format!("no address: {}", node.ipam_state())
            };
            let error = not_ready(format!("{why}: see `weft status connections`"));
            self.outputs.push_back(call.refuse(error));
        }
        Vec::new()
    }

    pub(super) fn cancel_attaches(&mut self, query: &AttachmentQuery) {
        let cancelled = self.waiting.extract_if(.., |call| call.is_selected(query));
        self.outputs.extend(cancelled.map(AttachCall::cancel));
    }

    pub(super) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let end = match self.stage {
            Stage::Expecting(until) | Stage::Reading(until) => Some(until),
            Stage::Joining | Stage::Alone | Stage::Current => None,
        };
        self.waiting.iter().map(|call| call.deadline).chain(end).min()
    }
}
