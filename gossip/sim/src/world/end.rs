//! The end of a history: all faults stop, and the mesh must recover.

use std::{collections::BTreeSet, time::Duration};

use weft_crypto::PeerName;
use weft_gossip::{Node, ipam::Request};

use super::World;
use crate::{
    agreement,
    host::{COOL_DOWN, SimulatedHost},
};

/// The maximum virtual time to agreement. It covers the longest pause of the connector, the vote on the founders, and
/// some rounds of anti-entropy.
const AGREEMENT_TIME: Duration = Duration::from_secs(180);
/// The maximum time for which a request may wait, with some margin.
const REQUEST_TIME: Duration = Duration::from_secs(32);

/// The number of specific addresses that are requested in the end.
const NAMED: usize = 4;

impl World {
    pub(super) fn end_well(&mut self) -> Result<(), String> {
        self.upgrade_all();
        self.expel_captured()?;
        let started = self.now;
        self.agree()?;
        self.report.settled_ms = self.now.since(started).as_millis();
        // Earlier requests are served or reach their deadline.
        self.pass(self.now + REQUEST_TIME)?;
        // Each host requests an address while some Pods still run. As many requests succeed as there are addresses.
        self.serve("full")?;
        // Pods are stopped until there is an address for each host.
        while agreement::free(&self.hosts) < self.hosts.len() {
            let most = (0..self.hosts.len())
                .filter(|host| self.hosts.get(*host).is_some_and(SimulatedHost::stays))
                .max_by_key(|host| self.hosts.get(*host).map_or(0, |host| host.pods.len()));
            let Some(host) = most else { break };
            if self.hosts.get(host).is_none_or(|host| host.pods.is_empty()) {
                return Err(format!("no address is in use, but none is free; {}", self.states()));
            }
            self.release_pod(host, 0);
            self.drain(host)?;
        }
        self.pass(self.now + COOL_DOWN)?;
        self.serve("last")?;
        self.check_specific_addresses()?;
        self.finish_upgrade()?;
        self.agree()
    }

    /// Waits until all hosts agree.
    pub(super) fn agree(&mut self) -> Result<(), String> {
        let deadline = self.now + AGREEMENT_TIME;
        loop {
            self.pass(self.now + Duration::from_millis(500))?;
            self.stop_left_hosts();
            self.remove_dead()?;
            self.merge_rings()?;
            match agreement::reached(&self.hosts, self.setting.sparse) {
                Ok(()) => return Ok(()),
                Err(missing) if self.now > deadline => {
                    return Err(format!("no agreement: {missing}; {}", self.states()));
                }
                Err(_) => {}
            }
        }
    }

    /// Removes dead nodes on every host that does not know of their removal. This is necessary because nodes that
    /// remove each other ignore each other's acknowledgements.
    fn remove_dead(&mut self) -> Result<(), String> {
        if !self.hosts.iter().all(|host| host.dead || host.daemon.is_some()) {
            return Ok(());
        }
        let dead =
            self.hosts.iter().filter(|host| host.dead && !host.left).map(SimulatedHost::name);
        let gone: BTreeSet<PeerName> =
            dead.chain(self.lost_identities.iter().copied()).chain(self.missed()).collect();
        for on in 0..self.hosts.len() {
            let Some(host) = self.hosts.get(on).filter(|host| host.stays()) else { continue };
            // After a merge, a node may wait for an owner that only its former ring had removed.
            let is_used = |node: &Node| node.ready() || !node.ipam().carried().is_empty();
            let Some(daemon) = host.daemon.as_ref().filter(|it| is_used(&it.node)) else {
                continue;
            };
            let known: BTreeSet<PeerName> =
                daemon.node.removals().iter().map(|removal| removal.name).collect();
            for name in gone.difference(&known) {
                if self.remove_name(on, *name, false) {
                    self.note(|| format!("h{on}: remove {}, which is gone", name.short()));
                }
            }
            self.drain(on)?;
        }
        Ok(())
    }

    /// Returns nodes that left without the knowledge of the others, if a removal waits for them or they seem to own
    /// ranges.
    fn missed(&self) -> Vec<PeerName> {
        let former = self.hosts.iter().flat_map(|host| &host.former).copied();
        let left = self.hosts.iter().filter(|host| host.left).map(SimulatedHost::name);
        // Also nodes that another ring removed, because they accept nothing any more.
        let out = self.hosts.iter().filter(|host| host.daemon.is_some() && !host.stays());
        // Also nodes that got a grant from one ring, but consider joining another one, in which they request nothing.
        let late = self.now > self.faults_stopped_at + AGREEMENT_TIME / 2;
        let nowhere = |host: &&SimulatedHost| host.holdings().is_some_and(|it| it.ring.is_none());
        let idle =
            self.hosts.iter().filter(|_| late && self.setting.has_two_rings()).filter(nowhere);
        let gone = out.chain(idle).map(SimulatedHost::name);
        let left: BTreeSet<PeerName> = former.chain(left).chain(gone).collect();
        let daemons =
            self.hosts.iter().filter(|host| host.stays()).filter_map(|it| it.daemon.as_ref());
        let removals = daemons.flat_map(|daemon| daemon.node.removals());
        let missed = removals.filter_map(|removal| removal.waits_for).flatten();
        // Also nodes whose last record was lost together with the only node that had it.
        let daemons =
            self.hosts.iter().filter(|host| host.stays()).filter_map(|it| it.daemon.as_ref());
        let owners = daemons.filter(|_| late).flat_map(|daemon| daemon.node.owners());
        let missed = missed.chain(owners.map(|owner| owner.name));
        missed.filter(|name| left.contains(name)).collect()
    }

