//! Feature levels, and a rehearsal of the next release.

use super::*;
use crate::{
    Feature, Level, LogEntry, Statement, Writer,
    ipam::{AddressRange, Transfer, TransferKind},
    rehearsal::{self, Additions, NEXT},
};

const EXTENSIONS: Level = Feature::EXTENSIONS.level;
const A_WHILE: Duration = Duration::from_secs(15);

impl Mesh {
    /// Returns a full mesh of nodes with these levels. The first one founds the ring, and all own addresses.
    fn of_releases(levels: &[Level]) -> Self {
        let mut mesh = Self::new(u8::try_from(levels.len()).unwrap());
        for (at, level) in levels.iter().enumerate() {
            mesh.nodes[at] = mesh.try_start(at, *level).unwrap();
            (0..at).for_each(|other| mesh.connect(at, other));
        }
        mesh.pass(A_WHILE);
        mesh
    }

    fn try_start(&self, at: usize, level: Level) -> Result<Node, RestoreError> {
        let n = u8::try_from(at).unwrap() + 1;
        let config = Config {
            level,
            version: format!("0.{level}.0"),
            boot_id: self.nodes[at].config.boot_id + 1,
            ..config(n, if at == 0 { Init::Founder } else { Init::Auto })
        };
        let disk = Some(&self.disks[at]).filter(|disk| !disk.snapshot.is_empty());
        Node::new(config, identity(n), [n; 32], disk, self.now)
    }

    fn isolate(&mut self, at: usize) {
        (0..self.nodes.len()).for_each(|other| self.disconnect(at, other));
    }

    /// Restarts a node with another release.
    fn install(&mut self, at: usize, level: Level) {
        self.isolate(at);
        self.nodes[at] = self.try_start(at, level).unwrap();
        (0..self.nodes.len()).for_each(|other| self.connect(at, other));
        self.pass(A_WHILE);
    }

    fn used(&self) -> Vec<Level> {
        self.nodes.iter().map(|node| node.levels().used).collect()
    }

    #[track_caller]
    fn assert_healthy(&self) {
        assert!(self.agree());
        for node in &self.nodes {
            assert_eq!(node.warnings(), [""; 0]);
            assert!(node.ready());
            assert!(self.nodes.iter().all(|other| node.nickname(other.name).is_some()));
        }
    }
}

/// The next release adds a field to the record of a node, a permanent kind, and a field to the snapshot.
#[test]
fn next_release_works_beside_this_one_and_can_be_rolled_back() {
    let mut mesh = Mesh::of_releases(&[NEXT, Level::LATEST, Level::FIRST]);
    let [new, _, first] = [0, 1, 2].map(|at| mesh.nodes[at].name);

    // The first release would misread all three, so nothing is written, and every node can return to it.
    assert!(!rehearsal::write(&mut mesh.nodes[0], 7, mesh.now));
    mesh.pass(A_WHILE);
    assert_eq!(mesh.nodes[0].held_back_by(EXTENSIONS), [first]);
    assert_eq!(mesh.nodes[0].seen_to_hold_back(EXTENSIONS), [first]);
    assert!(rehearsal::first_release_opens(&mesh.disks[0], new));
    mesh.install(0, Level::FIRST);
    mesh.assert_healthy();
    mesh.install(0, NEXT);
    assert!(!rehearsal::write(&mut mesh.nodes[0], 7, mesh.now));

    // This release tolerates them.
    mesh.install(2, Level::LATEST);
    assert!(mesh.events[0].contains(&Event::LevelChanged));
    assert!(rehearsal::write(&mut mesh.nodes[0], 7, mesh.now));
    mesh.pass(A_WHILE);
    assert_eq!(mesh.used(), [EXTENSIONS; 3]);
    let both = Additions { field: Some(7), record: Some(7) };
    assert!(mesh.nodes.iter().all(|node| rehearsal::read(node, new) == both));
    mesh.assert_healthy();

    // It keeps the permanent record on disk, and opens the state of the next release without losing anything.
    assert_eq!(rehearsal::read(&mesh.try_start(1, Level::LATEST).unwrap(), new).record, Some(7));
    mesh.install(0, Level::LATEST);
    mesh.assert_healthy();
    assert_eq!(rehearsal::read(&mesh.nodes[1], new), Additions { field: None, record: Some(7) });
    mesh.install(0, NEXT);
    assert_eq!(rehearsal::snapshot_field(&mesh.nodes[0]), Some(7));

    // A feature that only the next release has waits for the others, and then ends the rollback.
    assert!(!mesh.nodes[0].require(NEXT, mesh.now));
    mesh.install(1, NEXT);
    assert_eq!(mesh.used(), [Level::LATEST; 3]);
    mesh.install(2, NEXT);
    assert_eq!(mesh.used(), [NEXT; 3]);
    let error = mesh.try_start(1, Level::LATEST).err().unwrap().to_string();
    assert!(error.contains(&format!("by Weft 0.{NEXT}.0")), "{error}");
    assert!(error.contains("nothing is wrong"), "{error}");
}

