//! Carries handshakes across paths that are too narrow for QUIC, whose first datagrams have 1,200 bytes.
//!
//! A node whose dial gets no answer also sends its datagrams in fragments. A node that receives a handshake in fragments answers in fragments,
//! until the path MTU is known and the data plane takes over.
//!
//! ```text
//!  0      1               5       7       8
//! +------+---------------+-------+-------+--------------
//! | 0xff | 0x7a 0x7a ... | id    | place | bytes        place: the index in the upper four bits, the count in the lower
//! +------+---------------+-------+-------+--------------
//! ```
//!
//! To QUIC this is a long header with a reserved version (RFC 9000, section 15).

use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use weft_dataplane::{Drops, Fragment, Reassembly};
use weft_forwarding::SURE_DATAGRAM;

use super::canonical;
use super::knock::Knocks;

/// The first bytes of a fragment, and the length of its header.
const MARK: [u8; 5] = [0xff, 0x7a, 0x7a, 0x7a, 0x7a];
const HEADER: usize = MARK.len() + 3;

/// The maximum number of fragments of a datagram.
const MAX_FRAGMENTS: u8 = 4;

/// The maximum number of incomplete datagrams, and of addresses that get fragments. Anybody can send fragments.
const MAX_INCOMPLETE: usize = 64;
const MAX_NARROW: usize = 256;

/// The time for which a dial sends fragments as well, and the time for which answers are in fragments. QUIC repeats its first datagrams
/// after 1, 3 and 7 seconds.
const OFFER_TIME: Duration = Duration::from_secs(3);
const ANSWER_TIME: Duration = Duration::from_secs(20);

/// The bit that is set in the first byte of a QUIC packet during the handshake.
const LONG_HEADER: u8 = 0x80;

#[derive(Debug)]
struct State {
    /// The addresses that get fragments, each with an expiry time, and whether it also gets the whole datagrams.
    narrow: BTreeMap<SocketAddr, (Instant, bool)>,
    reassembly: Reassembly<(SocketAddr, [u8; 2])>,
    next_id: u16,
}

impl State {
    fn add(&mut self, address: SocketAddr, time: Duration, also_whole: bool) {
        let now = Instant::now();
        self.narrow.retain(|_, (until, _)| *until > now);
        if self.narrow.len() < MAX_NARROW {
            let entry = self.narrow.entry(address).or_insert((now + time, also_whole));
            if !also_whole {
                *entry = (now + time, false);
            }
        }
    }
}

/// A socket that sends and receives fragments where they are needed.
#[derive(Debug)]
pub(super) struct FragmentSocket {
    inner: Arc<dyn AsyncUdpSocket>,
    state: Mutex<State>,
    started: Instant,
    knocks: Knocks,
}

