//! Targets whose node has left the mesh or was removed.
//!
//! They are no problem, so the status does not show them. But they are still dialled: the host may return with a new
//! identity, and may be unable to dial this node.

use std::collections::BTreeSet;

use weft_gossip::{Attempt, Endpoint};

use super::Mesh;

impl Mesh {
    /// Determines the vacated targets again. Returns whether they have changed, and must be saved: after a restart, the
    /// connector does not know to which node a target led.
    pub(crate) fn update_vacated(&mut self) -> bool {
        let targets = self.connector.targets();
        // A new node may end before it is known, and then cannot say that it leaves.
        let has_stranger = || self.peers.iter().any(|(peer, _)| self.node.nickname(peer).is_none());
        if self.vacated.is_empty() && targets.is_empty()
            || !self.vacated.is_empty() && has_stranger()
        {
            return false;
        }
        let attempts = self.connector.attempts().into_iter().filter(|it| self.is_vacated(it));
        let vacated: BTreeSet<String> = attempts
            .filter_map(|attempt| match attempt.endpoint {
                Endpoint::Target(target) => targets.contains(&target).then_some(target),
                Endpoint::Address(..) => None,
            })
            .collect();
        std::mem::replace(&mut self.vacated, vacated) != self.vacated
    }

    /// Returns the attempts to connect, except those to nodes that are gone, and those to nodes that only may be in a LAN.
    pub(super) fn attempts(&self) -> Vec<Attempt> {
        let mut attempts: Vec<_> =
            self.streams.attempts().chain(self.connector.attempts()).collect();
        let trials: Vec<_> =
            self.neighbourhood.lan.trials().map(|(peer, at)| Endpoint::Address(at, peer)).collect();
        attempts.retain(|attempt| !self.is_vacated(attempt) && !trials.contains(&attempt.endpoint));
        attempts
    }

    /// Returns the configured and the discovered targets, except the vacated ones.
    pub(crate) fn targets(&self) -> impl Iterator<Item = &String> {
        let all = self.connector.targets().union(self.connector.discovered_targets());
        all.filter(|target| !self.vacated.contains(*target))
    }

    fn is_vacated(&self, attempt: &Attempt) -> bool {
        match (&attempt.endpoint, attempt.peer) {
            // Kubernetes still lists a Node there.
            (Endpoint::Target(target), _) if !self.connector.targets().contains(target) => false,
            // The last attempts to reach a removed node end by themselves.
            (Endpoint::Address(..), Some(peer)) if self.node.ipam().is_removed(peer) => false,
            (Endpoint::Target(target), Some(peer))
                if self.vacated.contains(target) && self.node.nickname(peer).is_none() =>
            {
                true
            }
            (_, Some(peer)) => self.node.ipam().is_gone(peer),
            (Endpoint::Target(target), None) => self.vacated.contains(target),
            (Endpoint::Address(..), None) => false,
        }
    }
}
