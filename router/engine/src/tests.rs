//! Tests of the engine without a network: its outputs and their order.

mod catch_up;
mod claims;
mod confirm;
mod copies;
mod dialling;
mod disconnected_pods;
mod expose;
mod interfaces;
mod kubernetes;
mod large_mesh;
mod limits;
mod objects;
mod paths;
mod removal;
mod rights;
mod roaming;
mod saving;
mod traffic;

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use weft_api::attach::{AttachReply, AttachRequest, AttachmentQuery, DetachReply};
use weft_api::error::{ErrorBody, ErrorCode};
use weft_crypto::MeshSecret;
use weft_gossip::ipam::Init;
use weft_gossip::{Endpoint, Trust};

use super::*;
use crate::link::{CloseCode, LinkId};
use crate::mesh::paths::TRAFFIC_INTERVAL;
use weft_desired::policy::{InForce, PolicyEvent};
use weft_forwarding::{ProbeKind, Transport};
use weft_layout::Mac;

fn enforced(token: u64) -> PolicyEvent {
    PolicyEvent::Done { token, result: Ok(InForce::default()) }
}

fn identity(n: u8) -> Arc<Identity> {
    identity_of(n.into())
}

/// Returns the identity of a node in a large mesh.
fn identity_of(n: u16) -> Arc<Identity> {
    let [low, high] = n.to_le_bytes();
    let mut seed = [low; 32];
    seed[0] = low.wrapping_add(high);
    seed[1] = low.wrapping_sub(high);
    Arc::new(Identity::from_seed(seed))
}

fn at(seconds: u64) -> Time {
    Time::from_start(Duration::from_secs(seconds))
}

/// Creates an engine that has founded the ring.
fn founder(n: u8, restored: Restored) -> Engine {
    engine(n, Init::Founder, restored)
}

fn engine(n: u8, init: Init, restored: Restored) -> Engine {
    engine_with(n, init, restored, |_| ())
}

/// Creates an engine with other settings.
fn engine_with(
    n: u8,
    init: Init,
    restored: Restored,
    change: impl FnOnce(&mut Settings),
) -> Engine {
    engine_of(n.into(), init, restored, at(0), change)
}

/// Returns the boot ID of a daemon that starts at this time.
fn boot_id(now: Time) -> u64 {
    1 + u64::try_from(now.since_start().as_millis()).unwrap()
}

fn engine_of(
    n: u16,
    init: Init,
    restored: Restored,
    now: Time,
    change: impl FnOnce(&mut Settings),
) -> Engine {
    let identity = identity_of(n);
    let [low, high] = n.to_le_bytes();
    let mut settings = Settings {
        listening: None,
        annotated_addresses: Default::default(),
        gateway_to: Default::default(),
        name: identity.name(),
        nickname: format!("h{n}"),
        port: 6783,
        ranges: vec!["10.32.0.0/12".parse().unwrap()],
        bridge: "weft".to_owned(),
        bridge_mac: Mac::new([0x0a, 0x59, 0, 0, high, low]),
        mtu: 1395,
        discovery: true,
        conn_limit: 2,
        expose_to: Vec::new(),
        metered: weft_forwarding::Metered::Never,
        copy_dscp: false,
        health_targets: Vec::new(),
        ephemeral: None,
        callers_time: None,
        isolate_networks: false,
        trusted_subnets: Vec::new(),
        plain_routes: true,
        cipher: "chacha20-poly1305".to_owned(),
        tunnel: Transport::Auto,
        offload: String::new(),
        avoid: Vec::new(),
        announce: Vec::new(),
        scheduling: String::new(),
        workers: 1,
        dns_domain: None,
        launch_peers: BTreeSet::from(["h9:6783".to_owned()]),
        warnings: Vec::new(),
        kubernetes: None,
    };
    change(&mut settings);
    let gossip = weft_gossip::Config {
        nickname: settings.nickname.clone(),
        version: "0.1.0".to_owned(),
        level: weft_gossip::Level::LATEST,
        boot_id: boot_id(now),
        port: 6783,
        ranges: settings.ranges.clone(),
        init,
        targets: usize::from(!settings.launch_peers.is_empty() || settings.kubernetes.is_some()),
        cool_down: Duration::from_secs(30),
        trust: Trust::from_secrets(&MeshSecret::from_entropy([0; 32]).into(), identity.name()),
    };
    let mut seed = [low; 32];
    seed[0] = low.wrapping_add(high);
    seed[1] = low.wrapping_sub(high);
    seed[2] ^= now.since_start().as_secs().to_le_bytes()[0];
    Engine::new(settings, gossip, identity, seed, restored, now).unwrap()
}

