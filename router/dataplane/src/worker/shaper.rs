//! The thread that sends no faster than the uplink, so that frames wait in the [`FairQueue`] and not in a modem.

use std::num::NonZeroU64;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use weft_forwarding::{Path, SEAL_OVERHEAD, relay_header_len};

use super::Shared;
use super::egress::Outbox;
use crate::DropReason;
use crate::fair_queue::{FairQueue, Waiting};

/// The bytes on the wire in addition to a sealed packet: UDP, IPv6 and Ethernet.
const WIRE_OVERHEAD: usize = 8 + 40 + 14;

/// The time that the thread may make up for after a late wake-up.
const CATCH_UP: Duration = Duration::from_millis(5);

/// The maximum pause that makes room for control traffic. After an idle period, the counter of control bytes covers that
/// whole period, although they have long been sent.
const MAX_YIELD: Duration = Duration::from_millis(50);

/// The queue of the uplink, and its rate.
#[derive(Debug)]
pub(super) struct Shaper {
    /// In bytes per second.
    rate: NonZeroU64,
    queue: Mutex<FairQueue>,
    changed: Condvar,
}

impl Shaper {
    pub(super) fn new(rate: NonZeroU64) -> Self {
        Self { rate, queue: Mutex::new(FairQueue::new(rate.get())), changed: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, FairQueue> {
        // No code that holds the lock can panic half-way through a change.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn push(&self, waiting: Waiting) -> Result<(), DropReason> {
        self.lock().push(waiting)?;
        self.changed.notify_one();
        Ok(())
    }

    /// Wakes the thread, so that it notices the end of the data plane.
    pub(super) fn wake(&self) {
        let _queue = self.lock();
        self.changed.notify_one();
    }

    fn time_for(&self, bytes: u64) -> Duration {
        Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / self.rate)
    }

    /// Waits for the next frame. Returns `None` at the end of the data plane.
    fn next(&self, shared: &Shared) -> Option<Waiting> {
        let mut queue = self.lock();
        while !shared.stopping() {
            if let Some(waiting) = queue.pop() {
                return Some(waiting);
            }
            queue = self.changed.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
        None
    }
}

/// Runs until shutdown. Control traffic bypasses the queue, and Pods get the rest of the rate.
pub(super) fn run(shared: &Arc<Shared>) {
    let Some(shaper) = &shared.shaper else { return };
    let mut out = Outbox::new(Arc::clone(shared), Arc::clone(&shared.queue_pair));
    let (mut free_at, mut upkeep) = (Instant::now(), 0);
    while let Some((peer, with_header)) = shaper.next(shared) {
        let tables = shared.tables.load_full();
        let relays = match tables.peer_named(&peer).map(|peer| &peer.path) {
            Some(Path::Relay(route)) => SEAL_OVERHEAD + relay_header_len(route.then.len()),
            _ => 0,
        };
        let sealed = out.send_queued(&tables, &peer, &with_header);
        drop(tables);
        let before = std::mem::replace(&mut upkeep, shared.upkeep.sent());
        let (now, yielded) = (Instant::now(), shaper.time_for(upkeep - before).min(MAX_YIELD));
        free_at = free_at.max(now.checked_sub(CATCH_UP).unwrap_or(now));
        free_at += yielded + shaper.time_for((sealed + WIRE_OVERHEAD + relays) as u64);
        std::thread::sleep(free_at.saturating_duration_since(now));
    }
}
