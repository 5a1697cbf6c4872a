//! The replay window: the packet counters that a session has already accepted.
//!
//! The window is a ring of blocks as in RFC 6479, so it advances without shifting bits. In addition, each block stores
//! its bits and the number of the ring's current round in one word. Accepting a counter is therefore one atomic change.
//! Many threads can open packets of one session without a lock, and if several have the same packet, exactly one
//! accepts it.

use std::cmp::Ordering::{Equal, Greater, Less};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::MAX_PACKETS;

/// The size of the window: how far a counter may lie behind the newest and still be accepted.
///
/// At a million packets a second, packets of one session may arrive up to 8 ms out of order.
pub const REPLAY_WINDOW: u64 = 8_128;

/// The number of blocks in the ring. Each has 8 bytes, so a session uses 4 KiB.
const BLOCKS: usize = 512;
/// The number of counters in a block. The other 48 bits of the word hold the round, which is enough for all packets
/// that a key may seal.
const BLOCK_BITS: u64 = 16;
/// The number of counters in one round of the ring.
const ROUND: u64 = BLOCKS as u64 * BLOCK_BITS;

const _: () = assert!(REPLAY_WINDOW <= ROUND - BLOCK_BITS, "the ring is too small for the window");
const _: () = assert!(MAX_PACKETS / ROUND + 1 < 1 << (64 - BLOCK_BITS), "rounds overflow");

/// The counters that were accepted from one sender under one key.
pub struct ReplayWindow {
    /// One more than the highest counter accepted.
    next: AtomicU64,
    /// One word for each block: the ring's round, counted from 1, above one bit for each counter. Zero is a block that
    /// was never used.
    ///
    /// Invariant: a block's round never decreases, and bits are never cleared within a round. An accepted counter is
    /// therefore either marked or in a round that is over.
    blocks: [AtomicU64; BLOCKS],
}

impl ReplayWindow {
    /// Creates an empty window.
    pub fn new() -> Self {
        Self { next: AtomicU64::new(0), blocks: [const { AtomicU64::new(0) }; BLOCKS] }
    }

    /// Returns whether `counter` could still be accepted, without changing the window. Lets callers skip the decryption
    /// of stale packets.
    ///
    /// # Errors
    /// [`Replayed`], as for [`accept`](Self::accept).
    pub fn check(&self, counter: u64) -> Result<(), Replayed> {
        let (block, mark) = self.locate(counter)?;
        mark.set_in(block.load(Ordering::Relaxed)).map(|_| ())
    }

    /// Accepts `counter`. Call this only for authenticated packets, because a forged counter would push genuine ones
    /// out of the window.
    ///
    /// # Errors
    /// [`Replayed`]: the window is unchanged. Drop the packet.
    pub fn accept(&self, counter: u64) -> Result<(), Replayed> {
        let (block, mark) = self.locate(counter)?;
        // Relaxed: no other memory depends on this word, and `compare_exchange` always sees its latest value.
        let mut seen = block.load(Ordering::Relaxed);
        loop {
            let marked = mark.set_in(seen)?;
            match block.compare_exchange_weak(seen, marked, Ordering::Relaxed, Ordering::Relaxed) {
                Ok(_) => break,
                Err(changed) => seen = changed,
            }
        }
        self.next.fetch_max(counter + 1, Ordering::Relaxed);
        Ok(())
    }

    /// Returns the block and the mark for a counter, if it lies in the window or ahead of it.
    fn locate(&self, counter: u64) -> Result<(&AtomicU64, Mark), Replayed> {
        // No sender reaches such a counter.
        if counter >= MAX_PACKETS || self.next.load(Ordering::Relaxed) > counter + REPLAY_WINDOW {
            return Err(Replayed::TooOld);
        }
        let at = usize::try_from(counter / BLOCK_BITS).unwrap_or(usize::MAX) % BLOCKS;
        let mark = Mark { round: counter / ROUND + 1, bit: 1 << (counter % BLOCK_BITS) };
        Ok((&self.blocks[at], mark))
    }
}

/// The mark for one counter in its block.
struct Mark {
    round: u64,
    bit: u64,
}

impl Mark {
    /// Returns the block's word with this mark set.
    fn set_in(&self, block: u64) -> Result<u64, Replayed> {
        match (block >> BLOCK_BITS).cmp(&self.round) {
            Less => Ok(self.round << BLOCK_BITS | self.bit),
            Equal if block & self.bit == 0 => Ok(block | self.bit),
            Equal => Err(Replayed::Duplicate),
            Greater => Err(Replayed::TooOld),
        }
    }
}

impl Default for ReplayWindow {
    fn default() -> Self {
        Self::new()
    }
}

/// The reason why a counter was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Replayed {
    /// The counter was accepted before.
    #[error("packet counter was accepted before")]
    Duplicate,
    /// The counter lies behind the window, so it may have been accepted before; or it is beyond the limit of a key.
    #[error("packet counter lies behind the replay window")]
    TooOld,
}

#[cfg(test)]
mod tests;
