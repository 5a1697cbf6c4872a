//! Checks the decisions on packets from and to addresses outside the mesh.

use super::*;
use crate::{Arrivals, Expected, Gateways, NetworksSpec};

pub(super) const SECOND: PeerSlot = PeerSlot(1);
const THIRD: PeerSlot = PeerSlot(2);

/// Returns tables with three peers. The first two lead to 198.51.0.0/16, and the third one to 198.51.100.0/24.
pub(super) fn sites(change: impl FnOnce(&mut NetworksSpec)) -> Tables {
    let mut spec = spec();
    for seed in [2, 3] {
        let name = Identity::from_seed([seed; 32]).name();
        spec.peers.push(PeerPath { name, ..spec.peers[0].clone() });
    }
    let group = |slots: &[PeerSlot]| Gateways {
        hops: slots.iter().copied().map(Hop::Peer).collect(),
        senders: slots.to_vec(),
        ..Gateways::default()
    };
    spec.networks = NetworksSpec {
        gateways: vec![group(&[PEER, SECOND]), group(&[THIRD])],
        routed: vec![
            ("198.51.0.0/16".parse().unwrap(), 0),
            ("198.51.100.0/24".parse().unwrap(), 1),
        ],
        arrivals: Arc::new(Arrivals::with_room([7; 16])),
        ..NetworksSpec::default()
    };
    change(&mut spec.networks);
    Tables::new(spec)
}

fn way_to(address: [u8; 4], tables: &Tables) -> Action {
    classify(&ipv4(LOCAL, address, ROUTER_MAC.octets()), tables)
}

pub(super) fn packet([from, to]: [[u8; 4]; 2], protocol: u8, port: u8) -> Vec<u8> {
    let mut frame = ipv4(from, to, ROUTER_MAC.octets());
    frame.truncate(34);
    frame[23] = protocol;
    frame.extend([port; 20]);
    frame
}

fn admits(source: [u8; 4], slot: PeerSlot, tables: &Tables) -> bool {
    admit(&ipv4(source, LOCAL, mac(LOCAL)), Some(slot), tables).is_ok()
}

#[test]
fn longest_prefix_decides_where_packets_go_and_who_may_send() {
    let tables = sites(|_| {});
    for (address, way, senders) in [
        ([198, 51, 99, 255], PEER, [true, true, false]),
        (OUTSIDE, THIRD, [false, false, true]),
        ([198, 51, 101, 0], PEER, [true, true, false]),
    ] {
        assert_eq!(way_to(address, &tables), Action::Send(way), "{address:?}");
        assert_eq!([PEER, SECOND, THIRD].map(|slot| admits(address, slot, &tables)), senders);
    }
    assert_eq!(way_to([198, 52, 0, 0], &tables), Action::Refuse);
}

#[test]
fn reply_returns_through_the_gateway_of_its_request() {
    let (tables, laptop) = (sites(|_| {}), [198, 51, 0, 7]);
    assert!(admits(laptop, SECOND, &tables));
    assert_eq!(way_to(laptop, &tables), Action::Send(SECOND));
    assert!(!admits(laptop, THIRD, &tables));
    assert_eq!(way_to(laptop, &tables), Action::Send(SECOND));
}

#[test]
fn new_connection_takes_the_best_gateway_while_older_ones_stay() {
    let (tables, device) = (sites(|_| {}), [198, 51, 0, 7]);
    let segment = |from, to, flags| {
        let mut frame = ipv4(from, to, ROUTER_MAC.octets());
        frame.truncate(34);
        frame[23] = 6;
        frame.extend([flags; 20]);
        frame
    };
    let (syn, ack) = (0x02, 0x10);
    assert!(admit(&segment(device, LOCAL, ack), Some(SECOND), &tables).is_ok());
    let ways = [ack, syn | ack, syn].map(|flags| classify(&segment(LOCAL, device, flags), &tables));
    assert_eq!(ways, [SECOND, SECOND, PEER].map(Action::Send));
}

