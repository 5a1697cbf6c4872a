//! Knocks: datagrams that ask whether a node listens, at a three-hundredth of the cost of an unanswered handshake.
//!
//! ```text
//!          0      1                     5   6        14  15
//! knock   | 0xff | 0x6a 0x6a 0x6a 0x6a | 8 | number | 0 |
//! answer  | 0xff | 0    0    0    0    | 0 | 8 | number |
//! ```
//!
//! To QUIC, these are a long header with a reserved version, and a Version Negotiation packet (RFC 9000, sections 15 and
//! 17.2.1). So any release answers a knock that is padded to 1,200 bytes. An answer is never longer than its knock.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};

use quinn::AsyncUdpSocket;
use quinn::udp::{RecvMeta, Transmit};
use tokio::sync::oneshot;
use weft_engine::Knock;
use weft_netio::udp::mapped_for;

use crate::daemon::random::random;

type Number = [u8; 8];

/// The bytes before the number in a knock, and those between the first byte and the number in an answer.
const KNOCK: [u8; 6] = [0xff, 0x6a, 0x6a, 0x6a, 0x6a, 8];
const ANSWER: [u8; 6] = [0, 0, 0, 0, 0, 8];

/// The knocks that wait for an answer.
#[derive(Debug, Default)]
pub(super) struct Knocks(Mutex<BTreeMap<Number, oneshot::Sender<()>>>);

impl Knocks {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Number, oneshot::Sender<()>>> {
        // No code that holds the lock can panic in the middle of a change.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Knocks at an address. Returns whether an answer has come.
    pub(super) async fn ask(
        &self,
        socket: &dyn AsyncUdpSocket,
        to: SocketAddr,
        knock: Knock,
    ) -> bool {
        let (number, (sender, mut answer)) = (random::<8>(), oneshot::channel());
        let to = socket.local_addr().map_or(to, |local| mapped_for(local, to));
        self.lock().insert(number, sender);
        for _ in 0..knock.count {
            for len in Knock::LENGTHS.into_iter().take(1 + usize::from(knock.is_large)) {
                let mut bytes = [&KNOCK[..], &number].concat();
                bytes.resize(len, 0);
                send(socket, to, None, &bytes);
            }
            if tokio::time::timeout(Knock::INTERVAL, &mut answer).await.is_ok() {
                break;
            }
        }
        self.lock().remove(&number).is_none()
    }

    /// Handles a received datagram if it is a small knock or an answer. QUIC ignores both.
    pub(super) fn handle(&self, socket: &dyn AsyncUdpSocket, datagram: &[u8], meta: &RecvMeta) {
        if let Some((number, [0])) =
            datagram.strip_prefix(&KNOCK).and_then(<[u8]>::split_first_chunk::<8>)
        {
            send(socket, meta.addr, meta.dst_ip, &[&[0xff][..], &ANSWER, number].concat());
        } else if let Some(number) =
            datagram.get(1..).and_then(|it| it.strip_prefix(&ANSWER)?.first_chunk::<8>())
            && let Some(waiting) = self.lock().remove(number)
        {
            // The receiver is gone only when the daemon stops.
            let _ = waiting.send(());
        }
    }
}

fn send(
    socket: &dyn AsyncUdpSocket,
    destination: SocketAddr,
    src_ip: Option<IpAddr>,
    contents: &[u8],
) {
    // A datagram that could not be sent counts as lost.
    let _ =
        socket.try_send(&Transmit { destination, ecn: None, contents, segment_size: None, src_ip });
}
