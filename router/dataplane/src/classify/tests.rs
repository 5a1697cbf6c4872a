//! Checks the decisions on hand-made frames of every kind, and on arbitrary bytes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use proptest::prelude::*;
use weft_crypto::{Identity, PeerName, ReceiverIndex, Role, SessionKeys, Suite};
use weft_layout::mac_for;

use super::*;
use crate::{PathSize, PeerPath, RangeHop, TablesSpec};

mod crowds;
mod outside;

const LOCAL: [u8; 4] = [10, 32, 0, 1];
const OTHER_LOCAL: [u8; 4] = [10, 32, 0, 2];
const REMOTE: [u8; 4] = [10, 40, 0, 1];
const NOBODY: [u8; 4] = [10, 47, 0, 1];
const OUTSIDE: [u8; 4] = [198, 51, 100, 1];
const ZERO: [u8; 4] = [0; 4];
const LOCAL_V6: &str = "fd00::1";
const REMOTE_V6: &str = "fd00::8000:1";
const NOBODY_V6: &str = "fd00::f000:1";
const LINK_LOCAL: &str = "fe80::1";
const BROADCAST: [u8; 6] = [0xff; 6];
const PEER: PeerSlot = PeerSlot(0);

#[test]
fn unicast_follows_the_route_of_its_destination() {
    let cases = [
        (LOCAL, REMOTE, Action::Send(PEER)),
        (LOCAL, OTHER_LOCAL, Action::Drop(DropReason::Local)),
        (LOCAL, NOBODY, Action::Drop(DropReason::Unreachable)),
        (LOCAL, OUTSIDE, Action::Drop(DropReason::NoRoute)),
        (OUTSIDE, REMOTE, Action::Send(PEER)),
        (REMOTE, LOCAL, Action::Drop(DropReason::Spoofed)),
        (REMOTE, REMOTE, Action::Drop(DropReason::Spoofed)),
    ];
    for (from, to, expected) in cases {
        let frame = ipv4(from, to, [0x02; 6]);
        assert_eq!(classify(&frame, &tables()), expected, "{from:?} to {to:?}");
    }
    let cases = [
        (REMOTE_V6, Action::Send(PEER)),
        (LOCAL_V6, Action::Drop(DropReason::Local)),
        (NOBODY_V6, Action::Drop(DropReason::Unreachable)),
        ("2001:db8::1", Action::Drop(DropReason::NoRoute)),
    ];
    for (to, expected) in cases {
        let frame = ipv6(LOCAL_V6, to, [0x02; 6], &[17, 0], &[0; 8]);
        assert_eq!(classify(&frame, &tables()), expected, "{to}");
    }
}

#[test]
fn a_pod_can_be_a_gateway() {
    let through = |mac| classify(&ipv4(LOCAL, OUTSIDE, mac), &tables());
    assert_eq!(through(mac(REMOTE)), Action::Send(PEER));
    assert_eq!(through(mac(OTHER_LOCAL)), Action::Drop(DropReason::Local));
    let frame = ipv6("fe80::2", LINK_LOCAL, mac(REMOTE), &[17, 0], &[0; 8]);
    assert_eq!(classify(&frame, &tables()), Action::Send(PEER));
    let other = ethernet(mac(REMOTE), [0x88, 0xb5], &[1, 2, 3]);
    assert_eq!(classify(&other, &tables()), Action::Send(PEER));
}

