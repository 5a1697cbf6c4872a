//! The datagrams that wait for a stream.
//!
//! TCP loses nothing, so the flows of Pods would fill any buffer in front of it. Their packets are dropped here when they have
//! waited too long, which makes the flows slow down. Control traffic goes first.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::{COUNTERS, Datagrams, message};

/// The time for which packets of Pods may wait. A shorter one would empty the queue whenever TCP repairs a loss.
pub(crate) const MAX_WAIT: Duration = Duration::from_millis(100);

/// The maximum number of waiting bytes: of control traffic, and of Pods.
const MAX_CONTROL: usize = 64 << 10;
const MAX_DATA: usize = 2 << 20;

/// The limits of the length at which a message is complete, in bytes. That length is what the stream sends in about
/// [`WRITE_TIME`]: long messages need less CPU time, but control traffic cannot overtake them.
const MIN_BATCH: usize = 1 << 10;
const MAX_BATCH: usize = 60 << 10;
const WRITE_TIME: Duration = Duration::from_millis(5);

/// The urgency of a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// Probes and the control connection.
    Control,
    /// The packets of Pods.
    Data,
}

/// The queue of one stream. Any thread may add to it.
#[derive(Debug, Default)]
pub struct Queue {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    control: Vec<u8>,
    /// Messages with the packets of Pods, each with the time of its first one.
    data: VecDeque<(Instant, Vec<u8>)>,
    data_len: usize,
    batch: usize,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, State> {
        // No code that holds the lock can panic in the middle of a change.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a datagram without blocking. Returns whether there was room.
    pub fn push(&self, datagram: &[u8], class: Class) -> bool {
        let mut guard = self.lock();
        let State { control, data, data_len, batch } = &mut *guard;
        let was_empty = control.is_empty() && data.is_empty();
        let is_taken = match class {
            Class::Control => {
                control.len() + datagram.len() < MAX_CONTROL && message::append(control, datagram)
            }
            Class::Data if *data_len >= MAX_DATA => false,
            Class::Data => {
                let batch = MIN_BATCH.max(*batch);
                if data.back().is_none_or(|(_, last)| last.len() >= batch) {
                    // A single packet on an idle stream needs no large buffer.
                    let room = if was_empty { 0 } else { batch + datagram.len() + 2 };
                    data.push_back((Instant::now(), Vec::with_capacity(room)));
                }
                let is_taken =
                    data.back_mut().is_some_and(|(_, last)| message::append(last, datagram));
                *data_len += if is_taken { datagram.len() + 2 } else { 0 };
                is_taken
            }
        };
        drop(guard);
        if was_empty {
            self.changed.notify_one();
        }
        is_taken
    }

    /// Waits for the next message.
    pub async fn pop(&self) -> Vec<u8> {
        loop {
            if let Some(message) = self.take() {
                return message;
            }
            self.changed.notified().await;
        }
    }

    fn take(&self) -> Option<Vec<u8>> {
        let mut state = self.lock();
        if !state.control.is_empty() {
            return Some(std::mem::take(&mut state.control));
        }
        loop {
            let (since, message) = state.data.pop_front()?;
            state.data_len -= message.len();
            // A lone message causes no queue, however slow the stream is.
            if since.elapsed() <= MAX_WAIT || state.data.is_empty() {
                return Some(message);
            }
            let count = Datagrams::parse(&message).map_or(0, Iterator::count);
            COUNTERS.late.fetch_add(count as u64, Ordering::Relaxed);
        }
    }

    /// Adapts the length of messages to the time that the stream needed for one of `len` bytes.
    pub(crate) fn handle_written(&self, len: usize, time: Duration) {
        let batch = &mut self.lock().batch;
        let adapted = match time > WRITE_TIME {
            true => *batch / 2,
            false if len >= *batch => *batch + MIN_BATCH / 4,
            false => *batch,
        };
        *batch = adapted.clamp(MIN_BATCH, MAX_BATCH);
    }
}
