//! Checks two data planes on two hosts, end to end: with real TAPs, real sockets and real pings.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::sync::{Arc, mpsc};

use weft_crypto::{HEADER_LEN, Sealer, Suite, TAG_LEN};
use weft_dataplane::{DataEvent, DropReason, Tables, Tunnel};
use weft_forwarding::{Arrival, Path, ProbeKind, pod_mtu};
use weft_layout::mac_for;

use crate::lab::{
    DataplaneHost, THIRD_IP, THIRD_SESSION, Workers, hosts_with, ip, name, spec, third_keys, until,
};

#[test]
#[ignore = "needs root"]
fn pods_stay_connected_while_invalid_and_replayed_packets_are_dropped() {
    let [a, b] = hosts_with(Workers::ByProcessor);
    a.ping(&format!("-c 3 -i 0.2 -W 5 {}", b.v4));
    a.ping(&format!("-c 3 -i 0.2 -W 5 {}", b.v6));
    b.ping(&format!("-c 1 -W 5 -s 8000 {}", a.v4));
    assert!(a.counters().arp_answered >= 1);
    assert!(a.counters().nd_answered >= 1);

    let before = b.counters();
    let sent = send_garbage(&a, &b);
    until("garbage is counted", || {
        let drops = b.counters().drops;
        let by_reason = [DropReason::BadHeader, DropReason::UnknownSession, DropReason::Forged]
            .map(|reason| drops.get(reason) - before.drops.get(reason));
        by_reason.iter().sum::<u64>() == sent && by_reason.iter().all(|count| *count > 0)
    });
    a.ping(&format!("-c 3 -i 0.2 -W 5 {}", b.v4));

    let pod = Pod::at(&b);
    let packet = sealed(&third_sealer(), &pod.third_frame(THIRD_IP));
    for _ in 0..3 {
        send(&a, &b, &packet);
    }
    until("two replays are counted", || b.drops(DropReason::Replayed) == 2);
    assert_eq!(pod.received(), 1, "only the first one is accepted");
    a.ping(&format!("-c 1 -W 5 {}", b.v4));
}

#[test]
#[ignore = "needs root"]
fn member_can_only_send_from_its_own_addresses() {
    let [a, b] = hosts_with(Workers::ByProcessor);
    let (sealer, pod) = (third_sealer(), Pod::at(&b));
    // The source addresses belong to host A's Pod, to B's own Pod, and to nobody.
    for (source, counted) in [([10, 32, 0, 1], 1), ([10, 40, 0, 1], 2), ([10, 47, 0, 1], 3)] {
        send(&a, &b, &sealed(&sealer, &pod.third_frame(source)));
        until("a spoofed frame is counted", || b.drops(DropReason::Spoofed) == counted);
    }
    let mut packet = plain_packet(&pod.third_frame(THIRD_IP));
    packet[HEADER_LEN + 2] = 1; // The segmentation type of the virtio-net header: TCP over IPv4.
    sealer.seal(&mut packet).unwrap();
    send(&a, &b, &packet);
    until("a header with segmentation is counted", || b.drops(DropReason::Offload) == 1);
    send(&a, &b, &sealed(&sealer, &pod.third_frame(THIRD_IP)));
    until("the valid frame arrives", || pod.received() == 1);
}

#[test]
#[ignore = "needs root"]
fn multicast_reaches_the_other_host_once() {
    let [a, b] = hosts_with(Workers::ByProcessor);
    let group = Ipv4Addr::new(239, 1, 2, 3);
    let v4 = |host: &DataplaneHost| host.v4.to_string().parse::<Ipv4Addr>().unwrap();
    let listener = b
        .netns
        .run(|| {
            let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
            socket.join_multicast_v4(&group, &v4(&b)).unwrap();
            socket.set_read_timeout(Some(std::time::Duration::from_secs(10))).unwrap();
            socket
        })
        .unwrap();
    let port = listener.local_addr().unwrap().port();
    let sender = a.netns.run(|| UdpSocket::bind((v4(&a), 0)).unwrap()).unwrap();
    for text in ["first", "second"] {
        sender.send_to(text.as_bytes(), (group, port)).unwrap();
        let mut buffer = [0; 16];
        let (len, from) = listener.recv_from(&mut buffer).expect("the datagram comes within 10 s");
        assert_eq!((&buffer[..len], from.ip()), (text.as_bytes(), a.v4));
    }
    assert!(a.counters().flooded >= 2);
}

