//! Tests of objects and Pods on several nodes, including hostile ones.

use super::*;
use crate::{
    ObjectError, ObjectKey, PodChange, PodInfo, PodPort, Stamp, WriteId, limits::MAX_POD,
    objects::ObjectValue,
};

/// The time of day at [`Time::START`] in these tests.
pub(super) const WALL: u64 = 1_800_000_000_000;

pub(super) fn key(name: &str) -> ObjectKey {
    ObjectKey { kind: "NetworkPolicy".into(), namespace: "default".into(), name: name.into() }
}

pub(super) fn write(node: &mut Node, name: &str, body: Option<&str>, now: Time) -> WriteId {
    let body = body.map(|body| body.as_bytes().to_vec());
    node.write_objects(vec![(key(name), body)], now).unwrap()
}

pub(super) fn body(node: &Node, name: &str, now: Time) -> Option<String> {
    let view = node.object(&key(name), now)?;
    Some(String::from_utf8(view.body.to_vec()).unwrap())
}

/// Returns nodes in a row that know the time of day.
pub(super) fn row(count: u8) -> Mesh {
    let mut mesh = Mesh::new(count);
    for node in &mut mesh.nodes {
        node.set_clock(WALL, mesh.now);
    }
    for at in 1..mesh.nodes.len() {
        mesh.connect(at - 1, at);
    }
    mesh.pass(Duration::from_secs(1));
    mesh
}

impl Mesh {
    fn bodies(&self, name: &str) -> Vec<Option<String>> {
        self.nodes.iter().map(|node| body(node, name, self.now)).collect()
    }

    /// Checks that every node has the same version.
    pub(super) fn everyone(&self, name: &str, expected: Option<&str>) {
        let expected = vec![expected.map(str::to_owned); self.nodes.len()];
        assert_eq!(self.bodies(name), expected);
    }
}

fn drain(node: &mut Node) -> Vec<Event> {
    let mut events = Vec::new();
    while let Some(persist) = node.poll_persist() {
        node.persisted(persist.token, Time::START);
    }
    while let Some(event) = node.poll_event() {
        events.push(event);
    }
    events
}

#[test]
fn object_reaches_all_nodes_and_any_node_can_delete_it() {
    let mut mesh = row(3);
    let id = write(&mut mesh.nodes[0], "web", Some("1"), mesh.now);
    mesh.pass(Duration::from_secs(1));
    mesh.everyone("web", Some("1"));
    assert!(mesh.events[0].contains(&Event::ObjectsWritten(id)));
    assert!(mesh.events[2].contains(&Event::ObjectsChanged));
    write(&mut mesh.nodes[1], "web", None, mesh.now);
    mesh.pass(Duration::from_secs(1));
    mesh.everyone("web", None);
    assert!(mesh.agree());
    assert_eq!(mesh.nodes[2].objects(mesh.now).count(), 0);
}

#[test]
fn later_write_wins_after_a_partition() {
    let mut mesh = row(3);
    write(&mut mesh.nodes[0], "web", Some("old"), mesh.now);
    write(&mut mesh.nodes[0], "db", Some("old"), mesh.now);
    mesh.pass(Duration::from_secs(1));
    mesh.disconnect(1, 2);
    write(&mut mesh.nodes[2], "web", Some("early"), mesh.now);
    write(&mut mesh.nodes[0], "db", None, mesh.now);
    mesh.pass(Duration::from_secs(1));
    write(&mut mesh.nodes[0], "web", Some("late"), mesh.now);
    write(&mut mesh.nodes[2], "db", Some("back"), mesh.now);
    mesh.pass(Duration::from_secs(1));
    assert_eq!(body(&mesh.nodes[2], "web", mesh.now).as_deref(), Some("early"));
    mesh.connect(1, 2);
    mesh.pass(Duration::from_secs(1));
    mesh.everyone("web", Some("late"));
    mesh.everyone("db", Some("back"));
    assert!(mesh.agree());
}

#[test]
fn object_takes_effect_once_it_is_durable() {
    let mut node = start(1, Init::Observer, None);
    node.set_clock(WALL, Time::START);
    drain(&mut node);
    let peer = identity(2).name();
    node.handle_connected(peer, address(1), true, Time::START);
    while node.poll_transmit().is_some() {}
    let id = write(&mut node, "web", Some("1"), Time::START);
    assert_eq!(body(&node, "web", Time::START), None);
    assert_eq!(node.poll_transmit(), None);
    assert!(
        std::iter::from_fn(|| node.poll_event()).all(|event| event != Event::ObjectsWritten(id))
    );
    // A second write before the first is durable must follow it.
    write(&mut node, "web", Some("2"), Time::START);
    let events = drain(&mut node);
    assert!(events.contains(&Event::ObjectsWritten(id)));
    let view = node.object(&key("web"), Time::START).unwrap();
    assert_eq!((&*view.body, view.stamp), (&b"2"[..], Stamp { millis: WALL, counter: 1 }));
    assert!(node.poll_transmit().is_some());
    node.check_invariants();
}

