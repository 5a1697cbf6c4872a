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