#[test]
#[ignore = "needs root"]
fn kernel_reports_its_groups_at_once_and_after_a_query() {
    let [a, _b] = hosts_with(Workers::ByProcessor);
    let groups = ["239.1.2.3", "ff05::1:3"].map(|group| group.parse().unwrap());
    let sockets = a.netns.run(|| {
        let (v4, v6) = (UdpSocket::bind("0.0.0.0:0").unwrap(), UdpSocket::bind("[::]:0").unwrap());
        v4.join_multicast_v4(&Ipv4Addr::new(239, 1, 2, 3), &Ipv4Addr::UNSPECIFIED).unwrap();
        v6.join_multicast_v6(&"ff05::1:3".parse().unwrap(), 0).unwrap();
        (v4, v6)
    });
    let all_reported = || {
        let joined = RefCell::new(BTreeSet::new());
        until("both groups are reported", || {
            joined.borrow_mut().extend(a.dataplane.take_group_reports().joined);
            groups.iter().all(|group| joined.borrow().contains(group))
        });
    };
    all_reported();
    let events = a.events.lock().unwrap();
    assert!(events.iter().any(|event| matches!(event, DataEvent::GroupsReported)));
    drop(events);
    // The kernel repeats its report within a second or two. Only a reply to a query arrives each time.
    for _ in 0..5 {
        a.dataplane.query_groups();
        all_reported();
    }
    drop(sockets);
    until("the groups are left", || a.dataplane.take_group_reports().left);
}

#[test]
#[ignore = "needs root"]
fn probes_are_reported_with_their_source() {
    let [a, b] = hosts_with(Workers::ByProcessor);
    assert!(a.dataplane.probe(name(1), &Path::Direct(b.underlay.into()), 42, ProbeKind::Normal));
    until("the reply comes", || {
        a.events.lock().unwrap().iter().any(
            |event| matches!(event, DataEvent::ProbeReply { peer, token: 42, .. } if *peer == name(1)),
        )
    });
    let source_changes = |host: &DataplaneHost| {
        let events = host.events.lock().unwrap();
        let changes =
            events.iter().filter(|event| matches!(event, DataEvent::SourceChanged { .. }));
        changes.count()
    };
    assert_eq!((source_changes(&a), source_changes(&b)), (1, 1), "an address is reported once");
    until("the reply is counted", || b.counters().probes_answered == 1);
    assert!(a.dataplane.probe(name(1), &Path::Direct(b.underlay.into()), 44, ProbeKind::Urgent));
    let probed = |urgent| {
        let events = b.events.lock().unwrap();
        let mut probes = events.iter().filter(|event| {
            matches!(event, DataEvent::ProbeRequest { peer, via: Arrival::Direct(pair), kind }
                if *peer == name(0) && pair.remote == a.underlay && (*kind == ProbeKind::Urgent) == urgent)
        });
        probes.next().is_some()
    };
    until("both probes are reported", || probed(false) && probed(true));
    assert_eq!(a.counters().probes_sent, 2);
    assert!(
        !a.dataplane.probe(name(9), &Path::Direct(b.underlay.into()), 1, ProbeKind::Normal),
        "no peer has this name"
    );
    // A probe for the right peer at the wrong address gets no reply.
    let before = a.drops(DropReason::UnknownSession);
    assert!(a.dataplane.probe(name(1), &Path::Direct(a.underlay.into()), 43, ProbeKind::Normal));
    until("the stray probe is counted", || a.drops(DropReason::UnknownSession) == before + 1);
}