#[test]
fn restarted_node_knows_own_and_cached_objects() {
    let mut mesh = row(2);
    let now = mesh.now;
    for node in &mut mesh.nodes {
        let name = node.config.nickname.clone();
        write(node, &name, Some("x"), now);
    }
    while let Some(persist) = mesh.nodes[1].poll_persist() {
        mesh.nodes[1].persisted(persist.token, now);
        mesh.disks[1].write(persist.what);
    }
    let saved = mesh.disks[1].clone();
    assert_eq!(mesh.nodes[1].poll_peer_records(mesh.now), None);
    mesh.pass(Duration::from_secs(3));
    let cached = mesh.nodes[1].poll_peer_records(mesh.now).expect("there is a changed object");
    assert_eq!(mesh.nodes[1].poll_peer_records(mesh.now), None, "nothing is new");

    let mut again = start(2, Init::Observer, Some(&saved));
    again.set_clock(WALL, Time::START);
    assert_eq!(body(&again, "h2", Time::START).as_deref(), Some("x"));
    assert_eq!(body(&again, "h1", Time::START), None);
    again.restore_peer_records(&[&cached], Time::START).unwrap();
    assert_eq!(body(&again, "h1", Time::START).as_deref(), Some("x"));
    assert!(again.restore_peer_records(&[&cached[1..]], Time::START).is_err());
    again.check_invariants();
    // The next write follows the known version, and the slots are still correct.
    write(&mut again, "h1", None, Time::START);
    write(&mut again, "new", Some("y"), Time::START);
    drain(&mut again);
    let names: Vec<_> = again.objects(Time::START).map(|view| view.key.name).collect();
    assert_eq!(names, ["h2", "new"]);
}

#[test]
fn objects_of_a_lost_writer_remain() {
    let mut mesh = row(3);
    write(&mut mesh.nodes[0], "web", Some("1"), mesh.now);
    mesh.pass(Duration::from_secs(3));
    let cached = mesh.nodes[1].peer_records();
    // All nodes stop. The writer never returns, and one of the others has lost its cache.
    let mut again = Mesh::new(3);
    again.nodes[1].restore_peer_records(&[&cached], again.now).unwrap();
    again.connect(1, 2);
    again.pass(Duration::from_secs(5));
    assert_eq!(body(&again.nodes[2], "web", again.now).as_deref(), Some("1"));
    // Any node can delete the object.
    write(&mut again.nodes[2], "web", None, again.now);
    again.pass(Duration::from_secs(1));
    assert_eq!(body(&again.nodes[1], "web", again.now), None);
}

#[test]
fn lost_objects_are_restored_from_other_nodes() {
    let mut mesh = row(2);
    let (now, name) = (mesh.now, mesh.nodes[0].name);
    write(&mut mesh.nodes[0], "kept", Some("1"), now);
    while let Some(persist) = mesh.nodes[0].poll_persist() {
        mesh.nodes[0].persisted(persist.token, now);
        mesh.disks[0].write(persist.what);
    }
    let old = mesh.disks[0].clone();
    for (name, body) in [("web", Some("1")), ("kept", Some("2")), ("gone", None)] {
        write(&mut mesh.nodes[0], name, body, now);
    }
    mesh.pass(Duration::from_secs(1));
    mesh.disconnect(0, 1);
    // An old copy of the disk is restored, and the node writes before it connects.
    mesh.nodes[0] = start(1, Init::Observer, Some(&old));
    mesh.nodes[0].set_clock(WALL + 5000, mesh.now);
    write(&mut mesh.nodes[0], "fresh", Some("1"), mesh.now);
    mesh.connect(0, 1);
    mesh.pass(Duration::from_secs(5));
    assert_eq!(mesh.nodes[0].name, name);
    for (name, body) in
        [("web", Some("1")), ("kept", Some("2")), ("gone", None), ("fresh", Some("1"))]
    {
        mesh.everyone(name, body);
    }
    assert!(mesh.agree());
}

/// Returns an object record of node 9.
fn object(version: u64, slot: u16, name: &str, stamp: Stamp, body: &[u8]) -> Record {
    let value = ObjectValue { key: key(name), stamp, body: Some(body.to_vec()) };
    let key = Key::numbered(Kind::OBJECT, slot);
    Record::sign(&identity(9), key, version, Some(codec::encode(&value)))
}