/// A call to the engine.
#[derive(Debug)]
struct Call<T>(Arc<Mutex<Option<Result<T, ErrorBody>>>>);

/// Makes a call.
fn call<T: Send + 'static>(make: impl FnOnce(Caller<T>)) -> Call<T> {
    let reply = Arc::new(Mutex::new(None));
    let place = reply.clone();
    make(Caller::new(move |result| *place.lock().unwrap() = Some(result)));
    Call(reply)
}

impl<T> Call<T> {
    fn is_waiting(&self) -> bool {
        self.0.lock().unwrap().is_none()
    }

    #[track_caller]
    fn reply(self) -> Result<T, ErrorBody> {
        self.0.lock().unwrap().take().expect("a reply")
    }
}

fn attach(engine: &mut Engine, request: AttachRequest, now: Time) -> Call<AttachReply> {
    call(|caller| engine.attach(caller, request, now))
}

fn detach(engine: &mut Engine, query: &AttachmentQuery, now: Time) -> Call<DetachReply> {
    call(|caller| engine.detach(caller, query, now))
}

/// Returns the next output. Like the event loop, it handles what is due first.
fn poll(engine: &mut Engine, now: Time) -> Option<Output> {
    engine.poll_output().or_else(|| {
        if engine.poll_timeout().is_some_and(|due| due <= now) {
            engine.handle_timeout(now);
        }
        engine.settle(now);
        engine.poll_output()
    })
}

/// Carries out all outputs that need no network, and returns the others. Writes go to `disk`.
fn drain(engine: &mut Engine, disk: &mut BTreeMap<Kind, Saved>, now: Time) -> Vec<Output> {
    drain_except(engine, disk, now, |_| false)
}

/// The same, but also returns the outputs that `is_left` selects.
fn drain_except(
    engine: &mut Engine,
    disk: &mut BTreeMap<Kind, Saved>,
    now: Time,
    is_left: impl Fn(&Output) -> bool,
) -> Vec<Output> {
    let mut left = Vec::new();
    while let Some(output) = poll(engine, now) {
        match output {
            output if is_left(&output) => left.push(output),
            Output::Save { kind, token, what } => {
                disk.entry(kind).or_default().write(what);
                engine.handle_saved(kind, token, now);
            }
            Output::Host { token, .. } => {
                engine.handle_host(HostEvent::Configured { token, result: Ok(()) }, now)
            }
            Output::DisconnectPods { token, .. } => engine.pods.handle_disconnected(token, Ok(())),
            Output::Policy { token, .. } => engine.policy.handle_event(enforced(token)),
            Output::Reply(reply) => reply.send(),
            other => left.push(other),
        }
    }
    left
}

fn restored(disk: &BTreeMap<Kind, Saved>) -> Restored {
    let of = |kind| disk.get(&kind).cloned();
    Restored {
        gossip: of(Kind::Gossip),
        attachments: read_attachments(&of(Kind::Attachments).unwrap_or_default()).unwrap(),
        targets: of(Kind::Targets).map(|saved| serde_json::from_slice(&saved.snapshot).unwrap()),
        peers: of(Kind::Peers)
            .map(|saved| serde_json::from_slice(&saved.snapshot).unwrap())
            .unwrap_or_default(),
        networks: of(Kind::Networks)
            .map(|it| serde_json::from_slice(&it.snapshot).unwrap())
            .unwrap_or_default(),
        kept: of(Kind::Addresses)
            .map(|it| serde_json::from_slice(&it.snapshot).unwrap())
            .unwrap_or_default(),
        peer_records: of(Kind::PeerRecords).unwrap_or_default(),
        kubernetes: of(Kind::Kubernetes).map(|whole| {
            let read =
                |saved: Saved| serde_json::from_slice::<SavedKubernetes>(&saved.snapshot).unwrap();
            read(whole).with_changes(of(Kind::KubernetesChanges).map(read))
        }),
        ..Restored::default()
    }
}

