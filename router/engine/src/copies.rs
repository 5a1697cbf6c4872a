//! Data directories that were copied or moved.
//!
//! Two daemons with the same identity would assign the same addresses. The gossip node finds out which of them runs on
//! the copy. That daemon disconnects its Pods and stops; the event loop then gives its data directory a new identity.
//! All nodes show a warning.
//!
//! If the data directory comes from another machine, it was moved or copied. In that case the node assigns no addresses
//! until it has been connected for [`LISTEN_TIME`]. By then it would have heard of an original that still runs.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tracing::{info, warn};
use weft_api::attach::AttachmentQuery;
use weft_api::diagnosis::Diagnosis;
use weft_crypto::PeerName;
use weft_gossip::{Node, Time};

use super::mesh::Mesh;
use super::output::{Output, ResetCause};
use super::pods::{AttachCall, Pods};
use crate::errors::not_ready;
use crate::saved::{Kind, SavedStart};

/// The time for which a node on another machine listens after it has connected. Gossip takes less than a second.
const LISTEN_TIME: Duration = Duration::from_secs(5);

/// The time after which a node on another machine assigns addresses although it has no connection. A site that was
/// restored as a whole must work without the others. Requests for addresses wait longer than this.
const ALONE_TIME: Duration = Duration::from_secs(20);

/// The maximum time for disconnecting the Pods of a copy.
const DISCONNECT_TIME: Duration = Duration::from_secs(2);

/// The time for which a warning about a copy is shown. By then, an operator had time to see it; the log keeps it.
const WARNING_TIME: Duration = Duration::from_secs(24 * 3600);

/// The state of the detection of copied and moved data directories.
#[derive(Debug, Default)]
pub(super) struct Copies {
    moved: Option<MovedDirectory>,
    /// The latest copy of each node's data directory, by its boot ID, and when this node heard of it.
    found: BTreeMap<PeerName, (u64, Time)>,
    /// Whether this daemon runs on a copy itself, and stops.
    is_stopping: bool,
    /// The time at which this daemon stops, even if Pods are still connected.
    stop_at: Option<Time>,
    outputs: VecDeque<Output>,
}

/// A data directory that was last used on another machine.
#[derive(Debug)]
struct MovedDirectory {
    /// Saved when the mesh has confirmed the move.
    start: SavedStart,
    is_connected: bool,
    /// The time until which requests for addresses wait; `None` if they do not wait any more.
    listen_until: Option<Time>,
    waiting: Vec<AttachCall>,
}

impl Copies {
    pub(super) fn new(moved: Option<SavedStart>, now: Time) -> Self {
        let moved = moved.map(|start| MovedDirectory {
            start,
            is_connected: false,
            listen_until: Some(now + ALONE_TIME),
            waiting: Vec::new(),
        });
        Self { moved, ..Self::default() }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let listen_until = self.moved.as_ref().and_then(|moved| moved.listen_until);
        listen_until.into_iter().chain(self.stop_at).min()
    }

    /// Returns the next output.
    pub(super) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Disconnects the Pods and stops, because this daemon runs on a copy.
    fn stop_as_copy(&mut self, pods: &mut Pods, node: &Node, now: Time) {
        let name = node.label(node.name());
        warn!("the data directory is a copy: {name} runs on another host, and started there first");
        self.is_stopping = true;
        self.stop_at = Some(now + DISCONNECT_TIME);
        pods.disconnect_all(|_| {
            format!("its address belongs to {name}, whose data directory was copied to this host")
        });
    }

