//! Hosts with different releases: upgrades, rollbacks, and the use of new features.

use weft_crypto::PeerName;
use weft_gossip::{
    Level, Node,
    rehearsal::{self, Additions, NEXT},
};

use super::World;
use crate::host::SimulatedHost;

/// The feature levels of the first release, of this one and of the next one.
const RELEASES: [Level; 3] = [Level::FIRST, Level::LATEST, NEXT];

/// The number of times that the hosts may need to agree until all use the next release's features.
const ROUNDS: usize = 40;

impl World {
    /// Chooses the release with which each host begins.
    pub(super) fn install_releases(&mut self) {
        if !self.setting.releases {
            return;
        }
        for host in 0..self.hosts.len() {
            // The captured host is never restarted.
            let level = if self.is_captured(host) { NEXT } else { self.some_release() };
            self.install(host, level);
        }
    }

    fn some_release(&mut self) -> Level {
        let chosen = self.pick(RELEASES.len());
        RELEASES.get(chosen).copied().unwrap_or(NEXT)
    }

    /// Installs a release on a host, and restarts its daemon.
    fn install(&mut self, host: usize, level: Level) {
        self.note(|| format!("h{host}: install level {level}"));
        self.crash(host);
        if let Some(machine) = self.hosts.get_mut(host) {
            machine.level = level;
        }
    }

    /// Sometimes upgrades the oldest host, or rolls one back if its status says that this is possible.
    pub(super) fn change_release(&mut self) -> Result<(), String> {
        if !self.setting.releases || !self.one_in(4) {
            return Ok(());
        }
        let level = self.some_release();
        let living = self.hosts.iter().enumerate().filter(|(_, host)| !host.dead);
        let oldest = living.map(|(index, host)| (host.level, index)).min();
        if let Some((_, host)) = oldest.filter(|(oldest, _)| *oldest < level) {
            self.report.upgrades += 1;
            self.install(host, level);
            return Ok(());
        }
        let host = self.pick(self.hosts.len());
        let is_possible =
            |node: &Node| (node.mesh_level()..node.levels().supported).contains(&level);
        if !self.one_in(3) || self.is_captured(host) || !self.node(host).is_some_and(is_possible) {
            return Ok(());
        }
        let is_first = level == Level::FIRST;
        if is_first && !self.node(host).is_some_and(rehearsal::first_release_accepts) {
            return Err(format!("the first release cannot read the record of h{host}"));
        }
        self.report.rollbacks += 1;
        self.install(host, level);
        let is_refused = |machine: &SimulatedHost| {
            let opens = |saved| rehearsal::first_release_opens(saved, machine.name());
            machine.disk.as_ref().is_some_and(|disk| !opens(&disk.saved))
        };
        if is_first && self.hosts.get(host).is_some_and(is_refused) {
            return Err(format!("the first release cannot read the disk of h{host}"));
        }
        Ok(())
    }

    /// Does what the installed release does at its start.
    pub(super) fn start_release(&mut self, host: usize) {
        let Some(machine) = self.hosts.get(host) else { return };
        let highest = self.highest_levels.entry(machine.name()).or_default();
        *highest = machine.level.max(*highest);
        self.use_features(host);
    }

    /// Lets a host with the next release use its features, as far as the mesh allows that.
    fn use_features(&mut self, host: usize) {
        let machine = self.hosts.get_mut(host).filter(|machine| machine.level == NEXT);
        let Some(daemon) = machine.and_then(|machine| machine.daemon.as_mut()) else { return };
        let time = daemon.time(self.now);
        rehearsal::write(&mut daemon.node, host as u64, time);
        daemon.node.require(NEXT, time);
    }

    /// Checks the new level of a node, and closes its links to peers that lack it.
    pub(super) fn handle_level_changed(&mut self, host: usize) -> Result<(), String> {
        let Some(node) = self.node(host) else { return Ok(()) };
        let (level, ipam) = (node.levels().used, node.ipam());
        let lacks = |name: &PeerName| {
            let is_gone = ipam.is_gone(*name) || ipam.is_removed(*name);
            !is_gone && self.highest_levels.get(name).is_some_and(|highest| *highest < level)
        };
        if let Some(name) = node.members().iter().map(|member| member.name).find(lacks) {
            return Err(format!("h{host} uses level {level}, which {} never had", name.short()));
        }
        self.report.raised += u64::from(!self.faults_stopped);
        self.note(|| format!("h{host}: uses level {level}"));
        for peer in 0..self.hosts.len() {
            if !self.have_common_level(host, peer) {
                self.cut(host, peer, 10);
            }
        }
        self.use_features(host);
        Ok(())
    }

    /// Returns whether the feature levels of two hosts allow a link.
    pub(super) fn have_common_level(&self, one: usize, other: usize) -> bool {
        let both = self.node(one).zip(self.node(other));
        both.is_none_or(|(one, other)| one.levels().check(other.levels()).is_ok())
    }

    /// Installs the next release everywhere.
    pub(super) fn upgrade_all(&mut self) {
        for host in 0..self.hosts.len() {
            if self.setting.releases && self.hosts.get(host).is_some_and(|it| it.level != NEXT) {
                self.install(host, NEXT);
            }
        }
    }

    /// Waits until all hosts use the features of the next release. Operators remove the nodes that hold them back, all of
    /// which are gone.
    pub(super) fn finish_upgrade(&mut self) -> Result<(), String> {
        if !self.setting.releases {
            return Ok(());
        }
        let mut missing = None;
        for _ in 0..ROUNDS {
            self.agree()?;
            missing = self.missing_addition();
            let Some(on) =
                self.hosts.iter().position(SimulatedHost::serves).filter(|_| missing.is_some())
            else {
                break;
            };
            let nodes = self.hosts.iter().filter_map(|host| host.daemon.as_ref());
            let holders: Vec<_> = nodes.flat_map(|it| it.node.held_back_by(NEXT)).collect();
            for name in holders {
                if !self.hosts.iter().any(|host| !host.dead && host.name() == name) {
                    self.remove_name(on, name, false);
                }
            }
            self.drain(on)?;
        }
        missing.map_or(Ok(()), Err)
    }

    /// Describes the first feature or addition that a host lacks.
    fn missing_addition(&self) -> Option<String> {
        let stays = |host: &usize| self.hosts.get(*host).is_some_and(SimulatedHost::stays);
        let nodes =
            || (0..self.hosts.len()).filter(stays).filter_map(|it| Some((it, self.node(it)?)));
        nodes().find_map(|(host, node)| {
            if !node.uses(NEXT) || rehearsal::snapshot_field(node) != Some(host as u64) {
                let holders = node.held_back_by(NEXT);
                return Some(format!("h{host} has {:?}, and waits for {holders:?}", node.levels()));
            }
            let (other, _) = nodes().find(|(other, peer)| {
                let value = Some(*other as u64);
                rehearsal::read(node, peer.name()) != Additions { field: value, record: value }
            })?;
            Some(format!("h{host} lacks the additions of h{other}"))
        })
    }
}