fn request(container: &str) -> AttachRequest {
    AttachRequest {
        container: container.to_owned(),
        ifname: "eth0".to_owned(),
        ..Default::default()
    }
}

fn query(container: &str) -> AttachmentQuery {
    AttachmentQuery { container: Some(container.to_owned()), ..Default::default() }
}

fn link(id: u64, peer: u8, dialled: bool, boot_id: u64, dial_number: u64) -> LinkInfo {
    let address = "192.0.2.1:6783".parse().unwrap();
    let peer = identity(peer).name();
    LinkInfo {
        stream: Default::default(),
        id,
        peer,
        address,
        local: weft_forwarding::Local::Routed,
        dialled: dialled.then_some(Endpoint::Address(address, peer)),
        boot_id,
        dial_number,
        suite: weft_crypto::Suite::ChaCha20Poly1305,
        levels: weft_gossip::Levels::default(),
        settings: SharedSettings { knows_uplinks: true, ..SharedSettings::default() },
        credentials: rights::credentials(peer),
        carries_packets: true,
    }
}

fn closes(outputs: &[Output]) -> Vec<u64> {
    outputs
        .iter()
        .filter_map(|output| match output {
            Output::Close { link, .. } => Some(*link),
            _ => None,
        })
        .collect()
}

#[test]
fn repeated_attach_returns_the_same_addresses_and_detach_releases_them_once() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    let ips = [1, 2].map(|_| {
        let attached = attach(&mut engine, request("c1"), at(1));
        drain(&mut engine, &mut disk, at(1));
        attached.reply().unwrap().attachment.ips
    });
    assert_eq!(ips[0], ips[1]);
    let detached = [1, 2].map(|_| {
        let detached = detach(&mut engine, &query("c1"), at(2));
        drain(&mut engine, &mut disk, at(2));
        detached.reply().unwrap().detached.len()
    });
    assert_eq!(detached, [1, 0]);
}

#[test]
fn restart_keeps_assigned_addresses_and_releases_unreported_ones() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    attach(&mut engine, request("kept"), at(1));
    drain(&mut engine, &mut disk, at(1));
    let before = engine.select(&query("kept"));
    let attachments = disk[&Kind::Attachments].clone();
    // The disk has the address, but not the attachment.
    attach(&mut engine, request("lost"), at(2));
    drain(&mut engine, &mut disk, at(2));
    disk.insert(Kind::Attachments, attachments);

    let mut engine = founder(1, restored(&disk));
    drain(&mut engine, &mut disk, at(0));
    assert_eq!(engine.select(&query("kept")), before);
    assert!(engine.select(&query("lost")).is_empty());
    assert_eq!(engine.status(at(0)).ipam.active, 1);
}

#[test]
fn saved_targets_are_used_only_with_the_same_command_line() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    call(|caller| engine.connect(caller, BTreeSet::from(["h8:6783".to_owned()]), false, at(1)));
    drain(&mut engine, &mut disk, at(1));
    let engine = founder(1, restored(&disk));
    assert_eq!(engine.status(at(0)).router.targets, ["h8:6783", "h9:6783"]);

    let mut saved: SavedTargets = serde_json::from_slice(&disk[&Kind::Targets].snapshot).unwrap();
    saved.launch = BTreeSet::from(["elsewhere:6783".to_owned()]);
    let snapshot = serde_json::to_vec(&saved).unwrap();
    disk.insert(Kind::Targets, Saved { snapshot, appended: Vec::new() });
    let engine = founder(1, restored(&disk));
    assert_eq!(engine.status(at(0)).router.targets, ["h9:6783"]);
}

/// Adds two links to one peer, and returns the ID of the remaining one.
fn remaining_link(us: u8, first: &LinkInfo, second: &LinkInfo) -> u64 {
    let mut disk = BTreeMap::new();
    let mut engine = founder(us, Restored::default());
    drain(&mut engine, &mut disk, at(0));
    assert_eq!(engine.mesh.handle_admitted(first, at(1)), LinkDecision::Accept);
    let decision = engine.mesh.handle_admitted(second, at(1));
    let closed = closes(&drain(&mut engine, &mut disk, at(1)));
    match decision {
        LinkDecision::Accept => assert_eq!(closed, [first.id]),
        LinkDecision::Decline(code) => {
            assert_eq!(code, CloseCode::Duplicate);
            assert!(closed.is_empty());
        }
    }
    let ids: Vec<u64> = engine.mesh.links().map(|(_, link)| link.id).collect();
    assert_eq!(ids.len(), 1);
    ids[0]
}