#[test]
fn level_stays_while_no_node_needs_a_higher_one() {
    let mesh = Mesh::of_releases(&[Level::LATEST; 2]);
    assert_eq!(mesh.nodes[0].held_back_by(Level::LATEST), []);
    assert_eq!(mesh.used(), [Level::FIRST; 2]);
}

#[test]
fn many_moves_of_an_address_get_room_of_their_own() {
    let mut mesh = Mesh::of_releases(&[Level::LATEST; 2]);
    let wanted = vec![mesh.nodes[0].routes()[0].end.into()];
    let mut moves = 0;
    while mesh.used() == [Level::FIRST; 2] {
        let (node, now) = (moves % 2, mesh.now);
        let request = Request { wanted: wanted.clone(), ..Default::default() };
        mesh.nodes[node].allocate("db", request, now + Duration::from_secs(5), now);
        mesh.pass(crate::ipam::HANDOVER + Duration::from_millis(500));
        assert_eq!(mesh.nodes[node].release("db", mesh.now).len(), 1, "move {moves}");
        moves += 1;
    }
    mesh.pass(A_WHILE);
    assert!((500..520).contains(&moves), "{moves}");
    assert_eq!(mesh.used(), [Feature::MOVES.level; 2]);
    assert_eq!(mesh.nodes[1].ipam.extra_transfers(), 8192);
}

#[test]
fn unreachable_member_holds_a_level_back_until_it_is_removed() {
    let mut mesh = Mesh::of_releases(&[Level::LATEST, Level::LATEST, Level::FIRST]);
    let old = mesh.nodes[2].name;
    mesh.isolate(2);
    mesh.nodes[0].require(EXTENSIONS, mesh.now);
    mesh.pass(A_WHILE);
    assert_eq!(mesh.used(), [Level::FIRST; 3]);
    mesh.nodes[1].remove(old, false, 0, mesh.now).unwrap();
    mesh.pass(A_WHILE);
    assert_eq!(mesh.used(), [EXTENSIONS, EXTENSIONS, Level::FIRST]);
}

#[test]
fn announcement_ends_with_a_rollback() {
    let mut mesh = Mesh::of_releases(&[Level::LATEST; 2]);
    let (author, now) = (identity(2), mesh.now);
    // The first release publishes a new record about itself, and leaves the announcement alone.
    let info = mesh.nodes[0].decoded.info(author.name()).unwrap();
    let value = codec::encode(&NodeInfo { boot_id: info.boot_id + 1, ..info.clone() });
    let record = Record::sign(&author, Key::of(Kind::NODE), 10_000, Some(value));
    push(&mut mesh.nodes[0], author.name(), &[&record], now).unwrap();
    assert_eq!(mesh.nodes[0].held_back_by(EXTENSIONS), [author.name()]);
}

#[test]
fn node_that_has_not_met_the_mesh_uses_no_feature() {
    let mut mesh = Mesh::of_releases(&[Level::LATEST; 2]);
    let mut new = start(3, Init::Auto, None);
    assert!(!new.require(EXTENSIONS, Time::START));
    let alone = Config { targets: 0, ..config(3, Init::Auto) };
    let mut tentative = Node::new(alone, identity(3), [3; 32], None, Time::START).unwrap();
    assert!(!tentative.require(EXTENSIONS, Time::START));
    assert!(start(3, Init::Founder, None).require(EXTENSIONS, Time::START));

    // The other node may have been rolled back since this one saved its announcement.
    let cache = mesh.nodes[0].peer_records();
    let mut restarted = mesh.try_start(0, Level::LATEST).unwrap();
    restarted.restore_peer_records(&[&cache], mesh.now).unwrap();
    assert_eq!(restarted.held_back_by(EXTENSIONS), []);
    assert!(!restarted.require(EXTENSIONS, mesh.now));
    assert!(mesh.nodes[0].require(EXTENSIONS, mesh.now));
}

#[test]
fn member_cannot_make_others_abandon_an_older_one() {
    let mut mesh = Mesh::of_releases(&[Level::LATEST, Level::LATEST, Level::FIRST]);
    mesh.nodes[1].own.set_level(EXTENSIONS);
    mesh.nodes[1].publish_levels();
    assert!(rehearsal::write(&mut mesh.nodes[1], 7, mesh.now));
    mesh.pass(A_WHILE);
    assert!(mesh.agree());
    assert_eq!(mesh.nodes[0].levels().used, Level::FIRST);
    assert!(rehearsal::first_release_opens(&mesh.disks[0], mesh.nodes[0].name));
    let snapshot = Saved { snapshot: mesh.nodes[0].snapshot(), appended: Vec::new() };
    assert!(rehearsal::first_release_opens(&snapshot, mesh.nodes[0].name));
    let warnings = mesh.nodes[0].warnings();
    assert!(matches!(&warnings[..], [it] if it.contains("(h3)") && it.contains("Weft 0.2.0")));
}

