//! Sealed packets inside the control connection to a peer, for networks that block all other traffic.
//!
//! A packet stays sealed end to end, as on any other path, so it is encrypted twice. Each direction has a queue of
//! limited length. If it is full, packets are dropped and counted, as with a socket's buffer. The probes of kernel
//! paths take the same queue.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use weft_forwarding::Path;
use weft_netio::wait::WakeEvent;

use crate::DropReason;

/// The maximum number of packets that wait for the ingress worker: as many as fit into a socket buffer of about 1.5 MB.
const QUEUE: usize = 1024;

/// Sends packets through the control connection to a peer.
#[derive(Clone)]
pub struct Tunnel(Arc<SendFn>);

type SendFn = dyn Fn(&[u8]) -> bool + Send + Sync;

impl Tunnel {
    /// Creates a tunnel from a function that sends a sealed packet and returns whether it was accepted. Workers call
    /// it, so it must not block.
    pub fn new(send: impl Fn(&[u8]) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(send))
    }

    pub(crate) fn send(&self, packet: &[u8]) -> Result<(), DropReason> {
        if (self.0)(packet) { Ok(()) } else { Err(DropReason::TunnelFull) }
    }
}

impl fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tunnel").finish_non_exhaustive()
    }
}

/// The packets that did not arrive at the socket for data packets, and wait for the ingress worker.
#[derive(Debug)]
pub(crate) struct TunnelQueue {
    packets: Mutex<VecDeque<(Vec<u8>, Path)>>,
    /// Whether there may be packets. While no tunnel is in use, this saves the worker the lock.
    pending: AtomicBool,
    pub(crate) wake: WakeEvent,
}

impl TunnelQueue {
    pub(crate) fn new() -> std::io::Result<Self> {
        let packets = Mutex::new(VecDeque::new());
        Ok(Self { packets, pending: AtomicBool::new(false), wake: WakeEvent::new()? })
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(Vec<u8>, Path)>> {
        // No code that holds the lock can panic half-way through a change.
        self.packets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a packet to the queue.
    pub(crate) fn push(&self, packet: Vec<u8>, via: Path) -> Result<(), DropReason> {
        if self.push_all(vec![packet], &via) == 0 { Ok(()) } else { Err(DropReason::TunnelFull) }
    }

    /// Adds packets to the queue. Returns the number of those for which there is no room.
    pub(crate) fn push_all(&self, new: Vec<Vec<u8>>, via: &Path) -> usize {
        let (count, mut packets) = (new.len(), self.lock());
        let room = QUEUE.saturating_sub(packets.len());
        packets.extend(new.into_iter().take(room).map(|packet| (packet, via.clone())));
        drop(packets);
        if count > 0 && !self.pending.swap(true, Ordering::AcqRel) {
            self.wake.set();
        }
        count.saturating_sub(room)
    }

    /// Removes and returns all packets.
    pub(crate) fn take(&self) -> VecDeque<(Vec<u8>, Path)> {
        if !self.pending.load(Ordering::Acquire) {
            return VecDeque::new();
        }
        // Happens before the queue is emptied, so that a packet that is added after that wakes the worker again.
        self.pending.store(false, Ordering::Release);
        std::mem::take(&mut *self.lock())
    }
}

#[cfg(test)]
mod tests {
    use weft_forwarding::KernelPath;

    use super::*;

    #[test]
    fn queue_keeps_the_order_and_its_limit() {
        let queue = TunnelQueue::new().unwrap();
        assert!(queue.take().is_empty());
        for n in 0..QUEUE {
            assert_eq!(queue.push(n.to_le_bytes().to_vec(), Path::Tunnel), Ok(()));
        }
        assert_eq!(queue.push(vec![0], Path::Tunnel), Err(DropReason::TunnelFull));
        let taken = queue.take();
        assert_eq!(taken.len(), QUEUE);
        assert_eq!(taken.back(), Some(&((QUEUE - 1).to_le_bytes().to_vec(), Path::Tunnel)));
        assert_eq!(queue.push(vec![1], Path::Kernel(KernelPath::Vxlan)), Ok(()));
        assert_eq!(queue.take(), [(vec![1], Path::Kernel(KernelPath::Vxlan))]);
    }
}