#[test]
fn multicast_goes_to_group_members_and_broadcast_to_all_peers() {
    let multicast = [0x01, 0x00, 0x5e, 1, 2, 3];
    let to_group = |group: &str| Action::Multicast(group.parse().unwrap());
    for (frame, expected) in [
        (ipv4(LOCAL, [239, 1, 2, 3], multicast), to_group("239.1.2.3")),
        (ipv6(LINK_LOCAL, "ff02::fb", [0x33; 6], &[17, 0], &[0; 8]), to_group("ff02::fb")),
        // The IP address decides, whatever the MAC address is.
        (ipv4(LOCAL, [239, 1, 2, 3], BROADCAST), to_group("239.1.2.3")),
        (ipv4(LOCAL, [224, 0, 0, 251], [0x01, 0x00, 0x5e, 0, 0, 0xfb]), to_group("224.0.0.251")),
        (ipv4(LOCAL, [224, 0, 0, 1], [0x01, 0x00, 0x5e, 0, 0, 1]), Action::Flood),
        (ipv6(LINK_LOCAL, "ff02::1", [0x33; 6], &[17, 0], &[0; 8]), Action::Flood),
        (ipv4(LOCAL, [255; 4], BROADCAST), Action::Flood),
        (ipv4(ZERO, [255; 4], BROADCAST), Action::Flood),
        (ethernet(BROADCAST, [0x88, 0xb5], &[]), Action::Flood),
    ] {
        assert_eq!(classify(&frame, &tables()), expected, "{frame:02x?}");
    }
    let spoofed = ipv4(REMOTE, [239, 1, 2, 3], multicast);
    assert_eq!(classify(&spoofed, &tables()), Action::Drop(DropReason::Spoofed));
}

#[test]
fn membership_reports_do_not_cross_the_mesh() {
    let mut igmp = ipv4(LOCAL, [224, 0, 0, 22], [0x01, 0x00, 0x5e, 0, 0, 22]);
    igmp[23] = 2;
    let mld = |kind| {
        let message = [58, 0, 5, 2, 0, 0, 1, 0, kind, 0, 0, 0, 0, 0, 0, 0];
        ipv6(LINK_LOCAL, "ff02::16", [0x33, 0x33, 0, 0, 0, 22], &[0, 1], &message)
    };
    for frame in [igmp, mld(130), mld(131), mld(132), mld(143)] {
        assert_eq!(classify(&frame, &tables()), Action::Membership, "{frame:02x?}");
        let mut from_peer = frame;
        // A source address outside the ranges, which any peer may use.
        if from_peer[12] == 0x08 {
            from_peer[26..30].copy_from_slice(&ZERO);
        }
        assert_eq!(admit(&from_peer, Some(PEER), &tables()), Err(DropReason::Membership));
    }
}

#[test]
fn arp_requests_are_answered_only_for_remote_addresses() {
    let request = |sender: [u8; 4], target: [u8; 4]| ArpRequest {
        sender_mac: Mac::new(mac(LOCAL)),
        sender: sender.into(),
        target: target.into(),
    };
    let cases = [
        (LOCAL, REMOTE, Action::AnswerArp(request(LOCAL, REMOTE))),
        (OUTSIDE, REMOTE, Action::AnswerArp(request(OUTSIDE, REMOTE))),
        // The sender checks whether the address is in use (RFC 5227).
        (ZERO, REMOTE, Action::AnswerArp(request(ZERO, REMOTE))),
        (ZERO, LOCAL, Action::Drop(DropReason::Gratuitous)),
        (LOCAL, OTHER_LOCAL, Action::Drop(DropReason::Gratuitous)),
        (LOCAL, LOCAL, Action::Drop(DropReason::Gratuitous)),
        (NOBODY, NOBODY, Action::Drop(DropReason::Gratuitous)),
        (LOCAL, NOBODY, Action::Drop(DropReason::Unreachable)),
        (LOCAL, OUTSIDE, Action::Flood),
        (OUTSIDE, OUTSIDE, Action::Flood),
        (REMOTE, LOCAL, Action::Drop(DropReason::Spoofed)),
        (REMOTE, REMOTE, Action::Drop(DropReason::Spoofed)),
    ];
    for (sender, target, expected) in cases {
        for to in [BROADCAST, mac(REMOTE)] {
            // Linux sends further requests to a known neighbour by unicast.
            if to == BROADCAST || expected != Action::Flood {
                let frame = arp(1, sender, target, to);
                assert_eq!(classify(&frame, &tables()), expected, "{sender:?} asks for {target:?}");
            }
        }
    }
    let reply = arp(2, OUTSIDE, REMOTE, mac(REMOTE));
    assert_eq!(
        classify(&reply, &tables()),
        Action::Send(PEER),
        "a reply reaches the sender of the request"
    );
}

