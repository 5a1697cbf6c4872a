//! Removes other nodes from the ring (`weft member remove`), and reports the status of removals.

use std::collections::BTreeSet;

use tracing::info;
use weft_api::diagnosis::Diagnosis;
use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::peers::{RemoveReply, RemoveRequest};
use weft_api::status::Removal;
use weft_api::utc::utc;
use weft_crypto::PeerName;
use weft_gossip::ipam::{OrderContent, RemovalView, RemoveError};
use weft_gossip::{LinkState, Node, Time};

use super::Membership;
use crate::errors::{conflict, invalid};
use crate::naming::{join, known_nodes, named, resolve};

impl Membership {
    /// Removes nodes from the ring. If any of the names is invalid, nothing is removed.
    pub(crate) fn remove(
        &self,
        request: &RemoveRequest,
        node: &mut Node,
        now: Time,
    ) -> Result<RemoveReply, ErrorBody> {
        let names = resolve_all(node, &request.peers)?;
        for name in &names {
            info!(peer = node.label(*name), force = request.force, "removing a node from the ring");
            node.remove(*name, request.force, self.unix_time, now).map_err(refused)?;
        }
        let names: BTreeSet<String> = names.iter().map(ToString::to_string).collect();
        let mut removals = removal_list(node);
        removals.retain(|removal| {
            names.contains(&removal.node.peer) || (request.force && removal.forced)
        });
        Ok(RemoveReply { removals })
    }
}

/// Returns the orders for these removals, for an operator who signs them.
pub(super) fn removal_orders(
    node: &Node,
    request: &RemoveRequest,
) -> Result<Vec<OrderContent>, ErrorBody> {
    let mut orders = Vec::new();
    for name in resolve_all(node, &request.peers)? {
        let order = node.ipam().removal_orders(name, request.force);
        orders.extend(order.map_err(refused)?);
    }
    Ok(orders)
}

/// Returns the nodes that an operator named. This node must not be one of them.
fn resolve_all(node: &Node, texts: &[String]) -> Result<BTreeSet<PeerName>, ErrorBody> {
    if texts.is_empty() {
        return Err(invalid("the request must name the nodes to remove"));
    }
    let other = |text: &String| {
        let name = resolve_for_removal(node, text)?;
        if name == node.name() {
            return Err(invalid(format!(
                "{} is this node itself: run `{}` on another node, or `weft reset` here",
                node.label(name),
                node.removal_command(name)
            )));
        }
        Ok(name)
    };
    texts.iter().map(other).collect()
}

/// Returns the node that an operator wants to remove. If several have the nickname, this is the only unreachable one,
/// or else the one that was removed last, so that a repeated command changes nothing. A reachable node is never chosen.
fn resolve_for_removal(node: &Node, text: &str) -> Result<PeerName, ErrorBody> {
    let known = known_nodes(node);
    let is_key = known.iter().any(|name| name.to_string() == text || name.short() == text);
    let namesakes: Vec<PeerName> =
        known.into_iter().filter(|name| node.nickname(*name) == Some(text)).collect();
    if is_key || namesakes.len() < 2 {
        return resolve(node, text);
    }
    // A node that has just connected is unreachable until both ends have published the link.
    let is_running = |name: PeerName| {
        let link = node.topology().link(node.name(), name);
        node.topology().is_reachable(name) || link.is_some_and(|it| it.state != LinkState::Dead)
    };
    let state = |name: PeerName| match is_running(name) {
        true => "is running",
        false if node.ipam().is_gone(name) => "is gone already",
        false => "is unreachable",
    };
    let is_missing = |name: &&PeerName| !is_running(**name) && !node.ipam().is_gone(**name);
    let mut missing = namesakes.iter().filter(is_missing);
    let found = match (missing.next(), missing.next()) {
        (Some(name), None) => Some(*name),
        (Some(_), Some(_)) => None,
        (None, _) => {
            let removed = node.removals().into_iter().filter(|it| namesakes.contains(&it.name));
            removed.max_by_key(|removal| removal.at).map(|removal| removal.name)
        }
    };
    found.ok_or_else(|| {
        let describe = |name: &PeerName| format!("{} {}", name.short(), state(*name));
        conflict(format!(
            "several nodes are called \"{}\" ({}): name the one to remove by its ten digits",
            text.escape_debug(),
            join(namesakes.iter().map(describe))
        ))
    })
}

/// Returns all removals, sorted by name.
pub(crate) fn removal_list(node: &Node) -> Vec<Removal> {
    let view = |removal: RemovalView| Removal {
        node: named(node, removal.name),
        by: named(node, removal.by),
        at: removal.at,
        forced: removal.forced,
        complete: removal.waits_for.is_none(),
        waits_for: removal.waits_for.into_iter().flatten().map(|name| named(node, name)).collect(),
    };
    node.removals().into_iter().map(view).collect()
}

/// Returns a warning for each removal that is not complete.
pub(super) fn removal_warnings(node: &Node) -> Vec<Diagnosis> {
    let pending = node.removals().into_iter().filter_map(|removal| {
        let missing = join(removal.waits_for?.iter().map(|name| node.label(*name)));
        let cause = format!(
            "the removal of {}, requested on {} at {}, waits for acknowledgements from {}",
            node.label(removal.name),
            node.label(removal.by),
            utc(removal.at),
            if missing.is_empty() { "the other nodes" } else { &missing }
        );
        let remove =
            "if they are gone for good, remove them too or repeat the removal with --force";
        Some(Diagnosis::new(cause).advise("make these nodes reachable").advise(remove))
    });
    pending.collect()
}

/// Returns a warning if this node was removed from the ring.
pub(super) fn own_removal_warning(node: &Node) -> Option<Diagnosis> {
    let removal = node.own_removal()?;
    let cause = format!(
        "this node was removed from the ring{}, requested on {} at {}",
        if removal.forced { " by force" } else { "" },
        node.label(removal.by),
        utc(removal.at)
    );
    let reset = "run `weft reset` to join with a new identity, and recreate the disconnected Pods";
    Some(Diagnosis::new(cause).advise(reset))
}

fn refused(error: RemoveError) -> ErrorBody {
    let code = match error {
        RemoveError::Myself | RemoveError::NotAllowed => ErrorCode::Invalid,
        RemoveError::NoRing => ErrorCode::NotReady,
        RemoveError::Out | RemoveError::Leaving => ErrorCode::Conflict,
    };
    ErrorBody { code, message: error.to_string() }
}
