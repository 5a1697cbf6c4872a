//! Tests with real sockets: the shared port, the steering filter, batches.
//!
//! No test binds a port again that it has closed. Another process may have taken it, and a child process that another
//! test is starting holds copies of all sockets.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::num::NonZeroU8;
use std::time::{Duration, Instant};

use weft_netio::batch::{Buckets, MAX_BATCH, Marks, RecvBatch, SendBatch};
use weft_netio::processors::Processors;
use weft_netio::steer::{Steering, steer};
use weft_netio::udp::{
    BindError, MESSAGE_TOO_LONG, PortGroup, bind_by_source, bind_group, enable_offload, mapped_for,
};

const ANY: SocketAddr = SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), 0);

#[test]
fn first_byte_selects_the_socket() {
    let group = bind(ANY).unwrap();
    for ip in [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()] {
        let to = SocketAddr::new(ip, group.local.port());
        // Without the filter, the kernel would distribute datagrams by the hash of the sender's
        // address.
        for first in 0..=255 {
            let sender = UdpSocket::bind(SocketAddr::new(ip, 0)).unwrap();
            sender.send_to(&[first, 1, 2], to).unwrap();
            let (chosen, other) = if first & 0x40 == 0 {
                (&group.data[0], &group.control)
            } else {
                (&group.control, &group.data[0])
            };
            let mut batch = receive(chosen);
            let (from, datagram) = batch.datagrams().next().unwrap();
            assert_eq!(
                from.from,
                sender.local_addr().unwrap(),
                "IPv4 senders have no mapped addresses"
            );
            assert_eq!(datagram.unwrap(), [first, 1, 2]);
            let nothing = other.recv(&mut [0]).unwrap_err();
            assert_eq!(nothing.kind(), io::ErrorKind::WouldBlock, "first byte {first:#x}");
        }
        let sender = UdpSocket::bind(SocketAddr::new(ip, 0)).unwrap();
        sender.send_to(&[], to).unwrap();
        let mut batch = receive(&group.control);
        assert_eq!(
            batch.datagrams().next().unwrap().1.unwrap(),
            b"",
            "an empty datagram goes to the first socket"
        );
    }
}

#[test]
fn sessions_stay_on_one_socket_and_all_sockets_are_used() {
    let group = bind_group(ANY, NonZeroU8::new(3).unwrap()).unwrap();
    let to = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), group.local.port());
    let mut sessions = [0; 3];
    for session in 0..=255_u8 {
        // The header of a data packet. In this test only the last byte of the session index varies.
        let packet = [1, 0, 0, 0, 9, 9, 9, session, 0, 0];
        let received: Vec<_> = (0..2)
            .map(|_| {
                // A different sender each time, because without the filter the kernel would select
                // by its address.
                let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
                sender.send_to(&packet, to).unwrap();
                let mut received =
                    group.data.iter().map(|socket| socket.recv(&mut [0; 16]).is_ok());
                received.position(|received| received).expect("loopback delivers at once")
            })
            .collect();
        assert_eq!(received[0], received[1], "session {session}");
        sessions[received[0]] += 1;
    }
    assert!(sessions.iter().all(|count| *count >= 85), "{sessions:?}");
    // The packet is too short for a session index.
    let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
    sender.send_to(&[1, 0, 0, 0, 9, 9, 9], to).unwrap();
    receive(&group.data[0]);
}

#[test]
fn buckets_of_a_session_go_to_different_sockets() {
    let three = NonZeroU8::new(3).unwrap();
    let [sender, receiver] = [(); 2].map(|()| bind_group(ANY, three).unwrap());
    let socket = &sender.data[0];
    let gso = enable_offload(socket).gso;
    let mut batch =
        SendBatch::new(1000, sender.local, gso).with_buckets(Buckets::new(socket, three));
    for ip in [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()] {
        // These are equally long, so they would all become one message without buckets.
        for bucket in [0, 0, 1, 1, 2, 0, 1, 2, 2] {
            batch.room(10).unwrap().copy_from_slice(&[1, 0, 0, 0, 9, 9, 9, 9, bucket, 0]);
            batch.push_marked(
                10,
                SocketAddr::new(ip, receiver.local.port()),
                Marks { bucket, ..Marks::default() },
            );
        }
        batch.send(socket, |error| panic!("{error}"));
        // Loopback delivers at once.
        let buckets_at = |socket: &UdpSocket| {
            let mut packet = [0; 16];
            std::iter::from_fn(|| socket.recv(&mut packet).ok().map(|_| packet[8])).collect()
        };
        let mut buckets: Vec<Vec<u8>> = receiver.data.iter().map(buckets_at).collect();
        buckets.sort();
        assert_eq!(buckets, [[0; 3], [1; 3], [2; 3]], "{ip}");
    }
}