#[test]
#[ignore = "needs root"]
fn reply_reports_how_many_packets_are_missing() {
    let [a, b] = hosts_with(Workers::ByProcessor);
    let missing = |token: u32| {
        assert!(a.dataplane.probe(
            name(1),
            &Path::Direct(b.underlay.into()),
            token,
            ProbeKind::Normal
        ));
        let mut reported = None;
        until("the reply comes", || {
            reported = a.events.lock().unwrap().iter().find_map(|event| match event {
                DataEvent::ProbeReply { token: of, missing, .. } if *of == token => Some(*missing),
                _ => None,
            });
            reported.is_some()
        });
        reported.unwrap()
    };
    a.ping(&format!("-c 3 -i 0.2 -W 5 {}", b.v4));
    assert_eq!(missing(1), 0);
    // Host B loses the session for a moment.
    let tables = b.tables.load_full();
    b.tables.store(Arc::new(Tables::empty()));
    let socket = a.netns.run(|| UdpSocket::bind((a.v4, 0)).unwrap()).unwrap();
    for _ in 0..5 {
        socket.send_to(&[0; 100], (b.v4, 9)).unwrap();
    }
    until("the packets are dropped", || b.drops(DropReason::UnknownSession) >= 5);
    b.tables.store(tables);
    // The kernel may have sent packets of its own.
    let lost = missing(2);
    assert!((5..10).contains(&lost), "{lost}");
    // Lost probes do not count.
    assert!(a.dataplane.probe(name(1), &Path::Direct(a.underlay.into()), 3, ProbeKind::Normal));
    assert_eq!(missing(4), lost);
}

#[test]
#[ignore = "needs root"]
fn packets_use_the_control_connection_if_the_tables_say_so() {
    let [a, b] = hosts_with(Workers::ByProcessor);
    let underlays = [a.underlay, b.underlay];
    for (index, host, other) in [(0, &a, &b), (1, &b, &a)] {
        let receiver = other.dataplane.tunnel_receiver();
        let into = Tunnel::new(move |packet| {
            receiver.deliver(packet.to_vec());
            true
        });
        let mut tables = spec(index, underlays);
        tables.peers[0].path = Path::Tunnel;
        tables.tunnels = vec![(tables.peers[0].name, into)];
        host.tables.store(Arc::new(Tables::new(tables)));
    }
    a.ping(&format!("-c 3 -i 0.2 -W 5 {}", b.v4));
    a.ping(&format!("-c 1 -W 5 -s 8000 {}", b.v6));
    assert!(a.dataplane.probe(name(1), &Path::Tunnel, 42, ProbeKind::Urgent));
    let seen = |host: &DataplaneHost, what: fn(&DataEvent) -> bool| {
        host.events.lock().unwrap().iter().any(what)
    };
    until("the reply arrives inside the control connection", || {
        seen(
            &a,
            |event| matches!(event, DataEvent::ProbeReply { peer, token: 42, .. } if *peer == name(1)),
        )
    });
    assert!(seen(
        &b,
        |event| matches!(event, DataEvent::ProbeRequest { peer, via: Arrival::Tunnel, kind: ProbeKind::Urgent }
            if *peer == name(0))
    ));
    for host in [&a, &b] {
        assert!(
            !seen(host, |event| matches!(event, DataEvent::SourceChanged { .. })),
            "no packet came over the underlay"
        );
    }

    let mut full = spec(0, underlays);
    full.peers[0].path = Path::Tunnel;
    full.tunnels = vec![(full.peers[0].name, Tunnel::new(|_| false))];
    a.tables.store(Arc::new(Tables::new(full)));
    assert!(!a.dataplane.probe(name(1), &Path::Tunnel, 43, ProbeKind::Normal));
    assert_eq!(a.drops(DropReason::TunnelFull), 1);
}

