//! Divides the flows to one peer into flow buckets, so that several of its workers can open their packets.
//!
//! The hop limit of a datagram shows its bucket ([`weft_netio::batch::Buckets`]). The receiver selects a worker by session
//! and bucket, so the packets of one flow stay in order (`docs/dev/decisions/0014-queue-pairs.md`).

use weft_forwarding::{ETHERNET_LEN, IPV6_LEN};

use crate::frame::{ethertype, part};

/// The IP protocols that begin with two ports: TCP, UDP and SCTP.
const WITH_PORTS: [u8; 3] = [6, 17, 132];

/// Returns the bucket of a frame, which is less than `buckets`. Both directions of a flow have the same one.
pub(crate) fn bucket(frame: &[u8], buckets: u8) -> u8 {
    // Fibonacci hashing spreads neighbouring addresses and ports. Its upper bits are the good ones.
    let [high, ..] = flow(frame).unwrap_or(0).wrapping_mul(0x9e37_79b9).to_be_bytes();
    let [bucket, _] = (u16::from(high) * u16::from(buckets)).to_be_bytes();
    bucket
}

/// Returns a number that follows from the addresses and ports. Fragments and packets with extension headers count by
/// their addresses alone, as they do in network cards.
fn flow(frame: &[u8]) -> Option<u32> {
    let packet = frame.get(ETHERNET_LEN..)?;
    let word = |at| part(packet, at).map(u32::from_be_bytes);
    let (addresses, protocol, header_len) = match u16::from_be_bytes(part(frame, 12)?) {
        ethertype::IPV4 => {
            let [first, _, _, _, _, _, flags, offset, _, protocol] = part(packet, 0)?;
            let is_fragment = u16::from_be_bytes([flags, offset]) & 0x3fff != 0;
            let protocol = if is_fragment { 0 } else { protocol };
            (word(12)? ^ word(16)?, protocol, usize::from(first & 0x0f) * 4)
        }
        // The addresses of a mesh differ at least in their last bytes.
        ethertype::IPV6 => (word(20)? ^ word(36)?, *packet.get(6)?, IPV6_LEN),
        _ => return None,
    };
    let ports = if WITH_PORTS.contains(&protocol) { word(header_len)? } else { 0 };
    Some(addresses.rotate_left(16) ^ (ports >> 16) ^ (ports & 0xffff))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a TCP segment between two ends, each of which is the last byte of an address, and a port.
    fn segment(v6: bool, (from, source): (u8, u16), (to, destination): (u8, u16)) -> Vec<u8> {
        let ip = if v6 {
            let address = |last| [&[0xfd; 15][..], &[last]].concat();
            [&[0x86, 0xdd, 0x60, 0, 0, 0, 0, 20, 6, 64][..], &address(from), &address(to)].concat()
        } else {
            vec![8, 0, 0x45, 0, 0, 40, 0, 0, 0x40, 0, 64, 6, 0, 0, 10, 32, 0, from, 10, 47, 0, to]
        };
        [&[2; 12][..], &ip, &source.to_be_bytes(), &destination.to_be_bytes(), &[0; 16]].concat()
    }

    #[test]
    fn connections_between_two_pods_use_all_buckets_evenly() {
        for v6 in [false, true] {
            let mut counts = [0; 8];
            // Linux gives even ports to outgoing connections.
            for port in (40_000..41_600).step_by(2) {
                let there = bucket(&segment(v6, (1, port), (2, 443)), 8);
                assert_eq!(there, bucket(&segment(v6, (2, 443), (1, port)), 8));
                counts[usize::from(there)] += 1;
            }
            assert!(counts.iter().all(|count| (80..120).contains(count)), "{counts:?}");
        }
    }

    #[test]
    fn fragments_of_a_packet_have_the_same_bucket() {
        let buckets = (0..100_u16).map(|content| {
            let mut fragment = segment(false, (1, content), (2, 443));
            // The first one has the flag "more fragments", the others an offset.
            fragment[20..22]
                .copy_from_slice(&if content == 0 { 0x2000 } else { content }.to_be_bytes());
            bucket(&fragment, 8)
        });
        assert_eq!(buckets.collect::<std::collections::BTreeSet<_>>().len(), 1);
    }

    proptest! {
        #[test]
        fn any_frame_has_a_bucket(v6: bool, len in 0..80_usize, at in 0..54_usize, byte: u8, buckets in 1..=255_u8) {
            let mut frame = segment(v6, (1, 1), (2, 2));
            frame[at] = byte;
            frame.truncate(len);
            prop_assert!(bucket(&frame, buckets) < buckets);
        }
    }
}
