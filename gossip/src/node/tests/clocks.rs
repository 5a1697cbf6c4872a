//! Tests of warnings about wrong clocks.

use super::*;

const WALL: u64 = 1_800_000_000_000;
const THREE_HOURS: u64 = 3 * 60 * 60 * 1000;

/// Returns three nodes in a row, one of which has a wrong clock, and the warnings of each.
fn warnings_with_wrong(wrong: usize) -> (Mesh, [Vec<String>; 3]) {
    let mut mesh = Mesh::new(3);
    for (at, node) in mesh.nodes.iter_mut().enumerate() {
        node.set_clock(if at == wrong { WALL + THREE_HOURS } else { WALL }, mesh.now);
    }
    mesh.connect(0, 1);
    mesh.connect(1, 2);
    mesh.pass(Duration::from_secs(1));
    let texts =
        |node: &Node| node.clock_warnings(mesh.now).iter().map(ToString::to_string).collect();
    let warnings = [0, 1, 2].map(|at| texts(&mesh.nodes[at]));
    (mesh, warnings)
}

#[test]
fn wrong_clock_of_a_neighbour_is_reported_until_it_is_set() {
    let (mut mesh, [own, neighbour, other]) = warnings_with_wrong(0);
    let label = |at: usize| mesh.nodes[1].label(mesh.nodes[at].name());
    assert_eq!(
        own,
        [format!("the clock of {} is 3 h behind this node's: set the wrong one", label(1))]
    );
    assert_eq!(
        neighbour,
        [format!("the clock of {} is 3 h ahead of this node's: set the wrong one", label(0))]
    );
    assert!(other.is_empty());
    let time = WALL + u64::try_from(mesh.now.since_start().as_millis()).unwrap();
    mesh.nodes[0].set_clock(time, mesh.now);
    mesh.pass(Duration::from_secs(1));
    assert!(mesh.nodes.iter().all(|node| node.clock_warnings(mesh.now).is_empty()));
}

#[test]
fn absurd_time_of_a_neighbour_is_reported_like_any_other() {
    // After a cold boot, this node's own clock may stand at the beginning of the Unix epoch.
    let (mut node, peer) = connected();
    assert_eq!(deliver(&mut node, peer, Message::Clock(u64::MAX), Time::START), Ok(()));
    assert_eq!(node.clock_warnings(Time::START).len(), 1);
}

#[test]
fn node_that_differs_from_all_others_is_told_so() {
    let (_, [_, own, _]) = warnings_with_wrong(1);
    assert_eq!(own, ["the clock of this node is 3 h ahead of those of 2 others: set it"]);
}
