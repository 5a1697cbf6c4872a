//! The memory of the gateway through which each flow comes.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64};

use weft_crypto::PeerName;

/// The number of flows whose node is remembered. Each packet from outside renews its entries.
const FLOWS: usize = 1 << 16;

/// The number of entries among which a flow can be. 20,000 open connections fill such a set on one host in 25,000.
const WAYS: usize = 32;

/// The number of seconds in which a stream may send without a reply before it is forgotten. An exit that has lost both its
/// uplink and its tracking takes the stream for a one-way one, and so reports no failure.
const PATIENCE: u8 = 10;

/// The bit of a stream that has sent since the last [`Arrivals::age`].
const HAS_SENT: u8 = 0x80;

/// The saved record that comes before those of open connections. Release 0.4.0 reads it as an unused entry.
const OPEN_ONES_FOLLOW: [u8; 10] = [0; 10];

/// What a packet shows about its flow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// It is not of TCP, or only asks for a connection.
    Loose,
    /// It accepts a connection.
    Accepted,
    /// It belongs to a connection that is open, unless an earlier packet has ended it.
    Open,
    /// It ends a connection.
    Ended,
}

impl Phase {
    /// Returns the seconds for which a gateway's connection tracking keeps such a flow without packets.
    fn lifetime(self) -> u32 {
        match self {
            Self::Ended => 10,
            Self::Loose => 180,
            Self::Accepted | Self::Open => 5 * 24 * 60 * 60,
        }
    }
}

#[derive(Debug, Default)]
struct Entry {
    /// The upper half of a flow's hash, and the hash of the peer's name. An unused entry has 0.
    value: AtomicU64,
    /// The second at which the gateway forgets the flow. The entry with the earliest one makes room for a new flow.
    deadline: AtomicU32,
    /// The lowest byte of the flow's hash, which is part of the saved index.
    low: AtomicU8,
    /// The [`Phase`], in which an accepted connection counts as open.
    phase: AtomicU8,
    /// The seconds with requests since the last reply, and [`HAS_SENT`].
    silence: AtomicU8,
}

impl Entry {
    fn is(&self, phase: Phase) -> bool {
        self.phase.load(Relaxed) == phase as u8
    }

    fn enter(&self, phase: Phase, now: u32) {
        let phase = match phase {
            // Acknowledgements follow the end.
            Phase::Open if self.is(Phase::Ended) => Phase::Ended,
            Phase::Accepted => Phase::Open,
            other => other,
        };
        let deadline = now.saturating_add(phase.lifetime());
        // A write would take the cache line from the workers that read it.
        if self.deadline.load(Relaxed) != deadline || !self.is(phase) {
            self.deadline.store(deadline, Relaxed);
            self.phase.store(phase as u8, Relaxed);
        }
    }
}

/// The parts of a flow's hash that the memory uses.
#[derive(Clone, Copy)]
struct Key {
    index: u16,
    /// The upper half, in its place.
    tag: u64,
}

/// The peers from which the packets of outside addresses came, so that replies pass the same NAT and firewall.
///
/// A flow displaces an open connection only if all entries that it can have belong to open connections. Without locks, one of two
/// new flows is also lost if two workers take the same entry at the same instant. The next packet from outside repairs both.
#[derive(Debug, Default)]
pub struct Arrivals {
    /// The secret that keeps senders from choosing the entries of their flows.
    salt: [u8; 16],
    /// Without entries, nothing is remembered.
    sets: Box<[[Entry; WAYS]]>,
    /// The number of calls of [`Self::age`].
    now: AtomicU32,
    /// Whether any entry may have [`HAS_SENT`].
    has_requests: AtomicBool,
}

impl Arrivals {
    /// Creates an empty memory of the usual size.
    pub fn with_room(salt: [u8; 16]) -> Self {
        let sets = std::iter::repeat_with(Default::default).take(FLOWS / WAYS).collect();
        Self { salt, sets, ..Self::default() }
    }

