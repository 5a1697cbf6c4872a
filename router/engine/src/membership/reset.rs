//! Resets the node (`weft reset`): it grants its ranges to other nodes, and restarts with a new identity.
//!
//! The engine's part ends with [`Output::Reset`]. The event loop then stops, clears the data directory and starts
//! again.
//!
//! The new node joins the mesh at once. If the host is being taken out of service, the others would then miss that node
//! for ever. So it is *provisional* until it is used: if the daemon is stopped before, this node leaves too.

use std::time::Duration;

use tracing::info;
use weft_api::diagnosis::{Diagnosis, few};
use weft_api::error::ErrorBody;
use weft_api::reset::{RESET_TIMEOUT, ResetReply};
use weft_gossip::{Node, Time};

use super::Membership;
use crate::errors::{conflict, not_ready};
use crate::mesh::Mesh;
use crate::output::{Caller, Output, Reset, ResetCause};
use crate::pods::{Pods, list_connected_pods};

/// The interval at which a forced reset checks whether any node can receive the ranges. If there is none, the reset
/// continues without a grant.
const RECEIVER_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The time for which the node keeps running after it has left the ring, so that its last records reach the peers.
const FAREWELL_TIME: Duration = Duration::from_millis(500);

/// The time for which a provisional node delays the end of the daemon. systemd waits for 15 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// A reset in progress.
#[derive(Debug)]
pub(super) struct PendingReset {
    cause: ResetCause,
    force: bool,
    /// The time at which the reset is abandoned, or with `force` completed anyway.
    deadline: Time,
    /// With `force`, the time of the next check whether any node can receive the ranges.
    next_check: Time,
    /// The time until which the node waits for its last records to reach the peers. It is set when the node has left
    /// the ring.
    leave_until: Option<Time>,
    disconnected: Vec<String>,
}

impl PendingReset {
    /// Returns the time at which the reset must be checked again.
    pub(super) fn poll_timeout(&self) -> Time {
        let next_check = self.next_check.min(self.deadline);
        self.leave_until.unwrap_or(if self.force { next_check } else { self.deadline })
    }
}

impl Membership {
    /// Starts a reset. It is refused if Pods are connected, unless `force` is set. Then the Pods are disconnected, and
    /// ranges that no node accepts in time are abandoned.
    pub(crate) fn reset(
        &mut self,
        caller: Caller<ResetReply>,
        force: bool,
        pods: &mut Pods,
        node: &mut Node,
        now: Time,
    ) {
        if let Err(body) = self.check_reset_allowed(force, pods) {
            self.outputs.push_back(Output::reply(caller, Err(body)));
            return;
        }
        info!(force, "leaving the ring for a reset");
        let disconnected = pods.release_all(node, now);
        node.leave(now);
        self.resetting = Some(PendingReset {
            cause: ResetCause::Request(caller),
            force,
            deadline: now + RESET_TIMEOUT,
            next_check: now + RECEIVER_CHECK_INTERVAL,
            leave_until: None,
            disconnected,
        });
    }

    pub(crate) fn is_resetting(&self) -> bool {
        self.resetting.is_some()
    }

    /// Starts to leave if the node is provisional. Returns whether the daemon must keep running for that.
    pub(crate) fn leave_before_stop(&mut self, mesh: &mut Mesh, now: Time) -> bool {
        if let Some(resetting) = &self.resetting {
            return matches!(resetting.cause, ResetCause::Stop);
        }
        // Without a connection, no node can take over the ranges. In a locked mesh, the next identity could not join.
        if !self.is_provisional || !mesh.is_connected() || mesh.node.trust().is_locked() {
            return false;
        }
        info!("leaving the mesh, because this node was not used since its reset");
        mesh.node.leave(now);
        self.resetting = Some(PendingReset {
            cause: ResetCause::Stop,
            force: true,
            deadline: now + STOP_TIMEOUT,
            next_check: now + STOP_TIMEOUT,
            leave_until: None,
            disconnected: Vec::new(),
        });
        true
    }

    fn check_reset_allowed(&self, force: bool, pods: &Pods) -> Result<(), ErrorBody> {
        if self.resetting.is_some() {
            return Err(conflict("a reset is already in progress"));
        }
        let pods = list_connected_pods(pods.iter());
        if !force && !pods.is_empty() {
            return Err(conflict(format!(
                "Pods are attached ({}): delete them first, or use --force to disconnect them",
                few(pods)
            )));
        }
        Ok(())
    }

    /// Ends the pending reset when the node has left the ring or the time has expired.
    pub(crate) fn drive_reset(&mut self, mesh: &Mesh, pods: &Pods, now: Time) {
        let node = &mesh.node;
        let Some(resetting) = &mut self.resetting else { return };
        let Some(leaving) = node.leaving() else { return };
        let left = leaving.done || node.own_removal().is_some();
        if !left {
            // A node without ranges has left at once, but a grant may have arrived since.
            resetting.leave_until = None;
        } else if mesh.is_connected() {
            // The last records are still being sent.
            let until = *resetting.leave_until.get_or_insert(now + FAREWELL_TIME);
            if now < until {
                return;
            }
        }
        let mut expired = now >= resetting.deadline;
        if resetting.force && now >= resetting.next_check {
            expired |= leaving.no_receiver;
            resetting.next_check = now + RECEIVER_CHECK_INTERVAL;
        }
        if !left && !expired {
            return;
        }
        let Some(PendingReset { cause, force, disconnected, .. }) = self.resetting.take() else {
            return;
        };
        if left || force {
            let left_behind = if left { 0 } else { leaving.owned };
            let reset = Reset { left_behind, cut_off: disconnected, ..pods.reset(cause) };
            return self.outputs.push_back(Output::Reset(reset));
        }
        let message = format!(
            "this node could not give its addresses to others within {} s ({}): run `weft reset` \
             again later, or with --force, which abandons {} addresses until you run `{}` \
             on another node",
            RESET_TIMEOUT.as_secs(),
            leaving.describe(&|name| node.label(name)),
            leaving.owned,
            node.removal_command(node.name())
        );
        if let ResetCause::Request(caller) = cause {
            self.outputs.push_back(Output::reply(caller, Err(not_ready(message))));
        }
    }

    /// Returns a warning if this node has left the ring or is leaving it, and no reset is in progress that would
    /// continue.
    pub(super) fn leaving_warning(&self, node: &Node) -> Option<Diagnosis> {
        let leaving = node.leaving().filter(|_| node.own_removal().is_none())?;
        let progress = Diagnosis::new(leaving.describe(&|name| node.label(name)));
        Some(match (&self.resetting, leaving.done) {
            (None, false) => progress.advise("run `weft reset` to continue"),
            (Some(_), _) | (None, true) => progress,
        })
    }
}
