//! The records that the captured member forges.

use rand_core::Rng;
use weft_crypto::PeerName;
use weft_gossip::{
    Key, Kind, LinkState, fuzzing,
    ipam::{
        Ack, AddressRange, AllocatorRecord, Ballot, Founding, IpamSnapshot, OrderId, PaxosRegister,
        PoolRequest, RangeRequest, RawName, Refusal, SnapshotV1, Transfer, TransferKind,
    },
};

use super::{
    World,
    captured::{ACCOMPLICES, FORGED_VERSIONS},
};
use crate::{check::number, host::SimulatedHost};

impl World {
    /// Returns a message with a false record, or an old message.
    pub(super) fn forge(&mut self, host: usize, neighbour: PeerName) -> Vec<u8> {
        let kind = self.rng.next_u64() % 20;
        let (key, value) = match kind {
            0..5 => {
                let transfer = self.forged_transfer(host);
                return self.own_transfer(host, neighbour, &transfer);
            }
            5..7 => {
                let transfer = self.forged_transfer(host);
                return self.contradiction(host, &transfer);
            }
            7..9 => {
                let transfer = self.forged_transfer(host);
                return self.transfer_of_accomplice(&transfer);
            }
            9..11 => (Kind::ACK, fuzzing::encode(&self.forged_acks(host))),
            11..14 => (Kind::ALLOCATOR, fuzzing::encode(&self.forged_allocator(host))),
            14..16 => (Kind::REQUEST, fuzzing::encode(&self.forged_request(host))),
            16 => (Kind::PAXOS, fuzzing::encode(&self.forged_vote(host))),
            17 => (Kind::LINKS, fuzzing::encode(&self.forged_links(host))),
            18 => {
                let mut bytes = vec![0; self.pick(40_000)];
                self.rng.fill_bytes(&mut bytes);
                let kinds = [Kind::NODE, Kind::ACK, Kind::ALLOCATOR, Kind::TRANSFER, Kind(99)];
                let chosen = self.pick(kinds.len());
                (kinds.get(chosen).copied().unwrap_or(Kind::NODE), bytes)
            }
            _ => {
                let kept = self.captured.as_ref().map_or(0, |captured| captured.kept.len());
                let place = self.pick(kept);
                let old = self.captured.as_ref().and_then(|captured| captured.kept.get(place));
                return old.cloned().unwrap_or_default();
            }
        };
        self.note(|| format!("h{host} forges {key:?}"));
        let value = (!self.one_in(12)).then_some(value);
        self.sign(host, Key::of(key), value)
    }

    fn sign(&mut self, host: usize, key: Key, value: Option<Vec<u8>>) -> Vec<u8> {
        let Some(captured) = &mut self.captured else { return Vec::new() };
        captured.version += FORGED_VERSIONS;
        let version = captured.version;
        let identity = self.hosts.get(host).map(|host| &host.identity);
        identity.map_or_else(Vec::new, |identity| fuzzing::push(identity, key, version, value))
    }

    /// Signs a transfer with the next free number. The attacker's real node adopts it, so that it never signs another
    /// transfer with the same number.
    fn own_transfer(&mut self, host: usize, via: PeerName, transfer: &Transfer) -> Vec<u8> {
        let daemon = self.hosts.get(host).and_then(|host| host.daemon.as_ref());
        let number = daemon.map_or(0, |daemon| daemon.node.ipam().ledger_len()) + 1;
        self.note(|| format!("h{host} forges transfer {number}: {:?}", transfer.kind));
        let message = self.sign(host, transfer_key(number), Some(fuzzing::encode(transfer)));
        let now = self.now;
        if let Some(daemon) = self.hosts.get_mut(host).and_then(|host| host.daemon.as_mut()) {
            let time = daemon.time(now);
            let _ = daemon.node.handle_message(via, &message, time);
        }
        message
    }

