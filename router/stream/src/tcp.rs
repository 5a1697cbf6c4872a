//! The TCP socket of a stream.
//!
//! BBR keeps its estimate of the rate while a connection has little to send. Behind a shaper, that is the rate of a burst.
//! More traffic then overflows the shaper's queue, the repetitions are lost too, and the stream stands still for seconds.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tracing::debug;
use weft_netio::tcp::{Sending, send, sending};

/// The number of unsent bytes at which the socket stops being writable (`TCP_NOTSENT_LOWAT`). Further data
/// waits in the [`crate::Queue`].
const NOT_SENT: u32 = 16 << 10;

/// The number of bytes after which a buffer of the kernel ends. It applies [`NOT_SENT`] only before a new one, and would
/// fill each with 64 KiB.
const BUFFER: usize = 4 << 10;

/// The least time between two readings of the kernel's figures.
const PERIOD: Duration = Duration::from_millis(200);

/// The congestion control that replaces BBR, and for how long. Every kernel has this one, and lets anybody choose it.
const CAUTIOUS: &[u8] = b"reno";
const CAUTION_TIME: Duration = Duration::from_secs(60);

/// The host's variant of BBR, and the state of its supervision.
#[derive(Debug)]
struct Bbr {
    name: Vec<u8>,
    read_at: Instant,
    figures: Sending,
    is_replaced: bool,
}

impl Bbr {
    /// Returns the congestion control to which the socket must change.
    fn poll(&mut self, read: impl FnOnce() -> Option<Sending>, now: Instant) -> Option<&[u8]> {
        let time = now.saturating_duration_since(self.read_at);
        if time < if self.is_replaced { CAUTION_TIME } else { PERIOD } {
            return None;
        }
        self.read_at = now;
        let before = std::mem::replace(&mut self.figures, read()?);
        if std::mem::take(&mut self.is_replaced) {
            return Some(&self.name);
        }
        self.is_replaced = overruns(before, self.figures, time);
        self.is_replaced.then_some(CAUTIOUS)
    }
}

/// Returns whether a fifth of the bytes were repetitions, at less than a tenth of the assumed rate. A line with random
/// loss carries that rate, and is what operators choose BBR for.
fn overruns(before: Sending, after: Sending, time: Duration) -> bool {
    const MIN_REPEATED: u64 = 4 << 10;
    let sent = after.sent.saturating_sub(before.sent);
    let repeated = after.repeated.saturating_sub(before.repeated);
    let assumed = u128::from(after.pacing_rate) * time.as_millis() / 1000;
    repeated >= MIN_REPEATED.max(sent / 5) && assumed / 10 > sent.into()
}

/// A connection with short delays. It leaves BBR for a while if that overruns the line.
#[derive(Debug)]
pub(crate) struct Tcp {
    socket: TcpStream,
    /// The bytes since the end of the last [`BUFFER`].
    buffered: usize,
    bbr: Option<Bbr>,
}

impl Tcp {
    pub(crate) fn new(socket: TcpStream) -> Self {
        // A stream works without these options.
        let _ = socket.set_nodelay(true);
        let _ = SockRef::from(&socket).set_tcp_notsent_lowat(NOT_SENT);
        let name = SockRef::from(&socket).tcp_congestion().ok();
        let bbr = name.filter(|name| name.starts_with(b"bbr")).map(|name| Bbr {
            name,
            read_at: Instant::now(),
            figures: Sending::default(),
            is_replaced: false,
        });
        Self { socket, buffered: 0, bbr }
    }

    fn supervise_bbr(&mut self) {
        if let Some(bbr) = &mut self.bbr
            && let Some(name) = bbr.poll(|| sending(&self.socket).ok(), Instant::now())
        {
            let outcome = SockRef::from(&self.socket).set_tcp_congestion(name);
            debug!(uses_bbr = !bbr.is_replaced, ?outcome, "changing a stream's congestion control");
        }
    }
}

impl AsyncRead for Tcp {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

impl AsyncWrite for Tcp {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.supervise_bbr();
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let ends_buffer = self.buffered + len >= BUFFER;
        let written = loop {
            ready!(self.socket.poll_write_ready(context))?;
            match self.socket.try_io(Interest::WRITABLE, || send(&self.socket, parts, ends_buffer))
            {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                outcome => break outcome?,
            }
        };
        self.buffered = if ends_buffer && written == len { 0 } else { self.buffered + written };
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends 100 kB in each of 100 s, and repeats some in the first ten. Returns the changes with their times.
    fn changes(repeated: u64, pacing_rate: u64) -> Vec<String> {
        let (start, figures) = (Instant::now(), Sending::default());
        let mut bbr = Bbr { name: b"bbr".into(), read_at: start, figures, is_replaced: false };
        let change = |second: u64| {
            let (sent, repeated) = (100_000 * second, repeated * second.min(10));
            let now = start + Duration::from_secs(second);
            let name = bbr.poll(|| Some(Sending { sent, repeated, pacing_rate }), now)?;
            Some(format!("{second} {}", name.escape_ascii()))
        };
        (1..100).filter_map(change).collect()
    }

    #[test]
    fn bbr_pauses_for_a_minute_only_if_it_overruns_the_line() {
        assert_eq!(changes(30_000, 50_000_000), ["1 reno", "61 bbr"]);
        assert!(changes(30_000, 300_000).is_empty(), "a lossy line");
        assert!(changes(5_000, 50_000_000).is_empty(), "a fast line");
    }
}
