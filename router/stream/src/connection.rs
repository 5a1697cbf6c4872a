//! An open stream.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use futures_util::{SinkExt, StreamExt};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::time::Instant;
use tokio_websockets::{ClientBuilder, Error, Limits, Message, ServerBuilder, WebSocketStream};

use crate::message::MAX_MESSAGE;
use crate::{COUNTERS, Datagrams, Queue};

/// The maximum number of pings in a row. Their answers take memory until the other end reads them.
const MAX_PINGS: u32 = 1000;

/// A stream after its handshake.
#[derive(Debug)]
pub struct Connection {
    pub(crate) socket: WebSocketStream<TokioIo<Upgraded>>,
    /// The other end of the TCP connection. It may be a proxy.
    pub remote: SocketAddr,
}

/// The reason why a stream has ended.
#[derive(Debug, thiserror::Error)]
pub enum Ended {
    /// The other end has closed it.
    #[error("the other end or a proxy has closed the TCP connection")]
    Closed,
    /// The connection has failed.
    #[error("the TCP connection has failed: {0}")]
    Failed(std::io::Error),
    /// The other end has violated the protocol.
    #[error("the other end has sent an invalid message: {0}")]
    Invalid(String),
}

impl From<Error> for Ended {
    fn from(error: Error) -> Self {
        match error {
            Error::AlreadyClosed => Self::Closed,
            Error::Io(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Self::Closed,
            Error::Io(error) => Self::Failed(error),
            error => Self::Invalid(error.to_string()),
        }
    }
}

fn limits() -> Limits {
    Limits::default().max_payload_len(Some(MAX_MESSAGE))
}

impl Connection {
    pub(crate) fn dialled(io: Upgraded, remote: SocketAddr) -> Self {
        Self { socket: ClientBuilder::new().limits(limits()).take_over(TokioIo::new(io)), remote }
    }

    pub(crate) fn accepted(io: Upgraded, remote: SocketAddr) -> Self {
        Self { socket: ServerBuilder::new().limits(limits()).serve(TokioIo::new(io)), remote }
    }

    /// Sends the datagrams of `queue`, and passes those that arrive to `deliver`, until the stream ends.
    pub async fn run(self, queue: &Queue, mut deliver: impl FnMut(Datagrams<'_>)) -> Ended {
        let (mut sink, mut source) = self.socket.split();
        let write = async {
            loop {
                let message = queue.pop().await;
                let (len, started) = (message.len(), Instant::now());
                if let Err(error) = sink.send(Message::binary(message)).await {
                    return Ended::from(error);
                }
                queue.handle_written(len, started.elapsed());
            }
        };
        let read = async {
            let mut pings = 0;
            loop {
                let message = match source.next().await {
                    Some(Ok(message)) if !message.is_close() => message,
                    Some(Err(error)) => return Ended::from(error),
                    Some(Ok(_)) | None => return Ended::Closed,
                };
                pings = if message.is_binary() { 0 } else { pings + 1 };
                match Datagrams::parse(message.as_payload()) {
                    Some(datagrams) if message.is_binary() => deliver(datagrams),
                    _ if (message.is_ping() || message.is_pong()) && pings < MAX_PINGS => {}
                    _ => return Ended::Invalid("it consists of no datagrams".to_owned()),
                }
            }
        };
        let ended = tokio::select! {
            ended = write => ended,
            ended = read => ended,
        };
        if matches!(ended, Ended::Invalid(_)) {
            COUNTERS.bad_messages.fetch_add(1, Ordering::Relaxed);
        }
        ended
    }
}