#[test]
fn invalid_objects_are_ignored_and_reported() {
    let (mut node, peer) = connected();
    node.set_clock(WALL, Time::START);
    let at = |millis| Stamp { millis, counter: 0 };
    let long = object(1, 0, "long", at(1), &[b'x'; crate::limits::MAX_OBJECT + 1]);
    let control = object(2, 1, "a\u{7}", at(1), b"x");
    let garbage =
        Record::sign(&identity(9), Key::numbered(Kind::OBJECT, 2), 3, Some(vec![1, 2, 3]));
    let unnumbered = Record::sign(&identity(9), Key::of(Kind::OBJECT), 4, Some(vec![1]));
    let pod = PodInfo { name: "x".repeat(4000), ..PodInfo::default() };
    let pod = Record::sign(&identity(9), Key::numbered(Kind::POD, 0), 5, Some(codec::encode(&pod)));
    let huge =
        Record::sign(&identity(9), Key::numbered(Kind::POD, 1), 6, Some(vec![1; MAX_POD + 1]));
    push(&mut node, peer, &[&long, &control, &garbage, &unnumbered, &pod, &huge], Time::START)
        .unwrap();
    assert_eq!(node.objects(Time::START).count() + node.pods().count(), 0);
    assert_eq!(node.stats.records_quarantined, 6);
    assert_eq!(node.warnings().len(), 6, "{:?}", node.warnings());
    node.check_invariants();
    // Invalid content in a slot removes the valid object that was there, as its writer is allowed to.
    push(&mut node, peer, &[&object(7, 3, "web", at(5), b"1")], Time::START).unwrap();
    assert_eq!(body(&node, "web", Time::START).as_deref(), Some("1"));
    let garbage = Record::sign(&identity(9), Key::numbered(Kind::OBJECT, 3), 8, Some(vec![9]));
    push(&mut node, peer, &[&garbage], Time::START).unwrap();
    assert_eq!(body(&node, "web", Time::START), None);
}

#[test]
fn stamps_from_the_future_are_reported_and_can_be_replaced() {
    let (mut node, peer) = connected();
    node.set_clock(WALL, Time::START);
    let hour = 60 * 60 * 1000;
    write(&mut node, "web", Some("1"), Time::START);
    drain(&mut node);
    assert_eq!(node.clock_warnings(Time::START), []);
    let stamp = Stamp { millis: WALL + 3 * hour, counter: 0 };
    push(&mut node, peer, &[&object(1, 0, "web", stamp, b"2")], Time::START).unwrap();
    assert_eq!(body(&node, "web", Time::START).as_deref(), Some("2"));
    let [warning] = &node.clock_warnings(Time::START)[..] else { panic!("one clock is wrong") };
    assert!(warning.cause.contains("NetworkPolicy default/web was written on"), "{warning}");
    assert!(warning.cause.contains("3 h in the future"), "{warning}");
    write(&mut node, "web", Some("3"), Time::START);
    drain(&mut node);
    assert_eq!(body(&node, "web", Time::START).as_deref(), Some("3"));

    // A stamp two days ahead is set aside until its time has come.
    let stamp = Stamp { millis: WALL + 48 * hour, counter: 0 };
    push(&mut node, peer, &[&object(2, 0, "web", stamp, b"4")], Time::START).unwrap();
    assert_eq!(body(&node, "web", Time::START).as_deref(), Some("3"));
    assert!(node.clock_warnings(Time::START)[0].cause.contains("take precedence until then"));
    let day = Duration::from_secs(24 * 60 * 60);
    let due = node.shared.accept_at.expect("the stamp becomes acceptable later");
    assert_eq!(due.since_start(), day);
    while node.poll_event().is_some() {}
    node.handle_timeout(Time::START + day);
    assert!(std::iter::from_fn(|| node.poll_event()).any(|event| event == Event::ObjectsChanged));
    assert_eq!(body(&node, "web", Time::START + day).as_deref(), Some("4"));
}

#[test]
fn full_store_refuses_objects() {
    let mut node = start(1, Init::Observer, None);
    let body = vec![b'x'; 30_000];
    let write = |node: &mut Node, n: usize| {
        node.write_objects(vec![(key(&n.to_string()), Some(body.clone()))], Time::START)
    };
    let refused = (0..100).find_map(|n| write(&mut node, n).err());
    assert_eq!(refused, Some(ObjectError::NoRoom));
    drain(&mut node);
    assert_eq!(node.stats.records_no_room, 0);
    assert_eq!(node.objects(Time::START).count(), crate::limits::MAX_OBJECT_BYTES / 30_100);
}

