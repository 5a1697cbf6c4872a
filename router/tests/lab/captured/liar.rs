//! The attacker has copied all files of its node. It stops the daemon, speaks the real protocol in the node's name, and
//! signs whatever it wants.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::sync::mpsc::UnboundedReceiver;
use weft_crypto::{AuthorityKey, Certificate, Identity, MeshSecret, PeerName};
use weft_gossip::ipam::{
    Ack, AddressRange, AllocatorRecord, Founding, Init, IpamSnapshot, OrderContent, OrderKind,
    SnapshotV1, Transfer, TransferKind,
};
use weft_gossip::{Config, Key, Kind, LogEntry, Node, Record, Statement, Time, Trust, fuzzing};

use super::{MAX_LOST, lost_in_a_row, replies};
use crate::harness::{PATIENCE, Promise, eventually};
use crate::hostile::{Caller, endpoint, on_host};
use crate::members::{Locked, await_peers};
use crate::paths::{name, pings};
use crate::removal::owners;

/// A name that no node has.
const NOBODY: [u8; 32] = [9; 32];

/// Returns the content of a file in a data directory, which begins after two lines.
fn content(data: &Path, file: &str) -> Vec<u8> {
    let file = std::fs::read(data.join(file)).expect("the node has this file");
    file.splitn(3, |byte| *byte == b'\n').nth(2).expect("two lines come first").to_vec()
}

/// An attacker with a control connection in the name of the captured node.
struct Attacker {
    identity: Arc<Identity>,
    certificates: Vec<Certificate>,
    caller: Caller,
    inbox: UnboundedReceiver<Vec<u8>>,
    /// Learns the state of the mesh.
    node: Node,
    neighbour: PeerName,
    started: Instant,
    /// Above the versions of all real records.
    version: u64,
    transfers: u32,
}

impl Attacker {
    /// Connects to the node `neighbour` at the address `to`, with what is in the captured node's data directory.
    async fn connect(data: &Path, neighbour: PeerName, to: SocketAddr) -> Self {
        let seed: [u8; 32] = content(data, "identity").try_into().expect("a seed");
        let identity = Arc::new(Identity::from_seed(seed));
        let membership: Value =
            serde_json::from_slice(&content(data, "membership")).expect("it is JSON");
        let certificates: Vec<Vec<u8>> =
            serde_json::from_value(membership["certificates"].clone()).expect("certificates");
        let certificates: Vec<_> =
            certificates.iter().filter_map(|bytes| Certificate::decode(bytes)).collect();
        let authorities: Vec<String> =
            serde_json::from_value(membership["authorities"].clone()).expect("keys");
        let authorities = authorities.iter().map(|key| AuthorityKey(key.parse().expect("a key")));

        let endpoint = endpoint(&identity);
        let caller = Caller::with_certificates(&endpoint, to, &certificates).await;
        let mut caller = caller.expect("a member is let in");
        let inbox = caller.take_gossip();
        let config = Config {
            nickname: "h3".to_owned(),
            version: String::new(),
            level: weft_gossip::Level::LATEST,
            boot_id: 7,
            port: 6783,
            ranges: vec!["10.32.0.0/12".parse().expect("a range")],
            init: Init::Observer,
            targets: 1,
            cool_down: Duration::from_secs(30),
            trust: Trust::new(authorities.collect(), certificates.clone()),
        };
        let node = Node::new(config, Arc::clone(&identity), [5; 32], None, Time::START);
        let mut node = node.expect("a new node");
        node.handle_connected(neighbour, to, true, Time::START);
        Self {
            identity,
            certificates,
            caller,
            inbox,
            node,
            neighbour,
            started: Instant::now(),
            version: 1 << 62,
            transfers: 0,
        }
    }