#[test]
fn both_nodes_keep_the_same_of_two_connections() {
    let (a, b) = (1, 2);
    let lower_is_a = identity(a).name() < identity(b).name();
    // Node `a` dialled connection 1, and node `b` dialled connection 2. Each node may see them in either order.
    let at_a = [link(1, b, true, 5, 1), link(2, b, false, 5, 1)];
    let at_b = [link(1, a, false, 6, 1), link(2, a, true, 6, 1)];
    let expected = if lower_is_a { 1 } else { 2 };
    assert_eq!(remaining_link(a, &at_a[0], &at_a[1]), expected);
    assert_eq!(remaining_link(a, &at_a[1], &at_a[0]), expected);
    assert_eq!(remaining_link(b, &at_b[0], &at_b[1]), expected);
    assert_eq!(remaining_link(b, &at_b[1], &at_b[0]), expected);

    // Node `a` dialled both. Both nodes keep the later one.
    let at_a = [link(1, b, true, 5, 3), link(2, b, true, 5, 4)];
    let at_b = [link(1, a, false, 6, 3), link(2, a, false, 6, 4)];
    for (us, pair) in [(a, &at_a), (b, &at_b)] {
        assert_eq!(remaining_link(us, &pair[0], &pair[1]), 2);
        assert_eq!(remaining_link(us, &pair[1], &pair[0]), 2);
    }
}

#[test]
fn connection_from_restarted_peer_replaces_the_old_one() {
    assert_eq!(remaining_link(1, &link(1, 2, true, 5, 9), &link(2, 2, false, 77, 1)), 2);
    assert_eq!(remaining_link(2, &link(1, 1, false, 5, 9), &link(2, 1, false, 77, 1)), 2);
}

#[test]
fn connection_limit_declines_new_peers_but_not_connected_ones() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    drain(&mut engine, &mut disk, at(0));
    assert_eq!(engine.mesh.handle_admitted(&link(1, 2, false, 5, 1), at(1)), LinkDecision::Accept);
    assert_eq!(engine.mesh.handle_admitted(&link(2, 3, false, 5, 1), at(1)), LinkDecision::Accept);
    let refused = engine.mesh.handle_admitted(&link(3, 4, false, 5, 1), at(1));
    assert_eq!(refused, LinkDecision::Decline(CloseCode::Limit));
    assert_eq!(engine.mesh.handle_admitted(&link(4, 3, false, 6, 1), at(1)), LinkDecision::Accept);
}

#[test]
fn data_path_is_probed_until_it_is_confirmed() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    drain(&mut engine, &mut disk, at(0));
    engine.mesh.handle_admitted(&link(1, 2, false, 5, 1), at(1));
    assert_eq!(probes(&drain(&mut engine, &mut disk, at(1))).len(), 1);
    engine.handle_timeout(at(2));
    let token = probes(&drain(&mut engine, &mut disk, at(2)))[0];
    assert_eq!(engine.status(at(2)).router.connections.pending, 1);
    engine.mesh.handle_probe_reply(identity(3).name(), token, at(2));
    assert_eq!(engine.status(at(2)).router.connections.established, 0);
    engine.mesh.handle_probe_reply(identity(2).name(), token, at(2));
    assert_eq!(engine.status(at(2)).router.connections.established, 1);
    // Without a reply to the MTU probe, the path would be checked again.
    let mtu_probe =
        drain(&mut engine, &mut disk, at(2)).into_iter().find_map(|output| match output {
            Output::Probe { token, kind: ProbeKind::Mtu(_), .. } => Some(token),
            _ => None,
        });
    engine.mesh.handle_probe_reply(identity(2).name(), mtu_probe.unwrap(), at(2));
    engine.handle_timeout(at(3));
    assert!(probes(&drain(&mut engine, &mut disk, at(3))).is_empty());
}

