//! The open streams of a node: their queues, and the delivery of their datagrams to QUIC and to the data plane.
//!
//! A stream lives as long as a path uses it. A new stream may stay unused for a short time, in which its other end must
//! prove that it is a member.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::{mpsc, watch};
use tracing::debug;
use weft_dataplane::{TunnelReceiver, Upkeep};
use weft_forwarding::{Stream, StreamId, is_quic};
use weft_stream::{Class, Connection, Datagrams, Queue};

use super::LinkEvent;
use super::socket_paths::SharedPaths;

/// The time in which a path must begin to use a new stream.
const UNUSED_TIME: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Use {
    New,
    Used,
    Ended,
}

struct Entry {
    stream: Stream,
    queue: Queue,
    state: watch::Sender<Use>,
}

/// The open streams.
#[derive(Default)]
pub(super) struct Streams {
    open: ArcSwap<BTreeMap<StreamId, Arc<Entry>>>,
    next_id: AtomicU64,
}

/// The receivers of the datagrams and events of streams.
#[derive(Clone)]
pub(super) struct Receivers {
    pub(super) control: SharedPaths,
    pub(super) data: TunnelReceiver,
    pub(super) upkeep: Arc<Upkeep>,
    pub(super) events: mpsc::Sender<LinkEvent>,
}

impl Receivers {
    fn deliver(&self, stream: Stream, datagrams: Datagrams<'_>) {
        for datagram in datagrams.clone().filter(|it| is_quic(it)) {
            self.upkeep.add_received(datagram.len() + Stream::HEADER_LEN);
            self.control.deliver_streamed(stream.id, datagram.to_vec());
        }
        self.data.deliver_streamed(datagrams.filter(|it| !is_quic(it)), stream);
    }
}

/// A stream that is closed when this value is dropped, unless a path has begun to use it.
pub(super) struct NewStream(Arc<Entry>);

impl NewStream {
    pub(super) fn stream(&self) -> Stream {
        self.0.stream
    }

    /// Waits until a path uses the stream, or it has ended, or its time is over.
    pub(super) async fn settled(self) {
        let mut state = self.0.state.subscribe();
        let _ = tokio::time::timeout(UNUSED_TIME, state.wait_for(|it| *it != Use::New)).await;
    }
}

impl Drop for NewStream {
    fn drop(&mut self) {
        self.0.change(Use::New, Use::Ended);
    }
}

impl Entry {
    fn change(&self, from: Use, to: Use) {
        self.state.send_if_modified(|state| *state == from && std::mem::replace(state, to) != to);
    }
}

impl Streams {
    /// Queues a datagram without blocking. Returns whether the stream exists, and has room.
    pub(super) fn send(&self, id: StreamId, datagram: &[u8], is_control: bool) -> bool {
        let class = if is_control { Class::Control } else { Class::Data };
        self.open.load().get(&id).is_some_and(|entry| entry.queue.push(datagram, class))
    }

    pub(super) fn get(&self, id: StreamId) -> Option<Stream> {
        self.open.load().get(&id).map(|entry| entry.stream)
    }

    /// Sets the streams that paths use, and closes those that are no longer used. Returns the streams in `used` that
    /// have ended.
    pub(super) fn set_used(&self, mut used: BTreeSet<StreamId>) -> BTreeSet<StreamId> {
        for (id, entry) in self.open.load().iter() {
            match used.remove(id) {
                true => entry.change(Use::New, Use::Used),
                false => entry.change(Use::Used, Use::Ended),
            }
        }
        used
    }

    pub(super) fn close_all(&self) {
        self.open.load().values().for_each(|entry| entry.state.send_modify(|it| *it = Use::Ended));
    }

    /// Starts to move the datagrams of a connection. Must be called inside the runtime of the streams.
    pub(super) fn start(self: &Arc<Self>, connection: Connection, to: Receivers) -> NewStream {
        let id = StreamId(self.next_id.fetch_add(1, Ordering::Relaxed));
        let stream = Stream { id, remote: connection.remote };
        let (queue, state) = (Queue::default(), watch::Sender::new(Use::New));
        let entry = Arc::new(Entry { stream, queue, state });
        self.open.rcu(|open| {
            let mut open = BTreeMap::clone(open);
            open.insert(id, entry.clone());
            open
        });
        let (streams, new) = (self.clone(), NewStream(entry.clone()));
        tokio::spawn(async move {
            let mut state = entry.state.subscribe();
            let why = tokio::select! {
                ended = connection.run(&entry.queue, |datagrams| to.deliver(stream, datagrams)) => ended.to_string(),
                _ = state.wait_for(|it| *it == Use::Ended) => "it is not used".to_owned(),
            };
            debug!(remote = %stream.remote, why, "a stream has ended");
            streams.open.rcu(|open| {
                let mut open = BTreeMap::clone(open);
                open.remove(&id);
                open
            });
            if entry.state.send_replace(Use::Ended) == Use::Used {
                // The receiver is gone only when the daemon stops.
                let _ = to.events.send(LinkEvent::StreamClosed { id, why }).await;
            }
        });
        new
    }
}
