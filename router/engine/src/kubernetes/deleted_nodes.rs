//! Removes peers from the ring after their Kubernetes Node was deleted.
//!
//! Each daemon publishes its mesh name on its Node. If no Node has the name of a peer any more, the Node was deleted,
//! or it now belongs to another host. Such a peer is removed from the ring in the same way as by `weft member remove`, under
//! these conditions:
//!
//! - The watch of Nodes works, and the list contains this node's own Node. Otherwise the API server may have lost its
//!   data or belong to another cluster.
//! - The peer has been unreachable for [`UNREACHABLE_TIME`]. If it is reachable, its Node was deleted by mistake, and
//!   the operator gets a warning.
//! - This node reaches at least half of the peers that Nodes name. Otherwise it may itself be disconnected.
//!
//! Members take turns in the order of their names, so that usually only one of them acts. It is safe if several do.
//!
//! The names are also saved on disk, so that a Node that is deleted while this daemon is down is noticed later.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tracing::{info, warn};
use weft_api::diagnosis::Diagnosis;
use weft_crypto::PeerName;
use weft_desired::kubernetes::Resource;
use weft_gossip::{Node, Time};

use super::ApiMode;
use crate::naming::known_nodes;

/// The time for which a peer must have been unreachable. A daemon that restarts and a path that recovers need less. The
/// addresses of a deleted node are not needed sooner.
const UNREACHABLE_TIME: Duration = Duration::from_secs(60);

/// The delay between the turns of two members, and the maximum number of turns. All further members act together with
/// the last one.
const TURN: Duration = Duration::from_secs(10);
const TURNS: u32 = 6;

/// The interval between checks while there are deleted Nodes.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The time after which a peer is forgotten if no record mentions it. It never had addresses, or it has left the ring.
const FORGET_AFTER: Duration = Duration::from_secs(3600);

/// The maximum number of peers that are remembered. Anybody who may write Nodes could create any number of names.
const MAX_PEERS: usize = 16_384;

/// The peers that Nodes name or have named.
#[derive(Debug, Default)]
pub(super) struct NodePeers {
    peers: BTreeMap<PeerName, NodePeer>,
    /// The time of the next check, while there are deleted Nodes.
    check_at: Option<Time>,
}

#[derive(Debug)]
struct NodePeer {
    /// The name of the last Node that named the peer.
    node: String,
    /// Set if no Node names the peer any more.
    deleted: Option<DeletedNode>,
}

#[derive(Debug, Default)]
struct DeletedNode {
    /// The time since which the peer has been unreachable. It starts over while the Nodes are not known, or while this
    /// node may itself be disconnected.
    unreachable_since: Option<Time>,
    reachable: bool,
    /// The error of the last attempt to remove the peer.
    error: Option<String>,
}

impl NodePeers {
    pub(super) fn restored(saved: &BTreeMap<String, String>) -> Self {
        // A name that does not parse is ignored. The other names are still useful.
        let peers = saved.iter().filter_map(|(name, node)| {
            Some((name.parse().ok()?, NodePeer { node: node.clone(), deleted: None }))
        });
        Self { peers: peers.collect(), check_at: None }
    }

    pub(super) fn saved(&self) -> BTreeMap<String, String> {
        self.peers.iter().map(|(name, peer)| (name.to_string(), peer.node.clone())).collect()
    }

    /// Returns whether a Node names a peer, or has named it.
    pub(super) fn contains(&self, peer: PeerName) -> bool {
        self.peers.contains_key(&peer)
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.check_at
    }

    /// Records the peers that Nodes name now. Returns whether the saved state has changed.
    fn named(&mut self, named: &BTreeMap<PeerName, String>) -> bool {
        let mut changed = false;
        for (peer, node) in named {
            if self.peers.len() < MAX_PEERS || self.peers.contains_key(peer) {
                let before =
                    self.peers.insert(*peer, NodePeer { node: node.clone(), deleted: None });
                changed |= before.is_none_or(|before| before.node != *node);
            }
        }
        changed
    }

    /// Forgets which Nodes were deleted, because the current list is not reliable.
    fn suspend(&mut self) {
        self.peers.values_mut().for_each(|node_peer| node_peer.deleted = None);
        self.check_at = None;
    }
}

impl ApiMode {
    /// Updates the deleted Nodes after a new list of Nodes.
    pub(super) fn update_deleted_nodes(&mut self, now: Time) {
        let own = self.node_settings.name;
        if self.own_node().is_none() {
            self.node_peers.suspend();
            return;
        }
        let mut named: BTreeMap<PeerName, String> =
            self.named_peers().map(|(peer, node)| (peer, node.to_owned())).collect();
        // This node's Node may still have the name of a peer that ran on this host before. That peer no longer exists,
        // so it is recorded and treated as deleted at once.
        let before = self.own_node().and_then(|node| node.peer.as_ref()?.parse().ok());
        if let Some(before) = before.filter(|before: &PeerName| *before != own) {
            named.insert(before, self.settings.node.clone());
        }
        let changed = self.node_peers.named(&named);
        if let Some(before) = before {
            named.remove(&before);
        }
        for (peer, node_peer) in &mut self.node_peers.peers {
            if *peer != own && !named.contains_key(peer) {
                node_peer.deleted.get_or_insert_default();
            }
        }
        let any = self.node_peers.peers.values().any(|node_peer| node_peer.deleted.is_some());
        self.node_peers.check_at = any.then_some(self.node_peers.check_at.unwrap_or(now));
        if changed {
            self.save_later(now);
        }
    }

