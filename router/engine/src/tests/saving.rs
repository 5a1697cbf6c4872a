//! Tests of writes to disk, also to a full one.

use weft_api::error::ErrorCode;
use weft_gossip::{DiskWrite, LogEntry, Statement};

use super::*;

type Writes = Vec<(Kind, u64, DiskWrite)>;

/// Returns the writes while none completes.
fn take_writes(engine: &mut Engine, now: Time) -> Writes {
    let mut writes = Vec::new();
    while let Some(output) = poll(engine, now) {
        match output {
            Output::Save { kind, token, what } => writes.push((kind, token, what)),
            Output::Policy { token, .. } => engine.policy.handle_event(enforced(token)),
            Output::Reply(reply) => reply.send(),
            _ => {}
        }
    }
    writes
}

fn finish(engine: &mut Engine, disk: &mut BTreeMap<Kind, Saved>, writes: Writes, now: Time) {
    let mut tokens = BTreeMap::new();
    for (kind, token, what) in writes {
        disk.entry(kind).or_default().write(what);
        tokens.insert(kind, token);
    }
    for (kind, token) in tokens {
        engine.handle_saved(kind, token, now);
    }
}

#[test]
fn address_and_attachment_are_written_together_before_the_reply() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    drain(&mut engine, &mut disk, at(0));
    let attached = attach(&mut engine, request("c1"), at(1));
    let writes = take_writes(&mut engine, at(1));
    let kinds: Vec<Kind> = writes.iter().map(|(kind, ..)| *kind).collect();
    assert_eq!(kinds, [Kind::Gossip, Kind::Attachments]);
    assert!(writes.iter().all(|(_, _, what)| matches!(what, DiskWrite::Append(_))));
    assert!(
        attached.is_waiting() && engine.select(&query("c1")).is_empty(),
        "there is no reply before the writes are complete"
    );
    engine.handle_saved(Kind::Gossip, writes[0].1, at(1));
    let more = take_writes(&mut engine, at(1));
    assert!(more.is_empty() && attached.is_waiting(), "{more:?}");
    engine.handle_saved(Kind::Attachments, writes[1].1, at(1));
    take_writes(&mut engine, at(1));
    let reply = attached.reply().unwrap();
    assert_eq!(reply.attachment.mac, "0a:58:0a:20:00:01");
    assert_eq!(reply.attachment.ips[0].to_string(), "10.32.0.1/12");
    assert_eq!(engine.select(&query("c1")).len(), 1);
}

#[test]
fn statements_are_confirmed_when_they_are_on_disk() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    drain(&mut engine, &mut disk, at(0));
    let authority = MeshSecret::from_entropy([0; 32]).authority();
    let revocation = Statement::Revoke(identity(2).name());
    let signed = [LogEntry::sign(&authority, 1, 0, "operator", &revocation)];
    let published = call(|caller| engine.publish_statements(caller, &signed, at(1)));
    let writes = take_writes(&mut engine, at(1));
    assert!(published.is_waiting());
    finish(&mut engine, &mut disk, writes, at(1));
    take_writes(&mut engine, at(1));
    assert!(published.reply().is_ok());
    assert_eq!(statement_log(&founder(1, restored(&disk)).mesh.node).len(), 1);
}

#[test]
fn attach_cancelled_before_its_write_leaves_no_address() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    drain(&mut engine, &mut disk, at(0));
    let attached = attach(&mut engine, request("c1"), at(1));
    let first = take_writes(&mut engine, at(1));
    let detached = detach(&mut engine, &query("c1"), at(1));
    let second = take_writes(&mut engine, at(1));
    assert!(attached.reply().is_err() && detached.is_waiting());
    finish(&mut engine, &mut disk, first, at(1));
    finish(&mut engine, &mut disk, second, at(1));
    take_writes(&mut engine, at(1));
    assert!(detached.reply().is_ok());
    let engine = founder(1, restored(&disk));
    assert!(engine.select(&query("c1")).is_empty());
    assert_eq!(engine.status(at(0)).ipam.active, 0);
}

#[test]
fn full_disk_refuses_new_addresses_and_loses_nothing() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    drain(&mut engine, &mut disk, at(0));
    for pod in ["old", "older"] {
        attach(&mut engine, request(pod), at(1));
        drain(&mut engine, &mut disk, at(1));
    }
    let refused = attach(&mut engine, request("new"), at(2));
    let mut waiting = take_writes(&mut engine, at(2));
    engine.handle_save_failed(Kind::Gossip, "no space left", at(3));
    waiting.extend(take_writes(&mut engine, at(3)));
    let refused = refused.reply().unwrap_err();
    assert_eq!(refused.code, ErrorCode::NotReady);
    assert!(refused.message.contains("no space left"), "{}", refused.message);
    assert!(!engine.ready(at(5)));
    assert!(engine.status(at(3)).warnings.contains(&refused.message));

    // Later requests are refused at once. Pods with addresses keep them or can be detached.
    let refused = attach(&mut engine, request("newer"), at(3));
    let repeated = attach(&mut engine, request("old"), at(3));
    let detached = detach(&mut engine, &query("older"), at(3));
    waiting.extend(take_writes(&mut engine, at(3)));
    assert!(refused.reply().is_err() && repeated.reply().is_ok() && detached.is_waiting());
    engine.handle_save_failed(Kind::Gossip, "no space left", at(4));
    waiting.extend(take_writes(&mut engine, at(4)));
    assert!(detached.reply().is_ok());

    let before = founder(1, restored(&disk));
    assert_eq!((before.select(&query("old")).len(), before.status(at(0)).ipam.active), (1, 2));
    finish(&mut engine, &mut disk, waiting, at(5));
    assert!(engine.ready(at(5)) && engine.status(at(5)).warnings.is_empty());
    let attached = attach(&mut engine, request("newer"), at(6));
    drain(&mut engine, &mut disk, at(6));
    assert!(attached.reply().is_ok());
    let after = founder(1, restored(&disk));
    for pod in ["old", "older", "new", "newer"] {
        assert_eq!(after.select(&query(pod)), engine.select(&query(pod)), "{pod}");
    }
    assert_eq!(after.status(at(0)).ipam.active, 2);
}

#[test]
fn checkpoint_replaces_a_long_journal() {
    let mut engine = founder(1, Restored::default());
    let mut disk: BTreeMap<Kind, Saved> = BTreeMap::new();
    let mut checkpoints = 0;
    for round in 0..3000_u64 {
        let pod = format!("c{}", round % 100);
        attach(&mut engine, request(&pod), at(round));
        drain_with(&mut engine, &mut disk, &mut checkpoints, at(round));
        if round % 3 == 0 {
            detach(&mut engine, &query(&pod), at(round));
            drain_with(&mut engine, &mut disk, &mut checkpoints, at(round));
        }
    }
    assert!((1..10).contains(&checkpoints), "{checkpoints}");
    let again = founder(1, restored(&disk));
    assert_eq!(
        again.select(&AttachmentQuery::default()),
        engine.select(&AttachmentQuery::default())
    );
    assert_eq!(again.status(at(0)).ipam.active, engine.status(at(0)).ipam.active);
}

fn drain_with(
    engine: &mut Engine,
    disk: &mut BTreeMap<Kind, Saved>,
    checkpoints: &mut usize,
    now: Time,
) {
    for output in drain(engine, disk, now) {
        if let Output::Checkpoint(all) = output {
            *checkpoints += 1;
            for (kind, bytes) in all {
                disk.entry(kind).or_default().write(DiskWrite::Snapshot(bytes));
            }
        }
    }
}