/// Returns the tokens of the probes to send, except MTU probes.
fn probes(outputs: &[Output]) -> Vec<u32> {
    outputs
        .iter()
        .filter_map(|output| match output {
            Output::Probe { token, kind: ProbeKind::Normal | ProbeKind::Urgent, .. } => {
                Some(*token)
            }
            _ => None,
        })
        .collect()
}

/// Replies to the first probe on a new link.
fn establish(engine: &mut Engine, disk: &mut BTreeMap<Kind, Saved>, peer: u8, now: Time) {
    let token = probes(&drain(engine, disk, now))[0];
    engine.mesh.handle_probe_reply(identity(peer).name(), token, now);
    engine.settle(now);
}

#[test]
fn failed_path_is_shown_in_status_and_published() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    drain(&mut engine, &mut disk, at(0));
    engine.mesh.handle_admitted(&link(1, 2, false, 5, 1), at(1));
    establish(&mut engine, &mut disk, 2, at(1));
    engine.take_tables_changed();
    let published = |engine: &Engine| {
        let us =
            engine.mesh.node.members().into_iter().find(|m| m.name == identity(1).name()).unwrap();
        (us.links[0].state, us.reachable)
    };
    assert_eq!(published(&engine).0, weft_gossip::LinkState::Direct(0));
    while let Some(due) = engine.poll_timeout()
        && due <= at(4)
    {
        engine.handle_timeout(due);
        drain(&mut engine, &mut disk, due);
    }
    let connection = engine.mesh.connections(&|_| None, at(4)).remove(0);
    assert_eq!(connection.state, weft_api::status::ConnectionState::Pending);
    assert!(connection.detail.unwrap().contains("the direct path failed"));
    assert!(connection.loss_percent > Some(50));
    assert_eq!(published(&engine).0, weft_gossip::LinkState::Dead);
    assert!(engine.take_tables_changed());
}

#[test]
fn detach_cancels_a_pending_attach() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    drain(&mut engine, &mut disk, at(0));
    let attached = attach(&mut engine, request("c1"), at(1));
    // The address is allocated, but the write is not complete.
    let detached = detach(&mut engine, &query("c1"), at(1));
    drain(&mut engine, &mut disk, at(1));
    assert!(attached.reply().is_err() && detached.reply().is_ok());
    assert!(engine.select(&query("c1")).is_empty());
    assert_eq!(engine.status(at(1)).ipam.active, 0);
}

#[test]
fn attach_reply_waits_for_the_port_rules() {
    let mut engine = founder(1, Restored::default());
    drain(&mut engine, &mut BTreeMap::new(), at(0));
    let attached = attach(&mut engine, request("c1"), at(1));
    let mut orders = Vec::new();
    let mut carry_out = |engine: &mut Engine| {
        while let Some(output) = poll(engine, at(1)) {
            match output {
                Output::Save { kind, token, .. } => engine.handle_saved(kind, token, at(1)),
                Output::Policy { token, state } => orders.push((token, state)),
                Output::Reply(reply) => reply.send(),
                _ => {}
            }
        }
        orders.last().cloned().expect("an order for the Pod")
    };
    let (token, state) = carry_out(&mut engine);
    assert!(attached.is_waiting());
    let ports: Vec<_> = state.ports.values().collect();
    assert_eq!(ports[0].mac, [0x0a, 0x58, 0x0a, 0x20, 0, 1]);
    let addresses = ["10.32.0.1", "fe80::858:aff:fe20:1"].map(|text| text.parse().unwrap());
    assert_eq!(ports[0].addresses, BTreeSet::from(addresses));
    assert!(
        state.cluster.pods[0].all_addresses().eq(addresses),
        "policies know the same addresses"
    );
    assert_eq!(state.cluster.pods[0].full_name(), "default/c1");

    let result = Err("nft: no such file".into());
    engine.policy.handle_event(PolicyEvent::Done { token, result });
    carry_out(&mut engine);
    assert_eq!(attached.reply().unwrap_err().message, "nft: no such file");
    assert!(!engine.ready(at(9)), "the node cannot serve Pods");

    // The policy thread retries the same order, and the Pod is attached again.
    let attached = attach(&mut engine, request("c1"), at(2));
    carry_out(&mut engine);
    assert!(attached.is_waiting());
    engine.policy.handle_event(enforced(token));
    assert!(engine.ready(at(9)));
    carry_out(&mut engine);
    assert!(attached.reply().is_ok());
}