#[test]
#[ignore = "needs root"]
fn probes_of_an_avoided_tunnel_get_no_reply() {
    let [a, b] = hosts_with(Workers::ByProcessor);
    let receiver = b.dataplane.tunnel_receiver();
    let (sender, replies) = mpsc::channel();
    let into_b = Tunnel::new(move |packet| {
        receiver.deliver(packet.to_vec());
        true
    });
    let from_b = Tunnel::new(move |_| sender.send(()).is_ok());
    let store = |index, host: &DataplaneHost, tunnel: &Tunnel, is_avoided| {
        let mut tables = spec(index, [a.underlay, b.underlay]);
        tables.peers[0].outer.avoided.has_tunnel = is_avoided;
        tables.tunnels = vec![(tables.peers[0].name, tunnel.clone())];
        host.tables.store(Arc::new(Tables::new(tables)));
    };
    store(0, &a, &into_b, false);
    for (is_avoided, expected) in [(false, 1), (true, 0)] {
        store(1, &b, &from_b, is_avoided);
        b.events.lock().unwrap().clear();
        assert!(a.dataplane.probe(name(1), &Path::Tunnel, 42, ProbeKind::Normal));
        // The event follows the reply.
        until("the probe arrives", || {
            b.events.lock().unwrap().iter().any(|it| matches!(it, DataEvent::ProbeRequest { .. }))
        });
        assert_eq!(replies.try_iter().count(), expected, "avoided: {is_avoided}");
    }
}

#[test]
#[ignore = "needs root"]
fn packets_of_a_removed_session_are_dropped() {
    let [a, b] = hosts_with(Workers::ByProcessor);
    a.ping(&format!("-c 1 -W 5 {}", b.v4));
    let underlays = [a.underlay, b.underlay];
    let mut without = spec(1, underlays);
    without.sessions.clear();
    b.tables.store(Arc::new(Tables::new(without)));
    let before = b.drops(DropReason::UnknownSession);
    assert!(a.dataplane.probe(name(1), &Path::Direct(b.underlay.into()), 1, ProbeKind::Normal));
    until("its packets are dropped", || b.drops(DropReason::UnknownSession) > before);
    let old = Arc::downgrade(&a.tables.load_full());
    a.tables.store(Arc::new(Tables::empty()));
    until("an idle worker releases the old tables", || old.strong_count() == 0);
}

#[test]
#[ignore = "needs root"]
fn shutdown_removes_the_tap_and_a_lost_device_is_reported() {
    let [a, b] = hosts_with(Workers::ByProcessor);
    let DataplaneHost { netns, dataplane, .. } = a;
    dataplane.shutdown();
    netns.run(|| until("the TAP is gone", || !ip("link").contains("weft-tap"))).unwrap();
    b.netns.run(|| ip("link del weft-tap")).unwrap();
    until("the failure is reported", || {
        let events = b.events.lock().unwrap();
        events.iter().any(|event| matches!(event, DataEvent::DeviceLost))
    });
}

#[test]
#[ignore = "needs root"]
fn packet_longer_than_the_path_mtu_is_counted() {
    let [a, b] = hosts_with(Workers::ByProcessor);
    let whole = usize::try_from(pod_mtu(1500, a.underlay.ip()).unwrap()).unwrap();
    [&a, &b]
        .iter()
        .for_each(|host| drop(host.netns.run(|| ip("link set weft-tap mtu 1500")).unwrap()));
    // Only host A sends the compact form.
    for (from, to, fits) in [(&a, &b, 1500 - 60), (&b, &a, whole)] {
        let [sender, receiver] = [from, to]
            .map(|host| host.netns.run(|| UdpSocket::bind((host.v4, 0)).unwrap()).unwrap());
        receiver.set_nonblocking(true).unwrap();
        // The headers have 28 bytes.
        let send =
            |len| sender.send_to(&vec![0; len - 28], receiver.local_addr().unwrap()).unwrap();
        send(fits);
        until("the longest packet arrives", || {
            receiver.recv(&mut [0; 1500]).ok() == Some(fits - 28)
        });
        assert_eq!(from.drops(DropReason::TooBig), 0);
        send(fits + 1);
        until("the packet is counted", || from.drops(DropReason::TooBig) == 1);
    }
}

