//! The entry points for the fuzz targets in `fuzz/`. This is not a stable interface.
//!
//! Each function panics if its input violates an invariant. A fuzzer, or a replay of its corpus, detects this.

use std::io::IoSlice;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use weft_crypto::{
    HEADER_LEN, Identity, PeerName, ReceiverIndex, Role, SessionKeys, Suite, TAG_LEN,
};
use weft_forwarding::Path;
use weft_layout::mac_for;
use weft_netio::tap::{TapOffload, VNET_HEADER_LEN};

use crate::groups::ReportQueue;
use crate::offload::{GsoState, Joiner, gso_state, has_partial_checksum, split};
use crate::too_big;
use crate::worker::fuzzing::{PayloadReader, carried, check, open_packet};
use crate::{Hop, PathSize, PeerPath, PeerSlot, RangeHop, RxSession, Tables, TablesSpec, classify};

/// The receiver index of the only session in the tables of the targets.
pub const RECEIVER: ReceiverIndex = ReceiverIndex(7);

/// Returns tables with one peer, which owns `10.1.0.0/16` and `fd00:1::/32`. `10.2.0.0/16` and `fd00:2::/32` are local.
fn tables() -> Tables {
    let name = peer();
    let keys = SessionKeys::derive(&[1; 32], Role::Client);
    let theirs = SessionKeys::derive(&[1; 32], Role::Server);
    let route = |start: IpAddr, end: IpAddr, to| RangeHop { start, end, to };
    let v4 = |second, last| IpAddr::V4(Ipv4Addr::new(10, second, last, last));
    let v6 = |second, last| IpAddr::V6(Ipv6Addr::new(0xfd00, second, last, 0, 0, 0, 0, last));
    let local = IpAddr::V4(Ipv4Addr::new(10, 2, 0, 2));
    Tables::new(TablesSpec {
        routes: vec![
            route(v4(1, 0), v4(1, 255), Hop::Peer(PeerSlot(0))),
            route(v4(2, 0), v4(2, 255), Hop::Local),
            route(v6(1, 0), v6(1, 0xffff), Hop::Peer(PeerSlot(0))),
            route(v6(2, 0), v6(2, 0xffff), Hop::Local),
        ],
        peers: vec![PeerPath {
            name,
            sealer: Arc::new(keys.sealer(RECEIVER, Suite::ChaCha20Poly1305)),
            path: Path::Direct(std::net::SocketAddr::from(([192, 0, 2, 1], 6783)).into()),
            outer: Default::default(),
            size: PathSize::default(),
            traffic: Arc::default(),
        }],
        sessions: vec![RxSession {
            receiver: RECEIVER,
            opener: Arc::new(theirs.opener(Suite::ChaCha20Poly1305)),
            peer: name,
        }],
        local: vec![(local, mac_for(local))],
        ranges: ["10.0.0.0/8", "fd00::/16"].iter().filter_map(|range| range.parse().ok()).collect(),
        ..TablesSpec::default()
    })
}

fn peer() -> PeerName {
    Identity::from_seed([2; 32]).name()
}

/// The offloads of a kernel that supports all of them.
const ALL: TapOffload = TapOffload { checksum: true, tcp: true, udp: true };

/// Divides the input into byte strings. Each follows its length (`u16`, little-endian). The last one may be shorter.
fn strings(mut data: &[u8]) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    while let Some((len, rest)) = data.split_first_chunk::<2>() {
        let len = usize::from(u16::from_le_bytes(*len)).min(rest.len());
        let (string, rest) = rest.split_at(len);
        all.push(string.to_vec());
        data = rest;
    }
    all
}

/// Handles datagrams from the network. None of them may be opened, because only the session's other end can seal them.
pub fn datagrams(data: &[u8]) {
    let tables = tables();
    for mut packet in strings(data) {
        // The fuzzer does not know the key, so a packet that can be opened is a forgery.
        assert!(!open_packet(&mut packet, &tables), "a forged packet was opened");
    }
}

/// Handles the unsealed payloads of one batch from a member that may be hostile, and reassembles fragments. Frames for
/// the TAP must have a header that is safe for the kernel. A GSO frame must split into as many frames as were joined.
pub fn payloads(data: &[u8]) {
    let tables = tables();
    let Some(session) = tables.sessions().first() else { return };
    let opened = |payload: Vec<u8>| [&[0; HEADER_LEN], &payload[..], &[0; TAG_LEN]].concat();
    let mut payloads = Vec::from_iter(strings(data).into_iter().map(opened));
    let mut joiner = Joiner::new(ALL);
    let write = |joiner: &mut Joiner<'_>| {
        let mut whole = Vec::new();
        let written = joiner.flush(|parts: &[IoSlice<'_>]| {
            whole = parts.iter().flat_map(|part| part.iter().copied()).collect();
            Ok(whole.len())
        });
        if let Some(written) = written {
            assert!(written.taken, "a GSO frame could not be finished");
            assert_eq!(kernel_frames(&whole), written.frames, "{whole:02x?}");
        }
    };
    let reader = PayloadReader::default();
    for (number, payload) in (0..).zip(&mut payloads) {
        let Some(frame) = reader.parse(payload, number) else { continue };
        let Err(frame) = joiner.extend(0, frame) else { continue };
        write(&mut joiner);
        let Some((partial, destination)) = check(frame, session, &tables) else { continue };
        if partial {
            let Err(frame) = joiner.begin(0, frame, destination) else { continue };
            assert_eq!(kernel_frames(frame), 1);
        } else {
            assert_eq!(frame.first_chunk(), Some(&[0; VNET_HEADER_LEN]));
        }
    }
    write(&mut joiner);
}

/// Returns the number of frames into which a kernel would split this one, and checks that its header is safe.
fn kernel_frames(with_header: &[u8]) -> u64 {
    let (header, frame) = with_header.split_first_chunk::<VNET_HEADER_LEN>().expect("a header");
    segments_of(*header, frame).expect("a header that the kernel may rely on").len() as u64
}

/// Returns the frames into which this one is split, each with its header.
fn segments_of(header: [u8; VNET_HEADER_LEN], frame: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut frame = frame.to_vec();
    let size = match gso_state(header, &mut frame).ok()? {
        GsoState::Single(header) => return Some(vec![[&header[..], &frame].concat()]),
        GsoState::Segments(size) => size,
    };
    split(&frame, size)
        .map(|segment| {
            let mut place = vec![0; segment.len()];
            let header = segment.write(&mut place)?;
            Some([&header[..], &place].concat())
        })
        .collect()
}

/// Handles a frame from the TAP with its virtio-net header. Pods control its contents. The frame is classified and
/// split, and the resulting frames must reach the receiving node unchanged, and pass its checks. An ICMP error for its sender must not
/// exceed the maximum length.
pub fn bridge_frame(data: &[u8]) {
    let Some((header, frame)) = data.split_first_chunk::<VNET_HEADER_LEN>() else { return };
    let _ = classify(frame, &tables());
    ReportQueue::default().push(frame);
    for room in [0, 700, 1400] {
        let notice = too_big::notice(frame, frame.len(), room, |_| None);
        assert!(notice.is_none_or(|notice| notice.len() <= too_big::MAX_LEN));
    }
    let Some(frames) = segments_of(*header, frame) else { return };
    for with_header in frames {
        let (header, frame) =
            with_header.split_first_chunk().expect("segments_of() puts a header first");
        assert!(has_partial_checksum(*header, frame).is_ok(), "{with_header:02x?}");
        assert_eq!(carried(*header, frame).as_ref(), Some(&with_header));
    }
}