#[test]
fn steering_by_processor_selects_the_socket_of_the_receiving_processor() {
    let two = NonZeroU8::new(2).unwrap();
    let group = bind_group(ANY, two).unwrap();
    let to = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), group.local.port());
    steer(&group.data[1], two, Steering::ByProcessor).unwrap();
    let all = Processors::allowed().unwrap();
    let received = |first: u8| {
        // On loopback, the sending processor also receives.
        let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
        sender.send_to(&[first, 0, 0, 0, 9, 9, 9, 9, 0, 0], to).unwrap();
        let mut sockets = [&group.control, &group.data[0], &group.data[1]].into_iter();
        sockets.position(|socket| socket.recv(&mut [0; 16]).is_ok()).unwrap()
    };
    for rest in [0, 1] {
        let own = all.every(2, rest).expect("this test needs two processors, one of an odd number");
        own.confine().unwrap();
        for _ in 0..20 {
            assert_eq!((received(1), received(0x41)), (1 + rest, 0));
        }
    }
    all.confine().unwrap();
    // After switching back, a session stays on one socket, whichever processor receives.
    steer(&group.control, two, Steering::BySession).unwrap();
    let places = [0, 1].map(|rest| {
        all.every(2, rest).unwrap().confine().unwrap();
        received(1)
    });
    assert_eq!(places, [2; 2]);
    steer(&group.control, two, Steering::First).unwrap();
    assert_eq!((received(1), received(0x41)), (1, 0));
    all.confine().unwrap();
}

#[test]
fn quic_and_data_sockets_have_different_hop_limits() {
    for addr in [ANY, "127.0.0.1:0".parse().unwrap()] {
        let group = bind(addr).unwrap();
        let ends = [&group.control, &group.data[0]].map(socket2::SockRef::from);
        let v4 = ends.each_ref().map(|end| end.ttl_v4().unwrap());
        assert_ne!(v4[0], v4[1]);
        if addr.is_ipv6() {
            let v6 = ends.each_ref().map(|end| end.unicast_hops_v6().unwrap());
            assert_ne!(v6[0], v6[1]);
        }
    }
}

#[test]
fn port_in_use_is_an_error_even_if_it_is_shared() {
    let group = bind(ANY).unwrap();
    let port = group.local.port();
    let error = bind(SocketAddr::new(ANY.ip(), port)).unwrap_err();
    assert!(matches!(error, BindError::InUse { port: p } if p == port), "{error}");
    assert!(error.to_string().contains(&format!("UDP port {port} is in use")));
    assert!(error.to_string().contains("--port"));
    let v4_only = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
    let error = bind(SocketAddr::new(ANY.ip(), v4_only.local_addr().unwrap().port())).unwrap_err();
    assert!(matches!(error, BindError::InUse { .. }), "one family is enough: {error}");
}

#[test]
fn single_address_can_be_bound() {
    for ip in [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()] {
        let group = bind(SocketAddr::new(ip, 0)).unwrap();
        assert_eq!(group.local.ip(), ip);
        assert_ne!(group.local.port(), 0);
        assert_eq!(group.control.local_addr().unwrap(), group.local);
        assert_eq!(group.data[0].local_addr().unwrap(), group.local);
    }
}

