//! One real daemon in a large mesh. The other nodes are fakes: the test signs their records, and one connection delivers
//! them. `scripts/bench gossip` sets `WEFT_MESH_NODES`, and reads the figures.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use nix::time::ClockId;
use nix::unistd::Pid;
use serde_json::json;
use weft_api::attach::AttachRequest;
use weft_client::Client;
use weft_crypto::{Identity, MeshSecret, PeerName, Rights};
use weft_gossip::ipam::{AddressRange, AllocatorRecord, Founding, RawPool, Transfer, TransferKind};
use weft_gossip::{Key, Kind, LinkState, LinkView, PodInfo, PodPort, Record, fuzzing};

use crate::bounds::{invented, resident};
use crate::harness::{Lab, PATIENCE, Promise, eventually};
use crate::hostile::{Caller, endpoint, on_host, secret};

/// The number of Pods on each node, and that of namespaces. Each namespace has one policy.
const PODS: u16 = 30;
const NAMESPACES: u32 = 100;

/// Each node has links to those at these distances in both directions.
const DISTANCES: [usize; 8] = [1, 3, 7, 19, 47, 113, 271, 647];

/// The time until the daemon has given up dialling the fakes, and the duration of the measurement after it.
const SETTLING: Duration = Duration::from_secs(90);
const IDLE: Duration = Duration::from_secs(30);

/// Returns an address in the /24 of a node.
fn address(node: u32, last: u16) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(10, 32, 0, 0).to_bits() + (node << 8) + u32::from(last))
}

fn pod(node: u32, slot: u16) -> PodInfo {
    let app = ["web", "api", "db"][usize::from(slot % 3)];
    let labels = [("app", app), ("pod-template-hash", "7c9d8f6b54"), ("version", "v1.42.0")];
    PodInfo {
        namespace: format!("team-{}", (node + u32::from(slot / 3)) % NAMESPACES),
        name: format!("{app}-7c9d8f6b54-{node}x{slot}"),
        labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        ports: vec![PodPort { name: "http".to_owned(), protocol: 6, number: 8080 }],
        addresses: vec![address(node, slot + 1).into()],
    }
}

/// Returns policies that let in the Pods `web` of the same namespace, and all Pods of `team-0`.
fn policies() -> String {
    let policy = |number| {
        let team = json!({"matchLabels": {"kubernetes.io/metadata.name": "team-0"}});
        let from =
            json!([{"podSelector": {"matchLabels": {"app": "web"}}}, {"namespaceSelector": team}]);
        let policy = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": {"namespace": format!("team-{number}"), "name": "from-web"},
            "spec": {"podSelector": {}, "ingress": [{"from": from}]},
        });
        format!("---\n{policy}\n")
    };
    (0..NAMESPACES).map(policy).collect()
}

/// Returns the records of the fakes. The first one is the founder, and the daemon's neighbour.
fn records(fakes: &[Identity], daemon: PeerName, secret: &MeshSecret) -> Vec<Record> {
    let number = |node, last| address(node, last).to_ipv6_mapped().to_bits();
    let founding = Founding { founders: vec![*fakes[0].name().as_bytes()], nonce: [0; 16] };
    let allocator = AllocatorRecord {
        pools: vec![RawPool { start: number(0, 0), prefix_len: 12 }],
        ring: Some(founding.clone()),
        free: vec![200],
        ..AllocatorRecord::default()
    };
    let grants =
        (1_u32..).zip(fakes[1..].iter().map(Identity::name).chain([daemon])).map(|(node, to)| {
            let range = AddressRange { start: number(node, 0), end: number(node, 255) };
            let grant = Transfer {
                ring: founding.id(),
                kind: TransferKind::Grant { to: *to.as_bytes(), range },
            };
            (Key { kind: Kind::TRANSFER, name: node.to_be_bytes().into() }, fuzzing::encode(&grant))
        });
    let (authority, count) = (secret.authority(), fakes.len());
    let mut records = Vec::new();
    for (node, (at, fake)) in (0..).zip(fakes.iter().enumerate()) {
        let others = DISTANCES.iter().flat_map(|by| [at + by, at + count - by % count]);
        let mut peers: BTreeSet<_> = others.map(|other| fakes[other % count].name()).collect();
        peers.remove(&fake.name());
        peers.extend((at == 0).then_some(daemon));
        let link = |peer| LinkView {
            peer,
            address: ([203, 0, 113, 2], 9).into(),
            outbound: true,
            state: LinkState::Direct(0),
        };
        records.push(fuzzing::member(fake, 1, &authority.certify(fake.name(), Rights::ALL)));
        records.push(fuzzing::links(fake, 2, &peers.into_iter().map(link).collect::<Vec<_>>()));
        let mut values = vec![(Key::of(Kind::ALLOCATOR), fuzzing::encode(&allocator))];
        values.extend(grants.clone().take_while(|_| at == 0));
        let key = |slot: u16| Key { kind: Kind::POD, name: slot.to_be_bytes().into() };
        values.extend((0..PODS).map(|slot| (key(slot), fuzzing::encode(&pod(node, slot)))));
        records.extend(
            (3..)
                .zip(values)
                .map(|(version, (key, value))| Record::sign(fake, key, version, Some(value))),
        );
    }
    records
}