    /// Exchanges gossip like a real node until a condition holds, but acknowledges no removal.
    async fn until(&mut self, what: &str, condition: impl Fn(&SnapshotV1) -> bool) -> SnapshotV1 {
        loop {
            let IpamSnapshot::V1(state) = self.node.ipam().snapshot();
            if condition(&state) {
                return state;
            }
            assert!(self.started.elapsed() < PATIENCE, "the attacker waits for {what}");
            let received = tokio::time::timeout(Duration::from_millis(50), self.inbox.recv()).await;
            let now = Time::from_start(self.started.elapsed());
            if let Ok(Some(message)) = received {
                let _ = self.node.handle_message(self.neighbour, &message, now);
            }
            self.node.handle_timeout(now);
            while let Some(persist) = self.node.poll_persist() {
                self.node.persisted(persist.token, now);
            }
            while let Some(transmit) = self.node.poll_transmit() {
                let records = fuzzing::values(&transmit.bytes);
                if !records.iter().any(|(kind, _)| *kind == Kind::ACK) {
                    self.send(&transmit.bytes).await;
                }
            }
            while self.node.poll_event().is_some() {}
        }
    }

    async fn send(&mut self, message: &[u8]) {
        self.caller.send_gossip(message).await.expect("the connection stays open");
    }

    /// Signs a record that replaces the node's real one.
    async fn forge(&mut self, kind: Kind, value: Vec<u8>) {
        self.version += 1;
        let record = Record::sign(&self.identity, Key::of(kind), self.version, Some(value));
        self.send(&fuzzing::push_all(&[record])).await;
    }

    /// Adds a transfer to the node's ledger.
    async fn transfer(&mut self, ring: &Founding, kind: TransferKind) {
        self.transfers += 1;
        let key = Key { kind: Kind::TRANSFER, name: self.transfers.to_be_bytes().to_vec() };
        let value = fuzzing::encode(&Transfer { ring: ring.id(), kind });
        let record = Record::sign(&self.identity, key, 1, Some(value));
        self.send(&fuzzing::push_all(&[record])).await;
    }

    /// Sends an order that an invented authority has signed.
    async fn order(&mut self, kind: OrderKind) {
        let authority = MeshSecret::from_entropy([66; 32]).authority();
        let content = OrderContent { after: Vec::new(), reach: 1000, kind };
        let signed = LogEntry::sign(&authority, 1, 1, "operator", &Statement::Order(content));
        let message = fuzzing::push_statement(&signed).expect("it is signed");
        self.send(&message).await;
    }

    /// Attacks the others, given their state and the address of a Pod.
    async fn attack(&mut self, state: &SnapshotV1, victims: &[PeerName], pod: IpAddr) {
        let me = *self.identity.name().as_bytes();
        let ring = state.ring.clone().expect("the node is in the ring");
        let IpAddr::V4(pod) = pod else { panic!("{pod} is not an IPv4 address") };
        let pod = pod.to_ipv6_mapped().to_bits();

        // It claims the Pod's address, and grants it and all others to a node that does not exist.
        let all = AddressRange { start: pod & !0xF_FFFF, end: pod | 0xF_FFFF };
        let one = AddressRange { start: pod, end: pod };
        for (to, range) in [(me, one), (NOBODY, one), (NOBODY, all)] {
            self.transfer(&ring, TransferKind::Grant { to, range }).await;
        }

        // It removes all other nodes, and merges the ring into one of its own.
        for victim in victims {
            let node = *victim.as_bytes();
            let remove = OrderKind::Remove { ring: ring.id(), node, heir: me, forced: true };
            self.order(remove).await;
            self.transfer(&ring, TransferKind::Close { node, order: [0; 16], last: 0 }).await;
        }
        let own = Founding { founders: vec![me], nonce: [0; 16] };
        self.order(OrderKind::Merge { from: ring.id(), into: own.id() }).await;
        let allocator = AllocatorRecord {
            pools: state.pools.clone(),
            ring: Some(own),
            free: vec![u64::MAX],
            ..AllocatorRecord::default()
        };
        self.forge(Kind::ALLOCATOR, fuzzing::encode(&allocator)).await;

        // It falsifies the removal that the operators have ordered.
        for order in state.orders.iter().map(|order| order.id) {
            for (known, own) in [(0, 0), (u32::MAX, 0), (0, u32::MAX)] {
                let acks = vec![Ack { order, known, own }];
                self.forge(Kind::ACK, fuzzing::encode(&acks)).await;
            }
            for victim in victims {
                let close = TransferKind::Close { node: *victim.as_bytes(), order, last: 0 };
                self.transfer(&ring, close).await;
            }
        }

        // Whoever knows this new nickname has received everything before it.
        self.version += 1;
        let member = fuzzing::member(&self.identity, self.version, &self.certificates[0]);
        self.send(&fuzzing::push_all(&[member])).await;
    }
}

