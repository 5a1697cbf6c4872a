//! Tests with real devices and namespaces. They need root: CAP_SYS_ADMIN for namespaces,
//! CAP_NET_ADMIN and /dev/net/tun for TAP devices. The namespaces have no names and disappear with
//! the test.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::num::NonZeroU8;
use std::os::fd::AsFd;
use std::process::Command;
use std::time::{Duration, Instant};

use weft_netio::netns::Netns;
use weft_netio::tap::{Tap, TapError, VNET_HEADER_LEN};
use weft_netio::udp::{bind_by_source, bind_group};
use weft_netio::wait::{Waker, readable};

#[test]
#[ignore = "needs root and ethtool"]
fn checksum_offload_is_turned_off() {
    fresh_netns()
        .run(|| {
            ip("link add one type veth peer name other");
            weft_netio::checksum::compute_in_software("one").unwrap();
            let offloads = |name| {
                let features = Command::new("ethtool").args(["-k", name]).output().unwrap().stdout;
                String::from_utf8_lossy(&features).contains("tx-checksumming: on")
            };
            assert_eq!(["one", "other"].map(offloads), [false, true]);
            assert!(weft_netio::checksum::compute_in_software("missing").is_err());
        })
        .unwrap();
}

#[test]
#[ignore = "needs root"]
fn tap_transfers_frames_in_both_directions() {
    fresh_netns()
        .run(|| {
            let tap = open_tap("weft-tap");
            let waker = Waker::new().unwrap();
            ip("link set weft-tap up");
            ip("addr add 10.32.0.1/12 dev weft-tap");
            // The kernel sends an ARP request, which can be read from the TAP.
            let asked = std::net::UdpSocket::bind("10.32.0.1:0").unwrap();
            asked.send_to(b"x", "10.32.0.2:9").unwrap();
            let request = loop {
                assert!(readable([Some(tap.as_fd()), Some(waker.as_fd())], None).unwrap()[0]);
                let mut buffer = [0xff; 2048];
                let len = tap.recv(&mut buffer).unwrap();
                assert_eq!(
                    buffer[..VNET_HEADER_LEN],
                    [0; VNET_HEADER_LEN],
                    "the header requests no offload"
                );
                // Skips the frames that IPv6 sends on a new link.
                if buffer[VNET_HEADER_LEN + 12..][..2] == [0x08, 0x06] {
                    break buffer[VNET_HEADER_LEN..len].to_vec();
                }
            };
            // After a hand-made ARP reply, the kernel knows the neighbour.
            let mut reply = vec![0; VNET_HEADER_LEN];
            reply.extend_from_slice(&request[6..12]);
            reply
                .extend_from_slice(&[0x0a, 0x58, 10, 32, 0, 2, 0x08, 0x06, 0, 1, 8, 0, 6, 4, 0, 2]);
            reply.extend_from_slice(&[0x0a, 0x58, 10, 32, 0, 2, 10, 32, 0, 2]);
            reply.extend_from_slice(&request[22..32]);
            assert_eq!(tap.send(&reply).unwrap(), reply.len());
            until(|| ip("neigh show 10.32.0.2").contains("0a:58:0a:20:00:02"));
        })
        .unwrap();
}

#[test]
#[ignore = "needs root"]
fn idle_tap_would_block_and_removed_tap_fails() {
    fresh_netns()
        .run(|| {
            let tap = open_tap("weft-tap");
            let nothing = tap.recv(&mut [0; 2048]).unwrap_err();
            assert_eq!(nothing.kind(), io::ErrorKind::WouldBlock);
            assert!(tap.send(&[0; 64]).is_err(), "the device is down");
            assert_ne!(tap.ifindex().unwrap(), 0);
            ip("link del weft-tap");
            let waker = Waker::new().unwrap();
            assert!(readable([Some(tap.as_fd()), Some(waker.as_fd())], None).unwrap()[0]);
            let gone = tap.recv(&mut [0; 2048]).unwrap_err();
            assert_ne!(gone.kind(), io::ErrorKind::WouldBlock);
        })
        .unwrap();
}

#[test]
#[ignore = "needs root"]
fn existing_device_is_never_taken_over() {
    fresh_netns()
        .run(|| {
            let tap = open_tap("weft-tap");
            assert_eq!(tap.name(), "weft-tap");
            ip("tuntap add mode tap name persistent");
            ip("link add bridge0 type bridge");
            for name in ["weft-tap", "persistent", "bridge0"] {
                let error = Tap::open(name).unwrap_err();
                assert!(matches!(error, TapError::Exists { .. }), "{name}: {error}");
                assert!(error.to_string().contains(&format!("`ip link del {name}`")));
            }
            drop(tap);
            until(|| !ip("link").contains("weft-tap"));
            open_tap("weft-tap");
        })
        .unwrap();
}

