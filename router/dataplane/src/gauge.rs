//! The single steps of the data path, for benchmarks and for the check of their cost (`scripts/gauge`). This is not a
//! stable interface.

use std::hint::black_box;
use std::io::IoSlice;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use weft_crypto::{
    HEADER_LEN, Identity, Opener, ReceiverIndex, Role, Sealer, SessionKeys, Suite, TAG_LEN,
};
use weft_netio::tap::{TapOffload, VNET_HEADER_LEN};

use crate::classify::admit;
use crate::offload::{GsoState, Joiner, gso_state, has_partial_checksum, split};
use crate::{
    Gateways, Hop, PathSize, PeerPath, PeerSlot, RangeHop, RxSession, Tables, TablesSpec, classify,
};

/// The number of peers in the tables. Each has an address range and a session.
pub const PEERS: u16 = 1000;
/// The payload of a segment, in bytes.
const SEGMENT: usize = 1280;
/// The number of segments in the GSO frame.
const SEGMENTS: usize = 44;
/// The length of the Ethernet, IPv4 and TCP headers, in bytes.
const HEADERS: usize = 54;

/// A step of the data path with fixed input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Looks up the peer of an IPv4 address among [`PEERS`].
    Route,
    /// Decides on a frame to a Pod on another node.
    Classify,
    /// The same while the peers announce a prefix each.
    ClassifyAmongPrefixes,
    /// Checks the same frame at its receiver, without and with these prefixes.
    Admit,
    /// See [`Step::Admit`].
    AdmitAmongPrefixes,
    /// Selects the bucket of the same frame.
    Bucket,
    /// Seals a packet of 1,334 bytes with AES-256-GCM.
    SealAes,
    /// Opens the same packet.
    OpenAes,
    /// Seals a packet of 1,334 bytes with ChaCha20-Poly1305.
    SealChaCha,
    /// Opens the same packet.
    OpenChaCha,
    /// Splits a GSO frame of 44 segments.
    Split,
    /// Joins 44 segments.
    Join,
}

impl Step {
    /// All steps with their names. `scripts/lib/gauge.tsv` uses the names.
    pub const ALL: [(&'static str, Step); 12] = [
        ("route", Step::Route),
        ("classify", Step::Classify),
        ("classify-among-prefixes", Step::ClassifyAmongPrefixes),
        ("admit", Step::Admit),
        ("admit-among-prefixes", Step::AdmitAmongPrefixes),
        ("bucket", Step::Bucket),
        ("seal-aes-256-gcm", Step::SealAes),
        ("open-aes-256-gcm", Step::OpenAes),
        ("seal-chacha20-poly1305", Step::SealChaCha),
        ("open-chacha20-poly1305", Step::OpenChaCha),
        ("split", Step::Split),
        ("join", Step::Join),
    ];
}

/// The input of all steps.
#[derive(Debug)]
pub struct Gauge {
    tables: Tables,
    /// The same with the prefixes.
    announced: Tables,
    /// A frame from the first peer.
    arrived: Vec<u8>,
    aes: (Sealer, Opener),
    chacha: (Sealer, Opener),
    packet: Vec<u8>,
    sealed: [Vec<u8>; 2],
    scratch: Vec<u8>,
    gso_frame: Vec<u8>,
    segments: Vec<Vec<u8>>,
    received: Vec<Vec<u8>>,
}

impl Default for Gauge {
    fn default() -> Self {
        Self::new()
    }
}

impl Gauge {
    /// Prepares the input of all steps.
    pub fn new() -> Self {
        let pair = |suite| {
            let us = SessionKeys::derive(&[1; 32], Role::Client);
            let them = SessionKeys::derive(&[1; 32], Role::Server);
            (us.sealer(ReceiverIndex(1), suite), them.opener(suite))
        };
        let (aes, chacha) = (pair(Suite::Aes256Gcm), pair(Suite::ChaCha20Poly1305));
        let packet = vec![0; HEADER_LEN + 1 + VNET_HEADER_LEN + HEADERS + SEGMENT + TAG_LEN];
        let sealed = [&aes.0, &chacha.0].map(|sealer| {
            let mut sealed = packet.clone();
            let _ = sealer.seal(&mut sealed);
            sealed
        });
        let gso_frame = gso_frame();
        let mut gauge = Self {
            tables: tables(false),
            announced: tables(true),
            arrived: arrived_frame(),
            aes,
            chacha,
            scratch: packet.clone(),
            packet,
            sealed,
            gso_frame,
            segments: vec![vec![0; VNET_HEADER_LEN + HEADERS + SEGMENT]; SEGMENTS],
            received: Vec::new(),
        };
        gauge.split();
        gauge.received.clone_from(&gauge.segments);
        gauge
    }

