//! One node: the real implementation, its disk and the records that it has.

use std::{
    collections::BTreeSet,
    fmt::Debug,
    hash::{DefaultHasher, Hash, Hasher},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use ipnet::IpNet;
use weft_crypto::PeerName;
use weft_gossip::{
    Time,
    ipam::{
        Ack, AddressRange, AllocatorRecord, Conflict, Init, Ipam, IpamConfig, IpamSnapshot, Order,
        OrderContent, OrderId, PaxosRegister, Publish, RangeRequest, Request, RingId, RingRoute,
        Transfer, TransferKind,
    },
};

/// The cool-down period. It is short, so that one tick of the clock is enough.
pub(crate) const COOL_DOWN: Duration = Duration::from_secs(2);

/// The number of a node's earlier records that can still arrive.
pub(crate) const FORMER: usize = 2;

/// A rule that is broken on purpose, to show that the check detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// Nodes complete a removal without the acknowledgements of others.
    NoAcks,
    /// A restart loses the acknowledgement of removals.
    ForgetsAck,
    /// A crash loses the last write, although its record was published.
    LosesWrite,
    /// A restart loses the trustee, although others have seen it.
    ForgetsTrustee,
}

/// The false transfers of a captured host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lie {
    /// It grants all addresses to a host.
    GrantAll(usize),
    /// It names a host as its successor.
    Leave(usize),
    /// It closes the ledger of a host from the start.
    Close(usize),
}

/// One record. The version orders the records of one node and kind.
#[derive(Clone, Debug)]
pub(crate) struct Item<T> {
    pub(crate) version: u64,
    digest: u64,
    value: Option<Arc<T>>,
}

impl<T> Default for Item<T> {
    fn default() -> Self {
        Self { version: 0, digest: 0, value: None }
    }
}

impl<T: Debug> Item<T> {
    fn new(version: u64, value: Option<T>) -> Self {
        let mut hash = DefaultHasher::new();
        format!("{version}{value:?}").hash(&mut hash);
        Self { version, digest: hash.finish(), value: value.map(Arc::new) }
    }
}

impl<T: Clone> Item<T> {
    fn value(&self) -> Option<T> {
        self.value.as_deref().cloned()
    }
}

/// The latest records of one node, as published or as another node has them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Records {
    /// All transfers of the node.
    transfers: Item<Vec<Transfer>>,
    /// All orders that were given on the node.
    orders: Item<Vec<Order>>,
    allocator: Item<AllocatorRecord>,
    request: Item<RangeRequest>,
    paxos: Item<PaxosRegister>,
    acks: Item<Vec<Ack>>,
}

impl Records {
    fn digests(&self) -> [u64; 6] {
        let Self { transfers, orders, allocator, request, paxos, acks } = self;
        let first = [transfers.digest, orders.digest, allocator.digest];
        let [transfers, orders, allocator] = first;
        [transfers, orders, allocator, request.digest, paxos.digest, acks.digest]
    }

    /// Returns the records that a node keeps on disk for ever.
    fn permanent(&self) -> Self {
        Self { transfers: self.transfers.clone(), orders: self.orders.clone(), ..Self::default() }
    }
}

impl PartialEq for Records {
    fn eq(&self, other: &Self) -> bool {
        self.digests() == other.digests()
    }
}

/// The content of a disk.
#[derive(Debug)]
struct Disk {
    snapshot: IpamSnapshot,
    /// The permanent records of all hosts.
    records: Vec<Records>,
}