pub(super) fn pod(name: &str, address: IpAddr) -> PodInfo {
    let labels = [("app", name), ("pod-template-hash", "5d8c9f7b6d"), ("tier", "backend")];
    PodInfo {
        namespace: "default".into(),
        name: name.into(),
        labels: labels.map(|(key, value)| (key.into(), value.into())).into(),
        ports: vec![PodPort { name: "http".into(), protocol: 6, number: 8080 }],
        addresses: vec![address],
    }
}

#[test]
fn only_changed_pods_are_sent_and_foreign_addresses_ignored() {
    let mut mesh = Mesh::new(1);
    mesh.nodes.push(start(2, Init::Founder, None));
    mesh.events.push(Vec::new());
    mesh.disks.push(Saved::default());
    mesh.connect(0, 1);
    mesh.pass(Duration::from_secs(1));
    let now = mesh.now;
    let own = |n: u8| IpAddr::from([10, 32, 0, n]);
    assert_eq!(mesh.nodes[0].owner_of(own(7)), Some(mesh.nodes[1].name));
    let mut pods: BTreeMap<String, PodInfo> =
        (1..=100).map(|n| (format!("c{n}/eth0"), pod(&format!("web-{n}"), own(n)))).collect();
    assert_eq!(mesh.nodes[1].set_pods(pods.clone(), now), Vec::<String>::new());
    mesh.pass(Duration::from_secs(1));
    assert_eq!(mesh.nodes[0].pods().count(), 100);
    assert!(mesh.events[0].contains(&Event::PodsChanged));
    assert!(!mesh.events[1].contains(&Event::PodsChanged), "own Pods cause no event");
    let bytes = mesh.nodes[0].store.bytes() / 100;
    assert!(bytes < 400, "{bytes} bytes a Pod: 10,000 of them must fit easily");

    // One Pod is added, one is removed and one changes: at most three records.
    let merged = mesh.nodes[0].stats.records_merged;
    pods.remove("c5/eth0");
    pods.insert("c101/eth0".into(), pod("web-101", own(101)));
    pods.get_mut("c6/eth0").unwrap().labels.clear();
    mesh.nodes[1].set_pods(pods.clone(), now);
    mesh.pass(Duration::from_secs(1));
    let names: BTreeSet<String> = mesh.nodes[0].pods().map(|(_, pod)| pod.name).collect();
    assert!(names.contains("web-101") && !names.contains("web-5"));
    assert_eq!(mesh.nodes[0].stats.records_merged - merged, 2, "the slot is used again");
    let records = mesh.nodes[0].store.origin(mesh.nodes[1].name).unwrap().records().count();
    pods.clear();
    mesh.nodes[1].set_pods(pods, now);
    mesh.pass(Duration::from_secs(1));
    assert_eq!(mesh.nodes[0].pods().count(), 0);
    let after = mesh.nodes[0].store.origin(mesh.nodes[1].name).unwrap().records().count();
    assert_eq!(after, records, "tombstones, in the same slots");

    // The first node owns nothing, so it cannot claim the other node's address for its Pod.
    let claim = BTreeMap::from([("x".to_owned(), pod("admin", own(7)))]);
    mesh.nodes[0].set_pods(claim, now);
    mesh.pass(Duration::from_secs(1));
    assert_eq!(mesh.nodes[1].pods().count(), 0);
    // Addresses outside the address space are not accepted either.
    let claim = BTreeMap::from([("x".to_owned(), pod("admin", [192, 0, 2, 1].into()))]);
    mesh.nodes[0].set_pods(claim, now);
    mesh.pass(Duration::from_secs(1));
    assert_eq!(mesh.nodes[1].pods().count(), 0);

    // After a restart, the cached Pods are known before the ring is.
    mesh.nodes[1].set_pods(BTreeMap::from([("y".into(), pod("web", own(7)))]), now);
    mesh.pass(Duration::from_secs(1));
    let cached = mesh.nodes[0].unsaved_peer_records().expect("there is a changed Pod");
    let mut again = start(1, Init::Observer, None);
    again.restore_peer_records(&[&cached], Time::START).unwrap();
    assert_eq!(again.pods().count(), 1);

    // Pods that cannot be published are returned.
    let long = PodInfo { name: "x".repeat(400), ..pod("p", own(9)) };
    let left_out = mesh.nodes[1].set_pods(BTreeMap::from([("long".into(), long)]), now);
    assert_eq!(left_out, ["long"]);
}

