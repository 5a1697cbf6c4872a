//! Merges two rings that were founded separately (`weft merge`).

use tracing::{info, warn};
use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::peers::{MergeReply, MergeRequest, MovedPod};
use weft_gossip::ipam::MergeError;
use weft_gossip::{MergePlan, Node, Time};

use super::Membership;
use crate::errors::invalid;
use crate::naming::{named, resolve};

impl Membership {
    /// Merges the ring of another node and this node's ring. No node moves to the other ring before the order is on disk.
    pub(crate) fn merge(
        &self,
        request: &MergeRequest,
        node: &mut Node,
        now: Time,
    ) -> Result<MergeReply, ErrorBody> {
        let plan = plan_merge(node, request)?;
        let pod = |(host, namespace, name): &(_, String, String)| MovedPod {
            node: named(node, *host),
            namespace: namespace.clone(),
            name: name.clone(),
        };
        let replaced = |(key, writer)| {
            let action = if node.object(&key, now).is_some() { "written" } else { "deleted" };
            format!("{key}, as {action} on {}", node.label(writer))
        };
        let reply = MergeReply {
            peer: named(node, resolve(node, &request.peer)?),
            moves: plan.moves,
            nodes: plan.nodes.iter().map(|name| named(node, *name)).collect(),
            pods: plan.pods.iter().map(pod).collect(),
            replaced: node.replaced_objects(&plan, now).into_iter().map(replaced).collect(),
        };
        if !request.dry_run {
            info!(peer = reply.peer.peer, moves = reply.moves, "merging two rings");
            node.merge(plan, self.unix_time, now).map_err(refused)?;
        }
        Ok(reply)
    }

    /// Repeats this node's removals if a merge has just moved it, because each applies to one ring. Returns whether it
    /// has moved.
    pub(crate) fn repeat_removals(&mut self, node: &mut Node, now: Time) -> bool {
        let ring = node.ipam().ring_of(node.name());
        if std::mem::replace(&mut self.ring, ring).is_none_or(|former| Some(former) == ring) {
            return false;
        }
        for removed in node.ipam().removals_to_repeat() {
            let peer = node.label(removed);
            match node.remove(removed, false, self.unix_time, now) {
                Ok(()) => info!(peer, "repeating a removal after a merge"),
                Err(error) => warn!(peer, %error, "cannot repeat a removal after a merge"),
            }
        }
        true
    }
}

/// Returns the effect of a merge.
pub(super) fn plan_merge(node: &Node, request: &MergeRequest) -> Result<MergePlan, ErrorBody> {
    let peer = resolve(node, &request.peer)?;
    if peer == node.name() {
        return Err(invalid(format!(
            "{} is this node itself: name a node of the other mesh, see `weft status`",
            node.label(peer)
        )));
    }
    node.plan_merge(peer, request.join).map_err(refused)
}

fn refused(error: MergeError) -> ErrorBody {
    let code = match error {
        MergeError::NoRing | MergeError::Tentative(_) => ErrorCode::NotReady,
        MergeError::Unknown(_) => ErrorCode::NotFound,
        MergeError::Gone | MergeError::SameRing(_) | MergeError::RemovedThere(_) => {
            ErrorCode::Conflict
        }
        MergeError::Locked => ErrorCode::Invalid,
    };
    ErrorBody { code, message: error.to_string() }
}
