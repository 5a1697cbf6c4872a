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

/// The bounds of [`Bbr::period`].
const MIN_PERIOD: Duration = Duration::from_millis(200);
const MAX_PERIOD: Duration = Duration::from_secs(2);

/// The congestion control that replaces BBR, and for how long. Every kernel has this one, and lets anybody choose it.
const CAUTIOUS: &[u8] = b"reno";
const CAUTION_TIME: Duration = Duration::from_secs(60);

/// The host's variant of BBR, and the state of its supervision.
#[derive(Debug)]
struct Bbr {
    name: Vec<u8>,
    read_at: Instant,
    figures: Sending,
    /// The bytes that were sent in the period before that reading.
    sent_before: u64,
    is_replaced: bool,
}

impl Bbr {
    fn new(name: Vec<u8>, now: Instant) -> Self {
        Self { name, read_at: now, figures: Sending::default(), sent_before: 0, is_replaced: false }
    }

    /// Returns the least time between two readings. A lost byte is repeated in the same period or in the next.
    fn period(&self) -> Duration {
        self.figures.round_trip.saturating_mul(2).clamp(MIN_PERIOD, MAX_PERIOD)
    }

    /// Returns the congestion control to which the socket must change. Each write calls this, so no period has more writes than
    /// fit into [`Self::period`], however long the stream has rested since.
    fn poll(&mut self, read: impl FnOnce() -> Option<Sending>, now: Instant) -> Option<&[u8]> {
        let period = if self.is_replaced { CAUTION_TIME } else { self.period() };
        if now.saturating_duration_since(self.read_at) < period {
            return None;
        }
        self.read_at = now;
        let before = std::mem::replace(&mut self.figures, read()?);
        if std::mem::take(&mut self.is_replaced) {
            return Some(&self.name);
        }
        let sent = self.figures.sent.saturating_sub(before.sent);
        // At the end of a transfer, only the repetitions of the period before are left.
        let sent = sent.max(std::mem::replace(&mut self.sent_before, sent));
        let repeated = self.figures.repeated.saturating_sub(before.repeated);
        let assumed = u128::from(self.figures.pacing_rate) * period.as_millis() / 1000;
        self.is_replaced = overruns(sent, repeated, assumed);
        self.is_replaced.then_some(CAUTIOUS)
    }
}

/// Returns whether a fifth of the bytes were repetitions, at less than a tenth of the assumed rate. A line with random
/// loss carries that rate, and is what operators choose BBR for.
fn overruns(sent: u64, repeated: u64, assumed: u128) -> bool {
    const MIN_REPEATED: u64 = 4 << 10;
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
        let bbr = name.filter(|it| it.starts_with(b"bbr")).map(|it| Bbr::new(it, Instant::now()));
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
        let start = Instant::now();
        let mut bbr = Bbr::new(b"bbr".into(), start);
        let change = |second: u64| {
            let (sent, repeated) = (100_000 * second, repeated * second.min(10));
            let now = start + Duration::from_secs(second);
            let name = bbr.poll(
                || Some(Sending { sent, repeated, pacing_rate, ..Sending::default() }),
                now,
            )?;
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

    #[test]
    fn repetitions_after_the_end_of_a_transfer_keep_bbr() {
        // A line of 20 Mbit/s loses 3 % for 3 s, and each loss is repeated after 1.5 round trips. Small writes go on.
        for round_trip in [40_u64, 120, 600] {
            let start = Instant::now();
            let mut bbr = Bbr::new(b"bbr".into(), start);
            for millis in (10..6000_u64).step_by(10) {
                let new = |millis: u64| 2500 * millis.min(3000);
                let repeated = new(millis.saturating_sub(round_trip * 3 / 2)) * 3 / 100;
                let figures = Sending {
                    sent: new(millis) + repeated,
                    repeated,
                    pacing_rate: 3_500_000,
                    round_trip: Duration::from_millis(round_trip),
                };
                let change = bbr.poll(|| Some(figures), start + Duration::from_millis(millis));
                assert_eq!(change, None, "after {millis} ms, with a round trip of {round_trip} ms");
            }
        }
    }
}
