//! Sends numbered datagrams through data planes with several workers. Needs root, /dev/net/tun and the command `ip`.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};

use weft_lab::testing::PATIENCE;
use weft_netio::processors::Processors;

use crate::lab::{DataplaneHost, Workers, hosts_with};

const FLOWS: usize = 16;
/// The datagrams that each flow sends at once. The queues hold those of all flows.
const BURST: u16 = 32;

#[test]
#[ignore = "needs root"]
fn packets_of_each_flow_stay_in_order_with_several_workers() {
    // A veth pair queues packets on the processor of their sender, so it reorders those of a thread that moves.
    let all = Processors::allowed().unwrap();
    (0..1024).find_map(|number| all.every(1024, number)).unwrap().confine().unwrap();
    let [a, b] = hosts_with(Workers::BySession);
    for (from, to, address) in [(&a, &b, b.v4), (&b, &a, a.v4), (&a, &b, b.v6), (&b, &a, a.v6)] {
        from.ping(&format!("-c 1 -W 30 {address}"));
        let flows = [0; FLOWS].map(|_| flow(from, to, address));
        for burst in 0..20 {
            let numbers = burst * BURST..(burst + 1) * BURST;
            for number in numbers.clone() {
                // The changes of the length end the messages of a batch.
                let datagram = number.to_le_bytes().repeat(30 + usize::from(number % 7 / 5));
                for (sender, _) in &flows {
                    sender.send(&datagram).unwrap();
                }
            }
            for (_, receiver) in &flows {
                let arrived = Vec::from_iter(numbers.clone().map(|_| next_number(receiver)));
                assert_eq!(arrived, Vec::from_iter(numbers.clone()), "to {address}");
            }
        }
    }
}

/// Returns the sender and the receiver of a new flow.
fn flow(from: &DataplaneHost, to: &DataplaneHost, address: IpAddr) -> (UdpSocket, UdpSocket) {
    let source = if address.is_ipv4() { from.v4 } else { from.v6 };
    let sender = from.netns.run(|| UdpSocket::bind((source, 0)).unwrap()).unwrap();
    let receiver = to.netns.run(|| UdpSocket::bind((address, 0)).unwrap()).unwrap();
    receiver.set_read_timeout(Some(PATIENCE)).unwrap();
    sender.connect(receiver.local_addr().unwrap()).unwrap();
    (sender, receiver)
}

fn next_number(receiver: &UdpSocket) -> u16 {
    let mut number = [0; 2];
    // The kernel never restarts a call on a socket with a timeout.
    while let Err(error) = receiver.recv(&mut number) {
        assert_eq!(error.kind(), ErrorKind::Interrupted, "a datagram is lost");
    }
    u16::from_le_bytes(number)
}
