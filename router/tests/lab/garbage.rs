//! Meaningless datagrams from outside the mesh. The daemon counts and drops them, and the mesh keeps working.

use std::net::{SocketAddr, UdpSocket};

use crate::harness::Lab;
use crate::hostile::two_nodes_and_an_outsider;
use crate::probe::open;

/// The number of datagrams to send.
const DATAGRAMS: u32 = 10_000;

/// First bytes that lead to different code paths: Weft's own packets, reserved bits, and QUIC's long and short
/// headers.
const FIRST_BYTES: [u8; 10] = [0x00, 0x01, 0x02, 0x3f, 0x40, 0x43, 0x80, 0xbf, 0xc0, 0xff];

/// Lengths around all limits: no bytes, a header, a header and a tag, a full packet, and the largest datagram.
const LENGTHS: [usize; 16] =
    [0, 1, 7, 8, 15, 16, 17, 31, 32, 33, 64, 1199, 1200, 1452, 9_000, 65_507];

/// A SplitMix64 generator, which returns the same bytes in every run.
struct RandomBytes(u64);

impl RandomBytes {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn below(&mut self, limit: usize) -> usize {
        usize::try_from(self.next() % limit as u64).expect("below a usize")
    }

    fn datagram(&mut self) -> Vec<u8> {
        let length = match self.below(4) {
            0 => self.below(1500),
            _ => LENGTHS[self.below(LENGTHS.len())],
        };
        let mut datagram: Vec<u8> = (0..length).map(|_| self.next().to_le_bytes()[0]).collect();
        if let Some(first) = datagram.first_mut() {
            *first = FIRST_BYTES[usize::from(*first) % FIRST_BYTES.len()];
        }
        // Half of the data packets get a valid header, and half of the long headers get a valid QUIC version.
        if self.below(2) == 0 && length >= 16 {
            match datagram[0] {
                0x01 => datagram[1..4].fill(0),
                0xc0.. => datagram[1..5].copy_from_slice(&[0, 0, 0, 1]),
                _ => {}
            }
        }
        datagram
    }
}

/// Sends the datagrams from a host without a daemon. Returns how many the kernel accepted.
fn send_garbage(lab: &Lab, from: usize, to: SocketAddr) -> u32 {
    open(&lab.namespace(from))
        .run(|| {
            let socket = UdpSocket::bind("0.0.0.0:0").expect("a socket");
            let mut bytes = RandomBytes(2);
            let mut sent = 0;
            for _ in 0..DATAGRAMS {
                // The kernel rejects some datagrams when its buffer is full. The receiver would have lost them as well.
                sent += u32::from(socket.send_to(&bytes.datagram(), to).is_ok());
            }
            sent
        })
        .expect("a thread in the host's namespace")
}

#[test]
fn garbage_datagrams_are_counted_and_dropped() {
    let (lab, address) = two_nodes_and_an_outsider("garbage");
    let status = lab.status(1).expect("the daemon answers");
    let before = lab.counter(1, "weft_dataplane_drops_total");

    let ping = lab.podspawn(1, "a", &["ping", "-n", "-i", "0.2", "-W", "1", &address]);
    let sent = send_garbage(&lab, 3, SocketAddr::from(([203, 0, 113, 1], 6783)));
    assert!(sent > DATAGRAMS / 2, "only {sent} were sent");
    // Four of ten first bytes stand for data packets. Some datagrams are lost before they reach the daemon.
    lab.await_metric(1, "weft_dataplane_drops_total", before + f64::from(sent) / 10.0);
    lab.await_ping(1, "a", &address);
    let answers = ping.stop();
    assert!(answers.contains("bytes from"), "no ping was answered during the test: {answers}");

    let after = lab.status(1).expect("the daemon is alive");
    assert_eq!(after["router"]["name"], status["router"]["name"]);
    assert_eq!(after["router"]["peers"], 2);
    assert_eq!(after["router"]["connections"]["established"], 1);
    lab.assert_short_log(1);
    lab.pod(1, "b");
    lab.ok(["kill", "1"]);
}