    /// Signs another transfer with the number of an earlier one.
    fn contradiction(&mut self, host: usize, transfer: &Transfer) -> Vec<u8> {
        let len = self.node(host).map_or(0, |node| node.ipam().ledger_len());
        let number = 1 + u32::try_from(self.pick(len as usize)).unwrap_or(0);
        self.note(|| format!("h{host} forges another transfer {number}: {:?}", transfer.kind));
        self.sign(host, transfer_key(number), Some(fuzzing::encode(transfer)))
    }

    fn transfer_of_accomplice(&mut self, transfer: &Transfer) -> Vec<u8> {
        let chosen = self.pick(usize::from(ACCOMPLICES));
        let Some(captured) = &mut self.captured else { return Vec::new() };
        let (Some(identity), Some(number)) =
            (captured.accomplices.get(chosen), captured.ledgers.get_mut(chosen))
        else {
            return Vec::new();
        };
        *number += 1;
        let key = transfer_key(*number);
        let message =
            fuzzing::push(identity, key, u64::from(*number), Some(fuzzing::encode(transfer)));
        self.note(|| format!("accomplice {chosen} signs {:?}", transfer.kind));
        message
    }

    fn forged_transfer(&mut self, host: usize) -> Transfer {
        let ring = self.founding(host).map(|founding| founding.id()).unwrap_or_default();
        let kind = match self.rng.next_u64() % 12 {
            0 => TransferKind::Leave { to: self.anybody() },
            1..4 => TransferKind::Close {
                node: self.anybody(),
                order: self.known_order(host),
                last: u32::try_from(self.pick(4)).unwrap_or(0),
            },
            _ => TransferKind::Grant { to: self.anybody(), range: self.any_range(host) },
        };
        Transfer { ring, kind }
    }

    fn forged_acks(&mut self, host: usize) -> Vec<Ack> {
        let mut ack = || Ack {
            order: self.known_order(host),
            known: self.any_count(),
            own: self.any_count(),
        };
        vec![ack(), ack()]
    }

    fn forged_allocator(&mut self, host: usize) -> AllocatorRecord {
        let SnapshotV1 { pools, ring, .. } = self.snapshot(host);
        let false_ring = Founding { founders: vec![self.anybody()], nonce: [7; 16] };
        let range = self.any_range(host);
        let named = AddressRange { start: range.start, end: range.start };
        let refusal = Refusal {
            to: self.anybody(),
            seq: self.rng.next_u64() % 8,
            range: named,
            holder: "pod".into(),
        };
        AllocatorRecord {
            free: pools.iter().map(|_| self.rng.next_u64()).collect(),
            pools,
            ring: if self.one_in(3) { Some(false_ring) } else { ring },
            tentative: self.one_in(4),
            leaving: self.one_in(4),
            successor: self.one_in(2).then(|| self.anybody()),
            carried: vec![named],
            refused: vec![refusal],
            trustee: weft_gossip::ipam::Trustee(
                self.one_in(2).then(|| PeerName::from_bytes(self.anybody())),
            ),
            active: self.rng.next_u64(),
        }
    }

    fn forged_request(&mut self, host: usize) -> RangeRequest {
        let pools = self.snapshot(host).pools.len().max(1);
        let pool = self.pick(pools);
        let within = self.one_in(3).then(|| self.any_range(host));
        let part = PoolRequest {
            pool: u8::try_from(pool).unwrap_or(0),
            count: 1 + self.rng.next_u64() % 300,
            urgent: self.one_in(2),
            within,
        };
        let pools = if self.one_in(6) { Vec::new() } else { vec![part] };
        RangeRequest { seq: self.rng.next_u64(), granter: self.anybody(), pools }
    }

    fn forged_vote(&mut self, host: usize) -> PaxosRegister {
        let name = self.name(host).map(|name| *name.as_bytes()).unwrap_or_default();
        let ballot = Ballot { round: 1 + self.rng.next_u64() % 9, by: name };
        let founding = Founding { founders: vec![name], nonce: [8; 16] };
        let electorate = u32::try_from(self.pick(20)).unwrap_or(0);
        let accepted = self.one_in(2).then_some((ballot, founding));
        PaxosRegister { electorate, promised: ballot, accepted }
    }