    /// Checks the peers whose Node was deleted, if this is due, and removes them from the ring when all conditions are
    /// met.
    pub(super) fn check_deleted_nodes(&mut self, node: &mut Node, now: Time) {
        if self.node_peers.check_at.is_none_or(|at| at > now) {
            return;
        }
        self.node_peers.check_at = Some(now + CHECK_INTERVAL);
        let nodes_known = self.watches.works(Resource::Nodes);
        let members = node.members();
        let reachable: BTreeSet<PeerName> =
            members.iter().filter(|member| member.reachable).map(|member| member.name).collect();
        let removed: BTreeSet<PeerName> =
            node.removals().into_iter().map(|removal| removal.name).collect();
        let known = known_nodes(node);
        let turn = TURN * self.rank(node).min(TURNS);
        let reaches_half = self.reaches_half(&reachable);
        let (mut due, mut forgotten) = (Vec::new(), Vec::new());
        for (peer, node_peer) in &mut self.node_peers.peers {
            let Some(deleted) = &mut node_peer.deleted else { continue };
            deleted.reachable = reachable.contains(peer);
            if removed.contains(peer) || node.ipam().is_gone(*peer) {
                forgotten.push(*peer);
            } else if deleted.reachable || !nodes_known || !reaches_half {
                deleted.unreachable_since = None;
            } else {
                let unreachable_for = now.since(*deleted.unreachable_since.get_or_insert(now));
                if !known.contains(peer) {
                    // No record of the peer has arrived yet, or there is none.
                    forgotten.extend((unreachable_for >= FORGET_AFTER).then_some(*peer));
                } else if unreachable_for >= UNREACHABLE_TIME + turn {
                    due.push(*peer);
                }
            }
        }
        for peer in &forgotten {
            self.node_peers.peers.remove(peer);
        }
        if !forgotten.is_empty() {
            self.save_later(now);
        }
        if self.node_peers.peers.values().all(|node_peer| node_peer.deleted.is_none()) {
            self.node_peers.check_at = None;
        }
        for peer in due {
            self.remove_deleted_node(peer, node, now);
        }
    }

    /// Returns whether this node reaches at least half of the peers that other Nodes name.
    fn reaches_half(&self, reachable: &BTreeSet<PeerName>) -> bool {
        let named: BTreeSet<PeerName> = self.named_peers().map(|(peer, _)| peer).collect();
        named.intersection(reachable).count() * 2 >= named.len()
    }

    fn remove_deleted_node(&mut self, peer: PeerName, node: &mut Node, now: Time) {
        let result = node.remove(peer, false, self.unix_time, now);
        let node_peer = self.node_peers.peers.get_mut(&peer);
        let peer = node.label(peer);
        let Some(NodePeer { node, deleted: Some(deleted) }) = node_peer else { return };
        let error = result.err().map(|error| error.to_string());
        match &error {
            None => info!(
                peer,
                node, "removing a node from the ring, because its Kubernetes Node was deleted"
            ),
            Some(why) if deleted.error != error => {
                warn!(peer, node, why, "cannot remove a node whose Kubernetes Node was deleted");
            }
            Some(_) => {}
        }
        deleted.error = error;
    }

    /// Returns warnings about peers whose Node was deleted.
    pub(super) fn deleted_node_warnings(&self, gossip: &Node) -> impl Iterator<Item = Diagnosis> {
        self.node_peers.peers.iter().filter_map(move |(peer, NodePeer { node, deleted })| {
            let DeletedNode { reachable, error, unreachable_since } = deleted.as_ref()?;
            let (label, short) = (gossip.label(*peer), peer.short());
            let deleted = format!("Node {node} was deleted from Kubernetes");
            Some(match error {
                Some(why) => {
                    format!("{deleted}, but {label} cannot be removed from the ring: {why}").into()
                }
                None if *reachable => {
                    Diagnosis::new(format!("{deleted}, but {label} is still running"))
                        .advise("restart its kubelet to register the Node again")
                        .run(format!("weft member remove {short}"))
                }
                None => {
                    unreachable_since.as_ref()?;
                    Diagnosis::new(format!(
                        "{deleted}: {label} will be removed from the ring after it has been \
                         unreachable for {} s",
                        UNREACHABLE_TIME.as_secs()
                    ))
                }
            })
        })
    }
}