    /// Runs a step once.
    ///
    /// # Panics
    /// Panics if the step fails, so that the cost of a failure is never measured as that of a success.
    pub fn run(&mut self, step: Step) {
        match step {
            Step::Route => {
                let hop = self.tables.hop(black_box(IpAddr::V4(Ipv4Addr::new(10, 33, 44, 5))));
                assert!(matches!(black_box(hop), Some(Hop::Peer(_))));
            }
            Step::Classify | Step::ClassifyAmongPrefixes => {
                let tables = if step == Step::Classify { &self.tables } else { &self.announced };
                let frame = self.segments.first().and_then(|s| s.get(VNET_HEADER_LEN..));
                let action = classify(black_box(frame.unwrap_or_default()), tables);
                assert!(matches!(black_box(action), crate::Action::Send(_)));
            }
            Step::Admit | Step::AdmitAmongPrefixes => {
                let tables = if step == Step::Admit { &self.tables } else { &self.announced };
                let mac = admit(black_box(&self.arrived), Some(PeerSlot(0)), tables);
                assert!(matches!(black_box(mac), Ok(Some(_))));
            }
            Step::Bucket => {
                let frame = black_box(&self.gso_frame);
                assert!(black_box(crate::bucket::bucket(frame, black_box(8))) < 8);
            }
            Step::SealAes => assert!(self.aes.0.seal(black_box(&mut self.packet)).is_ok()),
            Step::SealChaCha => assert!(self.chacha.0.seal(black_box(&mut self.packet)).is_ok()),
            Step::OpenAes => {
                self.scratch.copy_from_slice(&self.sealed[0]);
                assert!(self.aes.1.open(black_box(&mut self.scratch)).is_ok());
            }
            Step::OpenChaCha => {
                self.scratch.copy_from_slice(&self.sealed[1]);
                assert!(self.chacha.1.open(black_box(&mut self.scratch)).is_ok());
            }
            Step::Split => self.split(),
            Step::Join => self.join(),
        }
    }

    fn split(&mut self) {
        const HEADER: [u8; VNET_HEADER_LEN] = [1, 1, 54, 0, 0, 5, 34, 0, 16, 0];
        let mut places = self.segments.iter_mut();
        let gso = gso_state(HEADER, black_box(&mut self.gso_frame));
        let Ok(GsoState::Segments(size)) = gso else { panic!("not a GSO frame") };
        for segment in split(&self.gso_frame, size) {
            let place = places.next().expect("room for each segment");
            let (header, frame) = place.split_at_mut(VNET_HEADER_LEN);
            header.copy_from_slice(&segment.write(frame).expect("a segment"));
        }
        assert!(places.next().is_none(), "too few segments");
    }

