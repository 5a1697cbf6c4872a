//! The state of all nodes, and the events that can follow.

use std::{
    collections::BTreeSet,
    fmt,
    hash::{Hash, Hasher},
    sync::Arc,
    time::Duration,
};

use weft_crypto::PeerName;
use weft_gossip::Time;

use crate::host::{Lie, ModelNode, RecordKinds, name};

/// An event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// `to` receives the records of `origin` that `from` has.
    Receive {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// The origin of the records.
        origin: usize,
        /// The kinds of records.
        kinds: RecordKinds,
    },
    /// `to` receives all records that `from` has.
    Sync {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
    },
    /// `to` receives an earlier record of `from`, which may be dead.
    ReceiveOld {
        /// The origin.
        from: usize,
        /// The receiver.
        to: usize,
        /// The age of the record: 0 is the latest, 1 the one before.
        age: usize,
    },
    /// A host is disconnected from all others.
    Disconnect(usize),
    /// All living hosts are connected again.
    Reconnect,
    /// A Pod is started on a host.
    Allocate(usize),
    /// A Pod is started on a host with a specific address.
    AllocateSpecific(usize),
    /// A Pod is started on a host with an address from a subnet.
    AllocateInSubnet(usize),
    /// An operator orders on the first host to merge its ring with that of the second.
    Merge(usize, usize),
    /// A host leaves for good.
    Leave(usize),
    /// A Pod is stopped on a host.
    Release(usize),
    /// An operator removes the second host on the first.
    Remove(usize, usize),
    /// An operator removes the second host on the first by force.
    Force(usize, usize),
    /// A host stops and starts again.
    Crash(usize),
    /// A host stops for ever.
    Die(usize),
    /// A captured host signs a false transfer.
    Lie(usize, Lie),
    /// Time passes: enough to ask another granter, and for addresses to cool down.
    Wait,
}

/// The specific address that is requested: neither the first that is assigned nor the last.
const SPECIFIC_ADDRESS: &str = "10.32.0.5/32";

/// The subnet that is requested: the upper half of the smallest address space.
const SUBNET: &str = "10.32.0.4/30";

/// The remaining number of each kind of event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Budget {
    pub(crate) allocations: u8,
    pub(crate) specific: u8,
    pub(crate) subnets: u8,
    pub(crate) merges: u8,
    pub(crate) leaves: u8,
    pub(crate) releases: u8,
    pub(crate) removals: u8,
    pub(crate) crashes: u8,
    pub(crate) deaths: u8,
    pub(crate) disconnections: u8,
    pub(crate) ticks: u8,
    pub(crate) lies: u8,
}

/// The state of all nodes at one moment.
#[derive(Clone)]
pub struct State {
    pub(crate) now: Time,
    pub(crate) hosts: Vec<Arc<ModelNode>>,
    pub(crate) budget: Budget,
    /// Whether any node was ever removed.
    pub(crate) removed: bool,
    /// Whether there can be two rings.
    pub(crate) apart: bool,
    /// The disconnected host.
    pub(crate) cut: Option<usize>,
    allocation_count: u8,
}

impl State {
    pub(crate) fn new(hosts: Vec<ModelNode>, budget: Budget, apart: bool) -> Self {
        let hosts = hosts.into_iter().map(Arc::new).collect();
        let mut state = Self {
            now: Time::START,
            hosts,
            budget,
            removed: false,
            apart,
            cut: None,
            allocation_count: 0,
        };
        state.update_reachable();
        state
    }

