//! Tests of `weft member remove`.

use weft_api::error::ErrorCode;
use weft_api::peers::{RemoveReply, RemoveRequest};

use super::*;

fn remove(engine: &mut Engine, names: &[String], force: bool) -> Call<RemoveReply> {
    let request = RemoveRequest { peers: names.to_vec(), force };
    engine.set_clock(1_786_042_538_000, at(2));
    call(|caller| engine.remove(caller, &request, at(2)))
}

#[test]
fn removal_reply_waits_for_the_disk_and_repetition_changes_nothing() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    engine.mesh.handle_admitted(&link(1, 2, false, 5, 1), at(1));
    drain(&mut engine, &mut disk, at(1));
    let removed = identity(2).name();

    let first = remove(&mut engine, &[removed.short()], false);
    let mut saves = Vec::new();
    while let Some(output) = poll(&mut engine, at(2)) {
        match output {
            Output::Save { kind: Kind::Gossip, token, .. } => saves.push(token),
            Output::Reply(_) => panic!("a reply before the write was complete"),
            _ => {}
        }
    }
    engine.handle_saved(Kind::Gossip, *saves.last().expect("a write"), at(2));
    drain(&mut engine, &mut disk, at(2));
    let first = first.reply().unwrap();
    assert_eq!(first.removals.len(), 1);
    let removal = &first.removals[0];
    assert_eq!(removal.node.peer, removed.to_string());
    assert_eq!(removal.by.peer, identity(1).name().to_string());
    assert!(removal.at == 1_786_042_538 && removal.complete && !removal.forced, "{removal:?}");

    let again = remove(&mut engine, &[removed.to_string()], true);
    drain(&mut engine, &mut disk, at(3));
    assert_eq!(again.reply().unwrap(), first);
    assert_eq!(engine.status(at(3)).ipam.removals, first.removals);
}

#[test]
fn invalid_node_names_are_refused_without_changes() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    engine.mesh.handle_admitted(&link(1, 2, false, 5, 1), at(1));
    drain(&mut engine, &mut disk, at(1));
    let (own, known) = (identity(1).name(), identity(2).name());
    for (names, code, words) in [
        (vec!["nobody".to_owned()], ErrorCode::NotFound, "unknown node \"nobody\""),
        (vec![known.short(), "x\u{7}".to_owned()], ErrorCode::NotFound, "unknown node \"x\\u{7}\""),
        (vec!["h1".to_owned()], ErrorCode::Invalid, "(h1) is this node itself"),
        (vec![own.to_string()], ErrorCode::Invalid, "weft reset"),
        (Vec::new(), ErrorCode::Invalid, "name the nodes"),
    ] {
        let refused = remove(&mut engine, &names, false);
        drain(&mut engine, &mut disk, at(2));
        let error = refused.reply().unwrap_err();
        assert_eq!(error.code, code, "{names:?}");
        assert!(error.message.contains(words), "{}", error.message);
        assert!(engine.status(at(2)).ipam.removals.is_empty());
    }
}
