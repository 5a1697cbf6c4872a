//! Merges of two rings that were founded separately.

use weft_gossip::ipam::Conflict;

use super::World;
use crate::host::SimulatedHost;

impl World {
    /// Orders on a host to merge its ring with that of another node, if it knows one.
    pub(super) fn order_merge(&mut self, on: usize) {
        let Some(host) = self.hosts.get(on).filter(|host| host.stays()) else { return };
        let Some(daemon) = &host.daemon else { return };
        let conflicts = daemon.node.ipam().conflicts();
        let others = conflicts.iter().filter_map(|conflict| match conflict {
            Conflict::OtherRing { node } => Some(*node),
            Conflict::OtherAddressSpace { .. } => None,
        });
        let others: Vec<_> = others.collect();
        if others.is_empty() {
            return;
        }
        let chosen = self.pick(others.len());
        let Some(&peer) = others.get(chosen) else { return };
        let now = self.now;
        let at = self.time_of_day(on);
        let daemon = self.hosts.get_mut(on).and_then(|host| host.daemon.as_mut());
        let Some(daemon) = daemon else { return };
        let time = daemon.time(now);
        if let Ok(plan) = daemon.node.plan_merge(peer, false) {
            let moves = plan.moves;
            daemon.node.merge(plan, at, time).expect("it knows the secret");
            self.report.merges += 1;
            self.changed.insert(on);
            self.note(|| format!("h{on}: merge with the ring of {}, moves: {moves}", peer.short()));
        }
    }

    /// Returns a node that no merge can bring back, because the nodes of one ring removed it while it is in another.
    fn unreachable_by_rings(&self) -> Option<usize> {
        let ring = |host: &SimulatedHost| host.holdings().and_then(|holdings| holdings.ring);
        let stay = || self.hosts.iter().enumerate().filter(|(_, host)| host.stays());
        let removed = |(_, host): &(usize, &SimulatedHost)| {
            let by = |other: &SimulatedHost| other.removes().contains(&host.name());
            stay().any(|(_, other)| ring(other) != ring(host) && by(other))
        };
        // Keep at least one node with ranges.
        let serving = stay().filter(|(_, host)| host.serves()).count();
        let spare = |(_, host): &(usize, &SimulatedHost)| serving > usize::from(host.serves());
        stay().filter(spare).find(removed).map(|(index, _)| index)
    }

    /// Merges the rings wherever a host sees two of them.
    pub(super) fn merge_rings(&mut self) -> Result<(), String> {
        if !self.setting.has_two_rings()
            || !self.hosts.iter().all(|it| it.dead || it.daemon.is_some())
        {
            return Ok(());
        }
        if let Some(host) = self.unreachable_by_rings() {
            self.note(|| {
                format!("h{host}: starts again with a new identity, because no ring accepts it")
            });
            self.crash(host);
            self.lost_identities.extend(self.name(host));
            self.reset_identity(host);
            self.report.rejoined += 1;
            return Ok(());
        }
        for on in 0..self.hosts.len() {
            if self.hosts.get(on).is_some_and(SimulatedHost::stays) {
                self.order_merge(on);
                self.drain(on)?;
            }
        }
        Ok(())
    }
}
