//! Tells a node that may be restarting from one that is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_crypto::PeerName;
use weft_gossip::Time;

use super::Mesh;

/// The time for which a node is [`Presence::Restarting`]. It is within the promised time of a failover.
const RESTARTING_TIME: Duration = Duration::from_secs(2);

/// The time for which a node is [`Presence::Missing`].
const MISSING_TIME: Duration = Duration::from_secs(10);

/// The state of a node as this one sees it, the best one first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Presence {
    /// Packets get to it, at once or after a session has been opened.
    Alive,
    /// It has just closed its connection, or this node has just started. All its flows wait for it.
    Restarting,
    /// It was alive a few seconds ago. TCP connections wait for it, and so do names that have no other Pod.
    Missing,
    /// It is unreachable.
    Gone,
}

/// The members that are not alive.
#[derive(Debug, Default)]
pub(super) struct Absences {
    /// The state of each, and the time at which that ends.
    states: BTreeMap<PeerName, (Presence, Option<Time>)>,
    /// The same times, in order.
    ends: BTreeSet<(Time, PeerName)>,
}

impl Absences {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.ends.first().map(|(end, _)| *end)
    }

    fn set(&mut self, node: PeerName, presence: Presence, now: Time) {
        if let Some((_, Some(end))) = self.states.remove(&node) {
            self.ends.remove(&(end, node));
        }
        let end = match presence {
            Presence::Alive => return,
            Presence::Restarting => Some(now + RESTARTING_TIME),
            Presence::Missing => Some(now + MISSING_TIME),
            Presence::Gone => None,
        };
        self.states.insert(node, (presence, end));
        self.ends.extend(end.map(|end| (end, node)));
    }
}

impl Mesh {
    /// Returns whether packets can get to a node, at once or after a session has been opened.
    pub(crate) fn is_alive(&self, node: PeerName) -> bool {
        node == self.settings.name || self.paths.is_established(node) || self.is_awaited(node)
    }

    /// Returns the state of a node.
    pub(crate) fn presence(&self, node: PeerName) -> Presence {
        match self.absences.states.get(&node) {
            _ if self.is_alive(node) => Presence::Alive,
            Some((presence, _)) => *presence,
            None => Presence::Gone,
        }
    }

    /// Returns the nodes that are neither alive nor gone.
    pub(crate) fn expected_nodes(&self) -> impl Iterator<Item = PeerName> {
        self.absences.ends.iter().map(|(_, node)| *node)
    }

    /// Follows a change of a node's link, paths or records.
    pub(super) fn update_presence(&mut self, node: PeerName, now: Time) {
        let is_absent = !self.is_alive(node) && self.node.is_member(node);
        if is_absent != self.absences.states.contains_key(&node) {
            let absence =
                if self.link_to(node).is_some() { Presence::Missing } else { Presence::Restarting };
            self.absences.set(node, if is_absent { absence } else { Presence::Alive }, now);
            self.tables_changed = true;
        }
    }

    pub(super) fn handle_presence_timeout(&mut self, now: Time) {
        while let Some(&(_, node)) = self.absences.ends.first().filter(|(end, _)| *end <= now) {
            let was_restarting = self.presence(node) == Presence::Restarting;
            self.absences.set(
                node,
                if was_restarting { Presence::Missing } else { Presence::Gone },
                now,
            );
            self.tables_changed = true;
        }
    }
}