#[test]
fn batches_preserve_order_content_and_addresses() {
    let PortGroup { data: from, local, .. } = bind(ANY).unwrap();
    let v4 = UdpSocket::bind("127.0.0.1:0").unwrap();
    let v6 = UdpSocket::bind("[::1]:0").unwrap();
    let mut send = SendBatch::new(8192, local, false);
    for number in 0..MAX_BATCH {
        let number = u8::try_from(number).unwrap();
        send.room(number.into()).unwrap().fill(number);
        let to = if number % 2 == 0 { &v4 } else { &v6 };
        send.push(usize::from(number), to.local_addr().unwrap());
    }
    send.send(&from[0], |error| panic!("{error}"));
    assert!(send.is_empty());
    for (socket, parity) in [(&v4, 0), (&v6, 1)] {
        let mut expected = (0..MAX_BATCH).filter(|number| number % 2 == parity);
        let mut batch = receive(socket);
        for (sender, datagram) in batch.datagrams() {
            let number = expected.next().unwrap();
            assert_eq!(sender.from.port(), local.port());
            assert_eq!(sender.from.is_ipv4(), parity == 0);
            assert_eq!(datagram.unwrap(), vec![u8::try_from(number).unwrap(); number]);
        }
        assert_eq!(expected.next(), None);
    }
}

#[test]
fn failed_datagram_does_not_prevent_the_others() {
    let PortGroup { data: from, local, .. } = bind(ANY).unwrap();
    let to = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut send = SendBatch::new(80_000, local, false);
    for len in [1, 70_000, 2, 3] {
        send.push(len, to.local_addr().unwrap());
    }
    let mut errors = Vec::new();
    send.send(&from[0], |error| errors.push(error.raw_os_error()));
    assert_eq!(errors, [Some(MESSAGE_TOO_LONG)]);
    let lens: Vec<_> =
        receive(&to).datagrams().map(|(_, datagram)| datagram.unwrap().len()).collect();
    assert_eq!(lens, [1, 2, 3]);
}

#[test]
fn gso_batches_arrive_as_separate_datagrams() {
    for ip in [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()] {
        let to = bind(SocketAddr::new(ip, 0)).unwrap();
        let from = bind(SocketAddr::new(ip, 0)).unwrap();
        let offload = enable_offload(&to.data[0]);
        assert!(offload.gso && offload.gro, "every kernel since 5.0 has both");
        for (gso, lens) in [
            (true, vec![700; 90]),
            (true, [vec![700; 40], vec![3], vec![700; 3], vec![701, 699], vec![1]].concat()),
            (false, vec![700; 40]),
            (true, [vec![1400; 46], vec![1000; 30]].concat()),
        ] {
            let mut send = SendBatch::new(1 << 18, from.local, gso);
            for (number, len) in (0..).zip(&lens) {
                // The bit that steers to the other socket must be clear.
                send.room(*len).unwrap().fill(number & !0x40);
                send.push(*len, to.local);
            }
            send.send(&from.data[0], |error| panic!("{error}"));
            let (mut seen, mut reads) = (Vec::new(), 0);
            let mut batch = RecvBatch::new(4, 65_536);
            while seen.len() < lens.len() {
                receive_into(&mut batch, &to.data[0]);
                reads += 1;
                for (sender, datagram) in batch.datagrams() {
                    let datagram = datagram.unwrap();
                    let number = u8::try_from(seen.len()).unwrap();
                    assert_eq!(sender.from, from.local);
                    assert!(datagram.iter().all(|byte| *byte == number & !0x40));
                    seen.push(datagram.len());
                }
            }
            assert_eq!(seen, lens);
            assert!(reads <= lens.len().div_ceil(if gso { 40 } else { 1 }), "{reads}");
        }
    }
}

#[test]
fn interleaved_datagrams_form_one_message_for_each_receiver_and_bucket() {
    let [from, one, other] = [0; 3].map(|_| bind("127.0.0.1:0".parse().unwrap()).unwrap());
    let receivers = [one, other];
    assert!(receivers.iter().all(|to| enable_offload(&to.data[0]).gro));
    let buckets = Buckets::new(&from.data[0], NonZeroU8::new(2).unwrap());
    let mut send = SendBatch::new(4096, from.local, true).with_buckets(buckets);
    for number in 0..40 {
        // This one is too long for its message. The next one of its bucket must not overtake it.
        let len = if number == 32 { 60 } else { 50 };
        send.room(len).unwrap().fill(number);
        let marks = Marks { bucket: number / 2 % 2, ..Marks::default() };
        send.push_marked(len, receivers[usize::from(number % 2)].local, marks);
    }
    send.send(&from.data[0], |error| panic!("{error}"));
    let every_fourth = |numbers: std::ops::Range<u8>| Vec::from_iter(numbers.step_by(4));
    for (to, messages) in receivers.iter().zip([vec![0..32, 2..40, 32..40], vec![1..40, 3..40]]) {
        let mut batch = RecvBatch::new(1, 4096);
        for expected in messages {
            receive_into(&mut batch, &to.data[0]);
            let numbers = batch.datagrams().map(|(_, datagram)| datagram.unwrap()[49]);
            assert_eq!(Vec::from_iter(numbers), every_fourth(expected));
        }
    }
}

