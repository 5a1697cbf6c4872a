//! Checks that every state can still end well.

use std::{sync::Arc, time::Duration};

use crate::{
    host::{COOL_DOWN, ModelNode, name},
    state::State,
};

/// The number of rounds in which all hosts exchange their records. Nothing new happens after that.
const ROUNDS: usize = 60;

impl State {
    /// Lets all living hosts exchange records from now on. Checks that they end in one ring that covers the address
    /// space once, that each gets an address while there are some, and that leaving hosts have left. Returns the
    /// violation, if any.
    pub(crate) fn ends_well(&self) -> Result<(), String> {
        let mut state = self.clone();
        state.expel_liars();
        state.settle()?;
        if !state.hosts.iter().any(|host| host.in_ring()) {
            // The host that would start a ballot first may be dead.
            for _ in 0..4 {
                state.advance(Duration::from_secs(6));
                state.settle()?;
            }
        }
        if state.repeat_lost_removals() {
            state.settle()?;
        }
        state.check_end(false)?;
        let alive_hosts: Vec<usize> = state.alive_hosts().collect();
        for index in &alive_hosts {
            for key in state.hosts[*index].keys() {
                let now = state.now;
                state.host(*index).release(&key, now);
            }
        }
        state.advance(COOL_DOWN);
        state.settle()?;
        let remaining: Vec<usize> =
            alive_hosts.into_iter().filter(|index| state.hosts[*index].stays()).collect();
        for index in &remaining {
            let now = state.now;
            state.host(*index).allocate("last", now);
        }
        for _ in 0..4 {
            state.settle()?;
            state.advance(Duration::from_secs(6));
        }
        let owned: u64 = remaining.iter().map(|index| state.hosts[*index].ipam.owned()).sum();
        let served =
            remaining.iter().filter(|index| !state.hosts[**index].used().is_empty()).count();
        // The first and the last address are never assigned, and those of dead hosts are missing.
        let usable = usize::try_from(owned).unwrap_or(usize::MAX).saturating_sub(2);
        // Requests that waited before may have taken all addresses.
        let used: usize = remaining.iter().map(|index| state.hosts[*index].used().len()).sum();
        // A removal that waits for dead hosts keeps others apart until the dead ones are removed as well.
        let dead = |index: &usize| !state.hosts[*index].alive;
        let gone: Vec<_> = (0..state.hosts.len()).filter(dead).map(name).collect();
        let waits = state.alive_hosts().flat_map(|index| state.hosts[index].ipam.removals());
        let apart = waits.filter_map(|it| it.waits_for).flatten().any(|name| gone.contains(&name));
        if !apart && served < remaining.len() && used < usable {
            return Err(format!("{served} of {remaining:?} have an address\n{state:?}"));
        }
        state.check_end(true)
    }

    /// Removes all hosts that have signed false transfers.
    fn expel_liars(&mut self) {
        let now = self.now;
        let liars: Vec<usize> = self.alive_hosts().filter(|at| self.hosts[*at].lies).collect();
        for liar in liars {
            let on =
                self.alive_hosts().find(|on| !self.hosts[*on].lies && self.hosts[*on].in_ring());
            if let Some(on) = on {
                self.removed |= self.host(on).remove(liar, false, now);
            }
            self.host(liar).alive = false;
        }
        self.update_reachable();
    }

    /// Removes a host again if it was removed from a ring that no longer exists, but owns addresses in the remaining one. This
    /// happens after merges in both directions, and the manual tells operators to do the same. Returns whether there was such a host.
    fn repeat_lost_removals(&mut self) -> bool {
        let now = self.now;
        let (staying, others): (Vec<_>, Vec<_>) =
            self.alive_hosts().partition(|at| self.hosts[*at].stays());
        let Some(&on) = staying.first() else { return false };
        let is_lost = |at: &usize| {
            let (host, there) = (&self.hosts[*at], &self.hosts[on]);
            host.ipam.removed_by().is_some()
                && host.ring() != there.ring()
                && there.ipam.routes().iter().any(|route| route.owner == host.name())
        };
        let lost: Vec<usize> = others.into_iter().filter(is_lost).collect();
        lost.into_iter().filter(|at| self.host(on).remove(*at, false, now)).count() > 0
    }

    /// Lets all hosts exchange their records until nothing changes.
    fn settle(&mut self) -> Result<(), String> {
        self.cut = None;
        self.update_reachable();
        let alive_hosts: Vec<usize> = self.alive_hosts().collect();
        for _ in 0..ROUNDS {
            let before = self.clone();
            self.merge_rings(&alive_hosts);
            for from in &alive_hosts {
                alive_hosts.iter().filter(|to| *to != from).for_each(|to| self.sync(*from, *to));
            }
            // Hosts that received nothing new still share their state with the copy.
            if self.hosts.iter().zip(&before.hosts).all(|(a, b)| Arc::ptr_eq(a, b)) {
                return Ok(());
            }
        }
        Err(format!("the records never stop changing\n{self:?}"))
    }