/// Sends 1,000 invalid datagrams to the data socket, and returns their number.
fn send_garbage(a: &DataplaneHost, b: &DataplaneHost) -> u64 {
    let mut random = 0x2545_f491_4f6c_dd1d_u64;
    let mut next = || {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        random.to_le_bytes()
    };
    for number in 0..1000_usize {
        let mut datagram: Vec<u8> = (0..number % 200).flat_map(|_| next()).collect();
        datagram.insert(0, next()[0] & !0x40);
        // One third looks like packets, and another third also names a session.
        if number % 3 != 0 && datagram.len() > HEADER_LEN {
            datagram[..4].copy_from_slice(&[1, 0, 0, 0]);
            datagram[15] = 0;
            if number % 3 == 1 {
                datagram[4..8].copy_from_slice(&THIRD_SESSION.0.to_le_bytes());
            }
        }
        send(a, b, &datagram);
    }
    1000
}

/// Sends a datagram from host A's underlay to host B's data socket.
fn send(a: &DataplaneHost, b: &DataplaneHost, datagram: &[u8]) {
    let send = || UdpSocket::bind("0.0.0.0:0").unwrap().send_to(datagram, b.underlay).unwrap();
    a.netns.run(send).unwrap();
}

fn third_sealer() -> Sealer {
    third_keys().sealer(THIRD_SESSION, Suite::ChaCha20Poly1305)
}

/// A socket of a Pod, to which the third member sends.
struct Pod {
    socket: UdpSocket,
    to: SocketAddrV4,
    received: Cell<usize>,
}

impl Pod {
    fn at(host: &DataplaneHost) -> Self {
        let socket = host.netns.run(|| UdpSocket::bind((host.v4, 0)).unwrap()).unwrap();
        socket.set_nonblocking(true).unwrap();
        let to = socket.local_addr().unwrap().to_string().parse().unwrap();
        Self { socket, to, received: Cell::new(0) }
    }

    /// Returns the number of datagrams received so far.
    fn received(&self) -> usize {
        while self.socket.recv(&mut [0; 16]).is_ok() {
            self.received.set(self.received.get() + 1);
        }
        self.received.get()
    }

    /// Returns a frame with an empty UDP datagram to the Pod.
    fn third_frame(&self, source: [u8; 4]) -> Vec<u8> {
        let mut ip = [0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17, 0, 0].to_vec();
        ip.extend_from_slice(&source);
        ip.extend_from_slice(&self.to.ip().octets());
        let words =
            ip.chunks_exact(2).map(|word| u32::from(u16::from_be_bytes([word[0], word[1]])));
        let sum: u32 = words.sum();
        let sum = (sum & 0xffff) + (sum >> 16);
        let sum = u16::try_from((sum & 0xffff) + (sum >> 16)).unwrap();
        ip[10..12].copy_from_slice(&(!sum).to_be_bytes());
        let mut frame = mac_for((*self.to.ip()).into()).octets().to_vec();
        frame.extend_from_slice(&mac_for(source.into()).octets());
        frame.extend_from_slice(&[0x08, 0]);
        frame.extend_from_slice(&ip);
        frame.extend_from_slice(&9_u16.to_be_bytes());
        frame.extend_from_slice(&self.to.port().to_be_bytes());
        frame.extend_from_slice(&[0, 8, 0, 0]);
        frame
    }
}

fn plain_packet(frame: &[u8]) -> Vec<u8> {
    let mut packet = vec![0; HEADER_LEN];
    packet.push(1);
    packet.extend_from_slice(&[0; 10]);
    packet.extend_from_slice(frame);
    packet.extend_from_slice(&[0; TAG_LEN]);
    packet
}

fn sealed(sealer: &Sealer, frame: &[u8]) -> Vec<u8> {
    let mut packet = plain_packet(frame);
    sealer.seal(&mut packet).unwrap();
    packet
}