/// A node.
#[derive(Clone)]
pub(crate) struct ModelNode {
    pub(crate) index: usize,
    config: IpamConfig,
    pub(crate) ipam: Ipam,
    disk: Arc<Disk>,
    disk_digest: u64,
    /// The content of the disk before the last write.
    older: Arc<Disk>,
    /// The records that it has, by host. The entry for the host itself contains the published ones.
    pub(crate) held: Vec<Records>,
    /// The records that it published earlier, the newest last: messages that are still in flight.
    pub(crate) former: Vec<Records>,
    /// Whether earlier records are kept.
    old_records: bool,
    /// The number of published records.
    version: u64,
    pub(crate) alive: bool,
    is_ephemeral: bool,
    /// Whether it has signed false transfers.
    pub(crate) lies: bool,
    /// Whether a Pod lost its address although no other Pod was named as its user.
    pub(crate) lost_address: bool,
    pub(crate) digest: u64,
    mutation: Option<Mutation>,
}

pub(crate) fn name(index: usize) -> PeerName {
    PeerName::from_bytes([u8::try_from(index).expect("invariant: few hosts") + 1; 32])
}

impl ModelNode {
    pub(crate) fn new(
        index: usize,
        hosts: usize,
        range: IpNet,
        init: Init,
        old_records: bool,
        mutation: Option<Mutation>,
    ) -> Self {
        let targets = usize::from(index > 0);
        let config = IpamConfig {
            name: name(index),
            pools: vec![range],
            init,
            targets,
            cool_down: COOL_DOWN,
            confirmed_only: false,
        };
        let ipam = start(&config, None, Time::START);
        let held = vec![Records::default(); hosts];
        let disk = Arc::new(Disk { snapshot: ipam.snapshot(), records: held.clone() });
        let mut host = Self {
            index,
            config,
            ipam,
            older: Arc::clone(&disk),
            disk,
            disk_digest: 0,
            held,
            former: Vec::new(),
            old_records,
            version: 0,
            alive: true,
            is_ephemeral: false,
            lies: false,
            lost_address: false,
            digest: 0,
            mutation,
        };
        host.drain();
        host
    }

    pub(crate) fn make_ephemeral(&mut self) {
        self.is_ephemeral = true;
        self.ipam.set_ephemeral(true);
    }

    pub(crate) fn name(&self) -> PeerName {
        self.config.name
    }

    /// Returns the address space.
    pub(crate) fn range(&self) -> IpNet {
        self.config.pools[0]
    }

    /// Writes the disk, then publishes.
    pub(crate) fn drain(&mut self) {
        let is_dirty = self.ipam.dirty();
        let Some(mine) = self.held.get_mut(self.index) else { return };
        let before = mine.clone();
        while let Some(publish) = self.ipam.poll_publish() {
            self.version += 1;
            let version = self.version;
            match publish {
                Publish::Transfer(_, transfer) => {
                    let mut all = mine.transfers.value().unwrap_or_default();
                    all.push(transfer);
                    mine.transfers = Item::new(version, Some(all));
                }
                Publish::Allocator(record) => mine.allocator = Item::new(version, Some(record)),
                Publish::Request(request) => mine.request = Item::new(version, request),
                Publish::Paxos(paxos) => mine.paxos = Item::new(version, Some(paxos)),
                Publish::Acks(acks) => mine.acks = Item::new(version, Some(acks)),
            }
        }
        if self.old_records && before != *mine {
            self.former.push(before);
            if self.former.len() > FORMER {
                self.former.remove(0);
            }
        }
        if is_dirty {
            let records = self.held.iter().map(Records::permanent).collect();
            let newer = Arc::new(Disk { snapshot: self.ipam.snapshot(), records });
            self.older = std::mem::replace(&mut self.disk, newer);
            let mut hash = DefaultHasher::new();
            format!("{:?}", self.disk).hash(&mut hash);
            self.disk_digest = hash.finish();
        }
        while self.ipam.poll_outcome().is_some() {}
        while let Some(revocation) = self.ipam.poll_revocation() {
            self.lost_address |= revocation.holder.is_none() && !self.lies;
        }
    }

    /// Updates the digest, which identifies the state.
    pub(crate) fn refresh(&mut self) {
        self.ipam.check_invariants();
        let mut hash = DefaultHasher::new();
        (self.ipam.state_digest(), self.disk_digest, self.alive, self.version).hash(&mut hash);
        let records = self.held.iter().chain(&self.former);
        records.for_each(|records| records.digests().hash(&mut hash));
        self.digest = hash.finish();
    }

