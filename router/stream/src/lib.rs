//! Streams: the datagrams of two nodes in a WebSocket over TLS, for networks that block UDP.
//!
//! Security does not depend on the stream. Its datagrams are those that UDP would carry, so QUIC and the seals of data
//! packets protect them. `docs/dev/protocol/data.md`, section 5.6, has the format.
//!
//! | module | content |
//! |---|---|
//! | `dial`, `listen` | the two ends of the handshake |
//! | `lookup` | resolves the names of peers and proxies without the mesh |
//! | `connection` | an open stream |
//! | `queue` | the datagrams that wait for it |
//! | `message` | the datagrams in one message |
//! | `tcp` | the socket, and its congestion control |
//! | `tls` | the settings of the outer TLS |

mod connection;
mod dial;
mod listen;
mod lookup;
mod message;
mod queue;
mod tcp;
#[cfg(test)]
mod tests;
mod tls;

use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, PoisonError};

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use tokio::runtime::{Builder, Handle};

pub use lookup::lookup;

pub use connection::{Connection, Ended};
pub use dial::Dial;
pub use listen::{Listener, bind};
pub use message::Datagrams;
pub use queue::{Class, Queue};

/// The events of all streams since the start of the process.
pub static COUNTERS: Counters = Counters {
    no_tls: AtomicU64::new(0),
    strangers: AtomicU64::new(0),
    bad_messages: AtomicU64::new(0),
    failed_dials: AtomicU64::new(0),
    late: AtomicU64::new(0),
};

/// The type of [`COUNTERS`].
#[derive(Debug)]
pub struct Counters {
    /// Callers that failed the handshake of TLS.
    pub no_tls: AtomicU64,
    /// Callers that ended without the request of a member.
    pub strangers: AtomicU64,
    /// Streams that ended with an invalid or oversized message.
    pub bad_messages: AtomicU64,
    /// Attempts to open a stream that failed.
    pub failed_dials: AtomicU64,
    /// Datagrams that waited too long for their stream.
    pub late: AtomicU64,
}

/// Returns the runtime for all streams, and starts its thread if there is none. Neither their traffic nor the handshakes of
/// strangers can then delay the control connections.
///
/// # Errors
/// The system has no more threads or descriptors.
pub fn runtime() -> io::Result<Handle> {
    static HANDLE: Mutex<Option<Handle>> = Mutex::new(None);
    let mut known = HANDLE.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(handle) = &*known {
        return Ok(handle.clone());
    }
    // A runtime that is dropped inside another one would panic, so it is handed over only to a thread that exists.
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::Builder::new().name("weft-streams".to_owned()).spawn(move || {
        match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let _ = sender.send(Ok(runtime.handle().clone()));
                runtime.block_on(std::future::pending::<()>());
            }
            Err(error) => drop(sender.send(Err(error))),
        }
    })?;
    Ok(known.insert(receiver.recv().map_err(io::Error::other)??).clone())
}

/// Returns the answer to the key of a WebSocket handshake (RFC 6455, section 4.2.2).
fn accept_value(key: &[u8]) -> String {
    let text = [key, b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"].concat();
    BASE64_STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &text))
}
