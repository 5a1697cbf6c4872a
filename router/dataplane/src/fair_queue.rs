//! The queue in front of a slow uplink. Each Pod gets the same share of bytes, and one that sends little hardly waits.
//!
//! This is start-time fair queueing (Goyal, Vin and Cheng, 1996): a frame's tag is the number of bytes that each busy Pod will
//! have sent before it.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_crypto::PeerName;
use weft_netio::tap::VNET_HEADER_LEN;

use crate::frame::part;
use crate::{DropReason, ecn};

/// The time that the frames of one Pod may need on the uplink, and the minimum size of a Pod's queue: TCP's first window.
const BACKLOG: Duration = Duration::from_millis(200);
const MIN_ROOM: u64 = 16 << 10;

/// The number of Pods that can fill their queues at the same time. Beyond that, each may have one frame waiting.
const FULL_PODS: u64 = 16;

/// A frame behind its virtio-net header, and its receiver.
pub(crate) type Waiting = (PeerName, Vec<u8>);

#[derive(Debug, Default)]
struct Share {
    /// The tag of the Pod's next frame.
    next: u64,
    bytes: u64,
}

/// The frames that wait for the uplink. Invariant: `bytes` is the sum of all shares' bytes.
#[derive(Debug)]
pub(crate) struct FairQueue {
    room: u64,
    /// The frames, by their tags and the MAC addresses of their Pods.
    frames: BTreeMap<(u64, [u8; 6]), Waiting>,
    shares: BTreeMap<[u8; 6], Share>,
    /// The tag of the last frame that has left.
    round: u64,
    bytes: u64,
}

impl FairQueue {
    /// Creates the queue for an uplink with this number of bytes per second.
    pub(crate) fn new(rate: u64) -> Self {
        let room = (rate / 1000).saturating_mul(BACKLOG.subsec_millis().into()).max(MIN_ROOM);
        Self { room, frames: BTreeMap::new(), shares: BTreeMap::new(), round: 0, bytes: 0 }
    }

    /// Adds a frame. If its Pod has used half of its queue, it is marked as congested if it can be.
    ///
    /// # Errors
    /// The Pod's queue is full.
    pub(crate) fn push(&mut self, (peer, mut with_header): Waiting) -> Result<(), DropReason> {
        let len = with_header.len() as u64;
        let frame = with_header.get_mut(VNET_HEADER_LEN..).ok_or(DropReason::Malformed)?;
        let pod = part(frame, 6).ok_or(DropReason::Malformed)?;
        let share = self.shares.entry(pod).or_default();
        if share.bytes >= self.room || share.bytes > 0 && self.bytes / FULL_PODS >= self.room {
            return Err(DropReason::Congestion);
        }
        if share.bytes >= self.room / 2 {
            // Other frames stay until the queue is full.
            let _ = ecn::inherit(frame, ecn::CE);
        }
        let tag = share.next.max(self.round);
        (share.next, share.bytes) = (tag + len, share.bytes + len);
        self.bytes += len;
        self.frames.insert((tag, pod), (peer, with_header));
        Ok(())
    }

    /// Removes the frame whose turn it is.
    pub(crate) fn pop(&mut self) -> Option<Waiting> {
        let Some(((tag, pod), waiting)) = self.frames.pop_first() else {
            self.shares.clear();
            return None;
        };
        let len = waiting.1.len() as u64;
        self.shares.entry(pod).and_modify(|share| share.bytes -= len);
        (self.round, self.bytes) = (tag, self.bytes - len);
        self.shares.retain(|_, share| share.next > tag);
        Some(waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an IPv6 packet of a Pod, with these bits of ECN.
    fn frame(pod: u8, len: usize, ecn: u8) -> Waiting {
        let mut bytes =
            [&[0; VNET_HEADER_LEN + 6][..], &[pod; 6], &[0x86, 0xdd, 0x60, ecn << 4]].concat();
        bytes.resize(len, 0);
        (PeerName::from_bytes([1; 32]), bytes)
    }

    fn pod_of((_, bytes): &Waiting) -> u8 {
        bytes[VNET_HEADER_LEN + 6]
    }

    #[test]
    fn busy_pods_get_equal_shares_and_a_quiet_one_does_not_wait() {
        let (mut queue, mut sent) = (FairQueue::new(32_000), [0; 3]);
        for turn in 0..3000 {
            while queue.push(frame(1, 1400, 0)).is_ok() {}
            // This one never has more than one frame waiting.
            if queue.shares.get(&[2; 6]).is_none_or(|share| share.bytes == 0) {
                queue.push(frame(2, 700, 0)).unwrap();
            }
            if turn % 100 == 50 {
                queue.push(frame(3, 100, 0)).unwrap();
                assert!((0..2).any(|_| pod_of(&queue.pop().unwrap()) == 3), "turn {turn}");
            }
            let next = queue.pop().unwrap();
            sent[usize::from(pod_of(&next))] += next.1.len();
        }
        assert!(sent[1].abs_diff(sent[2]) < sent[1] / 20, "{sent:?}");
    }

    #[test]
    fn long_queue_is_marked_and_all_queues_are_bounded() {
        let mut queue = FairQueue::new(32_000);
        while queue.push(frame(1, 1000, 2)).is_ok() {}
        let marks: Vec<u8> = std::iter::from_fn(|| queue.pop())
            .map(|it| ecn::tos(&it.1[VNET_HEADER_LEN..]))
            .collect();
        assert_eq!(marks, [[2; 9].as_slice(), &[ecn::CE; 8]].concat());
        for pod in 0..200 {
            assert_eq!(queue.push(frame(pod, 1000, 0)), Ok(()));
            while queue.push(frame(pod, 1000, 0)).is_ok() {}
        }
        assert!(queue.bytes < FULL_PODS * MIN_ROOM + 200_000, "{}", queue.bytes);
    }
}
