//! The rows of `weft status nodes`: who can be reached, since when, and why others cannot.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_api::nodes::{NodeHealth, NodeState, NodeStatus};
use weft_crypto::PeerName;
use weft_gossip::{Attempt, AttemptState, Endpoint, Member, Node, Time};

use super::Mesh;
use super::connections::{RttLookup, dialled_address};

/// The time in which a host answers if all is well.
const USUAL_TIME: Duration = Duration::from_secs(3);

/// The times since which the members are reachable or unreachable.
#[derive(Debug, Default)]
pub(super) struct Reachability(BTreeMap<PeerName, (bool, Time)>);

impl Reachability {
    /// Handles a change of a member. Returns whether it has become reachable or unreachable.
    pub(super) fn update(&mut self, node: &Node, member: PeerName, now: Time) -> bool {
        let is_reachable = node.topology().is_reachable(member);
        let known = self.0.entry(member).or_insert((false, now));
        let has_changed = known.0 != is_reachable;
        if has_changed {
            *known = (is_reachable, now);
        }
        if !is_reachable && node.nickname(member).is_none() {
            self.0.remove(&member);
        }
        has_changed
    }
}

impl Mesh {
    /// Returns the rows of `weft status nodes`: the members, and the addresses that are dialled in vain.
    pub(crate) fn node_list(&self, rtt: RttLookup<'_>, now: Time) -> Vec<NodeStatus> {
        let active: BTreeMap<PeerName, u64> =
            self.node.owners().into_iter().map(|owner| (owner.name, owner.active)).collect();
        let attempts: Vec<Attempt> =
            self.attempts().into_iter().filter_map(|it| if_failing(it, now)).collect();
        let members = self.members();
        let names: BTreeSet<PeerName> = members.iter().map(|member| member.name).collect();
        let rows = members.into_iter().map(|member| {
            let attempt = attempts.iter().find(|it| it.peer == Some(member.name));
            let active = active.get(&member.name).copied().unwrap_or(0);
            self.member_row(member, attempt, active, rtt, now)
        });
        let is_unlisted = |attempt: &&Attempt| {
            let is_target = matches!(attempt.endpoint, Endpoint::Target(_));
            // A node that was removed may still be among the targets.
            let is_known = |peer| names.contains(&peer) || self.node.ipam().is_gone(peer);
            is_target && !attempt.peer.is_some_and(is_known)
        };
        rows.chain(attempts.iter().filter(is_unlisted).map(|attempt| failing_row(attempt, now)))
            .collect()
    }

    /// Returns a node whose first dial or first probe has no result yet, and which may be about to become reachable.
    pub(crate) fn first_contact(&self, now: Time) -> Option<String> {
        let is_first = |it: &Attempt| {
            it.error.is_none()
                && it.state == AttemptState::Connecting
                && !it.peer.is_some_and(|peer| self.is_in_mesh(peer))
        };
        let is_blocked = |peer| {
            let path = self.paths().get(peer).and_then(|it| it.selected());
            path.is_some_and(|path| path.monitor.has_been_silent(USUAL_TIME, now))
        };
        let untested = self.links().find(|(peer, _)| self.is_awaited(*peer) && !is_blocked(*peer));
        untested.map(|(peer, _)| self.label(peer)).or_else(|| {
            self.attempts().into_iter().find(is_first).map(|it| dialled_address(&it.endpoint))
        })
    }

    /// Returns the health that a node has reported, unless the node is unreachable or has restarted since.
    pub(crate) fn health_of(&self, node: PeerName) -> Option<NodeHealth> {
        let is_current = node == self.settings.name || self.is_in_mesh(node);
        let recorded = self.node.recorded_boot_id(node);
        let has_restarted = self.link_to(node).is_some_and(|link| Some(link.boot_id) > recorded);
        let condition = self.node.condition(node).filter(|_| is_current && !has_restarted)?;
        Some(NodeHealth { ready: condition.ready, problems: condition.codes })
    }

    fn member_row(
        &self,
        member: Member,
        attempt: Option<&Attempt>,
        active: u64,
        rtt: RttLookup<'_>,
        now: Time,
    ) -> NodeStatus {
        let name = member.name;
        let link = self.peers.link_to(name);
        let connection = link.and_then(|link| self.connection(name, link, rtt, now));
        let transport =
            connection.as_ref().filter(|_| member.reachable).and_then(|it| it.transport);
        // The last path to an unreachable node does not work any more.
        let (path, via, rtt_us, loss_percent, detail) = match connection {
            Some(it) if !member.reachable => (None, None, None, None, it.detail),
            Some(it) => (it.path, it.via, it.rtt_us, it.loss_percent, it.detail),
            None => (None, None, None, None, attempt.and_then(|attempt| attempt.error.clone())),
        };
        let absence =
            self.node.ephemeral_peers().find(|(peer, _)| *peer == name && !member.reachable);
        let notice = absence.map(|(_, time)| {
            format!("it is ephemeral, and counts as gone after {} s", time.as_secs())
        });
        let detail = notice.or(detail);
        let state = match member.reachable {
            _ if name == self.settings.name => NodeState::Own,
            true => NodeState::Reachable,
            false => NodeState::Unreachable,
        };
        let since = match state {
            NodeState::Own => Some(now.since_start()),
            _ => self.reachability.0.get(&name).map(|(_, since)| now.since(*since)),
        };
        NodeStatus {
            peer: Some(name.to_string()),
            nickname: member.nickname,
            state,
            since_s: since.as_ref().map(Duration::as_secs),
            address: attempt.map(|attempt| dialled_address(&attempt.endpoint)),
            path,
            transport,
            via,
            rtt_us,
            loss_percent,
            active,
            version: member.version,
            detail,
            health: self.health_of(name),
        }
    }
}

/// Returns an attempt with the reason for its failure, if there is one yet.
fn if_failing(mut attempt: Attempt, now: Time) -> Option<Attempt> {
    // An attempt without another one is an address of this node itself.
    if attempt.state == (AttemptState::Failed { retry_at: None }) {
        return None;
    }
    let is_late = attempt.since.is_some_and(|since| now.since(since) > USUAL_TIME);
    if attempt.error.is_none() && is_late {
        attempt.error = Some("no answer yet: check the address and the firewalls".to_owned());
    }
    attempt.error.is_some().then_some(attempt)
}

fn failing_row(attempt: &Attempt, now: Time) -> NodeStatus {
    NodeStatus {
        peer: attempt.peer.map(|peer| peer.to_string()),
        nickname: String::new(),
        state: NodeState::Failing,
        since_s: attempt.since.map(|since| now.since(since).as_secs()),
        address: Some(dialled_address(&attempt.endpoint)),
        path: None,
        transport: None,
        via: None,
        rtt_us: None,
        loss_percent: None,
        active: 0,
        version: String::new(),
        detail: attempt.error.clone(),
        health: None,
    }
}