/// Returns the processor time of the daemon so far, in seconds.
fn processor_time(lab: &Lab) -> f64 {
    let pid = Pid::from_raw(lab.daemon(1).running().expect("it runs").cast_signed());
    let time = ClockId::pid_cpu_clock_id(pid).and_then(ClockId::now).expect("it has a clock");
    Duration::from(time).as_secs_f64()
}

/// Requests addresses for the daemon's own Pods. Returns the milliseconds until each is on disk and has its rules.
async fn attach_pods(lab: &Lab) -> Vec<f64> {
    let client = Client::new(lab.host_dir(1).join("weft.sock"));
    let mut times = Vec::new();
    for PodInfo { namespace, name, labels, .. } in (0..PODS).map(|slot| pod(0, slot)) {
        let request = AttachRequest {
            container: format!("own-{name}"),
            ifname: "eth0".to_owned(),
            namespace: Some(namespace),
            labels: labels.into_iter().collect(),
            ..AttachRequest::default()
        };
        let start = Instant::now();
        client.attach(&request, PATIENCE).await.expect("an address");
        times.push(1000.0 * start.elapsed().as_secs_f64());
    }
    times
}

#[test]
fn daemon_enforces_policies_about_the_pods_of_many_nodes() {
    let given = std::env::var("WEFT_MESH_NODES").ok().map(|text| text.parse().expect("a number"));
    let count: u16 = given.unwrap_or(100);
    let lab = Lab::up("many", 2);
    lab.launch(1, &["--ipalloc-init", "observer"]);
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &policies());
    let status = lab.status(1).expect("it answers");
    let daemon = status["router"]["name"].as_str().and_then(|it| it.parse().ok()).expect("a name");
    let fakes: Vec<Identity> = (0..count).map(invented).collect();
    let records = records(&fakes, daemon, &secret(&lab));
    on_host(&lab, 2, async || {
        let (endpoint, to) = (endpoint(&fakes[0]), SocketAddr::from(([203, 0, 113, 1], 6783)));
        let mut caller =
            Caller::admitted(&endpoint, to, &fakes[0], &secret(&lab)).await.expect("a member");
        let _gossip = caller.take_gossip();
        let before = processor_time(&lab);
        for part in records.chunks(150) {
            caller.send_gossip(&fuzzing::push_all(part)).await.expect("the connection stays open");
        }
        caller.send_gossip(&fuzzing::nothing_differs()).await.expect("the connection stays open");
        eventually("all records", 4 * PATIENCE, || {
            let merged = lab.metric(1, "weft_gossip_records_total{outcome=\"merged\"}");
            if merged == Some(records.len() as f64) { Ok(()) } else { Err(format!("{merged:?}")) }
        });
        let join = processor_time(&lab) - before;
        let attach = attach_pods(&lab).await;

        // Both Pods are in `team-5`, and only the first one has the label `web`.
        let rules = lab.exec(1, &["nft", "list", "table", "inet", "weft_policy"]).stdout;
        let is_allowed = |last| {
            rules.split([' ', ',', '\t', '\n']).any(|word| word == address(5, last).to_string())
        };
        Promise::Isolation.check(|| assert_eq!([1, 2].map(is_allowed), [true, false]));

        if given.is_some() {
            tokio::time::sleep(SETTLING).await;
            let before = processor_time(&lab);
            tokio::time::sleep(IDLE).await;
            let idle = 100.0 * (processor_time(&lab) - before) / IDLE.as_secs_f64();
            println!(
                "{}",
                json!({"join": join, "attach": attach, "idle": idle, "memory": resident(&lab, 1)})
            );
        }
        let nodes = lab.json(1, &["status", "nodes", "--json"]).expect("it answers");
        let reachable =
            nodes.as_array().into_iter().flatten().filter(|row| row["state"] == "reachable");
        assert_eq!(reachable.count(), fakes.len());
    });
}
