//! Tests of a node's writes to its disk, and of restarts from the saved state.

use super::*;

#[test]
fn records_and_results_wait_for_the_disk() {
    let mut node = start(1, Init::Founder, None);
    let peer = identity(2).name();
    node.handle_connected(peer, address(1), true, Time::START);
    let id = node.allocate("pod", Request::default(), Time::START, Time::START);
    let sent = |node: &mut Node| -> Vec<Kind> {
        let mut kinds = Vec::new();
        while let Some(transmit) = node.poll_transmit() {
            if let Ok(Message::Push(runs)) = Message::decode(&transmit.bytes) {
                for signed in runs.into_iter().flat_map(|run| run.records) {
                    kinds.push(Record::decode(signed).unwrap().key().kind);
                }
            }
        }
        kinds
    };
    let allocated = |node: &mut Node| {
        let mut found = false;
        while let Some(event) = node.poll_event() {
            found |= matches!(event, Event::Allocated { id: of, result: Ok(_) } if of == id);
        }
        found
    };
    assert_eq!(sent(&mut node), []);
    assert!(!allocated(&mut node));
    let persist = node.poll_persist().unwrap();
    assert_eq!(node.poll_persist(), None);
    assert_eq!(sent(&mut node), []);
    assert!(!allocated(&mut node));
    node.persisted(persist.token + 5, Time::START);
    assert!(sent(&mut node).contains(&Kind::ALLOCATOR));
    assert!(allocated(&mut node));
    node.check_invariants();
}

#[test]
fn restart_keeps_addresses_and_never_repeats_versions() {
    let mut node = start(1, Init::Founder, None);
    node.allocate("pod", Request::default(), Time::START, Time::START);
    let persist = node.poll_persist().unwrap();
    node.persisted(persist.token, Time::START);
    let mut disk = Saved::default();
    disk.write(persist.what);
    let held: Vec<_> = node.allocations().map(|(key, nets)| (key.to_owned(), nets)).collect();
    assert_eq!(held.len(), 1);
    let newest = node.store.origin(node.name).unwrap().newest();

    let mut again = start(1, Init::Founder, Some(&disk));
    let restored: Vec<_> = again.allocations().map(|(key, nets)| (key.to_owned(), nets)).collect();
    assert_eq!(restored, held);
    assert_eq!(again.routes(), node.routes());
    let persist = again.poll_persist().unwrap();
    again.persisted(persist.token, Time::START);
    let lowest = again.store.get(again.name, &Key::of(Kind::NODE)).unwrap().version();
    assert!(lowest > newest && lowest > VERSION_BLOCK);
    again.check_invariants();
}

#[test]
fn write_size_does_not_depend_on_the_number_of_allocations() {
    let mut node = start(1, Init::Founder, None);
    let mut disk = Saved::default();
    let mut grown = Vec::new();
    for pod in 0..2000 {
        node.allocate(&format!("pod{pod:04}"), Request::default(), Time::START, Time::START);
        while let Some(persist) = node.poll_persist() {
            if let DiskWrite::Append(change) = &persist.what {
                grown.push(change.len());
            }
            disk.write(persist.what);
            node.persisted(persist.token, Time::START);
        }
    }
    // All writes are as small as the first, except for the few that publish the number of free addresses.
    let small = grown.iter().filter(|size| **size < 64).count();
    assert!(small > 1900 && grown.iter().all(|size| *size < 1024), "{grown:?}");
    let held = |node: &Node| node.allocations().map(|(k, v)| (k.to_owned(), v)).collect::<Vec<_>>();
    let all = Saved { snapshot: node.snapshot(), appended: Vec::new() };
    for saved in [disk, all] {
        let again = start(1, Init::Founder, Some(&saved));
        assert_eq!((held(&again), again.routes()), (held(&node), node.routes()));
    }
}

#[test]
fn link_changes_need_few_writes() {
    let mut node = start(1, Init::Founder, None);
    let peer = identity(2).name();
    let mut now = Time::START;
    let mut writes = 0;
    for round in 0..1000_u32 {
        if round % 2 == 0 {
            node.handle_connected(peer, address(1), true, now);
        } else {
            node.handle_disconnected(peer, now);
        }
        now += PENDING_LINK_DELAY;
        node.handle_timeout(now);
        while let Some(persist) = node.poll_persist() {
            writes += 1;
            node.persisted(persist.token, now);
        }
        while node.poll_transmit().is_some() {}
    }
    assert!(node.store.origin(node.name).unwrap().newest() > 900);
    assert!(writes < 10, "{writes} writes");
}