    fn join(&mut self) {
        for (place, segment) in self.received.iter_mut().zip(&self.segments) {
            let headers = VNET_HEADER_LEN + HEADERS;
            if let (Some(to), Some(from)) = (place.get_mut(..headers), segment.get(..headers)) {
                to.copy_from_slice(from);
            }
        }
        let mut joiner = Joiner::new(TapOffload { checksum: true, tcp: true, udp: true });
        for packet in black_box(&mut self.received) {
            let Err(packet) = joiner.extend(0, packet) else { continue };
            let (header, frame) =
                packet.split_first_chunk_mut::<VNET_HEADER_LEN>().expect("a header");
            assert!(has_partial_checksum(*header, frame).is_ok());
            let destination = *frame.first_chunk().expect("a frame");
            assert!(joiner.begin(0, packet, destination).is_ok(), "nothing can be joined");
        }
        let written = joiner.flush(|parts: &[IoSlice<'_>]| Ok(black_box(parts).len()));
        assert_eq!(written.map(|written| written.frames), Some(SEGMENTS as u64));
    }
}

/// Returns tables with a peer for each `/24` from `10.32.0.0` on. Each peer may also announce a prefix.
fn tables(has_prefixes: bool) -> Tables {
    let keys = SessionKeys::derive(&[2; 32], Role::Client);
    let mut spec = TablesSpec::default();
    spec.ranges.extend("10.32.0.0/12".parse::<ipnet::IpNet>());
    for index in 0..PEERS {
        let [high, low] = index.to_be_bytes();
        let mut seed = [3; 32];
        [seed[0], seed[1]] = [high, low];
        let name = Identity::from_seed(seed).name();
        let receiver = ReceiverIndex(u32::from(index) * 7919);
        let address = |last| IpAddr::V4(Ipv4Addr::new(10, 32 + high, low, last));
        let to = Hop::Peer(PeerSlot(usize::from(index)));
        spec.routes.push(RangeHop { start: address(0), end: address(255), to });
        if has_prefixes {
            let prefix = ipnet::IpNet::new(Ipv4Addr::new(172, 16 + high, low, 0).into(), 24);
            spec.networks.routed.extend(prefix.map(|it| (it, usize::from(index))));
            spec.networks.gateways.push(Gateways { hops: vec![to], ..Gateways::default() });
        }
        spec.peers.push(PeerPath {
            name,
            sealer: Arc::new(keys.sealer(receiver, Suite::ChaCha20Poly1305)),
            path: weft_forwarding::Path::Direct(
                std::net::SocketAddr::from(([192, 0, high, low], 6783)).into(),
            ),
            outer: Default::default(),
            size: PathSize::default(),
            traffic: Arc::default(),
        });
        let opener = Arc::new(keys.opener(Suite::ChaCha20Poly1305));
        spec.sessions.push(RxSession { receiver, opener, peer: name });
    }
    let pod = IpAddr::from([10, 47, 0, 1]);
    spec.local.push((pod, weft_layout::mac_for(pod)));
    Tables::new(spec)
}

/// Returns the headers of a frame from a Pod of the first peer to one on this node.
fn arrived_frame() -> Vec<u8> {
    let mut frame = vec![0x0a, 0x58, 10, 47, 0, 1, 0x0a, 0x58, 10, 32, 0, 5, 8, 0, 0x45, 0, 0, 20];
    frame.extend([0, 1, 0x40, 0, 64, 6, 0, 0, 10, 32, 0, 5, 10, 47, 0, 1]);
    frame
}

/// Returns a TCP GSO frame, with a partial checksum, from outside the mesh to a Pod on another node.
fn gso_frame() -> Vec<u8> {
    let total = HEADERS - 14 + SEGMENT * SEGMENTS;
    let total = u16::try_from(total).expect("it was chosen to fit");
    let mut frame = vec![0x0a, 0x58, 10, 33, 44, 5, 0x0a, 0x58, 10, 47, 0, 1, 8, 0, 0x45, 0];
    frame.extend(total.to_be_bytes());
    frame.extend([0, 1, 0x40, 0, 64, 6, 0, 0, 10, 47, 0, 1, 10, 33, 44, 5]);
    let sum = ones(frame.get(14..34).unwrap_or_default());
    if let Some(place) = frame.get_mut(24..26) {
        place.copy_from_slice(&(!sum).to_be_bytes());
    }
    frame.extend([0x9c, 0x40, 0, 80, 0, 0, 0, 1, 0, 0, 0, 1, 0x50, 0x10, 1, 0]);
    let pseudo = [&[10, 47, 0, 1, 10, 33, 44, 5, 0, 6][..], &(total - 20).to_be_bytes()].concat();
    frame.extend(ones(&pseudo).to_be_bytes());
    frame.resize(HEADERS + SEGMENT * SEGMENTS, 0x5a);
    frame
}

/// Returns the one's complement sum of 16-bit words (RFC 1071), without the final complement.
fn ones(bytes: &[u8]) -> u16 {
    let words = bytes.chunks_exact(2).map(|pair| match *pair {
        [high, low] => u32::from(u16::from_be_bytes([high, low])),
        _ => 0,
    });
    let mut sum: u32 = words.sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    u16::try_from(sum).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_step_succeeds() {
        let mut gauge = Gauge::new();
        for (_, step) in Step::ALL {
            gauge.run(step);
            gauge.run(step);
        }
    }
}
