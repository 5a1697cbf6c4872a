//! Tunnelled paths: data packets as QUIC datagrams (RFC 9221) of the control connection. See
//! `docs/dev/protocol/data.md`, section 5.2.
//!
//! ```text
//!  0       2       3
//! +-------+-------+--------------
//! | id    | place | fragment        id little endian
//! +-------+-------+--------------
//! ```
//!
//! *place*: the lower four bits contain the number of the packet's fragments, the upper four the index of this one.

use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use quinn::{Connection, SendDatagramError};
use tokio::sync::mpsc;
use weft_dataplane::{Drops, Fragment, Reassembly, Tunnel, TunnelReceiver};

/// The maximum number of packets that wait for the connection. A socket buffer would hold about as many.
const QUEUE: usize = 256;

/// The length of a fragment's header, in bytes.
const HEADER: usize = 3;

/// The maximum number of fragments of a packet, limited by the header. With datagrams of 1,100 bytes, this is enough
/// for an underlay MTU of 9,000 bytes and more.
const MAX_FRAGMENTS: usize = 15;

/// The maximum number of incomplete packets of a connection. Datagrams are rarely reordered.
const MAX_INCOMPLETE: usize = 4;

/// Starts to carry packets in both directions, until the connection ends.
pub(super) fn start(connection: &Connection, receiver: TunnelReceiver) -> Tunnel {
    let (queue, packets) = mpsc::channel(QUEUE);
    tokio::spawn(write(connection.clone(), packets));
    tokio::spawn(read(connection.clone(), receiver));
    Tunnel::new(move |packet| queue.try_send(Bytes::copy_from_slice(packet)).is_ok())
}

async fn write(connection: Connection, mut packets: mpsc::Receiver<Bytes>) {
    let mut id: u16 = 0;
    while let Some(packet) = packets.recv().await {
        // The limit depends on the current path.
        let Some(room) = connection.max_datagram_size() else { return };
        id = id.wrapping_add(1);
        for datagram in fragments(&packet, id, room) {
            match connection.send_datagram_wait(datagram).await {
                Ok(()) => {}
                // The limit has just decreased. The packet is lost.
                Err(SendDatagramError::TooLarge) => break,
                Err(
                    SendDatagramError::UnsupportedByPeer
                    | SendDatagramError::Disabled
                    | SendDatagramError::ConnectionLost(_),
                ) => return,
            }
        }
    }
}

async fn read(connection: Connection, receiver: TunnelReceiver) {
    let (mut reassembly, started) = (Reassembly::new(MAX_INCOMPLETE), Instant::now());
    // The task that reads the stream reports the end of the connection.
    while let Ok(datagram) = connection.read_datagram().await {
        if let Some(packet) = join(&mut reassembly, &datagram, started.elapsed()) {
            receiver.deliver(packet);
        }
    }
}

/// Splits a packet into datagrams of at most `room` bytes. Returns none if it would need too many.
fn fragments(packet: &[u8], id: u16, room: usize) -> impl Iterator<Item = Bytes> {
    let room = room.saturating_sub(HEADER).max(1);
    let count = packet.len().div_ceil(room);
    // All fragments have the same length, so that each QUIC packet has some room left for the stream. Otherwise the
    // stream would starve.
    let each = packet.len().div_ceil(count.max(1)).max(1);
    let count = u8::try_from(count).unwrap_or(u8::MAX);
    let fits = usize::from(count) <= MAX_FRAGMENTS;
    packet.chunks(each).take(if fits { MAX_FRAGMENTS } else { 0 }).zip(0_u8..).map(
        move |(fragment, at)| {
            let mut datagram = BytesMut::with_capacity(HEADER + fragment.len());
            datagram.put_u16_le(id);
            datagram.put_u8(at << 4 | count);
            datagram.put_slice(fragment);
            datagram.freeze()
        },
    )
}

/// Adds a datagram that arrived at `now`. Returns the packet that it completes, if any. Malformed datagrams are ignored. A
/// packet that was assembled from the wrong fragments fails decryption.
fn join(reassembly: &mut Reassembly<u16>, datagram: &[u8], now: Duration) -> Option<Vec<u8>> {
    let (&[a, b, place], bytes) = datagram.split_first_chunk::<HEADER>()?;
    let fragment = Fragment { index: place >> 4, count: place & 0x0f };
    if fragment.index >= fragment.count {
        return None;
    }
    if fragment.count == 1 {
        return Some(bytes.to_vec());
    }
    // The loss of a fragment is loss on the path, which is no drop of this node.
    let drops = &mut Drops::default();
    reassembly.expire(now, drops);
    reassembly.join(u16::from_le_bytes([a, b]), fragment, bytes, now, drops)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(len: usize) -> Vec<u8> {
        (0..len).map(|n| n.to_le_bytes()[0]).collect()
    }

    #[test]
    fn fragments_are_reassembled_in_any_order() {
        for len in [1, 1197, 1198, 1452, 2394, 2395, 9000] {
            let packet = packet(len);
            let datagrams: Vec<Bytes> = fragments(&packet, 0xfffe, 1200).collect();
            assert_eq!(datagrams.len(), len.div_ceil(1197));
            assert!(datagrams.iter().all(|datagram| datagram.len() <= 1200));
            for reversed in [false, true] {
                let mut reassembly = Reassembly::new(MAX_INCOMPLETE);
                let mut datagrams = datagrams.clone();
                if reversed {
                    datagrams.reverse();
                }
                let (last, first) = datagrams.split_last().unwrap();
                assert!(
                    first
                        .iter()
                        .all(|datagram| join(&mut reassembly, datagram, Duration::ZERO).is_none())
                );
                assert_eq!(join(&mut reassembly, last, Duration::ZERO).as_ref(), Some(&packet));
                assert_eq!(reassembly.waiting(), 0);
            }
        }
        assert_eq!(fragments(&packet(15 * 97 + 1), 1, 100).count(), 0, "too many fragments");
        assert_eq!(fragments(&packet(15 * 97), 1, 100).count(), 15);
    }

    #[test]
    fn encoding_of_fragments_is_unchanged() {
        let datagrams: Vec<Bytes> = fragments(b"abc", 0x0102, 5).collect();
        assert_eq!(datagrams, [&b"\x02\x01\x02ab"[..], b"\x02\x01\x12c"]);
    }

    #[test]
    fn lost_and_malformed_fragments_do_not_affect_other_packets() {
        let mut reassembly = Reassembly::new(MAX_INCOMPLETE);
        for id in 0..100 {
            let packet = packet(2000);
            let datagrams: Vec<Bytes> = fragments(&packet, id, 1200).collect();
            assert_eq!(join(&mut reassembly, &datagrams[0], Duration::ZERO), None);
            assert!(reassembly.waiting() <= MAX_INCOMPLETE);
            if id % 2 == 0 {
                assert_eq!(join(&mut reassembly, &datagrams[1], Duration::ZERO), Some(packet));
            }
        }
        // Shorter than a header, an index beyond the count, and a count of zero.
        for bad in [&[][..], &[1, 2], &[0, 0, 0x11], &[0, 0, 0x00], &[0, 0, 0xf2, 1]] {
            assert_eq!(join(&mut reassembly, bad, Duration::ZERO), None, "{bad:?}");
        }
    }
}
