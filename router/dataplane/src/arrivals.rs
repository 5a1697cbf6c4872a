//! The memory of the gateway through which each flow comes.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use weft_crypto::PeerName;

/// The number of flows whose node is remembered. Each packet from outside renews its entries.
const FLOWS: usize = 1 << 16;

/// The number of seconds in which a stream may send without a reply before it is forgotten. An exit that has lost both its
/// uplink and its tracking takes the stream for a one-way one, and so reports no failure.
const PATIENCE: u8 = 10;

/// The bit of a stream that has sent since the last [`Arrivals::age`].
const HAS_SENT: u8 = 0x80;

/// The peers from which the packets of outside addresses came, so that replies pass the same NAT and firewall.
///
/// A flow can displace another one. The next packet from outside repairs that.
#[derive(Debug, Default)]
pub struct Arrivals {
    /// The secret that keeps senders from choosing the entries of their flows.
    salt: [u8; 16],
    /// The upper half of a flow's hash, and the hash of the peer's name. Without entries, nothing is remembered.
    entries: Box<[AtomicU64]>,
    /// For each entry, the seconds with requests since the last reply, and [`HAS_SENT`].
    silences: Box<[AtomicU8]>,
    /// Whether any of them may have that bit.
    has_requests: AtomicBool,
}

impl Arrivals {
    /// Creates an empty memory of the usual size.
    pub fn with_room(salt: [u8; 16]) -> Self {
        let entries = std::iter::repeat_with(AtomicU64::default).take(FLOWS).collect();
        let silences = std::iter::repeat_with(AtomicU8::default).take(FLOWS).collect();
        Self { salt, entries, silences, has_requests: false.into() }
    }

    /// Returns the salt, and then the index and the value of each entry in use.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.salt.to_vec();
        for (index, entry) in (0..=u16::MAX).zip(&self.entries) {
            let value = entry.load(Ordering::Relaxed);
            if value != 0 {
                bytes.extend(index.to_le_bytes().into_iter().chain(value.to_le_bytes()));
            }
        }
        bytes
    }

    /// Reads a result of [`Self::encode`]. Damaged entries, and those of a program with another hash function, match no flow.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (salt, entries) = bytes.split_first_chunk()?;
        let mut arrivals = Self::with_room(*salt);
        for [low, high, value @ ..] in entries.as_chunks::<10>().0 {
            *arrivals.entries.get_mut(usize::from(u16::from_le_bytes([*low, *high])))? =
                u64::from_le_bytes(*value).into();
        }
        Some(arrivals)
    }

    fn hash(&self, value: impl Hash) -> u64 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one((u128::from_le_bytes(self.salt), value))
    }

    pub(crate) fn hash_of_peer(&self, peer: &PeerName) -> u64 {
        self.hash(peer.as_bytes()) >> 32
    }

    /// Returns the hash of the peer from which the last packet of a flow came.
    pub(crate) fn peer_of(&self, flow: impl Hash) -> Option<u64> {
        let (entry, _, tag) = self.entry(flow)?;
        Some(entry.load(Ordering::Relaxed) ^ tag).filter(|rest| rest >> 32 == 0)
    }

    /// Remembers that a packet of a flow came from the peer with this hash.
    pub(crate) fn note(&self, flow: impl Hash, peer: u64) {
        let Some((entry, silence, tag)) = self.entry(flow) else { return };
        // A write would take the cache line from the workers that read it.
        if entry.load(Ordering::Relaxed) != tag | peer {
            entry.store(tag | peer, Ordering::Relaxed);
        }
        if silence.load(Ordering::Relaxed) != 0 {
            silence.store(0, Ordering::Relaxed);
        }
    }

    /// Notes that a stream has sent a packet to the node of an exit, although there is a better one.
    pub(crate) fn note_request(&self, flow: impl Hash) {
        if let Some((entry, silence, tag)) = self.entry(flow)
            && (entry.load(Ordering::Relaxed) ^ tag) >> 32 == 0
            && silence.load(Ordering::Relaxed) & HAS_SENT == 0
        {
            silence.fetch_or(HAS_SENT, Ordering::Relaxed);
            self.has_requests.store(true, Ordering::Release);
        }
    }

    /// Forgets the streams that get no replies from such a node. Call this once a second.
    pub fn age(&self) {
        if !self.has_requests.swap(false, Ordering::Acquire) {
            return;
        }
        let count = |silence: u8| Some((silence.checked_sub(HAS_SENT)? + 1).min(PATIENCE));
        for (entry, silence) in self.entries.iter().zip(&self.silences) {
            let before = silence.fetch_update(Ordering::Relaxed, Ordering::Relaxed, count);
            if before.ok().and_then(count) == Some(PATIENCE) {
                entry.store(0, Ordering::Relaxed);
            }
        }
    }

    /// Returns the entry and the silence of a flow, and the upper half that the entry has if it belongs to the flow.
    fn entry(&self, flow: impl Hash) -> Option<(&AtomicU64, &AtomicU8, u64)> {
        let hash = self.hash(flow);
        let [low, high, ..] = hash.to_le_bytes();
        let index = usize::from(u16::from_le_bytes([low, high]));
        Some((self.entries.get(index)?, self.silences.get(index)?, hash >> 32 << 32))
    }
}
