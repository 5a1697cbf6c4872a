//! The thread of a queue pair: it sleeps until packets arrive, and moves those of both directions in turn.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_netio::wait::readable;

use super::egress::Egress;
use super::ingress::Ingress;
use super::pacing::{Load, PAUSE, Pacer};
use super::placement::Placement;
use super::priority::{Priority, Scheduling};
use super::{DataEvent, QueuePair, Shared};

/// The pause between two attempts to read from a TAP that was deleted.
const WITHOUT_DEVICE: Duration = Duration::from_millis(100);

/// The maximum number of packets, between two measurements of the load, whose session moved to this worker from another
/// one. More of them mean that the kernel receives the session's packets on several processors, and could reorder them.
/// A session may move once when workers move, or when the forwarding tables change.
const MAX_CHANGES: u32 = 1;

/// The worker of a queue pair. With one thread for both directions, a reply that the kernel writes at once needs no wake-up.
pub(super) struct Worker {
    shared: Arc<Shared>,
    queue_pair: Arc<QueuePair>,
    egress: Egress,
    ingress: Ingress,
    priority: Priority,
    pacer: Pacer,
    placement: Option<Placement>,
    /// The time of the next attempt to read from the TAP, while it does not exist.
    retry_at: Option<Instant>,
}

impl Worker {
    /// Creates the worker of the queue pair at `place`. `batch` is the maximum number of frames in a batch.
    pub(super) fn new(
        shared: Arc<Shared>,
        queue_pair: Arc<QueuePair>,
        place: usize,
        batch: usize,
    ) -> Self {
        let (is_realtime, now) = (shared.scheduling == Scheduling::Realtime, Instant::now());
        Self {
            egress: Egress::new(shared.clone(), queue_pair.clone(), batch),
            ingress: Ingress::new(shared.clone(), queue_pair.clone(), place, batch),
            priority: Priority::new(is_realtime, now),
            pacer: Pacer::new(now),
            // A thread with ordinary priority gets a processor sooner if it may use all of them.
            placement: Placement::new(place, shared.queue_pairs).filter(|_| is_realtime),
            retry_at: None,
            shared,
            queue_pair,
        }
    }

    /// Runs until shutdown, or until a system call fails for good.
    pub(super) fn run(mut self) {
        while !self.shared.stopping() {
            if let Err(error) = self.run_once() {
                return (self.shared.events)(DataEvent::Failed { error });
            }
        }
    }

    /// Sleeps until packets arrive, then moves all of them.
    fn run_once(&mut self) -> io::Result<()> {
        let (shared, queue_pair) = (&self.shared, &self.queue_pair);
        self.retry_at.take_if(|at| *at <= Instant::now());
        // The kernel reports a queue without a device as readable.
        let tap = self.retry_at.is_none().then(|| queue_pair.tap.as_fd());
        let queued = self.ingress.has_queue().then(|| shared.tunnel_queue.wake.as_fd());
        let sources = [tap, Some(queue_pair.socket.as_fd()), queued, Some(shared.waker.as_fd())];
        let [mut from_pods, mut from_peers, is_queued, _] =
            readable(sources, self.retry_at.map(|_| WITHOUT_DEVICE))?;
        if is_queued {
            shared.tunnel_queue.wake.reset();
            from_peers = true;
        }
        self.adapt(Instant::now());
        while (from_pods || from_peers) && !self.shared.stopping() {
            let mut is_full = false;
            if from_peers {
                let batch = self.ingress.step(self.priority.is_overloaded())?;
                self.pacer.add_batch(batch.moved, batch.flows);
                // The kernel answers many packets while they are written.
                from_pods |= batch.moved.packets > 0;
                is_full = batch.is_full;
            }
            if from_pods && self.retry_at.is_none() {
                match self.egress.step() {
                    Ok(batch) => {
                        self.pacer.add_batch(batch.moved, batch.flows);
                        is_full |= batch.is_full;
                    }
                    Err(_) => {
                        (self.shared.events)(DataEvent::DeviceLost);
                        self.retry_at = Some(Instant::now() + WITHOUT_DEVICE);
                    }
                }
            }
            self.priority.batch_done();
            // Such a worker may never wake up, and so never measure its load.
            if self.priority.is_overloaded() {
                self.place(Some(false));
            }
            // One direction must not keep the other one waiting.
            (from_pods, from_peers) = (is_full, is_full);
        }
        self.pacer.handle_sleep(Instant::now());
        if self.pacer.is_pausing() {
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }

    /// Adapts the scheduling after a wake-up.
    fn adapt(&mut self, now: Instant) {
        let load = self.pacer.handle_wake_up(self.priority.is_raised(), now);
        self.priority.handle_wake_up(load, now);
        let is_light = load.map(|load| {
            let is_scattered = self.ingress.take_changes() > MAX_CHANGES;
            // Under heavy load, the kernel assigns each flow to one worker.
            load == Load::Light && !(is_scattered && self.pacer.is_dense())
        });
        self.place(is_light);
    }

    fn place(&mut self, is_light: Option<bool>) {
        if let Some(placement) = &mut self.placement {
            placement.follow(is_light, &self.shared, &self.queue_pair);
        }
    }
}
