//! Nodes that leave the ring, and then disappear or start again with a new identity.

use std::collections::BTreeSet;

use weft_crypto::PeerName;

use super::{World, ends};
use crate::host::{self, SimulatedHost};

impl World {
    /// Stops the Pods of a node and lets it leave, if other nodes own ranges.
    pub(super) fn leave(&mut self, host: usize) {
        let removed: BTreeSet<PeerName> =
            self.hosts.get(host).into_iter().flat_map(SimulatedHost::removes).collect();
        let others = self.hosts.iter().enumerate().filter(|(index, _)| *index != host);
        let others =
            others.filter(|(_, other)| other.serves() && !removed.contains(&other.name())).count();
        if others < 2
            || self.is_captured(host)
            || !self.hosts.get(host).is_some_and(SimulatedHost::serves)
        {
            return;
        }
        self.stop_pods(host);
        let now = self.now;
        let Some(machine) = self.hosts.get_mut(host) else { return };
        let Some(daemon) = machine.daemon.as_mut() else { return };
        let time = daemon.time(now);
        daemon.node.leave(time);
        self.report.leaves += 1;
        self.changed.insert(host);
        self.note(|| format!("h{host}: leaves"));
    }

    fn stop_pods(&mut self, host: usize) {
        while self.hosts.get(host).is_some_and(|it| it.daemon.is_some() && !it.pods.is_empty()) {
            self.release_pod(host, 0);
        }
    }

    /// Stops the hosts that have left. Most of them start again.
    pub(super) fn stop_left_hosts(&mut self) {
        for host in 0..self.hosts.len() {
            if self.hosts.get(host).is_some_and(SimulatedHost::leaves) {
                // A Pod may have got its address since the last check.
                self.stop_pods(host);
                self.changed.insert(host);
            }
            if !self.hosts.get(host).is_some_and(SimulatedHost::has_left) {
                continue;
            }
            let dead = self.hosts.iter().filter(|host| host.dead).count();
            let restarts = dead >= self.hosts.len() / 3 || !self.one_in(3);
            self.note(|| {
                format!(
                    "h{host}: has left and {}",
                    if restarts { "starts again" } else { "is gone" }
                )
            });
            self.report.left += 1;
            self.crash(host);
            if restarts {
                self.reset_identity(host);
            } else {
                if let Some(machine) = self.hosts.get_mut(host) {
                    machine.dead = true;
                    machine.left = true;
                }
                self.connect_all();
            }
        }
    }

    /// Sets all hosts as targets of each other, because a host in the chain is gone.
    fn connect_all(&mut self) {
        let now = self.now;
        for host in 0..self.hosts.len() {
            let targets = self.others(host);
            let Some(machine) = self.hosts.get_mut(host) else { continue };
            machine.targets.clone_from(&targets);
            if let Some(daemon) = machine.daemon.as_mut() {
                let time = daemon.time(now);
                daemon.connector.set_targets(targets, time);
            }
        }
    }

    fn others(&self, host: usize) -> BTreeSet<String> {
        let others = (0..self.hosts.len()).filter(|other| *other != host);
        others.map(|other| host::address(other).to_string()).collect()
    }

    /// Gives a host without a running daemon a new identity. It joins as an observer.
    pub(super) fn reset_identity(&mut self, host: usize) {
        let (seed, authority) = (self.options.seed, self.operators());
        let Some(machine) = self.hosts.get_mut(host) else { return };
        machine.forget(host, seed);
        match authority {
            Some(authority) => machine.join(&authority),
            None => machine.membership = None,
        }
        machine.init = weft_gossip::ipam::Init::Observer;
        for peer in 0..self.hosts.len() {
            self.links.remove(&ends(host, peer));
        }
    }
}
