//! A ring in whose life thousands of nodes come and go.

use weft_crypto::Rights;

use super::*;
use crate::{
    LogEntry, Statement, fuzzing,
    ipam::{PoolRequest, RangeRequest},
    limits::{MAX_RECORDS_PER_ORIGIN, REMEMBERED_REMOVALS},
};

fn passing(n: usize) -> Identity {
    Identity::from_seed([(n + 1).to_le_bytes(); 4].concat().try_into().unwrap())
}

/// Returns a mesh in which node 0 has founded a ring, and node 1 is not connected yet.
fn with_founder() -> Mesh {
    let mut mesh = Mesh::new(2);
    mesh.nodes[0] = start(1, Init::Founder, None);
    mesh
}

/// Delivers records to node 0 through a neighbour that leaves again.
fn feed(mesh: &mut Mesh, records: &[Record]) {
    let (node, neighbour) = (&mut mesh.nodes[0], identity(9).name());
    node.handle_connected(neighbour, address(9), false, mesh.now);
    for part in records.chunks(100) {
        node.handle_message(neighbour, &fuzzing::push_all(part), mesh.now).unwrap();
    }
    node.handle_disconnected(neighbour, mesh.now);
    mesh.settle();
}

/// Lets these nodes join and get an address from node 0, and removes them. Returns their records.
fn come_and_go(mesh: &mut Mesh, numbers: std::ops::Range<usize>) -> Vec<Record> {
    let authority = mesh.nodes[0].trust().signers().next().unwrap().clone();
    let pools = vec![PoolRequest { pool: 0, count: 1, urgent: true, within: None }];
    let request = RangeRequest { seq: 1, granter: *mesh.nodes[0].name.as_bytes(), pools };
    let nodes: Vec<Identity> = numbers.map(passing).collect();
    let records = nodes.iter().flat_map(|node| {
        let member = fuzzing::member(node, 1, &authority.certify(node.name(), Rights::ALL));
        [member, Record::sign(node, Key::of(Kind::REQUEST), 2, Some(codec::encode(&request)))]
    });
    let records: Vec<Record> = records.collect();
    feed(mesh, &records);
    let founder = &mut mesh.nodes[0];
    assert_eq!(founder.owners().len(), 1 + nodes.len());
    let first = founder.ipam.removal_orders(nodes[0].name(), false).unwrap().remove(0);
    let orders =
        (founder.next_statement()..).zip(&nodes).scan(first, |order, (number, removed)| {
            let crate::ipam::OrderKind::Remove { node, .. } = &mut order.kind else { return None };
            *node = *removed.name().as_bytes();
            let signed =
                LogEntry::sign(&authority, number, 0, "h1", &Statement::Order(order.clone()));
            let record = Record::decode(crate::statement::decode(&signed).unwrap()).unwrap();
            order.after = vec![LogEntry::read(&record).unwrap().id];
            Some(signed)
        });
    founder.publish_statements(&orders.collect::<Vec<_>>(), mesh.now).unwrap();
    mesh.settle();
    assert_eq!(mesh.nodes[0].owners().len(), 1);
    records
}

#[test]
fn ring_outlives_more_removals_than_an_origin_may_have_records() {
    let mut mesh = with_founder();
    let starts = (0..=MAX_RECORDS_PER_ORIGIN).step_by(200);
    starts.for_each(|first| drop(come_and_go(&mut mesh, first..first + 200)));
    assert_eq!(mesh.nodes[0].members().len(), 1 + REMEMBERED_REMOVALS);
    let each = mesh.nodes[0].stored_bytes() / mesh.nodes[0].removals().len();
    assert!(each < 700, "{each} bytes for each removal");

    // A restarted node still has the whole history, and a new one gets it.
    mesh.nodes[0] = start(1, Init::Founder, Some(&mesh.disks[0]));
    mesh.connect(0, 1);
    mesh.pass(Duration::from_secs(5));
    assert!(mesh.agree());
    assert_eq!(mesh.nodes[1].routes(), mesh.nodes[0].routes());
    assert_eq!(mesh.nodes[1].warnings(), [""; 0]);
}

#[test]
fn forgotten_node_does_not_return_and_its_policies_stay() {
    let mut mesh = with_founder();
    let old = come_and_go(&mut mesh, 0..2);
    feed(&mut mesh, &[fuzzing::object(&passing(0), 3, 0, vec![1])]);
    come_and_go(&mut mesh, 2..2 + REMEMBERED_REMOVALS);
    // A node that was away still has the old records.
    feed(&mut mesh, &old);
    mesh.connect(0, 1);
    mesh.pass(Duration::from_secs(10));
    assert!(mesh.agree());
    for node in &mesh.nodes {
        let count = |n| node.store.origin(passing(n).name()).map_or(0, |it| it.records().count());
        assert_eq!([0, 1].map(count), [2, 0]);
        assert_eq!(node.objects(mesh.now).count(), 1);
    }
}
