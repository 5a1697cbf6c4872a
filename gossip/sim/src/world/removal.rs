//! Hosts die, operators remove them, and some return.

use std::collections::BTreeSet;

use weft_crypto::PeerName;

use super::{ScheduledEvent, World};
use crate::host::SimulatedHost;

/// The time of day at the start of a history, in seconds since the Unix epoch.
const EPOCH: i64 = 1_800_000_000;
/// The maximum number of removals in one history. A ring has a limit, and the end of the history needs some.
const MAX_REMOVALS: u64 = 24;

impl World {
    /// Stops a host for a long time, unless it is one of the last.
    pub(super) fn die(&mut self, host: usize) {
        let dead = self.hosts.iter().filter(|host| host.dead).count();
        // A host that removed others must stay, because it may be the only one left.
        let running = self.hosts.get(host).is_some_and(|host| {
            host.daemon.as_ref().is_some_and(|daemon| {
                !daemon.node.removals().iter().any(|removal| removal.by == host.name())
            })
        });
        let others = self.hosts.iter().enumerate().filter(|(index, _)| *index != host);
        if running
            && !self.is_captured(host)
            && dead < self.hosts.len() / 3
            && others.filter(|(_, it)| it.serves()).count() > 1
        {
            self.crash(host);
            if let Some(machine) = self.hosts.get_mut(host) {
                machine.dead = true;
                if self.setting.captured {
                    // It never returns, so its addresses are free once it was removed.
                    machine.pods.clear();
                    machine.disk = None;
                }
            }
            self.report.deaths += 1;
        }
    }

    /// Restarts a host that died and was removed, with its old disk.
    pub(super) fn return_removed(&mut self) {
        if self.setting.captured {
            return;
        }
        let removed = |host: &SimulatedHost| host.dead && !host.left && self.removes(host.name());
        let back: Vec<usize> = (0..self.hosts.len())
            .filter(|index| self.hosts.get(*index).is_some_and(removed))
            .collect();
        if back.is_empty() {
            return;
        }
        let chosen = self.pick(back.len());
        let Some(&host) = back.get(chosen) else { return };
        if let Some(machine) = self.hosts.get_mut(host) {
            machine.dead = false;
        }
        self.report.returns += 1;
        self.note(|| format!("h{host}: returns with its old disk"));
        self.after(std::time::Duration::ZERO, ScheduledEvent::Start { host });
    }

    /// Returns whether any host that was not removed has acknowledged the removal of `name`.
    fn removes(&self, name: PeerName) -> bool {
        self.hosts.iter().filter(|host| host.stays()).any(|host| {
            host.daemon.as_ref().is_some_and(|daemon| {
                daemon.node.removals().iter().any(|removal| removal.name == name)
            })
        })
    }

    /// Restarts a host that was removed and knows it, with a new identity and without its old disk.
    pub(super) fn rejoin(&mut self) {
        let out: Vec<usize> = (0..self.hosts.len())
            .filter(|index| {
                self.hosts.get(*index).is_some_and(|host| host.daemon.is_some() && !host.stays())
            })
            .collect();
        if out.is_empty() {
            return;
        }
        let chosen = self.pick(out.len());
        let Some(&host) = out.get(chosen) else { return };
        self.note(|| format!("h{host}: starts again with a new identity"));
        self.crash(host);
        self.lost_identities.extend(self.name(host));
        self.reset_identity(host);
        self.report.rejoined += 1;
    }

    /// Removes one or two hosts, on one host or on two at once. The removed ones are usually dead, but sometimes alive
    /// by mistake.
    pub(super) fn remove_some(&mut self, on: usize) -> Vec<usize> {
        // In a locked mesh, no honest host may lose anything.
        let mistake = self.one_in(6) && !self.setting.captured;
        let force = self.one_in(8) && !self.setting.captured;
        let many = 1 + self.pick(4) / 3;
        let mut places = vec![on];
        if self.one_in(3) {
            places.push(self.pick(self.hosts.len()));
        }
        let mut chosen = None;
        for on in &places {
            for _ in 0..many {
                // Usually, both hosts remove the same node.
                let target = match chosen {
                    Some(target) if !self.one_in(3) => Some(target),
                    _ => self.victim(*on, mistake),
                };
                if let Some(target) = target.filter(|target| target != on) {
                    chosen = Some(target);
                    self.remove(*on, target, force);
                }
            }
        }
        places
    }

    fn victim(&mut self, on: usize, mistake: bool) -> Option<usize> {
        let wanted: Vec<usize> = (0..self.hosts.len())
            .filter(|other| *other != on)
            .filter(|other| self.hosts.get(*other).is_some_and(|host| host.dead != mistake))
            .collect();
        if wanted.is_empty() || self.report.removals >= MAX_REMOVALS {
            return None;
        }
        let chosen = self.pick(wanted.len());
        wanted.get(chosen).copied()
    }

    fn remove(&mut self, on: usize, target: usize, force: bool) {
        let removed: BTreeSet<PeerName> = self
            .hosts
            .get(on)
            .into_iter()
            .flat_map(SimulatedHost::removes)
            .chain(self.name(target))
            .collect();
        // A leaving node must not remove the last node that stays, because the ring would end.
        if !self.hosts.iter().any(|host| host.serves() && !removed.contains(&host.name())) {
            return;
        }
        if let Some(name) = self.name(target)
            && self.remove_name(on, name, force)
        {
            self.note(|| {
                format!("h{on}: remove h{target}{}", if force { " by force" } else { "" })
            });
        }
    }

    /// Returns the time of day on a host.
    pub(super) fn time_of_day(&self, host: usize) -> u64 {
        let passed = i64::try_from(self.now.since_start().as_secs()).unwrap_or(0);
        let error = self.hosts.get(host).map_or(0, |host| host.clock_error);
        u64::try_from(EPOCH + passed + error).unwrap_or(0)
    }

    /// Requests the removal of a node on a host. Returns whether the host accepted the request.
    pub(super) fn remove_name(&mut self, on: usize, name: PeerName, force: bool) -> bool {
        let now = self.now;
        let at = self.time_of_day(on);
        let is_locked = self.operators().is_some();
        // Operators do not use a host that missed the change of the authority.
        if self.is_captured(on) || is_locked != self.knows_lock(on) {
            return false;
        }
        let Some(machine) = self.hosts.get_mut(on) else { return false };
        let Some(daemon) = machine.daemon.as_mut() else { return false };
        let time = daemon.time(now);
        let done = if is_locked {
            let orders = daemon.node.ipam().removal_orders(name, force);
            orders.is_ok_and(|orders| !orders.is_empty() && self.sign_orders(on, orders))
        } else {
            daemon.node.remove(name, force, at, time).is_ok()
        };
        if done {
            self.report.removals += 1;
            self.changed.insert(on);
        }
        done
    }
}