#[test]
fn neighbour_solicitations_are_answered_only_for_remote_addresses() {
    let group = [0x33, 0x33, 0xff, 0, 0, 1];
    let request = |sender: &str| {
        Action::AnswerNeighbour(Solicitation {
            sender_mac: Mac::new(mac(LOCAL)),
            sender: sender.parse().unwrap(),
            target: REMOTE_V6.parse().unwrap(),
        })
    };
    let cases = [
        (LOCAL_V6, REMOTE_V6, request(LOCAL_V6)),
        (LINK_LOCAL, REMOTE_V6, request(LINK_LOCAL)),
        ("::", REMOTE_V6, request("::")),
        ("::", LOCAL_V6, Action::Drop(DropReason::Gratuitous)),
        (LOCAL_V6, NOBODY_V6, Action::Drop(DropReason::Unreachable)),
        (LOCAL_V6, LINK_LOCAL, Action::Flood),
        (REMOTE_V6, LOCAL_V6, Action::Drop(DropReason::Spoofed)),
    ];
    for (sender, target, expected) in cases {
        let frame = neighbour(135, sender, target, group);
        assert_eq!(classify(&frame, &tables()), expected, "{sender} asks for {target}");
    }
    let all = [0x33, 0x33, 0, 0, 0, 1];
    let advertised = |target| classify(&neighbour(136, LINK_LOCAL, target, all), &tables());
    assert_eq!(advertised(LOCAL_V6), Action::Drop(DropReason::Gratuitous));
    assert_eq!(advertised(REMOTE_V6), Action::Drop(DropReason::Spoofed));
    assert_eq!(advertised(LINK_LOCAL), Action::Flood);
}