#[test]
fn foreign_and_damaged_snapshots_are_refused() {
    let mut node = start(1, Init::Founder, None);
    let mut disk = Saved::default();
    disk.write(node.poll_persist().unwrap().what);
    node.allocate("pod", Request::default(), Time::START, Time::START);
    disk.write(node.poll_persist().unwrap().what);
    let change = disk.appended[0].clone();
    let bytes = disk.snapshot.clone();
    let load = |n: u8, saved: Saved| {
        Node::new(config(n, Init::Founder), identity(n), [0; 32], Some(&saved), Time::START).err()
    };
    let restore =
        |n: u8, bytes: &[u8]| load(n, Saved { snapshot: bytes.to_vec(), appended: Vec::new() });
    let append = |bytes: &[u8]| {
        load(1, Saved { snapshot: disk.snapshot.clone(), appended: vec![bytes.to_vec()] })
    };
    assert!(append(&change).is_none());
    assert!(matches!(append(&change[..change.len() / 2]), Some(RestoreError::Snapshot(_))));
    for at in 0..change.len() {
        let mut damaged = change.clone();
        damaged[at] ^= 0x55;
        let _ = append(&damaged);
        let _ = append(&change[..at]);
    }
    assert!(restore(1, &bytes).is_none());
    assert!(matches!(restore(2, &bytes), Some(RestoreError::OtherIdentity { .. })));
    assert!(matches!(restore(1, &bytes[..bytes.len() / 2]), Some(RestoreError::Snapshot(_))));
    assert!(matches!(restore(1, &[]), Some(RestoreError::Snapshot(_))));
    // Truncated and altered data must cause an error or be harmless, but never a panic.
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 0x55;
        let _ = restore(1, &damaged);
        let _ = restore(1, &bytes[..at]);
    }
}

#[test]
fn lost_ownership_record_is_restored_from_other_nodes() {
    let mut mesh = Mesh::new(2);
    mesh.nodes[0] = start(1, Init::Founder, None);
    let first = mesh.nodes[0].poll_persist().unwrap();
    mesh.nodes[0].persisted(first.token, mesh.now);
    let mut old = Saved::default();
    old.write(first.what);
    // The node grants half of its range. Then an old copy of its disk is restored.
    mesh.connect(0, 1);
    let deadline = mesh.now + Duration::from_secs(60);
    mesh.nodes[1].allocate("pod", Request::default(), deadline, mesh.now);
    mesh.pass(Duration::from_secs(10));
    assert!(mesh.nodes[1].allocations().next().is_some());
    let routes = mesh.nodes[1].routes();
    assert_eq!(mesh.nodes[0].routes(), routes);
    mesh.disconnect(0, 1);
    mesh.nodes[0] =
        Node::new(config(1, Init::Founder), identity(1), [9; 32], Some(&old), mesh.now).unwrap();
    assert_ne!(mesh.nodes[0].routes(), routes);
    // Before it connects, it publishes versions of its records above those that others have.
    mesh.pass(Duration::from_secs(10));
    mesh.connect(0, 1);
    mesh.pass(Duration::from_secs(10));
    assert_eq!(mesh.nodes[0].routes(), routes);
    assert_eq!(mesh.nodes[1].routes(), routes);
    assert_eq!(mesh.nodes[0].stats.rollbacks, 1);
    assert_eq!(mesh.nodes[0].warnings().len(), 1);
    assert!(mesh.agree());
}

#[test]
fn old_records_of_unknown_kinds_are_deleted() {
    let mut node = start(1, Init::Observer, None);
    let persist = node.poll_persist().unwrap();
    node.persisted(persist.token, Time::START);
    let peer = identity(2).name();
    node.handle_connected(peer, address(1), true, Time::START);
    let key = Key::of(Kind(4000));
    let remains = Record::sign(&identity(1), key.clone(), 500, Some(vec![1]));
    push(&mut node, peer, &[&remains], Time::START).unwrap();
    while let Some(persist) = node.poll_persist() {
        node.persisted(persist.token, Time::START);
    }
    let tombstone = node.store.get(node.name, &key).unwrap();
    assert_eq!(tombstone.value(), None);
    assert!(tombstone.version() > 500);
    // The tombstone is not published again.
    push(&mut node, peer, &[&remains], Time::START).unwrap();
    assert_eq!(node.own_queue(), 0);
}