impl FragmentSocket {
    pub(super) fn new(inner: Arc<dyn AsyncUdpSocket>) -> Self {
        let reassembly = Reassembly::new(MAX_INCOMPLETE);
        let state = State { narrow: BTreeMap::new(), reassembly, next_id: 0 };
        Self { inner, state: Mutex::new(state), started: Instant::now(), knocks: Knocks::default() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // No code that holds the lock can panic in the middle of a change.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether a node answers knocks at an address.
    pub(super) async fn knock(&self, to: SocketAddr, knock: weft_engine::Knock) -> bool {
        self.knocks.ask(&*self.inner, to, knock).await
    }

    /// Sends the next long datagrams to an address in fragments as well.
    pub(super) fn offer(&self, to: SocketAddr) {
        self.lock().add(canonical(to), OFFER_TIME, true);
    }

    /// Replaces the fragments in a received buffer by the datagram that they complete, or by nothing.
    fn join(&self, buffer: &mut [u8], meta: &mut RecvMeta) {
        let (from, now, mut whole) = (canonical(meta.addr), self.started.elapsed(), None);
        let (mut state, mut drops) = (self.lock(), Drops::default());
        state.reassembly.expire(now, &mut drops);
        for datagram in buffer.get(..meta.len).unwrap_or_default().chunks(meta.stride.max(1)) {
            if let Some((id, fragment, bytes)) = parse(datagram) {
                whole =
                    whole.or(state.reassembly.join((from, id), fragment, bytes, now, &mut drops));
            }
        }
        let whole = whole.filter(|whole| whole.len() <= buffer.len()).unwrap_or_default();
        if whole.first().is_some_and(|first| first & LONG_HEADER != 0) {
            state.add(from, ANSWER_TIME, false);
        }
        buffer.iter_mut().zip(&whole).for_each(|(place, byte)| *place = *byte);
        (meta.len, meta.stride) = (whole.len(), whole.len().max(1));
    }
}

/// Returns the fragments of a datagram, or none if it needs too many. The last one is shorter than the others, so that a kernel never
/// joins the fragments of two datagrams.
fn split(datagram: &[u8], id: u16) -> impl Iterator<Item = Vec<u8>> {
    let room = SURE_DATAGRAM - HEADER;
    let each = if datagram.len().is_multiple_of(room) { room - 1 } else { room };
    let count = u8::try_from(datagram.len().div_ceil(each))
        .ok()
        .filter(|count| *count <= MAX_FRAGMENTS)
        .unwrap_or(0);
    (0..count).zip(datagram.chunks(each)).map(move |(index, bytes)| {
        [&MARK[..], &id.to_le_bytes(), &[index << 4 | count], bytes].concat()
    })
}

fn parse(datagram: &[u8]) -> Option<([u8; 2], Fragment, &[u8])> {
    let (&[low, high, place], bytes) = datagram.strip_prefix(&MARK)?.split_first_chunk()?;
    let (index, count) = (place >> 4, place & 0xf);
    let is_valid = index < count && count <= MAX_FRAGMENTS && datagram.len() <= SURE_DATAGRAM;
    is_valid.then_some(([low, high], Fragment { index, count }, bytes))
}

impl AsyncUdpSocket for FragmentSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.inner).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let each = transmit.segment_size.unwrap_or(transmit.contents.len());
        let narrow = (each > SURE_DATAGRAM)
            .then(|| self.lock().narrow.get(&canonical(transmit.destination)).copied());
        let Some((_, also_whole)) = narrow.flatten().filter(|(until, _)| *until > Instant::now())
        else {
            return self.inner.try_send(transmit);
        };
        for datagram in transmit.contents.chunks(each) {
            let id = {
                let mut state = self.lock();
                state.next_id = state.next_id.wrapping_add(1);
                state.next_id
            };
            for bytes in split(datagram, id) {
                let fragment =
                    Transmit { contents: &bytes, segment_size: None, ..transmit.clone() };
                // QUIC retransmits lost datagrams.
                let _ = self.inner.try_send(&fragment);
            }
        }
        if also_whole { self.inner.try_send(transmit) } else { Ok(()) }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let count = std::task::ready!(self.inner.poll_recv(cx, bufs, meta))?;
        for (buffer, meta) in bufs.iter_mut().zip(meta).take(count) {
            if meta.len > HEADER && buffer.starts_with(&MARK) {
                self.join(buffer, meta);
            } else if let Some(first) = buffer.get(..meta.len.min(meta.stride)) {
                self.knocks.handle(&*self.inner, first, meta);
            }
        }
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.inner.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.inner.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn fragments_fit_every_path_and_give_the_datagram_in_any_order(datagram in prop::collection::vec(any::<u8>(), 1..1500), turn in 0..3_usize) {
            let mut fragments: Vec<_> = split(&datagram, 7).collect();
            prop_assert!(fragments.iter().all(|bytes| bytes.len() <= 548));
            let turn = turn % fragments.len();
            fragments.rotate_left(turn);
            let mut reassembly = Reassembly::new(1);
            let joined = fragments.iter().filter_map(|bytes| {
                let (id, fragment, bytes) = parse(bytes).unwrap();
                reassembly.join(id, fragment, bytes, Duration::ZERO, &mut Drops::default())
            });
            prop_assert_eq!(joined.collect::<Vec<_>>(), [datagram]);
        }

        #[test]
        fn only_possible_fragments_are_accepted(rest in prop::collection::vec(any::<u8>(), 0..600)) {
            if let Some((_, Fragment { index, count }, bytes)) = parse(&[&MARK[..], &rest].concat()) {
                prop_assert!(index < count && usize::from(count) * bytes.len() < 2200);
            }
        }
    }
}