    pub(crate) fn alive_hosts(&self) -> impl Iterator<Item = usize> + Clone + '_ {
        self.hosts.iter().enumerate().filter(|(_, host)| host.alive).map(|(index, _)| index)
    }

    pub(crate) fn host(&mut self, index: usize) -> &mut ModelNode {
        Arc::make_mut(&mut self.hosts[index])
    }

    /// Updates the set of reachable nodes on all hosts.
    pub(crate) fn update_reachable(&mut self) {
        let now = self.now;
        let alive_hosts: Vec<usize> = self.alive_hosts().collect();
        for index in alive_hosts {
            let names = self.reachable_from(index);
            self.host(index).update_reachable(&names, now);
        }
    }

    /// Returns the living hosts that `host` can reach, itself included.
    fn reachable_from(&self, host: usize) -> BTreeSet<PeerName> {
        self.alive_hosts()
            .filter(|to| *to == host || self.are_connected(host, *to))
            .map(name)
            .collect()
    }

    /// Returns whether two hosts are connected.
    pub(crate) fn are_connected(&self, a: usize, b: usize) -> bool {
        self.cut != Some(a) && self.cut != Some(b)
    }

    /// Returns the state after an event, or `None` if it changes nothing.
    pub(crate) fn after(&self, action: Action) -> Option<Self> {
        let mut next = self.clone();
        let now = self.now;
        match action {
            Action::Receive { from, to, origin, kinds } => {
                let records = self.hosts[from].held[origin].clone();
                if self.hosts[to].held[origin] == records {
                    return None;
                }
                next.host(to).receive(origin, &records, kinds, now);
            }
            Action::Sync { from, to } => next.sync(from, to),
            Action::ReceiveOld { from, to, age } => {
                let host = &self.hosts[from];
                let before = host.former.len().checked_sub(age)?;
                let records = host.former.get(before).unwrap_or(&host.held[from]).clone();
                next.host(to).receive(from, &records, RecordKinds::All, now);
            }
            Action::Disconnect(host) => {
                next.budget.disconnections -= 1;
                next.cut = Some(host);
                next.update_reachable();
            }
            Action::Reconnect => {
                next.cut = None;
                next.update_reachable();
            }
            Action::Allocate(host) => {
                next.allocation_count += 1;
                next.budget.allocations -= 1;
                let key = next.allocation_count.to_string();
                next.host(host).allocate(&key, now);
            }
            Action::AllocateSpecific(host) => {
                next.budget.specific -= 1;
                next.host(host).allocate_specific("named", SPECIFIC_ADDRESS, now);
            }
            Action::AllocateInSubnet(host) => {
                next.budget.subnets -= 1;
                next.host(host).allocate_in_subnet("part", SUBNET, now);
            }
            Action::Merge(on, with) => {
                next.budget.merges -= 1;
                next.host(on).merge(name(with), now);
            }
            Action::Leave(host) => {
                next.budget.leaves -= 1;
                next.host(host).leave(now);
            }
            Action::Release(host) => {
                let key = self.hosts[host].keys().into_iter().next()?;
                next.budget.releases -= 1;
                next.host(host).release(&key, now);
            }
            Action::Remove(on, removed_node) => {
                next.budget.removals -= 1;
                next.removed |= next.host(on).remove(removed_node, false, now);
            }
            Action::Force(on, removed_node) => {
                next.budget.removals -= 1;
                next.removed |= next.host(on).remove(removed_node, true, now);
            }
            Action::Crash(host) => {
                next.budget.crashes -= 1;
                let names = self.reachable_from(host);
                next.host(host).crash(&names, now);
            }
            Action::Die(host) => {
                next.budget.deaths -= 1;
                let dead = next.host(host);
                dead.alive = false;
                next.update_reachable();
            }
            Action::Lie(host, lie) => {
                next.budget.lies -= 1;
                next.host(host).lie(lie, now);
            }
            Action::Wait => {
                next.budget.ticks -= 1;
                next.advance(Duration::from_secs(3));
            }
        }
        next.refresh(self);
        let same = (next.budget, next.cut) == (self.budget, self.cut)
            && next.hosts.iter().zip(&self.hosts).all(|(a, b)| a.digest == b.digest);
        (!same).then_some(next)
    }

    /// Updates the digests of all hosts that changed since `before`.
    pub(crate) fn refresh(&mut self, before: &Self) {
        for (host, before) in self.hosts.iter_mut().zip(&before.hosts) {
            if !Arc::ptr_eq(host, before) {
                Arc::make_mut(host).refresh();
            }
        }
    }

    /// Delivers all records that `from` has to `to`.
    pub(crate) fn sync(&mut self, from: usize, to: usize) {
        let (now, sender) = (self.now, Arc::clone(&self.hosts[from]));
        for (origin, records) in sender.held.iter().enumerate() {
            if origin != to && self.hosts[to].held[origin] != *records {
                self.host(to).receive(origin, records, RecordKinds::All, now);
            }
        }
    }

    pub(crate) fn advance(&mut self, time: Duration) {
        self.now += time;
        let (now, alive_hosts): (_, Vec<usize>) = (self.now, self.alive_hosts().collect());
        alive_hosts.into_iter().for_each(|index| self.host(index).tick(now));
    }

    /// Returns the number of addresses.
    pub(crate) fn size(&self) -> u128 {
        let first = self.hosts.first();
        first.map_or(0, |host| 1_u128 << (32 - host.range().prefix_len()))
    }

    /// Returns all pairs of hosts.
    fn pairs(&self) -> impl Iterator<Item = (&ModelNode, &ModelNode)> {
        self.hosts.iter().enumerate().flat_map(move |(index, one)| {
            self.hosts.iter().skip(index + 1).map(move |other| (&**one, &**other))
        })
    }

    /// Returns whether no address of one ring is in use twice, dead hosts included. Carried addresses do not count, and
    /// neither does anything after the first removal.
    pub(crate) fn unique_anywhere(&self) -> bool {
        let apart = |one: &ModelNode, other: &ModelNode| one.ring() != other.ring();
        let unique = |one: &ModelNode, other: &ModelNode| {
            one.rightfully_used().is_disjoint(&other.rightfully_used())
                || self.apart && apart(one, other)
        };
        self.removed || self.pairs().all(|(one, other)| unique(one, other))
    }

    /// Returns whether no Pod has lost its address without another user of it. Anything after the first removal does
    /// not count.
    pub(crate) fn no_address_is_lost(&self) -> bool {
        self.removed || self.hosts.iter().all(|host| !host.lost_address)
    }

    /// Returns whether no address of one ring has two owners, dead hosts included. Anything after the first removal does
    /// not count.
    pub(crate) fn has_single_owners(&self) -> bool {
        self.removed
            || self.pairs().filter(|(one, other)| one.ring() == other.ring()).all(|(one, other)| {
                let (a, b) = (one.owned(), other.owned());
                !a.iter().any(|a| b.iter().any(|b| a.0 <= b.1 && b.0 <= a.1))
            })
    }

    /// Returns whether no host among `members` lost an address through the removal of another one.
    pub(crate) fn removals_spare(&self, members: &[usize]) -> bool {
        members.iter().all(|index| {
            let host = &self.hosts[*index];
            host.ipam.removed_by().is_some() || !host.lost_address
        })
    }

    /// Returns whether no address is in use twice by two hosts that have the same records, including each other's.
    pub(crate) fn unique_after_exchange(&self) -> bool {
        self.pairs()
            .filter(|(one, other)| one.alive && other.alive)
            .filter(|(one, other)| one.ring() == other.ring())
            .all(|(one, other)| {
                one.held != other.held
                    || one.rightfully_used().is_disjoint(&other.rightfully_used())
            })
    }
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        let digests = |state: &Self| state.hosts.iter().map(|host| host.digest).collect::<Vec<_>>();
        (self.now, self.budget, self.removed, self.cut)
            == (other.now, other.budget, other.removed, other.cut)
            && digests(self) == digests(other)
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hash: &mut H) {
        (self.now, self.budget, self.removed, self.cut).hash(hash);
        self.hosts.iter().for_each(|host| host.digest.hash(hash));
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for host in &self.hosts {
            let removals: Vec<String> = host
                .ipam
                .removals()
                .iter()
                .map(|removal| format!("{} {:?}", removal.name.short(), removal.waits_for))
                .collect();
            writeln!(
                f,
                "{}{}: uses {:?}, owns {:?}, removals {removals:?}, out {:?}, {}",
                name(host.index).short(),
                if host.alive { "" } else { " (dead)" },
                host.used(),
                host.owned(),
                host.ipam.removed_by(),
                host.ipam.state(&|name| name.short())
            )?;
        }
        Ok(())
    }
}