    /// Applies those of `records` that are newer than what this host has of `origin`.
    pub(crate) fn receive(
        &mut self,
        origin: usize,
        records: &Records,
        kinds: RecordKinds,
        now: Time,
    ) {
        let from = name(origin);
        let Some(mut held) = self.held.get(origin).cloned() else { return };
        if held == *records {
            return;
        }
        if kinds != RecordKinds::Ranges {
            if records.orders.version > held.orders.version {
                held.orders = records.orders.clone();
                let orders = records.orders.value().unwrap_or_default();
                self.ipam.add_orders(orders.clone(), now);
                self.forge_acks(&orders, now);
            }
            if records.acks.version > held.acks.version {
                held.acks = records.acks.clone();
                self.ipam.handle_acks(from, records.acks.value().unwrap_or_default(), now);
            }
        }
        if kinds != RecordKinds::Removals {
            if records.transfers.version > held.transfers.version {
                let known = held.transfers.value().unwrap_or_default().len();
                held.transfers = records.transfers.clone();
                let all = records.transfers.value().unwrap_or_default();
                for (number, transfer) in (1..).zip(all).skip(known) {
                    let taken = self.ipam.handle_transfer(from, number, transfer, now);
                    taken.expect("an honest transfer");
                }
            }
            if records.allocator.version > held.allocator.version {
                held.allocator = records.allocator.clone();
                let taken =
                    self.ipam.handle_record(from, records.allocator.value().map(Into::into), now);
                taken.expect("an honest record");
            }
            if records.request.version > held.request.version {
                held.request = records.request.clone();
                let taken = self.ipam.handle_request(from, records.request.value(), now);
                taken.expect("an honest request");
            }
            if records.paxos.version > held.paxos.version {
                held.paxos = records.paxos.clone();
                let taken = self.ipam.handle_paxos(from, records.paxos.value(), now);
                taken.expect("an honest register");
            }
        }
        if let Some(slot) = self.held.get_mut(origin) {
            *slot = held;
        }
        self.drain();
    }

    /// Breaks the rule that a removal waits for acknowledgements.
    fn forge_acks(&mut self, orders: &[Order], now: Time) {
        if self.mutation == Some(Mutation::NoAcks) {
            let ack = |order: &Order| Ack { order: order.id, known: 0, own: 0 };
            let acks: Vec<Ack> = orders.iter().map(ack).collect();
            for other in (0..self.held.len()).filter(|other| *other != self.index) {
                self.ipam.handle_acks(name(other), acks.clone(), now);
            }
        }
    }

    /// Puts orders in force, as if the authority had signed them here.
    fn order(&mut self, contents: Vec<OrderContent>, now: Time) {
        for content in contents {
            let mut hash = DefaultHasher::new();
            format!("{content:?}").hash(&mut hash);
            let mut id = OrderId::default();
            id.iter_mut().zip(hash.finish().to_le_bytes()).for_each(|(to, from)| *to = from);
            let order = Order { id, at: 0, content };
            self.version += 1;
            if let Some(mine) = self.held.get_mut(self.index) {
                let mut all = mine.orders.value().unwrap_or_default();
                all.push(order.clone());
                mine.orders = Item::new(self.version, Some(all));
            }
            self.ipam.add_orders([order.clone()], now);
            self.forge_acks(&[order], now);
        }
        self.drain();
    }

    pub(crate) fn allocate(&mut self, key: &str, now: Time) {
        self.request(key, Request::default(), now);
    }

    pub(crate) fn allocate_specific(&mut self, key: &str, address: &str, now: Time) {
        let wanted = vec![address.parse().expect("invariant: an address")];
        self.request(key, Request { wanted, ..Request::default() }, now);
    }