#[test]
fn node_that_lies_in_its_own_name_harms_nobody_else() {
    let mesh = Locked::new("liar", 5);
    let lab = &mesh.lab;
    for host in 3..=5 {
        lab.launch(host, &["--join", &mesh.token()]);
        await_peers(lab, host, host);
        lab.pod(host, "a");
    }
    let honest = [1, 2, 5];
    let pods = honest.map(|host| lab.pod(host, "b"));
    let running = [(1, &pods[1]), (2, &pods[2]), (5, &pods[0])].map(|(host, address)| {
        lab.await_ping(host, "b", address);
        pings(lab, host, "b", address)
    });
    let names = honest.map(|host| name(lab, host));
    let victims = names.each_ref().map(|name| name.parse::<PeerName>().expect("a name"));

    let before: BTreeMap<_, _> = owners(lab, 1).expect("it answers").into_iter().collect();

    // The operators remove a dead node, which needs the acknowledgement of the captured one.
    for host in ["3", "4"] {
        lab.ok(["kill", host, "-9"]);
    }
    let removed = mesh.signed(&["rmpeer", "h4"]);
    assert_eq!(removed.code, 0, "{}", removed.stderr);
    on_host(lab, 3, async || {
        let to = SocketAddr::new(lab.address(1).parse().expect("an address"), 6783);
        let data = lab.host_dir(3).join("data");
        let mut attacker = Attacker::connect(&data, victims[0], to).await;
        let is_ready = |state: &SnapshotV1| state.ring.is_some() && !state.orders.is_empty();
        let state = attacker.until("the ring and the removal", is_ready).await;
        attacker.attack(&state, &victims, pods[1].parse().expect("an address")).await;
        for host in honest {
            lab.await_json(host, &["status", "peers", "--json"], "the attack", |peers| {
                peers.to_string().contains("hostile")
            });
        }
        for (host, other) in [(1, 2), (2, 5), (5, 1)] {
            let address = lab.pod(host, "c");
            lab.await_ping(other, "b", &address);
        }
        let revoked = mesh.signed(&["revoke", &attacker.identity.name().to_string()]);
        assert_eq!(revoked.code, 0, "{}", revoked.stderr);
        attacker.caller.connection.closed().await;
    });

    for host in honest {
        await_peers(lab, host, 3);
        eventually("a ring of the honest nodes", PATIENCE, || {
            let after: BTreeMap<_, _> = owners(lab, host)?.into_iter().collect();
            let kept = names.iter().all(|name| after.get(name) >= before.get(name));
            if kept && after.len() == names.len() {
                Ok(())
            } else {
                Err(format!("{after:?} instead of {before:?}"))
            }
        });
    }
    for pings in running {
        let printed = pings.stop();
        let last = replies(&printed).into_iter().max().unwrap_or(0);
        assert!(last > 50, "{printed}");
        let lost = lost_in_a_row(&printed, last);
        println!("{lost} pings in a row were lost");
        assert!(lost <= MAX_LOST, "{printed}");
    }
    for host in honest {
        let log = lab.log(host);
        assert!(!log.contains("panicked") && !log.contains("is disconnected"), "{log}");
        Promise::Durability.check(|| {
            assert_eq!(lab.ps(host).expect("the daemon answers").as_array().map(Vec::len), Some(3));
        });
    }
}
