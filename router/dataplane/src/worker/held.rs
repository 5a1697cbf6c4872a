//! Frames that wait until there is a session with the node that has their destination.
//!
//! In a large mesh, nodes connect only when their Pods talk. The first packets must not be lost, because most programs
//! repeat them only after a second.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use weft_crypto::PeerName;

use crate::{DropReason, Drops, Tables};

/// The time for which a frame waits. A session through several relays can take five seconds to open.
const HOLD_TIME: Duration = Duration::from_secs(10);

/// The minimum time between two requests for a session with the same peer.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of frames that wait, and their maximum length in bytes. A connection begins with one or two
/// packets, so this is enough for all Pods of a node to begin one at the same time.
const MAX_FRAMES: usize = 512;
const MAX_BYTES: usize = 1 << 20;

/// The maximum number of frames that wait for the same peer. So a Pod that sends to a node that cannot be connected does
/// not take the room of others.
const MAX_FOR_PEER: usize = 32;

/// The limits for one peer and for all that apply to copies of multicast frames. A stream to many nodes must not take the room of connections.
const COPY_LIMITS: [usize; 2] = [4, MAX_FRAMES / 2];

/// The waiting frames of all workers. Its lock is taken only for frames without a session.
#[derive(Default, Debug)]
pub(super) struct HeldFrames {
    /// Whether `waiting` contains anything.
    any: AtomicBool,
    waiting: Mutex<Waiting>,
}

#[derive(Default, Debug)]
struct Waiting {
    frames: VecDeque<HeldFrame>,
    bytes: usize,
    /// The time of the last request for a session with each peer.
    requests: BTreeMap<PeerName, Duration>,
}

#[derive(Debug)]
struct HeldFrame {
    peer: PeerName,
    since: Duration,
    /// The frame behind its virtio-net header.
    bytes: Vec<u8>,
}

impl HeldFrames {
    /// Keeps a frame, which is given in two parts. `now` is the time since the start.
    ///
    /// # Errors
    /// Too many frames wait already.
    pub(super) fn push(
        &self,
        peer: PeerName,
        parts: (&[u8], &[u8]),
        now: Duration,
    ) -> Result<(), DropReason> {
        self.push_within([MAX_FOR_PEER, MAX_FRAMES], peer, parts, now)
    }

    /// Keeps a copy of a multicast frame, if there is room.
    pub(super) fn push_copy(
        &self,
        peer: PeerName,
        parts: (&[u8], &[u8]),
        now: Duration,
    ) -> Result<(), DropReason> {
        self.push_within(COPY_LIMITS, peer, parts, now)
    }

    fn push_within(
        &self,
        [max_for_peer, max_frames]: [usize; 2],
        peer: PeerName,
        (header, frame): (&[u8], &[u8]),
        now: Duration,
    ) -> Result<(), DropReason> {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let for_peer = waiting.frames.iter().filter(|frame| frame.peer == peer).count();
        if for_peer >= max_for_peer
            || waiting.frames.len() >= max_frames
            || waiting.bytes + header.len() + frame.len() > MAX_BYTES
        {
            return Err(DropReason::NoSession);
        }
        let bytes = [header, frame].concat();
        waiting.bytes += bytes.len();
        waiting.frames.push_back(HeldFrame { peer, since: now, bytes });
        self.any.store(true, Ordering::Release);
        Ok(())
    }

    /// Returns whether a session with a peer must be requested now, because that has not happened for a while.
    pub(super) fn must_request(&self, peer: PeerName, now: Duration) -> bool {
        let requests = &mut self.waiting.lock().unwrap_or_else(PoisonError::into_inner).requests;
        requests.retain(|_, at| now.saturating_sub(*at) < REQUEST_INTERVAL);
        let is_new = !requests.contains_key(&peer);
        if is_new {
            requests.insert(peer, now);
        }
        is_new
    }

    /// Removes and returns the frames that can be sent now, in their order. Drops those that have waited too long.
    pub(super) fn take(
        &self,
        tables: &Tables,
        now: Duration,
        drops: &mut Drops,
    ) -> Vec<(PeerName, Vec<u8>)> {
        if !self.any.load(Ordering::Acquire) {
            return Vec::new();
        }
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let mut ready = Vec::new();
        for frame in std::mem::take(&mut waiting.frames) {
            if tables.is_connected(&frame.peer) {
                waiting.bytes -= frame.bytes.len();
                ready.push((frame.peer, frame.bytes));
            } else if now.saturating_sub(frame.since) >= HOLD_TIME {
                waiting.bytes -= frame.bytes.len();
                drops.count(DropReason::NoSession);
            } else {
                waiting.frames.push_back(frame);
            }
        }
        self.any.store(!waiting.frames.is_empty(), Ordering::Release);
        ready
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TablesSpec;
    use crate::tables::tests::{name, peer};

    /// Returns tables with a session with peer 1, whose path may not be known to work yet.
    fn tables(is_pending: bool) -> Tables {
        let awaited = if is_pending { vec![name(1)] } else { Vec::new() };
        Tables::new(TablesSpec { peers: vec![peer(1)], awaited, ..TablesSpec::default() })
    }

    #[test]
    fn frames_wait_for_their_peer_only() {
        let held = HeldFrames::default();
        let start = Duration::ZERO;
        for (peer, byte) in [(1, b'a'), (2, b'b'), (1, b'c')] {
            held.push(name(peer), (b"header ", &[byte]), start).unwrap();
        }
        let mut drops = Drops::default();
        assert!(held.take(&tables(true), start, &mut drops).is_empty());
        assert_eq!(
            held.take(&tables(false), start, &mut drops),
            [b"header a", b"header c"].map(|it| (name(1), it.to_vec()))
        );
        assert_eq!(drops.get(DropReason::NoSession), 0);
        assert!(held.take(&tables(false), HOLD_TIME, &mut drops).is_empty());
        assert_eq!(drops.get(DropReason::NoSession), 1);
        assert_eq!(held.waiting.lock().unwrap().bytes, 0);
    }

    #[test]
    fn number_and_length_of_frames_are_limited() {
        let held = HeldFrames::default();
        let push = |peer: u8, len: usize| {
            held.push(name(peer), (&[], &vec![0; len]), Duration::ZERO).is_ok()
        };
        assert!((0..MAX_FOR_PEER).all(|_| push(1, 100)));
        assert!(!push(1, 100));
        let mut others = (2..).flat_map(|peer| [peer; MAX_FOR_PEER]);
        assert_eq!(others.position(|peer| !push(peer, 100)), Some(MAX_FRAMES - MAX_FOR_PEER));
        held.take(&tables(false), Duration::ZERO, &mut Drops::default());
        held.take(&tables(false), HOLD_TIME, &mut Drops::default());
        assert!((0..16).all(|_| push(1, MAX_BYTES / 16)));
        assert!(!push(2, 1));
    }

    #[test]
    fn session_is_requested_once_in_a_while() {
        let held = HeldFrames::default();
        let at = Duration::from_millis;
        let asked = [(1, 0), (1, 10), (2, 10), (1, 999), (1, 1000), (1, 1001)];
        let asked = asked.map(|(peer, time)| held.must_request(name(peer), at(time)));
        assert_eq!(asked, [true, false, true, false, true, false]);
    }
}