    /// Checks with some examples that any free address can be requested on any host.
    fn check_specific_addresses(&mut self) -> Result<(), String> {
        for count in 0..NAMED {
            self.pass(self.now + COOL_DOWN)?;
            let wanted = self.some_addresses();
            let used = |host: &SimulatedHost| {
                let daemon = host.daemon.as_ref().filter(|_| host.stays());
                let mut held = daemon.into_iter().flat_map(|daemon| daemon.node.allocations());
                held.any(|(_, nets)| {
                    nets.iter().any(|net| wanted.iter().any(|it| it.addr() == net.addr()))
                })
            };
            let host = self.pick(self.hosts.len());
            // The Pods of a host that has just crashed keep their addresses.
            let is_down = |host: &SimulatedHost| host.daemon.is_none() && !host.dead;
            if self.hosts.iter().any(|host| used(host) || is_down(host))
                || !self.hosts.get(host).is_some_and(SimulatedHost::stays)
            {
                continue;
            }
            let key = format!("named-{count}");
            let crashes = self.report.crashes;
            self.allocate(host, key.clone(), Request { wanted, ..Request::default() });
            self.drain(host)?;
            let deadline = self.now + REQUEST_TIME;
            while self.now < deadline && self.anybody_waits() {
                self.pass(self.now + Duration::from_millis(500))?;
            }
            let has = self.hosts.get(host).is_some_and(|host| host.pods.contains_key(&key));
            if !has && self.report.crashes == crashes {
                return Err(format!("{key} did not get what is free; {}", self.states()));
            }
        }
        Ok(())
    }

    /// Requests an address on each host. As many requests must succeed as there are addresses.
    fn serve(&mut self, word: &str) -> Result<(), String> {
        let stay: Vec<usize> = (0..self.hosts.len())
            .filter(|host| self.hosts.get(*host).is_some_and(SimulatedHost::stays))
            .collect();
        if stay.is_empty() {
            return Err("no host is left".into());
        }
        let wanted = stay.len().min(agreement::free(&self.hosts));
        let crashes = self.report.crashes;
        for host in &stay {
            self.allocate(*host, format!("{word}-{host}"), Request::default());
            self.drain(*host)?;
        }
        let served = |world: &Self| {
            let has = |host: &&usize| {
                let pods = world.hosts.get(**host).map(|host| &host.pods);
                pods.is_some_and(|pods| pods.contains_key(&format!("{word}-{host}")))
            };
            stay.iter().filter(has).count()
        };
        let deadline = self.now + REQUEST_TIME;
        // Wait also for the requests that fail, because they would compete with later ones.
        while self.now < deadline && (served(self) < wanted || self.anybody_waits()) {
            self.pass(self.now + Duration::from_millis(500))?;
        }
        let served = served(self);
        if served < wanted && self.report.crashes > crashes {
            // Requests to a crashed daemon are repeated.
            return self.serve(&format!("{word}-again"));
        }
        if served < wanted {
            return Err(format!(
                "{served} of {} got an address, and there were {wanted}; {}",
                stay.len(),
                self.states()
            ));
        }
        Ok(())
    }

    fn anybody_waits(&self) -> bool {
        let waits = |host: &SimulatedHost| {
            host.daemon.as_ref().is_none_or(|daemon| !daemon.waiting.is_empty()) && !host.dead
        };
        self.hosts.iter().any(waits)
    }

    fn states(&self) -> String {
        let state = |(index, host): (usize, &SimulatedHost)| match &host.daemon {
            Some(daemon) => {
                let removals: Vec<String> =
                    daemon.node.removals().iter().map(|it| daemon.node.label(it.name)).collect();
                let (name, [a, b, ..]) =
                    (host.name().short(), daemon.holdings().ring.unwrap_or_default());
                format!(
                    "h{index} ({name}, ring {a:02x}{b:02x}): {}, removes {removals:?}",
                    daemon.node.ipam_state()
                )
            }
            None => format!("h{index}: down"),
        };
        self.hosts.iter().enumerate().map(state).collect::<Vec<_>>().join("; ")
    }
}