    /// Merges the rings wherever a host sees two.
    fn merge_rings(&mut self, alive_hosts: &[usize]) {
        let now = self.now;
        let staying: Vec<usize> = alive_hosts
            .iter()
            .copied()
            .filter(|at| self.apart && self.hosts[*at].stays())
            .collect();
        for index in &staying {
            let other_ring_nodes = self.hosts[*index].other_ring_nodes();
            if let Some(with) =
                staying.iter().find(|other| other_ring_nodes.contains(&name(**other)))
            {
                self.host(*index).merge(name(*with), now);
            }
        }
    }

    /// Returns whether there is a dead host that no living one has removed. The dead host's own view does not count,
    /// because it may lack the order that removes it, or the one that makes its removal void.
    fn orders_spare_a_dead_host(&self) -> bool {
        let is_removed = |dead: &ModelNode| {
            let mut removals = self.alive_hosts().flat_map(|on| self.hosts[on].ipam.removals());
            removals.any(|removal| removal.name == dead.name())
        };
        self.hosts.iter().any(|host| !host.alive && !is_removed(host))
    }

    fn check_end(&self, last: bool) -> Result<(), String> {
        if !self.unique_anywhere() || !self.has_single_owners() || !self.unique_after_exchange() {
            return Err(format!("an address has two owners or users in the end\n{self:?}"));
        }
        let remaining: Vec<_> = self
            .alive_hosts()
            .map(|index| &self.hosts[index])
            .filter(|host| host.ipam.removed_by().is_none() && !host.has_left())
            .collect();
        let Some(first) = remaining.first() else {
            // The last host died or left.
            return if self.orders_spare_a_dead_host()
                || self.hosts.iter().any(|host| host.has_left())
            {
                Ok(())
            } else {
                Err(format!("no host is left\n{self:?}"))
            };
        };
        let known_dead = |index: usize| {
            let dead = &self.hosts[index];
            let name = dead.name();
            first.ipam.removals().iter().any(|removal| removal.name == name)
        };
        let all_removed =
            (0..self.hosts.len()).filter(|index| !self.hosts[*index].alive).all(known_dead);
        if !all_removed {
            return Ok(());
        }
        let waits = remaining
            .iter()
            .any(|host| host.ipam.removals().iter().any(|removal| removal.waits_for.is_some()));
        if waits {
            return Err(format!("a removal never completes\n{self:?}"));
        }
        let sum: u64 = remaining.iter().map(|host| host.ipam.owned()).sum();
        if last && remaining.iter().any(|host| !host.ipam.carried().is_empty()) {
            return Err(format!("carried addresses are never settled\n{self:?}"));
        }
        if u128::from(sum) != self.size() {
            return Err(format!("{sum} addresses are owned, of {}\n{self:?}", self.size()));
        }
        let still = remaining.iter().any(|host| host.ipam.leaving().is_some());
        if last && still && remaining.iter().any(|host| host.stays()) {
            return Err(format!("a host never finishes leaving\n{self:?}"));
        }
        let routes = first.ipam.routes();
        if remaining.iter().any(|host| host.ipam.routes() != routes) {
            return Err(format!("different rings\n{self:?}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use stateright::Model;

    use crate::{Action, Scenario};

    /// Three hosts remove each other in a cycle. The one that stays dies while it has only the void order about itself.
    #[test]
    fn last_host_may_die_before_it_learns_that_it_stays() {
        let scenario = Scenario {
            first_group: &[0, 1, 2],
            removal_count: 3,
            deaths: 1,
            ..Scenario::default()
        };
        let mut state = scenario.init_states().remove(0);
        for action in [
            Action::Remove(0, 1),
            Action::Remove(1, 2),
            Action::Remove(2, 0),
            Action::Sync { from: 2, to: 0 },
            Action::Sync { from: 2, to: 1 },
            Action::Sync { from: 1, to: 2 },
        ] {
            state = state.after(action).expect("each step changes something");
        }
        assert!(state.hosts[2].ipam.removed_by().is_some(), "{state:?}");
        assert_eq!(state.after(Action::Die(2)).expect("it was alive").ends_well(), Ok(()));
        state.settle().expect("the records converge");
        let stays: Vec<bool> = state.hosts.iter().map(|host| host.stays()).collect();
        assert_eq!(stays, [false, false, true], "{state:?}");
    }

    /// A host moves to the other ring, and removes one of its former ring there. Then a merge in the other direction wins.
    #[test]
    fn removal_in_a_ring_that_does_not_remain_can_be_repeated() {
        let scenario = Scenario {
            founders: 2,
            hosts: 5,
            first_group: &[0, 2],
            second_group: &[1, 3, 4],
            range: "10.32.0.0/28",
            merge_count: 1,
            removal_count: 1,
            crashes: 1,
            ..Scenario::default()
        };
        let mut state = scenario.init_states().remove(0);
        for action in [
            Action::Crash(1),
            Action::Sync { from: 0, to: 1 },
            Action::Sync { from: 1, to: 4 },
            Action::Merge(1, 0),
            Action::Remove(1, 3),
        ] {
            state = state.after(action).expect("each step changes something");
        }
        assert_eq!(state.ends_well(), Ok(()));
        state.settle().expect("the records converge");
        assert!(state.repeat_lost_removals(), "{state:?}");
    }
}
