//! A flood from outside the mesh: incomplete handshakes from spoofed addresses, mixed with meaningless packets.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};

use serde_json::Value;
use socket2::{Domain, Protocol, Socket, Type};
use weft_crypto::{Identity, MeshSecret, SERVER_NAME};

use crate::harness::{Lab, PATIENCE, Promise, eventually};
use crate::hostile::{Caller, endpoint, on_host};
use crate::paths::{assert_answered, pings};

/// The number of datagrams, which are sent as fast as possible.
const DATAGRAMS: u32 = 60_000;

/// The number of different first packets of handshakes. Each one is sent many times.
const HANDSHAKES: usize = 1500;

/// The number of clients that connect without knowing the secret.
const OUTSIDERS: u8 = 80;

const VICTIM: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(203, 0, 113, 1), 6783);

/// Returns the first packets of real handshakes, which it receives on a socket that never replies.
async fn first_packets() -> Vec<Vec<u8>> {
    let endpoint = endpoint(&Identity::from_seed([5; 32]));
    let receiver = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a socket");
    receiver.set_nonblocking(true).expect("a socket can be non-blocking");
    let address = receiver.local_addr().expect("an address");
    let receiver = tokio::net::UdpSocket::from_std(receiver).expect("a socket");
    let mut packets = Vec::new();
    let mut buffer = vec![0; 2048];
    while packets.len() < HANDSHAKES {
        let connecting = endpoint.connect(address, SERVER_NAME).expect("it can be dialled");
        let length = receiver.recv(&mut buffer).await.expect("the first packet comes");
        packets.push(buffer[..length].to_vec());
        drop(connecting);
    }
    packets
}

/// Returns an IPv4 packet with a UDP datagram (RFC 791, RFC 768) from any source address. Both checksums are 0: the
/// kernel fills in that of IPv4, and that of UDP is optional.
fn packet(source: SocketAddrV4, to: SocketAddrV4, payload: &[u8]) -> Vec<u8> {
    let udp_len = u16::try_from(payload.len() + 8).expect("a short datagram");
    let mut packet = vec![0x45, 0];
    packet.extend((udp_len + 20).to_be_bytes());
    packet.extend([0, 0, 0, 0, 64, 17, 0, 0]);
    packet.extend(source.ip().octets());
    packet.extend(to.ip().octets());
    for field in [source.port(), to.port(), udp_len, 0] {
        packet.extend(field.to_be_bytes());
    }
    packet.extend(payload);
    packet
}

/// Sends the flood. Returns how many packets and bytes the kernel accepted.
fn flood(handshakes: &[Vec<u8>]) -> (u32, u64) {
    let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(255)));
    let socket = socket.expect("a raw socket: the test needs CAP_NET_RAW");
    let to = SocketAddr::V4(VICTIM).into();
    let (mut count, mut bytes) = (0, 0);
    for n in 0..DATAGRAMS {
        let [_, b, c, d] = n.to_be_bytes();
        // These networks do not exist, so replies to them leave the victim by its default route.
        let source = SocketAddrV4::new(Ipv4Addr::new(10, 98, c, d), 1024 + u16::from(b));
        let handshake = &handshakes[usize::try_from(n).expect("it fits") % handshakes.len()];
        let payload = match n % 8 {
            // Truncated handshakes, handshakes with flipped bits, and packets without meaning.
            0 => handshake[..usize::from(d) * 4].to_vec(),
            1 => handshake.iter().map(|byte| byte ^ d).collect(),
            2 => n.to_le_bytes().repeat(1 + usize::from(d)),
            3 => [1_u8, 0, 0, 0].iter().chain(&n.to_le_bytes().repeat(60)).copied().collect(),
            _ => handshake.clone(),
        };
        let packet = packet(source, VICTIM, &payload);
        if socket.send_to(&packet, &to).is_ok() {
            count += 1;
            bytes += u64::try_from(packet.len()).expect("it fits");
        }
    }
    (count, bytes)
}

/// Returns the number of bytes that a host's interface has sent.
fn sent(lab: &Lab, host: usize) -> u64 {
    let listing = lab.exec(host, &["ip", "-json", "-statistics", "link", "show", "eth0"]).stdout;
    let links: Value = serde_json::from_str(&listing).expect("ip prints JSON");
    links[0]["stats64"]["tx"]["bytes"].as_u64().expect("a count")
}

/// Returns the resident memory of a host's daemon in KiB.
fn resident(lab: &Lab, host: usize) -> u64 {
    let pid = std::fs::read_to_string(lab.host_dir(host).join("weft.pid")).expect("it runs");
    let pid = pid.split_whitespace().next().expect("a process");
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("it has memory");
    line.trim().trim_end_matches(" kB").parse().expect("a number")
}

#[test]
fn spoofed_handshakes_use_few_resources_and_block_no_node() {
    let lab = Lab::up("flood", 4);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1"]);
    lab.pod(1, "a");
    let two = lab.pod(2, "a");
    lab.await_ping(1, "a", &two);
    let before = (resident(&lab, 1), sent(&lab, 1));
    let pings = pings(&lab, 1, "a", &two);

    let (count, bytes) = on_host(&lab, 3, async || flood(&first_packets().await));
    assert!(count > DATAGRAMS / 2, "the kernel took only {count}");
    // A node with a real address can still join, after it has proved that it receives packets at this address.
    lab.launch(4, &["h1"]);
    eventually("a mesh of three", 2 * PATIENCE, || {
        let status = lab.status(1)?;
        if status["router"]["connections"]["established"] == 2 {
            Ok(())
        } else {
            Err(status.to_string())
        }
    });
    let after = (resident(&lab, 1), sent(&lab, 1));
    let grown = after.0.saturating_sub(before.0);
    let answered = after.1 - before.1;
    println!("{count} packets, {bytes} bytes; {grown} KiB more memory, {answered} bytes sent");
    assert!(grown < 64 << 10, "{grown} KiB more");
    assert!(answered < 3 * bytes, "{answered} bytes in answer to {bytes}");
    let counted = |name: &str| lab.counter(1, name);
    assert!(
        counted("weft_handshakes_validated_total") > 100.0,
        "clients had to prove their addresses"
    );
    assert!(counted("weft_dataplane_drops_total") > 100.0, "meaningless packets are counted");

    let other = MeshSecret::from_entropy([9; 32]);
    on_host(&lab, 3, async || {
        for n in 0..OUTSIDERS {
            let identity = Identity::from_seed([n; 32]);
            let endpoint = endpoint(&identity);
            let caller = Caller::admitted(&endpoint, VICTIM.into(), &identity, &other).await;
            Promise::Isolation.check(|| {
                assert!(caller.is_none(), "a client without the secret was admitted");
            });
        }
    });
    lab.await_metric(1, "weft_admission_failures_total", f64::from(OUTSIDERS));

    lab.await_ping(1, "a", &two);
    assert_answered(pings);
    lab.assert_stayed_connected([1, 2]);
    lab.assert_short_log(1);
}