#[test]
#[ignore = "needs root"]
fn flows_stay_on_one_queue_and_all_queues_are_used() {
    fresh_netns()
        .run(|| {
            let queues = Tap::open_queues("weft-tap", NonZeroU8::new(3).unwrap())
                .expect("this test needs CAP_NET_ADMIN and /dev/net/tun");
            assert_eq!(queues.len(), 3);
            assert!(
                queues.iter().all(|queue| queue.ifindex().unwrap() == queues[0].ifindex().unwrap())
            );
            assert!(queues.iter().all(|queue| queue.offload() == queues[0].offload()));
            assert!(matches!(Tap::open("weft-tap"), Err(TapError::Exists { .. })));
            let many = Tap::open_queues("weft-tap", NonZeroU8::new(2).unwrap());
            assert!(matches!(many, Err(TapError::Exists { .. })));
            ip("link set weft-tap up");
            ip("addr add 10.32.0.1/24 dev weft-tap");
            ip("neigh add 10.32.0.2 lladdr 02:00:00:00:00:02 dev weft-tap nud permanent");
            let mut used = [0; 3];
            for port in 1000_u16..1064 {
                let socket = UdpSocket::bind(("10.32.0.1", port)).unwrap();
                let mut received: Vec<usize> = Vec::new();
                for _ in 0..4 {
                    socket.send_to(b"x", "10.32.0.2:9").unwrap();
                    until(|| {
                        let before = received.len();
                        for (place, queue) in queues.iter().enumerate() {
                            received.extend(udp_frames_from(queue, port).map(|()| place));
                        }
                        received.len() > before
                    });
                }
                assert!(
                    received.iter().all(|place| *place == received[0]),
                    "port {port}: {received:?}"
                );
                used[received[0]] += 1;
            }
            assert!(used.iter().all(|flows| *flows > 0), "{used:?}");
            drop(queues);
            until(|| !ip("link").contains("weft-tap"));
        })
        .unwrap();
}

#[test]
#[ignore = "needs root"]
fn free_port_is_bound_while_child_processes_start() {
    let two = NonZeroU8::new(2).unwrap();
    fresh_netns()
        .run(|| {
            std::thread::scope(|scope| {
                let children = scope.spawn(|| (0..200).for_each(|_| drop(ip("-V"))));
                for port in (1000..30_000).take_while(|_| !children.is_finished()) {
                    let at = |port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
                    assert_eq!(bind_group(at(port), two).unwrap().local.port(), port);
                    assert_eq!(bind_by_source(at(port + 30_000), two).unwrap().len(), 2);
                }
            });
        })
        .unwrap();
}

/// The namespace keeps other processes from taking the port. A child process may hold a closed socket for a moment.
#[test]
#[ignore = "needs root"]
fn port_is_free_again_when_its_sockets_are_closed() {
    fresh_netns()
        .run(|| {
            let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 6783));
            let group = bind_group(address, NonZeroU8::MIN).unwrap();
            assert!(UdpSocket::bind(address).is_err());
            drop(group);
            until(|| UdpSocket::bind(address).is_ok());
            until(|| bind_group(address, NonZeroU8::MIN).is_ok());
        })
        .unwrap();
}

/// Empties a queue. Returns one item for each UDP frame from this port.
fn udp_frames_from(queue: &Tap, port: u16) -> impl Iterator<Item = ()> {
    let mut frame = [0; 2048];
    // The virtio-net header is followed by 14 bytes of Ethernet and 20 bytes of IPv4.
    let udp = VNET_HEADER_LEN + 34;
    std::iter::from_fn(move || queue.recv(&mut frame).ok().map(|len| frame[..len].to_vec()))
        .filter(move |frame| frame.get(udp..udp + 2) == Some(&port.to_be_bytes()))
        .map(|_| ())
}

#[test]
#[ignore = "needs root"]
fn only_the_new_thread_enters_the_namespace() {
    let netns = fresh_netns();
    let inside = netns.run(|| std::fs::read_link("/proc/thread-self/ns/net").unwrap()).unwrap();
    let outside = std::fs::read_link("/proc/thread-self/ns/net").unwrap();
    assert_ne!(inside, outside);
    let current = Netns::current().unwrap();
    assert_eq!(
        current.run(|| std::fs::read_link("/proc/thread-self/ns/net").unwrap()).unwrap(),
        outside
    );
    let no_namespace = Netns::open("/dev/null".as_ref()).unwrap();
    assert!(no_namespace.run(|| unreachable!("must not run outside")).is_err());
}

fn fresh_netns() -> Netns {
    Netns::unshared().expect("this test needs root: CAP_SYS_ADMIN to make network namespaces")
}

fn open_tap(name: &str) -> Tap {
    Tap::open(name).expect("this test needs CAP_NET_ADMIN and /dev/net/tun")
}

/// Runs `ip` in the calling thread's namespace and returns its output.
fn ip(arguments: &str) -> String {
    let output = Command::new("ip")
        .args(arguments.split_whitespace())
        .output()
        .expect("this test needs the command `ip` (package iproute2)");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "ip {arguments}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

/// Waits up to 10 s for a condition.
fn until(mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(10);
    while !condition() {
        assert!(Instant::now() < deadline, "timeout");
        std::thread::sleep(Duration::from_millis(5));
    }
}