    /// Returns the salt, and then the index and the value of each entry in use. Those of open connections come last.
    pub fn encode(&self) -> Vec<u8> {
        let (mut others, mut open) = (self.salt.to_vec(), OPEN_ONES_FOLLOW.to_vec());
        for (place, entry) in (0..=u16::MAX).zip(self.sets.as_flattened()) {
            let (value, [_, high]) = (entry.value.load(Relaxed), place.to_le_bytes());
            if value != 0 {
                let bytes = if entry.is(Phase::Open) { &mut open } else { &mut others };
                bytes.extend([entry.low.load(Relaxed), high].iter().chain(&value.to_le_bytes()));
            }
        }
        [others, open].concat()
    }

    /// Reads a result of [`Self::encode`]. Damaged entries, and those of a program with another hash function, match no flow.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (salt, records) = bytes.split_first_chunk()?;
        let (arrivals, mut phase) = (Self::with_room(*salt), Phase::Loose);
        for record @ [low, high, value @ ..] in records.as_chunks::<10>().0 {
            if *record == OPEN_ONES_FOLLOW {
                phase = Phase::Accepted;
                continue;
            }
            let value = u64::from_le_bytes(*value);
            let key = Key { index: u16::from_le_bytes([*low, *high]), tag: value >> 32 << 32 };
            arrivals.store(key, value, phase);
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
        self.find(self.key(flow)).map(|(_, peer)| peer)
    }

    /// Remembers that a packet of a flow came from the peer with this hash.
    pub(crate) fn note(&self, flow: impl Hash, peer: u64, phase: Phase) {
        let key = self.key(flow);
        self.store(key, key.tag | peer, phase);
    }

    /// Notes that the end in the mesh has closed a connection.
    pub(crate) fn note_end(&self, flow: impl Hash) {
        if let Some((entry, _)) = self.find(self.key(flow)) {
            entry.enter(Phase::Ended, self.now.load(Relaxed));
        }
    }

    /// Notes that a stream has sent a packet to the node of an exit, although there is a better one.
    pub(crate) fn note_request(&self, flow: impl Hash) {
        if let Some((entry, _)) = self.find(self.key(flow))
            && entry.silence.load(Relaxed) & HAS_SENT == 0
        {
            entry.silence.fetch_or(HAS_SENT, Relaxed);
            self.has_requests.store(true, Release);
        }
    }

    /// Lets a second pass, and forgets the streams that get no replies from such a node.
    pub fn age(&self) {
        self.now.fetch_add(1, Relaxed);
        if !self.has_requests.swap(false, Acquire) {
            return;
        }
        let count = |silence: u8| Some((silence.checked_sub(HAS_SENT)? + 1).min(PATIENCE));
        for entry in self.sets.as_flattened() {
            let before = entry.silence.fetch_update(Relaxed, Relaxed, count);
            if before.ok().and_then(count) == Some(PATIENCE) {
                entry.value.store(0, Relaxed);
                entry.deadline.store(0, Relaxed);
            }
        }
    }

    fn key(&self, flow: impl Hash) -> Key {
        let hash = self.hash(flow);
        let [low, high, ..] = hash.to_le_bytes();
        Key { index: u16::from_le_bytes([low, high]), tag: hash >> 32 << 32 }
    }

    fn set(&self, key: Key) -> impl Iterator<Item = &Entry> {
        self.sets.get(usize::from(key.index) / WAYS).into_iter().flatten()
    }

    /// Returns the entry of a flow, and the hash of its peer.
    fn find(&self, key: Key) -> Option<(&Entry, u64)> {
        let mut rests = self.set(key).map(|entry| (entry, entry.value.load(Relaxed) ^ key.tag));
        rests.find(|(_, rest)| rest >> 32 == 0)
    }

    fn store(&self, key: Key, value: u64, phase: Phase) {
        let known = self.find(key).map(|(entry, _)| (entry, phase));
        let make_room = || {
            let entry = self.set(key).min_by_key(|entry| entry.deadline.load(Relaxed))?;
            let [low, _] = key.index.to_le_bytes();
            entry.low.store(low, Relaxed);
            // A single acknowledgement may be a stray one.
            Some((entry, if phase == Phase::Open { Phase::Loose } else { phase }))
        };
        let Some((entry, phase)) = known.or_else(make_room) else { return };
        entry.enter(phase, self.now.load(Relaxed));
        if entry.value.load(Relaxed) != value {
            entry.value.store(value, Relaxed);
        }
        if entry.silence.load(Relaxed) != 0 {
            entry.silence.store(0, Relaxed);
        }
    }
}
