//! Tests of nodes that return after they have missed changes.

use super::objects::{WALL, body, key, row, write};
use super::*;
use crate::{
    ObjectError,
    limits::{MAX_HOLD, MAX_OBJECTS, MIN_DELETION_AGE},
};

const SECOND: Duration = Duration::from_secs(1);

impl Mesh {
    /// Returns the messages that a node sends now.
    fn take_messages(&mut self, at: usize) -> Vec<Vec<u8>> {
        let node = &mut self.nodes[at];
        while let Some(persist) = node.poll_persist() {
            node.persisted(persist.token, self.now);
        }
        std::iter::from_fn(|| node.poll_transmit()).map(|transmit| transmit.bytes).collect()
    }

    /// Passes a message from the first node to the second.
    fn receive(&mut self, bytes: &[u8]) {
        let from = self.nodes[0].name;
        self.nodes[1].handle_message(from, bytes, self.now).unwrap();
    }
}

/// Returns three nodes in a row, and the messages of the first one that have waited out a partition. They begin with
/// comparisons that show no difference, and then delete a policy and apply it again.
fn stalled() -> (Mesh, Vec<Vec<u8>>) {
    let mut mesh = row(3);
    write(&mut mesh.nodes[0], "deny", Some("old"), mesh.now);
    mesh.pass(5 * SECOND);
    let (first, second) = (mesh.nodes[0].name, mesh.nodes[1].name);
    mesh.nodes[1].send_summary(first);
    for bytes in mesh.take_messages(1) {
        mesh.nodes[0].handle_message(second, &bytes, mesh.now).unwrap();
    }
    mesh.nodes[0].send_summary(second);
    let mut waiting = Vec::new();
    for version in [None, Some("new")] {
        write(&mut mesh.nodes[0], "deny", version, mesh.now);
        waiting.extend(mesh.take_messages(0));
        mesh.now += SECOND;
    }
    (mesh, waiting)
}

fn assert_one_change(mut mesh: Mesh, waiting: &[Vec<u8>]) {
    for bytes in waiting {
        mesh.receive(bytes);
        assert_eq!(body(&mesh.nodes[1], "deny", mesh.now).as_deref(), Some("old"));
        mesh.nodes[1].push_new_records();
        let mut sent = mesh.nodes[1].transmits.iter().map(|sent| Message::decode(&sent.bytes));
        assert!(!sent.any(|message| matches!(message, Ok(Message::Push(_)))));
    }
    mesh.pass(SECOND);
    mesh.everyone("deny", Some("new"));
}

#[test]
fn undone_change_takes_no_effect_after_an_unnoticed_partition() {
    let (mesh, waiting) = stalled();
    assert_one_change(mesh, &waiting);
}

#[test]
fn undone_change_of_an_earlier_release_takes_no_effect_after_a_dead_link() {
    let (mut mesh, mut waiting) = stalled();
    waiting.retain(|bytes| !matches!(Message::decode(bytes), Ok(Message::Uptime(_))));
    let first = mesh.nodes[0].name;
    for state in [LinkState::Dead, LinkState::Pending] {
        mesh.nodes[1].handle_link_state(first, state, mesh.now);
    }
    assert_one_change(mesh, &waiting);
}

#[test]
fn silent_neighbour_delays_only_what_it_sent_and_not_for_ever() {
    let (mut mesh, waiting) = stalled();
    waiting.iter().for_each(|bytes| mesh.receive(bytes));
    let (third, now) = (mesh.nodes[2].name, mesh.now);
    write(&mut mesh.nodes[2], "other", Some("1"), now);
    for bytes in mesh.take_messages(2) {
        mesh.nodes[1].handle_message(third, &bytes, now).unwrap();
    }
    let node = &mut mesh.nodes[1];
    assert_eq!(body(node, "other", now).as_deref(), Some("1"));
    for (waited, expected) in [(MAX_HOLD - SECOND, "old"), (MAX_HOLD, "new")] {
        node.handle_timeout(now + waited);
        assert_eq!(body(node, "deny", now + waited).as_deref(), Some(expected));
    }
}

#[test]
fn changes_that_fill_many_messages_take_effect_together() {
    let mut mesh = row(2);
    mesh.disconnect(0, 1);
    for number in 0..10 {
        write(&mut mesh.nodes[0], &number.to_string(), Some(&"x".repeat(30_000)), mesh.now);
    }
    mesh.pass(SECOND);
    mesh.connect(0, 1);
    let (second, mut counts) = (mesh.nodes[1].name, BTreeSet::new());
    for _ in 0..5 {
        for bytes in mesh.take_messages(0) {
            mesh.receive(&bytes);
            counts.insert(mesh.nodes[1].objects(mesh.now).count());
        }
        for bytes in mesh.take_messages(1) {
            mesh.nodes[0].handle_message(second, &bytes, mesh.now).unwrap();
        }
    }
    assert_eq!(counts, [0, 10].into());
}

#[test]
fn node_that_was_away_for_weeks_revives_no_deleted_object() {
    let mut mesh = row(2);
    mesh.disconnect(0, 1);
    write(&mut mesh.nodes[1], "allow", Some("1"), mesh.now);
    mesh.pass(SECOND);
    write(&mut mesh.nodes[0], "allow", None, mesh.now);
    let others = (1..MAX_OBJECTS).map(|number| (key(&number.to_string()), None));
    mesh.nodes[0].write_objects(others.collect(), mesh.now).unwrap();
    mesh.pass(SECOND);
    for node in &mut mesh.nodes {
        node.set_clock(WALL + 3 * MIN_DELETION_AGE, mesh.now);
    }
    let one_more = |mesh: &mut Mesh| {
        mesh.nodes[0].write_objects(vec![(key("more"), Some(vec![]))], mesh.now).map(drop)
    };
    let while_away = one_more(&mut mesh);
    let warning = mesh.nodes[0].slots_warning().unwrap().to_string();
    assert!(warning.contains("keeps 4096 deletions for absent nodes"), "{warning}");
    mesh.connect(0, 1);
    mesh.pass(5 * SECOND);
    mesh.everyone("allow", None);
    assert_eq!([while_away, one_more(&mut mesh)], [Err(ObjectError::TooMany), Ok(())]);
    mesh.pass(SECOND);
    mesh.everyone("allow", None);
}

#[test]
fn deletions_that_all_members_have_take_no_room() {
    let mut mesh = row(2);
    let all = (0..MAX_OBJECTS).map(|number| (key(&number.to_string()), None));
    mesh.nodes[0].write_objects(all.collect(), mesh.now).unwrap();
    mesh.pass(SECOND);
    assert_eq!(mesh.nodes[0].slots_warning(), None);
    write(&mut mesh.nodes[0], "more", Some("1"), mesh.now);
    mesh.pass(SECOND);
    mesh.everyone("more", Some("1"));
}
