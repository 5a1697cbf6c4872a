//! Tests of the reports of nodes about their health.

use super::*;
use crate::{
    Condition,
    limits::{MAX_CODE, MAX_CODES},
};

#[test]
fn condition_counts_only_if_it_is_bounded_plain_and_of_the_present_run() {
    let mut mesh = Mesh::new(2);
    mesh.connect(0, 1);
    mesh.settle();
    let (name, run) = (mesh.nodes[0].name, mesh.nodes[0].config.boot_id);
    assert_eq!(mesh.nodes[1].condition(name), None);
    for (boot_id, code, count, is_shown) in [
        (run, "of-a-later-release", MAX_CODES, true),
        (run, "clock", MAX_CODES + 1, false),
        (run, &"x".repeat(MAX_CODE + 1), 1, false),
        (run, "\x1b[2J", 1, false),
        (run, "<b>", 1, false),
        (run, "", 1, false),
        (run ^ 1, "clock", 1, false),
        (run, "clock", 1, true),
    ] {
        let condition = Condition { ready: false, codes: vec![code.to_owned(); count] };
        let value = codec::encode(&(boot_id, &condition));
        mesh.nodes[0].stage(Key::of(Kind::CONDITION), Some(value));
        mesh.pass(Duration::from_secs(5));
        assert_eq!(mesh.nodes[1].condition(name), is_shown.then_some(condition), "{code:?}");
    }
    let codes = vec!["clock".to_owned(); 2 * MAX_CODES];
    mesh.nodes[0].set_condition(Condition { ready: true, codes }, mesh.now);
    mesh.settle();
    assert_eq!(mesh.nodes[1].condition(name).unwrap().codes.len(), MAX_CODES);
}

#[test]
fn problems_pass_the_records_that_wait_for_the_disk() {
    let mut mesh = Mesh::new(3);
    mesh.connect(0, 1);
    mesh.pass(Duration::from_secs(5));
    let (name, key) = (mesh.nodes[0].name, Key::of(Kind::GROUPS));
    mesh.nodes[0].own.need_persist();
    mesh.nodes[0].stage_when_durable(key.clone(), Some(codec::encode(&crate::Groups::All)));
    let stuck = mesh.nodes[0].poll_persist().unwrap();
    let full = Condition { ready: false, codes: vec!["cannot-save".to_owned()] };
    mesh.nodes[0].set_condition(Condition { ready: true, codes: Vec::new() }, mesh.now);
    mesh.nodes[0].set_condition(full.clone(), mesh.now);
    mesh.pass(Duration::from_secs(5));
    mesh.connect(1, 2);
    mesh.pass(Duration::from_secs(60));
    for node in &mesh.nodes {
        assert_eq!(node.condition(name), Some(full.clone()));
        let entry = node.store.entry(name);
        assert!(node.store.get(name, &key).is_none() && entry.watermark < entry.newest);
    }
    // The last node must find the older version by comparison.
    mesh.disconnect(1, 2);
    mesh.nodes[0].persisted(stuck.token, mesh.now);
    mesh.pass(Duration::from_secs(60));
    mesh.connect(1, 2);
    mesh.pass(Duration::from_secs(60));
    assert!(mesh.agree() && mesh.nodes[2].store.get(name, &key).is_some());
}