#[test]
fn each_pod_change_is_reported_once() {
    let mut mesh = Mesh::new(1);
    mesh.nodes.push(start(2, Init::Founder, None));
    mesh.events.push(Vec::new());
    mesh.disks.push(Saved::default());
    mesh.connect(0, 1);
    mesh.pass(Duration::from_secs(1));
    let now = mesh.now;
    let other = mesh.nodes[1].name;
    let own = |n: u8| IpAddr::from([10, 32, 0, n]);
    let polled = |node: &mut Node| -> Vec<(u16, Option<PodInfo>)> {
        let changes: Vec<PodChange> = std::iter::from_fn(|| node.poll_pod()).collect();
        assert!(changes.iter().all(|change| change.node == other), "{changes:?}");
        changes.into_iter().map(|change| (change.slot, change.pod)).collect()
    };
    let mut pods: BTreeMap<String, PodInfo> =
        (0..20).map(|n| (format!("c{n:02}/eth0"), pod(&format!("web-{n}"), own(n)))).collect();
    mesh.nodes[1].set_pods(pods.clone(), now);
    mesh.pass(Duration::from_secs(1));
    assert_eq!(polled(&mut mesh.nodes[0]).len(), 20);
    assert_eq!(polled(&mut mesh.nodes[0]), []);
    assert_eq!(mesh.nodes[1].poll_pod(), None, "own Pods are not reported");

    // The labels of one Pod change, and another Pod is removed.
    let relabelled = pods.get_mut("c06/eth0").unwrap();
    relabelled.labels.clear();
    let relabelled = relabelled.clone();
    pods.remove("c05/eth0");
    mesh.nodes[1].set_pods(pods.clone(), now);
    mesh.pass(Duration::from_secs(1));
    assert_eq!(polled(&mut mesh.nodes[0]), [(5, None), (6, Some(relabelled))]);

    // All Pods are removed and added again between two polls.
    for pods in [BTreeMap::new(), pods.clone()] {
        mesh.nodes[1].set_pods(pods, now);
        mesh.pass(Duration::from_secs(1));
    }
    assert!(polled(&mut mesh.nodes[0]).len() >= 19, "each may have changed");

    // After a restart, cached Pods count until the owners of their addresses are known.
    let mut twofold = pod("far", own(3));
    twofold.addresses.push(own(4));
    mesh.nodes[1].set_pods(BTreeMap::from([("far".into(), twofold.clone())]), now);
    mesh.pass(Duration::from_secs(1));
    let cached = mesh.nodes[0].unsaved_peer_records().expect("there is a changed Pod");
    let mut later = Mesh::new(1);
    later.nodes[0].restore_peer_records(&[&cached], later.now).unwrap();
    let before = polled(&mut later.nodes[0]);
    assert_eq!(before, [(0, Some(twofold))]);
    later.nodes.push(start(3, Init::Founder, None));
    later.events.push(Vec::new());
    later.disks.push(Saved::default());
    later.connect(0, 1);
    later.pass(Duration::from_secs(1));
    assert_eq!(polled(&mut later.nodes[0]), [(0, None)], "all of the range is another's");
    assert!(later.events[0].contains(&Event::PodsChanged));
}

#[test]
fn inherited_objects_reach_only_a_new_mesh_with_the_former_secret() {
    for (former_node, secret, expected) in [(5, 0, Some("kept")), (5, 1, None), (1, 0, None)] {
        // Node 1 founds the same ring each time.
        let mut former = start(former_node, Init::Founder, None);
        let secret = MeshSecret::from_entropy([secret; 32]).into();
        former.set_trust(Trust::from_secrets(&secret, former.name), Time::START);
        write(&mut former, "a", Some("kept"), Time::START);
        drain(&mut former);
        let inheritance = former.bequeath(crate::Inheritance::default(), Time::START);

        let mut mesh = Mesh::new(2);
        mesh.nodes[0] = start(1, Init::Founder, None);
        let alone = Config { targets: 0, ..config(2, Init::Auto) };
        mesh.nodes[1] = Node::new(alone, identity(2), [2; 32], None, mesh.now).unwrap();
        mesh.nodes[1].inherit(inheritance, mesh.now);
        mesh.pass(Duration::from_secs(1));
        assert_eq!(mesh.bodies("a"), [None, Some("kept".to_owned())]);
        assert!(!mesh.nodes[1].take_inherited());
        mesh.connect(0, 1);
        mesh.pass(Duration::from_secs(10));
        mesh.everyone("a", expected);
        assert!(mesh.nodes[1].take_inherited());
    }
}