    pub(crate) fn allocate_in_subnet(&mut self, key: &str, part: &str, now: Time) {
        let within = vec![part.parse().expect("invariant: a part of a range")];
        self.request(key, Request { within, ..Request::default() }, now);
    }

    /// Adds a false transfer to this host's ledger.
    pub(crate) fn lie(&mut self, lie: Lie, now: Time) {
        let IpamSnapshot::V1(saved) = self.ipam.snapshot();
        let Some(founding) = saved.ring else { return };
        let order = saved.orders.last().map(|order| order.id).unwrap_or_default();
        let raw = |index| *name(index).as_bytes();
        let kind = match lie {
            Lie::GrantAll(to) => {
                let number = |ip: IpAddr| match ip {
                    IpAddr::V4(ip) => ip.to_ipv6_mapped().to_bits(),
                    IpAddr::V6(ip) => ip.to_bits(),
                };
                let (start, end) = (self.range().network(), self.range().broadcast());
                let range = AddressRange { start: number(start), end: number(end) };
                TransferKind::Grant { to: raw(to), range }
            }
            Lie::Leave(to) => TransferKind::Leave { to: raw(to) },
            Lie::Close(node) => TransferKind::Close { node: raw(node), order, last: 0 },
        };
        let transfer = Transfer { ring: founding.id(), kind };
        self.lies = true;
        self.version += 1;
        if let Some(mine) = self.held.get_mut(self.index) {
            let mut all = mine.transfers.value().unwrap_or_default();
            all.push(transfer);
            let number = u32::try_from(all.len()).unwrap_or(u32::MAX);
            mine.transfers = Item::new(self.version, Some(all));
            let added = self.ipam.handle_transfer(self.name(), number, transfer, now);
            added.expect("it does not contradict itself");
        }
        self.drain();
    }

    /// Orders a merge of this host's ring with that of `with`.
    pub(crate) fn merge(&mut self, with: PeerName, now: Time) {
        // This fails if they are in one ring already, or if there is none.
        if let Ok(order) = self.ipam.merge_order(with, false) {
            self.order(vec![order], now);
        }
    }

    /// Returns the known nodes of other rings.
    pub(crate) fn other_ring_nodes(&self) -> BTreeSet<PeerName> {
        let conflicts = self.ipam.conflicts();
        let others = conflicts.iter().filter_map(|conflict| match conflict {
            Conflict::OtherRing { node } => Some(*node),
            Conflict::OtherAddressSpace { .. } => None,
        });
        others.collect()
    }

    /// Returns the addresses in use that were not carried over from another ring.
    pub(crate) fn rightfully_used(&self) -> BTreeSet<IpAddr> {
        let carried = self.ipam.carried();
        let carried: BTreeSet<IpAddr> =
            carried.iter().flat_map(|carried| &carried.addresses).map(IpNet::addr).collect();
        self.used().difference(&carried).copied().collect()
    }

    fn request(&mut self, key: &str, request: Request, now: Time) {
        let deadline = now + Duration::from_secs(10_000);
        self.ipam.allocate(key, request, deadline, now);
        self.drain();
    }

    pub(crate) fn leave(&mut self, now: Time) {
        self.ipam.leave(now);
        self.drain();
    }

    /// Returns whether it keeps its addresses: it was neither removed nor told to leave.
    pub(crate) fn stays(&self) -> bool {
        self.ipam.removed_by().is_none() && self.ipam.leaving().is_none()
    }

    /// Returns whether it is in a ring.
    pub(crate) fn in_ring(&self) -> bool {
        self.ring().is_some()
    }

    /// Returns whether it was told to leave.
    pub(crate) fn leaves(&self) -> bool {
        self.ipam.leaving().is_some()
    }

    /// Returns whether it has left.
    pub(crate) fn has_left(&self) -> bool {
        self.ipam.leaving().is_some_and(|leaving| leaving.done)
    }