    /// Returns links in the form of [`Kind::LINKS`]: peer, address, direction and state.
    fn forged_links(
        &mut self,
        host: usize,
    ) -> Vec<(RawName, std::net::SocketAddr, bool, LinkState)> {
        let mut peers: Vec<RawName> = (0..self.pick(8)).map(|_| self.anybody()).collect();
        let own = self.name(host).map(|name| *name.as_bytes());
        peers.retain(|peer| Some(*peer) != own);
        peers.sort_unstable();
        peers.dedup();
        let link = |peer| {
            let address = crate::host::address(self.pick(self.hosts.len() + 2));
            (peer, address, self.one_in(2), LinkState::Direct(0))
        };
        peers.into_iter().map(link).collect()
    }

    /// Returns the name of a host, an accomplice, or a node that does not exist.
    fn anybody(&mut self) -> RawName {
        match self.rng.next_u64() % 8 {
            0 => {
                let mut name = [0; 32];
                self.rng.fill_bytes(&mut name);
                name
            }
            1..4 => {
                let chosen = self.pick(usize::from(ACCOMPLICES));
                let captured = self.captured.as_ref();
                let accomplice = captured.and_then(|captured| captured.accomplices.get(chosen));
                accomplice.map(|it| *it.name().as_bytes()).unwrap_or_default()
            }
            4 => {
                let own = self.captured.as_ref().and_then(|captured| self.name(captured.host));
                own.map(|name| *name.as_bytes()).unwrap_or_default()
            }
            _ => {
                let host = self.pick(self.hosts.len());
                self.name(host).map(|name| *name.as_bytes()).unwrap_or_default()
            }
        }
    }

    /// Returns the address of a Pod, a range of the attacker, or a pool.
    fn any_range(&mut self, host: usize) -> AddressRange {
        let (chosen, kind) = (self.rng.next_u64(), self.rng.next_u64() % 4);
        let pick = |len: usize| usize::try_from(chosen % (len as u64).max(1)).unwrap_or(0);
        let pods: Vec<u128> = self
            .hosts
            .iter()
            .flat_map(|host| host.pods.values().flatten())
            .map(|address| number(*address))
            .collect();
        if let Some(address) = pods.get(pick(pods.len())).filter(|_| kind < 2) {
            return AddressRange { start: *address, end: *address };
        }
        let owned =
            self.hosts.get(host).and_then(SimulatedHost::holdings).map(|it| it.owned.as_slice());
        let owned = owned.unwrap_or_default();
        if let Some(route) = owned.get(pick(owned.len())).filter(|_| kind < 3) {
            return AddressRange { start: number(route.start), end: number(route.end) };
        }
        let net = self.setting.ranges.get(pick(self.setting.ranges.len()));
        net.map_or(AddressRange { start: 0, end: 0 }, |net| AddressRange {
            start: number(net.network()),
            end: number(net.broadcast()),
        })
    }

    fn any_count(&mut self) -> u32 {
        let low = u32::try_from(self.pick(6)).unwrap_or(0);
        if self.one_in(5) { u32::MAX - low } else { low }
    }

    /// Returns the ID of an order that the attacker knows, if there is one.
    fn known_order(&mut self, host: usize) -> OrderId {
        let SnapshotV1 { orders, .. } = self.snapshot(host);
        let chosen = self.pick(orders.len());
        orders.get(chosen).map(|order| order.id).unwrap_or_default()
    }

    fn founding(&self, host: usize) -> Option<Founding> {
        self.snapshot(host).ring
    }

    fn snapshot(&self, host: usize) -> SnapshotV1 {
        let daemon = self.hosts.get(host).and_then(|host| host.daemon.as_ref());
        daemon.map_or_else(SnapshotV1::default, |daemon| {
            let IpamSnapshot::V1(snapshot) = daemon.node.ipam().snapshot();
            snapshot
        })
    }
}

fn transfer_key(number: u32) -> Key {
    Key { kind: Kind::TRANSFER, name: number.to_be_bytes().to_vec() }
}
