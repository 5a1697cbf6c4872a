//! A breadth-first search over all states that the real implementation can reach within a bounded number of steps.

use std::{
    collections::{HashSet, VecDeque},
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use super::*;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The disk is written, then all records are published.
    Drain(usize),
    /// One node receives the latest records of another.
    Receive(usize, usize),
    /// One node receives the first record of another, as after its own restart.
    ReceiveFirst(usize, usize),
    Allocate(usize),
    Release(usize),
    Crash(usize),
    /// Time passes: enough to ask another node, and for addresses to cool down.
    Wait,
}

#[derive(Clone)]
struct State {
    world: World,
    first: Vec<Records>,
    asked: u8,
}

impl State {
    fn new(mut world: World) -> Self {
        let all: BTreeSet<PeerName> = world.hosts.iter().map(|host| host.config.name).collect();
        for host in &mut world.hosts {
            host.config.cool_down = Duration::from_secs(2);
            let others = all.iter().copied().filter(|name| *name != host.config.name).collect();
            host.ipam.handle_reachable(&others, Time::START);
        }
        let first = world.records();
        Self { world, first, asked: 0 }
    }

    fn steps(&self) -> Vec<Step> {
        let count = self.world.hosts.len();
        let mut steps = vec![Step::Wait];
        for host in 0..count {
            steps.extend([
                Step::Drain(host),
                Step::Allocate(host),
                Step::Release(host),
                Step::Crash(host),
            ]);
            for other in (0..count).filter(|other| *other != host) {
                steps.extend([Step::Receive(other, host), Step::ReceiveFirst(other, host)]);
            }
        }
        steps
    }

    fn take(&mut self, step: Step) {
        let now = self.world.now;
        match step {
            Step::Drain(host) => self.world.drain(host),
            Step::Receive(from, to) => {
                let records = self.world.hosts[from].records.clone();
                self.world.receive(from, to, records);
            }
            Step::ReceiveFirst(from, to) => {
                let records = self.first[from].clone();
                self.world.receive(from, to, records);
            }
            Step::Allocate(host) => {
                let key = self.asked.to_string();
                self.asked += 1;
                let deadline = now + Duration::from_secs(1000);
                self.world.hosts[host].ipam.allocate(&key, Request::default(), deadline, now);
            }
            Step::Release(host) => {
                let ipam = &mut self.world.hosts[host].ipam;
                let key = ipam.allocations().next().map(|(key, _)| key.to_owned());
                if let Some(key) = key {
                    ipam.release(&key, now);
                }
            }
            Step::Crash(host) => {
                self.world.crash(host);
                let all = self.world.hosts.iter().map(|host| host.config.name);
                let me = self.world.hosts[host].config.name;
                let others = all.filter(|name| *name != me).collect();
                self.world.hosts[host].ipam.handle_reachable(&others, now);
            }
            Step::Wait => {
                self.world.now = now + Duration::from_secs(3);
                for host in &mut self.world.hosts {
                    host.ipam.handle_timeout(self.world.now);
                }
            }
        }
        for (first, host) in self.first.iter_mut().zip(&self.world.hosts) {
            if first.allocator.is_none() {
                first.clone_from(&host.records);
            }
        }
        self.world.check();
    }

    fn key(&self) -> u64 {
        let mut hash = DefaultHasher::new();
        self.world.now.hash(&mut hash);
        for host in &self.world.hosts {
            let ipam = &host.ipam;
            let transfers = (&host.disk, &host.records.transfers, &host.received);
            let records = (&host.records.allocator, &host.records.request);
            let unpublished = (ipam.dirty, &ipam.publish);
            let text = format!("{:?}", (ipam.state_digest(), transfers, records, unpublished));
            text.hash(&mut hash);
        }
        hash.finish()
    }
}

/// Returns the number of states that are reachable within `depth` steps.
fn explore(world: World, depth: usize) -> usize {
    let start = State::new(world);
    let mut seen = HashSet::from([start.key()]);
    let mut queue = VecDeque::from([(start, 0)]);
    while let Some((state, at)) = queue.pop_front() {
        if at == depth {
            continue;
        }
        for step in state.steps() {
            let mut next = state.clone();
            next.take(step);
            if seen.insert(next.key()) {
                queue.push_back((next, at + 1));
            }
        }
    }
    seen.len()
}

#[test]
fn all_orders_of_steps_of_two_nodes_are_safe() {
    let states = explore(World::founded(2, &["10.32.0.0/29"]), 7);
    assert!(states > 5000, "{states}");
}

/// Shows that the search detects a disk that is not written in time.
#[test]
#[should_panic(expected = "twice")]
fn publishing_before_writing_is_detected() {
    let mut world = World::founded(2, &["10.32.0.0/29"]);
    world.fault = Some(Fault::NoWrite);
    explore(world, 6);
}

#[test]
fn all_orders_of_steps_of_two_connected_nodes_are_safe() {
    let mut world = World::founded(2, &["10.32.0.0/29"]);
    world.sync_all();
    let states = explore(world, 5);
    assert!(states > 1000, "{states}");
}

#[test]
fn all_orders_of_steps_of_three_nodes_are_safe() {
    let mut world = World::founded(3, &["fd00:77::/125"]);
    let states = explore(world.clone(), 5);
    assert!(states > 5000, "{states}");
    world.sync_all();
    let states = explore(world, 4);
    assert!(states > 1000, "{states}");
}