#[test]
fn pod_with_an_exit_has_no_other_way_out() {
    let internet = [203, 0, 113, 1];
    let tables = sites(|networks| networks.exit_elsewhere = [(LOCAL.into(), 1)].into());
    assert_eq!(way_to(internet, &tables), Action::Send(THIRD));
    assert_eq!(classify(&ipv4(LOCAL, internet, mac(REMOTE)), &tables), Action::Send(THIRD));
    let tables = sites(|networks| {
        networks.exit_elsewhere = [(LOCAL.into(), 1)].into();
        networks.gateways[1].hops.clear();
    });
    assert_eq!(way_to(internet, &tables), Action::Drop(DropReason::Unreachable));
}

#[test]
fn frame_to_the_host_needs_a_destination_that_this_node_leads_to() {
    let host = Mac::new([0x0a, 0x59, 1, 2, 3, 4]);
    let tables =
        sites(|networks| networks.served = vec![("192.168.1.0/24".parse().unwrap(), host)]);
    let admit = |to| admit(&ipv4(REMOTE, to, host.octets()), Some(PEER), &tables);
    assert_eq!(admit([192, 168, 1, 9]), Ok(Some(host)));
    assert_eq!(admit([192, 168, 2, 9]), Err(DropReason::NoRoute));
    assert_eq!(admit([203, 0, 113, 1]), Err(DropReason::NoRoute));
}

#[test]
fn pod_with_any_mac_address_is_a_next_hop_but_the_host_is_not() {
    let [pod, host] = [[2, 0, 0, 0, 0, 1], [0x0a, 0x59, 1, 2, 3, 4]];
    let mut spec = spec();
    spec.gateways = vec![[10, 32, 0, 77].into()];
    spec.local = vec![(LOCAL.into(), Mac::new(pod)), (spec.gateways[0], Mac::new(host))];
    let tables = Tables::new(spec);
    let admit = |mac| admit(&ipv4(REMOTE, [203, 0, 113, 1], mac), Some(PEER), &tables);
    assert_eq!([pod, host].map(admit), [Ok(None), Err(DropReason::NoRoute)]);
}

#[test]
fn connection_waits_for_its_gateway_also_after_a_restart_of_this_node() {
    let device = [198, 51, 0, 7];
    let arrivals = Arc::new(Arrivals::with_room([1; 16]));
    let before = sites(|networks| networks.arrivals = arrivals.clone());
    for protocol in [6, 17] {
        assert!(admit(&packet([device, LOCAL], protocol, 1), Some(SECOND), &before).is_ok());
    }
    for keeps_udp in [true, false] {
        let after = sites(|networks| {
            networks.arrivals = Arc::new(Arrivals::decode(&arrivals.encode()).unwrap());
            let node = Identity::from_seed([2; 32]).name();
            networks.gateways[0].hops.truncate(1);
            networks.gateways[0].expected =
                vec![Expected { node, hop: Hop::Unreachable, keeps_udp }];
        });
        let moves = |protocol, port| {
            classify(&packet([LOCAL, device], protocol, port), &after) == Action::Send(PEER)
        };
        assert_eq!([moves(6, 1), moves(17, 1), moves(6, 2)], [false, !keeps_udp, true]);
    }
}

#[test]
fn only_a_stream_that_sends_in_vain_for_ten_seconds_leaves_for_the_best_exit() {
    let (server, arrivals) = ([203, 0, 113, 7], Arc::new(Arrivals::with_room([1; 16])));
    let tables = sites(|networks| {
        networks.arrivals = arrivals.clone();
        networks.exit_elsewhere.insert(LOCAL.into(), 0);
    });
    let reply = |(protocol, port)| {
        admit(&packet([server, LOCAL], protocol, port), Some(SECOND), &tables).unwrap();
    };
    let send = |(protocol, port)| classify(&packet([LOCAL, server], protocol, port), &tables);
    let all @ [silent, answered, idle, connection] = [(17, 1), (17, 2), (17, 3), (6, 1)];
    all.into_iter().for_each(reply);
    send(idle);
    for _ in 0..10 {
        reply(answered);
        assert_eq!([silent, answered, connection].map(send), [SECOND; 3].map(Action::Send));
        arrivals.age();
    }
    assert_eq!(all.map(send), [PEER, SECOND, SECOND, SECOND].map(Action::Send));
}