    pub(crate) fn keys(&self) -> Vec<String> {
        self.ipam.allocations().map(|(key, _)| key.to_owned()).collect()
    }

    pub(crate) fn release(&mut self, key: &str, now: Time) {
        self.ipam.release(key, now);
        self.drain();
    }

    pub(crate) fn remove(&mut self, removed_node: usize, force: bool, now: Time) -> bool {
        let orders = self.ipam.removal_orders(name(removed_node), force).unwrap_or_default();
        let any = !orders.is_empty();
        self.order(orders, now);
        any
    }

    /// Stops the host without notice, and restarts it from its disk. It has forgotten the records of others.
    pub(crate) fn crash(&mut self, reachable: &BTreeSet<PeerName>, now: Time) {
        let disk = match self.mutation {
            Some(Mutation::LosesWrite) => Arc::clone(&self.older),
            Some(Mutation::NoAcks | Mutation::ForgetsAck | Mutation::ForgetsTrustee) | None => {
                Arc::clone(&self.disk)
            }
        };
        let mut snapshot = disk.snapshot.clone();
        if self.mutation == Some(Mutation::ForgetsAck) {
            let IpamSnapshot::V1(saved) = &mut snapshot;
            saved.acks.clear();
        }
        let transfers = |(index, records): (usize, &Records)| {
            let all = records.transfers.value().unwrap_or_default();
            (1..).zip(all).map(move |(number, transfer)| (name(index), number, transfer))
        };
        let transfers = disk.records.iter().enumerate().flat_map(transfers).collect();
        self.ipam = start(&self.config, Some((snapshot, transfers)), now);
        self.ipam.set_ephemeral(self.is_ephemeral);
        let own = self.held.get(self.index).and_then(|own| own.allocator.value());
        if let Some(own) = own.filter(|_| self.mutation != Some(Mutation::ForgetsTrustee)) {
            self.ipam.restore_trustee(own.trustee);
        }
        for (index, held) in self.held.iter_mut().enumerate() {
            if index != self.index {
                *held = disk.records.get(index).cloned().unwrap_or_default();
            }
        }
        self.update_reachable(reachable, now);
    }

    pub(crate) fn update_reachable(&mut self, all: &BTreeSet<PeerName>, now: Time) {
        let others = all.iter().copied().filter(|name| *name != self.name()).collect();
        self.ipam.handle_reachable(&others, now);
        others.iter().for_each(|name| self.ipam.handle_synced(*name, now));
        self.drain();
    }

    pub(crate) fn tick(&mut self, now: Time) {
        self.ipam.handle_timeout(now);
        self.drain();
    }

    pub(crate) fn used(&self) -> BTreeSet<IpAddr> {
        self.ipam.allocations().flat_map(|(_, nets)| nets).map(|net| net.addr()).collect()
    }

    /// Returns the ring that it is in.
    pub(crate) fn ring(&self) -> Option<RingId> {
        let IpamSnapshot::V1(saved) = self.ipam.snapshot();
        saved.ring.map(|founding| founding.id())
    }

    /// Returns the owned ranges: first and last address.
    pub(crate) fn owned(&self) -> Vec<(IpAddr, IpAddr)> {
        let own = |route: &RingRoute| route.owner == self.name() && self.ipam.owned() > 0;
        self.ipam.routes().into_iter().filter(own).map(|it| (it.start, it.end)).collect()
    }
}

/// The records to deliver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RecordKinds {
    /// Transfers, requests and votes.
    Ranges,
    /// Orders and acknowledgements.
    Removals,
    /// All records.
    All,
}

type SavedState = (IpamSnapshot, Vec<(PeerName, u32, Transfer)>);

fn start(config: &IpamConfig, disk: Option<SavedState>, now: Time) -> Ipam {
    let (snapshot, transfers) = disk.unzip();
    let transfers = transfers.unwrap_or_default();
    Ipam::new(config.clone(), snapshot, transfers, *config.name.as_bytes(), now)
        .expect("its own disk")
}
