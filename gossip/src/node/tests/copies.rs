//! Two daemons with the same identity, in a mesh with a third node.

use super::*;

/// A node, a copy of it that started later, and the neighbour that both are connected to.
struct Clash {
    original: Node,
    copy: Node,
    peer: Node,
    now: Time,
}

impl Clash {
    /// Starts the original, and then the copy from the content of the original's disk.
    fn new() -> Self {
        let mut original = start_with(1, 10, None);
        let disk = write(&mut original, Saved::default());
        let copy = start_with(1, 11, Some(&disk));
        Self { original, copy, peer: start_with(2, 5, None), now: Time::START }
    }

    /// Connects both daemons to the neighbour, which cannot tell them apart.
    fn connect(&mut self) {
        for node in [&mut self.original, &mut self.copy] {
            node.handle_connected(self.peer.name, address(2), true, self.now);
        }
        self.peer.handle_connected(self.original.name, address(1), false, self.now);
    }

    /// Delivers messages for a time.
    fn pass(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            let Self { original, copy, peer, now } = self;
            for node in [&mut *original, &mut *copy] {
                write(node, Saved::default());
                while let Some(transmit) = node.poll_transmit() {
                    peer.handle_message(node.name, &transmit.bytes, *now).unwrap();
                }
            }
            write(peer, Saved::default());
            while let Some(transmit) = peer.poll_transmit() {
                for node in [&mut *original, &mut *copy] {
                    node.handle_message(peer.name, &transmit.bytes, *now).unwrap();
                }
            }
            *now += Duration::from_millis(10);
            for node in [original, copy, peer] {
                node.handle_timeout(*now);
            }
        }
    }
}

fn start_with(n: u8, boot_id: u64, restored: Option<&Saved>) -> Node {
    let config = Config { boot_id, ..config(n, Init::Observer) };
    Node::new(config, identity(n), [n; 32], restored, Time::START).unwrap()
}

/// Completes the writes of a node, and returns the content of its disk.
fn write(node: &mut Node, mut disk: Saved) -> Saved {
    while let Some(persist) = node.poll_persist() {
        disk.write(persist.what);
        node.persisted(persist.token, Time::START);
    }
    disk
}

#[test]
fn later_of_two_daemons_with_one_identity_gives_way() {
    let mut clash = Clash::new();
    clash.connect();
    // Afterwards, the copy stops.
    while !clash.copy.is_copy() && clash.now < Time::START + Duration::from_secs(60) {
        clash.pass(Duration::from_millis(10));
    }
    assert!(clash.copy.is_copy());
    assert!(!clash.original.is_copy());
    let seen = clash.peer.members().into_iter().find(|member| member.name == clash.original.name);
    assert_eq!(seen.unwrap().copies, [11], "all nodes see the copy");
}

#[test]
fn node_gives_way_only_to_a_record_that_names_its_start() {
    let mut node = start_with(1, 10, None);
    let peer = identity(2).name();
    node.handle_connected(peer, address(2), false, Time::START);
    let info = |boot_id, copies| NodeInfo {
        nickname: String::new(),
        version: String::new(),
        boot_id,
        port: 1,
        certificates: Vec::new(),
        copies,
        fields: codec::Fields::default(),
    };
    let mut version = 100;
    let mut gives_way = |signer: u8, info| {
        version += 1;
        let record = Record::sign(
            &identity(signer),
            Key::of(Kind::NODE),
            version,
            Some(codec::encode(&info)),
        );
        let _ = push(&mut node, peer, &[&record], Time::START);
        node.is_copy()
    };
    assert!(!gives_way(1, info(9, vec![])), "a record of an earlier run");
    assert!(!gives_way(1, info(9, vec![8, 11])), "a record about other starts");
    assert!(!gives_way(1, info(11, vec![10])), "a copy that names the original");
    assert!(!gives_way(2, info(9, vec![10])), "a record of another node");
    assert!(gives_way(1, info(9, vec![10])));
}