#[test]
fn level_is_on_disk_before_it_is_announced() {
    let mut mesh = Mesh::of_releases(&[Level::LATEST; 2]);
    let node = &mut mesh.nodes[0];
    assert!(rehearsal::write(node, 7, mesh.now));
    assert_eq!(node.poll_transmit(), None);
    let mut disk = Saved::default();
    let persist = node.poll_persist().unwrap();
    disk.write(persist.what);
    assert_eq!(
        disk.writer(),
        Writer { level: EXTENSIONS, version: format!("0.{}.0", Level::LATEST) }
    );
    node.persisted(persist.token, mesh.now);
    assert!(node.poll_transmit().is_some());
}

#[test]
fn unknown_statement_is_kept_and_passed_on() {
    let mut mesh = Mesh::of_releases(&[Level::LATEST; 2]);
    let authority = MeshSecret::from_entropy([0; 32]).authority();
    let signed = LogEntry::sign(&authority, 1, 5, "root@h1", &Statement::Unknown);
    mesh.nodes[0].publish_statements(&[signed], mesh.now).unwrap();
    mesh.pass(A_WHILE);
    let log = mesh.try_start(1, Level::LATEST).unwrap().log();
    assert!(matches!(&log[..], [LogEntry { at: 5, statement: Statement::Unknown, .. }]));
}

#[test]
fn statements_are_found_beside_records_of_a_higher_permanent_kind() {
    let mut mesh = Mesh::of_releases(&[NEXT; 3]);
    assert!(rehearsal::write(&mut mesh.nodes[2], 7, mesh.now));
    mesh.pass(A_WHILE);
    let writer = mesh.nodes[2].name;
    mesh.isolate(2);
    let authority = MeshSecret::from_entropy([0; 32]).authority();
    let unknown = LogEntry::sign(&authority, 1, 5, "root@h1", &Statement::Unknown);
    mesh.nodes[0].publish_statements(&[unknown], mesh.now).unwrap();
    assert_eq!(mesh.nodes[0].next_statement(), 2);

    // Such records end with a revocation of their origin, also on disk.
    let revocation = LogEntry::sign(&authority, 2, 5, "root@h1", &Statement::Revoke(writer));
    mesh.nodes[0].publish_statements(&[revocation], mesh.now).unwrap();
    mesh.pass(A_WHILE);
    assert_eq!(rehearsal::read(&mesh.nodes[1], writer).record, None);
    let saved = saved::restore(&mesh.disks[1], mesh.nodes[1].name, NEXT).unwrap();
    assert!(saved.records.iter().all(|record| !record.key().kind.is_added_permanent()));
}

/// The first release quarantines a neighbour that passes on a transfer which it cannot read.
#[test]
fn transfer_of_a_later_release_is_no_fault_and_is_not_passed_on() {
    let (mut node, peer) = connected();
    let range = AddressRange { start: 1, end: 2 };
    let grant = Transfer { ring: [1; 16], kind: TransferKind::Grant { to: [2; 32], range } };
    let other_kind = codec::encode(&([1_u8; 16], 9_u32));
    let longer = [codec::encode(&grant), vec![0]].concat();
    for value in [other_kind, longer] {
        let record = Record::sign(&identity(9), Key::transfer(1), 1, Some(value));
        assert_eq!(push(&mut node, peer, &[&record], Time::START), Ok(()));
        assert!(node.store.origin(record.origin()).is_none());
    }
    assert_eq!(node.stats.records_unknown_kind, 2);
    let cut = Record::sign(&identity(9), Key::transfer(1), 1, Some(vec![1, 1]));
    let refused = MessageError::Record(RecordError::Transfer(cut.origin()));
    assert_eq!(push(&mut node, peer, &[&cut], Time::START), Err(refused));
}

#[test]
fn certificate_of_an_unknown_form_does_not_hide_a_known_one() {
    let known = trust(1).certificates;
    let shown = vec![vec![0xff; 1000], known[0].encode()];
    assert_eq!(crate::decode_certificates(&codec::encode(&shown)), Some(known));
}

#[test]
fn node_that_starts_alone_does_not_suspect_unknown_members_of_a_lower_level() {
    let mut mesh = Mesh::of_releases(&[EXTENSIONS; 2]);
    assert!(mesh.nodes[0].require(EXTENSIONS, mesh.now));
    mesh.pass(A_WHILE);
    let restarted = mesh.try_start(0, EXTENSIONS).unwrap();
    assert_eq!(restarted.held_back_by(EXTENSIONS), [identity(2).name()]);
    assert_eq!(restarted.level_warning(), None);
    assert_eq!(restarted.seen_to_hold_back(EXTENSIONS), []);
}