#[test]
fn refused_gso_batch_is_sent_one_by_one() {
    // There is no route to the address, so each datagram fails separately.
    let from = bind(ANY).unwrap();
    let mut send = SendBatch::new(4096, from.local, true);
    for port in [9, 9, 10, 9, 10] {
        send.room(100).unwrap();
        send.push(100, (Ipv4Addr::BROADCAST, port).into());
    }
    let mut errors = 0;
    send.send(&from.data[0], |_| errors += 1);
    assert_eq!(errors, 5);
}

#[test]
fn datagram_longer_than_the_buffer_is_reported_without_content() {
    let to = UdpSocket::bind("127.0.0.1:0").unwrap();
    let from = UdpSocket::bind("127.0.0.1:0").unwrap();
    for len in [8, 9, 7] {
        from.send_to(&[5; 9][..len], to.local_addr().unwrap()).unwrap();
    }
    let mut batch = RecvBatch::new(3, 8);
    assert_eq!(batch.recv(&to).unwrap(), 3);
    let lens: Vec<_> = batch.datagrams().map(|(_, datagram)| datagram.map(|d| d.len())).collect();
    assert_eq!(lens, [Some(8), None, Some(7)]);
    assert_eq!(batch.recv(&to).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    assert_eq!(batch.datagrams().count(), 0);
}

#[test]
fn ipv4_addresses_are_mapped_only_for_ipv6_sockets() {
    let v4: SocketAddr = "192.0.2.1:1".parse().unwrap();
    assert_eq!(mapped_for("0.0.0.0:0".parse().unwrap(), v4), v4);
    assert_eq!(mapped_for(ANY, v4), "[::ffff:192.0.2.1]:1".parse().unwrap());
}

/// Binds a group with one data socket.
fn bind(addr: SocketAddr) -> Result<PortGroup, BindError> {
    bind_group(addr, NonZeroU8::MIN)
}

/// Waits for datagrams and receives them.
fn receive(socket: &UdpSocket) -> RecvBatch {
    let mut batch = RecvBatch::new(MAX_BATCH, 2048);
    receive_into(&mut batch, socket);
    batch
}

fn receive_into(batch: &mut RecvBatch, socket: &UdpSocket) {
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        match batch.recv(socket) {
            Ok(_) => return,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => panic!("{error}"),
        }
        assert!(Instant::now() < deadline, "no datagram received");
        std::thread::yield_now();
    }
}

#[test]
fn datagrams_of_one_address_go_to_one_socket() {
    for (server, sources) in [
        ("127.0.0.1", ["127.0.0.4", "127.0.0.5", "127.0.0.6", "127.0.0.7"]),
        // There is only one IPv6 address on the loopback.
        ("::1", ["::1"; 4]),
    ] {
        let count = NonZeroU8::new(4).unwrap();
        let other = UdpSocket::bind((server, 0)).unwrap();
        let taken = other.local_addr().unwrap();
        assert!(bind_by_source(taken, count).is_err(), "another socket has the port");
        let free = SocketAddr::new(taken.ip(), 0);
        assert_eq!(bind_by_source(free, NonZeroU8::MIN).unwrap().len(), 1);
        let sockets = bind_by_source(free, count).unwrap();
        let address = sockets[0].local_addr().unwrap();
        assert!(bind_by_source(address, count).is_err(), "the port is shared");
        for source in sources {
            // Each datagram comes from another port.
            for _ in 0..10 {
                UdpSocket::bind((source, 0)).unwrap().send_to(source.as_bytes(), address).unwrap();
            }
        }
        for (index, socket) in sockets.iter().enumerate() {
            let mut buffer = [0; 16];
            let received = std::iter::from_fn(|| socket.recv_from(&mut buffer).ok());
            let received: Vec<_> = received.map(|(_, from)| from.ip().to_string()).collect();
            if server == "::1" {
                assert_eq!(received.len(), if index == 1 { 40 } else { 0 });
            } else {
                assert_eq!(received, [sources[index]; 10]);
            }
        }
    }
}
