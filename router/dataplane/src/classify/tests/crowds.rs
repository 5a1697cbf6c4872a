//! Checks that flows keep their gateway among more flows than the memory has room for.

use std::collections::BTreeMap;
use std::ops::Range;

use super::outside::{SECOND, packet, sites};
use super::*;
use crate::Arrivals;

const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;

/// A packet's protocol and flags, and whether it comes from outside.
#[derive(Clone, Copy, Debug)]
struct Packet(u8, u8, bool);

const DIALLED: &[Packet] = &[Packet(6, SYN, false), Packet(6, SYN | ACK, true)];
const ACCEPTED: &[Packet] = &[Packet(6, SYN, true), Packet(6, ACK, true)];
const DATAGRAM: &[Packet] = &[Packet(17, 0, true)];

/// More flows than entries, none of which a test keeps.
const CROWD: Range<u32> = 100_000..180_000;

struct Node(Arc<Arrivals>, Tables);

impl Node {
    fn with(arrivals: Arrivals) -> Self {
        let arrivals = Arc::new(arrivals);
        Self(arrivals.clone(), sites(|networks| networks.arrivals = arrivals))
    }

    fn new() -> Self {
        Self::with(Arrivals::with_room([3; 16]))
    }

    fn frame(flow: u32, Packet(protocol, flags, is_inbound): Packet) -> Vec<u8> {
        let [_, device, high, low] = flow.to_be_bytes();
        let (mut ends, mut ports) = ([LOCAL, [198, 51, 0, device]], [[high, low], [0, 80]]);
        if is_inbound {
            ends.reverse();
            ports.reverse();
        }
        let mut frame = packet(ends, protocol, flags);
        frame[34..38].copy_from_slice(ports.as_flattened());
        frame
    }

    fn play(&self, flows: Range<u32>, packets: &[Packet], gateway: PeerSlot) {
        for flow in flows {
            for packet @ Packet(.., is_inbound) in packets {
                let frame = Self::frame(flow, *packet);
                if *is_inbound {
                    admit(&frame, Some(gateway), &self.1).unwrap();
                } else {
                    classify(&frame, &self.1);
                }
            }
        }
    }

    /// Counts the first device's flows that no longer take the second gateway.
    fn moved(&self, flows: Range<u32>, protocol: u8) -> usize {
        // A forgotten connection follows the device's last packet.
        self.play(65_535..65_536, DATAGRAM, PEER);
        let way = |flow| classify(&Self::frame(flow, Packet(protocol, ACK, false)), &self.1);
        flows.filter(|flow| way(*flow) != Action::Send(SECOND)).count()
    }
}

#[test]
fn idle_connections_outlast_all_flows_that_are_not_open() {
    let closed_outside =
        [Packet(6, FIN | ACK, true), Packet(6, FIN | ACK, false), Packet(6, ACK, true)];
    let crowds = [
        [DIALLED, &closed_outside].concat(),
        [DIALLED, &[Packet(6, RST, true)]].concat(),
        [ACCEPTED, &[Packet(6, RST, false)]].concat(),
        vec![Packet(6, SYN, true)],
        vec![Packet(6, ACK, true)],
        DATAGRAM.to_vec(),
    ];
    let node = Node::new();
    node.play(0..10_000, DIALLED, SECOND);
    node.play(10_000..20_000, ACCEPTED, SECOND);
    (0..3600).for_each(|_| node.0.age());
    for (packets, shift) in crowds.iter().zip((0..).step_by(100_000)) {
        node.play(CROWD.start + shift..CROWD.end + shift, packets, PEER);
        assert_eq!(node.moved(0..20_000, 6), 0, "{packets:?}");
    }
}

#[test]
fn new_connection_with_the_ports_of_an_ended_one_is_open() {
    let node = Node::new();
    for (flows, opening) in [(0..100, DIALLED), (100..200, ACCEPTED)] {
        node.play(flows, &[opening, &[Packet(6, RST, true)], opening].concat(), SECOND);
    }
    node.play(CROWD, DATAGRAM, PEER);
    assert_eq!(node.moved(0..200, 6), 0);
}

#[test]
fn streams_outlast_ended_connections_and_older_streams() {
    let node = Node::new();
    node.play(200_000..280_000, DATAGRAM, PEER);
    node.0.age();
    node.play(0..1000, DATAGRAM, SECOND);
    node.0.age();
    node.play(CROWD, &[DIALLED, &[Packet(6, RST, true)]].concat(), PEER);
    assert_eq!(node.moved(0..1000, 17), 0);
}

#[test]
fn next_daemon_knows_which_connections_are_open() {
    let before = Node::new();
    before.play(0..1000, DIALLED, SECOND);
    before.play(200_000..280_000, &[DIALLED, &[Packet(6, RST, true)]].concat(), PEER);
    let after = Node::with(Arrivals::decode(&before.0.encode()).unwrap());
    after.0.age();
    after.play(CROWD, DATAGRAM, PEER);
    after.0.age();
    after.play(1000..10_000, DATAGRAM, SECOND);
    assert_eq!([after.moved(0..1000, 6), after.moved(1000..10_000, 17)], [0, 0]);
}

/// Release 0.4.0 has one entry for each index, and takes the last record for it.
#[test]
fn saved_flows_have_the_form_of_release_0_4_0() {
    let (node, alone) = (Node::new(), Node::new());
    node.play(CROWD, DATAGRAM, PEER);
    let as_in_0_4_0 = |node: &Node| -> BTreeMap<Vec<u8>, Vec<u8>> {
        node.play(0..20, DIALLED, SECOND);
        let saved = node.0.encode();
        let records = saved[16..].chunks(10).map(|it| (it[..2].to_vec(), it[2..].to_vec()));
        records.filter(|(_, value)| *value != [0; 8]).collect()
    };
    let [all, wanted] = [&node, &alone].map(as_in_0_4_0);
    // One further entry is that of the two addresses.
    assert_eq!(wanted.len(), 21);
    assert!(wanted.iter().filter(|(index, value)| all.get(*index) == Some(value)).count() >= 20);

    let records = wanted.into_iter().flat_map(|(index, value)| [index, value].concat());
    let saved: Vec<u8> = [3; 16].into_iter().chain(records).collect();
    assert_eq!(Node::with(Arrivals::decode(&saved).unwrap()).moved(0..20, 6), 0);
}
