//! Removes the nodes that have declared themselves ephemeral, after the absence that they have stated.
//!
//! The removal is that of `weft member remove` without `--force`. An absence counts
//! only while this node is in the larger part of the mesh, because it may otherwise be the absent one itself. Members take turns,
//! so that usually only one of them acts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tracing::info;
use weft_api::diagnosis::Diagnosis;
use weft_crypto::PeerName;
use weft_gossip::{Node, Time};

use super::Membership;

/// The delay between the turns of two members, and the maximum number of turns.
const TURN: Duration = Duration::from_secs(10);
const TURNS: u32 = 6;

/// The time for which changes of members are collected, and the interval between checks while any ephemeral node is absent.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The time between the losses of two nodes from which they have different causes.
const SEPARATE: Duration = Duration::from_secs(10);

/// The ephemeral nodes that are unreachable.
#[derive(Debug, Default)]
pub(super) struct Absent {
    /// The time since which the absence of each counts.
    since: BTreeMap<PeerName, Time>,
    /// The time at which a check first missed each unreachable member, lasting ones too.
    missed: BTreeMap<PeerName, Time>,
    /// Those that this node has failed to remove, with the reason.
    overdue: BTreeMap<PeerName, String>,
    pub(super) due: Option<Time>,
}

/// Returns the number of this node's turn, or `None` if it must not remove a node. Lasting members decide if there are any,
/// because most of the ephemeral ones may end at once.
fn turn(node: &Node, members: &[PeerName], ephemeral: &BTreeSet<PeerName>) -> Option<u32> {
    let topology = node.topology();
    let has_lasting = members.iter().any(|it| !ephemeral.contains(it));
    let voters = || members.iter().filter(|it| !has_lasting || !ephemeral.contains(it));
    let reached = || voters().filter(|it| topology.is_reachable(**it));
    let is_inside =
        topology.reachable().next().is_some() && 2 * reached().count() > voters().count();
    let earlier = reached().position(|it| *it == node.name()).and_then(|it| u32::try_from(it).ok());
    is_inside.then(|| earlier.unwrap_or(TURNS).min(TURNS))
}

impl Membership {
    /// Notes that a member may have become unreachable, or ephemeral.
    pub(crate) fn handle_members_changed(&mut self, node: &Node, now: Time) {
        let has_any = !self.absent.missed.is_empty() || node.ephemeral_peers().next().is_some();
        if self.absent.due.is_none() && has_any {
            self.absent.due = Some(now + CHECK_INTERVAL);
        }
    }

    /// Removes the nodes whose time is over, if a check is due. Returns whether there were any.
    pub(crate) fn remove_absent(&mut self, node: &mut Node, is_ephemeral: bool, now: Time) -> bool {
        if self.absent.due.take_if(|at| *at <= now).is_none() {
            return false;
        }
        let peers = node.ephemeral_peers().map(|(peer, _)| peer);
        let ephemeral = peers.chain(is_ephemeral.then(|| node.name())).collect();
        let absent: Vec<_> =
            node.ephemeral_peers().filter(|(it, _)| !node.topology().is_reachable(*it)).collect();
        let due = (!absent.is_empty()).then_some(now + CHECK_INTERVAL);
        let before = std::mem::replace(&mut self.absent, Absent { due, ..Absent::default() });
        let is_present = |it: &PeerName| {
            node.is_member(*it) && !node.ipam().is_gone(*it) && !node.ipam().is_removed(*it)
        };
        let members: Vec<_> =
            node.members().into_iter().map(|it| it.name).filter(is_present).collect();
        let missed = members.iter().filter(|it| !node.topology().is_reachable(**it));
        self.absent.missed =
            missed.map(|it| (*it, before.missed.get(it).copied().unwrap_or(now))).collect();
        let (mut has_removed, mut turns) = (false, BTreeMap::new());
        for (peer, absence) in absent {
            let lost = self.absent.missed.get(&peer).copied().unwrap_or(now);
            let turn = turns.entry(lost).or_insert_with(|| {
                // A member that was off while the node was still here has not been cut off together with it.
                let counts = |it: &PeerName| {
                    self.absent.missed.get(it).is_none_or(|at| lost.since(*at) < SEPARATE)
                };
                turn(node, &Vec::from_iter(members.iter().copied().filter(counts)), &ephemeral)
            });
            let Some(turn) = *turn else { continue };
            let since = before.since.get(&peer).copied().unwrap_or(now);
            self.absent.since.insert(peer, since);
            // The addresses return to the node from which they came, so no node ends up with all of them.
            let turn = match node.ipam().trustee_of(peer) {
                Some(trustee) if trustee == node.name() => 0,
                Some(_) => turn + 1,
                None => turn,
            };
            if now.since(since) < absence + TURN * turn {
                continue;
            }
            match node.remove(peer, false, self.unix_time, now) {
                Ok(()) => {
                    info!(
                        peer = node.label(peer),
                        "removing an ephemeral node from the ring after its absence"
                    );
                    has_removed = true;
                }
                Err(error) => drop(self.absent.overdue.insert(peer, error.to_string())),
            }
        }
        has_removed
    }
}

impl Absent {
    /// Returns a warning for each node that is overdue.
    pub(super) fn warnings(&self, node: &Node) -> impl Iterator<Item = Diagnosis> {
        self.overdue.iter().map(|(peer, why)| {
            let cause = format!(
                "the ephemeral node {} is overdue, but this node cannot remove it ({why})",
                node.label(*peer)
            );
            Diagnosis::new(cause).run(node.removal_command(*peer))
        })
    }
}
