//! Sends streams and datagrams of Pods through two running data planes. They must arrive unchanged, even if the
//! underlay loses, duplicates or reorders packets. Needs root, /dev/net/tun and the command `ip`.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use weft_crypto::Suite;
use weft_dataplane::{DropReason, PathSize, PeerPath, Tables};
use weft_forwarding::{Path, pod_mtu};
use weft_netio::batch::{RecvBatch, SendBatch};
use weft_netio::netns::Netns;
use weft_netio::udp::enable_offload;
use weft_netio::wait::{Waker, readable};

use crate::lab::{DataplaneHost, Workers, hosts, hosts_with, ip, spec, spec_of, until};

const MEGABYTE: usize = 1 << 20;
/// Set by `scripts/test --long`, which sends a gigabyte instead of 64 MiB through an unreliable underlay.
const LONG: &str = "WEFT_BULK_LONG";

#[test]
#[ignore = "needs root"]
fn streams_arrive_unchanged_and_use_offloads() {
    [Workers::One, Workers::BySession, Workers::ByProcessor].into_iter().for_each(streams);
}

fn streams(workers: Workers) {
    let [a, b] = hosts_with(workers);
    for (from, to, address) in [(&a, &b, b.v4), (&b, &a, a.v4), (&a, &b, b.v6), (&b, &a, a.v6)] {
        stream(from, to, address, 32 * MEGABYTE);
    }
    for host in [&a, &b] {
        let offload = host.dataplane.offload();
        assert!(offload.tap.tcp && offload.udp.gso && offload.udp.gro, "{offload}");
        let counters = host.counters();
        assert!(counters.sent.bytes > 64 << 20, "{counters:?}");
        for reason in [DropReason::Offload, DropReason::TapFailed, DropReason::TooBig] {
            assert_eq!(counters.drops.get(reason), 0, "{reason:?}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn loss_duplication_and_reordering_lose_no_byte() {
    let len = if std::env::var_os(LONG).is_some() { 128 * MEGABYTE } else { 8 * MEGABYTE };
    for suite in [Suite::ChaCha20Poly1305, Suite::Aes256Gcm] {
        let [a, b] = hosts();
        let (to_b, to_a) = (UnreliablePath::start(&b, &b), UnreliablePath::start(&b, &a));
        for (index, host, path) in [(0, &a, to_b.address), (1, &b, to_a.address)] {
            let mut underlays = [a.underlay, b.underlay];
            underlays[1 - index] = path;
            host.tables.store(Arc::new(Tables::new(spec_of(index, underlays, suite))));
        }
        for (from, to, address) in [(&a, &b, b.v4), (&b, &a, a.v4), (&a, &b, b.v6), (&b, &a, a.v6)]
        {
            stream(from, to, address, len);
        }
        for host in [&a, &b] {
            assert!(host.drops(DropReason::Replayed) > 0, "{suite}: no packet was duplicated");
            assert_eq!(host.drops(DropReason::TapFailed), 0, "{suite}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn streams_work_with_any_underlay_mtu() {
    for underlay in [1280_u32, 1500, 9000] {
        let [a, b] = hosts();
        // With a smaller MTU than IPv6 needs, only IPv4 works.
        let v4_overhead = 1500 - pod_mtu(1500, a.underlay.ip()).unwrap();
        let mtu = underlay - v4_overhead;
        for host in [&a, &b] {
            let set = || {
                ip(&format!("link set under mtu {underlay}"));
                ip(&format!("link set weft-tap mtu {mtu}"));
            };
            host.netns.run(set).unwrap();
        }
        stream(&a, &b, b.v4, 8 * MEGABYTE);
        stream(&b, &a, a.v4, 8 * MEGABYTE);
        if mtu >= 1280 {
            stream(&a, &b, b.v6, 8 * MEGABYTE);
        }
        a.ping(&format!("-c 1 -W 5 -M do -s {} {}", mtu - 28, b.v4));
        assert_eq!(a.drops(DropReason::TooBig) + b.drops(DropReason::TooBig), 0, "{underlay}");
    }
}

#[test]
#[ignore = "needs root"]
fn datagrams_of_every_length_arrive_unchanged() {
    let [a, b] = hosts();
    for (from, to) in [(a.v4, b.v4), (a.v6, b.v6)] {
        let sender = a.netns.run(|| UdpSocket::bind((from, 0)).unwrap()).unwrap();
        let receiver = b.netns.run(|| UdpSocket::bind((to, 0)).unwrap()).unwrap();
        receiver.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let to = receiver.local_addr().unwrap();
        // Datagrams longer than the MTU are fragmented.
        let lens = (0..1500).chain([8000, 20_000, 65_000, 65_507]);
        for len in lens {
            let sent = content(2 * len).split_off(len);
            sender.send_to(&sent, to).unwrap();
            let mut received = vec![0; 65_536];
            // The kernel never restarts a call on a socket with a timeout.
            let len = loop {
                match receiver.recv(&mut received) {
                    Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                    result => break result.expect("arrives within 10 s"),
                }
            };
            assert!(received[..len] == sent, "{} bytes", sent.len());
        }
    }
}

/// The sending Pod uses GSO batches, and the receiving Pod accepts GRO batches.
#[test]
#[ignore = "needs root"]
fn gso_batches_of_datagrams_arrive_complete() {
    [Workers::One, Workers::BySession].into_iter().for_each(gso_batches);
}

fn gso_batches(workers: Workers) {
    let [a, b] = hosts_with(workers);
    for (from, to) in [(a.v4, b.v4), (a.v6, b.v6)] {
        let sender = a.netns.run(|| UdpSocket::bind((from, 0)).unwrap()).unwrap();
        let receiver = b.netns.run(|| UdpSocket::bind((to, 0)).unwrap()).unwrap();
        let offload = enable_offload(&receiver);
        let to = receiver.local_addr().unwrap();
        let mut send = SendBatch::new(1 << 17, sender.local_addr().unwrap(), offload.gso);
        let lens = [vec![1200; 40], vec![700; 30], vec![9], vec![64; 60]].concat();
        for (number, len) in (0..).zip(&lens) {
            send.room(*len).unwrap().fill(number);
            send.push(*len, to);
        }
        send.send(&sender, |error| panic!("{error}"));
        // Datagrams are compared by number, not by order. A thread that moves to another processor between two calls
        // leaves packets in the queues of both, which the kernel empties in any order.
        let (mut seen, mut batch) = (BTreeMap::new(), RecvBatch::new(8, 65_536));
        let waker = Waker::new().unwrap();
        while seen.len() < lens.len() {
            readable([Some(receiver.as_fd()), Some(waker.as_fd())], None).unwrap();
            batch.recv(&receiver).unwrap();
            for (_, datagram) in batch.datagrams() {
                let datagram = datagram.unwrap();
                let number = datagram[0];
                assert!(datagram.iter().all(|byte| *byte == number));
                assert!(seen.insert(number, datagram.len()).is_none(), "{number} came twice");
            }
        }
        assert!(seen.into_values().eq(lens));
    }
}

#[test]
#[ignore = "needs root"]
fn multicast_reaches_a_thousand_peers() {
    let [a, b] = hosts();
    let mut crowded = spec(0, [a.underlay, b.underlay]);
    let sealer = Arc::clone(&crowded.peers[0].sealer);
    for number in 0..1000_u32 {
        let mut seed = [0xee; 32];
        seed[..4].copy_from_slice(&number.to_le_bytes());
        let name = weft_crypto::Identity::from_seed(seed).name();
        // The peers' address is the discard port of the other host, where nobody listens.
        let path = SocketAddr::new(b.underlay.ip(), 9);
        crowded.peers.push(PeerPath {
            name,
            sealer: Arc::clone(&sealer),
            path: Path::Direct(path.into()),
            outer: Default::default(),
            size: PathSize::default(),
            traffic: Arc::default(),
        });
    }
    a.tables.store(Arc::new(Tables::new(crowded)));
    stream(&a, &b, b.v4, 8 * MEGABYTE);
    let sender = a.netns.run(|| UdpSocket::bind((a.v4, 0)).unwrap()).unwrap();
    let before = a.counters().sent.packets;
    sender.send_to(b"hello", "239.1.2.3:9").unwrap();
    until("each peer has a copy", || a.counters().sent.packets >= before + 1001);
}

#[test]
#[ignore = "needs root"]
fn peer_that_stops_under_load_does_not_block_the_sender() {
    let [a, b] = hosts();
    let socket = a.netns.run(|| UdpSocket::bind((a.v4, 0)).unwrap()).unwrap();
    a.ping(&format!("-c 1 -W 5 {}", b.v4));
    let target = SocketAddr::new(b.v4, 9);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                let _ = socket.send_to(&[0; 1000], target);
            }
        });
        until("there is load", || b.counters().received.packets > 1000);
        let DataplaneHost { dataplane, .. } = b;
        dataplane.shutdown();
        let before = a.counters().sent.packets;
        until("the other host continues to send", || a.counters().sent.packets > before + 1000);
        stop.store(true, Ordering::Relaxed);
    });
    a.dataplane.shutdown();
}

/// Sends `len` bytes over TCP from one host to the other, and compares them.
fn stream(from: &DataplaneHost, to: &DataplaneHost, address: IpAddr, len: usize) {
    let listener = to.netns.run(|| TcpListener::bind((address, 0)).unwrap()).unwrap();
    let target = listener.local_addr().unwrap();
    let bytes = &content(len)[..];
    std::thread::scope(|scope| {
        scope.spawn(move || connect(&from.netns, target).write_all(bytes).unwrap());
        let (mut receiver, _) = listener.accept().unwrap();
        receiver.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut received = Vec::with_capacity(len);
        if let Err(error) = receiver.read_to_end(&mut received) {
            let counters = (from.counters(), to.counters());
            panic!("the stream stopped after {} bytes: {error}: {counters:?}", received.len());
        }
        // Only a failure needs the slow search.
        let first_wrong = || received.iter().zip(bytes).enumerate().find(|(_, (a, b))| a != b);
        let wrong = if received == bytes { None } else { first_wrong() };
        assert_eq!(
            (received.len(), wrong),
            (len, None),
            "{:?} {:?}",
            from.counters(),
            to.counters()
        );
    });
}

/// The maximum time without new data. TCP waits ever longer after repeated losses, which occur on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

fn connect(netns: &Netns, target: SocketAddr) -> TcpStream {
    netns.run(|| TcpStream::connect_timeout(&target, Duration::from_secs(10)).unwrap()).unwrap()
}

/// Returns the bytes of a stream. The pattern repeats after a length that no segment has.
fn content(len: usize) -> Vec<u8> {
    // Copying blocks is much faster than computing each byte in a build without optimisations.
    let block = |mask: u8| (0..=u8::MAX).map(|a| a.wrapping_mul(31) ^ mask).collect();
    let blocks: Vec<Vec<u8>> = (0..=u8::MAX).map(block).collect();
    let mut bytes = Vec::with_capacity(len);
    while bytes.len() < len {
        let [_, b, c, d, ..] = bytes.len().to_le_bytes();
        let mask = b.wrapping_mul(17) ^ c.wrapping_mul(7) ^ d.wrapping_mul(5);
        bytes.extend_from_slice(&blocks[usize::from(mask)]);
    }
    bytes.truncate(len);
    bytes
}

/// An unreliable underlay. Of 100 datagrams, it loses one, duplicates one, and delivers five after their successors.
struct UnreliablePath {
    address: SocketAddr,
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl UnreliablePath {
    fn start(at: &DataplaneHost, to: &DataplaneHost) -> Self {
        let socket = at.netns.run(|| UdpSocket::bind((at.underlay.ip(), 0)).unwrap()).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
        let (address, target) = (socket.local_addr().unwrap(), to.underlay);
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let mut random = 0x2545_f491_4f6c_dd1d_u64;
            let mut held: Option<Vec<u8>> = None;
            let mut buffer = [0; 65_536];
            let send = |packet: &[u8]| drop(socket.send_to(packet, target));
            while !stopped.load(Ordering::Relaxed) {
                let len = socket.recv(&mut buffer).unwrap_or(0);
                let packet = &buffer[..len];
                random ^= random << 13;
                random ^= random >> 7;
                random ^= random << 17;
                match random % 100 {
                    _ if packet.is_empty() => {}
                    0 => continue,
                    1 => [packet, packet].into_iter().for_each(send),
                    2..7 if held.is_none() => {
                        held = Some(packet.to_vec());
                        continue;
                    }
                    _ => send(packet),
                }
                if let Some(late) = held.take() {
                    send(&late);
                }
            }
        });
        Self { address, stop, thread: Some(thread) }
    }
}

impl Drop for UnreliablePath {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
