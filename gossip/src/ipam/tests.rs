//! Tests of the ring and the allocator through their public interface.

mod allocate;
mod bootstrap;
mod captured;
mod components;
mod exhaustive;
mod grant;
mod leave;
mod merge;
mod random;
mod removal;
mod ring;
mod specific;
mod trustee;
mod vote;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use ipnet::IpNet;
use sha2::Digest as _;
use weft_crypto::PeerName;

use super::*;

const COOL_DOWN: Duration = Duration::from_secs(30);

fn name(index: u8) -> PeerName {
    PeerName::from_bytes([index + 1; 32])
}

fn raw(index: u8) -> RawName {
    *name(index).as_bytes()
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

fn secs(seconds: u64) -> Time {
    Time::from_start(Duration::from_secs(seconds))
}

fn config(index: u8, pools: &[&str], init: Init, targets: usize) -> IpamConfig {
    let pools = pools.iter().map(|pool| net(pool)).collect();
    IpamConfig {
        name: name(index),
        pools,
        init,
        targets,
        cool_down: COOL_DOWN,
        confirmed_only: false,
    }
}

fn start(config: IpamConfig) -> Ipam {
    let seed = *config.name.as_bytes();
    Ipam::new(config, None, [], seed, Time::START).unwrap()
}

/// All known transfers, by writer and number.
type KnownTransfers = BTreeMap<(PeerName, u32), Transfer>;

/// A node with the records that it published and the content of its disk.
#[derive(Clone)]
struct TestNode {
    config: IpamConfig,
    ipam: Ipam,
    disk: Option<(IpamSnapshot, KnownTransfers)>,
    records: Records,
    /// Transfers of other nodes that are not on disk yet.
    received: KnownTransfers,
    /// The results of its requests.
    answers: BTreeMap<RequestId, Result<Vec<IpNet>, AllocateError>>,
    starts: u8,
}

/// The latest records of a host, and all transfers that it passes on.
#[derive(Clone, Default, PartialEq, Eq)]
struct Records {
    transfers: KnownTransfers,
    allocator: Option<AllocatorRecord>,
    request: Option<RangeRequest>,
    paxos: Option<PaxosRegister>,
    acks: Vec<Ack>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// Records are published before the disk is written.
    NoWrite,
}

/// Hosts that exchange records, either all at once or one by one.
#[derive(Clone)]
struct World {
    now: Time,
    /// A deliberate fault of the hosts, to show that the checks notice it.
    fault: Option<Fault>,
    hosts: Vec<TestNode>,
}

impl World {
    fn new(configs: impl IntoIterator<Item = IpamConfig>) -> Self {
        let host = |config: IpamConfig| TestNode {
            ipam: start(config.clone()),
            config,
            disk: None,
            records: Records::default(),
            received: KnownTransfers::new(),
            answers: BTreeMap::new(),
            starts: 0,
        };
        let mut world =
            Self { now: Time::START, fault: None, hosts: configs.into_iter().map(host).collect() };
        (0..world.hosts.len()).for_each(|index| world.drain(index));
        world
    }

    /// Creates one founder and hosts that join its ring.
    fn founded(count: u8, pools: &[&str]) -> Self {
        Self::new((0..count).map(|index| {
            let (init, targets) = if index == 0 { (Init::Founder, 0) } else { (Init::Auto, 1) };
            config(index, pools, init, targets)
        }))
    }

    /// Writes the disk, then publishes records and stores results.
    fn drain(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        host.ipam.check_invariants();
        let is_dirty = host.ipam.dirty();
        let published: Vec<Publish> = std::iter::from_fn(|| host.ipam.poll_publish()).collect();
        for publish in &published {
            if let Publish::Transfer(number, transfer) = publish {
                host.received.insert((host.config.name, *number), *transfer);
            }
        }
        if is_dirty && self.fault != Some(Fault::NoWrite) {
            write(host);
        }
        host.records.transfers.append(&mut host.received);
        for publish in published {
            match publish {
                Publish::Transfer(..) => {}
                Publish::Allocator(record) => host.records.allocator = Some(record),
                Publish::Request(request) => host.records.request = request,
                Publish::Paxos(paxos) => host.records.paxos = Some(paxos),
                Publish::Acks(acks) => host.records.acks = acks,
            }
        }
        while let Some((id, outcome)) = host.ipam.poll_outcome() {
            host.answers.insert(id, outcome);
        }
        assert!(!host.ipam.dirty(), "draining must not require a second write");
    }

    /// Delivers the records of `from` to `to`.
    fn deliver(&mut self, from: usize, to: usize) {
        if from != to {
            let orders: Vec<Order> = self.hosts[from].ipam.orders.all().cloned().collect();
            self.hosts[to].ipam.add_orders(orders, self.now);
            let records = self.hosts[from].records.clone();
            self.receive(from, to, records);
            self.drain(to);
        }
    }

    /// Passes records of `from`, which may be old, to `to`.
    fn receive(&mut self, from: usize, to: usize, records: Records) {
        let (origin, now) = (self.hosts[from].config.name, self.now);
        let host = &mut self.hosts[to];
        for ((writer, number), transfer) in records.transfers {
            host.ipam.handle_transfer(writer, number, transfer, now).unwrap();
            host.received.insert((writer, number), transfer);
        }
        if records.allocator.is_some() {
            host.ipam.handle_record(origin, records.allocator.map(Into::into), now).unwrap();
        }
        host.ipam.handle_request(origin, records.request, now).unwrap();
        host.ipam.handle_paxos(origin, records.paxos, now).unwrap();
        host.ipam.handle_acks(origin, records.acks, now);
    }

    /// Connects all hosts, and delivers all records until nothing changes.
    fn sync_all(&mut self) {
        let all: Vec<usize> = (0..self.hosts.len()).collect();
        self.sync_among(&all);
    }

    /// Connects the hosts on one side of a partition, and delivers their records until nothing changes.
    fn sync_among(&mut self, side: &[usize]) {
        for &index in side {
            let all: BTreeSet<PeerName> =
                side.iter().map(|index| self.hosts[*index].config.name).collect();
            let host = &mut self.hosts[index];
            let others = all.into_iter().filter(|name| *name != host.config.name).collect();
            host.ipam.handle_reachable(&others, self.now);
            others.iter().for_each(|other| host.ipam.handle_synced(*other, self.now));
            self.drain(index);
        }
        for _ in 0..100 {
            let before: Vec<_> = self.records();
            for &from in side {
                side.iter().for_each(|to| self.deliver(from, *to));
            }
            if before == self.records() {
                return;
            }
        }
        panic!("the records never stop changing");
    }

    fn records(&self) -> Vec<Records> {
        self.hosts.iter().map(|host| host.records.clone()).collect()
    }

    /// Removes `target` on `on`, like an operator.
    fn remove(&mut self, on: usize, target: usize) {
        let name = self.hosts[target].config.name;
        let orders = self.hosts[on].ipam.removal_orders(name, false).unwrap();
        assert_eq!(orders.len(), 1);
        self.order(on, orders);
    }

    /// Puts orders in force on one host, as if the authority had signed them there.
    fn order(&mut self, on: usize, orders: Vec<OrderContent>) {
        for content in orders {
            let mut id = OrderId::default();
            let hash = sha2::Sha256::digest(format!("{content:?}"));
            id.iter_mut().zip(hash).for_each(|(to, from)| *to = from);
            self.hosts[on].ipam.add_orders([Order { id, at: 7, content }], self.now);
            self.drain(on);
        }
    }

    /// Advances the time. All timers run on time, and records are exchanged after each.
    fn run(&mut self, by: Duration) {
        let until = self.now + by;
        loop {
            let next = self.hosts.iter().filter_map(|host| host.ipam.poll_timeout()).min();
            self.now = next.unwrap_or(until).min(until).max(self.now);
            for index in 0..self.hosts.len() {
                let due = self.hosts[index].ipam.poll_timeout();
                if due.is_some_and(|due| due <= self.now) {
                    self.hosts[index].ipam.handle_timeout(self.now);
                    let next = self.hosts[index].ipam.poll_timeout();
                    assert!(next.is_none_or(|next| next > self.now), "a timer that stays due");
                    self.drain(index);
                }
            }
            self.sync_all();
            if self.now == until {
                return;
            }
        }
    }

    /// Stops a host without notice and restarts it from its disk.
    fn crash(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        host.starts += 1;
        let seed = [host.starts; 32];
        let (snapshot, transfers) = match host.disk.clone() {
            Some((snapshot, transfers)) => (Some(snapshot), transfers),
            None => (None, KnownTransfers::new()),
        };
        let transfers = transfers.into_iter().map(|((writer, number), it)| (writer, number, it));
        host.ipam = Ipam::new(host.config.clone(), snapshot, transfers, seed, self.now).unwrap();
        host.received.clear();
        self.drain(index);
    }

    fn request_any(&mut self, index: usize, key: &str) -> RequestId {
        self.request_specific(index, key, &[])
    }

    fn request_specific(&mut self, index: usize, key: &str, wanted: &[&str]) -> RequestId {
        let wanted = wanted.iter().map(|text| net(text)).collect();
        self.request(index, key, Request { wanted, ..Request::default() })
    }

    fn request_within(&mut self, index: usize, key: &str, subnet: &str) -> RequestId {
        self.request(index, key, Request { within: vec![net(subnet)], ..Request::default() })
    }

    fn request(&mut self, index: usize, key: &str, request: Request) -> RequestId {
        let deadline = self.now + Duration::from_secs(30);
        let host = &mut self.hosts[index];
        let id = host.ipam.allocate(key, request, deadline, self.now);
        self.drain(index);
        id
    }

    /// Returns the assigned addresses.
    fn got(&self, index: usize, id: RequestId) -> Vec<String> {
        let nets = self.answer(index, id).and_then(|result| result.as_ref().ok()).unwrap();
        nets.iter().map(ToString::to_string).collect()
    }

    fn answer(&self, index: usize, id: RequestId) -> Option<&Result<Vec<IpNet>, AllocateError>> {
        self.hosts[index].answers.get(&id)
    }

    /// Checks that no address is in use twice or owned twice, according to the hosts' own state.
    fn check(&self) {
        let mut used = BTreeMap::new();
        let mut owned: Vec<(u128, u128, usize)> = Vec::new();
        for (index, host) in self.hosts.iter().enumerate() {
            host.ipam.check_invariants();
            for (key, nets) in host.ipam.allocations() {
                for net in nets {
                    let other = used.insert(net.addr(), (index, key.to_owned()));
                    assert_eq!(other, None, "{} is used twice: {key} on {index}", net.addr());
                }
            }
            let ranges = host.ipam.local.owned().iter();
            owned.extend(ranges.map(|range| (range.start, range.end, index)));
        }
        owned.sort_unstable();
        for (a, b) in owned.iter().zip(owned.iter().skip(1)) {
            assert!(a.1 < b.0, "owned twice: {a:?} {b:?}");
        }
    }
}

/// Appends the changes to the disk, and checks that the result equals a complete snapshot.
fn write(host: &mut TestNode) {
    let change = host.ipam.change();
    let IpamSnapshot::V1(mut whole) = host.ipam.snapshot();
    whole.cooling.sort_unstable();
    let (disk, mut transfers) = match host.disk.take() {
        Some((disk, transfers)) => (disk.changed_by([change]), transfers),
        None => (IpamSnapshot::V1(whole.clone()), KnownTransfers::new()),
    };
    let IpamSnapshot::V1(mut saved) = disk;
    for state in [&mut saved, &mut whole] {
        state.orders.sort_by_key(|order| order.id);
    }
    assert_eq!(saved, whole);
    transfers.extend(host.received.iter().map(|(key, transfer)| (*key, *transfer)));
    host.disk = Some((IpamSnapshot::V1(saved), transfers));
}