    /// Stops a copy when its Pods are disconnected, and confirms a move when the node has listened for long enough.
    /// Returns the requests for addresses that wait no longer.
    pub(super) fn settle(&mut self, mesh: &Mesh, pods: &Pods, now: Time) -> Vec<AttachCall> {
        if let Some(stop_at) = self.stop_at
            && (stop_at <= now || !pods.has_pods_to_disconnect())
        {
            self.stop_at = None;
            let cause = ResetCause::Copy { locked: mesh.node.trust().is_locked() };
            self.outputs.push_back(Output::Reset(pods.reset(cause)));
        }
        let Some(moved) = &mut self.moved else { return Vec::new() };
        let (is_connected, may_have_peers) = (mesh.is_connected(), mesh.may_have_peers());
        if is_connected && !moved.is_connected {
            moved.is_connected = true;
            moved.listen_until = Some(now + LISTEN_TIME);
        }
        // Without peers, there is no mesh to ask.
        if may_have_peers && moved.listen_until.is_none_or(|until| now < until) {
            return Vec::new();
        }
        moved.listen_until = None;
        let waiting = std::mem::take(&mut moved.waiting);
        if (moved.is_connected || !may_have_peers)
            && let Some(moved) = self.moved.take()
        {
            info!("no other host uses this identity: the data directory was moved here");
            self.outputs.push_back(Output::save_json(Kind::Start, 0, &moved.start));
        }
        waiting
    }

    /// Returns a request for addresses if it can proceed. Otherwise, it waits or is refused.
    pub(super) fn check_attach(&mut self, call: AttachCall, pods: &Pods) -> Option<AttachCall> {
        if pods.is_attached(&call) {
            return Some(call);
        }
        if self.is_stopping {
            let why = "this host runs on a copy of another node's data directory";
            self.outputs.push_back(call.refuse(not_ready(why)));
            return None;
        }
        match &mut self.moved {
            Some(moved) if moved.listen_until.is_some() => {
                moved.waiting.push(call);
                None
            }
            _ => Some(call),
        }
    }

    /// Cancels the waiting requests that the query selects.
    pub(super) fn cancel_attaches(&mut self, query: &AttachmentQuery) {
        let Some(moved) = &mut self.moved else { return };
        let cancelled = moved.waiting.extract_if(.., |call| call.is_selected(query));
        self.outputs.extend(cancelled.map(AttachCall::cancel));
    }

    /// Reacts to copies that a member has found. The member may be this node.
    pub(super) fn handle_member_changed(
        &mut self,
        member: PeerName,
        pods: &mut Pods,
        node: &Node,
        now: Time,
    ) {
        if node.is_copy() && !self.is_stopping {
            self.stop_as_copy(pods, node, now);
        }
        if let Some(copy) = node.last_copy_of(member)
            && self.found.get(&member).is_none_or(|(known, _)| *known != copy)
        {
            warn!("{}", Self::describe(node, member));
            self.found.insert(member, (copy, now));
        }
    }

    fn describe(node: &Node, member: PeerName) -> Diagnosis {
        let cause = Diagnosis::new(format!(
            "another host started with a copy of the data directory of {}, and had to give up this identity: if \
             nobody copied it, the node's key was stolen",
            node.label(member)
        ));
        if node.trust().is_locked() {
            cause.fix(node.expulsion(member))
        } else {
            cause.advise("run `weft reset` on that node, and change the secret")
        }
    }

    /// Returns the reason why this node does not assign addresses yet, if there is one.
    pub(super) fn why_listening(&self) -> Option<&'static str> {
        self.moved.as_ref()?.listen_until?;
        Some(
            "the data directory comes from another machine: asking the mesh whether that one still runs",
        )
    }

    /// Returns warnings about copied and moved data directories.
    pub(super) fn warnings(&self, node: &Node, now: Time) -> Vec<Diagnosis> {
        let recent = self
            .found
            .iter()
            .filter(|(member, (_, at))| now.since(*at) < WARNING_TIME && !node.is_out(**member));
        let mut warnings: Vec<_> =
            recent.map(|(member, _)| Self::describe(node, *member)).collect();
        if self.moved.is_some() {
            let cause = "the data directory comes from another machine, and no peer is reachable that knows \
                         whether that one still runs";
            let unanswered = Diagnosis::new(cause).advise("connect this node to the mesh");
            warnings.push(self.why_listening().map_or(unanswered, Diagnosis::new));
        }
        warnings
    }
}