#[test]
fn router_discovery_is_dropped_behind_any_extension_headers() {
    let all = [0x33, 0x33, 0, 0, 0, 1];
    let message = |kind| [kind, 0, 0, 0, 64, 0, 0, 0];
    for kind in [133, 134, 137] {
        let wrapped: [(u8, Vec<u8>); 5] = [
            (58, vec![]),
            (0, vec![58, 0, 1, 4, 0, 0, 0, 0]),
            (60, [&[43, 0, 1, 4, 0, 0, 0, 0], &[58, 0, 0, 0, 0, 0, 0, 0][..]].concat()),
            (44, vec![58, 0, 0, 1, 0, 0, 0, 9]),
            (51, vec![58, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
        ];
        for (next, mut extensions) in wrapped {
            extensions.extend_from_slice(&message(kind));
            for to in [all, mac(REMOTE)] {
                let frame = ipv6(LINK_LOCAL, "ff02::1", to, &[next, 255], &extensions);
                let dropped = DropReason::RouterDiscovery;
                assert_eq!(classify(&frame, &tables()), Action::Drop(dropped), "{kind} in {next}");
                assert_eq!(admit(&frame, Some(PEER), &tables()), Err(dropped));
            }
        }
    }
    // A chain of extension headers without a visible end is rejected. A later fragment has no header to check.
    let endless = [0, 0, 1, 4, 0, 0, 0, 0].repeat(9);
    let frame = ipv6(LOCAL_V6, "ff02::1", all, &[0, 255], &endless);
    assert_eq!(classify(&frame, &tables()), Action::Drop(DropReason::Malformed));
    let later = ipv6(LOCAL_V6, REMOTE_V6, [2; 6], &[44, 64], &[58, 0, 0, 8, 0, 0, 0, 9, 134, 0]);
    assert_eq!(classify(&later, &tables()), Action::Send(PEER));
}

#[test]
fn unsupported_and_malformed_frames_are_dropped_in_both_directions() {
    let stp = ethernet([0x01, 0x80, 0xc2, 0, 0, 0], [0, 38], &[0x42; 38]);
    let tagged = ethernet(BROADCAST, [0x81, 0x00], &[0, 0, 0x08, 0]);
    let short_ipv4 = ethernet(BROADCAST, [0x08, 0x00], &[0x45; 19]);
    let no_ipv4 = ethernet(BROADCAST, [0x08, 0x00], &[0x65; 20]);
    let no_ipv6 = ethernet(BROADCAST, [0x86, 0xdd], &[0x45; 40]);
    let cases = [
        (stp, DropReason::LinkControl),
        (tagged, DropReason::Vlan),
        (short_ipv4, DropReason::Malformed),
        (no_ipv4, DropReason::Malformed),
        (no_ipv6, DropReason::Malformed),
        (vec![0xff; 13], DropReason::Malformed),
        (vec![], DropReason::Malformed),
    ];
    for (frame, reason) in cases {
        assert_eq!(classify(&frame, &tables()), Action::Drop(reason), "{frame:02x?}");
        assert_eq!(admit(&frame, Some(PEER), &tables()), Err(reason), "{frame:02x?}");
    }
}

#[test]
fn confined_peer_cannot_send_from_addresses_outside_the_mesh() {
    let tables = Tables::new(TablesSpec { confined: [PEER].into(), ..spec() });
    let outcome = |frame: &[u8]| admit(frame, Some(PEER), &tables).is_ok();
    for (source, passes) in [(REMOTE, true), (ZERO, true), (OUTSIDE, false)] {
        assert_eq!(outcome(&ipv4(source, LOCAL, mac(LOCAL))), passes, "IP of {source:?}");
        assert_eq!(outcome(&arp(2, source, LOCAL, mac(LOCAL))), passes, "ARP of {source:?}");
    }
    for (source, passes) in [(REMOTE_V6, true), (LINK_LOCAL, true), ("2001:db8::7", false)] {
        assert_eq!(
            outcome(&ipv6(source, LOCAL_V6, mac(LOCAL), &[17, 0], &[0; 8])),
            passes,
            "{source}"
        );
    }
}

#[test]
fn peer_can_only_send_from_its_own_addresses() {
    let cases = [
        (REMOTE, Ok(())),
        (OUTSIDE, Ok(())),
        (ZERO, Ok(())),
        (LOCAL, Err(DropReason::Spoofed)),
        (NOBODY, Err(DropReason::Spoofed)),
    ];
    for (source, expected) in cases {
        let outcome = |frame: &[u8]| admit(frame, Some(PEER), &tables()).map(|_| ());
        assert_eq!(outcome(&ipv4(source, LOCAL, mac(LOCAL))), expected, "IP of {source:?}");
        assert_eq!(outcome(&arp(1, source, LOCAL, BROADCAST)), expected, "ARP of {source:?}");
        assert_eq!(outcome(&arp(2, source, LOCAL, mac(LOCAL))), expected, "ARP of {source:?}");
    }
    let remote = ipv4(REMOTE, LOCAL, mac(LOCAL));
    for other in [None, Some(PeerSlot(1))] {
        assert_eq!(admit(&remote, other, &tables()), Err(DropReason::Spoofed));
    }
    let advertised =
        |source, target| admit(&neighbour(136, source, target, mac(LOCAL)), Some(PEER), &tables());
    assert_eq!(advertised(REMOTE_V6, LOCAL_V6), Err(DropReason::Spoofed));
    assert!(advertised(REMOTE_V6, REMOTE_V6).is_ok());
    assert_eq!(advertised(LOCAL_V6, REMOTE_V6), Err(DropReason::Spoofed));
    // Link-local addresses that are derived from the MAC addresses of REMOTE and LOCAL.
    for (source, expected) in [
        ("fe80::858:aff:fe28:1", Ok(())),
        ("fe80::858:aff:fe20:1", Err(DropReason::Spoofed)),
        (LINK_LOCAL, Ok(())),
    ] {
        let frame = ipv6(source, LOCAL_V6, mac(LOCAL), &[17, 0], &[0; 8]);
        assert_eq!(admit(&frame, Some(PEER), &tables()).map(|_| ()), expected, "{source}");
    }
}

#[test]
fn destination_mac_is_replaced_with_the_actual_one() {
    let own = Mac::new(mac(LOCAL));
    let v6 = |to, mac| ipv6(REMOTE_V6, to, mac, &[17, 64], &[0; 8]);
    let derived = mac_for(LOCAL_V6.parse().unwrap());
    assert_ne!(derived, own);
    assert_eq!(admit(&v6(LOCAL_V6, derived.octets()), Some(PEER), &tables()), Ok(Some(own)));
    assert_eq!(admit(&v6("fd00::2", derived.octets()), Some(PEER), &tables()), Ok(None));
    assert_eq!(admit(&v6(LOCAL_V6, BROADCAST), Some(PEER), &tables()), Ok(None));
    assert_eq!(admit(&ipv4(REMOTE, LOCAL, mac(LOCAL)), Some(PEER), &tables()), Ok(Some(own)));
}

#[test]
fn packets_to_a_node_without_a_session_wait() {
    let mut spec = spec();
    spec.routes.iter_mut().filter(|route| route.to == Hop::Peer(PEER)).for_each(|route| {
        route.to = Hop::Awaited(0);
    });
    let awaited = |names: Vec<PeerName>| Tables::new(TablesSpec { awaited: names, ..spec.clone() });
    let tables = awaited(vec![Identity::from_seed([1; 32]).name()]);
    assert_eq!(classify(&ipv4(LOCAL, REMOTE, mac(REMOTE)), &tables), Action::Hold(0));
    let question = classify(&arp(1, LOCAL, REMOTE, BROADCAST), &tables);
    assert!(matches!(question, Action::AnswerArp(_)), "{question:?}");
    let from_peer = ipv4(REMOTE, LOCAL, mac(LOCAL));
    assert_eq!(classify(&from_peer, &tables), Action::Drop(DropReason::Spoofed));
    // The peer may have tested the path first. Its packets are accepted, but not those of others in its name.
    assert!(admit(&from_peer, Some(PEER), &tables).is_ok());
    let other = awaited(vec![Identity::from_seed([2; 32]).name()]);
    assert_eq!(admit(&from_peer, Some(PEER), &other), Err(DropReason::Spoofed));
    let without_node = classify(&ipv4(LOCAL, REMOTE, mac(REMOTE)), &awaited(Vec::new()));
    assert_eq!(without_node, Action::Drop(DropReason::Unreachable));
}

#[test]
fn route_to_a_slot_without_a_peer_is_unreachable() {
    let mut spec = spec();
    spec.peers.clear();
    let tables = Tables::new(spec);
    assert_eq!(tables.hop(REMOTE.into()), Some(Hop::Unreachable));
    assert_eq!(tables.hop(OUTSIDE.into()), None);
    assert_eq!(Tables::empty().hop(REMOTE.into()), None);
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(frame in prop::collection::vec(any::<u8>(), 0..200)) {
        classify(&frame, &tables());
        let _ = admit(&frame, Some(PEER), &tables());
    }

    /// Random bytes seldom have a known EtherType, so these frames start out valid and are then damaged.
    #[test]
    fn damaged_frames_do_not_panic(
        which in 0usize..6,
        changes in prop::collection::vec((0usize..100, any::<u8>()), 0..6),
        len in 0usize..120,
    ) {
        let group = [0x33, 0x33, 0xff, 0, 0, 1];
        let mut frame = match which {
            0 => ipv4(LOCAL, REMOTE, [2; 6]),
            1 => arp(1, LOCAL, REMOTE, BROADCAST),
            2 => neighbour(135, LOCAL_V6, REMOTE_V6, group),
            3 => ipv6(LOCAL_V6, REMOTE_V6, [2; 6], &[0, 64], &[60, 0, 1, 4, 0, 0, 0, 0, 58, 1]),
            4 => ipv6(LOCAL_V6, REMOTE_V6, [2; 6], &[44, 64], &[58, 0, 0, 1, 0, 0, 0, 9, 134]),
            _ => ethernet(BROADCAST, [0x88, 0xb5], &[0; 20]),
        };
        for (at, byte) in changes {
            if let Some(place) = frame.get_mut(at) {
                *place = byte;
            }
        }
        frame.truncate(len);
        let action = classify(&frame, &tables());
        if frame.len() < 14 {
            prop_assert_eq!(action, Action::Drop(DropReason::Malformed));
        }
        let _ = admit(&frame, Some(PEER), &tables());
    }
}

/// Returns tables with one peer, which owns 10.40.0.0 to 10.46.255.255 and fd00::8000:0 to fd00::efff:ffff.
fn spec() -> TablesSpec {
    let keys = SessionKeys::derive(&[1; 32], Role::Client);
    let route = |start: &str, end: &str, to| RangeHop {
        start: start.parse().unwrap(),
        end: end.parse().unwrap(),
        to,
    };
    let own = Mac::new(mac(LOCAL));
    TablesSpec {
        routes: vec![
            route("10.32.0.0", "10.39.255.255", Hop::Local),
            route("10.40.0.0", "10.46.255.255", Hop::Peer(PEER)),
            route("fd00::", "fd00::7fff:ffff", Hop::Local),
            route("fd00::8000:0", "fd00::efff:ffff", Hop::Peer(PEER)),
        ],
        peers: vec![PeerPath {
            name: Identity::from_seed([1; 32]).name(),
            sealer: Arc::new(keys.sealer(ReceiverIndex(1), Suite::ChaCha20Poly1305)),
            path: weft_forwarding::Path::Direct(
                std::net::SocketAddr::from(([192, 0, 2, 1], 6783)).into(),
            ),
            outer: Default::default(),
            size: PathSize::default(),
            traffic: Arc::default(),
        }],
        sessions: vec![],
        local: vec![(LOCAL.into(), own), (LOCAL_V6.parse().unwrap(), own)],
        ranges: vec!["10.32.0.0/12".parse().unwrap(), "fd00::/96".parse().unwrap()],
        ..TablesSpec::default()
    }
}

fn tables() -> Tables {
    Tables::new(spec())
}

fn mac(ip: [u8; 4]) -> [u8; 6] {
    mac_for(IpAddr::from(ip)).octets()
}

/// Returns a frame from the local Pod.
fn ethernet(to: [u8; 6], ethertype: [u8; 2], payload: &[u8]) -> Vec<u8> {
    [&to, &mac(LOCAL), &ethertype[..], payload].concat()
}

fn ipv4(from: [u8; 4], to: [u8; 4], to_mac: [u8; 6]) -> Vec<u8> {
    let mut packet = [0x45, 0, 0, 20, 0, 0, 0, 0, 64, 17, 0, 0].to_vec();
    packet.extend(Ipv4Addr::from(from).octets());
    packet.extend(Ipv4Addr::from(to).octets());
    ethernet(to_mac, [0x08, 0x00], &packet)
}

/// Returns a frame with an IPv6 packet. `next` is the next header and the hop limit.
fn ipv6(from: &str, to: &str, to_mac: [u8; 6], next: &[u8; 2], payload: &[u8]) -> Vec<u8> {
    let len = u16::try_from(payload.len()).unwrap().to_be_bytes();
    let mut packet = [&[0x60, 0, 0, 0], &len[..], next].concat();
    for ip in [from, to] {
        packet.extend(ip.parse::<Ipv6Addr>().unwrap().octets());
    }
    packet.extend_from_slice(payload);
    ethernet(to_mac, [0x86, 0xdd], &packet)
}

fn arp(operation: u8, sender: [u8; 4], target: [u8; 4], to_mac: [u8; 6]) -> Vec<u8> {
    let head = [0, 1, 0x08, 0, 6, 4, 0, operation];
    ethernet(to_mac, [0x08, 0x06], &[&head[..], &mac(LOCAL), &sender, &[0; 6], &target].concat())
}

/// Returns a neighbour solicitation or advertisement.
fn neighbour(kind: u8, from: &str, target: &str, to_mac: [u8; 6]) -> Vec<u8> {
    let target = target.parse::<Ipv6Addr>().unwrap().octets();
    let message = [&[kind, 0, 0, 0, 0, 0, 0, 0], &target[..]].concat();
    ipv6(from, "ff02::1:ff00:1", to_mac, &[58, 255], &message)
}
